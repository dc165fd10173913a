"""Cleanup at process exit: sessions are flushed, and files and connections that were left open are closed.

- Nothing is closed or abandoned until all of the program's `atexit` functions have run, in whatever order they were
  registered. They may still write and flush.
- Sessions are also flushed once before that, while the servers and directories that other `atexit` functions and
  finalizers remove still exist.
- A forked worker of `multiprocessing` runs its own `atexit` functions, and none of its parent's. Its sessions end, and
  its logs are flushed, after those and after its last thread. A child of Celery's pool does not even wait for threads;
  both are flushed at its last signal.
- An object is closed before those that it uses. That is the newest first, but after all that are marked `is_early`,
  because they may use objects that are newer than themselves.
- The process waits for what its other threads are closing.
- A process whose sessions could not be written exits with 120, as Python does if it cannot flush its own streams.
"""
import _thread
import atexit
import contextlib
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import Any, ClassVar, Final, NoReturn
lazy from multiprocessing import current_process, parent_process

from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.common.process.unpatched import original

_flushes: list[Callable[[], None]] = []
_endings: list[Callable[[], None]] = []
_worker_flushes: list[Callable[[], None]] = []
_last_steps: list[Callable[[], None]] = []
_finalizer_watchers: list[Callable[[], None]] = []
_FLUSH_FAILED: Final = 120
_POLL_S: Final = 0.005


def at_process_end(*, flush: Callable[[], None] = lambda: None, end: Callable[[], None]) -> None:
    """Register the two steps of one kind of session: `flush` leaves the sessions usable, `end` comes last."""
    _flushes.append(flush)
    _endings.append(end)


def at_worker_end(flush: Callable[[], None]) -> None:
    """Register what stands in for a kind of `Finalizer` in a worker, which calls none."""
    _worker_flushes.append(flush)


def after_finalizers(step: Callable[[], None]) -> None:
    """Register the shutdown of a library that finalizers use. Only the interpreter's own exit needs it."""
    _last_steps.append(step)


def when_finalizer_is_added(watcher: Callable[[], None]) -> None:
    _finalizer_watchers.append(watcher)


def main_has_ended() -> bool:
    """Whether the main thread has exited, or is joining executor threads at shutdown."""
    executors: Any = sys.modules.get("concurrent.futures.thread")
    return not threading.main_thread().is_alive() or bool(getattr(executors, "_shutdown", False))


def is_clean_exit(error: BaseException | None) -> bool:
    """Whether the exception is that of `sys.exit(0)`, after which sessions are flushed as if there were none."""
    return isinstance(error, SystemExit) and error.code in (None, 0)


def _ends_by_exception() -> bool:
    """Whether an uncaught exception is ending the program. An interactive interpreter goes on after one."""
    return hasattr(sys, "last_exc") and not hasattr(sys, "ps1")


def fail_exit() -> None:
    """Let the process exit with 120, unless an uncaught exception ends it."""
    _FailingStderr.pid = os.getpid()


class _FailingStderr:
    """Fails the interpreter's last flush. Unlike `os._exit()`, that lets it close the program's own files."""

    pid: ClassVar[int | None] = None        # of the process that is to fail; a forked child is another
    closed = False

    def __init__(self) -> None:
        self._stream = sys.stderr

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def flush(self) -> None:
        if sys.is_finalizing():
            sys.stderr = self._stream
            raise OSError("the operations of a session were not written")
        self._stream.flush()


class Finalizer:
    """Calls a function once: when the owner is dropped, or else at exit after all sessions have ended.

    weakref.finalize would call it among the `atexit` functions, and never for an owner that a later one drops.
    """

    def __init__(self, owner: object, function: Callable[..., object], /, *arguments: Any,
                 is_early: bool = False) -> None:
        self.is_early = is_early        # It may use newer objects, so it is closed before them.
        _finalizers[self] = weakref.ref(owner, self), function, arguments
        _call_each(_finalizer_watchers)

    def __call__(self, _: object = None) -> None:
        with self.held():
            if (found := _finalizers.pop(self, None)) is not None:
                found[1](*found[2])

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Make other threads' calls, and the end of the process, wait for a block that does the function's work."""
        thread = original(_thread, "get_ident")()
        try:
            while _holders.setdefault(self, thread) != thread:
                original(time, "sleep")(_POLL_S)
            yield
        finally:
            if _holders.get(self) == thread:
                del _holders[self]

    @property
    def is_pending(self) -> bool:
        return self in _finalizers

    def detach(self) -> None:
        """Cancel the call."""
        _finalizers.pop(self, None)


_finalizers: dict[Finalizer, tuple[weakref.ref[object], Callable[..., object], tuple[Any, ...]]] = {}    # oldest first
_holders: dict[Finalizer, int] = {}     # the thread that holds each
after_fork_in_child(_holders.clear)


def _call_each(functions: Iterable[Callable[[], None]]) -> None:
    for function in functions:
        try:
            function()
        except Exception:       # the others still have rows to write
            sys.excepthook(*sys.exc_info())


class _AtExit:
    """`atexit` calls this in order, and drops it after it has called all functions."""

    # Not set before the call: atexit._clear() drops the object too, in a process that is only beginning.
    _when_dropped: ClassVar[weakref.ref[_AtExit] | None] = None

    def __call__(self) -> None:
        _AtExit._when_dropped = weakref.ref(self, _end_process)
        _call_each(_flushes)


def end_sessions() -> None:
    _call_each(_endings)


def call_finalizers() -> bool:
    """Call all finalizers, and wait for those that other threads hold. Returns whether there were any."""
    newest_first = [*_finalizers, *_holders][::-1]
    _call_each(sorted(newest_first, key=lambda finalizer: not finalizer.is_early))
    return bool(newest_first)


def _end_process(_: object) -> None:
    end_sessions()
    call_finalizers()
    _call_each(_last_steps)
    if _FailingStderr.pid == os.getpid() and not _ends_by_exception():
        sys.stderr = _FailingStderr()


def _end_after_late_import(dropped: object) -> None:
    """If an `atexit` function has imported this module, `atexit` drops ours without having called it."""
    if _AtExit._when_dropped is None and sys._getframe().f_back is None:        # atexit._clear() would have a caller.
        _end_process(dropped)


class _WorkerExit:
    """Stands in for `os._exit()` in a worker. For any other caller than `multiprocessing`, it exits at once.

    That call is the only step which every forked worker takes. Whether the hooks of `threading` and `atexit` run, and
    in which order, depends on the thread that has forked.
    """

    _CALLERS = ("multiprocessing.popen_fork", "_launch"), ("multiprocessing.forkserver", "main")

    def __init__(self) -> None:
        self._exit = os._exit

    def __call__(self, status: int) -> NoReturn:
        try:
            frame = sys._getframe(1)        # Another library may have wrapped this call in turn.
            while frame.f_back and frame.f_globals.get("__package__") != "multiprocessing":
                frame = frame.f_back
            if (frame.f_globals.get("__name__"), frame.f_code.co_name) in self._CALLERS:
                _end_worker()
                status = status or (_FLUSH_FAILED if _FailingStderr.pid == os.getpid() else 0)
        finally:
            self._exit(status)


def _is_worker() -> bool:
    """A fork server's worker imports its modules before it knows its parent, while it is `_inheriting`."""
    if "multiprocessing" not in sys.modules:
        return False
    return parent_process() is not None or hasattr(current_process(), "_inheriting")


def _watch_worker() -> None:
    if "multiprocessing" in sys.modules and not isinstance(os._exit, _WorkerExit):
        os._exit = _WorkerExit()


def _end_worker(**_: object) -> None:
    _call_each([*_endings, *_worker_flushes])
    _call_each(list(_holders))


def _watch_celery_child() -> None:
    """Connect in the child, and so after the receivers of the program, which may still write."""
    if (signals := sys.modules.get("celery.signals")) is not None:
        signals.worker_process_shutdown.disconnect(_end_worker)
        signals.worker_process_shutdown.connect(_end_worker, weak=False)


# The function that was registered last is called first, and weakref registers its own with the first finalizer.
weakref.finalize(_AtExit, int)
_registered = weakref.ref(atexit.register(_AtExit()), _end_after_late_import)
_watch_celery_child()
after_fork_in_child(_watch_celery_child)
if _is_worker():
    _watch_worker()
after_fork_in_child(_watch_worker)
