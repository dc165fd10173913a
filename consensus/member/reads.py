"""Linearizable reads by read index: readers wait for a majority's confirmation, then for the state machine. Opens
nothing.

    ask -> joined (one barrier per loop iteration) -> ReadBarrier -> ReadReady(index) -> applied to index -> done
                ^                                            |
                +---- unready: nothing of this term is committed yet; retried after the next commit
"""
from asyncio import AbstractEventLoop, Future
from bisect import insort
from collections.abc import Callable
from typing import Any

from consensus.raft.inputs import ReadBarrier
from kudu_storage.errors import KuduStorageError


class ReadGroup(list["Future[int]"]):
    """Reads that share a barrier. The group is that barrier's token."""


class Reads:
    """The pending reads of one replica."""

    def __init__(self, loop: AbstractEventLoop, feed: Callable[[ReadBarrier], None]) -> None:
        self._loop = loop
        self._feed = feed
        self._joining = ReadGroup()
        self._asked: list[ReadGroup] = []
        self.unready: list[ReadGroup] = []
        self.unapplied: list[tuple[int, ReadGroup]] = []    # they wait for the state machine, by index

    def ask(self) -> Future[int]:
        """Begin a read. Reads of one loop iteration share a barrier, which starts after all of them."""
        future: Future[int] = self._loop.create_future()
        if not self._joining:
            self._loop.call_soon(self._start)
        self._joining.append(future)
        return future

    def _start(self) -> None:
        group, self._joining = self._joining, ReadGroup()
        if group:
            self._ask_core(group)

    def _ask_core(self, group: ReadGroup) -> None:
        self._asked.append(group)
        self._feed(ReadBarrier(group))

    def ready(self, group: ReadGroup, index: int, applied: int) -> None:
        self._forget(group)
        if index <= applied:
            _complete(group, index)
        else:
            insort(self.unapplied, (index, group), key=lambda waiting: waiting[0])

    def until_applied(self, index: int) -> Future[int]:
        """Return a future that completes when `index`, which is not applied yet, has been applied."""
        group = ReadGroup([self._loop.create_future()])
        insort(self.unapplied, (index, group), key=lambda waiting: waiting[0])
        return group[0]

    def applied(self, index: int) -> None:
        waiting = self.unapplied
        while waiting and waiting[0][0] <= index:
            _complete(waiting[0][1], waiting[0][0])
            del waiting[0]

    def not_ready(self, group: Any) -> None:
        self._forget(group)
        self.unready.append(group)

    def retry(self) -> None:
        """Retry the unready reads after a commit."""
        groups, self.unready = self.unready, []
        for group in groups:
            self._loop.call_soon(self._ask_core, group)

    def failed(self, group: Any, error: KuduStorageError) -> None:
        self._forget(group)
        for future in group:
            if not future.done():
                future.set_exception(error)

    def fail_unready(self, error: KuduStorageError) -> None:
        """Fail the unready reads, because this replica no longer leads."""
        groups, self.unready = self.unready, []
        for group in groups:
            self.failed(group, error)

    def fail_all(self, error: KuduStorageError) -> None:
        groups = [self._joining, *self._asked, *self.unready, *[group for _, group in self.unapplied]]
        self._joining, self._asked, self.unready, self.unapplied = ReadGroup(), [], [], []
        for group in groups:
            self.failed(group, error)

    def _forget(self, group: ReadGroup) -> None:
        self._asked = [other for other in self._asked if other is not group]


def _complete(group: ReadGroup, index: int) -> None:
    for future in group:
        if not future.done():
            future.set_result(index)
