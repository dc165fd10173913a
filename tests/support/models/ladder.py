"""Rows whose levels concurrent statements raise, and the check that no statement was lost, repeated or miscounted.

A Climber reports to a Ladder through `report(name of a method, *values)`, so they may be in different processes.
"""
import random
from collections.abc import Callable
from typing import Any

from kudu_storage.errors import RowNotFound

COLUMNS = {"name": "string key", "level": "int64", "filler": "string"}
RUNGS = [f"rung {number}" for number in range(3)]
_DOOMED, _RESCUED = -1, -2


class Climber:
    """Any call may fail with an unknown outcome. `options` are for each of them."""

    def __init__(self, table: Any, rng: random.Random, report: Callable[..., object], **options: float) -> None:
        self._table, self._rng, self._report, self._options = table, rng, report, options
        for name in RUNGS:
            table.insert_ignore({"name": name, "level": 0}, **options)

    def step(self) -> None:
        self._rng.choices([self._climb, self._increment, self._touch, self._sweep, self._rescue], [4, 1, 1, 2, 2])[0]()

    def _climb(self) -> None:
        table = self._table
        level = table.get(self._rng.choice(RUNGS), **self._options)["level"]
        self._report("may_climb", len(RUNGS))
        self._report("climbed", len(RUNGS),
                     table.update_where(table["level"] == level, {"level": level + 1}, **self._options))

    def _increment(self) -> None:
        self._report("may_climb", 1)
        self._table.increment(self._rng.choice(RUNGS), {"level": 1}, **self._options)
        self._report("climbed", 1, 1)

    def _touch(self) -> None:
        count = self._table.update_where(self._table["level"] >= 0, {"filler": "."}, **self._options)
        assert count == len(RUNGS), f"a statement has changed {count} of {len(RUNGS)} rows that never cease to match"

    def _sweep(self) -> None:
        self._table.delete_where(self._table["level"] == _DOOMED, **self._options)

    def _rescue(self) -> None:
        name = f"doomed {self._rng.getrandbits(64)}"
        self._table.insert({"name": name, "level": _DOOMED}, **self._options)
        try:
            self._table.update({"name": name, "level": _RESCUED}, **self._options)
        except RowNotFound:
            return
        self._report("rescued", name)


class Ladder:
    """Only one thread reports at a time."""

    def __init__(self) -> None:
        self.least = self.most = 0      # of the sum of the levels
        self._rescued: list[str] = []

    def report(self, kind: str, *values: Any) -> None:
        getattr(self, kind)(*values)

    def may_climb(self, count_max: int) -> None:
        self.most += count_max

    def climbed(self, count_max: int, count: int) -> None:
        self.least += count
        self.most -= count_max - count

    def rescued(self, name: str) -> None:
        self._rescued.append(name)

    def check(self, table: Any) -> None:
        total = sum(row["level"] for row in table.get_many(RUNGS) if row)
        assert self.least <= total <= self.most, \
            f"the counts of concurrent statements are wrong\nlevels: {total}, counts: {self.least} to {self.most}"
        assert None not in table.get_many(self._rescued), "a statement has deleted a row that no longer matched"
