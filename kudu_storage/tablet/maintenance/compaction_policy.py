"""The merge compaction policy: picks the rowsets whose overlap costs lookups most, within a budget of bytes. Pure.

The value of merging a set is the sum of its members' widths minus the width of their union, which is the reduction in
the average rowset height. Small rowsets add a bonus, because a tablet with many is slow even without overlap. The bonus
is too small to cause repeated merging of the same data (SMALL_ROWSET_WEIGHT is below VALUE_MIN).

Choosing the best set is a knapsack problem for each leftmost member. As in Kudu (tablet/compaction_policy.cc,
docs/design-docs/compaction-policy.md), an approximate pass yields a good set and an upper bound for each leftmost
member, and the problem is solved exactly only where that bound is better. Kudu also gives up when the approximation
finds almost nothing. But the approximation is within a factor of two only for the sum of values, not after the union is
subtracted, so here the bounds alone decide.
"""
import heapq
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from kudu_storage.errors import InvalidArgument
from kudu_storage.tablet.maintenance.rowset_layout import Placed, RowSetFacts, lay_out
from kudu_storage.tablet.maintenance.work_sizes import WorkSizes

# A merge worth less is not done: it would lower the average height by less than this.
VALUE_MIN: Final = 0.01
SMALL_ROWSET_WEIGHT: Final = 0.009
# The exact solver runs where it might gain more than 5 %.
APPROXIMATION_RATIO: Final = 1.05
# A set whose widths exceed its union pays a little more for the union: sets without overlap are worth nothing or less.
UNION_PENALTY: Final = 1.003


@dataclass(frozen=True, slots=True)
class CompactionPolicy:
    """The policy's parameters, in bytes. The budget is counted in units, because the exact solver's work grows with
    their number. `input_count_max` limits the rowsets of one merge, each of which needs memory; 0 means no limit.
    """

    budget_bytes: int = 256 << 20
    target_rowset_bytes: int = 32 << 20
    unit_bytes: int = 1 << 20
    input_count_max: int = 0

    def __post_init__(self) -> None:
        if min(self.budget_bytes, self.target_rowset_bytes, self.unit_bytes) <= 0:
            raise InvalidArgument("the compaction budget, target size and unit must be greater than 0")

    @property
    def budget_units(self) -> int:
        return max(1, self.budget_bytes // self.unit_bytes)

    def within(self, work: WorkSizes) -> CompactionPolicy:
        """Return the policy for a tablet with these sizes. A rowset as large as it can write does not count as small.
        """
        return replace(self, target_rowset_bytes=min(self.target_rowset_bytes, work.rowset_bytes_max),
                       input_count_max=min(filter(None, (self.input_count_max, work.input_count_max)), default=0))

    def units_of(self, rowset: RowSetFacts) -> int:
        least = self.budget_units // (self.input_count_max + 1) + 1 if self.input_count_max else 0
        return max(1, least, rowset.data_bytes // self.unit_bytes)


class Compaction(NamedTuple):
    """A chosen merge. `value` is approximately the reduction in average rowset height."""

    rowset_ids: tuple[int, ...]
    value: float
    read_bytes: int


class _Item(NamedTuple):
    placed: Placed
    units: int
    value: float
    density: float      # value for each unit


@dataclass(slots=True)
class _Best:
    items: tuple[_Item, ...] = ()
    value: float = 0.0

    def offer(self, items: Iterable[_Item], value: float) -> None:
        if value > self.value:
            self.items, self.value = tuple(items), value


def pick_rowsets(rowsets: Sequence[RowSetFacts], policy: CompactionPolicy | None = None) -> Compaction | None:
    """Return the best set to merge among the available `rowsets`, or None if no merge is worth its cost."""
    policy = policy or CompactionPolicy()
    if len(rowsets) < 2:
        return None
    items = [_item(p, policy) for p in lay_out(rowsets).placed]
    by_max = sorted(items, key=lambda i: (i.placed.rowset.max_key, i.placed.rowset.id))
    best = _Best()
    bounds = [_quick_pass(left, _candidates(left, by_max), policy.budget_units, best) for left in items]
    for left, bound in zip(items, bounds, strict=True):
        if bound > max(VALUE_MIN, best.value * APPROXIMATION_RATIO):
            _solve(left, _candidates(left, by_max), policy.budget_units, best)
    if best.value <= VALUE_MIN:
        return None
    ids = tuple(sorted(item.placed.rowset.id for item in best.items))
    return Compaction(ids, best.value, sum(item.placed.rowset.data_bytes for item in best.items))


def _item(placed: Placed, policy: CompactionPolicy) -> _Item:
    smallness = max(0.0, 1 - placed.rowset.disk_bytes / policy.target_rowset_bytes)
    units, value = policy.units_of(placed.rowset), placed.width + SMALL_ROWSET_WEIGHT * smallness
    return _Item(placed, units, value, value / units)


def _candidates(left: _Item, by_max: Sequence[_Item]) -> list[_Item]:
    """Return the rowsets that can be in a set whose leftmost member is `left`.

    They are ordered by max key, so that each one widens the union of key ranges as little as possible.
    """
    return [item for item in by_max if item.placed.low >= left.placed.low]


def _worth(sum_of_values: float, union: float) -> float:
    return sum_of_values - (union if sum_of_values <= union else UNION_PENALTY * union)


def _quick_pass(left: _Item, candidates: Sequence[_Item], budget: int, best: _Best) -> float:
    """Offer greedy solutions to `best`, and return an upper bound on the value of any set that starts at `left`."""
    densest: list[tuple[float, int]] = []       # a heap, least dense first; one item more than fits, at most
    units, value, high, upper = 0, 0.0, left.placed.high, 0.0
    for index, item in enumerate(candidates):
        if units >= budget and item.density <= densest[0][0]:
            continue        # It would displace nothing, and only widen the union. In a large tablet, most end here.
        high = max(high, item.placed.high)
        heapq.heappush(densest, (item.density, index))
        units += item.units
        value += item.value
        while units - candidates[densest[0][1]].units > budget:
            dropped = candidates[heapq.heappop(densest)[1]]
            units -= dropped.units
            value -= dropped.value
        union = high - left.placed.low
        taken = [candidates[i] for _, i in densest]
        if units <= budget:
            fractional = value
        else:               # the last one fits in part, which no set can better; without it, or alone, it is a set
            least = candidates[densest[0][1]]
            fractional = value - (units - budget) * least.density
            rest = [item for item in taken if item is not least]
            taken = rest if value - least.value > least.value or least.units > budget else [least]
        upper = max(upper, _worth(fractional, union))
        best.offer(taken, _worth(sum(item.value for item in taken), union))
    return upper


def _solve(left: _Item, candidates: Sequence[_Item], budget: int, best: _Best) -> None:
    """Solve the 0-1 knapsack problem by dynamic programming. The key range union grows with each candidate."""
    values = [0.0] * (budget + 1)               # the most that fits into so many units
    taken: list[list[bool]] = []
    high = left.placed.high
    found: tuple[int, int] | None = None        # candidates considered, units
    for count, item in enumerate(candidates, 1):
        high = max(high, item.placed.high)
        units, gain = item.units, item.value
        better = [False] * (budget + 1)
        if units <= budget:
            with_item = [v + gain for v in values[:budget + 1 - units]]
            for at in range(budget, units - 1, -1):
                if with_item[at - units] > values[at]:
                    values[at] = with_item[at - units]
                    better[at] = True
        taken.append(better)
        value = _worth(values[budget], high - left.placed.low)
        if value > best.value:
            found = (count, budget)
            best.value = value
    if found is not None:
        best.items = tuple(_trace(candidates, taken, *found))


def _trace(candidates: Sequence[_Item], taken: Sequence[Sequence[bool]], count: int, units: int) -> Iterable[_Item]:
    for index in range(count - 1, -1, -1):
        if taken[index][units]:
            yield candidates[index]
            units -= candidates[index].units
