"""The transactions of an AsyncTablet: they are serializable among tasks, and no mistake or cancellation hangs."""
import asyncio
import contextlib
import time

import pytest
from support.waiting import WAIT_S, in_loop

from kudu_storage import AsyncTablet, Tablet, schema_of
from kudu_storage.errors import CalledWithin, InvalidArgument, RowExists, TabletClosed, TransactionAborted, WaitTimeout


@pytest.fixture(params=["alone", "guest"])
def table(request, tmp_path):
    options = {"create": schema_of({"id": "int64 key", "n": "int64"}), "shared": request.param == "guest"}
    with Tablet.open(tmp_path, durability="os", **options) as first:
        first.insert((1, 0))
        with Tablet.open(tmp_path, durability="os", **options) if options["shared"] else first as tablet:
            yield AsyncTablet(tablet)


@contextlib.asynccontextmanager
async def held_by_another_task(table):
    async def hold():
        async with table.transaction():
            has_begun.set()
            await may_end.wait()

    has_begun, may_end = asyncio.Event(), asyncio.Event()
    holding = asyncio.create_task(hold())
    await has_begun.wait()
    yield
    may_end.set()
    await holding


async def add_one(table, **options):
    async with table.transaction(**options) as t:
        await t.update((1, (await t.get(1))["n"] + 1))


@in_loop
async def test_concurrent_transactions_and_writes_lose_no_update(table):
    await asyncio.gather(*(write for _ in range(10) for write in (add_one(table), table.increment(1, {"n": 1}))))
    assert await table.get(1) == (1, 20)


@in_loop
async def test_a_transaction_sees_earlier_calls_and_its_own_writes_also_if_they_are_not_awaited(table):
    table.insert((2, 2))
    async with table.transaction() as t:
        assert await t.increment(2, {"n": 1}) == {"n": 3}
        await t.delete(1, expect={"n": 0})
        await t.apply(table.blocking.new_insert_ignore((2, 9)))
        assert (await t.scan(t["id"] > 0)).to_dicts() == [{"id": 2, "n": 3}] and await table.get(1) == (1, 0)
        row = {}
        for row["id"] in 3, 4:
            t.upsert(row)
    assert await table.scanner().to_tuples() == [(2, 3), (3, None), (4, None)]
    with pytest.raises(InvalidArgument, match="only inside"):
        await t.get(1)
    with pytest.raises(InvalidArgument, match="only one block"):
        await t.__aenter__()


@in_loop
async def test_a_rejected_write_or_an_exception_writes_nothing(table):
    with pytest.raises(TransactionAborted):
        async with table.transaction() as t:
            await t.insert((2, 2))
            with pytest.raises(RowExists):
                await t.insert((1, 1))
    with pytest.raises(KeyError):
        async with table.transaction() as t:
            await t.insert((2, 2))
            raise KeyError
    await table.insert((2, 0))
    assert await table.count() == 2


@pytest.mark.simulated
@in_loop
async def test_a_cancellation_at_any_step_writes_all_or_nothing_and_releases_the_tablet(table):
    async def write_pair(key):
        async with table.transaction() as t:
            await t.insert((key, 0))
            await t.insert((-key, 0))

    outcomes = set()
    for key in range(2, 32):
        writing = asyncio.create_task(write_pair(key))
        for _ in range(key - 2):
            await asyncio.sleep(0)
            time.sleep(0.01)        # The threads take their steps.
        writing.cancel()
        await asyncio.wait([writing])
        await add_one(table, timeout=WAIT_S)
        outcomes.add((await table.get_many([key, -key])).count(None))
    assert outcomes == {0, 2}


@in_loop
async def test_a_call_that_would_wait_for_its_own_block_is_refused(table):
    async with table.transaction() as t:
        for call in (lambda: table.upsert((1, 5)), lambda: table.delete_where(table["id"] == 1),
                     lambda: asyncio.create_task(add_one(table)), lambda: AsyncTablet(table.blocking).delete(1),
                     lambda: table.blocking.delete(1), lambda: asyncio.to_thread(table.blocking.delete, 1)):
            with pytest.raises(CalledWithin):
                await call()
        await t.update((1, 1))
    assert await table.increment(1, {"n": 1}) == {"n": 2}


@in_loop
async def test_other_tasks_wait_or_time_out_but_cannot_block_the_loop(table):
    session = table.blocking.new_session()
    session.apply(table.blocking.new_insert((2, 2)))
    async with held_by_another_task(table):
        flushing = asyncio.create_task(session.flush_async())
        with pytest.raises(WaitTimeout):
            await add_one(table, timeout="10ms")
        with pytest.raises(CalledWithin, match="block the event loop"):
            table.blocking.delete(1)
    await flushing
    assert await table.get_many([1, 2]) == [(1, 0), (2, 2)]


@in_loop
async def test_closing_within_the_block_aborts_it(table):
    with pytest.raises(TabletClosed):
        async with table.transaction() as t:
            await t.insert((2, 2))
            await table.close()


@in_loop
async def test_a_write_has_the_values_of_its_call(tmp_path):
    async with AsyncTablet.open(tmp_path, create=schema_of({"id": "int64 key", "tags": "string"})) as table:
        async with table.transaction() as t:
            t.insert({"id": 1, "tags": (tags := [1])})
            t.apply(operation := table.blocking.new_insert((2, tags)))
            operation["id"], tags[0] = 3, 9
        assert await table.to_rows() == [(1, "[1]"), (2, "[1]")]
