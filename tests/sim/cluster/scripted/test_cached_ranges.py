"""What must not rely on a cached list of tablets, because another client may have added or dropped a range."""
import asyncio

import pytest
from support.servers.ranged_tables import create_ranged, keys_of, write_keys

from kudu_storage.client import RangePartition
from kudu_storage.client.cluster import tablets
from kudu_storage.client.cluster.tablets import location_pages
from kudu_storage.common.protos import pb
from sim.cluster.scripted.test_added_ranges import add_range


def test_a_change_by_predicate_reaches_a_range_that_was_just_added(cluster, client):
    write_keys(table := create_ranged(client, "t", [(0, 10)], replicas=1), [1])
    with cluster.connect() as other:
        write_keys(add_range(other), [11])
    assert table.delete_where(table["id"] > 0) == 2


def test_a_token_without_tablet_metadata_reads_a_new_range(cluster, client):
    write_keys(create_ranged(client, "t", [(0, 10)], replicas=1), [1])
    with cluster.connect() as other:
        write_keys(table := add_range(other), [11])
        token = pb.ScanTokenPB.FromString(table.scan_token_builder().build()[-1].serialize())
    token.ClearField("tablet_metadata")
    assert client.deserialize_token_into_scanner(token.SerializeToString()).read_all_tuples() == [(11,)]


@pytest.mark.parametrize(("page_size", "own_buckets"), [(2, 3), (100, 2), (100, 4)])
def test_a_range_may_be_dropped_while_the_tablets_are_listed(cluster, client, monkeypatch, page_size, own_buckets):
    async def pages_with_a_drop(*arguments):
        monkeypatch.setattr(tablets, "location_pages", location_pages)
        pages = location_pages(*arguments)
        yield await anext(pages)
        await asyncio.to_thread(alterer.alter)
        async for page in pages:
            yield page

    alterer = client.new_table_alterer(create_ranged(client, "t", [(10, 20)], buckets=3, replicas=1))
    alterer.add_custom_range_partition(RangePartition({"id": 0}, {"id": 10}).add_hash_partitions("id", own_buckets))
    write_keys(table := alterer.alter(), range(20))
    alterer = client.new_table_alterer(table)
    alterer.drop_range_partition({"id": 0}, {"id": 10})
    monkeypatch.setattr(tablets, "_PAGE", page_size)
    monkeypatch.setattr(tablets, "location_pages", pages_with_a_drop)
    with cluster.connect() as other:
        assert keys_of(other.table("t")) == list(range(10, 20))
