"""The files of an open log, as items of a scrub."""
import contextlib
import os
from collections import deque
from collections.abc import Iterator
from functools import partial
from typing import Protocol

from kudu_storage.errors import BadChecksum, ForeignFile
from kudu_storage.fs.files.kinds import Loss, Place, kind_of
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.fs.files.verdict import FileState, State
from kudu_storage.wal.log_files import small_faults, verdict_of
from kudu_storage.wal.log_inspection import has_lost_end
from kudu_storage.wal.log_reader import LogReading
from kudu_storage.wal.reader import SegmentFile, open_segment, renamed
from kudu_storage.wal.report import error_class
from kudu_storage.wal.scrub.items import Item
from kudu_storage.wal.scrub.reader import DiskReader
from kudu_storage.wal.scrub_options import RunningScrub
from kudu_storage.wal.segment_check import SegmentCheck


# -- closed segments ---------------------------------------------------------------------------------------------------
# The closed segments of an open log, as items of a scrub. The log says which must exist, not its directory.
class ScrubbedLog(Protocol):
    """What a scrub needs of a writable backend (log/backend.py)."""

    path: str
    reading: LogReading
    scrub: RunningScrub | None

    def closed_sequences(self) -> tuple[range, int]: ...


def segment_items(log: ScrubbedLog) -> Iterator[Item]:
    def version(sequence: int) -> int | None:
        sequences, truncation_count = log.closed_sequences()
        return truncation_count if sequence in sequences else None

    for sequence in log.closed_sequences()[0]:
        file = SegmentFile(os.path.join(log.path, segment_name(sequence)), sequence)
        yield Item(f"segment {sequence:020d}", partial(_verify, file, log.reading._tablet_id),
                   partial(version, sequence))


def _verify(file: SegmentFile, tablet_id: bytes, reader: DiskReader) -> None:
    reader.reload(file.path)
    segment = open_segment(file.path)
    with contextlib.closing(SegmentCheck(file, segment)) as check:
        if segment.header.tablet_id != tablet_id:
            raise ForeignFile("the segment's header names another log", path=file.path)
        if (error := renamed(segment)) is not None:
            raise error
        deque(check.read(), maxlen=0)
        assert check.end is not None
        check.is_followed = has_lost_end(segment, check.tally, check.end.offset)
        for problem in check.problems():
            raise error_class(problem.kind)(problem.detail, path=file.path, segment=file.sequence,
                                            offset=problem.offset)


# -- the files beside them ---------------------------------------------------------------------------------------------
# The files beside a log's segments, for a scrub. They have a few KiB, so no rate applies to them.
def stored_faults(directory: str) -> list[FileState]:
    """Judge the files as the disk has them. Raises as verdict_of(), and OSError."""
    reader = DiskReader(None, lambda _: None)
    for name in os.listdir(directory):
        kind = None if name.startswith("wal-") else kind_of(Place.LOG, name)
        if kind is not None and kind.loss in (Loss.REOPENING, Loss.OWNER):
            with contextlib.suppress(OSError):      # The verdict meets the same error.
                reader.reload(os.path.join(directory, name))
    return small_faults(verdict_of(directory))


def small_files_item(directory: str) -> Item:
    """The log is in use, so a file may be empty or missing for a moment, and a read may see half of a write."""
    def verify(_: DiskReader) -> None:
        for fault in stored_faults(directory):
            if fault.state not in (State.EMPTY, State.MISSING) and fault in verdict_of(directory).faults:
                raise BadChecksum(f"the file is {fault.state.value}. {fault.kind.meaning}", path=fault.path)

    return Item("small files", verify)
