"""Tables that are partitioned in ways that masters accept and few users choose."""
from collections.abc import Iterator

import pytest

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster

pytestmark = pytest.mark.simulated_servers


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1) as started:
        yield started


@pytest.mark.slow
def test_custom_hash_schemas_survive_a_new_column_and_a_restart(cluster: LocalCluster) -> None:
    """A superblock has the ranges' bounds as rows of the schema, whose layout the first nullable column changes."""
    builder = kudu.schema_builder()
    builder.add_column("k", kudu.int64, nullable=False).primary_key()
    partitioning = kudu.Partitioning().add_hash_partitions("k", 2).set_range_partition_columns("k")
    partitioning.add_custom_range_partition(kudu.RangePartition({"k": 0}, {"k": 9}).add_hash_partitions("k", 3))
    with cluster.connect() as client:
        client.create_table("t", builder.build(), partitioning, n_replicas=1)
        alterer = client.new_table_alterer(client.table("t"))
        alterer.add_column("v", kudu.int32)
        table, session = alterer.alter(), client.new_session("sync", timeout_ms=60_000)
        session.apply(table.new_insert((1, 1)))
        cluster.restart(*cluster.tservers)
        session.apply(table.new_insert((2, 2)))
        assert sorted(table.scanner().read_all_tuples()) == [(1, 1), (2, 2)]


@pytest.mark.parametrize("way", ["hash", "range"])
def test_only_inserts_fail_if_the_auto_incrementing_id_decides_the_tablet(cluster: LocalCluster, way: str) -> None:
    builder, column = kudu.schema_builder(), "auto_incrementing_id"
    builder.add_column("k", kudu.int64, nullable=False).non_unique_primary_key()
    partitioning = kudu.Partitioning().add_hash_partitions(column, 2) if way == "hash" else \
        kudu.Partitioning().set_range_partition_columns(column).add_range_partition_split({column: 3})
    with cluster.connect() as client:
        client.create_table(way, builder.build(), partitioning, n_replicas=1)
        table, session = client.table(way), client.new_session("sync", timeout_ms=60_000)
        rows = [(7, number) for number in range(1, 6)]
        for row in rows:
            session.apply(table.new_upsert(row))
        with pytest.raises(kudu.KuduBadStatus):
            session.apply(table.new_insert({"k": 8}))
        assert "Invalid argument" in repr(session.get_pending_errors())
        assert sorted(table.scanner().read_all_tuples()) == rows
