"""The commands that change a cluster, on one that requires Kerberos: refused to a user, and run by an administrator."""
import pytest
from support.commands import refusal, run_ours, succeeds
from support.real_kudu.oracle import require_kudu
from support.servers.secured import SERVICE, running_realm
from support.waiting import wait_until

from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table


@pytest.mark.parametrize("engine", ["ours", pytest.param("real", marks=pytest.mark.interop)])
def test_only_an_administrator_changes_a_secured_cluster(engine, tmp_path, monkeypatch):
    if engine == "real":
        monkeypatch.setenv("KUDU_BIN_DIR", str(require_kudu().home))
    with running_realm(tmp_path) as realm:
        realm.log_in(user="admin")
        flags = {"rpc_authentication": "required", "rpc_encryption": "required", "principal": SERVICE,
                 "keytab_file": str(realm.servers), "superuser_acl": "admin", "user_acl": "alice"}
        with LocalCluster(2, engine=engine, flags=flags, tserver_flags={"heartbeat_interval_ms": 200}) as cluster:
            masters, (full, empty) = cluster.master_addresses, cluster.tservers
            succeeds("tserver", "state", "enter_maintenance", masters, empty.uuid)
            with cluster.connect() as client:
                create_table(client, "t", {"id": "int64 key"}, buckets=2, replicas=1)
                tablet = client.table("t").scan_token_builder().build()[0].tablet().id()
            succeeds("tserver", "state", "exit_maintenance", masters, empty.uuid)
            wait_until(lambda: run_ours("cluster", "ksck", masters).returncode == 0, "a healthy cluster")
            rebalance = ("cluster", "rebalance", masters, "--move_single_replicas=enabled")

            realm.log_in(user="alice")
            for arguments in (
                    rebalance,
                    ("tserver", "decommission", masters, full.uuid),
                    ("tserver", "state", "enter_maintenance", masters, full.uuid),
                    ("tserver", "quiesce", "start", full.address),
                    ("tserver", "unregister", masters, empty.uuid, "--force_unregister_live_tserver"),
                    ("tserver", "set_flag_for_all", masters, "scanner_ttl_ms", "1"),
                    ("master", "set_flag_for_all", masters, "max_num_columns", "1", "--force"),
                    ("tablet", "unsafe_replace_tablet", masters, tablet),
                    ("remote_replica", "delete", full.address, tablet, "a test"),
                    ("remote_replica", "copy", tablet, full.address, empty.address)):
                assert "Not authorized" in refusal(*arguments), arguments

            realm.log_in(user="admin")
            assert "(moved 1 replicas)" in succeeds(*rebalance)
            succeeds("tserver", "decommission", masters, full.uuid)
            wait_until(lambda: run_ours("cluster", "doctor", masters).returncode == 0, "a healthy cluster")
            assert full.uuid not in succeeds("tserver", "list", masters)
            assert tablet in succeeds("remote_replica", "list", empty.address)
