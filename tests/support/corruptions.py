"""Unrelated ways to corrupt rows and files, which everything that checks, compares or verifies them must notice.

Many are regular, because equal changes cancel out in a linear checksum, and a sample can miss every other row.
"""
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow

from kudu_servers.local.tables import schema_of


class Row(NamedTuple):
    id: int
    paid: bool
    count: int | None
    total: int
    first: str | None
    last: str
    level: float
    note: str | None = None
    rebate: int | None = None


COLUMNS = {"id": "int64 key", "paid": "bool", "count": "int32", "total": "int32", "first": "string", "last": "string",
           "level": "double", "note": "string", "rebate": "int32"}
SCHEMA = schema_of(COLUMNS)
ROWS = [Row(key, True, key, key ^ 0x155, "ab", "c", 0.0) for key in range(1024)]


def frame_of(rows: list[Row]) -> pyarrow.Table:
    return pyarrow.table({name: [row[place] for row in rows] for place, name in enumerate(Row._fields)})


def _with(change: Callable[[Any], dict[str, Any]], keys: range = range(len(ROWS))) -> list[Row]:
    return [row._replace(**change(row)) if row.id in keys else row for row in ROWS]


CORRUPT_ROWS = {
    "one cell": _with(lambda row: {"count": -1}, range(700, 701)),
    "a flag in every row": _with(lambda row: {"paid": False}),
    "one bit in every other row": _with(lambda row: {"total": row.total ^ 4096}, range(0, len(ROWS), 2)),
    "changes that add up to zero": _with(lambda row: {"count": row.count + (1 if row.id % 2 else -1)}),
    "values swapped between two rows": _with(lambda row: {"count": 7 - row.id}, range(3, 5)),
    "values swapped between all neighbors": _with(lambda row: {"count": row.id ^ 1}),
    "two columns swapped": _with(lambda row: {"count": row.total, "total": row.count}),
    "a character moved to the next column": _with(lambda row: {"first": "a", "last": "bc"}),
    "a zero byte appended": _with(lambda row: {"last": "c\0"}),
    "an empty string for NULL": _with(lambda row: {"note": ""}),
    "zero for NULL": _with(lambda row: {"rebate": 0}),
    "negative zero": _with(lambda row: {"level": -0.0}),
    "all keys moved": _with(lambda row: {"id": row.id + len(ROWS)}),
    "the last row missing": ROWS[:-1],
    "every other row missing": ROWS[::2],
    "a row repeated under a new key": [*ROWS, ROWS[-1]._replace(id=len(ROWS))],
}


def _csv(line: bytes | None = None, keys: range = range(50, 51)) -> bytes:
    """Return a file of 100 rows. Those with these keys are `line`, in which # stands for the key."""
    return b"id,paid,count,last\n" + b"".join((line if line and key in keys else b"#,true,7,word").replace(
        b"#", b"%d" % key) + b"\n" for key in range(100))


CSV = _csv()
CORRUPT_CSV = {
    "a word for a number": _csv(b"#,true,seven,word"),
    "a number that is too large": _csv(b"#,true,2147483648,word"),
    "a fraction in the last row": _csv(b"#,true,7.5,word", range(99, 100)),
    "a field too many": _csv(b"#,true,7,word,more"),
    "no key in every other row": _csv(b",true,7,word", range(1, 100, 2)),
    "two columns swapped in every row": _csv(b"#,true,word,7", range(100)),
    "a quote that is not closed": _csv(b'#,true,7,"word'),
    "a cell that is too long": _csv(b"#,true,7," + b"x" * 70_000),
    "another separator in every tenth row": _csv(b"#;true;7;word", range(9, 100, 10)),
    "the key column renamed": CSV.replace(b"id,", b"di,"),
    "a line break lost": CSV.replace(b"\n50,", b"50,"),
    "cut within a row": CSV[:-10],
    "repeated with its header": CSV * 2,
}


def _flipped(data: bytes, offsets: range, bits: int) -> bytes:
    changed = bytearray(data)
    for offset in offsets:
        changed[offset] ^= bits
    return bytes(changed)


def _thirds(data: bytes) -> tuple[bytes, bytes, bytes]:
    size = len(data) // 3
    return data[:size], data[size:2 * size], data[2 * size:]


def _middle(change: Callable[[bytes], bytes]) -> Callable[[bytes], bytes]:
    def corrupt(data: bytes) -> bytes:
        first, middle, last = _thirds(data)
        return first + change(middle) + last

    return corrupt


FILE_CORRUPTIONS: dict[str, Callable[[bytes], bytes | None]] = {
    "a bit of the first byte": lambda data: _flipped(data, range(1), 1),
    "a bit in the middle": _middle(lambda part: _flipped(part, range(len(part) // 2, len(part) // 2 + 1), 16)),
    "the same bit in every 16th byte": _middle(lambda part: _flipped(part, range(0, len(part), 16), 1)),
    "all bits": lambda data: _flipped(data, range(len(data)), 255),
    "zeros at the start": lambda data: data[len(data) // 3:].rjust(len(data), b"\0"),
    "zeros in the middle": _middle(lambda part: bytes(len(part))),
    "only zeros": lambda data: bytes(len(data)),
    "bytes in reverse": _middle(lambda part: part[::-1]),
    "two parts swapped": _middle(lambda part: part[len(part) // 2:] + part[:len(part) // 2]),
    "a byte inserted": _middle(lambda part: b"\r" + part),
    "a part left out": _middle(lambda part: b""),
    "cut in half": lambda data: data[:len(data) // 2],
    "emptied": lambda data: b"",
    "removed": lambda data: None,
}


def corrupt_file(path: Path, name: str) -> None:
    """Apply one of FILE_CORRUPTIONS."""
    before = path.read_bytes()
    after = FILE_CORRUPTIONS[name](before)
    assert after != before, f"{name} does not change {path}"
    if after is None:
        path.unlink()
    else:
        path.write_bytes(after)
