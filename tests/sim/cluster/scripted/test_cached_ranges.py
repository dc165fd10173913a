"""What must not rely on a cached list of tablets, because another client may have added a range."""
from __future__ import annotations

from support.servers.ranged_tables import create_ranged, write_keys

from kudu_storage.protos import pb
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
