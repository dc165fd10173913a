"""An event loop without a thread of its own: the callers of a client drive it, one at a time.

Passing a call to another thread and its result back takes longer than a server needs for a row. So the calling thread
runs the loop until its own result is ready. Threads that call meanwhile wait for theirs, and one of them drives next.

- At most one thread runs the loop. `_driver` says which, and changes only under `_state`.
- A caller returns when its own work is done, even if another thread drove the loop until then.
- A thread is woken only for its own work, or to drive next, so a call costs the same however many threads wait.
- A signal handler runs only while its thread holds neither the loop nor a lock: the thread releases the loop first. So
  a handler may call the client, or wait for threads that do. If it raises, the caller's work is cancelled, and has
  ended before the exception propagates.
- A thread that is already in an event loop, such as a notebook's, cannot run this one too, so a background thread is
  started for it. One is also started for work that no caller waits for.
- A thread that is interrupted at any instruction leaves the loop usable for the others: acquiring the loop, releasing
  it and starting to wait are atomic with respect to signal handlers.
- The loop stands still between calls. After a pause it polls its sockets before a direct call is sent, or that would
  use a connection which its server has closed long ago.
"""
import asyncio
import math
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

from kudu_storage._native.base import interruptible, uninterrupted
from kudu_storage.client.cluster.direct_calls import DIRECT_S, DirectCall
from kudu_storage.common.background.tasks import start_task
from kudu_storage.errors import CalledWithin, RpcError
from kudu_storage.rpc.connection import Reply
from kudu_storage.rpc.event_loop import EventLoop

# Whether some work is done. Whatever makes it true calls SharedLoop._notify() with it afterwards.
type _Condition = Callable[[], bool]
_PAUSE_S: Final = 0.002     # After such a pause, a server may have closed its connection.


class _Job[Result]:
    """Work that a caller waits for."""

    __slots__ = ("_error", "_has_ended", "_notify", "_result", "_task", "_work", "is_submitted")
    _result: Result

    def __init__(self, work: Coroutine[Any, Any, Result] | None, notify: Callable[[_Condition], None]) -> None:
        self._work, self._notify = work, notify
        self.is_submitted = self._has_ended = False
        self._task: asyncio.Task[Result] | None = None
        self._error: BaseException | None = None

    def begin(self, loop: EventLoop) -> None:
        assert self._work is not None
        self._task = start_task(self._work, loop)
        self._task.add_done_callback(self._ended)
        self.is_submitted = True

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def drop(self) -> None:
        """Give up a job that was not submitted."""
        if self._work is not None:
            self._work.close()

    def is_done(self) -> bool:
        return self._has_ended

    def result(self) -> Result:
        if self._error is None:
            return self._result
        try:
            raise self._error
        finally:
            self._error = None      # its traceback refers to this object

    def _ended(self, task: asyncio.Task[Result]) -> None:
        """The task is freed here, on the loop: asyncio's weak set would swallow a Ctrl-C that came meanwhile."""
        try:
            self._result = task.result()
        except BaseException as error:
            self._error = error
        self._end()

    def _end(self) -> None:
        self._task, self._has_ended = None, True
        self._notify(self.is_done)


class _DirectJobs:
    """The direct calls that have no task yet. One timer serves them all. Belongs to the driver."""

    def __init__(self, loop: EventLoop) -> None:
        self.loop = loop
        self.jobs: dict[_DirectJob[Any], None] = {}
        self.polled_at = -math.inf      # when the loop last received the outcome of one
        self._has_timer = False

    def add(self, job: _DirectJob[Any]) -> None:
        if not self._has_timer:
            self.loop.call_later(DIRECT_S, self._time_is_up)
            self._has_timer = True
        self.jobs[job] = None

    def _time_is_up(self) -> None:
        self._has_timer = False
        for job in list(self.jobs):
            job.start_task()


class _DirectJob[Result](_Job[Result]):
    """A direct call. It gets a task only if its first attempt does not complete it soon."""

    __slots__ = ("_call", "_direct", "_unsent")

    def __init__(self, call: DirectCall[Result], direct: _DirectJobs, notify: Callable[[_Condition], None]) -> None:
        super().__init__(None, notify)
        self._call, self._direct = call, direct
        self._unsent: asyncio.TimerHandle | None = None

    def begin(self, loop: EventLoop) -> None:
        if loop.time() - self._direct.polled_at < _PAUSE_S and not loop.is_closed():
            self._send()
        else:
            self._unsent = loop.call_later(0, self._send)       # timers run after the callbacks of sockets
            self._direct.jobs[self] = None
        self.is_submitted = True

    def _send(self) -> None:
        self._unsent = None
        self._direct.add(self)
        try:
            attempt = self._call.send()
        except BaseException as error:
            self._fail(error)
            return
        if attempt is None:
            self.start_task()
        else:
            attempt.on_outcome = self._responded

    def _responded(self, outcome: Reply | RpcError) -> None:
        self._direct.polled_at = self._direct.loop.time()
        if self not in self._direct.jobs:
            return
        try:
            result = self._call.result_of(outcome) if isinstance(outcome, Reply) else None
        except BaseException as error:
            self._fail(error)
            return
        if result is None:
            self.start_task()
        else:
            self._result = result
            self._end()

    def start_task(self) -> None:
        if self._unsent is None:
            del self._direct.jobs[self]
            self._work = self._call.run()
            super().begin(self._direct.loop)

    def cancel(self) -> None:
        if self._unsent is not None:
            self._unsent.cancel()
        if self in self._direct.jobs:
            self._fail(asyncio.CancelledError())
        super().cancel()

    def _fail(self, error: BaseException) -> None:
        self._error = error
        self._end()

    def _end(self) -> None:
        self._direct.jobs.pop(self, None)
        try:
            self._call.close()
        finally:
            super()._end()


class SharedLoop:
    """An event loop that the threads of one process share."""

    def __init__(self) -> None:
        self._loop = EventLoop()
        self._direct = _DirectJobs(self._loop)
        self._state = threading.RLock()                 # the garbage collector may close the loop within any step
        # Each waiting thread waits for a lock. These are by its work, and in the order in which the threads may drive.
        self._waiting: dict[_Condition | None, list[threading.Lock]] = {}
        self._successors: dict[threading.Lock, bool] = {}       # with whether it is the main thread's
        self._driver: int | None = None                 # threading.get_ident() of the thread that runs the loop
        self._has_signal = False                        # a handler waits for the driver to give the loop up
        self._unwatched: set[_Condition] = set()        # of work that no caller drives the loop for
        self._background: threading.Thread | None = None    # sees it done
        self._releases_sockets = False                  # whenever the loop stops, until there is new work
        self._closed = False

    @property
    def is_closed(self) -> bool:
        return self._closed

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine and return its result. Raises CalledWithin in a finalizer that the loop itself is running."""
        return self._run(_Job(work, self._notify))

    def run_direct[Result](self, call: DirectCall[Result]) -> Result:
        """Like run(), for an operation that usually takes one RPC."""
        return self._run(_DirectJob(call, self._direct, self._notify))

    def _run[Result](self, job: _Job[Result]) -> Result:
        try:
            with uninterrupted:
                self._submit(job)
            if not job.is_done():
                self._wait_until(job.is_done)
        except BaseException:
            self._abandon(job)
            raise
        return job.result()

    def start[Result](self, work: Coroutine[Any, Any, Result]) -> Future[Result]:
        """Start a coroutine without waiting. If no thread can be started, as at exit, later calls of run() drive it."""
        with uninterrupted:
            self._releases_sockets = False
            future = asyncio.run_coroutine_threadsafe(work, self._loop)
            future.add_done_callback(lambda ended: self._notify(ended.done))
            with suppress(RuntimeError):
                self._watch(future.done)
        return future

    def release_sockets(self) -> None:
        """Close the loop's own sockets, as soon as no thread runs it. The loop stays usable."""
        with uninterrupted, self._state:
            self._releases_sockets = True
            if self._driver is None:
                self._loop.release_sockets()

    def close(self, last: Callable[[], Coroutine[Any, Any, None]] | None = None) -> None:
        """Cancel the work in progress, run `last`, and close the loop."""
        if self._driver == threading.get_ident():       # the garbage collector called this within a callback
            threading.Thread(target=self.close, args=(last,), name="kudu client", daemon=True).start()
            return
        with uninterrupted, self._state:
            if self._closed:
                return
            self._closed = True
        self.run(self._end(last))
        while not self._loop.is_closed():
            with uninterrupted:
                self._wait_while(lambda: self._driver is not None, None, may_drive=True)
                with self._state:
                    if self._driver is None:
                        self._loop.close()
                        for work in list(self._waiting):
                            self._wake(work)

    async def _end(self, last: Callable[[], Coroutine[Any, Any, None]] | None) -> None:
        for job in list(self._direct.jobs):
            job.cancel()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        if last is not None:
            await last()

    # -- a caller's work -----------------------------------------------------------------------------------------------
    def _submit(self, job: _Job[Any]) -> None:
        """Within `uninterrupted`. Usually the job is done on return."""
        if self._driver == threading.get_ident():
            raise CalledWithin("a finalizer called the client while the same thread was in the middle of a call",
                               advice="flush sessions and close clients explicitly, not in __del__")
        if self._releases_sockets:
            with self._state:
                if self._driver is None:
                    self._loop.open_sockets()       # here, where a lack of file descriptors reaches the caller
                self._releases_sockets = False
        if not (self._loop.can_run_here() and self._drive(job.is_done, job)):
            self._loop.call_soon_threadsafe(job.begin, self._loop)
            job.is_submitted = True

    def _abandon(self, job: _Job[Any]) -> None:
        """Cancel the job of a caller that was interrupted, and wait until it has ended."""
        if not job.is_submitted:
            job.drop()
        elif not job.is_done() and not self._loop.is_closed():
            with uninterrupted:
                self._loop.call_soon_threadsafe(job.cancel)
            self._wait_until(job.is_done)

    def _wait_until(self, is_done: _Condition) -> None:
        """Drive the loop whenever no other thread does. Raises RuntimeError if the loop is closed first."""
        try:
            while not is_done():
                with uninterrupted:
                    if self._loop.is_closed():
                        raise RuntimeError("the client's event loop is closed")
                    if not self._loop.can_run_here():
                        self._watch(is_done)
                        self._wait_while(lambda: not is_done() and not self._loop.is_closed(), is_done, may_drive=False)
                    elif not self._drive(is_done):
                        self._wait_while(lambda: self._driver is not None and not is_done(), is_done, may_drive=True)
        finally:
            if self._successors and self._driver is None:       # This thread may have been woken to drive.
                with uninterrupted, self._state:
                    self._wake_successor()

    # -- who drives: all within `uninterrupted` ------------------------------------------------------------------------
    def _drive(self, is_done: _Condition, job: _Job[Any] | None = None) -> bool:
        """Begin the job, and run the loop until the condition holds or a signal comes. False: another thread drives."""
        with self._state:
            if self._driver is not None:
                return False
            self._driver, self._has_signal = threading.get_ident(), False
        try:
            if job is not None:
                job.begin(self._loop)
            interruptible.call_when_due(self._note_signal)
            while not is_done() and not self._has_signal:
                self._loop.run_until_stopped()
        finally:
            interruptible.call_when_due(None)
            with self._state:
                self._driver = None
                if self._successors:
                    self._wake_successor()
                if self._releases_sockets:
                    self._loop.release_sockets()
        return True

    def _note_signal(self) -> None:
        self._has_signal = True
        self._loop.wake()

    def _wait_while(self, holds: Callable[[], bool], work: _Condition | None, *, may_drive: bool) -> None:
        """Signal handlers may run during the wait, and end it."""
        while True:
            change = threading.Lock()
            with self._state:
                if not holds():
                    return
                change.acquire()
                self._waiting.setdefault(work, []).append(change)
                if may_drive:
                    self._successors[change] = threading.current_thread() is threading.main_thread()
            try:
                with interruptible:
                    change.acquire()
            finally:
                with self._state:
                    self._successors.pop(change, None)
                    self._waiting[work].remove(change)
                    if not self._waiting[work]:
                        del self._waiting[work]

    def _wake(self, work: _Condition | None) -> None:
        """The caller has `_state`, as in the next method."""
        for change in self._waiting.get(work, ()):
            self._successors.pop(change, None)
            if change.locked():
                change.release()

    def _wake_successor(self) -> None:
        """The main thread does not suffice, because it may be in a signal handler."""
        while self._successors:
            is_main = self._successors.pop(change := next(iter(self._successors)))
            change.release()
            if not is_main:
                return

    def _notify(self, work: _Condition) -> None:
        """Have the driver and the threads that wait for this work check their conditions."""
        if self._driver == threading.get_ident():
            self._loop.stop()
            with self._state:
                if self._waiting:
                    self._wake(work)
        else:                       # a future of start() was cancelled
            with uninterrupted, self._state:
                self._loop.wake()
                self._wake(work)

    # -- the thread for work without a waiting caller ------------------------------------------------------------------
    def _watch(self, is_done: _Condition) -> None:
        """Raises RuntimeError while the interpreter ends: it starts no thread then."""
        with self._state:
            self._unwatched.add(is_done)
            if self._background is None:
                self._background = threading.Thread(target=self._drive_in_background, name="kudu client", daemon=True)
                try:
                    self._background.start()
                except RuntimeError:
                    self._background = None
                    raise

    def _drive_in_background(self) -> None:
        while True:
            with self._state:
                self._unwatched = {is_done for is_done in self._unwatched if not is_done()}
                if not self._unwatched or self._loop.is_closed():
                    self._background = None
                    return
                is_done = next(iter(self._unwatched))
            try:
                self._wait_until(is_done)
            except BaseException:
                if not self._loop.is_closed():
                    with self._state:
                        self._background = None         # the next work starts another one
                    raise
