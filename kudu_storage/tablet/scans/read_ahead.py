"""Scans several stores on background threads, through bounded queues, either in any order or in source order.

- A thread reads and decodes without the GIL, and takes it for a few microseconds between batches.
- A queue holds a fixed number of groups of blocks, each bounded in size except for its last block. A producer waits for
  the consumer. Blocks are grouped because a thread switch costs more than decoding a small block.
- The first error reaches the consumer and ends the scan. When the consumer stops for any reason, the threads end at
  their next block and are joined.

May not touch: stores, files. It is given iterators.
"""
import _thread
from collections import deque
from collections.abc import Callable, Iterator, Sequence

from kudu_storage._native.base import StepCondition
from kudu_storage._native.rows import ColumnBlock
from kudu_storage.common.background.threads import Thread

Source = Callable[[], Iterator[ColumnBlock]]
ROOM_GROUPS = 3         # for each thread: one being taken, one ready, one that is put
GROUP_BLOCKS = 16
GROUP_BYTES = 1 << 20


class BlockQueue:
    """A queue of blocks from several threads to one consumer, with a capacity of `room` groups."""

    def __init__(self, room: int, producers: int) -> None:
        self._changed = StepCondition()
        self._groups: deque[list[ColumnBlock]] = deque()        # these under `_changed`
        self._room = room
        self._producers = producers
        self._error: BaseException | None = None
        self._closed = False
        self._taken: deque[ColumnBlock] = deque()               # the taker's own

    def fill(self, sources: Iterator[Source]) -> None:
        """Run one producer, which queues all blocks of these sources."""
        group: list[ColumnBlock] = []
        size = 0
        try:
            for source in sources:
                for block in source():
                    group.append(block)
                    size += block.cell_bytes
                    if size >= GROUP_BYTES or len(group) >= GROUP_BLOCKS:
                        if not self._put(group):
                            return
                        group, size = [], 0
            self._put(group)
        except BaseException as error:      # take() raises it again.
            self._fail(error)
        finally:
            self._end()

    def _put(self, group: list[ColumnBlock]) -> bool:
        """Queue a group of blocks, waiting for room. Returns False if the consumer has closed the queue."""
        with self._changed:
            while len(self._groups) >= self._room and not self._closed:
                self._changed.wait()
            if group and not self._closed:
                self._groups.append(group)
                self._changed.notify_all()
            return not self._closed

    def _fail(self, error: BaseException) -> None:
        with self._changed:
            if self._error is None and not self._closed:
                self._error = error

    def _end(self) -> None:
        with self._changed:
            self._producers -= 1
            self._changed.notify_all()

    def take(self) -> ColumnBlock | None:
        """Return the next block, or None at the end. Raises any error of a producer."""
        if not self._taken:
            with self._changed:
                while not self._groups and self._producers and self._error is None:
                    self._changed.wait()
                if self._error is not None:
                    raise self._error
                if len(self._groups) >= self._room:
                    self._changed.notify_all()
                for group in self._groups:
                    self._taken.extend(group)
                self._groups.clear()
        return self._taken.popleft() if self._taken else None

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._error = None      # Its traceback refers to this queue, and the cycle would keep the scan's rowsets.
            self._groups.clear()
            self._changed.notify_all()


class _WorkQueue:
    """Hands out items to several threads, each item once."""

    def __init__(self, sources: Sequence[Source]) -> None:
        self._lock = _thread.RLock()
        self._sources = iter(sources)

    def __iter__(self) -> Iterator[Source]:
        return self

    def __next__(self) -> Source:
        with self._lock:
            return next(self._sources)


def _start(workers: list[Thread], work: Callable[[], None], count: int) -> None:
    """Add each thread to `workers` as it starts, so that the caller can join it if a later one fails to start."""
    for _ in range(count):
        thread = Thread(work, "kudu-storage scan")
        thread.start()
        workers.append(thread)


def in_any_order(sources: Sequence[Source], threads: int) -> Iterator[ColumnBlock]:
    """Yield all blocks as they arrive."""
    count = min(threads, len(sources))
    if count <= 1:
        for source in sources:
            yield from source()
        return
    channel = BlockQueue(count * ROOM_GROUPS, count)
    turns = _WorkQueue(sources)
    workers: list[Thread] = []
    try:
        _start(workers, lambda: channel.fill(turns), count)
        while (block := channel.take()) is not None:
            yield block
    finally:
        channel.close()
        for worker in workers:
            worker.join()


class ReadAhead:
    """Prefetches sources on background threads, earlier sources first, keeping the order within each.

    The consumer itself reads a source that no thread has reached yet, so no thread waits for another.
    """

    def __init__(self, sources: Sequence[Source], threads: int) -> None:
        self._sources = sources
        self._threads = min(threads, len(sources))
        self._lock = _thread.RLock()
        self._next = 0                                          # under the lock: the next source that no thread has
        self._channels: dict[int, BlockQueue | None] = {}          # under it: those begun; None: by the taker
        self._closed = False
        self._workers: list[Thread] = []

    def iterators(self) -> list[Iterator[ColumnBlock]]:
        return [self._blocks(number) for number in range(len(self._sources))]

    def start(self) -> None:
        if self._threads > 1:
            _start(self._workers, self._work, self._threads)

    def _work(self) -> None:
        while (turn := self._claim()) is not None:
            number, channel = turn
            channel.fill(iter((self._sources[number],)))

    def _claim(self) -> tuple[int, BlockQueue] | None:
        with self._lock:
            while self._next in self._channels:
                self._next += 1
            if self._closed or self._next == len(self._sources):
                return None
            channel = self._channels[self._next] = BlockQueue(ROOM_GROUPS, 1)
            return self._next, channel

    def _blocks(self, number: int) -> Iterator[ColumnBlock]:
        with self._lock:
            channel = self._channels.setdefault(number, None)
        if channel is None:
            yield from self._sources[number]()
            return
        while (block := channel.take()) is not None:
            yield block

    def close(self) -> None:
        with self._lock:
            self._closed = True
            channels = list(self._channels.values())
        for channel in channels:
            if channel is not None:
                channel.close()
        for worker in self._workers:
            worker.join()


def in_order(sources: Sequence[Source], threads: int) -> Iterator[ColumnBlock]:
    """Yield all blocks of the first source, then those of the next."""
    ahead = ReadAhead(sources, threads)
    try:
        ahead.start()
        for blocks in ahead.iterators():
            yield from blocks
    finally:
        ahead.close()
