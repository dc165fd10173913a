"""Small records as a line of JSON, followed by a line with its CRC-32. Pure."""
from __future__ import annotations

import json
import zlib
from collections.abc import Callable
from typing import Any, TypeVar

_Record = TypeVar("_Record")


def encode_checked(value: object) -> bytes:
    line = json.dumps(value).encode()
    return b"%s\n%08x\n" % (line, zlib.crc32(line))


def decode_checked(data: bytes, make: Callable[[Any], _Record]) -> _Record | None:
    """Return what `make` builds from the value, or None if the record is corrupt or has another form."""
    line, _, checksum = data.partition(b"\n")
    try:
        return make(json.loads(line)) if int(checksum, 16) == zlib.crc32(line) else None
    except (ValueError, LookupError, TypeError, AttributeError):
        return None
