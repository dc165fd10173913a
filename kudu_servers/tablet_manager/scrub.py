"""The scrub of a server's replicas, which share one thread and one rate. Runs on the event loop."""
import asyncio
import errno
import weakref

from kudu_servers.tablet_manager.corruption import CorruptReplicas
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.errors import KuduStorageError
from kudu_storage.tablet.replica.replicated.losses import LOSSES
from kudu_storage.tablet.scrub.tablets import tablet_listing
from kudu_storage.wal.scrub.store_scrub import Scrubber, start_scrub
from kudu_storage.wal.scrub_options import ScrubOptions


class ServerScrub:
    """Raises OutOfMemory if its thread cannot be started."""

    def __init__(self, options: ScrubOptions, corrupt: CorruptReplicas) -> None:
        self._options, self._corrupt = options, corrupt
        self._loop = asyncio.get_running_loop()
        self._scrubber = Scrubber(options.bytes_per_s)
        self._scrubber.start()

    def add(self, tablet: ReplicatedTablet) -> None:
        """Scrub a replica until it is closed. Call it in an executor."""
        store, reference = tablet.store, weakref.ref(tablet)
        start_scrub(store.log._backend.writable(), self._options, tablet_listing(*store.holder.files),
                    lambda error: self._loop.call_soon_threadsafe(self._found, reference(), error), self._scrubber,
                    store.advise)

    def close(self) -> None:
        self._scrubber.close()

    def _found(self, tablet: ReplicatedTablet | None, error: KuduStorageError) -> None:
        is_lost = isinstance(error, LOSSES) or getattr(error, "errno", None) == errno.EIO
        if is_lost and tablet is not None:
            self._corrupt.add(tablet, f"the scrub has found a problem: {error}")
