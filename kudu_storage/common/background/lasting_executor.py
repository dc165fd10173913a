"""An executor for servers inside another program, whose threads and `atexit` functions outlast its main thread."""
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

from kudu_storage.common.process.process_end import main_has_ended


class LastingExecutor(ThreadPoolExecutor):
    """Once the main thread has ended, Python's executors take no more work. This one then does it in the caller."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        try:
            return super().submit(fn, *args, **kwargs)
        except RuntimeError:
            if not main_has_ended():
                raise
        future: Future[T] = Future()
        try:
            future.set_result(fn(*args, **kwargs))
        except Exception as error:
            future.set_exception(error)
        return future
