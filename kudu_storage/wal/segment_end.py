"""Classifies the end of a segment's scan. Pure, except that it reads the bytes after the last entry.

- A zero-filled or torn tail of an unclosed last segment is the normal end of a log, unless it was synced.
- A problem that implies missing entries stops replay. A problem with the footer alone does not.
"""
from dataclasses import dataclass, field

from kudu_storage._native.wal import SegmentScanner
from kudu_storage.errors import BadFormat, DiskError, KuduStorageError
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.report import Problem, SegmentStatus

_SAVE = "kudu-storage wal repair --out DIR copies what is intact"


@dataclass(slots=True)
class SegmentEnd:
    """How a segment ends. `offset` is the first byte after the valid entries; `lossy` means that entries may be
    missing.
    """

    status: SegmentStatus
    detail: str
    offset: int
    lossy: bool = False
    problems: list[Problem] = field(default_factory=list)


def classify_end(segment: Segment, scanner: SegmentScanner, entries: int,
                 malformed: BadFormat | None = None) -> SegmentEnd:
    """Classify the end of a scan that returned None, or that stopped at a `malformed` batch whose offset is set.

    Args:
        entries: The number of log entries in the preceding batches.
    """
    if malformed is not None and malformed.offset is not None:
        status: SegmentStatus = segment.malformed_status(malformed.offset)
        end = SegmentEnd(status, malformed.detail, malformed.offset)
        error: KuduStorageError | None = malformed if status == "corrupt" else None
    else:
        outcome = scanner.outcome or "corrupt"
        end = SegmentEnd("ok" if outcome == "end" else outcome, scanner.detail or "", scanner.offset)
        error = segment.error_of(scanner)
    if error is not None:
        end.lossy = True
    elif end.status == "ok":
        error = segment.entry_count_error(entries)
    if error is not None:
        end.status, end.detail = "corrupt", error.detail
        end.problems.append(Problem(error.kind, segment.sequence, error.offset,
                                    f"{error.detail}; {entries} entries before it are intact", error.advice or _SAVE))
    elif end.status == "torn_tail" and segment.is_corrupt_footer(end.offset, entries):
        end.status = "corrupt"
        end.detail = f"the footer's magic number or length is corrupt; all {entries} entries are intact"
        end.problems.append(Problem(BadFormat.kind, segment.sequence, end.offset, end.detail,
                                    "kudu-storage wal repair --out DIR leaves the footer out"))
    return end


def unreadable_end(segment: Segment, scanner: SegmentScanner, entries: int, error: DiskError) -> SegmentEnd:
    """Classify the end of a scan that a disk error stopped."""
    problem = Problem(error.kind, segment.sequence, scanner.offset,
                      f"{error.detail}; {entries} entries before it are intact",
                      error.advice or "copy the file to another disk as far as it can be read, or use another replica")
    return SegmentEnd("unreadable", error.detail, scanner.offset, True, [problem])
