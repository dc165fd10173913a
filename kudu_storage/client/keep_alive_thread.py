"""A background thread that keeps a synchronous client's open scanners alive while their readers are busy.

The client's event loop runs only during calls, so the timers of cluster/keep_alive.py would not fire between two of
them. The thread runs the loop for a moment at short intervals, and closes the scans whose readers were dropped. It
exists only while a scan has scanners on servers.
"""
import asyncio
import threading
import weakref
from contextlib import suppress
from typing import Final, Protocol

from kudu_storage.client.blocking_client import BlockingClient
from kudu_storage.client.cluster.keep_alive import KEEP_ALIVE_INTERVAL_S
from kudu_storage.errors import KuduStorageError
lazy from kudu_storage.client.cluster.cluster import Cluster

_PERIOD_S: Final = KEEP_ALIVE_INTERVAL_S / 2
_RUN_S: Final = 0.002


class Scan(Protocol):
    """A table scan, or the scans of a change stream."""

    @property
    def holds_scanners(self) -> bool: ...

    async def close(self) -> None: ...


class KeepAliveThread:
    """One client's keep-alive thread. Thread-safe. It keeps neither the client nor a reader from being collected."""

    def __init__(self, client: BlockingClient) -> None:
        self._client = weakref.ref(client)
        self._lock = threading.RLock()
        self._readers: dict[Scan, weakref.ref[object]] = {}
        self._stop: threading.Event | None = None       # of the running thread

    def update(self, scan: Scan, reader: object) -> None:
        """Start or stop keeping the scan alive, depending on whether servers hold scanners for it."""
        with self._lock:
            if not scan.holds_scanners:
                self._forget(scan)
                return
            self._readers[scan] = weakref.ref(reader)
            if self._stop is None:
                stop = threading.Event()
                with suppress(RuntimeError):            # no thread can be started now; the next batch tries again
                    threading.Thread(target=self._run, args=(stop,), name="kudu scan keep-alive", daemon=True).start()
                    self._stop = stop

    def _forget(self, scan: Scan) -> None:
        with self._lock:
            self._readers.pop(scan, None)
            if not self._readers and self._stop is not None:
                self._stop.set()
                self._stop = None

    def _run(self, stop: threading.Event) -> None:
        while not stop.wait(_PERIOD_S):
            self._look_after_scans()

    def _look_after_scans(self) -> None:
        client = self._client()
        with self._lock:
            readers = self._readers.copy()
        abandoned = [scan for scan, reader in readers.items() if reader() is None]
        if client is not None and any(scan.holds_scanners for scan in readers):
            # These are raised when the client's loop is closed meanwhile.
            with suppress(asyncio.CancelledError, RuntimeError, KuduStorageError):
                client.run(_run_timers_and_close(abandoned))
        for scan in readers:
            with self._lock:
                if scan in abandoned or not scan.holds_scanners:
                    self._forget(scan)


async def _run_timers_and_close(abandoned: list[Scan]) -> None:
    await asyncio.gather(asyncio.sleep(_RUN_S), *(scan.close() for scan in abandoned))


# The child of a fork has a new Cluster, and so gets a thread of its own.
_threads: weakref.WeakKeyDictionary[Cluster, KeepAliveThread] = weakref.WeakKeyDictionary()


def keep_alive_thread_of(client: BlockingClient) -> KeepAliveThread:
    cluster = client.cluster
    return _threads.get(cluster) or _threads.setdefault(cluster, KeepAliveThread(client))
