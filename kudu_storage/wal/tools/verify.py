"""Reads an entire log and reports its contents and problems. Read-only; it makes no decisions.

Invariants:
- Every segment file in the directory gets exactly one report, whatever is wrong with it.
- The entries counted are those that Kudu's reader would return before it stops.
"""
import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from kudu_storage.wal.missing_log import is_log, no_log
from kudu_storage.wal.report import Problem, SegmentReport
from kudu_storage.wal.segment_check import ChunkHook
from kudu_storage.wal.tools.offline_log import OfflineLog


@dataclass(frozen=True, slots=True)
class VerifyReport:
    """All segments in order, and all problems."""

    segments: tuple[SegmentReport, ...]
    problems: tuple[Problem, ...]
    warnings: tuple[str, ...] = ()

    @property
    def ok(self) -> bool:
        return not self.problems

    def to_json(self) -> dict[str, Any]:
        """The object that `wal verify --report json` prints."""
        return {"segments": [s.to_json() for s in self.segments], "problems": [p.to_json() for p in self.problems]}


def verify(path: str | os.PathLike[str], progress: Callable[[SegmentReport], None] | None = None, *,
           each: ChunkHook | None = None) -> VerifyReport:
    """Check a tablet's log directory, or one segment file.

    `each` is called with every chunk of valid entries, in log order. If it raises BadFormat with a batch's offset, that
    batch counts as malformed.

    Raises only NotFound and DiskError, for the directory itself. Corruption and a missing log are recorded in the
    report.
    """
    reports: list[SegmentReport] = []
    with OfflineLog(path, to_come=True) as log:
        if not log.files and not is_log(path):
            return VerifyReport((), (Problem.of(no_log(path)),))
        for file in log.check(each):
            reports.append(file.report())
            if progress is not None:
                progress(reports[-1])
        return VerifyReport(tuple(reports), tuple(log.corruption), tuple(log.file_warnings))
