"""What a forked child has to forget. It relies on Python's fork hooks, which uWSGI must be told to run."""
import os
import threading
from collections.abc import Callable

from kudu_storage.errors import Unsupported

_user_pid = 0       # of the process whose threads, locks and connections this package has, or 0 after a fork's hooks


def after_fork_in_child(hook: Callable[[], None]) -> None:
    os.register_at_fork(after_in_child=hook)


def around_fork_in_parent(before: Callable[[], None], after: Callable[[], None]) -> None:
    """Call both in the thread that forks."""
    os.register_at_fork(before=before, after_in_parent=after)


def refuse_fork_without_hooks() -> None:
    """Raise Unsupported in such a child of a process that has used this package: it would share that one's sockets."""
    global _user_pid
    if _user_pid != (pid := os.getpid()):
        if _user_pid:
            raise Unsupported("this process was forked without Python's fork hooks, after its parent had used "
                              "kudu-storage", advice="start uWSGI with --lazy-apps or --py-call-uwsgi-fork-hooks")
        _user_pid = pid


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


def _forget_user() -> None:
    global _user_pid
    _user_pid = 0


after_fork_in_child(_forget_user)
