"""Decides which files of a directory make up its log, for opening, replay, backups and the `wal` commands. Read-only.

It reads the manifest, headers and footers, and hardly any entries. Its callers only choose to raise or to report.

- Each file with a segment's name gets one verdict. Each verdict but "member", "blank" and "leftover" has a problem.
- A file is blank only if it and all later ones hold nothing but zeros. Otherwise its start was lost.
- The log may be in use, and so look wrong for a moment. The survey is repeated until its problems stay the same.
- Each member knows how far it was synced, so that no scan takes lost entries for a torn tail (W3).
- A file below the recorded start that does not connect to the log is a leftover, as in a copy that was updated without
  deletions. The manifest must name a writer of the later segments, so that another log's costs no segment.
- A brief survey skips old segments that are all listed and that the manifest records as synced. It finds no problem: if
  anything is amiss, all segments are surveyed.
"""
import contextlib
import itertools
import os
import stat
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from kudu_storage._native.wal import EntryTally
from kudu_storage.common.limits import MIB
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import (
    BlankSegment,
    Contradiction,
    CorruptionError,
    DiskError,
    KuduStorageError,
    MissingSegment,
    NotFound,
    RenamedSegment,
    Truncated,
)
from kudu_storage.fs.files.encryption import HEADER_BYTES, MAGIC
from kudu_storage.wal.manifest import UNFINISHED_SEQUENCE, WAY_OUT, LogManifest, Position, read_log_manifest
from kudu_storage.wal.reader import (
    Segment,
    SegmentFile,
    check_sequence,
    list_segments,
    open_listed,
    open_segment,
    was_removed,
)
from kudu_storage.wal.report import Problem, error_class, operations_text
from kudu_storage.wal.segment_writers import continues, writer_of
lazy from kudu_storage.wal.migration import start_in_lock_file

RESTORE: Final = "restore the segment from a backup, or copy the replica from a peer"
DOUBT: Final = "if the machine has not crashed, the disk may have lost acknowledged entries"
_ATTEMPTS_MAX: Final = 20
NEWEST_INSPECTED: Final = 32        # So many closed segments are always inspected at opening.

Verdict = Literal["member", "copy", "foreign", "blank", "unreadable", "leftover"]


@dataclass(slots=True, eq=False)
class SurveyedFile:
    """A file with a segment's name.

    Attributes:
        segment: None if the header cannot be read. A segment with an unreadable footer is read as an unclosed one.
        error: Why Kudu could not open the file.
        left_out: Why a copy, a leftover or a foreign segment is not part of the log.
    """

    file: SegmentFile
    segment: Segment | None
    error: KuduStorageError | None = None
    verdict: Verdict = "member"
    left_out: str | None = None

    @classmethod
    def open(cls, file: SegmentFile) -> SurveyedFile | None:
        """Judge a listed file by itself. Returns None if the log's writer has removed it since."""
        try:
            segment = open_listed(file)
        except KuduStorageError as error:
            if error.offset or isinstance(error, DiskError):
                with contextlib.suppress(KuduStorageError):
                    return cls(file, open_segment(file.path, ignore_footer=True), error)
            if isinstance(error, BlankSegment | Truncated) and is_all_zeros(file.path):
                return cls(file, None, error, "blank")
            return cls(file, None, _lost_start(file, error, "data follows them"), "unreadable")
        return None if segment is None else cls(file, segment)

    def problems(self) -> list[Problem]:
        if self.error is None or self.verdict in ("blank", "leftover"):
            return []
        problem = Problem.of(self.error, self.file.sequence)
        if problem.segment is None:
            return [Problem(problem.kind, None, problem.offset, f"{os.path.basename(self.file.path)}: {problem.detail}",
                            problem.advice)]
        return [problem]

    def close(self) -> None:
        if self.segment is not None:
            self.segment.close()


@dataclass(slots=True)
class Survey:
    """The files of a log, in log order. It owns their descriptors: close it, or use it as a context manager.

    Attributes:
        between: The problems that are not within one file.
        warnings: What may be a problem, and cannot be decided.
        is_ordered_by_name: Whether the names' numbers are trusted instead of the headers', which have no checksum.
        lacks_start, lacks_end: Whether the manifest records earlier or later segments than there are.
        skipped: The segments that a brief survey has not opened. They are not in `files`.
    """

    files: list[SurveyedFile]
    between: list[Problem] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    manifest: LogManifest | None = None
    is_ordered_by_name: bool = False
    lacks_start: bool = False
    lacks_end: bool = False
    skipped: range = range(0)

    def __enter__(self) -> Survey:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        for file in self.files:
            file.close()

    @property
    def members(self) -> list[Segment]:
        return [file.segment for file in self.files if file.segment is not None and file.verdict == "member"]

    @property
    def problems(self) -> list[Problem]:
        return [problem for file in self.files for problem in file.problems()] + self.between

    def gapless_members(self) -> list[Segment]:
        """Return the members before the first gap, or before the first segment of another history."""
        members = self.members
        for count, (before, after) in enumerate(itertools.pairwise(members), 1):
            if self.number_of(after) != self.number_of(before) + 1 or not continues(before.header, after.header):
                return members[:count]
        return members

    def number_of(self, segment: Segment) -> int:
        return (self.is_ordered_by_name and segment.name_sequence) or segment.sequence

    def lost_since_closing(self, last_index: int) -> range:
        """Return the indexes above `last_index` that the log had when it was closed without a sync."""
        closed = None if self.manifest is None else self.manifest.closed
        if closed is None or closed.sequence < max((member.sequence for member in self.members), default=1):
            return range(0)
        return range(last_index + 1, closed.op_index + 1)

    def possible_losses(self, last_index: int) -> list[str]:
        """Return the warnings for a caller that accepts the log as ending at `last_index`."""
        if not (indexes := self.lost_since_closing(last_index)):
            return self.warnings
        return [*self.warnings, f"the log lacks {operations_text(indexes[0], indexes[-1])}, which it had when it was "
                                f"closed without a sync; {DOUBT}"]

    def require_intact(self) -> list[Segment]:
        """Return the members, or raise the first problem. The last one's footer may be torn, since a scan decides."""
        members = self.members
        for file in self.files:
            may_be_torn = isinstance(file.error, CorruptionError) and members and file.segment is members[-1]
            if file.error is not None and file.problems() and not may_be_torn:
                raise file.error
        for problem in self.between[:1]:
            raise error_class(problem.kind)(problem.detail, segment=problem.segment, advice=problem.advice)
        return members


def survey_log(directory: str | os.PathLike[str], *, keeps_open: bool = False, is_strict: bool = False,
               known: SurveyedFile | None = None, passed: Collection[str] = (), is_brief: bool = False) -> Survey:
    """Survey a log's directory. Raises NotFound or DiskError, only for the directory itself.

    Args:
        keeps_open: Use up to all descriptors of the process instead of half, because only they outlast log GC.
        is_strict: Also require what the log had when it was closed without a sync. Opening cannot, after a power loss.
        known, passed: For a reader that follows the log: the member that it has open, and the paths that it is past.
        is_brief: Open only the first and the newest segments, if the manifest covers the others.
    """
    earlier: list[Problem] | None = None
    for attempt in range(1, _ATTEMPTS_MAX + 1):
        before = read_log_manifest(directory)       # What it records as synced is in the files that are listed next.
        listed = [file for file in list_segments(directory) if file.path not in passed]
        if known is not None and before is not None:        # The reader is past the leftovers too.
            start = min(before.first_sequence, known.file.sequence or 0)
            listed = [file for file in listed if not _is_below(file, start)]
        if skipped := _skippable(listed, before) if is_brief else range(0):
            del listed[1:1 + len(skipped)]
        with contextlib.ExitStack() as opened:
            files = _open_all(listed, keeps_open, opened)
            survey = _arrange(files, known, skipped)
            survey.manifest = after = read_log_manifest(directory)      # It covers the log GC before the listing.
            is_steady = len(files) == len(listed) and (before and before.epoch) == (after and after.epoch)
            if is_steady and before is not None and after is not None:
                survey.manifest = manifest = after._replace(synced=before.synced, closed=before.closed)
                synced = before.acknowledged if is_strict else before.synced
                if (apart := _without_leftovers(files, manifest, synced)) is not None:
                    survey = apart
                else:
                    _compare_end(survey, manifest, synced)
                    if known is None and not passed:
                        _compare_start(survey, manifest, directory)
            elif before is None and after is None:
                _doubt_empty_files(survey, is_strict)
            problems, is_brief = survey.problems, False
            if skipped and (problems or not _shows_both_ends(survey)):
                continue
            if (is_steady and problems in ([], earlier)) or attempt == _ATTEMPTS_MAX:
                opened.pop_all()
                break
            earlier = problems
    return survey


def survey_files(listed: Sequence[SegmentFile], *, keeps_open: bool = False) -> Survey:
    """Survey segments that no writer changes and no manifest describes, such as archived ones. Raises NotFound."""
    with contextlib.ExitStack() as opened:
        files = _open_all(listed, keeps_open, opened)
        if len(files) < len(listed):
            raise NotFound("a segment was removed while it was being read",
                           advice="again, if log GC of a running service has removed it")
        survey = _arrange(files, None)
        opened.pop_all()
    return survey


# -- each file ---------------------------------------------------------------------------------------------------------
def _skippable(listed: Sequence[SegmentFile], manifest: LogManifest | None) -> range:
    if manifest is None:
        return range(0)
    sequences = range(manifest.first_sequence, manifest.first_sequence + len(listed))
    if [file.sequence for file in listed] != list(sequences):
        return range(0)
    return range(sequences.start + 1, min(sequences.stop, manifest.synced.sequence + 1) - NEWEST_INSPECTED)


def _shows_both_ends(survey: Survey) -> bool:
    """Return whether the files of a brief survey have the log's first operation and its last one."""
    first, *newest = survey.files
    recorded = 0 if survey.manifest is None else survey.manifest.first_index
    return (index := _index_range(first)[0]) > 0 and recorded in (0, index) \
        and any(_index_range(file)[0] for file in newest)


def _open_all(listed: Sequence[SegmentFile], keeps_open: bool, opened: contextlib.ExitStack) -> list[SurveyedFile]:
    files: list[SurveyedFile] = []
    for count, file in enumerate(listed, 1):
        if (surveyed := SurveyedFile.open(file)) is None:
            while files and was_removed(listed[0]):     # Log GC has moved the log's start past all that are open.
                files.pop().close()
            continue
        opened.callback(surveyed.close)
        files.append(surveyed)
        if surveyed.segment is not None:
            keeps_open = keeps_open and surveyed.segment.leaves_room_for(len(listed) - count)
            if not keeps_open:
                surveyed.segment.release_if_scarce()
    return files


def is_all_zeros(path: str) -> bool:
    """Return whether a file is known to have only zeros after a possible encryption header."""
    try:
        if not stat.S_ISREG(os.stat(path).st_mode):
            return False
        with open(path, "rb") as file:
            file.seek(HEADER_BYTES if file.read(len(MAGIC)) == MAGIC else 0)
            return not any(piece.strip(b"\0") for piece in iter(lambda: file.read(MIB), b""))
    except OSError:
        return False


def _lost_start(file: SegmentFile, error: KuduStorageError | None, evidence: str) -> KuduStorageError | None:
    if not isinstance(error, BlankSegment):
        return error
    return BlankSegment(f"the file starts with zeros although {evidence}: its entries are missing", path=file.path,
                        segment=file.sequence, offset=0, advice=RESTORE)


# -- between the files -------------------------------------------------------------------------------------------------
def _arrange(files: list[SurveyedFile], known: SurveyedFile | None, skipped: range = range(0)) -> Survey:
    survey = Survey(list(files) if known is None else [known, *files], skipped=skipped)
    _find_foreign(survey, known)
    _find_outdated(survey)
    own = survey.members
    headless = {file.file.sequence for file in files if file.segment is None and file.file.sequence is not None}
    survey.between += check_sequence(own, skipped or headless)
    _find_copies(survey, known)
    survey.files.sort(key=lambda file: ((number := _number(survey, file)) is None, number or 0,
                                        file.left_out is not None))
    is_followed = False
    for file in reversed(survey.files):     # A file of zeros that is followed by data has lost its start.
        if file.verdict == "blank" and is_followed:
            file.verdict, file.error = "unreadable", _lost_start(file.file, file.error, "other segments follow")
        is_followed |= file.verdict in ("member", "unreadable") and _number(survey, file) is not None
    return survey


def _number(survey: Survey, file: SurveyedFile) -> int | None:
    return file.file.sequence if file.segment is None else survey.number_of(file.segment)


def usual_tablet_id(segments: Sequence[Segment]) -> bytes:
    """Return the id that most segments have. In a tie, the name of a tablet's directory decides."""
    counts: Counter[bytes] = Counter(segment.header.tablet_id for segment in segments)
    name = os.fsencode(os.path.basename(os.path.dirname(os.path.abspath(segments[0].path)))) if segments else b""
    return max(counts, key=lambda found: (counts[found], found == name), default=b"")


def is_same_tablet(found: bytes, usual: bytes) -> bool:
    """An id that differs in one byte is taken for a corrupt one, which does not affect the entries."""
    return len(found) == len(usual) and sum(a != b for a, b in zip(found, usual, strict=True)) <= 1


def _find_foreign(survey: Survey, known: SurveyedFile | None) -> None:
    segments = {file: file.segment for file in survey.files if file.segment is not None}
    usual = usual_tablet_id([segment for file, segment in segments.items() if known in (None, file)])
    for file, segment in segments.items():
        if (found := segment.header.tablet_id) == usual:
            continue
        survey.between.append(Problem(
            Contradiction.kind, segment.sequence, 0,
            f"the header names tablet {_text(found)}, other segments name {_text(usual)}",
            "move the segment away if it belongs to another tablet; kudu-storage wal repair corrects a corrupt id"))
        if not is_same_tablet(found, usual):
            file.verdict, file.left_out = "foreign", "it belongs to another tablet"


def _text(tablet_id: bytes) -> str:
    return tablet_id.decode("ascii", "backslashreplace")


def _find_outdated(survey: Survey) -> None:
    """Find the copies, such as wal-000000001.bak, of segments that log GC has removed since."""
    numbers = {segment.sequence for segment in survey.members}
    first = min((file.file.sequence for file in survey.files if file.file.sequence is not None), default=0)
    while first - 1 in numbers:
        first -= 1
    for file in survey.files:
        if file.verdict == "member" and file.file.sequence is None and file.segment and file.segment.sequence < first:
            file.verdict, file.left_out = "copy", "it is a copy of a segment from before the log's start"
            survey.between.append(Problem(RenamedSegment.kind, None, None, f"{file.file.path}: {file.left_out}",
                                          "move the copy out of the directory"))


def _find_copies(survey: Survey, known: SurveyedFile | None) -> None:
    """Of the segments with one number, the one that is named for it is the member, unless a header is corrupt."""
    own = {file: file.segment for file in survey.files if file.segment is not None and file.verdict == "member"}
    by_number: dict[int, Segment] = {}
    originals: dict[SurveyedFile, Segment] = {}
    for file in sorted(own, key=lambda file: file is not known and file.file.sequence != own[file].sequence):
        if (original := by_number.setdefault(own[file].sequence, own[file])) is not own[file]:
            originals[file] = original
    distinct = {file: file.file.sequence for file in own if file not in originals
                or (file.file.sequence is not None and _is_later_or_earlier(own[file], originals[file]))}
    survey.is_ordered_by_name = not _are_consecutive([own[file].sequence for file in distinct]) \
        and _are_consecutive(distinct.values())
    for file, original in originals.items():
        if not (survey.is_ordered_by_name and file in distinct):
            file.verdict, file.left_out = "copy", f"{os.path.basename(original.path)} has the same sequence number"


def _is_later_or_earlier(one: Segment, other: Segment) -> bool:
    """Return whether two segments of one writer are known to begin with different entries."""
    try:
        with one.readable() as a, other.readable() as b:
            return continues(a.header, b.header) \
                and a.read(a.first_offset, a.entry_header_bytes) != b.read(b.first_offset, b.entry_header_bytes)
    except (KuduStorageError, OSError):
        return False


def _are_consecutive(numbers: Collection[int | None]) -> bool:
    known = {number for number in numbers if number is not None}
    return len(known) == len(numbers) and (not known or max(known) - min(known) < len(known))


# -- against the manifest ----------------------------------------------------------------------------------------------
def _used_numbers(survey: Survey) -> list[int]:
    return [number for file in survey.files
            if file.verdict in ("member", "unreadable") and (number := _number(survey, file)) is not None]


def _without_leftovers(files: list[SurveyedFile], manifest: LogManifest, synced: Position) -> Survey | None:
    """Survey the listed files again with their leftovers apart, or return None if they have none."""
    start = count = sum(_is_below(file.file, manifest.first_sequence) for file in files)
    if not 0 < start < len(files) or files[start].file.sequence != manifest.first_sequence \
            or any(is_shortage(file.error) for file in files):      # A shortage says nothing about a file.
        return None
    first_index = next(filter(None, (_index_range(file)[0] for file in files[start:])), 0)
    following = first_index
    while count and _connects(files[count - 1], files[count], following):
        count -= 1
        following = _index_range(files[count])[0] or following
    if not count or first_index < manifest.first_index:
        return None
    # The other files have been judged together with the leftovers, and keep those verdicts if this survey is dropped.
    survey = _arrange([replace(file, left_out=None, verdict=file.verdict if file.segment is None else "member")
                       for file in files[count:]], None)
    survey.manifest = manifest
    _compare_end(survey, manifest, synced)
    writers = filter(None, (writer_of(member.header) for member in survey.members))
    recorded = {manifest.synced.writer_id, (manifest.closed or synced).writer_id} - {0}
    if files[start].segment is None or survey.lacks_end or any(p.kind == Contradiction.kind for p in survey.between) \
            or not any(recorded & {writer.id, writer.previous_id} for writer in writers):
        return None
    for file in files[:count]:
        file.verdict, file.left_out = "leftover", "it is left over from before the log's start"
    names = " to ".join(sorted({os.path.basename(files[at].file.path) for at in (0, count - 1)}))
    survey.warnings.append(f"the log starts at segment {files[count].file.sequence}, and goes on without the leftover "
                           f"files that log GC had removed: {names}")
    survey.files[:0] = files[:count]
    return survey


def _is_below(file: SegmentFile, sequence: int) -> bool:
    return file.sequence is not None and file.sequence < sequence


def _connects(file: SurveyedFile, successor: SurveyedFile, following_index: int) -> bool:
    """Return whether a file is the intact segment before another, after which `following_index` is the first."""
    before, after = file.segment, successor.segment
    if before is None or after is None or file.error is not None:
        return False
    try:
        is_complete = before.closed or before.had_no_space_for_footer(before.end_of_entries())
    except (CorruptionError, DiskError):
        return False
    return is_complete and file.file.sequence == before.sequence == after.sequence - 1 \
        and before.header.tablet_id == after.header.tablet_id and continues(before.header, after.header) \
        and not 0 < _index_range(file)[1] < following_index - 1


def _index_range(file: SurveyedFile) -> tuple[int, int]:
    """Return the lowest and highest index of a file's intact operations, or zeros if it has none."""
    if (segment := file.segment) is not None and segment.footer is not None:
        return max(segment.footer.min_replicate_index, 0), max(segment.footer.max_replicate_index, 0)
    tally = EntryTally()
    with contextlib.suppress(CorruptionError, DiskError):
        for chunk in () if segment is None else segment.scan():
            tally.add(chunk)
    return tally.min_replicate_index or 0, tally.max_replicate_index or 0


def _doubt_empty_files(survey: Survey, is_strict: bool) -> None:
    """Without a manifest, nothing shows whether a last file that is too short for a header has had entries."""
    for file in survey.files:
        if file.verdict == "blank" and isinstance(file.error, Truncated):
            survey.warnings.append(f"{os.path.basename(file.file.path)} is empty; {DOUBT}")
            if is_strict:
                file.verdict = "unreadable"


def _compare_end(survey: Survey, manifest: LogManifest, synced: Position) -> None:
    if synced.sequence == UNFINISHED_SEQUENCE:
        survey.lacks_end = True
        survey.between.append(Problem(Truncated.kind, None, None, "this is the output of an unfinished repair",
                                      "remove the directory, and repair the log again"))
        return
    members = survey.members
    for file in survey.files:
        if file.segment is not None and file.verdict == "member":
            file.segment.synced = synced        # No scan may take lost entries for a torn tail.
            if file.error is None and (problem := _differs_from_synced(file.segment)) is not None:
                survey.between.append(problem)
    first = max(_used_numbers(survey), default=manifest.first_sequence - 1) + 1
    if max(first, manifest.first_sequence) <= synced.sequence:
        indexes = [segment.footer.max_replicate_index for segment in members if segment.footer is not None]
        first_index = next((index + 1 for index in reversed(indexes) if index > 0), manifest.first_index)
        survey.lacks_end = True
        survey.between.append(_missing("the log has acknowledged entries up to segment", synced.sequence,
                                       range(first, synced.sequence + 1), first_index, synced.op_index))
    elif not members and manifest.first_index > 1:      # Log GC of release 0.6 did not sync what it retained.
        survey.lacks_end, start = True, manifest.first_sequence
        survey.between.append(_missing("log GC has retained the segments from", start, range(start, start + 1),
                                       manifest.first_index, None))


def _differs_from_synced(segment: Segment) -> Problem | None:
    synced = segment.synced
    if segment.sequence == synced.sequence:
        if (writer := writer_of(segment.header)) is not None and synced.writer_id not in (0, writer.id):
            return Problem(Contradiction.kind, segment.sequence, 0, "the segment is from another history of the log "
                           "than the one that was acknowledged here", WAY_OUT)
    elif segment.sequence < synced.sequence and not segment.closed:
        with contextlib.suppress(KuduStorageError):     # The caller's own scan meets that error too.
            segment.look_again()        # A reader that follows the log has opened it earlier.
            if not segment.closed and not segment.had_no_space_for_footer(end := segment.end_of_entries()):
                return Problem(Truncated.kind, segment.sequence, end, "the segment was closed, but its end is lost",
                               WAY_OUT)
    return None


def _compare_start(survey: Survey, manifest: LogManifest, directory: str | os.PathLike[str]) -> None:
    numbers, first = _used_numbers(survey), manifest.first_sequence
    if not numbers or numbers[0] <= first:
        return
    if start_in_lock_file(directory) in numbers:
        survey.manifest = manifest._replace(first_sequence=numbers[0], first_index=0)
        return
    indexes = [segment.footer.min_replicate_index for segment in survey.members if segment.footer is not None]
    problem = _missing("log GC has retained the segments from", first, range(first, numbers[0]), manifest.first_index,
                       next((index - 1 for index in indexes if index > 0), None))
    if numbers[-1] > manifest.newest_sequence:
        survey.warnings.append(f"{problem.detail}; the manifest is older than the segments, as in a copy of an open "
                               "log, so a later log GC may have removed them")
    else:
        survey.lacks_start = True
        survey.between.insert(0, problem)


def _missing(claim: str, sequence: int, segments: range, first_index: int, last_index: int | None) -> Problem:
    files = f"segment {segments[0]} is" if len(segments) == 1 else f"segments {segments[0]} to {segments[-1]} are"
    return Problem(MissingSegment.kind, segments[0], None,
                   f"{claim} {sequence}, but {files} missing or empty, with "
                   f"{operations_text(first_index, last_index)}", WAY_OUT)
