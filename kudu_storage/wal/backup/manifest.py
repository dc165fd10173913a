"""The manifest: the hidden file that marks a directory as a backup, and records where its logs ended.

It is JSON and never encrypted, so that it stays readable after a key rotation. It has ids and sizes, but no names of
tables. Opening a backup does not read it.
"""
import contextlib
import json
import os
from pathlib import Path
from typing import Final, Literal, NamedTuple

from kudu_storage._native.base import crc32c
from kudu_storage.common.opid import OpId
from kudu_storage.errors import BadFormat, NewerVersion
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.encryption import HEADER_BYTES
from kudu_storage.fs.files.layout import WALS
from kudu_storage.wal.reader import list_segments

MANIFEST: Final = kinds.BACKUP.name
_VERSION: Final = 1
_SAMPLE_BYTES: Final = 4096


class LogEnd(NamedTuple):
    """A log's last operation, the highest timestamp in its segment, the last segment, and the log's fingerprint().

    `writer_id` wrote that segment, and `directory_id` is the source's branch, or empty. `removed_writer_ids` have
    written a next operation that was truncated away, which an archive may not know yet. Release 0.5.0 records none.
    """

    last: OpId
    timestamp: int
    sequence: int
    fingerprint: int
    writer_id: int = 0
    directory_id: str = ""
    removed_writer_ids: tuple[int, ...] = ()


class Manifest(NamedTuple):
    """`source_id` is a server's uuid or a log's tablet id, and empty for a log that has never been written.

    `logs` has each log by its directory, relative to the backup.
    """

    kind: Literal["log", "tablets"]
    source_id: str
    logs: dict[str, LogEnd]

    def encode(self) -> bytes:
        logs = {name: end._asdict() for name, end in self.logs.items()}
        return json.dumps({"version": _VERSION, "kind": self.kind, "source_id": self.source_id, "logs": logs}
                          ).encode() + b"\n"


def read_manifest(directory: str) -> Manifest | None:
    """Return a directory's manifest, or None if it has none. Raises BadFormat, NewerVersion or OSError."""
    path = os.path.join(directory, MANIFEST)
    try:
        with open(path, "rb") as file:
            return parse_manifest(file.read(), path)
    except FileNotFoundError:
        return None


def recorded_end(log_directory: Path) -> LogEnd | None:
    """Return where a log ended if it is that of a backup, which may have been used since. Raises OSError."""
    log = log_directory.absolute()
    root, name = (log.parent.parent, f"{WALS}/{log.name}") if log.parent.name == WALS else (log, ".")
    with contextlib.suppress(BadFormat, NewerVersion):
        if (manifest := read_manifest(str(root))) is not None:
            return manifest.logs.get(name)
    return None


def parse_manifest(data: bytes, path: str) -> Manifest:
    """Raises BadFormat or NewerVersion, which name `path`."""
    try:
        stored = json.loads(data)
        if stored["version"] <= _VERSION:
            return Manifest(stored["kind"], stored["source_id"], {
                name: LogEnd(OpId(*map(int, end["last"])), int(end["timestamp"]), int(end["sequence"]),
                             int(end["fingerprint"]), int(end.get("writer_id", 0)), str(end.get("directory_id", "")),
                             tuple(map(int, end.get("removed_writer_ids", ()))))
                for name, end in stored["logs"].items()})
    except (ValueError, LookupError, TypeError, AttributeError):
        raise BadFormat("the manifest of the previous backup is corrupt", path=path,
                        advice="another path, or remove the previous backup") from None
    raise NewerVersion("the previous backup was made by a newer version", path=path,
                       advice="that version, or another path")


def fingerprint(log_directory: str) -> int:
    """Return a number that changes when a log is written, and that needs no key and survives a key rotation.

    It covers the names and sizes of the segments, and the start of the last one, which has its writer's random id.
    """
    files = list_segments(log_directory)
    crc = crc32c(" ".join(f"{file.sequence} {os.stat(file.path).st_size}" for file in files).encode())
    for file in files[-1:]:
        with open(file.path, "rb") as stream:
            crc = crc32c(os.pread(stream.fileno(), _SAMPLE_BYTES, HEADER_BYTES), crc)
    return crc
