"""The package's tasks never begin eagerly, and shielded work outlives a cancelled caller."""
import asyncio
import gc

import pytest
from support.replicas.replica_process import free_addresses
from support.waiting import WAIT_S, in_loop

from consensus import RaftReplica, StateMachine
from kudu_storage.common.background.tasks import shielded, start_task


@in_loop
async def test_a_replica_applies_in_a_loop_with_eager_tasks(tmp_path):
    class Echo(StateMachine):
        async def apply(self, op):
            return op.payload

    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    async with RaftReplica(tmp_path, me="a", peers=free_addresses("a"), sm=Echo()) as replica:
        await replica.wait_for_leader(WAIT_S)
        for payload in b"first", b"second":
            assert await replica.propose(payload, timeout=WAIT_S) == payload


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("is_eager", [False, True])
def test_the_loops_factory_makes_each_task_but_cannot_begin_it(is_eager):
    names, begun = [], []

    def factory(loop, work, **_):
        names.append(work.__qualname__)
        return asyncio.eager_task_factory(loop, work) if is_eager else asyncio.Task(work, loop=loop)

    async def work(number):
        begun.append(number)
        return number

    async def main():
        asyncio.get_running_loop().set_task_factory(factory)
        start_task(work(1)).cancel()
        task = start_task(work(2))
        assert (names, begun) == ([work.__qualname__] * 2, [])
        assert (await task, begun) == (2, [2])

    asyncio.run(main())
    gc.collect()


async def waiting_for(work):
    caller = asyncio.create_task(shielded(work))
    await asyncio.sleep(0)
    return caller


@pytest.mark.parametrize("is_retrieved", [False, True])
def test_an_error_after_a_cancellation_is_logged_unless_another_caller_gets_it(caplog, is_retrieved):
    async def main():
        caller = await waiting_for(work := asyncio.Future())
        caller.cancel()
        await asyncio.wait([caller])
        assert caller.cancelled() and not work.done()
        work.set_exception(OSError("the disk has failed"))
        if is_retrieved:
            with pytest.raises(OSError):
                await shielded(work)

    asyncio.run(main())
    gc.collect()
    assert caplog.text.count("OSError: the disk has failed") == (0 if is_retrieved else 1)


def test_a_cancellation_wins_over_a_simultaneous_error(caplog):
    async def main():
        caller = await waiting_for(work := asyncio.Future())
        work.set_exception(OSError())
        caller.cancel()
        await asyncio.wait([caller])
        assert caller.cancelled()

    asyncio.run(main())
    gc.collect()
    assert not caplog.text


def test_the_caller_gets_the_result_or_the_cancellation_of_the_work():
    async def main():
        assert await shielded(asyncio.sleep(0, "result")) == "result"
        caller = await waiting_for(work := asyncio.Future())
        work.cancel()
        await asyncio.wait([caller])
        assert caller.cancelled()

    asyncio.run(main())
