"""Makes threads fail to start, as they do at a container's limit on tasks."""
import contextlib
import threading
from collections.abc import Iterator

import pytest


@contextlib.contextmanager
def thread_limit(count: int) -> Iterator[list[threading.Thread]]:
    """Let only `count` more threads start, and yield the list of those that do."""
    started, start = [], threading.Thread.start

    def start_within_limit(thread: threading.Thread) -> None:
        if len(started) == count:
            raise RuntimeError("can't start new thread")
        started.append(thread)
        start(thread)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(threading.Thread, "start", start_within_limit)
        yield started
