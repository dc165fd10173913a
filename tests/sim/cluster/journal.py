"""A file to which all processes of a run append what happens inside them. It survives their deaths."""
import json
import os
from pathlib import Path
from typing import Any

_descriptor: int | None = None


def open_journal(directory: Path) -> None:
    """The processes inherit the descriptor, so that they can write even when they may open no file."""
    global _descriptor
    _descriptor = os.open(directory / "journal", os.O_RDWR | os.O_CREAT | os.O_APPEND)


def append(kind: str, record: object) -> None:
    os.write(_descriptor, f"{kind} {json.dumps(record)}\n".encode())


def position() -> int:
    """Where the next record will be."""
    return 0 if _descriptor is None else os.fstat(_descriptor).st_size


def records(kind: str, start: int = 0, end: int | None = None) -> list[Any]:
    """The records of this kind between two positions, in the order of their events. Real processes keep no journal."""
    size_bytes = (position() if end is None else end) - start
    text = "" if _descriptor is None else os.pread(_descriptor, size_bytes, start).decode()
    return [json.loads(line[len(kind):]) for line in text.splitlines() if line.startswith(f"{kind} ")]
