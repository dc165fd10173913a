"""Readable names for the format strings of Arrow's C interface, such as `vu` and `d:12,2`. Pure.

Source: the Arrow C data interface, "Data type description -- format strings".
"""
import datetime
import struct
from collections.abc import Mapping
from dataclasses import dataclass, field
from decimal import Context, Decimal
from typing import Final

SIGNED: Final = {"c": 1, "s": 2, "i": 4, "l": 8}            # bytes of a value, by format
UNSIGNED: Final = {"C": 1, "S": 2, "I": 4, "L": 8}
REALS: Final = {"e": 2, "f": 4, "g": 8}
TEXTS: Final = frozenset({"u", "U", "vu"})
BINARIES: Final = frozenset({"z", "Z", "vz"})
PER_SECOND: Final = {"s": 1, "m": 10**3, "u": 10**6, "n": 10**9}    # of timestamps
# Zones whose days are those of UTC, as pandas, polars and DuckDB write them.
UTC_NAMES: Final = frozenset({"", "UTC", "Etc/UTC", "+00:00", "Z", "GMT", "Etc/GMT"})
_UNITS: Final = {"s": "seconds", "m": "milliseconds", "u": "microseconds", "n": "nanoseconds"}
_WORDS: Final = {
    "n": "null", "b": "bool", "c": "int8", "C": "uint8", "s": "int16", "S": "uint16", "i": "int32", "I": "uint32",
    "l": "int64", "L": "uint64", "e": "half float", "f": "float", "g": "double", "z": "binary", "Z": "large binary",
    "vz": "binary view", "u": "string", "U": "large string", "vu": "string view", "tdD": "date",
    "tdm": "date in milliseconds", "tiM": "interval in months", "tiD": "interval in days and milliseconds",
    "tin": "interval in months, days and nanoseconds", "+l": "list", "+L": "large list", "+vl": "list view",
    "+vL": "large list view", "+s": "struct", "+m": "map", "+r": "run-end encoded array",
}
_EXACT: Final = Context(prec=90)
STORED_TYPE: Final = "kudu.type"
_EXTENSION: Final = "ARROW:extension:name"


@dataclass(frozen=True, slots=True)
class ArrowField:
    """A column of an Arrow schema. `format` is that of its values; `indices` is that of a dictionary's indices, or "".
    """

    name: str
    format: str
    nullable: bool = True
    indices: str = ""
    metadata: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_foreign(self) -> bool:
        """Whether it is a pandas period or interval, whose stored numbers mean something else outside pandas."""
        return self.metadata.get(_EXTENSION, "").startswith("pandas.")

    @property
    def is_uuid(self) -> bool:
        return self.format == "w:16" and self.metadata.get(_EXTENSION) == "arrow.uuid"

    def is_copy_for(self, type_name: str) -> bool:
        """Whether a scan has marked the column as the stored cells of this type, or of the other type of text."""
        stored = self.metadata.get(STORED_TYPE)
        return stored == type_name or {stored, type_name} == {"STRING", "VARCHAR"}

    @property
    def words(self) -> str:
        """The type's readable name."""
        if self.is_foreign:
            return self.metadata[_EXTENSION]
        return f"dictionary of {type_words(self.format)}" if self.indices else type_words(self.format)


def type_words(format: str) -> str:
    """Return a format's readable name, such as `string view` for `vu`. An unknown format is returned as it is."""
    if format in _WORDS:
        return _WORDS[format]
    if format.startswith("d:"):
        precision, scale, _ = decimal_of(format)
        return f"decimal({precision}, {scale})"
    if format.startswith("w:"):
        return f"binary of {format[2:]} bytes"
    if format.startswith("+w:"):
        return f"list of {format[3:]} values"
    if format.startswith("+u"):
        return "union"
    unit = _UNITS.get(format[2:3], "")
    if unit and format[:2] == "ts":
        return f"timestamp in {unit}{f', {format[4:]}' if format[4:] else ''}"
    if unit and format[:2] in ("tt", "tD"):
        return f"{'time of day' if format[:2] == 'tt' else 'duration'} in {unit}"
    return repr(format)


def decimal_of(format: str) -> tuple[int, int, int]:
    """Precision, scale and width in bytes of a `d:` format."""
    numbers = [int(number) for number in format[2:].split(",")]
    return numbers[0], numbers[1], (numbers[2] if len(numbers) > 2 else 128) // 8


def is_time(format: str) -> bool:
    """Return whether the format is a timestamp of any unit."""
    return format[:2] == "ts" and format[2:3] in PER_SECOND


def cell_words(format: str, cell: bytes) -> str:
    """Format a number, date or time of that format for messages. Returns "" for other formats."""
    if format in REALS:
        return repr(struct.unpack({2: "<e", 4: "<f", 8: "<d"}[len(cell)], cell)[0])
    number = int.from_bytes(cell, "little", signed=format not in UNSIGNED)
    if format in SIGNED or format in UNSIGNED:
        return str(number)
    if format.startswith("d:"):
        return str(Decimal(number).scaleb(-decimal_of(format)[1], context=_EXACT))
    if format == "tdD":
        return _moment_words(number * 86_400, "")
    if format == "tdm":
        return _moment_words(number // 1000, f"{number % 1000:03d}")
    if is_time(format):
        per_second = PER_SECOND[format[2:3]]
        seconds, fraction = divmod(number, per_second)
        return _moment_words(seconds, f"{fraction:0{len(str(per_second)) - 1}d}" if per_second > 1 else "")
    return ""


def _moment_words(seconds: int, fraction: str) -> str:
    """`2026-01-01T00:00:00.000000001`; outside of the calendar the seconds since 1970."""
    fraction = fraction and f".{fraction}"
    try:
        moment = datetime.datetime(1970, 1, 1) + datetime.timedelta(seconds=seconds)
    except OverflowError:
        return f"{seconds}{fraction} seconds since 1970"
    return f"{moment.isoformat()}{fraction}"
