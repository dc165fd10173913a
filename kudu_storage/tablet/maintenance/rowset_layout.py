"""The positions of a tablet's rowsets in its key space, and how much they overlap. Pure.

A key's position is the fraction of all data that lies below it, assuming that each rowset's data is spread evenly
between its smallest and largest key. A rowset's width is its extent on that scale. The height at a key is the number of
rowsets that a lookup must consult. The measure is that of Kudu's tablet/rowset_info.cc.
"""
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

_TAIL_BYTES = 8     # of the keys' parts that differ, as many as make a number


class RowSetFacts(NamedTuple):
    """What the policies need to know about one flushed rowset."""

    id: int
    min_key: bytes          # encoded
    max_key: bytes
    data_bytes: int         # base columns and deltas: what a compaction reads
    disk_bytes: int         # those, bloom filter and key index


class Placed(NamedTuple):
    """A rowset with its position on the scale from 0 to 1."""

    rowset: RowSetFacts
    low: float
    high: float

    @property
    def width(self) -> float:
        return self.high - self.low


class RowSetLayout(NamedTuple):
    """All rowsets, and their average height, weighted by data."""

    placed: tuple[Placed, ...]      # by min key
    average_height: float


def _extent(rowset: RowSetFacts) -> tuple[int, int]:
    """Return the length of the prefix that the rowset's keys share, and the distance of its bounds behind that, which
    is 0 if they are indistinguishable.
    """
    common = 0
    for one, other in zip(rowset.min_key, rowset.max_key, strict=False):
        if one != other:
            break
        common += 1
    return common, _tail(rowset.max_key, common) - _tail(rowset.min_key, common)


def _tail(key: bytes, start: int) -> int:
    return int.from_bytes(key[start:start + _TAIL_BYTES].ljust(_TAIL_BYTES, b"\0"), "big")


def stretches(rowsets: Iterable[RowSetFacts], cuts: Iterable[bytes] = ()) -> Iterator[tuple[bytes, bytes, float, int]]:
    """Yield each interval between adjacent rowset bounds or cuts: both keys, the bytes between them, and the height."""
    ordered = sorted(rowsets, key=lambda r: r.min_key)
    ends = sorted({key for r in ordered for key in (r.min_key, r.max_key)}.union(cuts))
    active: list[tuple[RowSetFacts, int, int]] = []     # with their extents
    upcoming = iter(ordered)
    following = next(upcoming, None)
    for low, high in pairwise(ends):
        while following is not None and following.min_key <= low:
            active.append((following, *_extent(following)))
            following = next(upcoming, None)
        active = [entry for entry in active if entry[0].max_key > low]
        gaps = {common: _tail(high, common) - _tail(low, common) for common in {entry[1] for entry in active}}
        size = sum([r.data_bytes * (gaps[common] / span) for r, common, span in active if span > 0])
        yield low, high, size, len(active)


def lay_out(rowsets: Iterable[RowSetFacts]) -> RowSetLayout:
    """Compute the rowsets' positions by sweeping over their bounds."""
    ordered = sorted(rowsets, key=lambda r: (r.min_key, r.max_key, r.id))
    position = {ordered[0].min_key: 0.0} if ordered else {}
    height_sum = total = 0.0
    for _, high, width, height in stretches(ordered):
        height_sum += height * width
        total += width
        position[high] = total
    scale = 1 / total if total else 0.0
    return RowSetLayout(tuple(Placed(r, position[r.min_key] * scale, position[r.max_key] * scale) for r in ordered),
                  height_sum * scale)


def average_height(rowsets: Sequence[RowSetFacts]) -> float:
    return lay_out(rowsets).average_height
