"""Compare a cluster of ours with one of Apache Kudu, seed by seed. Exits with 1 if they differ in an unknown way."""
import argparse
import signal
import sys
import tempfile
from pathlib import Path

from support.files.crash_disk import scratch_root
from support.real_kudu import oracle

from differential.comparison import comparing


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m differential", description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=50, help="the number of seeds")
    parser.add_argument("--steps", type=int, default=150, help="the number of steps of a seed, each of a few requests")
    parser.add_argument("--restarts", type=int, default=1, help="how many of those steps restart servers")
    parser.add_argument("--tservers", type=int, default=1, choices=(1, 3), help="each has a replica of every tablet")
    parser.add_argument("--shrink-seconds", type=float, default=60, help="the time for shortening each failing seed")
    options = parser.parse_args()
    if (kudu := oracle.find_kudu()) is None:
        parser.error(f"real Kudu is needed: {oracle.HOW_TO_GET}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    failed = []
    with (tempfile.TemporaryDirectory(prefix="differential-", dir=scratch_root()) as directory,
          comparing(kudu, Path(directory), options.tservers) as comparison):
        for seed in range(options.first, options.first + options.seeds):
            if difference := comparison.run_seed(seed, options.steps, options.restarts):
                failed.append(seed)
                print(f"seed {seed}:\n{comparison.shrink(difference, options.shrink_seconds)}\n", flush=True)
        for what, count in sorted(comparison.counts.items()):
            print(f"{count:8} {what}")
    print(f"{len(failed)} of {options.seeds} seeds differ", *failed)
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
