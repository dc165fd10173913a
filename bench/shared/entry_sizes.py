"""The command of a benchmark that compares kinds of log for several sizes of entry."""
import argparse
import random
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path

from bench.shared.rounds import Figures, print_rounds


def compare_by_size(description: str, sizes: Iterable[int],
                    one_round: Callable[[str, bytes], dict[str, Figures]]) -> None:
    """`one_round` gets a directory and an entry, and returns the figures of each side."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--dir", type=Path, help="on the disk to be measured")
    given = parser.parse_args()
    for size in sizes:
        with tempfile.TemporaryDirectory(dir=given.dir) as directory:
            rounds = [one_round(directory, random.randbytes(size)) for _ in range(given.rounds)]
        print_rounds(f"entries of {size} bytes", {side: [found[side] for found in rounds] for side in rounds[0]})
