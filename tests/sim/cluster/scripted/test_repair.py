"""The repair commands on a running cluster. tests/local/test_repair.py runs these tests on real Kudu."""
import asyncio
import re
import shutil

import pytest
from support.commands import refusal, run_ours, succeeds
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from kudu_servers.tserver.server import TabletServer

UNKNOWN = "f" * 32
DRY_RUN = "This was a dry run: nothing was changed."


def new_table(cluster, name="t", replicas=3, buckets=1):
    """Create a table with 20 rows, and return its tablets' IDs."""
    with cluster.connect() as client:
        create_table(client, name, {"id": "int64 key", "v": "string"}, replicas=replicas, buckets=buckets)
    write(cluster, range(20), name)
    return re.findall(r"T (\w+)", succeeds("table", "list", cluster.master_addresses, "--list_tablets",
                                           f"--tables={name}"))


def write(cluster, keys, name="t"):
    with cluster.connect() as client:
        table, session = client.table(name), client.new_session(timeout_ms=60_000)
        for key in keys:
            session.apply(table.new_upsert({"id": key, "v": f'"{key}"' if key else None}))
        session.flush()


def keys_of(cluster, name="t"):
    with cluster.connect() as client:
        return sorted(row[0] for row in client.table(name).scanner().set_fault_tolerant().open().read_all_tuples())


def dumped(server, tablet):
    return run_ours("remote_replica", "dump", server.address, tablet).lines


def wait_for_rows(servers, tablet, count=20):
    wait_until(lambda: all(len(dumped(server, tablet)) == count for server in servers), "the replicas' rows")


def wait_healthy(cluster):
    wait_until(lambda: run_ours("cluster", "ksck", cluster.master_addresses).returncode == 0, "a healthy cluster")


def quiesce(cluster, change):
    for server in cluster.tservers:
        succeeds("tserver", "quiesce", change, server.address)


def follower_of(cluster):
    leader = cluster.leader("t")
    return next(server for server in cluster.tservers if server is not leader)


@pytest.mark.slow
def test_bad_arguments_and_dry_runs_change_nothing(cluster):
    [tablet] = new_table(cluster)
    wait_for_rows(cluster.tservers, tablet)
    one, other, _ = cluster.tservers
    change, masters = ("remote_replica", "unsafe_change_config", one.address), cluster.master_addresses
    for arguments, reason in (
            ((*change, UNKNOWN, one.uuid), "Not found: Tablet not found"),
            ((*change, tablet, one.uuid, UNKNOWN), "is not in the committed config"),
            ((*change, tablet, other.uuid), "is not a VOTER in the new config"),
            ((*change, tablet, one.uuid, one.uuid), "listed twice"),
            (("remote_replica", "delete", one.address, UNKNOWN, "why"), "Not found: Tablet not found"),
            (("remote_replica", "copy", UNKNOWN, one.address, other.address), "Not found: Tablet not found"),
            (("remote_replica", "copy", tablet, one.address, other.address), "try: --force_copy"),
            (("remote_replica", "copy", tablet, one.address, one.address, "--force_copy"), "are one server"),
            (("tablet", "unsafe_replace_tablet", masters, UNKNOWN), "Not found")):
        assert reason in refusal(*arguments) and reason in refusal(*arguments, "--dry_run")
    for arguments in ((*change, tablet, one.uuid), ("remote_replica", "delete", one.address, tablet, "why"),
                      ("remote_replica", "copy", tablet, one.address, other.address, "--force_copy"),
                      ("tablet", "unsafe_replace_tablet", masters, tablet)):
        said = succeeds(*arguments, "--dry_run")
        assert "are lost" in said and said.endswith(f"{DRY_RUN}\n")
    assert all(len(dumped(server, tablet)) == 20 for server in cluster.tservers)
    assert len(succeeds("tablet", "info", masters, tablet, "--format=csv").splitlines()) == 3


@pytest.mark.slow
def test_a_replica_is_deleted_and_copied_back_without_a_leader(cluster):
    [tablet] = new_table(cluster)
    wait_for_rows(cluster.tservers, tablet)
    source, destination, third = cluster.tservers
    quiesce(cluster, "start")       # a leader would start a copy of its own
    wait_until(lambda: run_ours("tablet", "leader_step_down", cluster.master_addresses, tablet, "--abrupt")
               and not any("LEADER" in succeeds("remote_replica", "list", one.address) for one in cluster.tservers),
               "no leader")
    assert succeeds("remote_replica", "delete", destination.address, tablet, "a test") == ""
    assert "TABLET_DATA_TOMBSTONED" in succeeds("remote_replica", "list", destination.address)
    assert succeeds("remote_replica", "check", destination.address) == "All tablet replicas are running\n"
    assert "not RUNNING" in refusal("remote_replica", "copy", tablet, destination.address, third.address,
                                    "--force_copy")
    assert succeeds("remote_replica", "copy", tablet, source.address, destination.address, "--force_copy") == ""
    assert all("State: RUNNING" in succeeds("remote_replica", "list", one.address) for one in cluster.tservers)
    quiesce(cluster, "stop")
    wait_for_rows([destination], tablet)


@pytest.mark.slow
def test_a_replaced_tablet_is_empty_and_the_others_keep_their_rows(cluster):
    tablet, other = new_table(cluster, buckets=2)
    kept = len(dumped(cluster.leader("t", 1), other))
    done = run_ours("tablet", "unsafe_replace_tablet", cluster.master_addresses, tablet)
    assert re.fullmatch(r"[0-9a-f]{32}\n", done.stdout) and tablet not in done.stdout
    assert "still has running replicas" in done.stderr and f"Replaced tablet {tablet} with tablet" in done.stderr
    assert 0 < len(keys_of(cluster)) == kept < 20


@pytest.mark.slow
def test_a_server_starts_on_what_the_offline_commands_leave(cluster, tmp_path):
    """The replica goes to other directories and back, and then gets new consensus metadata."""
    [tablet] = new_table(cluster)
    wait_for_rows(cluster.tservers, tablet)
    server, aside = follower_of(cluster), tmp_path / "aside"
    own = f"--fs_wal_dir={server.folder}"
    peers = [f"{one.uuid}:{one.address}" for one in cluster.tservers]
    succeeds("fs", "format", f"--fs_wal_dir={aside}")
    away = ("local_replica", "copy_from_local", tablet, f"--src_fs_wal_dir={server.folder}",
            f"--dst_fs_wal_dir={aside}")
    for arguments in (away, ("local_replica", "delete", tablet, own),
                      ("local_replica", "delete", "*", own, "--dry_run"),
                      ("local_replica", "cmeta", "set_term", tablet, "99", own),
                      ("local_replica", "cmeta", "unsafe_recreate", tablet, "99", "0", *peers, own, "--force"),
                      ("master", "unsafe_rebuild", server.address, f"--fs_wal_dir={cluster.masters[0].folder}")):
        assert "lock" in refusal(*arguments)
    cluster.kill(server)
    succeeds(*away)
    succeeds("local_replica", "delete", tablet, own)
    succeeds("local_replica", "copy_from_local", "*", f"--src_fs_wal_dir={aside}", f"--dst_fs_wal_dir={server.folder}")
    (server.folder / "consensus-meta" / tablet).unlink()
    succeeds("local_replica", "cmeta", "unsafe_recreate", own, tablet, "50", "--", "-1", *peers)
    succeeds("local_replica", "cmeta", "set_term", tablet, "60", own)
    cluster.restart(server)
    write(cluster, range(20, 25))
    wait_for_rows([server], tablet, 25)
    wait_healthy(cluster)


@pytest.mark.slow
def test_a_master_starts_on_a_rebuilt_catalog(cluster):
    new_table(cluster, buckets=2)
    new_table(cluster, "single", replicas=1)
    [master], masters = cluster.masters, cluster.master_addresses
    succeeds("table", "delete_column", masters, "t", "v")
    wait_healthy(cluster)
    wait_until(lambda: not any(
        ":v STRING" in succeeds("remote_replica", "list", server.address, "--table_name=t")
        for server in cluster.tservers), "the followers to drop the column")
    with cluster.connect() as client:
        table_id = client.table("t").id
    cluster.kill(master)
    rebuild = ("master", "unsafe_rebuild", *(server.address for server in cluster.tservers),
               f"--fs_wal_dir={master.folder}")
    assert "must be empty" in refusal(*rebuild)
    shutil.rmtree(master.folder)
    assert "'single' with 1 tablet(s) and replication factor 1" in succeeds(*rebuild, "--dry_run")
    assert not master.folder.exists()
    report = succeeds(*rebuild, master.address)
    assert "Rebuilt from 4 tablet servers, of which 1 had errors" in report
    assert report.endswith("Rebuilt from 7 replicas, of which 0 had errors\n")
    cluster.kill(*cluster.tservers)
    cluster.start()
    wait_healthy(cluster)
    succeeds("table", "add_column", masters, "t", "w", "STRING")
    with cluster.connect() as client:
        assert (client.table("t").id == table_id) == (cluster.engine == "ours")      # Kudu's servers do not report it
        assert sorted(client.table("t").scanner().open().read_all_tuples()) == [(key, None) for key in range(20)]
        create_table(client, "later", {"id": "int64 key"})

    cluster.kill(master)
    assert "replica of table nothing" in refusal(*rebuild, "--tables=single,nothing")
    assert succeeds(*rebuild, "--tables=single").endswith("Rebuilt from 1 replicas, of which 0 had errors\n")
    cluster.start()
    wait_healthy(cluster)
    assert sorted(succeeds("table", "list", masters).split()) == ["later", "single", "t"]
    assert keys_of(cluster, "single") == list(range(20))


def test_a_user_without_rights_is_refused(tmp_path):
    async def refusals():
        async with TabletServer(fs_wal_dir=str(tmp_path / "server"), rpc_bind_addresses="sim:7050",
                                tserver_master_addrs="", webserver_enabled=False, superuser_acl="boss",
                                user_acl="ann", rpc_authentication="optional", trusted_subnets="10.0.0.0/8") as server:
            return [await asyncio.to_thread(refusal, *arguments) for arguments in (
                ("remote_replica", "delete", server.address, UNKNOWN, "why"),
                ("remote_replica", "unsafe_change_config", server.address, UNKNOWN, UNKNOWN, "--dry_run"),
                ("master", "unsafe_rebuild", server.address, f"--fs_wal_dir={tmp_path / 'master'}"))]

    assert all("Not authorized" in said for said in asyncio.run(refusals()))
    assert not (tmp_path / "master").exists()
