"""Runs a cell under pytest-benchmark, alternately on the log and in C.

Each run has a process of its own, which times itself (compare/measure.py). pytest-benchmark is given the seconds per
entry as the time of a round. So its operations per second are entries per second, and its comparisons hold even if
two commits do different amounts of work.
"""
import dataclasses
import functools
import statistics
from pathlib import Path
from typing import Any, Final

import pytest

from bench.log.compare import cells
from bench.log.compare.cells import Cell
from bench.log.compare.floors import floor_of
from bench.log.compare.measure import Bench, Result, Spread

SCALE: Final = dataclasses.replace(cells.QUICK, append_bytes=64 << 20, append_calls=40_000, durable_seconds=0.3)


class _ReportedTime:
    """A timer that advances only by what the runs report."""

    def __init__(self) -> None:
        self.seconds = 0.0

    def now(self) -> float:
        return self.seconds


_TIME: Final = _ReportedTime()


def in_table(title: str) -> pytest.MarkDecorator:
    """Return the marker that a benchmark needs to call measure()."""
    return pytest.mark.benchmark(group=title, timer=_TIME.now)


@functools.cache
def _bench_in(work_dir: Path) -> Bench:
    return Bench(work_dir, SCALE)


def measure(request: pytest.FixtureRequest, cell: Cell) -> list[Result]:
    """Measure a cell whose systems are the log and at most one C program, and return the log's result of each round."""
    benchmark: Any = request.getfixturevalue("benchmark")
    bench = _bench_in(request.getfixturevalue("work_dir"))
    runs: dict[str, list[Result]] = {system: [] for system in cell.systems}
    ours, *peers = runs.values()
    limits = peers[0] if peers else []
    floors: list[float] = []

    def run_round() -> None:
        for system in cell.systems[::-1] if len(ours) % 2 else cell.systems:
            runs[system].append(bench.run_once(cell, system, {}))
        if limits and (floor := floor_of(bench, cell, ours[-1], limits[-1])) is not None:
            floors.append(floor)
        _TIME.seconds += 1 / ours[-1]["entries_per_s"]

    benchmark.pedantic(run_round, rounds=request.config.getoption("rounds", 3))
    if not limits:
        benchmark.extra_info.update(entry_bytes=cell.entry_bytes, limit_entries_per_s=None)
        return ours
    spread = Spread.of([run["entries_per_s"] / limit["entries_per_s"] for run, limit in zip(ours, limits, strict=True)])
    assert spread is not None
    benchmark.extra_info.update(entry_bytes=cell.entry_bytes, over_limit=dataclasses.astuple(spread),
                                floor=statistics.median(floors) if floors else None,
                                limit_entries_per_s=statistics.median(limit["entries_per_s"] for limit in limits))
    return ours
