"""How long writes take while their tablet flushes and compacts, against the same writes with nothing beside them.

    python bench tablet.write_latency [--rounds 5] [--rows 1000000] [--durability os fsync] [--writes rows batches]
    python bench tablet.write_latency --background          # the process's scheduler decides what runs, and when

One thread writes at a steady rate, half of it changes of rows that are there, half new rows; another flushes and
compacts. A write's time counts from the moment at which it was due, so that one that waits makes those behind it late
as well. Its own time leaves out the wait for earlier writes, so that a stall of the machine counts once. Each step has
its quiet time right before it, on the same tablet; ratios are formed within a round. Needs numpy and pyarrow.
Do not run the synced cases under `chrt`: the kernel's own threads would rank below maintenance.
"""
from __future__ import annotations

import argparse
import ctypes
import gc
import os
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import numpy
import pyarrow

import kudu_storage.client as kudu
from bench.shared.rounds import spread
from kudu_storage import Tablet
from kudu_storage.common.limits import MIB
from kudu_storage.tablet.maintenance.op_scores import MaintenancePolicy
from kudu_storage.tablet.maintenance.policies import Policy
from kudu_storage.tablet.scheduler import Scheduler, process_scheduler

NEW_KEYS_FROM = 1 << 40
PR_SET_TIMERSLACK = 29
BATCH_ROWS = 100
CHANGED_KEYS = 100_000
PER_SECOND = {"rows": 4000.0, "batches": 200.0}
PERCENTILES = (50.0, 99.0, 99.9)


# -- rows --------------------------------------------------------------------------------------------------------------
def schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("key", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("int_val", kudu.int32, nullable=False)
    builder.add_column("string_val", kudu.string)
    return builder.build()


def table_of(keys: numpy.ndarray, dice: numpy.random.Generator) -> pyarrow.Table:
    """Rows with these keys, an INT32 and a STRING of 32 random characters each."""
    text = dice.integers(97, 123, len(keys) * 32, dtype=numpy.uint8)
    offsets = numpy.arange(0, len(text) + 1, 32, dtype=numpy.int32)
    strings = pyarrow.StringArray.from_buffers(len(keys), pyarrow.py_buffer(offsets), pyarrow.py_buffer(text))
    return pyarrow.table({"key": keys, "int_val": dice.integers(0, 1 << 31, len(keys), dtype=numpy.int32),
                          "string_val": strings})


# -- writers -----------------------------------------------------------------------------------------------------------
class Writer:
    """Steady writes to one tablet, with the time each took. `rows`: how many were loaded; those are what it changes."""

    def __init__(self, tablet: Tablet, kind: str, rows: int, per_second: float) -> None:
        self._tablet = tablet
        self._session = tablet.new_session()
        self._dice = numpy.random.default_rng(7)
        self._next_key = NEW_KEYS_FROM
        self._period_s = 1 / per_second if per_second else 0.0
        self._keys = self._dice.integers(0, rows, CHANGED_KEYS).tolist()
        self._batches = [] if kind == "rows" else self._new_batches()
        self._write = self._row if kind == "rows" else self._batch
        self._written = 0

    def _row(self, number: int) -> None:
        key = self._keys[number % len(self._keys)]
        if number % 2:
            key, self._next_key = self._next_key, self._next_key + 1
        self._session.apply(self._tablet.new_upsert({"key": key, "int_val": number & 0xFFFF, "string_val": "x" * 32}))
        self._session.flush()

    def _batch(self, number: int) -> None:
        self._tablet.upsert_arrow(self._batches[number % len(self._batches)])

    def _new_batches(self) -> list[pyarrow.Table]:
        """Made before, since that is no part of a write; enough for ten seconds, then they come again."""
        half = BATCH_ROWS // 2
        return [table_of(numpy.concatenate([self._keys[at:at + half], numpy.arange(half) + NEW_KEYS_FROM + at]),
                         self._dice) for at in range(0, len(self._keys), half)]

    def during(self, lasts: Callable[[], bool]) -> numpy.ndarray:
        """Seconds of each write that was due while `lasts`."""
        times: list[float] = []
        clock, write, period_s = time.perf_counter, self._write, self._period_s
        due = clock()
        while lasts():
            if period_s:
                due += period_s
                if (early := due - clock()) > 0:
                    time.sleep(early)
            else:
                due = clock()
            write(self._written)
            self._written += 1
            times.append(clock() - due)
        return numpy.array(times)


def for_seconds(seconds: float) -> Callable[[], bool]:
    end = time.perf_counter() + seconds
    return lambda: time.perf_counter() < end


# -- steps -------------------------------------------------------------------------------------------------------------
@dataclass(frozen=True)
class Step:
    """`prepare` makes what `work` flushes or compacts."""

    what: str
    prepare: Callable[[Tablet], object]
    work: Callable[[Tablet], object]


def rowset_ids(tablet: Tablet) -> list[int]:
    return [rowset["id"] for rowset in tablet.maintenance.layout()]


def steps_of(rows: int, dice: numpy.random.Generator) -> Iterator[Step]:
    """In an order in which each leaves the next one its work."""
    keys = dice.permutation(rows)

    def nothing(tablet: Tablet) -> None:
        pass

    def changed(tablet: Tablet) -> None:
        tablet.apply_arrow(pyarrow.table({"key": dice.permutation(rows), "int_val": dice.integers(
            0, 1 << 31, rows, dtype=numpy.int32)}), "update")

    def each_rowset(work: Callable[[Tablet, int], object]) -> Callable[[Tablet], object]:
        return lambda tablet: [work(tablet, rowset_id) for rowset_id in rowset_ids(tablet)]

    for half in (keys[:rows // 2], keys[rows // 2:]):
        data = table_of(half, dice)
        yield Step("flush of a MemRowSet", lambda tablet, data=data: tablet.upsert_arrow(data),
                   lambda tablet: tablet.maintenance.flush_memory())
    for _ in range(2):
        yield Step("flush of DeltaMemStores", changed,
                   each_rowset(lambda tablet, rowset: tablet.maintenance.flush_deltas(rowset)))
    yield Step("minor compactions", nothing,
               each_rowset(lambda tablet, rowset: tablet.maintenance.compact_redos(rowset)))
    yield Step("major compactions", nothing,
               each_rowset(lambda tablet, rowset: tablet.maintenance.compact_columns(rowset)))
    yield Step("merge of all rowsets", nothing, lambda tablet: tablet.maintenance.merge(rowset_ids(tablet)))


@dataclass
class Times:
    """Of one step: writes of each round with nothing beside them, and beside it."""

    quiet: list[numpy.ndarray] = field(default_factory=list)
    beside: list[numpy.ndarray] = field(default_factory=list)
    seconds: float = 0.0


def beside(writer: Writer, work: Callable[[], object]) -> tuple[numpy.ndarray, float]:
    """The writer's times while another thread does the work, and how long that took."""
    ended: list[float] = []
    raised: list[BaseException] = []

    def run() -> None:
        start = time.perf_counter()
        try:
            work()
        except BaseException as error:
            raised.append(error)
        ended.append(time.perf_counter() - start)
    thread = threading.Thread(target=run)
    thread.start()
    times = writer.during(lambda: not ended)
    thread.join()
    if raised:
        raise raised[0]
    return times, ended[0]


def one_round(directory: Path, kind: str, durability: str, given: argparse.Namespace, found: dict[str, Times]) -> None:
    dice = numpy.random.default_rng(3)
    this: dict[str, tuple[list[numpy.ndarray], list[numpy.ndarray]]] = defaultdict(lambda: ([], []))
    with Tablet.create(directory / "t", schema(), durability=durability, maintenance="manual") as tablet:
        writer = Writer(tablet, kind, given.rows, given.per_second or PER_SECOND[kind])
        for step in steps_of(given.rows, dice):
            step.prepare(tablet)
            gc.collect()
            writer.during(for_seconds(given.quiet / 4))     # what the preparation left behind is not measured
            this[step.what][0].append(writer.during(for_seconds(given.quiet)))
            times, seconds = beside(writer, lambda step=step: step.work(tablet))
            this[step.what][1].append(times)
            found[step.what].seconds += seconds
    for what, (quiet, busy) in this.items():
        found[what].quiet.append(numpy.concatenate(quiet))
        found[what].beside.append(numpy.concatenate(busy))


# -- with the scheduler ------------------------------------------------------------------------------------------------
def background_round(directory: Path, kind: str, durability: str, given: argparse.Namespace,
                     found: dict[str, Times]) -> None:
    """Rows come all the time; whatever is due runs. Writes while nothing runs are the quiet ones."""
    scheduler = process_scheduler()
    scheduler.policy = Policy(MaintenancePolicy(log_bytes_max=16 * MIB, flush_bytes=4 * MIB))
    dice = numpy.random.default_rng(3)
    with Tablet.create(directory / "t", schema(), durability=durability, segment_size="8MiB") as tablet:
        writer = Writer(tablet, kind, given.rows, given.per_second or PER_SECOND[kind])
        tablet.insert_arrow(table_of(dice.permutation(given.rows), dice))
        quiet, busy = split_by_running(writer, scheduler, given.seconds)
    found["whatever is due"].quiet.append(quiet)
    found["whatever is due"].beside.append(busy)


def split_by_running(writer: Writer, scheduler: Scheduler, seconds: float) -> tuple[numpy.ndarray, numpy.ndarray]:
    quiet, busy = [], []
    lasts = for_seconds(seconds)
    while lasts():
        ran = bool(scheduler.stats()["running"])
        times = writer.during(for_seconds(0.02))
        (busy if ran or scheduler.stats()["running"] else quiet).append(times)
    return numpy.concatenate(quiet or [numpy.empty(0)]), numpy.concatenate(busy or [numpy.empty(0)])


# -- figures -----------------------------------------------------------------------------------------------------------
def at(times: numpy.ndarray, percentile: float) -> float:
    return float(numpy.percentile(times, percentile)) * 1e6


def line(name: str, times: list[numpy.ndarray]) -> str:
    together = numpy.concatenate(times)
    return f"{name} " + " ".join(f"{at(together, percentile):8,.0f}" for percentile in PERCENTILES)


def own(times: numpy.ndarray, period_s: float) -> numpy.ndarray:
    """Each write's time without what the one before it ran over its period."""
    return times[1:] - numpy.maximum(times[:-1] - period_s, 0)


def report(found: dict[str, Times], rounds: int, period_s: float) -> None:
    print(f"  {'us: p50, p99, p99.9':26} {'quiet':>24} {'beside it':>30}   p99 over the quiet one; of own times")
    for what, times in found.items():
        pairs = [(quiet, busy) for quiet, busy in zip(times.quiet, times.beside, strict=True)
                 if len(quiet) > 1 and len(busy) > 1]
        if not pairs:
            print(f"  {what:26} nothing ran, or always something: other --seconds or --rows")
            continue
        ratios = [at(busy, 99) / at(quiet, 99) for quiet, busy in pairs]
        own_ratios = [at(own(busy, period_s), 99) / at(own(quiet, period_s), 99) for quiet, busy in pairs]
        print(f"  {what:26}{line('', times.quiet)}   {line('', times.beside)}   "
              f"{spread(ratios)}  {spread(own_ratios)}   "
              f"{sum(map(len, times.beside)):,} writes"
              + (f" in {times.seconds / rounds:.2f} s a round" if times.seconds else ""), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--durability", nargs="+", default=["os", "fsync"])
    parser.add_argument("--writes", nargs="+", choices=tuple(PER_SECOND), default=tuple(PER_SECOND))
    parser.add_argument("--per-second", type=float, help="writes a second; default: 4000 rows, 200 batches")
    parser.add_argument("--quiet", type=float, default=0.4, help="seconds before each step")
    parser.add_argument("--background", action="store_true")
    parser.add_argument("--seconds", type=float, default=10.0, help="of a round with --background")
    parser.add_argument("--dir", type=Path)
    given = parser.parse_args()
    # A sleep ends when it should, not 50 us later: that would be part of all times.
    ctypes.CDLL(None).prctl(PR_SET_TIMERSLACK, 1, 0, 0, 0)
    cases = [(kind, durability) for kind in given.writes for durability in given.durability]
    found: dict[tuple[str, str], dict[str, Times]] = {case: defaultdict(Times) for case in cases}
    for _ in range(given.rounds):
        for case in cases:
            with tempfile.TemporaryDirectory(dir=given.dir) as directory:
                (background_round if given.background else one_round)(Path(directory), *case, given, found[case])
    for (kind, durability), times in found.items():
        what = "single rows" if kind == "rows" else f"batches of {BATCH_ROWS} rows"
        print(f"{what}, {durability}, load {os.getloadavg()[0]:.1f}")
        report(times, given.rounds, 1 / (given.per_second or PER_SECOND[kind]))


if __name__ == "__main__":
    main()
