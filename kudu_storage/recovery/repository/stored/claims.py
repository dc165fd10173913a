"""Claims, with which a running backup, restore or check keeps `expire` from deleting what it uses. Nothing waits.

- A user writes its claim, and then looks whether the claimed backups still have their records. `expire` deletes
  records, then lists the claims, and then the records again. So one of the two sees the other.
- A claim has copies of those records, and also covers the packs whose names begin with its own.
- `expire` removes the claim of a process that has ended, and one that is a day old. A backup that has lost its claim
  withdraws its record and fails. So a wrong clock can cost one run, but no completed backup.
"""
import contextlib
import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage.fs.files.checked_json import decode_checked, encode_checked
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.recovery.repository.stored.files import CLAIMS, Repository, entries, read
from kudu_storage.recovery.repository.stored.records import Record

_AGE_MAX_S: Final = 24 * 3600


class BackupClaim(NamedTuple):
    path: Location
    records: list[Record]
    is_stale: bool


@contextlib.contextmanager
def claimed(repository: Repository, home: Location, name: str, records: Sequence[Record], *, is_required: bool
            ) -> Iterator[Location]:
    """Hold a claim for the block. A reader that may not write goes without, and fails if its files are deleted."""
    path = home / CLAIMS / name
    try:
        try:
            repository.write(path, encode_checked({"pid_space": _pid_space(), "pid": os.getpid(),
                                                   "records": [record.to_json() for record in records]}))
        except OSError:
            if is_required:
                raise
        yield path
    finally:
        with contextlib.suppress(OSError):
            repository.delete(path)


def read_claims(home: Location) -> list[BackupClaim]:
    """List a name's claims. One that cannot be parsed is still being written, so its user has yet to look."""
    claims = []
    for path in entries(home / CLAIMS):
        with contextlib.suppress(FileNotFoundError):
            is_old = time.time() - path.stat().st_mtime > _AGE_MAX_S
            records, has_ended = decode_checked(read(path) or b"", lambda stored: (
                [Record.from_json(record) for record in stored["records"]],
                _has_ended(stored["pid_space"], stored["pid"])), str(path)) or ([], False)
            claims.append(BackupClaim(path, records, is_old or has_ended))
    return claims


def _pid_space() -> str:
    """Name the processes that have the same process ids as this one, or return "" if that is unknown."""
    with contextlib.suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip() + os.readlink("/proc/self/ns/pid")
    return ""


def _has_ended(pid_space: str, pid: int) -> bool:
    if pid_space and pid_space == _pid_space():
        try:
            os.getpgid(pid)
        except OSError as error:
            return isinstance(error, ProcessLookupError)
    return False
