"""What a rebuild as of a time must check and say: whether it knows that time's columns, and what it leaves out."""
import contextlib
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from kudu_storage.common.hybrid_time import from_micros, now, time_text
from kudu_storage.errors import KuduStorageError, MissingOperations
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.tablet.bootstrap.log.schema_evidence import same_columns
from kudu_storage.tablet.bootstrap.recovered_rows import SettledRows
from kudu_storage.wal.archive.history.continuation import Continuation
from kudu_storage.wal.backup.later_writes import was_written
from kudu_storage.wal.backup.manifest import recorded_end
from kudu_storage.wal.reader import SegmentFile, open_segment
from kudu_storage.wal.report import operations_text

CLOCK_RAN_AHEAD: Final = "the clock ran ahead"
MAYBE_TRUNCATED: Final = "which the log may have had at that time"
_CLOCK_SLACK: Final = from_micros(1_000_000)       # A replica's operations have the times of their leader's clock.


class LeftOut(NamedTuple):
    """The first operation that a rebuild leaves out, its hybrid time, and the last operation that was read."""

    first_index: int
    timestamp: int
    last_index: int


def has_columns_of(found: SettledRows, archived: Continuation | None) -> bool:
    """Return whether rows that were replayed up to a time are known to have the columns of that time."""
    at, superblock, version = found.rows.report.at, found.superblock, found.schema_version
    if at is None or superblock is None or found.tablet.block_manager is None:
        return True
    if superblock.schema_version > version and not same_columns(superblock.schema, found.schema):
        return False
    if not version or at > found.first_timestamp:
        return True
    # Log GC in a backup that was opened can remove all its operations, so the log may begin after the backup's end.
    return archived is not None and (0 < archived.route.start.timestamp < at
                                     or archived.route.branch.schema_version_before(at) == version)


def require_no_backup(files: TabletFiles, archived: Continuation | None) -> None:
    """Raise MissingOperations for a backup that lacks the columns of a time.

    A tablet that is in use gives its present columns instead, as a snapshot scan does.
    """
    end = recorded_end(files.wal_dir)
    if archived is not None or (end is not None and not was_written(str(files.wal_dir), end, is_tablet=True)):
        raise MissingOperations(
            "the table may have been altered between the requested time and the backup, so its columns of that time "
            "are unknown", path=str(files.wal_dir),
            advice="a backup from before that time; without --rebuild, `replay --at` shows the rows with later columns")


def left_out_notes(left: LeftOut, segments: Sequence[SegmentFile], archived: Continuation | None) -> Iterator[str]:
    """Name the operations that are left out, and say so if their timestamps are known to be too late."""
    last_index, closed = left.last_index, [now()]
    if archived is not None and archived.route.pieces:
        last_index = max(last_index, archived.route.branch.last_index)
        closed.append(archived.route.branch.end_timestamp)
    for file in reversed(segments):
        with contextlib.suppress(KuduStorageError), open_segment(file.path) as segment:
            if (footer := segment.footer) is not None and footer.max_replicate_index > 0:
                if footer.max_replicate_index < left.first_index:
                    break
                closed.append(from_micros(footer.close_timestamp_micros))
    yield f"it leaves out {operations_text(left.first_index, last_index)}, from {time_text(left.timestamp)} on"
    if left.timestamp > (written := min(filter(None, closed))) + _CLOCK_SLACK:
        yield (f"{CLOCK_RAN_AHEAD}: operation {left.first_index} was already written at {time_text(written)}, so it "
               "and later ones may be from before the requested time; a time after their timestamps includes them")
