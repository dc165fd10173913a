"""The native event loops behave as asyncio's does, and run follow-ups once for all callbacks of an iteration."""
import asyncio
import contextvars
import os
import random
import signal
import socket
import sys
import threading
import time
import weakref
from functools import partial

import pytest

from kudu_servers.base.event_loop import ServerLoop
from kudu_storage._native.base import follow_up
from kudu_storage.rpc.core._native import Outgoing
from kudu_storage.rpc.event_loop import EventLoop
from kudu_storage.rpc.link import SocketLink


@pytest.fixture(params=[ServerLoop, EventLoop])
def loop(request):
    loop = request.param()
    loop.reported = []
    loop.set_exception_handler(lambda _, context: loop.reported.append(type(context["exception"])))
    yield loop
    loop.close()
    assert not loop.reported


@pytest.fixture
def pair():
    near, far = socket.socketpair()
    with near, far:
        near.setblocking(False)
        yield near, far


def iterate(loop):
    loop.stop()
    loop.run_forever()


def test_an_iteration_runs_what_was_ready_then_descriptors_then_timers(loop, pair):
    seen = []
    pair[1].send(b"x")
    loop.call_later(-1, seen.append, "timer")
    loop.call_later(3600, seen.append, "too early")
    loop.add_writer(pair[0], seen.append, "writer")
    loop.add_reader(pair[0], seen.append, "reader")
    loop.call_soon(loop.call_soon, seen.append, "next iteration")
    loop.call_soon(seen.append, "ready")
    loop.call_soon(seen.append, "cancelled").cancel()
    iterate(loop)
    assert seen == ["ready", "reader", "writer", "timer"]
    seen.clear()
    loop.call_soon(loop.remove_reader, pair[0])
    iterate(loop)
    assert seen == ["next iteration", "writer"]


def test_timers_run_in_the_order_of_their_times_unless_cancelled(loop):
    dice, seen, timers = random.Random(1), [], {}
    for number in range(2000):
        when = dice.randrange(-100, 0)
        timers[when, number] = loop.call_at(when, seen.append, (when, number))
        if dice.random() < 0.4:
            timer = timers.pop(dice.choice(list(timers)))
            timer.cancel()
            timer.cancel()
    iterate(loop)
    assert seen == sorted(timers)


def test_a_timer_is_never_early_beside_times_that_are_not_finite(loop):
    loop.call_later(float("inf"), pytest.fail)
    loop.call_later(float("nan"), int)
    seen = []
    timer = loop.call_later(0.003, lambda: (seen.append(loop.time()), loop.stop()))
    loop.run_forever()
    assert seen[0] >= timer.when() - 1e-9


def test_cancelling_and_closing_release_the_callback(loop):
    callbacks = [partial(int), partial(int)]
    references = list(map(weakref.ref, callbacks))
    timers = [loop.call_later(3600, callbacks.pop(0)) for _ in range(2)]
    timers[0].cancel()
    assert [reference() is None for reference in references] == [True, False]
    loop.close()
    assert references[1]() is None
    with pytest.raises(RuntimeError, match="closed"):
        loop.call_soon(int)


def test_a_callback_runs_in_the_context_of_its_caller(loop):
    variable, seen = contextvars.ContextVar("variable"), []
    variable.set("caller's")
    loop.call_soon(variable.set, "another callback's")
    loop.call_soon(lambda: seen.append(variable.get()))
    loop.call_soon(lambda: seen.append(variable.get("unset")), context=contextvars.Context())
    iterate(loop)
    assert seen == ["caller's", "unset"]


def test_errors_are_reported_and_an_exit_loses_no_callback(loop):
    def throw(error):
        raise error

    seen = []
    loop.call_soon(throw, ValueError)
    loop.call_soon(follow_up, loop, partial(throw, asyncio.CancelledError))
    iterate(loop)
    assert loop.reported == [ValueError, asyncio.CancelledError]
    loop.reported.clear()
    loop.call_soon(follow_up, loop, partial(seen.append, 1))
    loop.call_soon(throw, SystemExit)
    loop.call_soon(seen.append, 2)
    with pytest.raises(SystemExit):
        loop.run_forever()
    iterate(loop)
    assert seen == [1, 2]


@pytest.mark.real_time
def test_threads_signals_and_a_closed_peer_wake_it(loop, pair):
    async def main():
        signalled = asyncio.Event()
        loop.add_signal_handler(signal.SIGUSR1, signalled.set)
        await asyncio.to_thread(os.kill, os.getpid(), signal.SIGUSR1)
        await signalled.wait()
        threading.Thread(target=pair[1].close).start()
        return await loop.sock_recv(pair[0], 1)

    assert loop.run_until_complete(asyncio.wait_for(main(), 60)) == b""


def test_follow_ups_wait_for_the_other_callbacks_of_their_iteration(loop):
    def order():
        seen = []
        for _ in range(100):        # more follow-ups than a single callback may have
            loop.call_soon(lambda: (seen.append("callback"), follow_up(loop, partial(seen.append, "follow-up"))))
        iterate(loop)
        return seen

    # An iteration in which the machine stalls runs them earlier.
    assert any(order() == ["callback"] * 100 + ["follow-up"] * 100 for _ in range(100))


def test_follow_ups_do_not_wait_for_all_of_a_long_iteration(loop):
    def work():
        end = time.monotonic() + 0.01
        while time.monotonic() < end:
            pass

    seen = []
    loop.call_soon(follow_up, loop, partial(seen.append, "follow-up"))
    loop.call_soon(work)
    loop.call_soon(seen.append, "callback")
    iterate(loop)
    assert seen == ["follow-up", "callback"]


def test_a_run_refuses_a_second_one_and_restores_the_thread(loop):
    hooks, seen = sys.get_asyncgen_hooks(), []
    loop.call_soon(loop.run_forever)
    loop.call_soon(lambda: seen.extend([asyncio.get_running_loop(), loop.is_running(), sys.get_asyncgen_hooks()]))
    iterate(loop)
    assert loop.reported.pop() is RuntimeError and seen[:2] == [loop, True] and seen[2] != hooks
    assert not loop.is_running() and asyncio._get_running_loop() is None and sys.get_asyncgen_hooks() == hooks


@pytest.mark.simulated
def test_responses_leave_in_bounded_runs_before_other_follow_ups(loop):
    class Responder:
        def __init__(self):
            near, self.far = socket.socketpair()
            self.link = SocketLink(loop, near, self)
            self.link.resume_reading()
            self.far.send(b"?")

        def room(self):
            return memoryview(bytearray(8))

        def received(self, _):
            follow_up(loop, note_unsent)
            self.link.send(Outgoing([b"!"], 1), now=True)
            note_unsent()

        def lost(self, _):
            self.far.close()

    def note_unsent():
        unsent.append(sum(one.link.queued_bytes for one in responders))

    unsent, responders = [], [Responder() for _ in range(40)]
    iterate(loop)
    assert unsent == [*range(1, 33), *range(1, 9), *[0] * 40]
    for one in responders:
        assert one.far.recv(8) == b"!"
        one.link.abort()
    iterate(loop)
