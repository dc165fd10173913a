"""The encoding RECORD: a line with a version and a JSON value, and a line with its CRC-32 (docs/formats/metadata.md).

Version 0 has only the value in its first line. The files that had it before release 0.7.0 keep it.
Later versions keep the two lines, so a corrupt version number is not taken for a later one.
`load_record` and `replace_record` do blocking I/O.
"""
import json
import re
import zlib
from collections.abc import Callable
from typing import Any, Final

from kudu_storage._native.base import Disk
from kudu_storage.errors import BadChecksum, BadFormat, NewerVersion
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.encryption import plaintext_of
from kudu_storage.fs.files.migration import FORMER_DECODERS
from kudu_storage.fs.files.presence import read_if_present
from kudu_storage.fs.files.replacement import replace_file

MALFORMED: Final = ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError
_VERSION: Final = 1
_HEADER: Final = re.compile(rb"kudu-record ([0-9]{1,9}) ")
_ENCRYPTED: Final = (kinds.LOG_START, kinds.LOSSES)     # These may be encrypted if their directory is.


def encode_checked(value: object, version: int = 0) -> bytes:
    """Encode a record. Any bytes in the value become hexadecimal strings."""
    line = (b"kudu-record %d " % version if version else b"") + json.dumps(value, default=bytes.hex).encode()
    return b"%s\n%08x\n" % (line, zlib.crc32(line))


def decode_checked[Record](data: bytes, make: Callable[[Any], Record], path: str | None = None) -> Record | None:
    """Return what `make` builds from the value, or None if the record is corrupt. Raises NewerVersion."""
    text = _checked_text(data, path)
    try:
        return None if text is None else make(json.loads(text))
    except MALFORMED:
        return None


def _checked_text(data: bytes, path: str | None) -> bytes | None:
    line, _, checksum = data.partition(b"\n")
    if checksum.rstrip(b"\n ") != b"%08x" % zlib.crc32(line):
        return None
    if (header := _HEADER.match(line)) and int(header[1]) > _VERSION:
        raise NewerVersion(f"the record has version {int(header[1])}, and this release reads only up to {_VERSION}",
                           path=path, advice="the release that wrote it, or a later one")
    return line[header.end():] if header else line


def parse_record[Record](kind: kinds.FileKind, stored: bytes, path: str, make: Callable[[Any], Record],
                         what: str = "the record", advice: str | None = None) -> Record:
    """Return what `make` builds from a file that any release has stored. Messages call the file `what`.

    Raises BadChecksum or BadFormat if it is corrupt, NewerVersion, or MissingKey.
    """
    data = plaintext_of(stored, path) if kind in _ENCRYPTED else stored
    text, former = _checked_text(data, path), None if _HEADER.match(data) else FORMER_DECODERS.get(kind.name)
    try:
        if text is not None:
            return make(json.loads(text))
        if former is not None:
            return make(former(data))
    except MALFORMED as error:
        if text is not None:
            raise BadFormat(f"{what} is corrupt: {error}", path=path, advice=advice) from None
    raise BadChecksum(f"{what} is corrupt: its checksum is wrong or missing", path=path, advice=advice)


def load_record[Record](kind: kinds.FileKind, path: str, make: Callable[[Any], Record], what: str = "the record",
                        advice: str | None = None) -> Record | None:
    """Like `parse_record`, but reads the file. Returns None if it is missing, and also raises DiskError."""
    stored = read_if_present(path, what)
    return None if stored is None else parse_record(kind, stored, path, make, what, advice)


def replace_record(kind: kinds.FileKind, path: str, value: object, disk: Disk | None, mode: int | None = None) -> None:
    """Durably replace a file by a record of the current version. Raises as `replace_file`."""
    replace_file(path, encode_checked(value, _VERSION), disk=disk, verbatim=kind not in _ENCRYPTED, mode=mode)
