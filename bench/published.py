"""Runs every benchmark command of bench/README.md in turn, so that all its figures come from one commit and machine.

    python bench published OUT --ycsb YCSB [--only TEXT...]

Each command's output goes to a file in OUT. A command whose file is there already is skipped, so an interrupted run can
be continued. It takes 75 to 105 minutes, and needs the peers that the page lists, a JDK and Maven.
`cluster.ycsb` explains YCSB.
"""
import argparse
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

from bench import ROOT
from bench.shared.real_kudu import programs


def commands() -> list[str]:
    """Return the arguments of each command on the page. The name of a benchmark with figures has a dot."""
    return list(dict.fromkeys(re.findall(r"`python bench (\w+\.[^`]+)`", (ROOT / "bench/README.md").read_text())))


def run(command: str, out: Path, ycsb: Path) -> bool:
    """Run a command unless it has succeeded before, and return whether it has now."""
    result = out / (re.sub(r"\W+", "-", command) + ".txt")
    if result.exists():
        return True
    places = {"YCSB": ycsb, "NARROW": out / "narrow-log", "WIDE": out / "wide-log"}
    if made := re.search(r"--out (\w+)", command):
        shutil.rmtree(places[made[1]], ignore_errors=True)
    os.sync()       # The files of the previous benchmark are not written during this one.
    began, unfinished = time.monotonic(), result.with_suffix(".unfinished")
    with unfinished.open("wb") as output:
        status = subprocess.call([sys.executable, "bench", *(str(places.get(word, word)) for word in command.split())],
                                 cwd=ROOT, stdout=output, stderr=output)
    print(f"{time.monotonic() - began:4.0f} s  {command}", f"failed; see {unfinished}" if status else "", flush=True)
    if not status:
        unfinished.rename(result)
    return not status


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("out", type=Path)
    parser.add_argument("--ycsb", type=Path, required=True)
    parser.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="run the commands that contain one")
    options = parser.parse_args()
    if not (chosen := [command for command in commands() if any(text in command for text in options.only)]):
        parser.error("--only matches no command")
    options.out.mkdir(parents=True, exist_ok=True)
    os.environ["KUDU_BIN_DIR"] = str(programs().home)
    return not all([run(command, options.out.absolute(), options.ycsb.absolute()) for command in chosen])


if __name__ == "__main__":
    sys.exit(main())
