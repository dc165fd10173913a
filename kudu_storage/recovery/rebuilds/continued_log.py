"""Gives a restored tablet the end of its original's log, so that it goes on in the same archive. Does blocking I/O.

The tablet's rowsets have all operations with a COMMIT, and the ids of its stores are above all that the log names. So
to its first opening it looks like the original after a flush, log GC and a crash.
"""
import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, MissingKey, Unsupported, ViewOutdated
from kudu_storage.fs.files.replacement import replacing
from kudu_storage.tablet.bootstrap.log.operation_types import NO_OP, WRITE_OP
from kudu_storage.tablet.bootstrap.recovered_rows import RecoveredRows
from kudu_storage.tablet.stores.lineage import TermStart
from kudu_storage.wal.archive.stores import pieces_of
from kudu_storage.wal.consumer_positions import consumer_path
from kudu_storage.wal.log.opening import open_log
from kudu_storage.wal.log_inspection import first_entries
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.reader import Segment, SegmentFile, list_segments, open_segment
from kudu_storage.wal.segment_rewrite import rewrite_segment


class ContinuedLog(NamedTuple):
    """The consecutive segments from which a tablet was replayed, the last archived one, and their consumers."""

    segments: Sequence[SegmentFile]
    archived_sequence: int
    positions: Mapping[str, int]

    def term_starts(self) -> Iterator[TermStart]:
        """Yield the first operation of each segment, the newest first. Only an opening begins a term."""
        for file in reversed(self.segments):
            if (first := first_entries(file.path)).last_replicate is not None:
                yield TermStart(first.last_replicate.term, first.min_replicate_index or 0, first.min_timestamp or 0)

    def write(self, directory: Path, tablet_id: str, rows: RecoveredRows, disk: Disk) -> OpId:
        """Durably write the segments that the rows, the consumers and the archive need, and return its end."""
        applied = rows.applied.index if rows.applied else 0
        needed = min([applied, *self.positions.values()])
        for file in reversed(self.segments):
            with open_segment(file.path) as segment:
                copy_segment(segment, str(directory), disk)
            if (file.sequence or 0) <= self.archived_sequence \
                    and 0 < (first_entries(file.path).min_replicate_index or 0) <= needed:
                break
        for name, position in self.positions.items():
            NumberFile(consumer_path(str(directory), name)).write(position, disk)
        with open_log(directory, tablet_id=tablet_id, disk=disk) as log:
            last = log.last
        # An opening would take such an operation for flushed, and leave it out.
        if last.index > applied and _has_commit_after(directory, applied):
            raise ViewOutdated("the original has committed more since it was replayed", path=self.segments[-1].path)
        return last


def _has_commit_after(directory: Path, index: int) -> bool:
    for file in reversed(list_segments(directory)):
        with open_segment(file.path) as segment:
            batches = (pb.LogEntryBatchPB.FromString(batch) for chunk in segment.scan() for batch in chunk)
            if any(entry.commit.commited_op_id.index > index for batch in batches for entry in batch.entry):
                return True
        if 0 < (first_entries(file.path).min_replicate_index or 0) <= index:
            break
    return False


def can_be_continued(rows: RecoveredRows) -> bool:
    """Return whether the operations that a replay has left pending are the log's last, and only change rows."""
    report = rows.report
    indexes = [int(op_id.rpartition(".")[2]) for op_id in (*report.pending[:1], report.last_opid or "0")]
    return (not report.pending or indexes[0] + len(report.pending) - 1 == indexes[1]) \
        and all(operation.op_type in (NO_OP, WRITE_OP) for operation in rows.pending)


def copy_segment(segment: Segment, directory: str, disk: Disk) -> None:
    """Durably copy a segment into a log. It keeps its bytes, by which an archive knows it, if its key allows that."""
    target = os.path.join(directory, os.path.basename(segment.path))
    if segment.closed and segment.cipher is not None:
        with replacing(target, disk) as fd:
            for offset, piece in pieces_of(segment):
                disk.write(fd, piece, offset, target)
        disk.sync_dir(directory)
        with contextlib.suppress(MissingKey, CorruptionError, Unsupported), open_segment(target) as copy:
            if copy.header == segment.header:
                return
    rewrite_segment(segment, segment.file_size if segment.closed else segment.end_of_entries(), [], disk, target=target)
