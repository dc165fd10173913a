from typing import disjoint_base

from kudu_storage._native.wal.segment import BatchChunk

@disjoint_base
class Span:
    """The indexes `first` to `last` of one term, in the batches from offset `start` to offset `end`.

    `digests` has two u64 for each operation: its timestamp, and the size and checksum of its request.
    """

    @property
    def term(self) -> int: ...
    @property
    def first(self) -> int: ...
    @property
    def last(self) -> int: ...
    @property
    def start(self) -> int: ...
    @property
    def end(self) -> int: ...
    @property
    def digests(self) -> bytearray: ...

@disjoint_base
class Summary:
    """The entries of consecutive batches up to offset `end`, in file order.

    `alterations` has the indexes of schema changes. `has_rows` says that an entry is one that only a tablet logs.
    """

    def __new__(cls, start: int, header_bytes: int) -> Summary: ...
    @property
    def operations(self) -> list[Span]: ...
    @property
    def commits(self) -> list[Span]: ...
    @property
    def alterations(self) -> list[int]: ...
    @property
    def end(self) -> int: ...
    @property
    def entries(self) -> int: ...
    @property
    def has_rows(self) -> bool: ...
    def add(self, chunk: BatchChunk, until: int) -> bool:
        """Returns False at a batch that is malformed, skips an index, or does not begin before offset `until`."""

def select_entries(batch: bytes, term: int, first: int, last: int, last_commit: int) -> bytes:
    """Return a batch of these operations, of any term if `term` is negative, and of the COMMITs up to `last_commit`."""
