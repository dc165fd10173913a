"""Steps that exceptions of signal handlers do not cut."""
import _thread
import asyncio
import ctypes
import faulthandler
import functools
import operator
import os
import signal
import sys
import threading

import pytest
from support.interrupts import take_what_waits

from kudu_storage._native.base import StepCondition, StepLock, finalizer, interruptible, uninterrupted
from kudu_storage._native.testing import LineInterrupt
from kudu_storage.errors import CalledWithin


@pytest.fixture(autouse=True)
def ctrl_c():
    """As in a terminal: a command that a script puts into the background ignores it."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.fixture
def handlers():
    """Sets handlers of Python; those of before are back afterwards."""
    before = {}

    def use(signum, handler):
        before.setdefault(signum, signal.getsignal(signum))
        signal.signal(signum, handler)
    yield use
    for signum, handler in before.items():
        signal.signal(signum, handler)


def test_a_signal_handler_exception_is_raised_after_the_block_completes():
    steps = []
    with pytest.raises(KeyboardInterrupt):
        with uninterrupted:
            signal.raise_signal(signal.SIGINT)
            steps.append("first")
            signal.raise_signal(signal.SIGINT)
            steps.append("second")
        steps.append("never")
    assert steps == ["first", "second"]
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_every_signal_noted_reaches_its_handler_once_and_in_order(handlers):
    seen = []
    handlers(signal.SIGTERM, lambda signum, frame: seen.append((signum, frame.f_code.co_name)))
    handlers(signal.SIGUSR1, lambda signum, _: seen.append(signum))
    with uninterrupted:
        for signum in (signal.SIGUSR1, signal.SIGTERM, signal.SIGUSR1):
            signal.raise_signal(signum)
        assert seen == []
    here = test_every_signal_noted_reaches_its_handler_once_and_in_order.__name__
    assert seen == [signal.SIGUSR1, (signal.SIGTERM, here)]


def test_the_outermost_block_counts():
    steps = []
    with pytest.raises(KeyboardInterrupt), uninterrupted:
        with uninterrupted:
            signal.raise_signal(signal.SIGINT)
        steps.append("after the inner one")
    assert steps == ["after the inner one"]


def test_an_exception_of_the_block_is_the_context_of_the_handlers():
    with pytest.raises(KeyboardInterrupt) as caught, uninterrupted:
        signal.raise_signal(signal.SIGINT)
        raise ValueError("of the block")
    assert isinstance(caught.value.__context__, ValueError)


def test_a_handler_may_use_a_block_of_its_own(handlers):
    seen = []

    def handle(signum, _):
        with uninterrupted:
            if signum == signal.SIGTERM:
                signal.raise_signal(signal.SIGUSR1)
            seen.append(signum)
    handlers(signal.SIGTERM, handle)
    handlers(signal.SIGUSR1, handle)
    with uninterrupted:
        signal.raise_signal(signal.SIGTERM)
    assert seen == [signal.SIGTERM, signal.SIGUSR1]
    assert signal.getsignal(signal.SIGTERM) is handle and signal.getsignal(signal.SIGUSR1) is handle


def test_a_handler_set_within_the_block_stays(handlers):
    handlers(signal.SIGTERM, lambda *_: None)
    with uninterrupted:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_IGN


LIBC = ctypes.CDLL(None)


class Disposition(ctypes.Structure):
    """Linux's struct sigaction. Only the first word of the mask is defined."""

    _fields_ = (("handler", ctypes.c_void_p), ("mask", ctypes.c_uint64), ("rest", ctypes.c_uint64 * 15),
                ("flags", ctypes.c_int), ("restorer", ctypes.c_void_p))


def disposition(**changes):
    """Return SIGUSR1's handler, mask and flags, after changing them behind Python's back."""
    action = Disposition()
    assert LIBC.sigaction(signal.SIGUSR1, None, ctypes.byref(action)) == 0
    for name, value in changes.items():
        setattr(action, name, value)
    assert LIBC.sigaction(signal.SIGUSR1, ctypes.byref(action), None) == 0
    return action.handler, action.mask, action.flags


@pytest.mark.parametrize("in_window", [False, True])
@pytest.mark.parametrize("change", [
    lambda: disposition(handler=ctypes.cast(LIBC.getpid, ctypes.c_void_p)),
    lambda: disposition(handler=int(signal.SIG_IGN)),
    lambda: disposition(mask=1 << signal.SIGTERM - 1),
    lambda: signal.siginterrupt(signal.SIGUSR1, False),
], ids=["handler", "ignored", "mask", "restart"])
def test_a_disposition_that_was_set_in_c_stays_during_and_after_a_block(handlers, change, in_window):
    handlers(signal.SIGUSR1, print)
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    with uninterrupted if in_window else interruptible, interruptible:
        change()
        expected = disposition()
    for _ in range(2):
        with uninterrupted:
            assert disposition() == expected
        assert disposition() == expected
    assert signal.getsignal(signal.SIGUSR1) is print and signal.pthread_sigmask(signal.SIG_BLOCK, ()) == blocked


@pytest.mark.real_kernel
@pytest.mark.parametrize("chain", [False, True])
def test_a_handler_of_c_runs_at_once_and_the_handler_of_python_that_it_calls_is_deferred(handlers, chain, tmp_path):
    seen = []
    handlers(signal.SIGUSR1, lambda signum, _: seen.append(signum))
    with open(tmp_path / "stacks", "w") as file:
        faulthandler.register(signal.SIGUSR1, file, all_threads=False, chain=chain)
        try:
            with uninterrupted:
                signal.raise_signal(signal.SIGUSR1)
                assert (tmp_path / "stacks").read_text().count("most recent call first") == 1 and not seen
            signal.raise_signal(signal.SIGUSR1)
        finally:
            faulthandler.unregister(signal.SIGUSR1)
    assert (tmp_path / "stacks").read_text().count("most recent call first") == 2
    assert seen == [signal.SIGUSR1] * 2 * chain


def test_other_threads_neither_wait_nor_keep_signals_back():
    def work():
        with uninterrupted:
            done.append(signal.getsignal(signal.SIGINT))
    done = []
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    assert done == [signal.default_int_handler]


@pytest.mark.real_time
def test_a_handler_of_an_event_loop_is_called_once():
    async def main():
        loop, seen = asyncio.get_running_loop(), []
        loop.add_signal_handler(signal.SIGUSR2, lambda: seen.append("called"))
        with uninterrupted:
            os.kill(os.getpid(), signal.SIGUSR2)
        for _ in range(5):
            await asyncio.sleep(0)
        loop.remove_signal_handler(signal.SIGUSR2)
        return seen
    assert asyncio.run(main()) == ["called"]


@pytest.mark.real_kernel
def test_a_forked_child_keeps_its_signals_back_too():
    child = os.fork()
    if child == 0:
        code = 1
        try:
            with uninterrupted:
                signal.raise_signal(signal.SIGINT)
                code = 2
        except KeyboardInterrupt:
            code = 0 if code == 2 else 3
        finally:
            os._exit(code)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


def test_a_step_lock_refuses_its_own_thread():
    lock = StepLock("a test")
    with lock:
        assert lock.is_mine
        with pytest.raises(CalledWithin, match="from within a test"), lock:
            pass
        with pytest.raises(CalledWithin):
            lock.acquire(False)
    assert not lock.is_mine
    assert lock.acquire(timeout=1)
    lock.release()


def test_an_interruptible_window_delivers_signals_and_the_block_resumes():
    steps = []
    with uninterrupted:
        signal.raise_signal(signal.SIGINT)
        with pytest.raises(KeyboardInterrupt), interruptible:
            steps.append("never")
        with pytest.raises(KeyboardInterrupt), interruptible:
            signal.raise_signal(signal.SIGINT)
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)
            interruptible.check()
        steps.append("whole")
    assert steps == ["whole"]


def test_ctrl_c_at_any_line_leaves_no_window_open():
    """Python 3.14 takes a signal between __enter__ and the body, and then calls no __exit__."""
    def step():
        with uninterrupted:
            for _ in range(2):
                with interruptible:
                    len(())

    before = signal.getsignal(signal.SIGINT)
    for at in range(1, 10):
        trace = LineInterrupt(at, signal.SIGINT, "/nowhere")
        with pytest.raises(KeyboardInterrupt):
            try:
                sys.settrace(trace)
                step()
            finally:
                sys.settrace(None)
        assert signal.getsignal(signal.SIGINT) is before, trace.where


def test_a_window_in_a_nested_block_delivers_no_signal():
    steps = []
    with pytest.raises(KeyboardInterrupt), uninterrupted, uninterrupted, interruptible:
        signal.raise_signal(signal.SIGINT)
        steps.append("whole")
    assert steps == ["whole"]


def test_what_a_handler_calls_in_a_window_has_blocks_of_its_own(handlers):
    steps = []

    def handle(*_):
        with uninterrupted:
            signal.raise_signal(signal.SIGINT)
            steps.append("whole")
    handlers(signal.SIGTERM, handle)
    with uninterrupted:
        with pytest.raises(KeyboardInterrupt), interruptible:
            signal.raise_signal(signal.SIGTERM)
        steps.append("after")
    assert steps == ["whole", "after"]


def test_a_handler_that_puts_back_what_it_found_in_a_window_puts_back_the_real_one(handlers):
    found, seen = [], []
    handlers(signal.SIGUSR1, lambda *_: seen.append("real"))
    handlers(signal.SIGTERM, lambda *_: found.append(signal.signal(signal.SIGUSR1, signal.SIG_IGN)))
    with uninterrupted, interruptible:
        signal.raise_signal(signal.SIGTERM)
    signal.signal(signal.SIGUSR1, found[0])
    signal.raise_signal(signal.SIGUSR1)
    assert seen == ["real"]


@pytest.mark.real_time
def test_a_long_wait_for_a_lock_can_be_interrupted(handlers):
    lock, held, go = StepLock("a test", held_long=True), threading.Event(), threading.Event()

    def hold():
        with lock:
            held.set()
            go.wait(60)
    thread = threading.Thread(target=hold)
    thread.start()
    held.wait(60)
    handlers(signal.SIGALRM, signal.default_int_handler)
    with uninterrupted:
        signal.setitimer(signal.ITIMER_REAL, 0.01)
        with pytest.raises(KeyboardInterrupt), lock:
            pass
    go.set()
    thread.join()
    with lock:
        assert lock.is_mine


@pytest.mark.real_time
def test_a_condition_is_intact_after_an_interrupted_wait(handlers):
    condition = StepCondition()
    handlers(signal.SIGALRM, signal.default_int_handler)
    with uninterrupted, condition:
        signal.setitimer(signal.ITIMER_REAL, 0.01)
        with pytest.raises(KeyboardInterrupt):
            condition.wait()
        condition.notify_all()
        assert not condition.wait(0)


# -- finalizers --------------------------------------------------------------------------------------------------------
class Dropped:
    def __init__(self, last_words):
        self.last_words = last_words

    @finalizer
    def __del__(self):
        self.last_words()


def interrupt():
    signal.raise_signal(signal.SIGINT)


@pytest.mark.parametrize(("last_words", "error"), [(interrupt, KeyboardInterrupt), (sys.exit, SystemExit)])
def test_an_interrupt_in_a_finalizer_is_raised_after_it(last_words, error):
    with pytest.raises(error):
        Dropped(last_words)
        take_what_waits()
    take_what_waits()       # once


def test_a_signal_from_native_code_cuts_no_finalizer_and_is_not_lost(handlers):
    def too_long(*_):
        raise TimeoutError

    handlers(signal.SIGALRM, too_long)
    steps = []
    dropped = [Dropped(lambda: steps.append("whole")) for _ in range(3)]
    with pytest.raises(TimeoutError):
        list(map(operator.call, [functools.partial(_thread.interrupt_main, signal.SIGALRM), dropped.clear]))
        take_what_waits()
    assert steps == ["whole"] * 3


def test_a_signal_deferred_by_a_finalizer_interrupts_no_block():
    steps = []
    with pytest.raises(SystemExit), uninterrupted:
        Dropped(sys.exit)
        take_what_waits()
        steps.append("whole")
    assert steps == ["whole"]


def test_a_finalizers_own_error_and_another_threads_exit_are_only_reported(monkeypatch):
    reported = []
    monkeypatch.setattr(sys, "unraisablehook", lambda what: reported.append(what.exc_type))
    Dropped(lambda: 1 / 0)
    thread = threading.Thread(target=lambda: Dropped(sys.exit) and None)
    thread.start()
    thread.join()
    assert reported == [ZeroDivisionError, SystemExit]
