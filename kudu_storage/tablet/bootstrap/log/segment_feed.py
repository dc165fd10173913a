"""The reader thread of a replay, which scans segments a few chunks ahead of the thread that applies them.

While it is ahead, it also maps the memory for the rows, which would be a quarter of the other thread's work. With wide
rows, decompression makes this thread the slower one, and then it leaves that to the other.
"""
import queue
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from kudu_storage._native.base import drop_spare_chunks, make_spare_chunks
from kudu_storage._native.wal import BatchChunk, SegmentScanner
from kudu_storage.common.process.unpatched import original
from kudu_storage.errors import DiskError
from kudu_storage.wal.reader import Segment

QUEUE_CHUNKS = 3
_SMALL_LOG_CHUNKS = 4       # the rows of so short a log need no memory ahead


@dataclass(slots=True)
class ScannedSegment:
    """Marks that a segment was read as far as possible. `error` is set if a disk error prevented reading the rest."""

    number: int
    scanner: SegmentScanner
    seconds: float
    error: DiskError | None = None


Item = tuple[int, BatchChunk, int] | ScannedSegment


class SegmentFeed:
    """Scans segments in order. items() yields (number, chunk, end offset), and a ScannedSegment after each segment."""

    def __init__(self, segments: list[Segment]) -> None:
        self._thread = threading.Thread(target=self._run, name="kudu-storage-replay-reader", daemon=True)
        self._segments = segments
        self._given_up = threading.Event()
        # gevent may have patched queues and not threads. Python's own queue suits both kinds of thread.
        self._queue: queue.Queue[Item | BaseException | None] = original(queue, "Queue")(QUEUE_CHUNKS)
        self._chunk_count = 0

    def start(self) -> None:
        self._thread.start()

    def _run(self) -> None:
        try:
            for number, segment in enumerate(self._segments):
                with segment.readable() as opened:
                    if not self._scan(number, opened):
                        return
            self._put(None)
        except BaseException as error:  # handed to the thread that replays, which raises it
            self._put(error)

    def _scan(self, number: int, segment: Segment) -> bool:
        """Queue a segment's items. Returns False if the feed was closed."""
        started, scanner, refused = time.perf_counter(), segment.scanner(), None
        try:
            while (chunk := scanner.next_chunk()) is not None:
                if not self._put((number, chunk, scanner.offset)):
                    return False
                self._chunk_count += 1
                if self._chunk_count > _SMALL_LOG_CHUNKS and self._queue.full():
                    make_spare_chunks()
        except DiskError as error:      # what was read is good all the same, and so may the next segments be
            refused = error
        return self._put(ScannedSegment(number, scanner, time.perf_counter() - started, refused))

    def _put(self, item: Any) -> bool:
        while not self._given_up.is_set():
            try:
                self._queue.put(item, timeout=0.1)
                return True
            except queue.Full:
                continue
        return False

    def items(self) -> Iterator[Item]:
        """Yield what was read, in order. Raises any error of the reader thread."""
        while (item := self._queue.get()) is not None:
            if isinstance(item, BaseException):
                raise item
            yield item

    def close(self) -> None:
        """Stop reading. It must always be called."""
        self._given_up.set()
        if self._thread.is_alive():
            self._thread.join()
        drop_spare_chunks()
