"""What an AsyncTablet promises beyond the suite for all tables: it batches, keeps order, and never blocks the loop."""
import asyncio
import contextlib
import gc
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pyarrow
import pytest
from support.waiting import WAIT_S, wait_until

from kudu_storage import AsyncTablet, Log, Tablet, schema_of
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.background import blocking
from kudu_storage.errors import (
    DirectoryLocked,
    InvalidArgument,
    ReadOnly,
    RowExists,
    RowInvalid,
    SchemaMismatch,
    TabletClosed,
    WaitTimeout,
)

SCHEMA = schema_of({"id": "int64 key", "n": "int64"})


@pytest.fixture(params=["alone", "guest"])
def tablet(request, tmp_path):
    options = {"create": SCHEMA, "durability": "os", "shared": request.param == "guest"}
    with Tablet.open(tmp_path, **options) as first:
        if request.param == "alone":
            yield first
        else:
            with Tablet.open(tmp_path, **options) as guest:
                yield guest


async def cancelled_in_its_thread(call):
    """Return the call's task, which was cancelled before its thread could finish."""
    may_run, run = threading.Event(), blocking._call
    with mock.patch.object(blocking, "_call", lambda *arguments: may_run.wait(WAIT_S) and run(*arguments)):
        task = asyncio.ensure_future(call)
        await asyncio.sleep(0)
    assert task.cancel()
    may_run.set()
    return task


def test_concurrent_writes_share_log_entries_and_each_gets_its_own_outcome(tablet):
    async def main():
        table = AsyncTablet(tablet)
        return await asyncio.gather(*(table.insert((key % 500, key)) for key in range(1000)),
                                    table.increment(7, {"n": 1}), return_exceptions=True)

    *outcomes, sums = asyncio.run(main())
    assert outcomes[:500] == [None] * 500 and sums == {"n": 8}
    assert [(type(error), error.key) for error in outcomes[500:]] == [(RowExists, {"id": key}) for key in range(500)]
    assert tablet.log.last.index < 5


def test_writes_that_wait_for_a_transaction_leave_the_loop_free_and_keep_their_order(tablet):
    has_begun, may_end = threading.Event(), threading.Event()

    def hold():
        with tablet.transaction():
            has_begun.set()
            may_end.wait(WAIT_S)

    async def main():
        table, holding = AsyncTablet(tablet), asyncio.create_task(asyncio.to_thread(hold))
        await asyncio.to_thread(has_begun.wait, WAIT_S)
        first = table.upsert((1, 1))
        with pytest.raises(WaitTimeout, match="may still be applied"):
            await table.upsert((1, 2), timeout="10ms")
        table.upsert((1, 3)).cancel()
        last = table.upsert((1, 4))
        assert await table.get(1) is None and not first.done()
        may_end.set()
        await asyncio.gather(first, last, holding)

    asyncio.run(main())
    assert tablet.get(1) == (1, 4)


def test_all_rows_of_a_request_fail_if_their_column_was_dropped_meanwhile(tablet):
    async def main():
        table = AsyncTablet(tablet)
        writes = [table.insert((key, key)) for key in range(1500)]
        alterer = tablet.new_table_alterer()
        alterer.drop_column("n")
        alterer.alter()
        return await asyncio.gather(*writes, return_exceptions=True)

    assert {type(outcome) for outcome in asyncio.run(main())} <= {RowInvalid, SchemaMismatch}
    assert tablet.count() == 0


def test_a_cancelled_read_loses_no_batch_and_a_failed_scan_never_looks_complete(tablet):
    tablet.insert_arrow(pyarrow.table({"id": range(30), "n": range(30)}))

    async def main():
        table = AsyncTablet(tablet)
        batches = table.scanner().set_batch_rows(10).ordered().xbatches()
        await cancelled_in_its_thread(anext(batches))
        assert [key async for batch in batches for key, _ in batch] == list(range(30))
        failing = table.scanner().set_snapshot(1 << 63).xbatches()
        for _ in range(2):
            with pytest.raises(InvalidArgument):
                await anext(failing)

    asyncio.run(main())


def test_closing_writes_the_queued_rows_and_a_table_serves_one_loop_after_another(tmp_path):
    async def write_and_close():
        table.insert((2, 2))
        await table.close()
        with pytest.raises(TabletClosed):
            await table.insert((3, 3))

    async def open_and_write():
        opened = await AsyncTablet.open(tmp_path, create=SCHEMA)
        await opened.insert((1, 1))
        return opened

    async def read():
        async with AsyncTablet.open(tmp_path, read_only=True) as view:
            with pytest.raises(ReadOnly):
                await view.delete(1)
            return await view.scanner().read_all_tuples()

    table = asyncio.run(open_and_write())
    asyncio.run(write_and_close())
    assert asyncio.run(read()) == [(1, 1), (2, 2)]


def test_a_dropped_table_unlocks_its_directory(tmp_path):
    async def main():
        await (await AsyncTablet.open(tmp_path, create=SCHEMA)).insert((1, 1))

    def rows():
        """The thread that has made the last call may be the one that drops the tablet, a moment later."""
        gc.collect()
        with contextlib.suppress(DirectoryLocked), Tablet.open(tmp_path) as tablet:
            return tablet.to_dicts()

    asyncio.run(main())
    wait_until(lambda: rows() == [{"id": 1, "n": 1}])


def test_a_cancelled_frame_stops_and_never_overwrites_a_later_write(tablet):
    is_reading, may_go_on, read_count = threading.Event(), threading.Event(), itertools.count()
    part = pyarrow.record_batch({"id": range(50_000), "n": [0] * 50_000})

    def parts():
        while next(read_count) < 100:
            is_reading.set()
            may_go_on.wait(WAIT_S)
            yield part

    async def main():
        table = AsyncTablet(tablet)
        writing = asyncio.create_task(table.upsert_arrow(pyarrow.RecordBatchReader.from_batches(part.schema, parts())))
        await asyncio.to_thread(is_reading.wait, WAIT_S)
        writing.cancel()
        await asyncio.wait([writing])
        later = table.upsert((1, 1))
        await table.get(1)
        may_go_on.set()
        await later

    asyncio.run(main())
    assert tablet.get(1) == (1, 1) and next(read_count) < 5


def test_no_call_waits_for_the_programs_executor_and_no_read_for_waiting_writes(tablet):
    has_begun, may_end = threading.Event(), threading.Event()

    def hold():
        with tablet.transaction():
            has_begun.set()
            may_end.wait(WAIT_S)

    async def main():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        table, holding = AsyncTablet(tablet), asyncio.get_running_loop().run_in_executor(None, hold)
        has_begun.wait(WAIT_S)
        frames = [asyncio.create_task(table.upsert_arrow(pyarrow.table({"id": [key]}))) for key in range(40)]
        assert await table.get(1, timeout=WAIT_S / 2) is None and await table.count() == 0
        with pytest.raises(WaitTimeout):
            await table.upsert_arrow(pyarrow.table({"id": [0]}), timeout="10ms")
        may_end.set()
        assert await asyncio.gather(holding, *frames) == [None] + [1] * 40

    asyncio.run(main())


def test_opening_does_not_need_the_default_executor(tmp_path):
    async def main():
        asyncio.get_running_loop().set_default_executor(unusable := ThreadPoolExecutor(1))
        unusable.shutdown()
        async with AsyncTablet.open(tmp_path, create=SCHEMA) as table:
            assert await table.count() == 0

    asyncio.run(main())


def test_a_cancelled_close_still_closes(tmp_path):
    async def main():
        table = await AsyncTablet.open(tmp_path, create=SCHEMA)
        closing = await cancelled_in_its_thread(table.close())
        await asyncio.wait([closing])
        assert closing.cancelled() and table.blocking.closed

    asyncio.run(main())


@pytest.mark.simulated
@pytest.mark.parametrize("has_opened", [False, True])
@pytest.mark.parametrize("kind", ["log", "tablet"])
def test_an_open_right_after_a_cancelled_one_works(tmp_path, kind, has_opened):
    def opening(**options):
        return Log.aopen(tmp_path, create=True, **options) if kind == "log" else AsyncTablet.open(
            tmp_path, create=SCHEMA, **options)

    async def main():
        disk = RecordingDisk()
        if not has_opened:
            disk.hold("sync_dir")
        may_run, run = threading.Event(), blocking._call        # On newer Pythons, the task could end in one step.
        with mock.patch.object(blocking, "_call", lambda *arguments: may_run.wait(WAIT_S) and run(*arguments)):
            cancelled = asyncio.ensure_future(opening(disk=disk))
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        may_run.set()
        time.sleep(1)       # Its thread gets as far as it can.
        assert cancelled.cancel()
        asyncio.get_running_loop().call_later(1, disk.release)
        async with await opening():
            assert cancelled.cancelled()

    asyncio.run(main())


@pytest.mark.simulated
def test_a_write_that_is_cancelled_while_it_waits_for_a_transaction_is_withdrawn(tablet):
    async def main():
        table = AsyncTablet(tablet)
        with tablet.transaction():
            for write in table.upsert((1, 1)), table.upsert_arrow(pyarrow.table({"id": [2]})):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(write, 1)
            await asyncio.sleep(1)
        await table.insert((3, 3))
        assert await table.count() == 1

    asyncio.run(main())
