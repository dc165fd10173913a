"""The summary of a segment by which timelines and logs are compared. Read-only."""
from typing import NamedTuple

from kudu_storage._native.wal import EntryTally
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.segment_writers import SegmentWriter, writer_of


class Outline(NamedTuple):
    """What a segment's header and footer say. The indexes are 0 without operations.

    `end_timestamp` is when it was closed, or else the time of its last operation.
    """

    writer: SegmentWriter | None
    first_index: int
    last_index: int
    end_timestamp: int
    size_bytes: int
    is_closed: bool

    @property
    def writer_id(self) -> int:
        return 0 if self.writer is None else self.writer.id

    @classmethod
    def of(cls, segment: Segment) -> Outline:
        if (footer := segment.footer) is not None:
            return cls(writer_of(segment.header), max(footer.min_replicate_index, 0),
                       max(footer.max_replicate_index, 0), from_micros(footer.close_timestamp_micros),
                       segment.file_size, True)
        tally = EntryTally()
        for chunk in segment.scan():
            tally.add(chunk)
        return cls(writer_of(segment.header), tally.min_replicate_index or 0, tally.max_replicate_index or 0,
                   tally.max_timestamp or 0, segment.file_size, False)
