"""One pass over a scan's rows, which tracks its position.

- Each block is returned once, in order, or else the pass is marked broken and says so. No rows are silently skipped
  after an error or a signal handler's exception.
- `last_row` is the last row that the caller received. Rows that were only peeked at do not count.

Not thread-safe.
"""
import operator
import threading
from collections import deque
from collections.abc import Iterator
from typing import Any

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.errors import InvalidArgument, KuduStorageError


class ScanReading:
    """One pass over `blocks`, none of which is empty."""

    def __init__(self, blocks: Iterator[ColumnBlock]) -> None:
        self._blocks = blocks
        self._ahead: deque[ColumnBlock] = deque()               # fetched, not handed out
        self._block: ColumnBlock | None = None                  # the last one handed out
        self._rows: Iterator[tuple[Any, ...]] | None = None     # of `_block`, where they go out one by one
        self._before = 0                                        # rows of the blocks before it
        self._at_end = False
        self._fetching = False
        self._error: KuduStorageError | None = None
        self._claimed = False
        self.looped_by: int | None = None       # the thread whose loop over rows or batches last took some
        self._stopped_by: int | None = None

    @property
    def over(self) -> bool:
        """Whether nothing is left for another reader."""
        return self._claimed or (self._at_end and not self._ahead)

    def claim(self) -> ScanReading:
        """Give the remaining rows to the caller exclusively."""
        self._claimed = True
        return self

    def stop_loop(self) -> None:
        """Let the calling thread's loop end without an error, if it is the one that last took rows."""
        if self.looped_by == threading.get_ident():
            self._stopped_by = self.looped_by

    @property
    def is_loop_stopped(self) -> bool:
        """Whether the calling thread has stopped its loop."""
        return self._stopped_by == threading.get_ident()

    def has_more(self) -> bool:
        """Whether take() has any rows."""
        return operator.length_hint(self._rows) > 0 or self.peek() is not None

    def peek(self) -> ColumnBlock | None:
        """Return the next block without consuming it, or None at the end."""
        return self._ahead[0] if self._ahead or self._fetch() else None

    def take(self) -> ColumnBlock | None:
        """Consume and return the next block, or None at the end. It starts with any rows that tuples() left in its
        block.
        """
        if self._block is not None and self._rows is not None and operator.length_hint(self._rows):
            rest = ColumnBlock.from_tuples(self._block.schema, list(self._rows))
            self._before += len(self._block) - len(rest)
            self._block, self._rows = rest, None
            return rest
        return self._hand_out() if self._ahead or self._fetch() else None

    def tuples(self) -> Iterator[tuple[Any, ...]]:
        """Yield the remaining rows one by one."""
        while not self.is_loop_stopped and (block := self.peek()) is not None:
            rows = iter(block.to_tuples())
            self._hand_out()
            self._rows, self.looped_by = rows, threading.get_ident()
            yield from rows

    def peek_all(self) -> list[ColumnBlock]:
        """Return all remaining blocks, without consuming them until take_all()."""
        while self._fetch():
            pass
        return list(self._ahead)

    def take_all(self) -> None:
        """Mark the blocks of peek_all() as consumed."""
        while self._ahead:
            self._hand_out()

    def _hand_out(self) -> ColumnBlock:
        if self._block is not None:
            self._before += len(self._block)
        self._block, self._rows = self._ahead.popleft(), None
        return self._block

    def _fetch(self) -> bool:
        """Fetch one more block. Returns False at the end of the scan."""
        if self._at_end:
            return False
        if self._error is not None:
            raise self._error
        if self._fetching:
            raise InvalidArgument("the scan was interrupted, and the rows that it had fetched are lost",
                                  advice="resume(), or a new scanner()")
        self._fetching = True           # and stays so when an exception of another kind comes in between
        try:
            block = next(self._blocks, None)
        except KuduStorageError as error:
            self._error = error
            raise
        if block is None:
            self._at_end = True
        else:
            self._ahead.append(block)
        self._fetching = False
        return block is not None

    # -- how far it came -----------------------------------------------------------------------------------------------
    @property
    def last_row(self) -> tuple[ColumnBlock, int] | None:
        """The block and row index of the last row returned, or None if there was none."""
        if self._block is None:
            return None
        left = 0 if self._rows is None else operator.length_hint(self._rows)
        return self._block, len(self._block) - left - 1

    @property
    def count(self) -> int:
        """The number of rows returned."""
        last = self.last_row
        return 0 if last is None else self._before + last[1] + 1

    def stopped(self) -> ScanReading:
        """Return a copy at the same position that does not hold the stores."""
        place = ScanReading(iter(()))
        place._block, place._rows, place._before = self._block, self._rows, self._before
        place._stopped_by = self._stopped_by
        return place
