"""The lock under which an object that a fork inherited is set up again for the child."""
from __future__ import annotations

import os
import threading

_locks: dict[int, threading.RLock] = {}


def process_lock() -> threading.RLock:
    """Return this process's lock. It is created on first use, so no thread from before a fork can hold it."""
    return _locks.setdefault(os.getpid(), threading.RLock())
