"""Checks a segment before it is archived. Read-only."""
import os
from collections.abc import Callable

from kudu_storage._native.wal import EntryTally
from kudu_storage.errors import Contradiction, CorruptionError, Truncated
from kudu_storage.wal.log_inspection import has_lost_end
from kudu_storage.wal.reader import Segment, renamed
from kudu_storage.wal.way_out import way_out


def require_intact(segment: Segment, tablet_id: str, note_progress: Callable[[], None]) -> None:
    """Read all of a segment that its writer has left. Raises CorruptionError or DiskError."""
    try:
        verify_segment(segment, tablet_id, note_progress)
    except CorruptionError as error:
        raise type(error)(f"the segment cannot be archived: {error.detail}", path=segment.path,
                          segment=segment.name_sequence, offset=error.offset,
                          advice=way_out(os.path.dirname(segment.path))) from None


def verify_segment(segment: Segment, tablet_id: str, note_progress: Callable[[], None]) -> None:
    """Like require_intact(), with the errors of a reader."""
    tally, scanner = EntryTally(), segment.scanner(whole=True)
    while (chunk := scanner.next_chunk()) is not None:
        tally.add(chunk)
        note_progress()
    if error := renamed(segment) or segment.error_of(scanner) or segment.entry_count_error(tally.entries):
        raise error
    if segment.header.tablet_id.decode("ascii", "replace") != tablet_id:
        raise Contradiction("its header names another tablet")
    if (footer := segment.footer) is None:
        if has_lost_end(segment, tally, scanner.offset):
            raise Truncated("it has lost its end", offset=scanner.offset)
    elif tally.jumps or (tally.replicates and (footer.min_replicate_index, footer.max_replicate_index)
                         != (tally.min_replicate_index, tally.max_replicate_index)):
        raise Contradiction("it has other operations than its footer records")
