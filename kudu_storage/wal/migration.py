"""Reads what earlier releases have left in a log's directory. Does blocking I/O.

The rest of the code knows only today's formats. fs/files/migration.py does the same for a root, and for the encodings
of records.
"""
import contextlib
import json
import os
from typing import Any

from kudu_storage._native.base import Disk
from kudu_storage.common.opid import OpId
from kudu_storage.errors import BadChecksum, BadFormat
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.checked_json import MALFORMED, load_record
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.files.verdict import Losses
from kudu_storage.wal.lock_space import FIRST_SEQUENCE_OFFSET
from kudu_storage.wal.manifest import read_log_manifest, record_start
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.reader import list_segments


# -- what a replica has lost, up to release 0.6.0 ----------------------------------------------------------------------
def with_markers(losses: Losses, directory: str) -> tuple[Losses, list[str]]:
    """Each fact had a file as its marker. Return the losses with those facts, and the markers' paths."""
    root, tablet_id = _place_of(directory)
    flags = {kinds.UNSYNCED.path(directory): "is_unsynced", kinds.LOST_TAIL.path(directory): "may_lack_tail",
             kinds.DIVERGED.path(directory): "has_diverged", kinds.LOAD_MARKER.path(root, tablet_id): "is_loading",
             kinds.LOAD_MARKER.path(kinds.SNAPSHOT.path(root), tablet_id): "is_loading"}
    end = NumberFile(kinds.FORMER_END.path(directory))
    markers = [*filter(exists, [*flags, end.path])]
    fields: dict[str, Any] = {flags[path]: True for path in markers if path in flags}
    former_end = max(losses.former_end, OpId(int(end.details or 0), end.number))
    return losses._replace(former_end=former_end, **fields), markers


def losses_in_outcomes(directory: str) -> Losses:
    """Two facts were in the name of a member in the file of outcomes (consensus/replica/outcome_file.py)."""
    def losses_of(fields: Any) -> Losses:
        extras: Any = next((json.loads(name[1:]) for name in fields["versions"] if name.startswith("\0")), {})
        return Losses(had_snapshot=bool(extras.get("had_snapshot")), group_id=int(extras.get("group_id", 0)))

    with contextlib.suppress(BadChecksum, BadFormat, *MALFORMED):
        return load_record(kinds.OUTCOMES, kinds.OUTCOMES.path(*_place_of(directory)), losses_of) or Losses()
    return Losses()


def _place_of(directory: str) -> tuple[str, str]:
    """Return the root and the tablet id of a replica's log."""
    return os.path.dirname(os.path.dirname(os.path.abspath(directory))), os.path.basename(directory)


# -- log GC by release 0.5, which could join a shared log without removing its manifest --------------------------------
def start_in_lock_file(directory: str | os.PathLike[str]) -> int:
    """Return the first segment that log GC has retained, which that release recorded only there, or 0."""
    with contextlib.suppress(OSError), open(kinds.LOCK.path(directory), "rb") as file:
        return int.from_bytes(os.pread(file.fileno(), 8, FIRST_SEQUENCE_OFFSET), "little")
    return 0


def record_start_of_lock_file(directory: str, first_sequence: int, disk: Disk) -> None:
    """Bring the manifest up to that segment, before the lock file is used anew."""
    manifest = read_log_manifest(directory)
    if manifest is not None and manifest.first_sequence < first_sequence \
            and any(file.sequence == first_sequence for file in list_segments(directory)):
        record_start(directory, first_sequence, 0, disk)
