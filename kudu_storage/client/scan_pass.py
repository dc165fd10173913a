"""One pass over the rows of a scan, for the synchronous client.

- Each row is returned once, whether callers take rows or batches, and however many threads share the pass.
- A pass that was closed before its end raises an error, so it cannot be mistaken for a complete one. Only for a thread
  that has stopped the pass itself does it end quietly.
"""
import asyncio
import threading
from collections import deque
from collections.abc import Iterator
from operator import length_hint
from typing import Any, Final

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.blocking_client import BlockingClient
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.table_scan import TableScan
from kudu_storage.client.keep_alive_thread import keep_alive_thread_of
from kudu_storage.errors import ClusterError

# After a batch that takes little time to use, a reader of all rows waits so long for the other tablets' responses. A
# short scan then ends in one run of the event loop, and starts no keep-alive thread.
_GATHER_S: Final = 0.02
_SMALL_BATCH_ROWS: Final = 16_384


class ScanPass:
    """A scan in progress. Its scanners stay alive while it is referenced, and are closed soon after it is dropped.

    With `gathers`, the first batch may be delayed a little, so that a short scan receives all of them at once.
    """

    def __init__(self, client: BlockingClient, scan: TableScan, *, gathers: bool = False) -> None:
        self._gathers = gathers
        self.scan = scan
        self._client = client
        self._keep_alive_thread = keep_alive_thread_of(client)
        self._lock = threading.RLock()
        self._fetched: deque[ColumnBlock] = deque()
        self._rows: Iterator[tuple[Any, ...]] = iter(())        # the rest of the batch that rows() is handing out
        self._columns = scan.spec.columns                       # of those rows
        self._is_closed = False
        self.stopped_by: int | None = None      # the thread that has taken all the rows it wants

    def open(self, *, is_read_whole: bool = False) -> None:
        """Open the first scanner on a server. With `is_read_whole`, a scan of one response also ends in that step."""
        try:
            self._client.run(self._open_and_receive() if is_read_whole else self.scan.open())
        finally:
            self._keep_alive_thread.update(self.scan, self)

    def keep_alive(self) -> None:
        self._require_same_process()
        self._client.run(self.scan.keep_alive())

    def close(self) -> None:
        """May be called while another thread waits for rows."""
        if not self.scan.has_ended:
            self._is_closed = True
            if not self._client.is_shut_down and self.scan.cluster is self._client.cluster:
                self._client.run(self.scan.close())
                self._keep_alive_thread.update(self.scan, self)

    @property
    def unread_count(self) -> int:
        """The number of rows that rows() has left of the last batch."""
        return length_hint(self._rows)

    def has_more(self) -> bool:
        with self._lock:
            return self._fetch() if self._is_closed or not length_hint(self._rows) else True

    def take(self, *, may_pause: bool = True) -> ColumnBlock | None:
        """The next batch, or None at the end. Pass may_pause=False when the next call follows at once."""
        with self._lock:
            if not self._is_closed and (rest := list(self._rows)):
                return ColumnBlock.from_tuples(self._columns, rest)
            return self.scan.hand_out(self._fetched.popleft()) if self._fetch(may_pause) else None

    def blocks(self, *, may_pause: bool = True) -> Iterator[ColumnBlock]:
        while (block := self.take(may_pause=may_pause)) is not None:
            yield block

    def rows(self) -> Iterator[tuple[Any, ...]]:
        """The remaining rows. Those that the caller does not take stay for the next one."""
        while True:
            with self._lock:
                if not self.has_more():
                    return
                if not length_hint(self._rows):
                    block = self.scan.hand_out(self._fetched[0])
                    self._rows, self._columns = iter(block.to_tuples()), block.schema
                    self._fetched.popleft()
                rows = self._rows
            yield from rows

    def _fetch(self, may_pause: bool = True) -> bool:
        """Make sure that a batch is waiting. Returns False at the end."""
        if not self._is_closed and not self._fetched and not self.scan.has_ended:
            self._require_same_process()
            try:
                self._client.run(self._receive())
            except BaseException:
                may_pause = True
                raise
            finally:
                if may_pause or self.scan.has_ended:
                    self._keep_alive_thread.update(self.scan, self)
        if self._is_closed:
            if self.stopped_by == threading.get_ident():
                return False
            raise scanner_closed()
        return bool(self._fetched)

    async def _open_and_receive(self) -> None:
        await self.scan.open()
        await self._receive_rest()

    async def _receive_rest(self) -> None:
        while self.scan.has_all_responses and (block := await self.scan.next_batch()) is not None:
            self._fetched.append(block)

    async def _receive(self) -> None:
        """Store the batch before returning, so that it is not lost if Ctrl-C interrupts the caller."""
        if (block := await self.scan.next_batch()) is not None:
            self._fetched.append(block)
            gathers, self._gathers = self._gathers, False
            if gathers and len(block) <= _SMALL_BATCH_ROWS:
                await self.scan.wait_for_last_responses(_GATHER_S)
                await self._receive_rest()
            if not self.scan.has_ended:
                await asyncio.sleep(0)      # send the read-ahead request before the loop stops

    def _require_same_process(self) -> None:
        if self.scan.cluster is not self._client.cluster:
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, "this scanner was opened before a fork, and belongs to the parent process",
                advice="open a scanner in the process that reads it; scan tokens share a scan among processes")


def scanner_closed() -> ClusterError:
    return statuses.cluster_error(statuses.ILLEGAL_STATE, "the scanner is closed",
                                  advice="open() it again, which starts from the first row")
