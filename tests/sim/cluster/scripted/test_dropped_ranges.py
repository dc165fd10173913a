"""Scans and writes by a client that has cached the tablets of a range which another client has just dropped."""
import pytest
from support.commands import succeeds
from support.servers.counters import errors_of
from support.servers.ranged_tables import create_ranged, keys_of, write_keys
from support.waiting import wait_until

from kudu_storage.client.cluster import table_scan
from kudu_storage.client.scan_source import TableSource
from kudu_storage.errors import KuduNotFound
from kudu_storage.table.sql.source import ReadPoint
from sim.cluster.local_cluster import SimulatedCluster


@pytest.fixture
def cluster():
    return SimulatedCluster(1)


def cached_table(client, monkeypatch, range_count, buckets=1):
    monkeypatch.setattr(table_scan, "MAP_FRESH_S", 3600.0)
    table = create_ranged(client, "t", [(10 * n, 10 * n + 10) for n in range(range_count)], buckets=buckets, replicas=1)
    write_keys(table, range(10 * range_count))
    return table


def drop(cluster, lower, refill=()):
    """Drop a range with another client, and add it again if it is to be refilled."""
    def tablets():
        return {line for line in succeeds("remote_replica", "list", cluster.tservers[0].address).splitlines()
                if line.startswith("Tablet id:")}

    before, bounds = tablets(), ({"id": lower}, {"id": lower + 10})
    with cluster.connect() as other:
        alterer = other.new_table_alterer(other.table("t"))
        alterer.drop_range_partition(*bounds)
        if refill:
            alterer.add_range_partition(*bounds)
        write_keys(alterer.alter(), refill)
    wait_until(lambda: before - tablets(), "the deletion of the replicas")


@pytest.mark.slow
def test_a_scan_goes_on_with_the_current_tablets(cluster, client, monkeypatch):
    table = cached_table(client, monkeypatch, 4, buckets=2)
    drop(cluster, 0)
    assert keys_of(table) == list(range(10, 40))
    drop(cluster, 30)
    assert sorted(table.scanner().set_fault_tolerant().read_all_tuples()) == [(key,) for key in range(10, 30)]
    drop(cluster, 20, refill=[25])
    assert keys_of(table) == [*range(10, 20), 25]
    drop(cluster, 10)
    assert table.count() == 1
    drop(cluster, 20)
    assert keys_of(table) == []


@pytest.mark.slow
def test_a_scan_that_has_read_a_part_of_the_range_fails(cluster, client, monkeypatch):
    table = cached_table(client, monkeypatch, 2, buckets=2)
    scanner = table.scanner().set_fault_tolerant().open()
    assert scanner.next_batch().as_tuples()[0][0] < 10
    drop(cluster, 0)
    with pytest.raises(KuduNotFound, match="is gone"):
        while scanner.has_more_rows():
            scanner.next_batch()
    assert keys_of(table) == list(range(10, 20))


@pytest.mark.slow
def test_a_query_goes_on_with_the_current_tablets(cluster, client, monkeypatch):
    source = TableSource(cached_table(client, monkeypatch, 2))
    for lower, row_count in ((0, 10), (10, 0)):
        drop(cluster, lower)
        assert sum(map(len, source.scan(["id"], [], None, ReadPoint()))) == row_count


@pytest.mark.slow
def test_only_the_rows_of_a_replaced_range_are_written_again(cluster, client, monkeypatch):
    table = cached_table(client, monkeypatch, 2)
    drop(cluster, 10, refill=[15])
    assert not errors_of(table, table.new_delete({"id": 0}), table.new_insert({"id": 10}))
    assert keys_of(table) == [*range(1, 11), 15]


@pytest.mark.slow
def test_a_single_row_is_written_to_the_range_that_has_replaced_its_own(cluster, client, monkeypatch):
    table = cached_table(client, monkeypatch, 1)
    drop(cluster, 0, refill=[5])
    table.insert({"id": 1})
    assert keys_of(table) == [1, 5]


@pytest.mark.slow
def test_a_write_finds_a_dropped_range_that_another_client_has_added_again(cluster, client, monkeypatch):
    table = cached_table(client, monkeypatch, 2)
    drop(cluster, 10)
    assert errors_of(table, table.new_insert({"id": 10}))
    with cluster.connect() as other:
        alterer = other.new_table_alterer(other.table("t"))
        alterer.add_range_partition({"id": 10}, {"id": 20})
        alterer.alter()
    assert not errors_of(table, table.new_insert({"id": 10}))
