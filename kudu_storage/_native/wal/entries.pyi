from collections.abc import Callable, Iterator
from typing import disjoint_base, final

from kudu_storage._native.wal.segment import BatchChunk
from kudu_storage.common.opid import OpId

@disjoint_base
class CachedBatch:
    """A batch held by a reader. A buffer: its LogEntryBatchPB, without a copy."""

    def __buffer__(self, flags: int, /) -> memoryview: ...
    @property
    def first_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    @property
    def term(self) -> int: ...

@disjoint_base
class Entry:
    """One operation (a REPLICATE message) of a log. `memoryview(entry)` is its payload."""

    @property
    def index(self) -> int:
        """The entry's index in the log."""
    @property
    def term(self) -> int:
        """The Raft term in which the entry was appended."""
    @property
    def timestamp(self) -> int:
        """The entry's hybrid timestamp."""
    @property
    def op_type(self) -> int:
        """The number of the entry's operation type, as in Kudu's `OperationType`."""
    @property
    def is_user(self) -> bool:
        """Whether the entry holds a program's own payload, as opposed to one of Kudu's operations."""
    @property
    def op_id(self) -> OpId:
        """The entry's term and index."""
    @property
    def payload(self) -> memoryview:
        """A view of a user entry's payload, or of a Kudu operation's request. `bytes()` copies it."""
    def __bytes__(self) -> bytes: ...
    def __len__(self) -> int: ...
    def __buffer__(self, flags: int, /) -> memoryview: ...

@final
class EntryIterator[T]:
    """Entries from `index` to `end`, about max_bytes of them (at least one); as_bytes: their payloads as bytes.

    The source is called as a lookup.Source is. If it has `truncations`, and the `truncation_count` up to which it knows
    them, it is asked again at a gap, and before the next entry when something was truncated or replaced.
    """

    def __init__(self, source: Callable[[int, int, int], tuple[CachedBatch | BatchChunk, int]], index: int,
                 end: int, max_bytes: int | None = None, *, as_bytes: bool = False) -> None: ...
    def __iter__(self) -> EntryIterator[T]: ...
    def __next__(self) -> T: ...

@final
class PayloadBlock:
    """The payloads of consecutive entries in one buffer. `len()` is their number."""

    def __new__(cls, first_index: int, data: bytes, packed_offsets: bytes) -> PayloadBlock: ...
    @property
    def first_index(self) -> int:
        """The index of the first entry."""
    @property
    def data(self) -> bytes:
        """The payloads, with nothing between them."""
    @property
    def offsets(self) -> memoryview:
        """64-bit positions as in Arrow's `large_binary`: payload `i` is `data[offsets[i]:offsets[i + 1]]`."""
    def __len__(self) -> int: ...

def payload_blocks(entries: Iterator[Entry]) -> Iterator[PayloadBlock]: ...
