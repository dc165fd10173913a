"""Decides which tablets make up a table, and which of them are missing from a set of replicas. Pure.

- A master's catalog decides the name, the schema and the tablets of each table that it knows. Replicas of dropped
  tables and ranges, which a server that was down still has, are then left out.
- Without a catalog, the superblock with the highest schema version gives the name and the schema. A tablet is known to
  be missing if another hash bucket of its range is present. Tombstones and incomplete copies count as absent.
- Without a catalog, a range that no replica covers may or may not exist. It counts as missing too.
"""
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise, product
from typing import Any

from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.superblock import Superblock
from kudu_storage.schema.partition import BUCKET_BYTES, Partition, PartitionSchema
from kudu_storage.schema.schema import Schema


@dataclass(frozen=True, slots=True)
class CatalogTable:
    """A table as its masters know it.

    `entry` is its SysTablesEntryPB. `tablets` has the PartitionPB of each tablet by id, or None for a deleted one.
    """

    name: str
    is_live: bool       # neither dropped nor soft-deleted
    entry: Any
    tablets: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Part:
    """A tablet, or a range that no replica covers. `tablet_id` is None where nothing records it."""

    partitions: PartitionSchema
    partition: Partition
    tablet_id: str | None = None
    is_uncovered_range: bool = False

    def __str__(self) -> str:
        text = self.partitions.describe(self.partition, with_hashes=not self.is_uncovered_range)
        if self.tablet_id is None:
            return text
        return f"tablet {self.tablet_id} ({text})" if text else f"tablet {self.tablet_id}"


@dataclass(frozen=True, slots=True)
class TableLayout:
    """A table's schema, its tablets that have a ready replica, and the parts that have none.

    `conflict` says why the table cannot be read at all, if the directories contradict each other.
    """

    schema: Schema
    schema_version: int
    present: Sequence[Part]
    missing: Sequence[Part]
    conflict: InvalidArgument | None = None


def newest(superblocks: Sequence[Superblock]) -> Superblock:
    """Return the superblock that has seen the most alterations of its table."""
    return max(superblocks, key=lambda superblock: (superblock.schema_version, superblock.is_ready))


def layout_by_catalog(table: CatalogTable, superblocks: Sequence[Superblock]) -> TableLayout:
    """Return a table's layout. A replica that is newer than the catalog is a conflict."""
    schema = Schema.from_pb(table.entry.schema)
    ready = [superblock for superblock in superblocks if superblock.is_ready]
    for superblock in ready:
        if superblock.tablet_id not in table.tablets or superblock.schema_version > table.entry.version:
            return TableLayout(schema, table.entry.version, (), (), InvalidArgument(
                f"table {table.name!r}: the master's catalog does not match tablet {superblock.tablet_id}, so the "
                "directories are from different times", advice="the directories of all masters, or of none"))
    partitions = PartitionSchema.from_pb(table.entry.partition_schema, schema)
    parts = sorted((Part(partitions, Partition.from_pb(partition), tablet_id)
                    for tablet_id, partition in table.tablets.items() if partition is not None), key=_order)
    found = {superblock.tablet_id for superblock in ready}
    return TableLayout(schema, table.entry.version, [part for part in parts if part.tablet_id in found],
                       [part for part in parts if part.tablet_id not in found])


def layout_by_replicas(superblocks: Sequence[Superblock]) -> TableLayout:
    """Return a table's layout. Two tablets that hold the same keys are a conflict."""
    latest = newest(superblocks)
    present = _parts([superblock for superblock in superblocks if superblock.is_ready], latest.schema)
    ranges: dict[tuple[bytes, bytes], dict[tuple[int, ...], Part]] = defaultdict(dict)
    for part in present:
        partition = part.partition
        other = ranges[partition.range_bounds].setdefault(partition.hash_buckets, part)
        if other is not part:
            return _overlap(latest, other, part)
    firsts = [next(iter(buckets.values())) for _, buckets in sorted(ranges.items())]
    for before, after in pairwise(firsts):
        if not before.partition.range_end or before.partition.range_end > after.partition.range_start:
            return _overlap(latest, before, after)
    remains = {(*part.partition.range_bounds, part.partition.hash_buckets): part
               for part in _parts([superblock for superblock in superblocks if not superblock.is_ready], latest.schema)}
    missing = [remains.get((*bounds, part.partition.hash_buckets), part)
               for bounds, buckets in ranges.items() for part in _other_buckets(buckets)]
    unhashed = PartitionSchema(latest.schema, (), latest.partition_schema.range_columns)
    missing += (Part(unhashed, Partition((), *bounds), is_uncovered_range=True) for bounds in _gaps(sorted(ranges)))
    return TableLayout(latest.schema, latest.schema_version, present, sorted(missing, key=_order))


def _parts(superblocks: Sequence[Superblock], schema: Schema) -> list[Part]:
    """Return a part for each tablet. Only a tablet's own superblock is sure to have the hash schema of its range."""
    parts = {}
    for superblock in superblocks:
        own = superblock.partition_schema
        partitions = PartitionSchema(schema, own.dimensions_at(superblock.partition.range_start), own.range_columns)
        parts[superblock.tablet_id] = Part(partitions, superblock.partition, superblock.tablet_id)
    return sorted(parts.values(), key=_order)


def _other_buckets(found: Mapping[tuple[int, ...], Part]) -> Iterator[Part]:
    """Yield the tablets that a range must have besides these."""
    one = next(iter(found.values()))
    for buckets in product(*(range(dimension.bucket_count) for dimension in one.partitions.hash_dimensions)):
        if buckets not in found:
            prefix = b"".join(bucket.to_bytes(BUCKET_BYTES, "big") for bucket in buckets)
            yield Part(one.partitions, Partition(buckets, prefix + one.partition.range_start,
                                                 prefix + one.partition.range_end))


def _gaps(ranges: Sequence[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the bounds of what lies before, between and after sorted ranges. An empty bound is open."""
    covered_to = b""
    for start, end in ranges:
        if start != covered_to:
            yield covered_to, start
        covered_to = end
    if covered_to or not ranges:
        yield covered_to, b""


def _order(part: Part) -> tuple[bytes, tuple[int, ...]]:
    return part.partition.range_start, part.partition.hash_buckets


def _overlap(table: Superblock, one: Part, other: Part) -> TableLayout:
    return TableLayout(table.schema, table.schema_version, (), (), InvalidArgument(
        f"table {table.table_name!r}: {one} overlaps {other}, so one of them was deleted while its server was down",
        advice="add a master's directory, whose catalog says which tablets the table has"))
