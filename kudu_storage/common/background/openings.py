"""Opens a log or a tablet for a coroutine, so that a cancellation leaves nothing open.

The cancelled task goes on at once. Its thread closes what it has opened, and a later opening of the same directory in
this process waits for that, instead of finding it locked.
"""
import contextlib
import os
from collections.abc import Callable
from typing import Any, Protocol
lazy from concurrent.futures import ThreadPoolExecutor

from kudu_storage._native.base import StepEvent
from kudu_storage.common.background.blocking import withdrawable
from kudu_storage.common.background.threads import is_background_thread
from kudu_storage.common.pacer import Pacer
from kudu_storage.common.process.event_loop import running_loop
from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.common.time_limits import GIVE_UP_POLL_S, given_up_when, require_wanted
from kudu_storage.errors import KuduStorageError


class Closable(Protocol):
    def close(self) -> None: ...


_cancelled: dict[StepEvent, str] = {}       # the directory of each cancelled opening, by the event of its end
after_fork_in_child(_cancelled.clear)


async def open_in_thread[T: Closable](path: object, open_it: Callable[[], T]) -> T:
    """It has a thread of its own, and so never waits for a program's jobs."""
    def discard() -> None:
        try:
            with contextlib.suppress(KuduStorageError), given_up_when(lambda: True):
                while opened:
                    opened.pop().close()
        finally:
            del _cancelled[ended]
            ended.set()

    running_loop()
    await Pacer().pause()       # An opening whose task has just been cancelled learns of that first.
    opened: list[T] = []
    thread, ended = ThreadPoolExecutor(1, "kudu-storage open"), StepEvent()
    try:
        await withdrawable(lambda: opened.append(open_it()), executor=thread)
    except Exception:
        raise
    except BaseException:
        _cancelled[ended] = _directory_of(path)
        try:
            thread.submit(discard)
        except RuntimeError:        # The program is ending, and closes what is open.
            del _cancelled[ended]
            ended.set()
        raise
    finally:
        thread.shutdown(wait=False)
    return opened.pop()


def wait_for_cancelled_openings(path: object) -> None:
    """Within an opening that is cancelled itself, it raises WaitTimeout."""
    for ended, directory in _cancelled.copy().items():
        # An owner opens tablets for its guests in background threads, and waits for those when it closes.
        if directory == _directory_of(path) and not is_background_thread():
            while not ended.wait(GIVE_UP_POLL_S):
                require_wanted()


def _directory_of(path: Any) -> str:
    try:
        return os.fsdecode(os.path.realpath(path))
    except (OSError, TypeError, ValueError):        # The opening reports it.
        return ""
