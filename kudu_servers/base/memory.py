"""--memory_limit_hard_bytes: divides a server's memory among its parts, and keeps its process within it.

- The budget of unflushed rows is what everything else leaves of the limit, by the kernel's count. So any growth,
  whether or not it is accounted for, leads to flushes and then holds writes (tablet_replica/memory_gate.py).
- Rows keep a sixteenth of the limit, so that memory which no flush can free slows writes but never stops them.
- Freed memory is kept for reuse, because page faults cost. It is returned to the kernel when others need it. The pools
  of buffers are also emptied once a minute: a busy server refills them at once, and an idle one shrinks.
- The limit covers only unflushed rows and the block cache if the server runs inside another program, or if it is too
  low for a process.
- A flush needs memory before it frees any. Rows leave room for it, unless the margin suffices, as for few columns.
- Memory that is set aside for the block cache is no reason to refuse a scan. Once rows are down to their sixteenth, the
  cache stops growing, except for its first quarter.
Runs on one loop's thread, except for the methods that say otherwise.
"""
import asyncio
import contextlib
import logging
import time
from typing import Final

from kudu_servers.base.flags import Flags
from kudu_servers.base.process_memory import ProcessMemory
from kudu_servers.tablet_replica.memory_gate import MemoryGate
from kudu_storage._native.base import (
    drop_kept_buffers,
    drop_spare_chunks,
    kept_buffer_bytes,
    limit_kept_buffers,
    recycle_chunks,
    spare_chunk_bytes,
    trim_malloc,
)
from kudu_storage._native.wal import drop_kept_batches, kept_batch_bytes
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.limits import MIB
from kudu_storage.common.process.machine_memory import machine_bytes, physical_bytes
from kudu_storage.rpc.large_frames import LargeFrames
from kudu_storage.tablet.scheduler import Scheduler
from kudu_storage.tablet.scheduling.memory_budget import default_budget_bytes
lazy from kudu_servers.tablet_replica.shared import Shared

PROCESS_BYTES_MIN: Final = 128 * MIB    # an idle server has about half of it
_MACHINE_SHARE: Final = 0.8             # as in Kudu; the rest is for the kernel and its page cache
_MARGIN_SHARE: Final = 0.07             # for what grows faster than a flush frees memory
_MARGIN_BYTES_MIN: Final = 16 * MIB
_SLACK_BYTES_MAX: Final = 64 * MIB
_NO_LIMIT: Final = 1 << 62
_BUSY_INTERVAL_S: Final = 0.02
_IDLE_INTERVAL_S: Final = 1.0
_IDLE_AFTER_S: Final = 3.0              # without a change in size
_POOL_INTERVAL_S: Final = 60.0
_TRIM_INTERVAL_S: Final = 0.25
_TRIM_TIME_SHARE: Final = 0.005
_log = logging.getLogger(__name__)


class MemoryLimit:
    """The memory limit of one server. Implements memory_gate.Process.

    Attributes:
        limit_bytes: The limit of the process, or 0 if it has none.
        process: Set before start() if the process runs nothing but this server.
    """

    def __init__(self, flags: Flags, scheduler: Scheduler) -> None:
        self.gate = MemoryGate(scheduler)
        self.process: ProcessMemory | None = None
        self.limit_bytes = self.cache_bytes = 0
        self._flags, self._scheduler = flags, scheduler
        self._machine_bytes, self._default_budget_bytes = machine_bytes(), default_budget_bytes()
        self._shared: Shared | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Set the size of the block cache, and follow the flag from now on."""
        limit = self._process_limit() or self._flags["memory_limit_hard_bytes"]
        self.cache_bytes = min(self._flags["block_cache_capacity_mb"] * MIB, limit // 4 if limit > 0 else _NO_LIMIT)
        self._flags.watch(self._apply_flag, ["memory_limit_hard_bytes"])
        if self.process is not None:
            self._task = start_task(self._run(self.process))

    def govern_tablets(self, shared: Shared) -> None:
        """Include the caches of the server's tablets."""
        self._shared = shared
        self._limit_log_caches()

    def govern_requests(self, large_frames: LargeFrames) -> None:
        """Include the requests that are being received."""
        def limit() -> None:
            large_frames.bytes_max = self.limit_bytes // 32

        self._flags.watch(limit, ["memory_limit_hard_bytes"])

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def free_bytes(self) -> int:
        """Measure how much the process may still allocate, not counting what its block cache is yet to take.

        Spare chunks count as free, and are unmapped as soon as their place is needed. Any thread may call it.
        """
        assert self.process is not None
        spare, cached = spare_chunk_bytes(), self._cached_bytes()
        free = self.limit_bytes - self._margin_bytes - self.process.resident_bytes() - (self.cache_bytes - cached)
        if spare and free < self.gate.scan_bytes:
            drop_spare_chunks(self.gate.scan_bytes - free)
        return free + spare

    def lendable_bytes(self) -> int:
        """Return how much of what free_bytes() leaves to the block cache it can do without."""
        return max(0, self.cache_bytes - max(self._cached_bytes(), self.cache_bytes // 4))

    # -- shares --------------------------------------------------------------------------------------------------------
    @property
    def is_default_for_whole_machine(self) -> bool:
        """Whether neither the flag nor a control group leaves memory to other servers on this machine."""
        return not self._flags["memory_limit_hard_bytes"] and self._machine_bytes == physical_bytes()

    @property
    def _margin_bytes(self) -> int:
        return max(int(self.limit_bytes * _MARGIN_SHARE), _MARGIN_BYTES_MIN)

    def _process_limit(self) -> int:
        limit: int = self._flags["memory_limit_hard_bytes"]
        if self.process is None:
            return 0
        return int(self._machine_bytes * _MACHINE_SHARE) if not limit else limit if limit >= PROCESS_BYTES_MIN else 0

    def _apply_flag(self) -> None:
        flag, limit = self._flags["memory_limit_hard_bytes"], self._process_limit()
        self._scheduler.work_bytes = limit // 8
        if limit:
            self.limit_bytes, self.gate.process = limit, self
            self._scheduler.follow(self._rows_budget)
        else:
            self._scheduler.memory_budget_bytes = (max(MIB, flag - self.cache_bytes) if flag > 0
                                                   else _NO_LIMIT if flag < 0 else self._default_budget_bytes)
            self.limit_bytes, self.gate.process = 0, None
        self._limit_log_caches()
        if self.process is not None:
            recycle_chunks(limit // 4)
            limit_kept_buffers((limit or _NO_LIMIT) // 64)
            if limit:
                _log.info("the memory limit of the process is %d MiB", limit // MIB)
            elif flag > 0:
                _log.warning("--memory_limit_hard_bytes is below %d MiB, too low for a process: it limits only "
                             "unflushed rows and the block cache", PROCESS_BYTES_MIN // MIB)

    def _cached_bytes(self) -> int:
        return 0 if self._shared is None else self._shared.cache.stats()["bytes"]

    def _limit_block_cache(self, is_tight: bool) -> None:
        """Stop the cache's growth when rows are down to their share, so that scans need not be refused."""
        if self._shared is not None:
            lacking_bytes = self.limit_bytes // 16 - self._scheduler.used_bytes - self.free_bytes() if is_tight else 0
            self._shared.cache.resize(max(self.cache_bytes - max(0, lacking_bytes), self.cache_bytes // 4))

    def _limit_log_caches(self) -> None:
        if self._shared is not None:
            self._shared.log_caches.bytes_max = min(self._shared.options.log_cache_bytes,
                                                    (self.limit_bytes or _NO_LIMIT) // 16)

    def _rows_budget(self, rows_bytes: int) -> int:
        """Return the budget of unflushed rows: what all else leaves of the limit. Any thread may call it."""
        flush_bytes = max(0, self._scheduler.writer_bytes - self._margin_bytes // 2)
        return max(rows_bytes + self.free_bytes() - self.gate.scan_bytes - flush_bytes, self.limit_bytes // 16)

    # -- returning memory to the kernel --------------------------------------------------------------------------------
    async def _run(self, process: ProcessMemory) -> None:
        """Notice what grows without a request, such as a compaction, and give back what is no longer used."""
        now = asyncio.get_running_loop().time
        sizes, is_idle, idle_at, trimmed_at, pause_s = (0, 0), False, 0.0, 0.0, 0.0
        emptied_at, unpooled_bytes = now(), 0
        while True:
            self.gate.forget_finished()
            before, sizes = sizes, (process.resident_bytes() // MIB, self._scheduler.used_bytes // MIB)
            if sizes != before:
                idle_at = now() + _IDLE_AFTER_S
            was_idle, is_idle = is_idle, now() >= idle_at
            if is_idle:
                drop_spare_chunks()
            if now() >= emptied_at + _POOL_INTERVAL_S:
                emptied_at, unpooled_bytes = now(), unpooled_bytes + _empty_pools()
            if is_idle and unpooled_bytes >= MIB:
                with contextlib.suppress(RuntimeError, MemoryError):        # no thread can be started just now
                    await in_thread(trim_malloc)
                    unpooled_bytes = 0
            is_tight = bool(self.limit_bytes) and sizes[0] * MIB + self.gate.scan_bytes > self.limit_bytes // 2
            if is_tight:
                self._scheduler.recount()
            self._limit_block_cache(is_tight)
            # Trimming locks malloc's heaps, so it is rare unless the process has used up half of its margin.
            is_urgent = sizes[0] * MIB > self.limit_bytes - self._margin_bytes // 2
            if not was_idle and (is_idle or (is_tight and now() >= trimmed_at + pause_s / (10 if is_urgent else 1))):
                with contextlib.suppress(RuntimeError, MemoryError):
                    took_s = await in_thread(self._trim, process)
                    trimmed_at, pause_s = now(), max(_TRIM_INTERVAL_S, took_s / _TRIM_TIME_SHARE)
            await asyncio.sleep(_BUSY_INTERVAL_S if is_tight and not is_idle else _IDLE_INTERVAL_S)

    def _trim(self, process: ProcessMemory) -> float:
        """Trim malloc's heaps if too much of them is free, and return the CPU time that it took. Runs in an executor.
        """
        began = time.thread_time()
        usage, limit = process.usage(), self.limit_bytes or _NO_LIMIT
        if usage.slack > min(limit // 16, _SLACK_BYTES_MAX) or usage.resident > limit - self._margin_bytes // 2:
            trim_malloc()
        return time.thread_time() - began


def pooled_bytes() -> int:
    """Return the size of the buffers that this process keeps for reuse."""
    return kept_buffer_bytes() + kept_batch_bytes()


def _empty_pools() -> int:
    """Free the buffers that are kept for reuse, and return their size."""
    size_bytes = pooled_bytes()
    drop_kept_buffers()
    drop_kept_batches()
    return size_bytes
