"""The options and resources that all replicated tablets of one server share."""
import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from consensus.member._native import LoopClock, SystemRandom
from consensus.raft.timing import TABLET_TIMING, Timing
from consensus.transport import Endpoint
from kudu_servers.tablet_replica.coalesced_heartbeats import Heartbeats
from kudu_servers.tablet_replica.memory_gate import MemoryGate
from kudu_servers.tablet_replica.slow_log import SyncLatency
from kudu_storage._native.base import HybridClock
from kudu_storage._native.wal import LogCaches
from kudu_storage.common.background.loop_pool import LoopPool
from kudu_storage.common.limits import MIB, RPC_FRAME_BYTES_MAX
from kudu_storage.fs import Disk
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.tablet.replica.replicated import MeteredBlockCache
from kudu_storage.tablet.scheduler import Scheduler
from kudu_storage.tablet.stores.history import HISTORY_SECONDS_DEFAULT
from kudu_storage.tablet.stores.limits import RowLimits


@dataclass(frozen=True, slots=True)
class TabletOptions:
    """Limits and timing of a server's replicated tablets. The defaults are Kudu's.

    Args:
        log: durability, segment_size, compression, cache_size and the archive, as Log.open() takes them. Durability
            is "os" unless it says otherwise.
        history_seconds: how long versions of rows are kept, in tables without a setting of their own.
        limits: size limits of rows. All servers need the same, or their replicas would reject different rows.
        retained_segments_max: the most log segments that are retained for lagging peers.
        maintenance: whether the scheduler runs flushes, compactions and GC.
        log_cache_bytes: the limit of all log caches together.
        frame_bytes_max: the largest RPC that the server accepts, which bounds a write and its response.
        injected_log_latency: for tests, the time that each sync of a log seems to take.
    """

    log: Mapping[str, Any] = field(default_factory=dict, repr=False)     # The archive's URL may have a secret.
    timing: Timing = TABLET_TIMING
    history_seconds: int = HISTORY_SECONDS_DEFAULT
    limits: RowLimits = field(default_factory=RowLimits)
    retained_segments_max: int = 80
    maintenance: bool = True
    log_cache_bytes: int = 1024 * MIB
    frame_bytes_max: int = RPC_FRAME_BYTES_MAX
    injected_log_latency: SyncLatency | None = None


class Shared:
    """One for each server, created in its event loop: directories, sockets, clock, block cache, scheduler, apply pool.
    """

    def __init__(self, roots: ServerRoots, endpoint: Endpoint, clock: HybridClock, scheduler: Scheduler, *,
                 cache_bytes: int, options: TabletOptions, disk: Disk | None = None,
                 memory: MemoryGate | None = None) -> None:
        self.loop = asyncio.get_running_loop()
        self.roots = roots
        self.endpoint = endpoint
        self.heartbeats = Heartbeats(endpoint.service, endpoint.peers)      # The server serves their RPCs.
        self.clock = clock
        self.scheduler = scheduler
        self.memory = memory or MemoryGate(scheduler)
        self.options = options
        self.option_watchers: set[Callable[[], None]] = set()       # one for each running replica
        self.space_shortage: str | None = None      # which disk is down to its reserve; leaders refuse writes meanwhile
        self.disk = disk
        self.cache = MeteredBlockCache(cache_bytes)
        self.log_caches = LogCaches(options.log_cache_bytes)
        self.member_clock = LoopClock(self.loop, clock)
        self.random = SystemRandom()
        self.pool = LoopPool(self.loop, "apply")
        # Schema changes wait for compactions: in the same threads they would hold up the writes of other tablets.
        self.slow_pool = LoopPool(self.loop, "alter")

    @property
    def frame_bytes_max(self) -> int:
        """The size limit of a write and its response. It never exceeds the default, which peers and clients may have.
        """
        return min(self.options.frame_bytes_max, self.endpoint.peers.options.frame_bytes_max, RPC_FRAME_BYTES_MAX)

    def set_options(self, options: TabletOptions) -> None:
        """Change the options. Running replicas adopt all except those of their logs and the row limits."""
        if options != self.options:
            self.options = options
            for watcher in list(self.option_watchers):
                watcher()

    def close(self) -> None:
        """Stop the apply pools. Call this after all tablets are closed."""
        self.pool.close()
        self.slow_pool.close()
