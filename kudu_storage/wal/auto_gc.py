"""Runs log GC once a second, in a thread that ends with its log and does not keep the log alive."""
import functools
import weakref
from collections.abc import Callable
from typing import Final

from kudu_storage._native.base import Gate
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.threads import Thread
from kudu_storage.errors import KuduStorageError, LogClosed, LogPoisoned
from kudu_storage.wal.log_gc import automatic_gc

_log = get_logger(__name__)
_INTERVAL_S: Final = 1.0


def start_auto_gc(gc: Callable[[], object], stop: Gate) -> None:
    """Call the bound method `gc` until `stop` is released, or its log is closed or gone."""
    Thread(functools.partial(_run, weakref.WeakMethod(gc), stop), "kudu-storage log GC").start()


def _run(weak_gc: weakref.WeakMethod[Callable[[], object]], stop: Gate) -> None:
    is_failing = False
    while not stop.wait(_INTERVAL_S) and (gc := weak_gc()) is not None:
        try:
            with automatic_gc():
                gc()
            is_failing = False
        except (LogClosed, LogPoisoned):
            return      # The log's own calls report a poisoned log.
        except (KuduStorageError, OSError, MemoryError) as error:
            if not is_failing:
                _log.warning("automatic log GC failed, and will be retried every second: %s", str(error))
            is_failing = True
        del gc
