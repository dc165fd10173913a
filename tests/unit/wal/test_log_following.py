"""`async for` over a log's tail, and threads that follow a log when their program ends."""
import asyncio
import subprocess
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.racing import DEADLINE_S

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage._native.wal import Entry
from kudu_storage.common.protos import message_class
from kudu_storage.errors import InvalidArgument, LogPoisoned, NotYetWritten
from kudu_storage.wal.abandoned import waiting_thread
from kudu_storage.wal.tail_reader import LogFollower


def run(main: Callable[[Log], Coroutine[Any, Any, None]], directory: Path, **options: Any) -> None:
    async def within() -> None:
        async with await Log.aopen(directory, create=True, disk=RecordingDisk(), **options) as log:
            await asyncio.wait_for(main(log), DEADLINE_S)

    asyncio.run(within())


async def take(follower: LogFollower, count: int) -> list[bytes]:
    return [bytes(await anext(follower)) for _ in range(count)]


async def waiting(log: Log, follower: LogFollower) -> asyncio.Task[Any]:
    """A task that waits for the next entry."""
    task: asyncio.Task[Any] = asyncio.create_task(take(follower, 1))
    for _ in range(5):
        await asyncio.sleep(0)
    assert not task.done()
    return task


@pytest.mark.parametrize("cache_size", [0, 1 << 20])
def test_async_for_yields_existing_and_new_entries(cache_size: int, tmp_path: Path) -> None:
    async def main(log: Log) -> None:
        expected = [b"%d" % i * 40 for i in range(1000)]
        await log.append_many(expected[:400])
        seen = []

        async def follow() -> None:
            async for entry in log.tail(1):
                seen.append(bytes(entry))
                if len(seen) == len(expected):
                    break

        task = asyncio.create_task(follow())
        for payload in expected[400:]:
            log.append(payload)
            if len(payload) % 120 == 0:
                await asyncio.sleep(0)
        await task
        assert seen == expected

    run(main, tmp_path, cache_size=cache_size, segment_size="16KiB")


def test_async_tail_ends_on_close_or_timeout(tmp_path: Path) -> None:
    async def main(log: Log) -> None:
        await log.append(b"x")
        assert [bytes(entry) async for entry in log.tail(timeout=0)] == [b"x"]
        assert [entry async for entry in log.tail(2, timeout=0.01)] == []
        follower = log.tail(2)
        task = await waiting(log, follower)
        log.close()
        with pytest.raises(StopAsyncIteration):
            await task
        with pytest.raises(StopAsyncIteration):
            await anext(follower)

    run(main, tmp_path)


def test_async_tail_raises_when_the_log_is_poisoned(tmp_path: Path) -> None:
    async def main(log: Log) -> None:
        task = await waiting(log, log.tail())
        log.writer.poison(5)
        with pytest.raises(LogPoisoned):
            await task
        with pytest.raises(LogPoisoned):
            log.close()

    run(main, tmp_path)


def test_async_tail_can_be_cancelled_and_resumed(tmp_path: Path) -> None:
    async def main(log: Log) -> None:
        follower = log.tail()
        for payload in (b"1", b"2"):
            task = await waiting(log, follower)
            with pytest.raises(InvalidArgument, match="another task"):
                await anext(follower)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            await log.append(payload)
            assert await take(follower, 1) == [payload]

    run(main, tmp_path)


def test_a_follower_that_never_has_to_wait_can_be_cancelled(tmp_path: Path) -> None:
    async def main(log: Log) -> None:
        async def feed_itself() -> None:
            async for _ in log.tail():
                log.append(b"more").wait()

        log.append(b"first").wait()
        task = asyncio.create_task(feed_itself())
        while log.last.index < 100:
            await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    run(main, tmp_path, durability="os")


@pytest.mark.parametrize("cache_size", [0, 1 << 20])
def test_async_tail_yields_no_truncated_entry(cache_size: int, tmp_path: Path) -> None:
    async def main(log: Log) -> None:
        await log.append_many([b"%d" % i for i in range(1, 11)])
        before, behind = log.tail(), log.tail()
        assert await take(before, 1) == [b"1"]
        assert (await take(behind, 5))[-1] == b"5"
        log.truncate_after(2)
        with pytest.raises(NotYetWritten):
            await anext(behind)
        assert await take(before, 1) == [b"2"]
        task = await waiting(log, before)
        await asyncio.get_running_loop().run_in_executor(None, log.truncate_after, 2)
        await log.append(b"three")
        assert await task == [b"three"]

    run(main, tmp_path, cache_size=cache_size)


def test_an_entry_replaced_before_the_task_resumes_causes_no_timeout(tmp_path: Path) -> None:
    async def main(log: Log) -> None:
        log.append_replicate(replicate(1, 1)).wait()
        task = await waiting(log, log.tail(2))
        log.append_replicate(replicate(1, 2)).wait()
        log.append_replicate(replicate(2, 1), replace=True).wait()
        with pytest.raises(NotYetWritten):
            await task

    run(main, tmp_path)


def test_entries_replaced_during_a_read_are_read_again(tmp_path: Path) -> None:
    class CutWithin(LogFollower):
        def _entries(self, backend: Any, *arguments: Any) -> Iterator[Entry]:
            log = backend._front()
            for entry in super()._entries(backend, *arguments):
                yield entry
                if bytes(entry) == b"old":
                    log.truncate_after(1)
                    log.append_many([b"new", b"newer"]).wait()

    async def main(log: Log) -> None:
        await log.append_many([b"first", b"old", b"older"])
        follower = CutWithin(log._backend, 2, None)
        assert await take(follower, 2) == [b"new", b"newer"]

    run(main, tmp_path)


def replicate(term: int, index: int) -> Any:
    message: Any = message_class("kudu.consensus.ReplicateMsg")()
    message.id.term, message.id.index, message.timestamp = term, index, 10 * term + index
    message.op_type = 1          # NO_OP
    return message


def test_followers_on_other_event_loops_do_not_conflict_with_awaited_tokens(tmp_path: Path) -> None:
    async def main(log: Log) -> None:
        def follow() -> list[bytes]:
            return asyncio.run(take(log.tail(), 3))

        there = asyncio.get_running_loop().run_in_executor(None, follow)
        here = asyncio.create_task(take(log.tail(), 3))
        for payload in (b"1", b"2", b"3"):
            await log.append(payload)
        assert await there == await here == [b"1", b"2", b"3"]

    run(main, tmp_path)


FAILS: dict[str, str] = {
    "to_thread": "asyncio.get_running_loop().create_task(asyncio.to_thread(consume, log))",
    "executor": "asyncio.get_running_loop().run_in_executor(None, consume, log)",
    "thread": "threading.Thread(target=consume, args=(log,)).start()",
    "own executor": "POOL.submit(consume, log)",
    "task": "asyncio.create_task(follow(log))",
}
PROGRAM = """
import asyncio, concurrent.futures, sys, threading
from kudu_storage import Log
POOL = concurrent.futures.ThreadPoolExecutor()
seen = threading.Event()
def consume(log):
    for entry in log.tail():
        seen.set()
    print("the consumer ended", flush=True)
async def follow(log):
    try:
        async for entry in log.tail():
            seen.set()
    finally:
        print("the consumer ended", flush=True)
async def main():
    log = await Log.aopen(sys.argv[1], create=True, durability="os")
    {start}
    await log.append(b"x")
    while not seen.is_set():
        await asyncio.sleep(0.001)
    raise RuntimeError("a fault of the service")
asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("how", FAILS)
def test_a_failing_program_exits_although_it_follows_a_log(how: str, tmp_path: Path) -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM.replace("{start}", FAILS[how]), str(tmp_path)], text=True,
                          capture_output=True, timeout=DEADLINE_S)
    assert done.returncode == 1 and "a fault of the service" in done.stderr
    assert done.stdout == "the consumer ended\n"


def test_a_user_thread_is_not_mistaken_for_an_event_loop_thread(tmp_path: Path) -> None:
    found: list[bool] = []

    def look(_: object) -> None:
        with waiting_thread() as thread:
            found.append(thread.is_abandoned())

    for arguments in ((tmp_path,), (print,)):
        thread = threading.Thread(target=look, args=arguments, name="asyncio consumer")
        thread.start()
        thread.join()
    assert found == [False, False]


@pytest.mark.slow
@pytest.mark.parametrize("pause", ["time.sleep(0.6)", "list(log.tail(log.last.index + 1, timeout=0.6))"])
def test_a_follower_thread_continues_while_another_appends_after_main_returns(pause: str, tmp_path: Path) -> None:
    """The main thread ends at once; its threads are the program."""
    program = """
import sys, threading, time
from kudu_storage import Log
log = Log.open(sys.argv[1], create=True, durability="os")
def consume():
    for entry in log.tail():
        print(entry.index, flush=True)
def produce():
    for _ in range(2):
        {pause}
        log.append(b"x").wait()
threading.Thread(target=consume).start()
threading.Thread(target=produce).start()
"""
    done = subprocess.run([sys.executable, "-c", program.replace("{pause}", pause), str(tmp_path)], text=True,
                          capture_output=True, timeout=DEADLINE_S)
    assert (done.stdout, done.stderr) == ("1\n2\n", "")


@pytest.mark.parametrize("reader_of", [Log.read, Log.tail])
def test_a_reader_keeps_its_log_open_and_nothing_else_does(tmp_path, reader_of):
    log = Log.open(tmp_path, create=True)
    log.append(b"a").wait()
    reader = reader_of(log)
    del log
    assert bytes(next(reader)) == b"a"
    del reader
    Log.open(tmp_path).close()
