"""Lets the timeout of a public method, or the cancellation of a task, end the waits that are deep within a call."""
import contextlib
import math
import time
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Final

from kudu_storage.errors import WaitTimeout

GIVE_UP_POLL_S: Final = 0.05    # how often a wait looks whether its caller has given it up
LONG_WAIT_S: Final = 5.0        # after which a wait without a timeout logs what it waits for
_deadline: Final[ContextVar[float]] = ContextVar("kudu_storage.deadline", default=math.inf)
_given_up: Final[ContextVar[Callable[[], bool] | None]] = ContextVar("kudu_storage.given_up", default=None)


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


@contextlib.contextmanager
def given_up_when(condition: Callable[[], bool]) -> Iterator[None]:
    """Within the block, waits for another process or for a transaction end once the condition holds."""
    token = _given_up.set(condition)
    try:
        yield
    finally:
        _given_up.reset(token)


def wait_slice_s(wanted_s: float) -> float:
    """Return for how much of this time a wait may sleep before it calls `require_wanted()`."""
    return wanted_s if _given_up.get() is None else min(wanted_s, GIVE_UP_POLL_S)


def is_given_up() -> bool:
    return (condition := _given_up.get()) is not None and condition()


def require_wanted() -> None:
    """Raise WaitTimeout if the condition of `given_up_when()` holds."""
    if is_given_up():
        raise WaitTimeout("the wait was given up, because its task was cancelled or its event loop has ended")
