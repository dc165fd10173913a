"""A bound on the server's hybrid clock, kept in a file so that a restart cannot move the clock back.

The clock runs ahead of the machine's when a client or a peer has sent a later timestamp, and the server may have
promised that no write will come below it (raft/safe_time.py). A restarted server that forgot this could put a new write
into a snapshot that was already served.

The file is written at most ten times a second and is not synced, so it survives the process but not the machine. A
server on a machine that has just started waits instead, until every clock has passed whatever it may have promised.
"""
import asyncio
import logging
from pathlib import Path
from typing import Final

from consensus.member._native import elapsed_us
from kudu_storage._native.base import HybridClock
from kudu_storage.common.hybrid_time import AHEAD_US_MAX, from_micros
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.presence import exists
from kudu_storage.tablet.replica.lifecycle.read_times import ReadTimes

# Less than a process needs to start, so a restart does not push the clock ahead of the machine's.
_AHEAD: Final = from_micros(100_000)
_log = logging.getLogger(__name__)


class ClockBound:
    """Reads the file in the WAL root and keeps it up to date from then on. Does blocking I/O."""

    def __init__(self, wal_root: Path, clock: HybridClock) -> None:
        self._clock = clock
        self._is_restart = exists(kinds.CLOCK_BOUND.path(wal_root))
        self._is_failing = False
        self._file = ReadTimes(str(wal_root), name=kinds.CLOCK_BOUND.name, ahead=_AHEAD, sync=False)
        # The clock validates the old bound: one that came from a wrong clock must not stay in the file.
        clock.keep_bound(self._file.forget(), self._raise)

    async def wait_after_boot(self) -> None:
        """Return once the machine has been up for longer than a timestamp can be ahead."""
        wait_s = (AHEAD_US_MAX - elapsed_us()) / 1e6
        if self._is_restart and wait_s > 0:
            _log.info("waiting %.1f s: the machine has just started, and hybrid clock timestamps issued before the "
                      "reboot may be ahead of its clock", wait_s)
            await asyncio.sleep(wait_s)

    def close(self) -> None:
        """Record the clock's last timestamp exactly, and stop writing the file."""
        self._clock.keep_bound(0, None)
        try:
            self._file.promise(self._clock.latest)
            self._file.close()
        except (KuduStorageError, OSError) as error:
            self._warn(error)

    def _raise(self, timestamp: int) -> int:
        """Durably raise the bound to cover `timestamp`, and return it.

        A full or failing disk must not stop the clock. The write is retried when the clock passes the returned bound.
        """
        try:
            self._file.promise(timestamp)
        except (KuduStorageError, OSError) as error:
            self._warn(error)
            return timestamp + _AHEAD
        self._is_failing = False
        return self._file.bound

    def _warn(self, error: Exception) -> None:
        if not self._is_failing:
            self._is_failing = True
            _log.warning("cannot record the hybrid clock, so a restart may move it back: %s", error)
