"""The threads that apply operations, without tablets."""
import asyncio
import operator
import threading
from contextlib import closing
from functools import partial

import pytest
from support.thread_limit import thread_limit
from support.waiting import in_loop

from kudu_storage.common.background.loop_pool import LoopPool


def outcome(pool, work):
    future = asyncio.get_running_loop().create_future()
    pool.submit(work, future.set_result)
    return future


@in_loop
async def test_each_result_and_error_comes_back_while_other_work_blocks():
    async def in_turn():
        return [await outcome(pool, partial(operator.floordiv, 1000, n)) for n in range(100)]

    gate = threading.Lock()
    with closing(LoopPool(asyncio.get_running_loop(), "tested")) as pool:
        with gate:
            blocked = outcome(pool, gate.acquire)
            for error, *results in await asyncio.gather(*[in_turn() for _ in range(8)]):
                assert type(error) is ZeroDivisionError and results == [1000 // n for n in range(1, 100)]
            assert not blocked.done()
        assert await blocked is True
    assert "kudu-storage tested" not in [thread.name for thread in threading.enumerate()]


def test_a_receiver_that_raises_does_not_keep_the_next_one_waiting():
    async def main():
        loop = asyncio.get_running_loop()
        logged = loop.create_future()
        loop.set_exception_handler(lambda _, context: logged.set_result(context["exception"]))
        with closing(LoopPool(loop, "tested")) as pool:
            pool.submit(int, {}.pop)
            assert await outcome(pool, list) == [] and type(await logged) is KeyError

    asyncio.run(main())


@pytest.mark.parametrize("threads", [0, 1])
def test_work_is_done_although_a_thread_could_not_start(threads: int) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        results = [loop.create_future() for _ in range(3)]
        with closing(LoopPool(loop, "tested")) as pool:
            with thread_limit(threads):
                for result in results:
                    pool.submit(lambda: "applied", result.set_result)
            assert await asyncio.gather(*results) == ["applied"] * 3

    asyncio.run(main())
