"""Replicas whose logs are corrupt, and replicas that have the only copy of some rows."""
import os
import random
import shutil
import time

import pytest
from support.commands import run_ours, succeeds
from support.waiting import wait_until

from kudu_storage import Tablet
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.files.kinds import DIVERGED
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_repair import dumped, keys_of, new_table, wait_for_rows, wait_healthy, write
from sim.cluster.scripted.test_scrub import doctor

SYNCED = {"log_force_fsync_all": True}
FLUSHES = {"flush_threshold_secs": 1, "flush_threshold_mb": 0}
CATALOG = "0" * 32


@pytest.fixture
def cluster():
    return SimulatedCluster(flags=SYNCED)


def by_role(cluster):
    leader = cluster.leader("t")
    return leader, *(server for server in cluster.tservers if server is not leader)


def write_singly(client, keys):
    table = client.table("t")
    for key in keys:
        table.upsert((key, random.Random(key).randbytes(700).hex()))


def spoil(server, tablet, how="zeros", pick=max, share=0.5):
    path = pick((server.folder / "wals" / tablet).glob("wal-*"))
    middle = int(share * len(path.read_bytes().rstrip(b"\0"))) // 512 * 512
    if how == "removed":
        path.unlink()
    elif how == "cut":
        os.truncate(path, middle)
    else:
        with path.open("r+b") as file:
            file.seek(middle)
            file.write(bytes(512) if how == "zeros" else b"\xa5" * 512)


def mark_diverged(server, tablet):
    (server.folder / "wals" / tablet / DIVERGED.name).touch()


def copies(server, tablet):
    return sorted(server.folder.glob(f"set-aside/{tablet}/[0-9]*"))


@pytest.mark.parametrize("how", ["zeros", *(pytest.param(how, marks=pytest.mark.slow)
                                            for how in ("garbage", "cut", "removed", "in an older segment"))])
def test_one_intact_log_of_three_repairs_the_others(cluster, client, how):
    (tablet,) = new_table(cluster)
    write_singly(client, range(20, 30))
    wait_for_rows(cluster.tservers, tablet, 30)
    corrupt = by_role(cluster)[:2]
    if is_older := how == "in an older segment":
        cluster.restart(*cluster.tservers)
        write(cluster, [0])
        time.sleep(1)
    cluster.kill(*cluster.tservers)
    for server in corrupt:
        spoil(server, tablet, how, min if is_older else max)
    cluster.restart(*cluster.tservers, wait=False)
    write(cluster, [30])
    wait_for_rows(cluster.tservers, tablet, 31)
    wait_until(lambda: not any(copies(server, tablet) for server in corrupt), "the deletion of the redundant copies")
    assert not any("wal repair" in server.log() for server in corrupt)


@pytest.mark.slow
@pytest.mark.parametrize(("cluster", "end", "how"), [
    (SimulatedCluster(flags=SYNCED), "kill", "zeros"), (SimulatedCluster(flags=SYNCED), "kill", "cut"),
    (SimulatedCluster(), "stop", "cut"), (SimulatedCluster(), "kill", "zeros")],
    ids=["synced hole", "synced end", "end of a closed log", "unsynced hole"])
def test_a_replica_that_has_lost_entries_elects_none_that_lacks_them(cluster, client, end, how):
    (tablet,) = new_table(cluster)
    intact, lagging, faulty = by_role(cluster)
    cluster.kill(lagging)
    write_singly(client, range(20, 30))
    getattr(cluster, end)(faulty)
    cluster.kill(intact)
    spoil(faulty, tablet, how)
    for _ in range(2):
        cluster.restart(lagging, faulty, wait=False)
        with pytest.raises(KuduStorageError):
            client.table("t").upsert((0, ""), timeout=10)
    cluster.kill(lagging)
    cluster.restart(intact, wait=False)
    wait_for_rows([intact, faulty], tablet, 30)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(masters=3, flags=SYNCED)], ids=["three masters"])
def test_one_intact_master_repairs_the_logs_of_the_others(cluster):
    new_table(cluster)
    time.sleep(2)
    cluster.kill(*cluster.masters)
    for master in cluster.masters[:2]:
        spoil(master, CATALOG)
    cluster.restart(*cluster.masters, wait=False)
    wait_healthy(cluster)
    assert keys_of(cluster) == list(range(20))
    wait_until(lambda: not any(copies(master, CATALOG) for master in cluster.masters))


@pytest.mark.slow
@pytest.mark.parametrize(("cluster", "restarts"), [
    (SimulatedCluster(tserver_flags=FLUSHES), False),
    (SimulatedCluster(tserver_flags=FLUSHES | {"encrypt_data_at_rest": True, "encryption_key_provider": "default",
                                               "block_manager": "file"}), True)],
    ids=["plain", "encrypted and restarted"])
def test_the_rows_of_a_diverged_replica_can_be_read_after_it_was_replaced(cluster, client, tmp_path, restarts):
    (tablet,) = new_table(cluster)
    wait_for_rows(cluster.tservers, tablet)
    last, lagging, faulty = by_role(cluster)
    wait_until(lambda: "column" in run_ours("fs", "list", str(last.folder)).stdout, "a flush")
    cluster.kill(lagging, faulty)
    shutil.copytree(faulty.folder, tmp_path / "earlier")
    cluster.restart(faulty, wait=False)
    write_singly(client, range(20, 25))
    wait_for_rows([last], tablet, 25)
    time.sleep(2)       # Its COMMITs reach the log.
    cluster.kill(last, faulty)
    shutil.rmtree(faulty.folder)
    shutil.copytree(tmp_path / "earlier", faulty.folder)
    cluster.restart(lagging, faulty, wait=False)
    write_singly(client, range(100, 110))
    cluster.pause(*cluster.masters)
    cluster.restart(last, wait=False)
    wait_until(lambda: "have diverged" in last.log())
    if restarts:        # It then hears of its deletion, and not from a leader.
        cluster.stop(last)
        cluster.kill(lagging, faulty)
        cluster.restart(last, wait=False)
        wait_until(lambda: not run_ours("remote_replica", "delete", last.address, tablet, "evicted").returncode)
        cluster.restart(lagging, faulty, wait=False)
    cluster.resume(*cluster.masters)
    wait_for_rows(cluster.tservers, tablet, 30)
    (copy,) = copies(last, tablet)
    with Tablet.open(copy, tablet, read_only=True) as kept:
        assert sorted(row[0] for row in kept.scan().read_all_tuples()) == list(range(25))
    succeeds("fs", "check", f"--fs_wal_dir={copy}")
    assert "25 rows" in succeeds("replay", str(copy), "--include-pending")
    assert f"only copy of some rows: {copy}" in doctor(cluster)[1]
    shutil.rmtree(copy)
    assert "set aside" not in doctor(cluster)[1]


@pytest.mark.slow
def test_only_the_oldest_and_the_newest_diverged_replica_are_kept_and_no_intact_one(cluster, client):
    (tablet,) = new_table(cluster)
    server = by_role(cluster)[1]
    for count in (25, 30, 35):
        write_singly(client, range(count - 5, count))
        wait_for_rows([server], tablet, count)
        cluster.kill(server)
        spoil(server, tablet)
        mark_diverged(server, tablet)
        cluster.restart(server, wait=False)
        wait_for_rows([server], tablet, count)
    succeeds("remote_replica", "delete", server.address, tablet, "a test")
    assert [copy.name for copy in copies(server, tablet)] == ["1", "3"]


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(5, flags={"follower_unavailable_considered_failed_sec": 10})],
                         ids=["five tablet servers"])
@pytest.mark.parametrize("extra_count", [0, 1, 3])
def test_a_replica_that_was_evicted_while_it_was_down_is_kept_if_it_has_other_rows(cluster, client, extra_count):
    (tablet,) = new_table(cluster)
    time.sleep(2)
    *lost, survivor = (server for server in by_role(cluster) if dumped(server, tablet))
    cluster.kill(survivor)
    write_singly(client, range(20, 20 + extra_count))       # The last one is still pending on the follower.
    cluster.kill(*lost)
    cluster.restart(survivor, wait=False)
    wait_until(lambda: not run_ours("remote_replica", "unsafe_change_config", survivor.address, tablet,
                                    survivor.uuid).returncode)
    write_singly(client, range(100, 110))
    time.sleep(90)
    for server in lost:
        cluster.restart(server, wait=False)
        wait_until(lambda server=server: "was tombstoned" in server.log())
        assert len(copies(server, tablet)) == bool(extra_count)
        for copy in copies(server, tablet):
            assert f"{20 + extra_count} rows" in succeeds("replay", str(copy), "--include-pending")


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4, flags={"follower_unavailable_considered_failed_sec": 10})],
                         ids=["four tablet servers"])
def test_an_evicted_leader_whose_last_write_was_aborted_leaves_no_copy(cluster, client):
    (tablet,) = new_table(cluster)
    leader, *others = by_role(cluster)
    cluster.kill(*others)
    with pytest.raises(KuduStorageError):
        client.table("t").upsert((20, ""), timeout=1)
    cluster.kill(leader)
    cluster.restart(*others, wait=False)
    wait_for_rows(others, tablet)
    time.sleep(5)
    cluster.restart(leader, wait=False)
    wait_until(lambda: "was tombstoned" in leader.log())
    assert not copies(leader, tablet)


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(4, flags={"follower_unavailable_considered_failed_sec": 10})],
                         ids=["four tablet servers"])
@pytest.mark.parametrize("has_lost_write", [False, True])
def test_the_copy_of_a_replica_that_has_forgotten_its_peers_goes_if_they_have_its_rows(cluster, client, has_lost_write):
    (tablet,) = new_table(cluster)
    faulty, *others = (server for server in by_role(cluster) if dumped(server, tablet))
    if has_lost_write:
        cluster.kill(*others)
        with pytest.raises(KuduStorageError):
            client.table("t").upsert((20, ""), timeout=1)
    cluster.kill(faulty)
    if has_lost_write:
        cluster.restart(*others, wait=False)
    (faulty.folder / "consensus-meta" / tablet).unlink()
    time.sleep(30)
    cluster.restart(faulty, wait=False)
    wait_until(lambda: "were set aside" in faulty.log())
    time.sleep(30)
    assert len(copies(faulty, tablet)) == has_lost_write
