"""Tables from a short description, for tests and the quick start: `{"id": "int64 key", "price": "decimal(9, 2)"}`."""
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from kudu_storage.client import Client, Partitioning, Schema, Table, schema_builder
from kudu_storage.errors import InvalidArgument

_COLUMN: Final = re.compile(r"(\w+)(?: ?\( ?(\d{1,9})(?: ?, ?(\d{1,9}))? ?\))?(?: (key|not null))?")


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


def schema_of(columns: Mapping[str, str]) -> Schema:
    """Raises InvalidArgument."""
    builder, keys = schema_builder(), []
    for name, text in columns.items():
        found = _COLUMN.fullmatch(" ".join(str(text).lower().split()))
        if found is None:
            raise InvalidArgument(f"column {name}: {text!r:.80} is not a type with an optional `key` or `not null`",
                                  advice='"int64 key", "string", "varchar(20) not null", "decimal(9, 2)"')
        size, scale = (None if digits is None else int(digits) for digits in found.group(2, 3))
        length, precision = (size, None) if found[1] == "varchar" else (None, size)
        builder.add_column(name, found[1], nullable=found[4] is None, length=length, precision=precision, scale=scale)
        if found[4] == "key":
            keys.append(name)
    if not keys:
        raise InvalidArgument("a table needs a primary key column", advice='{"id": "int64 key", ...}')
    builder.set_primary_keys(keys)
    return builder.build()
