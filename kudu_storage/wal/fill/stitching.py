"""Fills segments from other versions of the same files, as backups and archives have them. Read-only.

- Files with the same number and the same writer are versions of one segment, and have an entry at the same offset.
  Without a writer, equal footers show that, for the segment and for those before it in the same source.
- A segment names the writer before it, so the log is walked backwards. Nothing shows what follows a segment.
- A version may go on where this log was truncated, or restored from a shorter copy. So what follows the log's own last
  run is taken only as far as the rest of the log, the segment's own file or the known end confirms it.
"""
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.wal.fill.copies import LogFiles
from kudu_storage.wal.fill.report import KnownEnds
from kudu_storage.wal.fill.runs import UNLIMITED, Draft, Hole, Run, from_first_entry, is_blank_from, next_entry, scan
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.segment_writers import SegmentWriter, writer_of

_MISSING_MAX: Final = 100_000


@dataclass(slots=True)
class _Later:
    """What follows a segment: the next operation's index unless a hole comes first, its writer, and the COMMITs."""

    index: int | None
    writer_id: int | None
    commits: list[range]


def stitch_log(own: LogFiles, sources: Sequence[LogFiles], ends: KnownEnds, *, since_index: int = 0) -> list[Draft]:
    """Describe a log's segments, in order. Those that end before `since_index` may be left out."""
    top = _last_sequence(own, sources, ends)
    bottom = min(own.sequences, default=top if ends.first_index else 1)
    if top - bottom > len(own.sequences) + _MISSING_MAX:
        raise InvalidArgument(f"the numbers of segments {bottom} and {top} are too far apart for one log",
                              path=own.name, advice="move the files that do not belong to it out of the directory")
    usual = Counter(_settings(file) for file in map(own.segment, own.sequences if sources else ()) if file)
    drafts: list[Draft] = []
    later, relatives, lowest = _Later(None, None, []), set[LogFiles](), UNLIMITED
    successor: SegmentWriter | None = None
    for sequence in range(top, 0, -1):
        if lowest <= since_index or (sequence < bottom and lowest <= (ends.first_index or UNLIMITED)):
            break
        writer_id = _writer_id(own.segment(sequence)) or \
            (ends.writer_id if sequence == top else _writer_before(successor, sequence))
        versions = dict(_versions(own, sources, sequence, writer_id, relatives))
        relatives = set(versions)
        draft = _draft(own, sources, sequence, list(versions.values()), usual, is_last=sequence == top)
        if draft.writer is None and successor is not None and successor.first_sequence <= sequence:
            draft.writer = successor
        known = ends.last.index if sequence == top and ends.last and ends.writer_id in (None, writer_id) else None
        _confirm_tail(draft, later, known)
        _look_back(draft, later, known)
        drafts.append(draft)
        successor = draft.writer
        lowest = min([lowest, *(operations.first for operations in draft.operations())])
        if draft.own is not None and draft.own.footer is not None and draft.own.footer.min_replicate_index > 0 \
                and sequence == bottom:
            lowest = min(lowest, draft.own.footer.min_replicate_index)
        if sequence < bottom and not versions:
            break
    return drafts[::-1]


def _last_sequence(own: LogFiles, sources: Sequence[LogFiles], ends: KnownEnds) -> int:
    top = max(own.sequences, default=1)
    for files in sources if ends.writer_id else ():
        for sequence in sorted(files.sequences):
            file = files.segment(sequence) if sequence > top else None
            if file is not None and ends.last is not None and _writer_id(file) == ends.writer_id:
                top = sequence
                if file.footer is not None and file.footer.max_replicate_index > ends.last.index:
                    break
    return top


def _writer_id(file: Segment | None) -> int | None:
    writer = None if file is None else writer_of(file.header)
    return None if writer is None else writer.id


def _writer_before(successor: SegmentWriter | None, sequence: int) -> int | None:
    if successor is None:
        return None
    return successor.id if successor.first_sequence <= sequence else successor.previous_id or None


def _versions(own: LogFiles, sources: Sequence[LogFiles], sequence: int, writer_id: int | None,
              relatives: set[LogFiles]) -> Iterator[tuple[LogFiles, Segment]]:
    """Yield the versions of a segment. `relatives` are the sources that have a version of the next one."""
    for files in sources:
        file = files.segment(sequence)
        if file is None or file.sequence != sequence:
            continue
        if writer_id is not None:
            is_version = _writer_id(file) == writer_id
        elif (mine := own.read_like(sequence, file)) is not None and mine.footer is not None:
            is_version = mine.footer == file.footer and mine.footer.HasField("close_timestamp_micros")
        else:
            is_version = files in relatives
        if is_version:
            yield files, file


def _settings(file: Segment) -> tuple[bytes, int, int]:
    return file.header.schema.SerializePartialToString(), file.header.schema_version, file.codec


def _draft(own: LogFiles, sources: Sequence[LogFiles], sequence: int, versions: list[Segment],
           usual: Counter[tuple[bytes, int, int]], *, is_last: bool) -> Draft:
    """Headers have no checksum. Of those that differ, the one that most other segments agree with is taken."""
    mine = own.segment(sequence)
    model = max(filter(None, (mine, *versions)), default=None, key=lambda file: (
        file.sequence == sequence, _writer_id(file) is not None, not file.notes,
        usual[_settings(file)] + sum(_settings(other) == _settings(file) for other in versions), file is not mine)) \
        or own.corrected(sequence)
    if model is None:
        draft = Draft(sequence, [Hole()], _without_header(own, sources, sequence))
    else:
        is_same = mine is not None and mine.header == model.header
        model = mine if mine is not None and is_same else model
        draft = Draft(sequence, [], mine if is_same else own.read_like(sequence, model), model, writer_of(model.header))
        versions = [replace(file, codec=model.codec) for file in versions if file.first_offset == model.first_offset]
    if (first := draft.own or model) is not None:
        _read(draft, sorted(versions, key=lambda file: (not file.closed, -file.end_offset)), first.first_offset,
              is_last=is_last)
    return draft


def _without_header(own: LogFiles, sources: Sequence[LogFiles], sequence: int) -> Segment | None:
    """Read a file whose header is lost everywhere."""
    if sequence not in own.sequences:
        return None
    like = next(filter(None, (files.any_segment(sequence) for files in (own, *sources))), None)
    file = None if like is None else own.read_like(sequence, replace(like, cipher=None))
    return None if file is None else from_first_entry(file)


def _read(draft: Draft, versions: list[Segment], at: int, *, is_last: bool) -> None:
    """Follow the entries from offset `at` on, in the log's own file wherever that is intact."""
    own, items = draft.own, draft.items
    files = versions if own is None else [own, *versions]
    while True:
        run = None if own is None else scan(own, at)
        if run is None and own is not None and own.closed and at >= own.end_offset:
            draft.closed_as = own
            return
        if run := run or _borrow(own, versions, at):
            run.is_found = bool(items) and isinstance(items[-1], Hole)
            items.append(run)
            at = run.summary.end
            continue
        resumed = min(filter(None, (next_entry(file, at) for file in files)), default=None)
        if resumed is None and (own is None or not own.closed):
            draft.closed_as = next((file for file in versions if file.closed and file.end_offset == at), None)
            if is_last and own is not None and not is_blank_from(own, (draft.closed_as or own).file_size):
                draft.closed_as = None      # That version was closed before the log's own entries end.
            if draft.closed_as or (is_last and own is not None and at <= own.file_size and is_blank_from(own, at)):
                return
        if not items or isinstance(items[-1], Run):
            items.append(Hole())
        if resumed is None:
            return
        at = resumed


def _borrow(own: Segment | None, versions: list[Segment], at: int) -> Run | None:
    """Read another version until the log's own file may be intact again. No run reaches across that file's end."""
    until = (None if own is None or not versions else next_entry(own, at)) or UNLIMITED
    for end in (UNLIMITED,) if own is None else (own.end_offset, UNLIMITED):
        for file in versions:
            if run := scan(file, at, until=until, end=end):
                run.is_borrowed = True
                return run
    return None


def _confirm_tail(draft: Draft, later: _Later, known_index: int | None) -> None:
    """Keep a borrowed tail only as far as it is confirmed, because this log may have been truncated."""
    own, runs = draft.own, draft.runs
    tail = runs[max((place + 1 for place, run in enumerate(runs) if not run.is_borrowed), default=0):]
    if not tail or (draft.writer is not None and draft.writer.id == later.writer_id):
        return
    if later.index is not None:
        last = later.index - 1
    elif own is not None and own.footer is not None and own.footer.max_replicate_index > 0:
        last = own.footer.max_replicate_index
    else:
        last = max([known_index or 0, *(operations.last for run in runs for operations in run.operations()
                                        if own is not None and run.summary.end <= own.end_offset)])
    # A restored tablet writes COMMITs of its own for the operations that were pending in its backup.
    repeated = [max(one.start, other.start) - 1 for other in later.commits if other.start <= last
                for run in tail for one in run.commits() if max(one.start, other.start) < min(one.stop, other.stop)]
    for run in tail:
        run.last, run.last_commit = last, min([last, *repeated])
    if later.index is None and known_index is None and not (own and own.closed) \
            and any(run.is_filtered for run in tail):
        draft.items.append(Hole())


def _look_back(draft: Draft, later: _Later, known_index: int | None) -> None:
    """Make `later` describe what follows the previous segment."""
    if known_index is not None and draft.own is None and not draft.operations():
        later.index = known_index + 1
    for item in reversed(draft.items):
        if isinstance(item, Hole):
            later.index = later.index if known_index is not None and not draft.operations() else None
            continue
        later.commits += item.commits()
        for operations in item.operations()[:1]:
            later.index, later.writer_id = operations.first, draft.writer.id if draft.writer else None
