"""Finds the last operation that a corrupt log has held, which its replica must not forget when it votes (R17)."""
from __future__ import annotations

import os
from typing import Final

from kudu_storage._native.base.disk import Disk
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.wal.fill.runs import is_blank_from, next_entry, scan
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.survey import survey_log

_FORMER_END_NAME: Final = ".kudu-storage.former-end"


def last_acknowledged(directory: str, *, was_synced: bool) -> OpId | None:
    """Return the highest OpId that a log which is not open has had, or None if that is unknown. Raises OSError.

    `was_synced` says that its writer synced each entry before it acknowledged it, so that the manifest has them all.
    """
    if not is_dir(directory):
        return None
    highest, is_recorded, has_end = _evidence(directory, was_synced)
    return highest if is_recorded or has_end else None


def _evidence(directory: str, was_synced: bool) -> tuple[OpId, bool, bool]:
    """Return the highest OpId that anything names, whether the manifest covers the end, and whether that is intact."""
    with survey_log(directory) as survey:
        manifest, highest, has_end = survey.manifest, former_end(directory), False
        for file in survey.files:
            if file.verdict == "member" and file.segment is not None:
                found, has_end = _highest_in(file.segment, has_end)
                highest = max(highest, found)
            elif file.verdict == "unreadable":
                has_end = False
        if manifest is None:
            return highest, False, False
        end, members = manifest.acknowledged, survey.members
        is_recorded = (was_synced or manifest.closed is not None) and bool(end.term or not end.op_index)
        has_end = has_end and highest >= (end.term, end.op_index) and members[-1].sequence >= manifest.newest_sequence
        return max(highest, OpId(end.term, end.op_index)), is_recorded, has_end and not survey.between


def _highest_in(segment: Segment, has_end: bool) -> tuple[OpId, bool]:
    """Read past all corruption. `has_end` says that none follows the last operation, before the segment and after."""
    highest = MINIMUM_OPID
    offset: int | None = segment.first_offset
    while offset is not None:
        if (run := scan(segment, offset, end=segment.end_offset)) is not None:
            offset = run.summary.end
            for span in run.summary.operations:
                highest, has_end = max(highest, OpId(span.term, span.last)), True
        if offset == segment.end_offset or (not segment.closed and is_blank_from(segment, offset)):
            break
        offset, has_end = next_entry(segment, offset), False
    return highest, has_end


def highest_named(directory: str) -> OpId:
    """Return the highest OpId of which a corrupt log has any evidence. Raises OSError."""
    return _evidence(directory, False)[0]


def record_former_end(directory: str, end: OpId, disk: Disk) -> None:
    """Record beside a log that its owner has had this operation, which the segments do not show. Raises DiskError."""
    if end > former_end(directory):
        _write_former_end(directory, end, disk)


def lower_former_end(directory: str, end: OpId, disk: Disk) -> None:
    """Give up the lost operations after this one. Raises DiskError."""
    if end < former_end(directory):
        _write_former_end(directory, end, disk)


def _write_former_end(directory: str, end: OpId, disk: Disk) -> None:
    NumberFile(os.path.join(directory, _FORMER_END_NAME)).write(end.index, disk, details=b"%d" % end.term)


def former_end(directory: str) -> OpId:
    """Return what record_former_end() has recorded, or MINIMUM_OPID."""
    file = NumberFile(os.path.join(directory, _FORMER_END_NAME))
    return OpId(int(file.details or 0), file.number)
