"""What the harnesses share: their kind of failure, their rounds, their directories and their signals."""
import argparse
import contextlib
import itertools
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path


class Broken(AssertionError):
    """The processes under test broke a promise."""


def round_seeds(first: int, minutes: float) -> Iterator[int]:
    """The seed of each round. There is at least one round, and none begins after so many minutes."""
    end = time.monotonic() + 60 * minutes
    for seed in itertools.count(first):
        yield seed
        if time.monotonic() >= end:
            return


@contextlib.contextmanager
def run_directory(options: argparse.Namespace, seed: int) -> Iterator[Path]:
    """A new directory for data and logs. It stays if the block raises, or with --keep."""
    if options.dir:
        options.dir.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix=f"soak-{seed}-", dir=options.dir)).resolve()
    print(f"seed {seed}, in {directory}", flush=True)
    yield directory
    if not options.keep:
        shutil.rmtree(directory)


@contextlib.contextmanager
def paused(pids: Sequence[int]) -> Iterator[None]:
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def print_counts(counts: Mapping[str, int]) -> None:
    for name, count in sorted(counts.items()):
        print(f"{count:>12,}  {name}")
