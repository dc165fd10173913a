"""Runs log GC once a second, in a thread that ends with its log and does not keep the log alive."""
from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Callable
from typing import Final

from kudu_storage.errors import KuduStorageError, LogClosed, LogPoisoned

_log = logging.getLogger(__name__)
_INTERVAL_S: Final = 1.0


def start_auto_gc(gc: Callable[[], object], stop: threading.Event) -> None:
    """Call the bound method `gc` until `stop` is set or its object is gone."""
    threading.Thread(target=run_auto_gc, args=(weakref.WeakMethod(gc), stop.wait), name="kudu-storage log GC",
                     daemon=True).start()


def run_auto_gc(weak_gc: weakref.WeakMethod[Callable[[], object]], pause: Callable[[float], bool | None]) -> None:
    """Run until `pause` returns True, or the log is closed or gone."""
    is_failing = False
    while not pause(_INTERVAL_S) and (gc := weak_gc()) is not None:
        try:
            gc()
            is_failing = False
        except (LogClosed, LogPoisoned):
            return      # The log's own calls report a poisoned log.
        except (KuduStorageError, OSError, MemoryError) as error:
            if not is_failing:
                _log.warning("automatic log GC failed, and will be retried every second: %s", str(error))
            is_failing = True
        del gc
