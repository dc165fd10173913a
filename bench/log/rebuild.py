"""The time of a rebuild from a backup and an archive, beside a rebuild and a replay of the same segments alone.

    python bench log.rebuild [--rows 2000000] [--rounds 5] [--baseline PYTHON] [--dir DIR]

A tablet with an archive gets `--rows` inserts with random keys, in 20 steps. Each step also updates a tenth as many
earlier rows, and ends with a flush and log GC; every fifth also compacts. One backup is taken before the first step, so
its rebuild reads all segments. Another is taken after the tenth, so its rebuild applies half of them to its rowsets.
Times are those of whole commands, and all must report the same checksum. `--baseline` runs the commands on segments
alone with another installation's Python, such as that of the previous release.
"""
import argparse
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import pyarrow

import kudu_storage.client as kudu
from bench.shared.rounds import spread
from kudu_storage import Tablet

STEPS = 20


def table_of(keys: list[int], step: int) -> Any:
    return pyarrow.table({"key": pyarrow.array(keys, pyarrow.int64()),
                          "step": pyarrow.array([step] * len(keys), pyarrow.int32()),
                          "text": [os.urandom(16).hex() for _ in keys]})


def load(directory: Path, row_count: int) -> int:
    """Write the tablet, its archive and both backups. Returns the tablet's checksum."""
    luck, size = random.Random(1), row_count // STEPS
    keys = luck.sample(range(1 << 40), row_count)
    schema = kudu.schema_builder_from(table_of([0], 0), "key").build()
    with Tablet.create(directory / "live", schema, durability="os", maintenance="manual",
                       archive=directory / "archive") as tablet:
        for step in range(STEPS):
            if step in (0, STEPS // 2):
                tablet.backup(directory / ("halfway" if step else "empty"))
            tablet.insert_arrow(table_of(keys[step * size:(step + 1) * size], step))
            tablet.apply_arrow(table_of(luck.sample(keys[:(step + 1) * size], size // 10), step), "update")
            tablet.flush()
            if step % 5 == 4:
                tablet.compact()
            tablet.log.flush_archive()
            tablet.log.gc()
        return tablet.checksum()


def timed(python: str, directory: Path, arguments: list[str], checksum: int) -> float:
    shutil.rmtree(directory / "out", ignore_errors=True)
    os.sync()
    start = time.perf_counter()
    done = subprocess.run([python, "-m", "kudu_storage", "replay", *arguments, "--report", "json", "--quiet"],
                          cwd=directory, capture_output=True, check=True)
    seconds = time.perf_counter() - start
    assert json.loads(done.stdout)["checksum"] == checksum
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--baseline", default=sys.executable)
    parser.add_argument("--dir", type=Path)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=given.dir) as name:
        directory = Path(name)
        checksum = load(directory, given.rows)
        [segments] = map(str, (directory / "archive").glob("[0-9a-f]*"))
        commands = {
            "segments alone, --rebuild": (given.baseline, [segments, "--rebuild", "out"]),
            "segments alone, report only": (given.baseline, [segments]),
            "empty backup and archive, --rebuild": (sys.executable,
                                                    ["empty", "--archive", "archive", "--rebuild", "out"]),
            "empty backup and archive, report only": (sys.executable, ["empty", "--archive", "archive"]),
            "halfway backup and archive, --rebuild": (sys.executable,
                                                      ["halfway", "--archive", "archive", "--rebuild", "out"])}
        rounds = [[timed(python, directory, arguments, checksum) for python, arguments in commands.values()]
                  for _ in range(given.rounds)]
    print(f"{given.rounds} rounds, load {os.getloadavg()[0]:.1f}".ljust(42), "seconds".ljust(24), "over the first row")
    for position, title in enumerate(commands):
        print(f"  {title:40}", spread([times[position] for times in rounds]).ljust(24),
              spread([times[position] / times[0] for times in rounds]))


if __name__ == "__main__":
    main()
