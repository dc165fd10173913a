"""A plugin of pytest: a test that runs too long prints the stacks of all threads, and its process ends.

The timer is a POSIX timer with a signal of its own. So it needs no thread, it counts real time on the simulated kernel
too, forked children do not inherit it, and tests may use SIGALRM.
"""
import ctypes
import faulthandler
import os
import signal
from collections.abc import Generator

import pytest

TIMEOUT_S = 900
SIGNAL = signal.SIGRTMIN        # The simulated kernel raises it too, when it cannot go on.
_CLOCK_MONOTONIC, _SIGEV_SIGNAL = 1, 0
_librt = ctypes.CDLL("librt.so.1", use_errno=True)


class _SigEvent(ctypes.Structure):
    _fields_ = (("value", ctypes.c_void_p), ("signal", ctypes.c_int), ("notify", ctypes.c_int),
                ("padding", ctypes.c_char * 48))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--test-timeout", type=int, default=TIMEOUT_S, metavar="SECONDS",
                     help=f"the longest that a test may run, or 0 for no limit (default: {TIMEOUT_S})")


def pytest_configure(config: pytest.Config) -> None:
    # With `chain`, the signal's default action follows, which ends the process. Descriptor 2 is captured later.
    faulthandler.register(SIGNAL, os.dup(2), all_threads=True, chain=True)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    timer, seconds = ctypes.c_void_p(), 0 if item.config.option.usepdb else item.config.option.test_timeout
    if _librt.timer_create(_CLOCK_MONOTONIC, ctypes.byref(_SigEvent(signal=SIGNAL, notify=_SIGEV_SIGNAL)),
                           ctypes.byref(timer)):
        raise OSError(ctypes.get_errno(), "cannot create the timer of a test")
    _librt.timer_settime(timer, 0, (ctypes.c_long * 4)(0, 0, seconds, 0), None)
    try:
        return (yield)
    finally:
        _librt.timer_delete(timer)
