"""The client's writes, scans and change streams while a leader is lost."""
import errno
import time

import pytest
from support.models.mirror import Mirror
from support.servers.both_engines import create_events, wait_for_ksck, write_events
from support.servers.steady_writer import SteadyWriter
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage import schema_of
from kudu_storage.changes import Checkpoint
from kudu_storage.client.scanner import Scanner
from sim.cluster.local_cluster import SimulatedCluster


def keys_of(table):
    return sorted(key for key, in table.scanner().set_read_mode("snapshot").read_all_tuples())


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "stop", "pause", "partition"])
def test_each_insert_is_applied_once_while_the_leader_is_lost(cluster, client, fault):
    table = create_table(client, "events", {"id": "int64 key"}, replicas=3)
    leader = cluster.leader(table)
    with SteadyWriter(cluster, "events", pause_s=0.2):
        wait_until(lambda: table.count() > 0, "the first rows")
        getattr(cluster, fault)(leader)
        assert cluster.leader(table) is not leader
        with cluster.connect() as other:
            count = other.table("events").count()
            wait_until(lambda: other.table("events").count() > count + 20, "rows from the new leader")
    cluster.restore()
    wait_for_ksck(cluster, "--checksum_scan")


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, masters=3)], ids=["three masters"])
def test_a_client_follows_the_leader_master(cluster, client):
    create_events(cluster, replicas=1)
    cluster.kill_leader()
    create_table(client, "later", {"id": "int64 key"})
    assert sorted(client.list_tables()) == ["events", "later"]
    assert keys_of(client.table("events")) == list(range(100))


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(1, masters=3)], ids=["three masters"])
def test_a_deposed_master_does_not_hide_a_range_that_its_successor_has_added(cluster, client):
    ranges = kudu.Partitioning().set_range_partition_columns("id").add_range_partition({"id": 0}, {"id": 1})
    client.create_table("events", schema_of({"id": "int64 key"}), ranges, n_replicas=1)
    deposed = cluster.leader()
    cluster.partition([deposed], others := [master for master in cluster.masters if master is not deposed])
    cluster.pause(deposed)
    assert cluster.leader() in others
    with cluster.connect() as other:
        alterer = other.new_table_alterer(other.table("events"))
        alterer.add_range_partition({"id": 1}, {"id": 2})
        alterer.alter().insert((1,))
    cluster.resume(deposed)
    assert keys_of(client.table("events")) == [1]


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(tserver_flags={"scanner_batch_size_rows": 10})], ids=["batches"])
def test_a_fault_tolerant_scan_resumes_on_another_replica_at_its_snapshot(cluster, client):
    table = create_table(client, "events", {"id": "int64 key"}, replicas=3)
    write_events(cluster, range(200))
    rows = iter(table.scanner().set_fault_tolerant().set_selection("leader").set_batch_size_bytes(80))
    first = next(rows)
    write_events(cluster, range(200, 210))
    cluster.kill_leader(table)
    cluster.restart(cluster.kill_leader(table), wait=False)
    assert [first, *rows] == [(key,) for key in range(200)]


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(tserver_flags={"scanner_batch_size_rows": 10})], ids=["batches"])
@pytest.mark.parametrize("descending", [False, True])
@pytest.mark.parametrize("buckets", [1, 3])
def test_an_ordered_scan_with_bounds_and_a_limit_resumes_in_its_direction(cluster, client, descending, buckets):
    table = create_table(client, "events", {"id": "int64 key"}, replicas=3, buckets=buckets)
    write_events(cluster, range(200))
    scanner = table.scanner().ordered(descending=descending).set_batch_size_bytes(80).set_limit(150)
    rows = iter(scanner.add_lower_bound({"id": 5}).add_exclusive_upper_bound({"id": 190}))
    first = next(rows)
    cluster.kill_leader(table)
    assert [first, *rows] == [(key,) for key in sorted(range(5, 190), reverse=descending)[:150]]


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [SimulatedCluster(tserver_flags={"scanner_batch_size_rows": 10})], ids=["batches"])
def test_a_delete_by_predicate_completes_although_the_leader_is_lost(cluster, client, monkeypatch):
    table = create_table(client, "events", {"id": "int64 key"}, replicas=3)
    write_events(cluster, range(200))
    blocks, killed = Scanner.blocks, []

    def interrupted(scanner):
        for number, block in enumerate(blocks(scanner.set_batch_size_bytes(80))):
            if number == 1:
                killed.append(cluster.kill_leader(table))
            yield block

    with monkeypatch.context() as patch:
        patch.setattr(Scanner, "blocks", interrupted)
        assert table.delete_where(table["id"] >= 5) == 195
    assert killed and keys_of(table) == list(range(5))


@pytest.mark.slow
def test_a_change_stream_misses_nothing_while_the_leader_is_lost(cluster, client):
    create_events(cluster)
    table, mirror = client.table("events"), Mirror()
    with table.changes() as stream:
        mirror.apply_until(stream, Checkpoint)
        assert mirror.rows() == [(key,) for key in range(100)]
        write_events(cluster, range(100, 110))
        cluster.kill_leader(table)
        session = client.new_session(timeout_ms=60_000)
        for key in range(10):
            session.apply(table.new_delete({"id": key}))
        session.flush()
        while mirror.rows() != [(key,) for key in range(10, 110)]:
            mirror.apply_until(stream, Checkpoint)
    write_events(cluster, range(110, 120))
    mirror.catch_up(table)
    assert mirror.rows() == [(key,) for key in range(10, 120)]


@pytest.mark.slow
@pytest.mark.parametrize("error", [errno.EIO, errno.EACCES, errno.EMFILE])
def test_a_replica_that_was_created_while_its_disk_failed_runs_afterwards(cluster, client, error):
    [disk] = cluster.tservers[0].host.disks
    disk.set_error(error)
    create_table(client, "events", {"id": "int64 key"}, replicas=3).insert({"id": 1})
    time.sleep(1)
    disk.set_error(0)
    wait_for_ksck(cluster, "--checksum_scan")


@pytest.mark.slow
def test_an_alteration_does_not_wait_for_its_rpc_to_a_paused_leader(cluster, client):
    table = create_table(client, "altered", {"id": "int64 key"}, replicas=3)
    cluster.pause(cluster.leader(table))
    began, alterer = time.monotonic(), client.new_table_alterer(table)
    alterer.add_column("added", "int32")
    alterer.alter()
    assert time.monotonic() - began < 15
