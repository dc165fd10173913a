"""The encodings that records had before release 0.7.0. Pure.

Each decoder returns the JSON value that the record has now, or raises one of `checked_json.MALFORMED`.
"""
import json
from collections.abc import Callable
from typing import Any, Final

from kudu_storage._native.base import crc32c
from kudu_storage.common.protos import pb
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.pb_container import parse_container
from kudu_storage.fs.files.pb_records import parse_message

CHECKSUM_MEMBER: Final = "\0crc32c "


def _json_object(data: bytes) -> Any:
    return {**json.loads(data)}


def _line(data: bytes) -> str:
    line, _ = data.decode().split("\n")
    return line


def former_outcomes(data: bytes) -> Any:
    """Since release 0.6.0, the name of a member in `versions` has the checksum of everything else."""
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
    kinds.DUPLICATE_UUID.name: _line, kinds.OUTCOMES.name: former_outcomes, kinds.KEY_ROTATION.name: _key_rotation,
    kinds.LOG_START.name: _log_start}
