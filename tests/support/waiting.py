"""How tests wait: for the very condition that they go on to rely on, and never for a length of time.

A thread polls with wait_until(). A task polls with until_result(), or with until() if the condition is no coroutine.
A deadline only ends a test that has failed, so it is far beyond what a loaded machine with slow syncs needs.
"""
import asyncio
import functools
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

WAIT_S = 60.0
TEST_S = 300.0
POLL_S_MIN, POLL_S_MAX = 0.001, 0.02
THREAD_POLL_S_MIN, THREAD_POLL_S_MAX = 0.02, 0.5


def in_loop(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Runs a test in a loop of its own. An exception that reaches the loop fails the test."""
    @functools.wraps(test)
    def run(*arguments: Any, **fixtures: Any) -> None:
        strays: list[dict[str, Any]] = []
        with asyncio.Runner() as runner:
            runner.get_loop().set_exception_handler(lambda _, context: strays.append(context))
            try:
                runner.run(asyncio.wait_for(test(*arguments, **fixtures), TEST_S))
            finally:
                if strays:
                    raise AssertionError(strays) from strays[0].get("exception")

    return run


def wait_until[T](condition: Callable[[], T | None], what: str = "", deadline_s: float = WAIT_S) -> T:
    """The first value of the condition that is neither None nor False. So 0 and an empty list end the wait too."""
    began = time.monotonic()
    while True:
        asked = time.monotonic()
        if (value := condition()) is not None and value is not False:
            return value
        now = time.monotonic()
        if now - began >= deadline_s:
            raise AssertionError(f"waited {deadline_s:g} s for {what or 'a condition'}")
        # A condition that starts a program would otherwise take a CPU from the servers that it waits for.
        time.sleep(min(max(THREAD_POLL_S_MIN, 2 * (now - asked), (now - began) / 10), THREAD_POLL_S_MAX))


def wait_for_scheduler(condition: Callable[[], object], scheduler: Any) -> None:
    """Wait for what the maintenance scheduler brings about, and wake it after each look."""
    try:
        wait_until(lambda: bool(condition()) or scheduler.wake())
    except AssertionError as error:
        raise AssertionError(scheduler.stats()) from error


async def until_result[T](ask: Callable[[], Awaitable[T]], holds: Callable[[T], object] = bool, what: str = "",
                          deadline_s: float = WAIT_S) -> T:
    """The first result of which that holds. `ask` must not undo what it waits for: see Seldom."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    while not holds(result := await ask()):
        waited_s = loop.time() - began
        assert waited_s < deadline_s, f"waited {deadline_s:g} s for {what or 'another answer'}; the last one: {result}"
        await asyncio.sleep(min(max(POLL_S_MIN, waited_s / 10), POLL_S_MAX))
    return result


async def until[T](condition: Callable[[], T], what: str = "", deadline_s: float = WAIT_S) -> T:
    """The first value of the condition that is true."""
    async def ask() -> T:
        return condition()

    return await until_result(ask, bool, what, deadline_s)


class Seldom:
    """When to ask again for an election or a handover: at once, and then after pauses that double.

    A request may be lost, but each new one ends the election that is under way. At any fixed pace there is a disk so
    slow that no vote is ever synced in time.
    """

    def __init__(self, pause_s: float = 0.2) -> None:
        self._pause_s, self._due_at = pause_s, time.monotonic()

    def is_due(self) -> bool:
        if time.monotonic() < self._due_at:
            return False
        self._due_at = time.monotonic() + self._pause_s
        self._pause_s *= 2
        return True
