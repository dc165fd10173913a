"""An executor for servers inside another program, whose threads and `atexit` functions outlast its main thread."""
from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import ParamSpec, TypeVar

from kudu_storage.process.process_end import main_has_ended

_P = ParamSpec("_P")
_T = TypeVar("_T")


class LastingExecutor(ThreadPoolExecutor):
    """Once the main thread has ended, Python's executors take no more work. This one then does it in the caller."""

    def submit(self, fn: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs) -> Future[_T]:
        try:
            return super().submit(fn, *args, **kwargs)
        except RuntimeError:
            if not main_has_ended():
                raise
        future: Future[_T] = Future()
        try:
            future.set_result(fn(*args, **kwargs))
        except Exception as error:
            future.set_exception(error)
        return future
