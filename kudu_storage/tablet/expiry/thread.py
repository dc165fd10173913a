"""Runs a tablet's expiry passes in a thread, which holds the tablet only during a pass.

The maintenance manager's thread cannot run them: like any writer, a pass may have to wait for its flushes.
"""
import weakref
from typing import Final

from kudu_storage._native.base import Gate
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.threads import Thread, current_thread
from kudu_storage.common.process.weak_members import WeakMembers
from kudu_storage.errors import KuduStorageError, LogClosed, TabletClosed
lazy from kudu_storage.tablet.expiry.passes import Expiry, run_pass
lazy from kudu_storage.tablet.writes.sole_leader import SoleLeader

_log = get_logger(__name__)
_TIMEOUT_S: Final = 10.0        # for memory and for the log, so that a stopped thread ends


class ExpiryThread(Thread):
    """Runs a pass at once, and then at the intervals of its Expiry."""

    def __init__(self, expiry: Expiry, leader: SoleLeader) -> None:
        super().__init__(self._run, "kudu-storage row expiry")
        self.tablet_id = leader.rows.tablet_id
        self.is_ending = False
        self._expiry, self._leader = weakref.ref(expiry), weakref.proxy(leader)
        self._is_failing = False
        self._pause = Gate()

    def start(self) -> None:
        super().start()
        _threads.add(self)

    def end(self) -> None:
        """Let the thread end after its current batch. This does not wait."""
        self.is_ending = True
        self._pause.release()

    def _run(self) -> None:
        while not self.is_ending and (expiry := self._expiry()) is not None:
            self._run_pass(expiry)
            interval_s = expiry.interval_s
            del expiry
            self._pause.wait(interval_s)

    def _run_pass(self, expiry: Expiry) -> None:
        try:
            for _ in run_pass(expiry, self._leader, _TIMEOUT_S):
                if self.is_ending:
                    return
            self._is_failing = False
        except (TabletClosed, LogClosed):
            self.end()
        except (KuduStorageError, OSError, MemoryError) as error:
            if not self._is_failing and not self.is_ending:
                _log.warning("tablet %s: expiring rows failed, and will be retried: %s", self.tablet_id, str(error))
            self._is_failing = True
            error.__traceback__ = None      # A failed operation holds its error, and this cycle would hold the tablet.


_threads: WeakMembers[ExpiryThread] = WeakMembers()


def wait_for_ending(tablet_id: str) -> None:
    """Before opening a tablet, wait until no pass holds an earlier instance that was dropped without close()."""
    for thread in _threads:
        if thread.is_ending and thread.tablet_id == tablet_id and thread is not current_thread():
            thread.join()
