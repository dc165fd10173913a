"""Tables from a short description, for tests and the quick start: `{"id": "int64 key", "price": "decimal(9, 2)"}`."""
from collections.abc import Mapping

from kudu_storage.client import Client, Partitioning, Schema, Table
from kudu_storage.errors import InvalidArgument
from kudu_storage.table.schemas import schema_of


def create_table(client: Client, name: str, columns: Mapping[str, str] | Schema, *, buckets: int = 1,
                 replicas: int | None = None, partitioning: Partitioning | None = None) -> Table:
    """Create a table with `buckets` hash partitions of its key. If `replicas` is None, the masters' default applies."""
    if not isinstance(columns, (Mapping, Schema)):
        raise InvalidArgument(f"columns must be a dict or a Schema, not {columns!r:.80}",
                              advice='{"id": "int64 key", ...}, name="orders"')
    schema = schema_of(columns) if isinstance(columns, Mapping) else columns
    if partitioning is None:
        partitioning = Partitioning().set_range_partition_columns(schema.primary_keys())
        if buckets != 1:
            partitioning.add_hash_partitions(schema.primary_keys(), buckets)
    elif buckets != 1:
        raise InvalidArgument("give buckets or a partitioning, not both")
    client.create_table(name, schema, partitioning, n_replicas=replicas)
    return client.table(name)
