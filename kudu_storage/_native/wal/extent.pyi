from typing import Any, final

from kudu_storage._native.wal.segment import BatchChunk

@final
class SegmentDescriptor: ...

@final
class ExtentChunk(BatchChunk): ...

@final
class Extent:
    """The operations `first` to `last` of a segment, none of which replaces another.

    Args:
        segment: An open wal.reader.Segment, whose descriptor it takes over.
        first_offset, skipped_bytes: The batch with which the extent begins, and the position in that batch.
        is_active: The log's writer may append to it.
        keeps_descriptor: Otherwise each reader opens the file again, and checks that it is the same.
        fingerprint: For that check, the bytes before the segment's `end_offset`, as they are stored.
    """

    def __new__(cls, segment: Any, first: int, last: int, first_offset: int, skipped_bytes: int, *, is_active: bool,
                keeps_descriptor: bool, fingerprint: bytes) -> Extent: ...
    @property
    def segment(self) -> Any: ...
    @property
    def first(self) -> int: ...
    @property
    def last(self) -> int: ...
    @property
    def end_offset(self) -> int: ...
    @property
    def is_active(self) -> bool: ...
