"""Ctrl-C reaches a connection although the main thread runs no signal handler."""
import os
import signal
import threading
from types import SimpleNamespace

from kudu_storage.table.sql.interrupts import interruptible


def wakeup_fd():
    signal.set_wakeup_fd(current := signal.set_wakeup_fd(-1))
    return current


def test_a_call_is_interrupted_until_it_ends():
    interrupts = threading.Semaphore(0)

    def busy():
        os.write(wakeup_fd(), bytes([signal.SIGINT]))       # all that a signal does while DuckDB has the thread
        return interrupts.acquire(timeout=30) and interrupts.acquire(timeout=30)

    before = wakeup_fd()
    assert interruptible(busy, SimpleNamespace(interrupt=interrupts.release))
    assert wakeup_fd() == before


def test_a_program_that_handles_ctrl_c_itself_keeps_its_query():
    handler = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        assert interruptible(wakeup_fd, None) == wakeup_fd()
    finally:
        signal.signal(signal.SIGINT, handler)
