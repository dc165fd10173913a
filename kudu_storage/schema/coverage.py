"""Which partitions a table's ranges consist of, and which of them a list of tablets lacks. Pure.

A range is added and dropped with all its hash buckets, so a missing bucket means that the catalog has lost a tablet.
A gap between two ranges proves nothing.
"""
import itertools
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator

from kudu_storage.schema.partition import BUCKET_BYTES, Partition, PartitionSchema, RangeHashSchema


def partitions_of(one: RangeHashSchema) -> Iterator[Partition]:
    """Yield a range's partitions. Without an upper bound each ends at the next bucket number, even the last."""
    def key(buckets: Iterable[int]) -> bytes:
        return b"".join(bucket.to_bytes(BUCKET_BYTES, "big") for bucket in buckets)

    for buckets in itertools.product(*(range(dimension.bucket_count) for dimension in one.dimensions)):
        end = key(buckets) + one.upper if one.upper or not buckets else key((*buckets[:-1], buckets[-1] + 1))
        yield Partition(buckets, key(buckets) + one.lower, end)


def missing_partitions(rules: PartitionSchema, partitions: Iterable[Partition]) -> list[Partition]:
    """Return the hash buckets that are missing from the ranges of these partitions."""
    missing: list[Partition] = []
    for (lower, upper), buckets in _buckets_by_range(partitions).items():
        dimensions = rules.dimensions_at(lower)
        if len(buckets) < math.prod(dimension.bucket_count for dimension in dimensions):
            missing += (one for one in partitions_of(RangeHashSchema(lower, upper, dimensions))
                        if one.hash_buckets not in buckets)
    return missing


def are_whole_ranges(rules: PartitionSchema, partitions: Iterable[Partition]) -> bool:
    """Return whether these partitions are exactly the hash buckets of ranges that do not overlap."""
    present = _buckets_by_range(partitions)
    return not any(itertools.starmap(ranges_overlap, itertools.pairwise(sorted(present)))) and all(
        buckets == set(itertools.product(*(range(one.bucket_count) for one in rules.dimensions_at(lower))))
        for (lower, _), buckets in present.items())


def _buckets_by_range(partitions: Iterable[Partition]) -> dict[tuple[bytes, bytes], set[tuple[int, ...]]]:
    present: defaultdict[tuple[bytes, bytes], set[tuple[int, ...]]] = defaultdict(set)
    for partition in partitions:
        present[partition.range_bounds].add(partition.hash_buckets)
    return present


def has_gaps(partitions: Iterable[Partition]) -> bool:
    """Return whether the ranges of these partitions, which must not overlap, leave room for another range."""
    ranges = sorted({partition.range_bounds for partition in partitions})
    return not ranges or [lower for lower, _ in ranges] + [b""] != [b""] + [upper for _, upper in ranges]


def overlap(one: Partition, other: Partition) -> bool:
    """Return whether two partitions cannot both belong to one table."""
    if one.range_bounds == other.range_bounds:
        return one.hash_buckets == other.hash_buckets or len(one.hash_buckets) != len(other.hash_buckets)
    return ranges_overlap(one.range_bounds, other.range_bounds)


def ranges_overlap(one: tuple[bytes, bytes], other: tuple[bytes, bytes]) -> bool:
    """Return whether two half-open ranges of encoded keys share a key. An empty bound is open."""
    return not (b"" < one[1] <= other[0] or b"" < other[1] <= one[0])
