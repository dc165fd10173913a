"""An event loop that threads drive in turn."""
import asyncio
import os
import signal
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from support.interrupts import interrupted, line_count

from kudu_storage.client.shared_loop import SharedLoop


@pytest.fixture
def loop() -> Iterator[SharedLoop]:
    found = SharedLoop()
    yield found
    found.close()


async def thread_of() -> int:
    return threading.get_ident()


def test_the_caller_drives_the_loop_itself(loop: SharedLoop) -> None:
    assert loop.run(thread_of()) == threading.get_ident()


def test_concurrent_threads_each_get_their_own_result(loop: SharedLoop) -> None:
    barrier = threading.Barrier(8)
    found: dict[int, list[int]] = {}

    async def echo(value: int) -> int:
        await asyncio.sleep(0.0005)
        return value

    def call(number: int) -> None:
        barrier.wait()
        found[number] = [loop.run(echo(number * 100 + i)) for i in range(20)]

    threads = [threading.Thread(target=call, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert found == {number: [number * 100 + i for i in range(20)] for number in range(8)}


def test_a_thread_within_another_loop_can_call(loop: SharedLoop) -> None:
    async def notebook() -> int:
        return loop.run(thread_of())

    assert asyncio.run(notebook()) != threading.get_ident()


def test_work_without_a_waiting_caller_is_done(loop: SharedLoop) -> None:
    done = threading.Event()

    async def later() -> int:
        await asyncio.sleep(0)
        done.set()
        return 5

    assert loop.start(later()).result(10) == 5
    assert done.is_set()


def test_errors_reach_their_caller(loop: SharedLoop) -> None:
    async def fail() -> None:
        raise KeyError("x")

    with pytest.raises(KeyError):
        loop.run(fail())


@pytest.mark.real_time
def test_an_interrupt_ends_the_work_and_leaves_the_loop_usable(loop: SharedLoop) -> None:
    ended = []

    async def wait() -> None:
        asyncio.get_running_loop().call_soon(os.kill, os.getpid(), signal.SIGINT)
        try:
            await asyncio.sleep(60)
        finally:
            ended.append(True)

    with pytest.raises(KeyboardInterrupt):
        loop.run(wait())
    assert ended == [True]
    assert loop.run(thread_of()) == threading.get_ident()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")        # it was interrupted before
def test_an_interrupt_at_any_line_leaves_the_loop_to_other_threads(loop: SharedLoop) -> None:
    async def work() -> int:
        await asyncio.sleep(0)
        return 5

    def handled() -> None:
        """The interpreter looks for signals where a function begins."""

    def call() -> int:
        found = loop.run(work())
        handled()
        return found

    for line in range(1, line_count(call) + 1):
        interrupted(call, line)
        results: list[int] = []
        other = threading.Thread(target=lambda found: found.append(call()), args=(results,), daemon=True)
        other.start()
        other.join(30)
        assert results == [5], line


def test_a_loop_closes_whichever_thread_drove_it_last() -> None:
    """Another thread drives when it is closed, and stops before the closing has begun."""
    ended = []

    class Handed(SharedLoop):
        steps = 0

        def _drive(self, *arguments: Any) -> bool:
            self.steps += 1
            if self.steps == 1:
                return False
            if self.steps == 2:
                self._loop.call_soon(self._loop.stop)
                self._loop.run_forever()
            return super()._drive(*arguments)

    async def last() -> None:
        ended.append(True)

    Handed().close(last)
    assert ended == [True]
