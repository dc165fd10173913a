"""Ends an event loop's wait for a stopped process in a call that cannot be awaited, such as a property.

A process that is only slow is waited for, so the call has the same result as in a thread.
"""
import time
from collections.abc import Callable

from kudu_storage.common.process.event_loop import current_loop
from kudu_storage.common.process.process_state import SILENT_S, STOPPED_S, is_stopped
from kudu_storage.common.time_limits import given_up_when
from kudu_storage.errors import WaitTimeout


def unless_stopped[T](call: Callable[[], T], holder_pid: Callable[[], int | None], path: str,
                      advice: str = "make it in `asyncio.to_thread()`") -> T:
    """Return the call's result. Raises WaitTimeout if its wait has to end."""
    if current_loop() is None:
        return call()
    began = ran_at = time.monotonic()
    has_given_up = False

    def is_hopeless() -> bool:
        nonlocal ran_at, has_given_up
        now = time.monotonic()
        if now - began >= STOPPED_S / 2 and not is_stopped(holder_pid() or 0):      # A short wait does not read /proc.
            ran_at = now
        has_given_up = has_given_up or now - ran_at >= STOPPED_S or now - began >= SILENT_S
        return has_given_up

    try:
        with given_up_when(is_hopeless):
            return call()
    except WaitTimeout:
        if not has_given_up:
            raise
    raise WaitTimeout("this call would block the event loop, because it waits for a process that is stopped",
                      path=path, advice=advice)
