"""The log as a whole Python program uses it, beside a C program: entries per second, in alternating rounds.

    python bench log.compare.program [--rounds 7] [--quick] [--only TEXT] [--dir DIR]

Nothing is subtracted: the program's own loop, asyncio and the making of entries all count. For 64 producers, one C
thread writes and syncs, which is the disk's limit. The benchmark needs `lmdb`. README.md here has the method.
"""
import argparse
import dataclasses
import sys
import tempfile
from pathlib import Path

from bench.log.compare import cells
from bench.log.compare.cells import Cell
from bench.log.compare.floors import floor_of
from bench.log.compare.measure import Bench, cpu_per_entry
from bench.shared.rounds import print_rounds, spread

SCALE = dataclasses.replace(cells.FULL, durable_seconds=2, read_bytes=128 << 20)
SIDES = {"naive": "plain Python", "lmdb": "LMDB"}
CELLS = [
    *(Cell(f"16 entries of 1 KiB in a call, beside {other}", "append", ("kudu", other), batch=16, entry_bytes=1024,
           mode="each") for other in ("c", "naive", "lmdb")),
    Cell("16 entries of 1 KiB in one buffer", "append", ("kudu", "c"), batch=16, entry_bytes=1024, mode="rows"),
    *(Cell(f"128 entries of 128 bytes in {form}", "append", ("kudu", "c"), batch=128, entry_bytes=128, mode=mode)
      for form, mode in (("a list", "each"), ("one buffer", "rows"))),
    Cell("64 tasks await synced appends of 1 KiB", "durable", ("kudu", "c-one-thread"), entry_bytes=1024,
         mode="asyncio", producers=64),
    *(Cell(f"read() of {cells.size_text(size)}, {batch} in a batch", "scan", ("kudu-objects", "c"), batch=batch,
           entry_bytes=size) for size, batch in ((256, 1), (256, 128), (1024, 1))),
    *(Cell(f"payload_blocks() of 256B, {batch} in a batch", "scan", ("kudu-blocks", "c"), batch=batch, entry_bytes=256)
      for batch in (1, 128)),
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=SCALE.rounds)
    parser.add_argument("--quick", action="store_true", help="little work: to try, not for figures")
    parser.add_argument("--dir", type=Path, help="on the disk to measure; default: $TMPDIR")
    parser.add_argument("--only", default="", help="a part of the names of the workloads to run")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="program.", dir=options.dir) as work:
        bench = Bench(Path(work), cells.QUICK if options.quick else SCALE)
        for cell in (cell for cell in CELLS if options.only in cell.name):
            outcome = bench.run_cell(cell, options.rounds)
            if outcome.absent:
                sys.exit(f"{cell.name}: {outcome.absent}")
            print_rounds(cell.name, {
                side: [{"entries per second": run["entries_per_s"], "CPU time per entry, ns": cpu_per_entry(run) * 1e9}
                       for run in outcome.runs[system] if run is not None]
                for side, system in zip(("ours", SIDES.get(cell.systems[1], "C")), cell.systems, strict=True)})
            if cell.systems[1] not in SIDES and cell.systems[0] != "kudu-blocks":
                floors = [floor_of(bench, cell, *runs) for runs in zip(*outcome.runs.values(), strict=True)]
                print(f"  {'floor / C':102}", spread(floors))


if __name__ == "__main__":
    main()
