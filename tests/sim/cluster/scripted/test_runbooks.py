"""The runbooks of Kudu's administration guide, followed with our command alone.

tests/local/test_runbooks.py runs these tests on real Kudu.
Other runbooks are tested in tests/local, on both kinds of servers:

    Adding tablet servers       test_operations_guide.test_a_tablet_server_is_retired_and_a_new_one_gets_its_share
    Rolling restart             test_operations_guide.test_a_rolling_restart_fails_no_write
    Rebalancing                 test_rebalancing.test_an_empty_server_gets_its_share_while_a_writer_goes_on
    A lost majority             test_doctor.test_the_advice_repairs_the_loss_of_three_of_five_servers
    Rebuilding a master         test_operations_guide.test_the_leader_master_is_retired_and_a_new_one_takes_its_address
"""
import json
import os
import re
import shlex
import shutil
import subprocess

import pytest
from support.commands import refusal, run_ours, succeeds
from support.ports import reserve_port
from support.real_kudu.oracle import REAL_FLAGS, SERVER_FLAGS, require_kudu
from support.servers.both_engines import create_events, wait_for_ksck, write_events
from support.servers.steady_writer import SteadyWriter
from support.waiting import wait_until

from kudu_servers.local.layout import LocalServer
from sim.cluster.local_cluster import SimulatedCluster

EAGER_FLUSHES = ["--flush_threshold_mb=0", "--flush_threshold_secs=1"]


@pytest.fixture
def cluster():
    return SimulatedCluster(4)


def writer(cluster):
    return SteadyWriter(cluster, "events", pause_s=0.1 if cluster.engine == "real" else 0.5)


def row_count(cluster):
    with cluster.connect() as client:
        return len(client.table("events").scanner().set_read_mode("snapshot").read_all_tuples())


def replica_count(cluster, uuid):
    return succeeds("table", "list", cluster.master_addresses, "--list_tablets").count(uuid)


def maintenance(cluster, change, uuid):
    succeeds("tserver", "state", f"{change}_maintenance", cluster.master_addresses, uuid)


def wait_for_equal_replicas(cluster):
    wait_for_ksck(cluster)
    wait_for_ksck(cluster, "--checksum_scan")


# -- masters -----------------------------------------------------------------------------------------------------------
def restart_one_by_one(cluster, servers):
    """Each gets the cluster's current list of masters."""
    for server in servers:
        cluster.stop(server)
        cluster.restart(server, wait=False)


def add_master(cluster, new):
    flags = [flag for flag in SERVER_FLAGS if not flag.startswith("--rpc_bind_addresses")]
    if cluster.engine == "real":
        kudu, program = require_kudu(), cluster.folder / "kudu"
        needed = [f"{name}={value}" for name, value in kudu.environment().items() - os.environ.items()]
        program.write_text(f'#!/bin/sh\nexec {shlex.join(["env", *needed, kudu.program("kudu")])} "$@"\n')
        program.chmod(0o755)
        flags += [f"--kudu_abs_path={program}", f"--log_dir={cluster.folder}", *REAL_FLAGS]
    succeeds("master", "add", cluster.master_addresses, new.address, f"--fs_wal_dir={new.folder}", *flags)
    cluster.servers.append(new)


def new_master(cluster, name):
    if isinstance(cluster, SimulatedCluster):
        return cluster.new_server(name)
    port = reserve_port()
    return LocalServer(name, cluster.folder / name, port, port, None)


def a_follower(cluster):
    listed = succeeds("master", "list", cluster.master_addresses, "--columns=uuid,role", "--format=csv")
    return next(master for master in cluster.masters if f"{master.uuid},FOLLOWER" in listed)


def verify_masters(cluster):
    wait_for_ksck(cluster)
    listed = succeeds("master", "list", cluster.master_addresses, "--columns=uuid,rpc-addresses,member_type",
                      "--format=csv")
    assert sorted(listed.split()) == sorted(f"{master.uuid},{master.address},VOTER" for master in cluster.masters)
    assert row_count(cluster) >= 100


def migrate_to_three_masters(cluster):
    cluster.restart(*cluster.masters, flags={"master_addresses": cluster.master_addresses})
    for name in ("master-2", "master-3"):
        existing = cluster.masters
        add_master(cluster, new := new_master(cluster, name))
        restart_one_by_one(cluster, [*existing, new])
        cluster.leader()
    restart_one_by_one(cluster, cluster.tservers)


def replace_a_dead_master(cluster):
    """The replacement has the same address, as with a DNS alias, so no other server is restarted."""
    dead = a_follower(cluster)
    with writer(cluster):
        cluster.kill(dead)
        shutil.rmtree(dead.folder)
        if cluster.engine == "real":        # Ours takes its place again by itself.
            succeeds("master", "remove", cluster.master_addresses, dead.address)
            cluster.servers.remove(dead)
            add_master(cluster, dead)
        cluster.restart(dead)
        wait_until(lambda: f"{dead.uuid},VOTER" in run_ours("master", "list", cluster.master_addresses,
                                                            "--columns=uuid,member_type", "--format=csv").lines)


def change_the_addresses_of_the_masters(cluster):
    cluster.stop(*cluster.servers)
    for master in cluster.masters:
        master.port = master.bound_port = master.port + 100 if isinstance(cluster, SimulatedCluster) else reserve_port()
    for master in cluster.masters:
        succeeds("local_replica", "cmeta", "rewrite_raft_config", f"--fs_wal_dir={master.folder}", "0" * 32,
                 *(f"{one.uuid}:{one.address}" for one in cluster.masters))
    cluster.start()


def remove_a_master(cluster):
    cluster.stop(unwanted := a_follower(cluster))
    succeeds("master", "remove", cluster.master_addresses, unwanted.address)
    shutil.rmtree(unwanted.folder)
    cluster.servers.remove(unwanted)
    restart_one_by_one(cluster, [*cluster.masters, *cluster.tservers])


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1)], ids=["one tablet server"])
def test_masters_are_added_replaced_moved_and_removed(cluster):
    create_events(cluster, replicas=1)
    for runbook in (migrate_to_three_masters, replace_a_dead_master, change_the_addresses_of_the_masters,
                    remove_a_master):
        runbook(cluster)
        verify_masters(cluster)


# -- checking ----------------------------------------------------------------------------------------------------------
@pytest.mark.slow
def test_ksck_checks_a_cluster_that_is_given_by_name(cluster, tmp_path, monkeypatch):
    (tmp_path / "kudurc").write_text(f"clusters_info:\n  east:\n    master_addresses: {cluster.master_addresses}\n")
    monkeypatch.setenv("KUDU_CONFIG", str(tmp_path))
    create_events(cluster)
    with writer(cluster):
        report = wait_for_ksck(cluster, "--checksum_scan", "--tables", "events")
    assert report.count("Checksum: ") == 12 and report.endswith("OK\n")
    wait_until(lambda: run_ours("cluster", "ksck", "@east").returncode == 0, "a healthy cluster by its name")
    cluster.stop(stopped := cluster.tservers[0])
    assert "ksck discovered errors" in refusal("cluster", "ksck", "@east")
    servers = json.loads(run_ours("cluster", "ksck", "@east", "--ksck_format=json_compact").stdout)["tserver_summaries"]
    assert [server["uuid"] for server in servers if server["health"] != "HEALTHY"] == [stopped.uuid]


# -- taking a tablet server away ---------------------------------------------------------------------------------------
def silence_ms(cluster, uuid):
    listed = succeeds("tserver", "list", cluster.master_addresses, "--columns=uuid,heartbeat", "--format=csv")
    return int(re.search(rf"{uuid},(\d+)ms", listed)[1])


@pytest.mark.slow
def test_replicas_are_not_replaced_during_planned_downtime(cluster):
    create_events(cluster)
    server = cluster.leader("events")
    uuid = succeeds("fs", "dump", "uuid", f"--fs_wal_dir={server.folder}").strip()
    before = replica_count(cluster, uuid)
    grace = ("tserver", "set_flag_for_all", cluster.master_addresses, "follower_unavailable_considered_failed_sec")
    with writer(cluster):
        maintenance(cluster, "enter", uuid)
        assert "MAINTENANCE_MODE" in run_ours("cluster", "ksck", cluster.master_addresses).stdout
        succeeds(*grace, "2")
        cluster.stop(server)
        wait_until(lambda: silence_ms(cluster, uuid) > 5000, "the replicas to count as failed")
        assert replica_count(cluster, uuid) == before > 0
        maintenance(cluster, "exit", uuid)
        wait_until(lambda: replica_count(cluster, uuid) == 0, "re-replication")
    cluster.restart(server)
    succeeds(*grace, "300")
    wait_for_equal_replicas(cluster)


@pytest.mark.slow
def test_a_tablet_server_is_decommissioned_step_by_step(cluster):
    create_events(cluster)
    masters, server = cluster.master_addresses, cluster.leader("events")
    with writer(cluster):
        maintenance(cluster, "enter", server.uuid)
        succeeds("cluster", "rebalance", masters, f"--ignored_tservers={server.uuid}",
                 "--move_replicas_from_ignored_tservers")
        wait_for_ksck(cluster)
        cluster.stop(server)
        refusal("cluster", "ksck", masters)
        cluster.set_flag(cluster.masters[0], "tserver_unresponsive_timeout_ms", 2000)
        wait_until(lambda: silence_ms(cluster, server.uuid) > 2000, "the server to be presumed dead")
        succeeds("tserver", "unregister", masters, server.uuid)
        wait_for_ksck(cluster)
    assert server.uuid not in wait_for_ksck(cluster)


# -- directories and disks ---------------------------------------------------------------------------------------------
def change_directories(cluster, server, *more, flags=()):
    """Restart a server with its own directory and `more` as data directories."""
    directories = f"--fs_data_dirs={','.join(map(str, (server.folder, *more)))}"
    cluster.stop(server)
    succeeds("fs", "update_dirs", "--force", f"--fs_wal_dir={server.folder}", directories)
    cluster.restart(server, flags=[directories, *flags], wait=False)
    wait_for_ksck(cluster)


def has_blocks(directory):
    try:
        return any(path.stat().st_size for path in directory.glob("data/*.data"))
    except FileNotFoundError:       # a compaction has emptied a container
        return False


@pytest.mark.slow
def test_a_data_directory_is_added_and_removed(cluster, tmp_path):
    server, disk = cluster.tservers[0], tmp_path / "disk"
    change_directories(cluster, server, disk, flags=EAGER_FLUSHES)
    create_events(cluster)
    with writer(cluster):
        wait_until(lambda: has_blocks(disk), "blocks in the new directory")
        change_directories(cluster, server)
    wait_for_equal_replicas(cluster)


@pytest.mark.slow
def test_a_server_survives_a_failed_disk_and_uses_its_replacement(cluster, tmp_path):
    server, disk = cluster.tservers[1], tmp_path / "disk"
    change_directories(cluster, server, disk, flags=EAGER_FLUSHES)
    create_events(cluster)
    with writer(cluster):
        wait_until(lambda: has_blocks(disk), "blocks on the disk")
        if cluster.engine == "real":
            cluster.set_flag(server, "env_inject_eio_globs", f"{disk}/**")
            cluster.set_flag(server, "env_inject_eio", 1)
        else:
            disk.rename(tmp_path / "unmounted")
        wait_until(lambda: re.search("marked as failed|data directory has failed", server.log()), "the failure")
        wait_for_ksck(cluster)
        assert not cluster.crashed()
        shutil.rmtree(disk, ignore_errors=True)
        disk.mkdir()
        change_directories(cluster, server, disk, flags=EAGER_FLUSHES)
    wait_for_equal_replicas(cluster)
    succeeds("table", "delete", cluster.master_addresses, "events")
    create_events(cluster)
    with writer(cluster):
        wait_until(lambda: has_blocks(disk), "blocks on the new disk")
    change_directories(cluster, server)


@pytest.mark.slow
def test_a_server_recovers_from_full_disks(cluster):
    """Kudu's server exits when it cannot flush. Ours keeps running, and rejects writes."""
    server = cluster.tservers[2]
    cluster.restart(server, flags=EAGER_FLUSHES)
    create_events(cluster)
    with writer(cluster):
        if cluster.engine == "real":        # it truncates its reserve to 32 bits
            cluster.set_flag(server, "fs_data_dirs_available_space_cache_seconds", 0)
            cluster.set_flag(server, "disk_reserved_bytes_free_for_testing", 0)
            wait_until(lambda: bool(cluster.crashed()), "the server to exit")
        else:
            cluster.set_flag(server, "fs_data_dirs_reserved_bytes", 1 << 62)
            wait_until(lambda: re.search(r"^W.*fs_data_dirs_reserved_bytes", server.log(), re.MULTILINE), "the warning")
            cluster.stop(server)
        succeeds("fs", "check", "--repair", f"--fs_wal_dir={server.folder}")
        cluster.restart(server)
    wait_for_equal_replicas(cluster)


@pytest.mark.slow
def test_a_file_system_layout_is_rebuilt(cluster):
    create_events(cluster)
    server = cluster.leader("events")
    old_uuid = server.uuid
    with writer(cluster):
        cluster.stop(server)
        shutil.rmtree(server.folder)
        server.folder.mkdir()
        cluster.restart(server)
        wait_until(lambda: replica_count(cluster, old_uuid) == 0, "re-replication")
    succeeds("tserver", "unregister", cluster.master_addresses, old_uuid, "--force_unregister_live_tserver")
    assert server.uuid != old_uuid
    wait_for_equal_replicas(cluster)


@pytest.mark.slow
def test_physical_backups_restore_one_server_or_all(cluster, tmp_path):
    def copy(source, target):
        shutil.rmtree(target, ignore_errors=True)
        if isinstance(cluster, SimulatedCluster):       # which cannot run a program
            shutil.copytree(source, target)
        else:
            subprocess.run(["cp", "-a", source, target], check=True)

    create_events(cluster)
    cluster.stop(*cluster.servers)
    for server in cluster.servers:
        copy(server.folder, tmp_path / server.name)
    cluster.start()
    write_events(cluster, range(100, 150))
    wait_for_equal_replicas(cluster)
    # A leader of Kudu's that is restored alone can win its term a second time, and then its replica diverges.
    one = [([cluster.leader("events")], 150)] if cluster.engine == "ours" else []
    for restored, rows in (*one, (cluster.servers, 100)):
        cluster.stop(*cluster.servers)
        for server in restored:
            copy(tmp_path / server.name, server.folder)
        cluster.start()
        wait_for_equal_replicas(cluster)
        assert row_count(cluster) == rows
