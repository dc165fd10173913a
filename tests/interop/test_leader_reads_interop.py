"""Readers on Kudu's servers, which cannot say whether they lead."""
import math
import time

import pytest
from sim.cluster.scripted.test_leader_reads import (
    COLUMNS,
    LOCAL_READS,
    create_prices,
    each,
    hand_over,
    others,
    readers_of,
)
from support.commands import succeeds
from support.servers.both_engines import new_cluster
from support.waiting import wait_until

from kudu_servers.local.tables import create_table
from kudu_storage import schema_of
from kudu_storage.client import Partitioning
from kudu_storage.client.cluster.masters import Masters
from kudu_storage.client.cluster.table_scan import MAP_FRESH_S
from kudu_storage.errors import KuduNotSupported

pytestmark = pytest.mark.interop


@pytest.fixture(scope="module")
def cluster():
    with new_cluster("real", 3) as started:
        yield started


@pytest.fixture
def table(cluster):
    with cluster.connect() as client:
        yield create_prices(client)
        cluster.restore()
        client.delete_table("prices")


def test_readers_leave_a_former_leader_once_the_master_knows(cluster, table):
    with readers_of(cluster) as read:
        wait_until(lambda: read() == each(0), "the first row")      # READ_YOUR_WRITES lags on Kudu's leaders
        former = hand_over(cluster, table)
        # It still serves scans, but no longer gets writes.
        cluster.set_flag(former, "follower_reject_update_consensus_requests", True)
        try:
            table.upsert((1, 1))
            wait_until(lambda: read() == each(1), "the new row")
            assert [read() for _ in range(20)] == [each(1)] * 20
        finally:
            cluster.set_flag(former, "follower_reject_update_consensus_requests", False)


def test_lookups_ask_the_master_once_a_second_and_go_on_without_it(cluster, table, monkeypatch):
    assert table.get(1) == (1, 0)
    methods, call = [], Masters.call
    monkeypatch.setattr(Masters, "call", lambda *given: methods.append(given[1]) or call(*given))
    began = time.monotonic()
    wait_until(lambda: all(table.get(1) == (1, 0) for _ in range(20)) and methods, "a question to the master")
    assert len(methods) <= 2 * (1 + (time.monotonic() - began) / MAP_FRESH_S)
    cluster.pause(*cluster.masters)
    methods.clear()
    wait_until(lambda: table.get(1, timeout=10) == (1, 0) and methods, "a question to the paused master")
    asked_count = len(methods)
    assert [table.get(1, timeout=10) for _ in range(20)] == [(1, 0)] * 20 and len(methods) == asked_count
    monkeypatch.undo()


def test_local_reads_have_the_clients_writes_also_without_a_majority(cluster, table):
    table.upsert((1, 1))
    for is_alone in (False, True):
        for read in LOCAL_READS.values():
            found, expected = read(table, 1, consistency="local")
            assert found == expected
        if not is_alone:
            cluster.kill(*others(cluster, cluster.leader(table)))


@pytest.mark.parametrize("kind", ["float", "double"])
def test_no_kind_of_scan_takes_nan_for_a_number(cluster, kind):
    with cluster.connect() as client:
        table = create_table(client, kind, {"id": "int64 key", "load": kind}, replicas=1)
        table.insert_many([(1, math.nan), (2, 0.5), (3, math.nan), (4, 0.5)])
        for test in (table["load"] == 0.5, table["load"] >= 0.5, table["load"].in_list([0.5, 2.0])):
            assert table.scan(test).to_rows() == [(2, 0.5), (4, 0.5)] and table.scan(test).count() == 2
            assert table.scan(test, ["id"]).ordered().set_limit(1).to_rows() == [(2,)]
            (token,) = table.scan_token_builder().add_predicate(test).set_projected_column_names(["id"]).build()
            assert client.deserialize_token_into_scanner(token.serialize()).read_all_tuples() == [(2,), (4,)]
        assert "Total count 2 " in succeeds("table", "scan", cluster.master_addresses, kind,
                                            '--predicates=["AND", ["=", "load", 0.5]]')


def test_a_snapshot_of_several_tablets_has_their_rows(cluster):
    with cluster.connect() as client:
        client.create_table("hashed", schema_of(COLUMNS), Partitioning().add_hash_partitions("id", 4), n_replicas=3)
        (table := client.table("hashed")).insert_many(rows := [(key, key) for key in range(20)])
        with cluster.connect() as reader:
            assert reader.table("hashed").get_range() == rows
            assert reader.latest_observed_timestamp() and table.scanner().ordered().to_rows() == rows


def test_a_linearizable_lookup_is_refused(table):
    for keys in ([1], [1], [1, 2]):
        with pytest.raises(KuduNotSupported, match="cannot serve a linearizable lookup"):
            table.get_many(keys, linearizable=True)
        assert table.get(1) == (1, 0)
