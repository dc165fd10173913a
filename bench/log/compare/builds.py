"""The log's workloads on this build and on an earlier one, beside the C program, in alternating rounds.

    python bench log.compare.builds EARLIER [--rounds 7] [--quick] [--only TEXT...] [--dir DIR]

EARLIER is a built checkout, or a directory that `pip install --target` has filled. The builds of `.ci/build-release`
have Python's assertions, which slow them down. The workloads are those of `log.compare.program` and `pytest bench`.
"""
import argparse
import dataclasses
import os
import statistics
import tempfile
from collections.abc import Callable
from pathlib import Path

from bench.log.compare import cells
from bench.log.compare.cells import Cell
from bench.log.compare.measure import Bench, Result, cpu_per_entry
from bench.shared.rounds import spread

SCALE = dataclasses.replace(cells.FULL, durable_seconds=0.6, read_bytes=128 << 20)
CACHE_BYTES = 64 << 20      # that pass through the cache, as in `pytest bench`
APPENDS = Cell("appends of 16 x 1 KiB", "append", ("kudu", "c"), batch=16, entry_bytes=1024, mode="each")
ON_ONE_CORE = dataclasses.replace(APPENDS, name="appends on one core")
CELLS = [
    APPENDS, ON_ONE_CORE, dataclasses.replace(APPENDS, name="appends with zero_ahead=False", zero_ahead=False),
    Cell("appends of 128 x 16 KiB", "append", ("kudu", "c"), batch=128, entry_bytes=16384, mode="prepared"),
    *(Cell(f"cache: {mode}", "replicate", ("kudu", "c"), batch=64, entry_bytes=1024, mode=mode)
      for mode in ("eviction", "slow-follower", "above-limit")),
    *(Cell(f"{count} tasks", "durable", ("kudu", "c-one-thread"), entry_bytes=1024, mode="asyncio", producers=count)
      for count in (8, 64, 256)),
    Cell("read() of 1,000 x 256 B", "scan", ("kudu-objects", "c"), batch=1000, entry_bytes=256)]


def rate_of(run: Result) -> float:
    return float(run["entries_per_s"])


def compare(cell: Cell, ours: Bench, earlier: Bench, round_count: int) -> None:
    system, c_program = cell.systems
    sides = [(ours, system), (earlier, system), (ours, c_program)]
    runs: list[list[Result]] = [[] for _ in sides]
    with earlier.prepared(cell, [system]) as state:
        for number in range(round_count):
            for turn in range(number, number + len(sides)):
                bench, program = sides[turn % len(sides)]
                runs[turn % len(sides)].append(bench.run_once(cell, program, state))
    new, old, limit = runs

    def over(first: list[Result], second: list[Result], figure: Callable[[Result], float] = rate_of) -> str:
        return spread([figure(one) / figure(other) for one, other in zip(first, second, strict=True)])

    print_row(cell.name, f"{statistics.median(map(rate_of, new)):,.0f}", over(new, limit), over(old, limit),
              over(new, old), over(new, old, cpu_per_entry))


def print_row(name: str, rate: str, *ratios: str) -> None:
    print(f"{name:30}{rate:>11} ", *(f"{ratio:21}" for ratio in ratios), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("earlier", type=Path)
    parser.add_argument("--rounds", type=int, default=SCALE.rounds)
    parser.add_argument("--quick", action="store_true", help="little work: to try, not for figures")
    parser.add_argument("--dir", type=Path, help="on the disk to measure; default: $TMPDIR")
    parser.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="run the workloads that contain one")
    options = parser.parse_args()
    if not any(options.earlier.glob("kudu_storage/**/*.so")):       # Both sides would then measure this build.
        parser.error(f"{options.earlier} has no built kudu_storage")
    cores = os.sched_getaffinity(0)
    print_row(f"{options.rounds} rounds, load {os.getloadavg()[0]:.1f}", "entries/s", "ours / C", "earlier / C",
              "ours / earlier", "CPU time, likewise")
    with tempfile.TemporaryDirectory(prefix="builds.", dir=options.dir) as work:
        for cell in (cell for cell in CELLS if any(text in cell.name for text in options.only)):
            scale = cells.QUICK if options.quick else SCALE
            if cell.kind == "replicate":
                scale = dataclasses.replace(scale, append_bytes=CACHE_BYTES)
            os.sched_setaffinity(0, {min(cores)} if cell is ON_ONE_CORE else cores)
            compare(cell, Bench(Path(work), scale), Bench(Path(work), scale, options.earlier.resolve()), options.rounds)


if __name__ == "__main__":
    main()
