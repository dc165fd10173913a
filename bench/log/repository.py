"""Time and peak memory of `kudu-storage archive` on a repository with many archived segments.

A log with tiny segments is written without an archive, and its closed segments are linked into the timeline, which
saves their syncs. Each command is a new process. Use a directory in memory, because the log syncs each segment too.
"""
import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from kudu_storage import Log, archive

_ROUND = 500
_SEGMENT_BYTES = 16384
# The peak in getrusage() would include that of the parent.
_COMMAND = """
import atexit, re, sys
from kudu_storage.cli.main import main
atexit.register(lambda: print(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1]))
main(sys.argv[1:])
"""


def fill(count: int) -> None:
    with Log.open("log", create=True, archive="safe") as log:
        log.append(b"first").wait()
    [timeline] = Path("safe").glob("[0-9a-f]*")
    archive.backup("log", "safe")
    with Log.open("log", segment_size=_SEGMENT_BYTES, compression="none") as log:
        log.reset_archive()
        for _ in range(0, count, _ROUND):
            for _ in range(_ROUND):
                log.append(bytes(_SEGMENT_BYTES)).wait()
            for path in sorted(Path("log").glob("wal-*"))[:-1]:
                if not (timeline / path.name).exists():
                    os.link(path, timeline / path.name)
            log.gc()
    with Log.open("log", archive="safe") as log:
        log.append(b"last").wait()


def measure(*arguments: str) -> None:
    began, cpu_s = time.monotonic(), sum(os.times()[2:4])
    *lines, peak_kib = subprocess.run([sys.executable, "-c", _COMMAND, "archive", *arguments], check=True, text=True,
                                      stdout=subprocess.PIPE).stdout.splitlines()
    print(f"{' '.join(arguments)}: {time.monotonic() - began:.1f} s, {sum(os.times()[2:4]) - cpu_s:.1f} s of CPU time, "
          f"{int(peak_kib) // 1024} MiB", *lines, sep="\n    ")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--segments", type=int, default=100_000)
    parser.add_argument("--dir", help="where to write; it needs 20 KiB for each segment")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.dir) as directory:
        os.chdir(directory)
        fill(options.segments)
        measure("backup", "log", "safe")
        measure("list", "safe")
        measure("restore", "safe", "log", "out", "--quiet")
        measure("check", "safe", "--scratch-dir", ".")
        measure("expire", "safe", "--keep", "1")


if __name__ == "__main__":
    main()
