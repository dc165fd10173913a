"""The benchmarks. `python bench` lists them, and README.md has their figures."""
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]


def command_of(name: str) -> list[str]:
    """Return the command that runs a module of this package, such as "log.zeros", in a new process."""
    return [sys.executable, str(ROOT / "bench"), name]
