"""Tells whether a tablet still has the operations that a reader has seen (docs/decisions/0023).

A tablet loses committed operations when its files are replaced by an older copy, or when an unsafe configuration change
makes a lagging replica the leader. Either begins a new term, which uses the lost indexes again with later timestamps.

- No operation up to an AppliedPoint's index is later than its timestamp. So a term that starts at or below that index,
  but at a later time, proves that the point belongs to another history. A start that is missing here can hide a loss,
  but never suggests one.
- Term starts are read from the log when they are needed, so applying operations costs nothing more. Each superblock
  stores them, so they outlast log GC and travel with a tablet copy.

Thread-safe without a lock: two threads may read the same starts. May not touch: the log, except through OperationLog.
"""
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final, NamedTuple, Protocol

from kudu_storage.common.opid import AppliedPoint, OpId

TERM_STARTS_MAX: Final = 1000       # about 20 KB of a superblock


class TermStart(NamedTuple):
    """The first operation of a term, or the first that the log still had."""

    term: int
    op_index: int
    timestamp: int


class OperationLog(Protocol):
    """The part of a Log that is read here."""

    @property
    def first_index(self) -> int: ...

    @property
    def last(self) -> OpId: ...

    def read(self, from_index: int | None = None, max_bytes: int | str | None = None) -> Iterator[Any]: ...


class Lineage:
    """The term starts of one replica, beginning with those that its superblock has `stored`."""

    def __init__(self, stored: Iterable[TermStart], log: OperationLog) -> None:
        self._log = log
        # One reference: the starts in order, and the index up to which the log has been read.
        self._known = tuple(stored), 0

    @property
    def starts(self) -> tuple[TermStart, ...]:
        return self._known[0]

    def is_read_up_to(self, index: int) -> bool:
        """Return whether read_up_to() has nothing to do. Does not block."""
        starts, read_index = self._known
        return index <= read_index or (bool(starts) and starts[-1].term >= self._log.last.term)

    def read_up_to(self, index: int) -> None:
        """Find the term starts up to a committed operation. Blocks, and raises the errors of Log.read()."""
        if self.is_read_up_to(index):
            return
        starts, read_index = self._known
        term = starts[-1].term if starts else -1
        indexes = range(max(read_index + 1, self._log.first_index), min(index, self._log.last.index) + 1)
        last_term = self._at(indexes[-1]).term if indexes else term
        while term < last_term:
            if (start := self._at(indexes[0])).term <= term:
                indexes = indexes[bisect_right(indexes, term, key=lambda one: self._at(one).term):]
                start = self._at(indexes[0])
            starts, term = (*starts, start)[-TERM_STARTS_MAX:], start.term
        if index > self._known[1]:
            self._known = starts, index

    def contradicts(self, point: AppliedPoint) -> bool:
        """Return whether the operations up to the point are other ones here. Call read_up_to() first."""
        return self.term_start_time(point.op_index) > point.timestamp

    def term_start_time(self, index: int) -> int:
        """Return the timestamp at which an operation's term started, or 0 if that is unknown."""
        starts = self.starts
        count = bisect_right(starts, index, key=lambda start: start.op_index)
        return starts[count - 1].timestamp if count else 0

    def _at(self, index: int) -> TermStart:
        [entry] = islice(self._log.read(index, 1), 1)
        return TermStart(entry.term, index, entry.timestamp)
