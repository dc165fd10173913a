"""The change streams of the synchronous and the asyncio client. cluster/change_feed.py does their work."""
import asyncio
from typing import Self

from kudu_storage._native.base import finalizer
from kudu_storage.client.blocking_client import BlockingOpenTable
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.change_feed import ChangeFeed
from kudu_storage.client.keep_alive_thread import keep_alive_thread_of
from kudu_storage.client.open_table import ConnectedTable
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.pacer import Pacer
from kudu_storage.common.times import Duration
from kudu_storage.table.changes.events import Event
from kudu_storage.table.changes.iterator import ChangeStream, positive_seconds
from kudu_storage.table.changes.rounds import Rounds

_closing: set[asyncio.Task[None]] = set()


def _feed_of(table: ConnectedTable, since: str | None, follow: bool, timeout: Duration,
             poll_interval: Duration) -> ChangeFeed:
    cluster, info = table.client.cluster, table.info
    rounds = Rounds(info.id, info.name, since, follow=follow, now=lambda: cluster.latest_timestamp + 1)
    return ChangeFeed(cluster, info, rounds, timeout_s=positive_seconds(timeout, "timeout"),
                      poll_interval_s=positive_seconds(poll_interval, "poll_interval"))


class TableChangeStream(ChangeStream):
    """The change stream of the synchronous client."""

    def __init__(self, table: BlockingOpenTable, since: str | None, follow: bool, timeout: Duration,
                 poll_interval: Duration) -> None:
        self._client = table.client
        self._feed = _feed_of(table, since, follow, timeout, poll_interval)
        super().__init__(self._feed.rounds)

    def _step(self) -> None:
        if self._feed.cluster is not self._client.cluster:
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE,
                "this change stream was opened before a fork, and belongs to the parent process",
                advice="changes(since=...) with its last checkpoint, in the process that reads it")
        try:
            self._client.run(self._step_and_send())
        finally:
            keep_alive_thread_of(self._client).update(self._feed, self)

    async def _step_and_send(self) -> None:
        await self._feed.step()
        await asyncio.sleep(0)      # send the read-ahead requests before the loop stops

    def _release(self) -> None:
        if not self._client.is_shut_down and self._feed.cluster is self._client.cluster:
            self._client.run(self._feed.close())
            keep_alive_thread_of(self._client).update(self._feed, self)


def refusing_replaced_tablets(stream: ChangeStream) -> ChangeStream:
    """Make a table's new stream raise HistoryDiverged for a replaced tablet, instead of dropping its range."""
    assert isinstance(stream, TableChangeStream)
    stream._feed.refuses_replaced = True
    return stream


class AsyncChangeStream:
    """The events of a table, for `async for`. Use it with `async with`, or call aclose().

    An error or a cancellation loses no event: the next call continues.
    """

    def __init__(self, table: ConnectedTable, since: str | None, follow: bool, timeout: Duration,
                 poll_interval: Duration) -> None:
        self._is_closed = True      # for __del__, should an argument be invalid
        self._client, self._loop = table.client, asyncio.get_running_loop()
        self._feed = _feed_of(table, since, follow, timeout, poll_interval)
        self._turn = asyncio.Lock()         # held during a step
        self._pacer = Pacer()
        self._is_closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        rounds = self._feed.rounds
        if self._pacer.is_due():
            await self._pacer.pause()
        async with self._turn:
            while not (rounds.events or rounds.has_ended or self._is_closed):
                _ = self._client.cluster        # raises for a closed client, and on another event loop
                await self._feed.step()
        if self._is_closed or not rounds.events:
            raise StopAsyncIteration
        return rounds.events.popleft()

    async def aclose(self) -> None:
        """End the stream. A task that waits for the next event then leaves its loop."""
        self._is_closed = True
        async with self._turn:
            await self._feed.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    @finalizer
    def __del__(self) -> None:
        if not self._is_closed and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(_close, self._feed)


def _close(feed: ChangeFeed) -> None:
    closing = start_task(feed.close(), name="close a change stream")
    _closing.add(closing)       # a loop holds its tasks weakly
    closing.add_done_callback(_closing.discard)
