"""Tables with range partitions of their only column, `id`."""
from collections.abc import Iterable

from kudu_servers.local.tables import create_table
from kudu_storage.client import Client, Partitioning, Table


def create_ranged(client: Client, name: str, ranges: Iterable[tuple[int, int]], *, buckets: int = 1,
                  replicas: int = 3) -> Table:
    partitioning = Partitioning().set_range_partition_columns(["id"])
    if buckets > 1:
        partitioning.add_hash_partitions("id", buckets)
    for lower, upper in ranges:
        partitioning.add_range_partition({"id": lower}, {"id": upper})
    return create_table(client, name, {"id": "int64 key"}, partitioning=partitioning, replicas=replicas)


def write_keys(table: Table, keys: Iterable[int]) -> None:
    session = table.parent.new_session()
    for key in keys:
        session.apply(table.new_upsert({"id": key}))
    session.flush()


def keys_of(table: Table, timeout_ms: int = 30_000) -> list[int]:
    return sorted(key for key, in table.scanner().set_timeout_ms(timeout_ms).read_all_tuples())
