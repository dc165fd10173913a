"""Describes a segment as runs of intact batches, which may lie in different files, and holes between them. Read-only.

The segments here are closed, and opened again for each use, because an archive may have thousands.
"""
import contextlib
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from kudu_storage._native.base import crc32c
from kudu_storage._native.wal import SegmentScanner, Span, Summary
from kudu_storage.errors import Truncated
from kudu_storage.fs.files.encryption import content_offset
from kudu_storage.wal.reader import CODEC_NAMES, Segment
from kudu_storage.wal.segment_writers import SegmentWriter

UNLIMITED: Final = (1 << 63) - 1
_DIGEST_BYTES: Final = 16
_STEP_BYTES: Final = 1 << 16        # What one unreadable sector costs.


@dataclass(eq=False, slots=True)
class Run:
    """Consecutive intact batches of one file, from offset `start` on.

    Attributes:
        is_borrowed: Whether the file belongs to another copy of the log.
        is_found: Whether a search has found `start`, which may therefore be within a payload that holds log entries.
        last, last_commit: Operations and COMMITs with higher indexes are left out.
        void_until: The operations before this offset are left out.
    """

    file: Segment
    start: int
    summary: Summary
    is_borrowed: bool = False
    is_found: bool = False
    last: int = UNLIMITED
    last_commit: int = UNLIMITED
    void_until: int = 0

    def operations(self) -> list[Operations]:
        return [Operations(self, span, span.first, min(span.last, self.last)) for span in self.summary.operations
                if span.first <= self.last and span.start >= self.void_until]

    def commits(self) -> list[range]:
        return [range(span.first, min(span.last, self.last_commit) + 1) for span in self.summary.commits
                if span.first <= self.last_commit]

    @property
    def entries(self) -> int:
        return sum(map(len, self.operations())) + sum(map(len, self.commits()))

    @property
    def is_filtered(self) -> bool:
        return self.entries != self.summary.entries


@dataclass(frozen=True, slots=True)
class Operations:
    """The operations `first` to `last` of a span."""

    run: Run
    span: Span
    first: int
    last: int

    def __len__(self) -> int:
        return self.last - self.first + 1

    @property
    def term(self) -> int:
        return self.span.term

    def within(self, first: int, last: int) -> Operations:
        return Operations(self.run, self.span, max(first, self.first), min(last, self.last))

    def digests(self) -> bytearray:
        start = (self.first - self.span.first) * _DIGEST_BYTES
        return self.span.digests[start:start + len(self) * _DIGEST_BYTES]

    def timestamps(self) -> Sequence[int]:
        return memoryview(self.digests()).cast("Q")[::2]

    def alters_schema(self) -> bool:
        return any(self.first <= index <= self.last for index in self.run.summary.alterations)


@dataclass(eq=False, slots=True)
class Hole:
    """A place where entries may be lost, and the operations that go there. After a break comes another history."""

    is_break: bool = False
    fill: list[Operations] = field(default_factory=list)


@dataclass(eq=False, slots=True)
class Draft:
    """One segment of a log.

    Attributes:
        own: The log's own file, if any of it can be read.
        model: The file whose header the segment gets, if one is known.
        closed_as: A file whose footer follows the last run.
    """

    sequence: int
    items: list[Run | Hole]
    own: Segment | None = None
    model: Segment | None = None
    writer: SegmentWriter | None = None
    closed_as: Segment | None = None

    @property
    def runs(self) -> list[Run]:
        return [item for item in self.items if isinstance(item, Run)]

    @property
    def entries(self) -> int:
        return sum(item.entries if isinstance(item, Run) else sum(map(len, item.fill)) for item in self.items)

    def operations(self) -> list[Operations]:
        return [one for item in self.items for one in (item.operations() if isinstance(item, Run) else item.fill)]


def reopened(file: Segment) -> Segment:
    """Raises OSError."""
    return replace(file, fd=os.open(file.path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK))


def _scanner(file: Segment, start: int, end: int) -> SegmentScanner:
    return SegmentScanner(file.fd, first_offset=start, end_offset=end, file_size=end, codec=file.codec, v1=file.v1,
                          closed=True, cipher=file.cipher)


def scan(file: Segment, start: int, *, until: int = UNLIMITED, end: int = UNLIMITED) -> Run | None:
    """Read the intact batches from `start` on that begin before `until` and do not reach beyond `end`."""
    summary, end = Summary(start, file.entry_header_bytes), min(end, file.file_size)
    if start < end:
        with reopened(file) as opened, contextlib.suppress(OSError):        # An unreadable sector begins a hole.
            scanner = _scanner(opened, start, end)
            while (chunk := scanner.next_chunk(_STEP_BYTES)) is not None and summary.add(chunk, until):
                pass
    return Run(file, start, summary) if summary.end > start else None


def batches(file: Segment, start: int, end: int) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the content of each intact batch in a range."""
    with reopened(file) as opened:
        scanner = _scanner(opened, start, end)
        while (chunk := scanner.next_chunk()) is not None:
            yield from zip((offset for offset, _, _ in chunk.refs()), chunk, strict=True)


def next_entry(file: Segment, offset: int) -> int | None:
    """Return where the next entry may begin after a bad one at `offset`."""
    with reopened(file) as opened:
        start = offset + 1
        with contextlib.suppress(Truncated, OSError):
            header = opened.read(offset, file.entry_header_bytes)
            if crc32c(header[:-4]) == int.from_bytes(header[-4:], "little"):
                start = offset + len(header) + int.from_bytes(header[:4], "little")
        for at in range(start, file.file_size, _STEP_BYTES):
            with contextlib.suppress(OSError):
                return opened.find_entry(at)
    return None


def from_first_entry(file: Segment) -> Segment | None:
    """Find the codec and the first intact entry of a file whose header is lost."""
    at = content_offset(file.cipher)
    while (found := next_entry(file, at)) is not None:
        at = found
        for codec in CODEC_NAMES:
            if scan(guess := replace(file, codec=codec, first_offset=at), at, until=at + 1):
                return guess
    return None


def is_blank_from(file: Segment, offset: int) -> bool:
    """Return whether only preallocated space follows."""
    with reopened(file) as opened, contextlib.suppress(OSError):
        return not any(os.pread(opened.fd, _STEP_BYTES, at).strip(b"\0")
                       for at in range(offset, file.file_size, _STEP_BYTES))
    return False
