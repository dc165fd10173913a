"""A tablet of ours and the real Kudu on the same rows, in turn.

    python bench tablet.vs_kudu.run PART [PART ...]
"""
import argparse
import tempfile
from pathlib import Path

from bench.shared import real_kudu
from bench.tablet.vs_kudu import maintenance, restart, sizes, writes

PARTS = {"inserts": writes.inserts, "upserts": writes.upserts, "maintenance": maintenance.run, "restart": restart.run,
         "sizes": sizes.run}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="+", choices=PARTS, metavar="PART")
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--dir", type=Path)
    given = parser.parse_args()
    binaries = real_kudu.programs()
    for part in given.parts:
        with tempfile.TemporaryDirectory(dir=given.dir) as directory:
            PARTS[part](binaries, Path(directory), given.rows, given.rounds)


if __name__ == "__main__":
    main()
