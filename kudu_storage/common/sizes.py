"""Byte sizes such as "8MiB", as people write and read them, and integer arguments. Pure."""
import operator
import re
from typing import Any, Final

from kudu_storage.errors import InvalidArgument, WrongType

_PREFIXES: Final = "KMGTPE"
_UNITS: Final[dict[str, int]] = {"": 1, "b": 1} | {
    prefix.lower() + suffix: base ** power for power, prefix in enumerate(_PREFIXES, 1)
    for suffix, base in (("", 1024), ("ib", 1024), ("b", 1000))}
_SIZE: Final = re.compile(r"\s*([0-9]+(?:\.[0-9]+)?)\s*([A-Za-z]*)\s*\Z")


def whole_number(value: Any, what: str) -> int:
    """Convert an exact integer, but not 1.0 or "1", to an int. Raises WrongType."""
    try:
        return operator.index(value)
    except TypeError:
        raise WrongType(f"{what} must be an integer, not {value!r:.80}") from None


def parse_bytes(size: int | str) -> int:
    """Parse a size such as 8388608, "8388608", "8MiB" or "8 MiB". Raises InvalidArgument."""
    if isinstance(size, bool) or not isinstance(size, (int, str)):
        raise WrongType(f"{size!r:.80} is not a size in bytes", advice='a number of bytes, or text such as "8MiB"')
    if isinstance(size, int):
        if size < 0:
            raise InvalidArgument(f"a size of {size} bytes is negative")
        return size
    match = _SIZE.match(size)
    if match is None or match[2].lower() not in _UNITS:
        raise InvalidArgument(f"{size!r} is not a valid size", advice='a number of bytes, or text such as "8MiB"')
    return int(float(match[1]) * _UNITS[match[2].lower()])


def size_text(count: int) -> str:
    """Format a size, such as 359 B, 1.4 KiB or 2.0 MiB."""
    power = min(max(int(count).bit_length() - 1, 0) // 10, len(_PREFIXES)) if count > 0 else 0
    return f"{count / 1024 ** power:.1f} {_PREFIXES[power - 1]}iB" if power else f"{count} B"
