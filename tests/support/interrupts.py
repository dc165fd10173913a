"""Ctrl-C, or a call of one's own, at a chosen line of Python, of all that a call runs in this thread, in the standard
library too."""
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

from kudu_storage._native.testing import LineInterrupt

TESTS = str(Path(__file__).parents[1])


def take_what_waits() -> None:
    """A Ctrl-C in a call's last finalizer is raised when the next function begins."""


def interrupted(call: Callable[[], object], at: int, signum: int = signal.SIGINT) -> LineInterrupt:
    """Run the call with a signal at that line, and pass over the KeyboardInterrupt that comes of it."""
    interrupt, before = LineInterrupt(at, signum, TESTS), sys.gettrace()
    try:
        sys.settrace(interrupt)
        call()
        take_what_waits()
    except KeyboardInterrupt:
        pass
    finally:
        sys.settrace(before)
    return interrupt


def line_count(call: Callable[[], object]) -> int:
    """How many lines the call runs, the first time."""
    return interrupted(call, 0).lines


def with_call_within(call: Callable[[], object], at: int, function: Callable[[], object]) -> bool:
    """Run the call, and at that line the function, as the garbage collector runs a finalizer. False: no such line."""
    left, before = at, sys.gettrace()

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal left
        if frame.f_code.co_filename.startswith(TESTS):
            return None
        if event == "line":
            left -= 1
            if left == 0:
                function()
        return trace
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(before)
    return left <= 0
