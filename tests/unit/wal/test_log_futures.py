"""The future of an awaited token behaves as asyncio's own does, for each kind of event loop and task."""
import asyncio
import contextvars
import gc
import weakref

import pytest
import uvloop
from support.files.descriptors import spare_descriptors

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import Unsupported, WrongType

TASK_FACTORIES = {"native tasks": None, "eager tasks": asyncio.eager_task_factory}


@pytest.fixture(params=[*TASK_FACTORIES, pytest.param("uvloop", marks=pytest.mark.real_time)])
def run(request, tmp_path):
    """Runs a coroutine function with a log and its disk, which holds all writes until it is released."""
    disk, errors = RecordingDisk(), []
    new_loop = uvloop.new_event_loop if request.param == "uvloop" else None
    with Log.open(tmp_path, create=True, disk=disk) as log, asyncio.Runner(debug=True, loop_factory=new_loop) as runner:
        runner.get_loop().set_task_factory(TASK_FACTORIES.get(request.param))
        runner.get_loop().set_exception_handler(lambda loop, context: errors.append(context))
        disk.hold("write")
        yield lambda main: runner.run(asyncio.wait_for(main(log, disk), 60))
        disk.release()
    assert not errors


def test_asyncios_functions_take_tokens(run):
    async def main(log, disk):
        first, second, third = (log.append(b"x") for _ in range(3))
        waiting = asyncio.gather(first, first, asyncio.wait_for(second, 60), asyncio.shield(third))
        await asyncio.sleep(0)
        disk.release()
        assert await waiting == [first, first, second, third]

    run(main)


def test_a_timeout_ends_the_wait_and_not_the_append(run):
    async def main(log, disk):
        token = log.append(b"x")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(token, 0.001)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.001):
                await token
        disk.release()
        assert await token is token and list(log.payloads()) == [b"x"]

    run(main)


def test_a_cancellation_reaches_the_task_once_with_its_message(run):
    async def main(log, disk):
        async def stubborn():
            token = log.append(b"x")
            with pytest.raises(asyncio.CancelledError, match="shutting down"):
                await token
            disk.release()
            return await token

        task = asyncio.create_task(stubborn())
        await asyncio.sleep(0)
        assert "<Append 1.1..1.1>" in repr(task)
        task.cancel("shutting down")
        assert (await task).done

    run(main)


def test_a_task_that_was_cancelled_before_its_await_does_not_wait(run):
    async def main(log, disk):
        async def cancelled():
            asyncio.current_task().cancel()
            await log.append(b"x")

        task = asyncio.create_task(cancelled())
        await asyncio.wait([task])
        assert task.cancelled()
        reference = weakref.ref(task)
        del task
        await asyncio.sleep(0)
        gc.collect()
        assert reference() is None, "the log keeps a cancelled task until its disk responds"

    run(main)


def test_tasks_that_append_again_need_no_other_event(run):
    async def main(log, disk):
        async def produce():
            for _ in range(20):
                await log.append(b"x")

        disk.release()
        async with asyncio.TaskGroup() as group:
            for _ in range(8):
                group.create_task(produce())
        assert log.durable.index == 160

    run(main)


def test_a_token_is_awaited_without_a_free_descriptor(run):
    async def main(log, disk):
        disk.release()
        log.append(b"opens the segment").wait()
        disk.hold("write")
        asyncio.get_running_loop().call_soon(disk.release)
        with spare_descriptors(0):
            assert (await log.append(b"x")).last.index == 2

    run(main)


def test_the_log_keeps_no_context_of_a_finished_task(run):
    variable = contextvars.ContextVar("request")

    async def handle(log):
        variable.set(request := set())
        await log.append(b"x")
        return weakref.ref(request)

    async def main(log, disk):
        handling = asyncio.create_task(handle(log))
        await asyncio.sleep(0)
        disk.release()
        return await handling

    request = run(main)
    gc.collect()
    assert request() is None


@pytest.mark.parametrize("turns", range(4))
def test_a_cancellation_is_not_lost_when_the_queue_gets_room(tmp_path, turns):
    async def main(log, disk):
        first = log.append(bytes(60_000))
        waiting = asyncio.create_task(log.aappend(bytes(60_000)))
        await asyncio.sleep(0)
        disk.release()
        first.wait()
        for _ in range(turns):
            await asyncio.sleep(0)
        was_pending = waiting.cancel()
        await asyncio.wait([waiting])
        assert waiting.cancelled() == was_pending

    disk = RecordingDisk()
    with Log.open(tmp_path, create=True, disk=disk, queue_size="64KiB") as log:
        disk.hold("write")
        asyncio.run(main(log, disk))


def test_an_append_waits_for_room_without_a_free_descriptor(tmp_path):
    async def main(log, disk):
        log.append(bytes(60_000))
        asyncio.get_running_loop().call_soon(disk.release)
        with spare_descriptors(0):
            await log.aappend(bytes(60_000))

    disk = RecordingDisk()
    with Log.open(tmp_path, create=True, disk=disk, queue_size="64KiB") as log:
        log.append(b"opens the segment").wait()
        asyncio.run(log.aappend(b"loads the modules"))
        log.sync()
        disk.hold("write")
        asyncio.run(main(log, disk))
        assert log.last.index == 4


def test_asyncios_wait_names_the_spelling_that_works(run):
    async def main(log, disk):
        tokens = [log.append(b"x") for _ in range(3)]
        with pytest.raises(WrongType, match=r"asyncio.wait\(map\(asyncio.ensure_future, tokens\)\)"):
            await asyncio.wait(tokens)
        disk.release()
        done, _ = await asyncio.wait(map(asyncio.ensure_future, tokens))
        assert {task.result() for task in done} == set(tokens)

    run(main)


def test_tasks_get_room_in_the_order_of_their_arrival(tmp_path):
    async def main():
        tasks = [asyncio.create_task(log.aappend(payload)) for payload in payloads]
        await asyncio.sleep(0)
        tasks.pop(2).cancel()
        disk.release()
        await asyncio.gather(*tasks)

    disk, payloads = RecordingDisk(), [bytes([number]) * (1 if number % 2 else 40_000) for number in range(12)]
    with Log.open(tmp_path, create=True, disk=disk, queue_size="64KiB") as log:
        disk.hold("write")
        asyncio.run(main())
        assert list(log.payloads()) == payloads[:2] + payloads[3:]


@pytest.mark.real_time
def test_trio_awaits_tokens_and_is_refused_before_any_effect_elsewhere(tmp_path):
    async def main():
        token = log.append(b"x")
        with trio.move_on_after(0.01) as scope:
            await token
        disk.release()
        assert scope.cancelled_caught and await token is token
        for call in log.aappend(b"refused"), anext(log.tail()), log.aclose(), Log.aopen(tmp_path):
            with pytest.raises(Unsupported, match="trio"):
                await call
        assert (await log.append(b"y")).last_index == 2

    trio, disk = pytest.importorskip("trio"), RecordingDisk()
    with Log.open(tmp_path, create=True, disk=disk) as log:
        disk.hold("write")
        trio.run(main)
