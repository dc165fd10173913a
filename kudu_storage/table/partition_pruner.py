"""Partition pruning: which tablets a scan must read, given its predicates and key bounds. Pure.

A tablet is skipped only if none of its rows can match.
Hash buckets are pruned if each column of a hash dimension is restricted to one value or a few. Ranges are pruned by the
predicates on a prefix of the range columns.
"""
from collections.abc import Sequence
from functools import cached_property
from itertools import product
from typing import Final

from kudu_storage.schema.keys import encode_key_cell
from kudu_storage.schema.partition import HashDimension, Partition, PartitionSchema, murmur2_64
from kudu_storage.schema.schema import Schema
from kudu_storage.table.predicates import Predicate, key_range

# More combinations of values than this are not tried one by one.
_COMBINATIONS_MAX: Final = 1000


class Pruner:
    """The pruner of one scan."""

    def __init__(self, partitions: PartitionSchema, predicates: Sequence[Predicate]) -> None:
        self._partitions = partitions
        self._values = _values_by_column(partitions.schema, predicates)
        self._impossible = any(predicate.kind == "in" and not predicate.cells for predicate in predicates)
        self._predicates = predicates
        self._dimensions: tuple[HashDimension, ...] = ()        # of the last partition; its neighbours share them
        self._buckets: list[frozenset[int] | None] = []         # that can match in each of these; None: all can

    def may_match(self, partition: Partition) -> bool:
        """Return whether this partition may have a row that satisfies all predicates."""
        if self._impossible:
            return False
        start, end = partition.range_start, partition.range_end
        if (start or end) and not self.may_match_range(start, end):
            return False
        if (dimensions := self._partitions.dimensions_at(start)) != self._dimensions:
            self._dimensions, self._buckets = dimensions, [self._possible(dimension) for dimension in dimensions]
        for possible, bucket in zip(self._buckets, partition.hash_buckets, strict=True):
            if possible is not None and bucket not in possible:
                return False
        return True

    def may_match_range(self, start: bytes, end: bytes) -> bool:
        """Like may_match(), for the encoded bounds of a range. An empty one is open."""
        lower, upper = self._range
        return not ((upper is not None and start and start >= upper) or (lower is not None and end and end <= lower))

    @cached_property
    def _range(self) -> tuple[bytes | None, bytes | None]:
        return _range_bounds(self._partitions, self._predicates)

    def _possible(self, dimension: HashDimension) -> frozenset[int] | None:
        values = [self._values.get(column) for column in dimension.columns]
        count = 1
        for cells in values:
            if cells is None:
                return None
            count *= len(cells)
        if count > _COMBINATIONS_MAX:
            return None
        columns = [self._partitions.schema.columns[column] for column in dimension.columns]
        last = len(columns) - 1
        return frozenset(
            murmur2_64(b"".join(encode_key_cell(column, cell, is_last=i == last)
                                for i, (column, cell) in enumerate(zip(columns, cells, strict=True))), dimension.seed)
            % dimension.bucket_count for cells in product(*(cells for cells in values if cells is not None)))


def _values_by_column(schema: Schema, predicates: Sequence[Predicate]) -> dict[int, tuple[bytes, ...]]:
    """Return the allowed values of each column that has an equality or IN-list predicate, by column position."""
    found: dict[int, tuple[bytes, ...]] = {}
    for predicate in predicates:
        position = schema.find(predicate.column)
        if position is not None and predicate.kind in ("eq", "in") \
                and len(predicate.cells) < len(found.get(position, (*predicate.cells, b""))):
            found[position] = predicate.cells
    return found


def _range_bounds(partitions: PartitionSchema, predicates: Sequence[Predicate]) -> tuple[bytes | None, bytes | None]:
    """Return the bounds [lower, upper) of the encoded range keys that can match. None means unbounded."""
    columns = [partitions.schema.columns[place] for place in partitions.range_columns]
    if not columns:
        return None, None
    found = key_range(Schema(tuple(columns)), [p for p in predicates if any(p.column == c.name for c in columns)])
    return found.lower, found.upper
