"""Creates a table with the columns, partitions and settings of another one, which may be in another cluster.

Columns keep their ids. If the source has dropped columns, the copy is created with placeholders that are then dropped.
"""
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from uuid import uuid4

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.admin.alterations import settable_configs
from kudu_storage.client.admin.placement import PlacedTablet, tablets_of
from kudu_storage.client.admin.policy_copy import carry_column_settings, carry_policy
from kudu_storage.client.admin.soft_deletion import as_recalled, warn_if_soft_deleted
from kudu_storage.client.alterer import TableChanges
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.partitioning import HashLevel, KeyRange, Partitions, Row
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.open_table import OpenTable
from kudu_storage.errors import InvalidArgument, KuduNotFound
from kudu_storage.schema.cell_text import column_text, schema_text
from kudu_storage.schema.partition import HashDimension
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME
lazy from kudu_storage.client.cluster.cluster import Cluster


@dataclass(frozen=True, slots=True)
class CopySettings:
    """Options of the destination table. `buckets` has a count for each hash level; empty keeps those of the source."""

    create: bool = True
    num_replicas: int | None = None
    buckets: Sequence[int] = ()
    same_ids: bool = False
    same_mutability: bool = True


async def table_for_copy(source: Cluster, table: TableInfo, target: Cluster, name: str, settings: CopySettings,
                         timeout_s: float) -> TableInfo:
    """Open the destination table, creating it if necessary. Raises ClusterError, for example if its schema differs."""
    try:
        found = await target.open_table(name, Deadline(timeout_s))
    except KuduNotFound:
        if not settings.create:
            raise statuses.cluster_error(statuses.NOT_FOUND, f"Table {name} does not exist in the destination cluster.",
                                         advice="--create_table") from None
        await _make(source, table, target, name, settings, timeout_s)
        found = await target.open_table(name, Deadline(timeout_s))
        await carry_policy(target, table, found, timeout_s)
        await carry_column_settings(target, table, found, timeout_s)
    if found.id == table.id:
        raise statuses.cluster_error(statuses.ALREADY_PRESENT, "Destination table is the same as the source table.",
                                     advice="--dst_table")
    await warn_if_soft_deleted(target, found, timeout_s)
    require_same_columns(table.schema, found.schema, same_ids=settings.same_ids,
                         same_mutability=settings.same_mutability)
    return found


def require_same_columns(source: Schema, target: Schema, *, same_ids: bool = False,
                         same_mutability: bool = True) -> None:
    """Raise ClusterError unless the columns are alike in all that concerns values."""
    def shown(schema: Schema) -> list[tuple[object, ...]]:
        return [(c.name, c.type, c.nullable, c.is_key, c.precision, c.scale, c.length, c.auto_incrementing,
                 c.immutable and same_mutability, c.id if same_ids else None) for c in schema]

    if shown(source) != shown(target):
        texts = (schema_text(schema, column_text) for schema in (target, source))
        raise statuses.cluster_error(statuses.NOT_SUPPORTED, "destination table's schema differs from the source one "
                                                             f"({' vs '.join(texts)})")


async def _make(source: Cluster, table: TableInfo, target: Cluster, name: str, settings: CopySettings,
                timeout_s: float) -> None:
    tablets = await tablets_of(source.masters, table.id, Deadline(timeout_s))
    schema, dropped = with_gaps_filled(table.schema)
    await target.catalog.create(
        name, schema, partitions_of(table, tablets, settings.buckets), Deadline(timeout_s),
        num_replicas=settings.num_replicas or table.num_replicas, comment=table.comment,
        extra_configs=settable_configs(await as_recalled(source, table, timeout_s)))
    if dropped:
        made = await target.open_table(name, Deadline(timeout_s))
        changes = TableChanges(OpenTable(made))
        for column in dropped:
            changes.drop_column(column)
        await target.catalog.alter(made, changes.put, Deadline(timeout_s))


def with_gaps_filled(schema: Schema) -> tuple[Schema, list[str]]:
    """Return the columns in the order of their ids, with placeholders for dropped ids, and the placeholders' names."""
    by_id = sorted(schema, key=lambda column: column.id or 0)
    columns: list[ColumnSchema] = []
    dropped: list[str] = []
    expected = by_id[0].id or 0
    for column in by_id:
        while expected < (column.id or 0):
            dropped.append(f"dummy_{uuid4().hex}")
            columns.append(ColumnSchema(dropped[-1], BY_NAME["INT8"], nullable=True, id=expected))
            expected += 1
        columns.append(column)
        expected += 1
    return replace(schema, columns=tuple(columns)), dropped


def partitions_of(table: TableInfo, tablets: Iterable[PlacedTablet], buckets: Sequence[int] = ()) -> Partitions:
    """Return a table's partitioning, to create another with. Raises InvalidArgument for invalid bucket counts."""
    cut, names = table.partition_schema, table.schema.names
    if buckets and not cut.hash_dimensions:
        raise InvalidArgument("There are no hash partitions defined in this table.")
    if buckets and len(buckets) != len(cut.hash_dimensions):
        raise InvalidArgument("The count of hash bucket numbers must be equal to the number of hash schema dimensions.",
                              advice=f"{len(cut.hash_dimensions)} of them")
    if any(count < 2 for count in buckets):
        raise InvalidArgument("The number of hash buckets must not be less than 2.")

    hashed = hash_levels(table, cut.hash_dimensions)
    if buckets:
        hashed = tuple(replace(level, buckets=count) for level, count in zip(hashed, buckets, strict=True))
    ranges = []
    for tablet in tablets:
        if cut.range_columns and not any(tablet.partition.hash_buckets):
            own = cut.dimensions_at(tablet.partition.range_start)
            ranges.append(replace(key_range(table, tablet.partition.range_start, tablet.partition.range_end),
                                  hashed=None if own == cut.hash_dimensions else hash_levels(table, own)))
    return Partitions(hashed, tuple(names[column] for column in cut.range_columns), tuple(ranges),
                      has_none_yet=bool(cut.range_columns) and not ranges)


def hash_levels(table: TableInfo, dimensions: Iterable[HashDimension]) -> tuple[HashLevel, ...]:
    """Return hash dimensions with the names of the table's columns."""
    names = table.schema.names
    return tuple(HashLevel(tuple(names[column] for column in one.columns), one.bucket_count, one.seed)
                 for one in dimensions)


def key_range(table: TableInfo, start: bytes, end: bytes) -> KeyRange:
    """Return the table's range between two encoded range keys."""
    cut = table.partition_schema

    def bound(encoded: bytes) -> Row:
        return {position: cell for position, cell in zip(cut.range_columns, cut.decode_range(encoded), strict=True)
                if cell is not None}

    return KeyRange(bound(start), bound(end))


def throttled(blocks: Iterable[ColumnBlock], bytes_a_second: int) -> Iterator[ColumnBlock]:
    """Yield the blocks no faster than this rate on average."""
    began, taken = time.monotonic(), 0
    for block in blocks:
        taken += block.cell_bytes
        wait_s = began + taken / bytes_a_second - time.monotonic()
        if wait_s > 0:
            time.sleep(wait_s)
        yield block
