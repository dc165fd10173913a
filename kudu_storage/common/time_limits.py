"""Lets the timeout of a public method cover the waits for other processes that are deep within it."""
from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Final

LONG_WAIT_S: Final = 5.0        # after which a wait without a timeout logs what it waits for
_deadline: Final[ContextVar[float]] = ContextVar("kudu_storage.deadline", default=math.inf)


@contextlib.contextmanager
def limited(timeout_s: float | None) -> Iterator[None]:
    """Set the deadline of this thread or task, unless it has an earlier one."""
    token = _deadline.set(min(_deadline.get(), math.inf if timeout_s is None else time.monotonic() + timeout_s))
    try:
        yield
    finally:
        _deadline.reset(token)


def deadline() -> float:
    """Return the monotonic time that `limited()` has set, or infinity."""
    return _deadline.get()
