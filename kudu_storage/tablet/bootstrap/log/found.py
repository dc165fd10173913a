"""Opens the segments of a replica's log for replay, and reports those that cannot be replayed. Read-only."""
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType

from kudu_storage.tablet.bootstrap.log.generation import Generation, generation_file
from kudu_storage.wal.log_files import verdict_of
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.report import Problem, SegmentReport, SegmentStatus
from kudu_storage.wal.survey import Survey, SurveyedFile, survey_files, survey_log
lazy from kudu_storage.wal.archive.history.segments import Continuation, LogPart


@dataclass(slots=True)
class FoundLog:
    """A log that is open for replay. `segments` are replayed in order, and `passed_over` has the reports of the others.

    `begins_unread` and `goes_on_unread` say whether there are other segments before or after them. `generation` is that
    of the latest superblock that was written for this log (superblock_age.py). If the log continues a backup's,
    `backup_index` and `backup_timestamp` are those of the backup's last operation, and `parts` has each of the
    continuation's by the position of its first segment.
    """

    segments: list[Segment] = field(default_factory=list)
    begins_unread: bool = False
    goes_on_unread: bool = False
    passed_over: list[SegmentReport] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    generation: Generation = field(default_factory=Generation)
    continues_backup: bool = False
    backup_index: int = 0
    backup_timestamp: int = 0
    parts: "dict[int, LogPart]" = field(default_factory=dict)
    survey: Survey = field(default_factory=lambda: Survey([]))

    @property
    def size_bytes(self) -> int:
        return sum(segment.file_size for segment in self.segments)

    def sequence(self, number: int) -> int | None:
        """Return a segment's sequence number, given its position among the replayed ones."""
        return self.segments[number].sequence if 0 <= number < len(self.segments) else None

    def close(self) -> None:
        for segment in self.segments:
            segment.close()

    def __enter__(self) -> FoundLog:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
                 ) -> None:
        self.close()


def find_log(directory: Path | None, continuation: Continuation | None = None, *, is_strict: bool = True) -> FoundLog:
    """Open the log, or its continuation. `directory` is None if the replica has none.

    `is_strict` is as for survey_log(). Raises NotFound or DiskError for the directory.
    """
    if continuation is not None:
        return _continued(continuation)
    if directory is None:
        return _replayable(Survey([]))
    verdict_of(directory)
    found = _replayable(survey_log(directory, keeps_open=True, is_strict=is_strict))
    with suppress(OSError):     # After the segments are open, so that it covers the log GC before that.
        found.generation = Generation.of_file(generation_file(directory))
    return found


def _continued(continuation: Continuation) -> FoundLog:
    start = continuation.route.start
    whole = FoundLog(continues_backup=True, backup_index=start.last.index, backup_timestamp=start.timestamp)
    with ExitStack() as opened:
        for part in continuation.parts:
            found = opened.enter_context(_replayable(survey_files(part.files, keeps_open=True)))
            whole.parts[len(whole.segments)] = part
            whole.segments += found.segments
            whole.passed_over += found.passed_over
            whole.problems += found.problems
            whole.begins_unread |= found.begins_unread
            if found.goes_on_unread:
                whole.goes_on_unread = True
                break
        opened.pop_all()
    return whole


def _replayable(survey: Survey) -> FoundLog:
    found = FoundLog(survey.gapless_members(), survey.lacks_start, survey.lacks_end, problems=survey.problems,
                     survey=survey)
    if all(file.verdict == "blank" for file in survey.files):
        found.problems.insert(0, Problem("no_log", None, None, "the replica has no log segments",
                                         "another replica of the tablet"))
    replayed, has_begun = {segment.path for segment in found.segments}, False
    for file in survey.files:
        if file.file.path in replayed:
            has_begun = True
            continue
        if file.verdict == "member" or (file.verdict == "unreadable" and file.file.sequence is not None):
            found.begins_unread |= not has_begun
            found.goes_on_unread |= has_begun
        found.passed_over.append(_passed_over(file))
        file.close()
    return found


def _passed_over(file: SurveyedFile) -> SegmentReport:
    status: SegmentStatus
    if file.segment is not None:
        sequence: int | None = file.segment.sequence
        status, detail = "not_replayed", file.left_out or "it does not continue the segments before it"
    else:
        assert file.error is not None
        sequence, status, detail = file.file.sequence, "blank" if file.verdict == "blank" else "unreadable", \
            file.error.detail
    size = 0
    with suppress(OSError):
        size = Path(file.file.path).stat().st_size
    return SegmentReport(
        sequence=sequence, path=file.file.path, entries=0, replicates=0, commits=0, bytes=size, codec=None,
        footer=False, min_index=None, max_index=None, status=status, detail=detail, seconds=0.0)
