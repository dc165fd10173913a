"""The one record of what a replica has lost, or may have, in its log's directory. Does blocking I/O.

- It is replaced atomically. On a full disk its one sector is overwritten, so a replica creates it when it opens.
- A corrupt record counts as that of a crashed machine. Opening the log warns of it, and the next write replaces it.
- Each write removes the markers that earlier releases had in its place (migration.py).
"""
import os
import threading
from typing import Any, Final

from kudu_storage._native.base import Disk
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.errors import BadChecksum, BadFormat, NoSpace
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import encode_checked, load_record
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.files.replacement import replace_file
from kudu_storage.fs.files.verdict import Losses
from kudu_storage.wal.migration import losses_in_outcomes, with_markers

_SECTOR_BYTES: Final = 512
_LOCKS: Final = tuple(threading.Lock() for _ in range(64))      # A replica's threads record different facts.


def read_losses(directory: str) -> Losses:
    """Return the record of the log in this directory, which need not exist. Raises DiskError or NewerVersion."""
    return _read(directory)[0]


def record_losses(directory: str, disk: Disk, *, reached: OpId = MINIMUM_OPID, **changes: Any) -> None:
    """Durably change these fields, and raise `former_end` to `reached`. Raises as read_losses()."""
    with _LOCKS[hash(os.path.basename(directory)) % len(_LOCKS)]:
        before, stored, markers = _read(directory)
        if (losses := before._replace(**{"former_end": max(before.former_end, reached), **changes})) != stored:
            _write(kinds.LOSSES.path(directory), encode_checked(losses._asdict(), 1).ljust(_SECTOR_BYTES), disk)
        for path in markers:
            disk.unlink(path)
            disk.sync_dir(os.path.dirname(path))


def _write(path: str, data: bytes, disk: Disk) -> None:
    try:
        replace_file(path, data, disk=disk, verbatim=True)
    except NoSpace:
        if not exists(path) or (status := os.stat(path)).st_size != len(data) or status.st_nlink > 1:
            raise
        fd = disk.open(path, os.O_WRONLY)
        try:
            disk.write(fd, data, 0, path)
            disk.sync(fd, path)
        finally:
            disk.close(fd)


def _read(directory: str) -> tuple[Losses, Losses | None, list[str]]:
    """Return the losses, the intact record among them, and the markers of earlier releases that add to it."""
    try:
        stored = load_record(kinds.LOSSES, kinds.LOSSES.path(directory),
                             lambda fields: Losses(**{**fields, "former_end": OpId(*fields["former_end"])}))
        losses = stored or losses_in_outcomes(directory)
    except (BadChecksum, BadFormat):
        stored, losses = None, Losses(may_lack_tail=True)
    losses, markers = with_markers(losses, directory)
    return losses, stored, markers
