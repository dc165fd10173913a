"""Finds the writes of a log that its archive lacks. Read-only."""
import contextlib
from pathlib import Path

from kudu_storage._native.wal import EntryTally
from kudu_storage.errors import BlankSegment, NotFound
from kudu_storage.wal.archive_record import recorded_facts
from kudu_storage.wal.reader import list_segments, open_segment
from kudu_storage.wal.standing import root_of_log


def last_write(log: Path, after_sequence: int = 0) -> int:
    """Return the index of a log's last operation in the later segments with more than a tablet's NO_OPs, or else 0."""
    for file in reversed(list_segments(log)):
        if (file.sequence or 0) <= after_sequence:
            break
        tally = EntryTally()
        with contextlib.suppress(BlankSegment, NotFound), open_segment(file.path) as segment:
            for chunk in segment.scan():
                tally.add(chunk)
        if tally.last_replicate is not None and (root_of_log(str(log)) == log or tally.ops_by_type.keys() != {"NO_OP"}):
            return tally.last_replicate.index
    return 0


def has_unarchived_writes(log: Path) -> bool:
    """A truncation counts too, since it voids the record."""
    facts = recorded_facts(log)
    return last_write(log, 0 if facts is None else facts.last_sequence) > 0
