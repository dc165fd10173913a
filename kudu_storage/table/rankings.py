"""The first rows in a sort order, which are all that `ORDER BY` with `LIMIT`, `min` and `max` need of a table. Pure.

A scan with rankings is a hint. It returns the rows of each ranking, among those that satisfy its predicates, and any
number of the others. Of rows that tie, any may count as the first. A row may come once for each ranking.
"""
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from kudu_storage.schema.schema import Schema
from kudu_storage.table.predicates import Predicate

# A ranking holds the sort columns of so many rows, and each ranking is a pass over the tablet.
RANKED_ROWS_MAX: Final = 16_384
RANKINGS_MAX: Final = 64


class SortColumn(NamedTuple):
    """A column to sort by. NULL comes last in both directions, and NaN is above all numbers."""

    name: str
    descending: bool = False


class Ranking(NamedTuple):
    """The first `limit` rows in an order that names at least one column, and none twice."""

    order: tuple[SortColumn, ...]
    limit: int


def are_servable(rankings: Sequence[Ranking], columns: Sequence[str]) -> bool:
    """Whether the rankings are valid and within the limits, for a scan that returns these columns."""
    return 0 < len(rankings) <= RANKINGS_MAX and all(
        0 < limit <= RANKED_ROWS_MAX and 0 < len(order) == len({one.name for one in order}.intersection(columns))
        for order, limit in rankings)


def key_direction(schema: Schema, predicates: Sequence[Predicate],
                  ranking: Ranking) -> Literal["ascending", "descending"] | None:
    """Return the direction in which a scan by primary key meets the matching rows in the ranking's order, if any."""
    fixed = {one.column for one in predicates if one.kind in ("eq", "in") and len(one.cells) == 1}
    keys = [name for name in schema.primary_keys() if name not in fixed]
    deciding = [one for one in ranking.order if one.name not in fixed][:len(keys)]
    if [one.name for one in deciding] != keys[:len(deciding)] or len({one.descending for one in deciding}) > 1:
        return None
    return "descending" if deciding and deciding[0].descending else "ascending"
