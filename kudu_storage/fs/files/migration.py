"""Reads what earlier releases have stored in a root: that of a tablet, a Raft replica, a node or a server.

The rest of the code knows only today's formats. wal/migration.py does the same for a log's directory.
"""
import contextlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final
lazy import logging

from kudu_storage._native.base import MAGIC, crc32c
from kudu_storage.common.protos import pb
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.layout import WALS
from kudu_storage.fs.files.pb_container import parse_container
from kudu_storage.fs.files.pb_records import parse_message

CHECKSUM_MEMBER: Final = "\0crc32c "


# -- records before 0.7.0 ----------------------------------------------------------------------------------------------
# Each decoder returns the JSON value that the record has now, or raises one of `checked_json.MALFORMED`.
def _json_object(data: bytes) -> Any:
    return {**json.loads(data)}


def _line(data: bytes) -> str:
    line, _ = data.decode().split("\n")
    return line


def decode_outcomes(data: bytes) -> Any:
    """Since release 0.6.0, the name of a member in `versions` has the checksum of everything else.

    Snapshots still carry their outcomes in this form, because members of release 0.7 receive them too.
    """
    fields = json.loads(data)
    for name in [name for name in fields.get("versions", ()) if name.startswith(CHECKSUM_MEMBER)]:
        del fields["versions"][name]
        if int(name.removeprefix(CHECKSUM_MEMBER)) != crc32c(json.dumps(fields).encode()):
            raise ValueError("the checksum does not match")
    return fields


def _key_rotation(data: bytes) -> Any:
    if data[:8] != b"%08x" % crc32c(data[8:]):
        raise ValueError("the checksum does not match")
    return json.loads(data[8:])


def _log_start(data: bytes) -> Any:
    message, = parse_container(data, "").records
    return parse_message(pb.LogStartPB, message, "").sequence


FORMER_DECODERS: Final[dict[str, Callable[[bytes], Any]]] = {
    kinds.ADDRESSES.name: _json_object, kinds.REMOVAL.name: _json_object, kinds.MOUNT_POINTS.name: _json_object,
    kinds.DUPLICATE_UUID.name: _line, kinds.OUTCOMES.name: decode_outcomes, kinds.KEY_ROTATION.name: _key_rotation,
    kinds.LOG_START.name: _log_start}


# -- blocks and superblocks --------------------------------------------------------------------------------------------
def has_unrecorded_history_age(superblock: pb.TabletSuperBlockPB) -> bool:
    """Release 0.1.0 did not write down its default. Servers that count live rows always have the message."""
    return superblock.supports_live_row_count and not superblock.HasField("extra_config")


def has_only_plaintext(directory: Path) -> bool:
    """Releases up to 0.5.0 did not encrypt the blocks of a root that is named "wals". They must stay readable."""
    if directory.parent.name != WALS:
        return False
    starts = {path: _start_of(path) for path in directory.rglob("*")
              if path.suffix in (".data", ".metadata") or path.name.isdigit()}
    if any(start == MAGIC and path.suffix != ".metadata" for path, start in starts.items()) \
            or not any(start.startswith(b"kudu") for start in starts.values()):
        return False
    logging.getLogger(__name__).warning(
        "%s: these blocks are not encrypted, because an earlier release ignored the key in a root that is named %r; "
        "copy the rows into a new directory", directory, WALS)
    return True


def _start_of(path: Path) -> bytes:
    with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
        return file.read(len(MAGIC))
    return b""
