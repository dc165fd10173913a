"""What a forked child has to forget, also if a host program such as uWSGI forks without running Python's fork hooks."""
import _thread
import os
import threading
from collections.abc import Callable

_hooks: list[Callable[[], None]] = []
_pid = os.getpid()
_noticing = _thread.RLock()


def after_fork_in_child(hook: Callable[[], None]) -> None:
    """Call `hook` in each forked child: at the fork, or else at the child's first notice_fork()."""
    _hooks.append(hook)


def around_fork_in_parent(before: Callable[[], None], after: Callable[[], None]) -> None:
    """Call both in the thread that forks, unless a host program forks without Python's hooks."""
    os.register_at_fork(before=before, after_in_parent=after)


def notice_fork() -> None:
    """Run the hooks if this process was forked without them."""
    if _pid != os.getpid():
        with _noticing:
            if _pid != os.getpid():
                _run_hooks()


class PerProcess[T]:
    """A value of which each process creates its own at the first use, such as a lock that a fork may have copied held.

    A child keeps its parent's value, because finalizing that could wait for threads that the child does not have.
    Threads that race may each create one, but all get the same.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[int, T] = {}

    def get(self) -> T:
        pid = os.getpid()
        return self._values[pid] if pid in self._values else self._values.setdefault(pid, self._create())

    def inherited(self) -> list[T]:
        """Return the values of this process's ancestors."""
        return [value for pid, value in list(self._values.items()) if pid != os.getpid()]

    def drop(self) -> None:
        """Release this process's value, if it has one."""
        self._values.pop(os.getpid(), None)


# Under it, an object that a fork has inherited is set up again for the child.
process_lock = PerProcess(lambda: threading.RLock()).get


def _run_hooks() -> None:
    global _pid
    for hook in _hooks:
        hook()
    _pid = os.getpid()


os.register_at_fork(after_in_child=_run_hooks)
