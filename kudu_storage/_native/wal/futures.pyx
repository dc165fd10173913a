"""The work that wal/log_waiters.py does for each awaited token: making its future, and waking its task.

A future says only that its token is settled. The awaiting task then asks the token how, and raises its error.
F1  While a queue has tokens, the writer is armed for the first one, or has already signalled the eventfd.
"""
from kudu_storage._native.wal.core cimport TOKEN_PENDING
from kudu_storage._native.wal.writer cimport Append, LogWriter

from kudu_storage.errors import KuduStorageError, LogClosed


cdef class FutureQueue:
    """The futures that wait in one event loop, and their tokens, in the order in which they were awaited."""
    cdef readonly object loop
    cdef readonly list futures
    cdef list tokens
    cdef public bint hurrying       # the loop will tell the writer to hurry

    def __init__(self, loop):
        self.loop = loop
        self.futures = []
        self.tokens = []

    def take_settled(self, LogWriter writer not None):
        """Remove and return the futures of the settled tokens at the front, and arm the writer for the next token."""
        cdef Py_ssize_t count = 0
        cdef Append token
        for token in self.tokens:
            if token._state() == TOKEN_PENDING and not _arm(writer, token):
                break
            count += 1
        settled = self.futures[:count]
        del self.futures[:count], self.tokens[:count]
        return settled


cdef class Waiters:
    """The native base class of LoopWaiters, which supplies `_bind()` and `_hurry()`."""
    cdef object running_loop
    cdef object acquire
    cdef object release
    cdef public FutureQueue _binding    # these two under the lock
    cdef public LogWriter _writer       # None: the log is closed

    def __init__(self, lock, running_loop):
        self.running_loop = running_loop
        self.acquire, self.release = lock.acquire, lock.release

    def future_of(self, Append token not None):
        """Return a future of the running loop that ends when the token is settled, or None if it is settled already."""
        cdef FutureQueue queue
        cdef LogWriter writer
        loop = self.running_loop()
        future = loop.create_future()
        self.acquire()
        try:
            writer, queue = self._writer, self._binding
            if token._state() != TOKEN_PENDING:
                return None
            if writer is None:
                raise LogClosed("the log is closed")
            if queue is None or queue.loop is not loop:
                queue = self._bind(loop, writer)
            # Arm the writer even if the queue has tokens. It should be armed for the first of them already (F1),
            # but a KeyboardInterrupt may have interrupted the callback that arms it.
            if _arm(writer, token):
                return None
            queue.tokens.append(token)
            queue.futures.append(future)
            if not queue.hurrying:
                # After the tasks that are ready have appended too: then they share a group.
                queue.hurrying = True
                loop.call_soon(self._hurry, queue)
        finally:
            self.release()
        return future


cdef bint _arm(LogWriter writer, Append token) except -1:
    """As LogWriter.arm(), but a token that has failed is settled too."""
    try:
        return writer.arm(token)
    except KuduStorageError:
        return True


def wake(list futures not None):
    """Resolve the futures, and run the next step of each waiting task. Call it from a callback of their loop.

    asyncio would wake each task through `call_soon`, which costs several times as much as the append. The tasks run in the order
    and the contexts that the loop would give them.
    """
    remaining = iter(futures)
    try:
        for future in remaining:
            _wake(future)
    finally:
        # KeyboardInterrupt and SystemExit leave a task's step, and the loop. The other tasks go on when it runs again.
        resolve(remaining)


def resolve(futures):
    """Resolve the futures that were not cancelled, and leave their tasks to the loop."""
    for future in futures:
        if not future.done():
            future.set_result(None)


cdef int _wake(future) except -1:
    """No signal handler runs within native code. One that cancelled the task here would find no callback to wake it with."""
    # asyncio's futures list their callbacks until they are done. Any other future schedules its own.
    callbacks = getattr(future, "_callbacks", None)
    if type(callbacks) is not list or len(<list> callbacks) != 1:
        resolve((future,))
        return 0
    step, context = (<list> callbacks)[0]
    future.remove_done_callback(step)
    future.set_result(None)
    context.run(step, future)
    return 0
