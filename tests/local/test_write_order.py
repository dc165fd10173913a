"""All writes of a table object take effect in the order of their calls, unless they were given up."""
import asyncio
import contextlib
import contextvars
import gc
import inspect
import itertools
import queue
import signal
import threading
import time

import pyarrow
import pytest
from support.waiting import WAIT_S, in_loop, wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage import AsyncTablet, Tablet, schema_of
from kudu_storage.client import aio
from kudu_storage.client.session import _sessions
from kudu_storage.errors import ClusterError, InvalidArgument, KuduStorageError, RowExists
from kudu_storage.rpc.channel import Channel
from kudu_storage.table import write_queue

pytestmark = pytest.mark.simulated_servers
SCHEMA = schema_of({"id": "int64 key", "n": "int64", "data": "binary"})
NUMBERS = itertools.count()
WRITES = {
    "row": lambda table, n, **options: table.upsert({"id": 1, "n": n}, **options),
    "frame": lambda table, n, **options: table.upsert_arrow(pyarrow.table({"id": [1], "n": [n]}), **options),
    "list": lambda table, n, **options: table.upsert_many([{"id": 1, "n": n}], **options),
    "predicate": lambda table, n, **options: table.update_where(table["id"] == 1, {"n": n}, **options),
}


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as started:
        yield started


@pytest.fixture(params=["tablet", "guest", "cluster"])
def opened(request, tmp_path, monkeypatch):
    monkeypatch.setattr(write_queue, "SOURCE_PATIENCE_S", WAIT_S)
    masters = request.getfixturevalue("cluster").master_addresses if request.param == "cluster" else None

    @contextlib.asynccontextmanager
    async def open_table():
        async with contextlib.AsyncExitStack() as stack:
            if masters:
                client = await stack.enter_async_context(aio.connect(masters))
                table = await client.create_table(f"t{next(NUMBERS)}", SCHEMA,
                                                  kudu.Partitioning().add_hash_partitions("id", 2))
            else:
                options = {"create": SCHEMA, "durability": "os", "shared": request.param == "guest"}
                if options["shared"]:
                    stack.enter_context(Tablet.open(tmp_path, **options))
                table = await stack.enter_async_context(AsyncTablet.open(tmp_path, **options))
            await table.insert({"id": 1, "n": 0})
            yield table

    return open_table


def stream_after(act):
    def parts():
        act()
        yield part

    part = pyarrow.record_batch({"id": [0]})
    return pyarrow.RecordBatchReader.from_batches(part.schema, parts())


@contextlib.asynccontextmanager
async def queue_held(table):
    may_end = threading.Event()
    holding = asyncio.create_task(table.upsert_arrow(stream_after(lambda: may_end.wait(WAIT_S))))
    try:
        yield
    finally:
        may_end.set()
        await holding


async def stored(table):
    return (await table.get(1))["n"]


@in_loop
async def test_the_later_call_wins_whichever_is_awaited_first(opened):
    async with opened() as table:
        for first, second in itertools.product(WRITES.values(), repeat=2):
            await asyncio.gather(first(table, 1), second(table, 2))
            assert await stored(table) == 2
            earlier = asyncio.ensure_future(first(table, 3))
            await second(table, 4)
            await earlier
            assert await stored(table) == 4
        assert await asyncio.gather(table.insert({"id": 2}), table.delete_where(table["id"] >= 2),
                                    table.insert({"id": 2})) == [None, 1, None]


@in_loop
async def test_a_coroutine_writes_nothing_until_it_is_awaited(opened):
    async with opened() as table:
        never, later = table.delete_where(table["id"] == 1), WRITES["frame"](table, 5)
        assert await table.increment(1, {"n": 1}) == {"n": 1}
        await later
        assert await stored(table) == 5
        await asyncio.gather(asyncio.wait_for(WRITES["frame"](table, 6), WAIT_S), WRITES["row"](table, 7))
        assert await stored(table) == 7
        never.close()


@in_loop
async def test_the_producer_of_a_stream_may_write_to_the_same_table(opened, monkeypatch):
    monkeypatch.setattr(write_queue, "SOURCE_PATIENCE_S", 0.01)
    parts, part = queue.Queue(), pyarrow.record_batch({"id": [1], "n": [2]})
    async with opened() as table:
        stream = pyarrow.RecordBatchReader.from_batches(part.schema, iter(parts.get, None))
        writing = asyncio.create_task(table.upsert_arrow(stream))
        try:
            for write in WRITES.values():
                await write(table, 1, timeout=WAIT_S)
            parts.put(part)
        finally:
            parts.put(None)
        await writing
        assert await stored(table) == 2


@pytest.mark.parametrize("opened", ["tablet"], indirect=True)
@in_loop
async def test_a_frame_needs_no_task_if_the_queue_is_idle(opened):
    loop, seen = asyncio.get_running_loop(), []
    async with opened() as table:
        await table.upsert_arrow(stream_after(lambda: seen.append(asyncio.all_tasks(loop))))
        assert seen == [asyncio.all_tasks()]


@in_loop
async def test_writes_that_are_given_up_in_the_queue_are_dropped(opened):
    async with opened() as table:
        async with queue_held(table):
            for write in WRITES.values():
                with pytest.raises(TimeoutError):
                    await write(table, 1, timeout="1ms")
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(write(table, 2), 0.001)
                asyncio.ensure_future(write(table, 3)).cancel()
            WRITES["frame"](table, 4).close()
        assert await table.increment(1, {"n": 10}) == {"n": 10}


@in_loop
async def test_the_other_rows_of_a_request_keep_their_values_and_outcomes(opened):
    async with opened() as table:
        table.insert((2, 2, b"dropped")).cancel()
        writes = [table.insert((3, 3, buffer := bytearray(b"kept")))]
        buffer[:] = b"changed"
        table.increment(1, {"n": 100}).cancel()
        writes += table.increment(1, {"n": 1}), table.insert({"id": 1})
        inserted, sums, error = await asyncio.gather(*writes, return_exceptions=True)
        assert (inserted, sums, type(error), error.key) == (None, {"n": 1}, RowExists, {"id": 1})
        assert await table.get_many([2, 3]) == [None, (3, 3, b"kept")]


@in_loop
async def test_the_write_of_a_frame_is_a_coroutine_like_any_other(opened):
    variable, seen, loop = contextvars.ContextVar("request"), [], asyncio.get_running_loop()

    async def from_another_loop():
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(WRITES["frame"](table, 6), loop))

    async with opened() as table:
        assert inspect.iscoroutinefunction(table.upsert_arrow) and inspect.iscoroutinefunction(table.delete_where)
        unawaited = table.delete_where(table["id"] == 1)
        assert inspect.iscoroutine(unawaited) and await table.count() == 1
        unawaited.close()
        errors = await asyncio.gather(table.delete_where([]), WRITES["frame"](table, 1, timeout="soon"),
                                      return_exceptions=True)
        assert all(isinstance(error, InvalidArgument) for error in errors) and await stored(table) == 0
        await (await asyncio.to_thread(WRITES["frame"], table, 5))
        assert await stored(table) == 5
        await asyncio.to_thread(asyncio.run, from_another_loop())
        assert await stored(table) == 6
        row = table.upsert({"id": 2})
        variable.set("mine")
        await asyncio.gather(row, table.upsert_arrow(stream_after(lambda: seen.append(variable.get()))))
        assert seen == ["mine"]


@pytest.mark.simulated
@in_loop
async def test_a_frame_does_not_time_out_while_earlier_writes_complete(opened):
    async with opened() as table:
        await asyncio.gather(*(table.upsert_arrow(stream_after(lambda: threading.Event().wait(0.2)), timeout=0.5)
                               for _ in range(5)))
        assert await table.count() == 2


@in_loop
async def test_closing_completes_a_queued_frame(opened):
    async with opened() as table:
        writing = asyncio.create_task(WRITES["frame"](table, 1, on_error="raise"))
    assert await writing == 1


@pytest.mark.parametrize("opened", ["cluster"], indirect=True)
@in_loop
async def test_a_write_to_a_paused_server_that_was_given_up_replaces_no_later_one(opened, cluster):
    async with opened() as table:
        for write, options in itertools.product(WRITES.values(), [{}, {"timeout": 0.02}]):
            cluster.pause(*cluster.tservers)
            try:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(write(table, 1, **options), 0.05)
                later = WRITES["row"](table, 2)
                await asyncio.wait([later], timeout=0.01)
            finally:
                cluster.resume(*cluster.tservers)
            await later
            assert await table.increment(1, {"n": 1}) == {"n": 3}


@pytest.mark.parametrize("opened", ["cluster"], indirect=True)
@pytest.mark.parametrize("name", ["row", "frame", "list"])
@in_loop
async def test_nothing_is_sent_to_a_tablet_that_still_has_a_timed_out_write(opened, cluster, name):
    async with opened() as table:
        cluster.pause(*cluster.tservers)
        try:
            with pytest.raises(TimeoutError):
                await WRITES[name](table, 1, timeout=0.1)
            with pytest.raises(TimeoutError):
                await WRITES[name](table, 100, timeout=0.1)
        finally:
            cluster.resume(*cluster.tservers)
        assert (await table.increment(1, {"n": 1}))["n"] < 100


@pytest.mark.parametrize("opened", ["cluster"], indirect=True)
@in_loop
async def test_all_table_objects_of_a_client_wait_for_a_timed_out_write(opened, cluster):
    async with opened() as table:
        others = [await table.client.table(table.name) for _ in range(3)]
        cluster.pause(*cluster.tservers)
        try:
            with pytest.raises(TimeoutError):
                await WRITES["frame"](table, 1, timeout=0.1)
            later = [other.increment(1, {"n": 10}) for other in others[1:]]
            with pytest.raises(TimeoutError):
                await WRITES["frame"](others[0], 100, timeout=0.1)
        finally:
            cluster.resume(*cluster.tservers)
        await asyncio.gather(*later)
        assert await stored(table) in (20, 21)


@pytest.mark.parametrize("opened", ["cluster"], indirect=True)
@in_loop
async def test_the_server_gets_the_callers_timeout(opened, monkeypatch):
    def record(*arguments, **options):
        timeouts.append(options["timeout_s"])
        return start_call(*arguments, **options)

    timeouts, start_call = [], Channel.start_call
    async with opened() as table:
        monkeypatch.setattr(Channel, "start_call", record)
        for write in WRITES.values():
            await write(table, 1, timeout=20)
        assert len(timeouts) >= len(WRITES) and max(timeouts) <= 20


@pytest.mark.parametrize("opened", ["cluster"], indirect=True)
@in_loop
async def test_a_timed_out_write_does_not_excuse_the_silence_of_its_connection(opened, cluster):
    async with opened() as table:
        cluster.pause(*cluster.tservers)
        try:
            with pytest.raises(TimeoutError):
                await WRITES["frame"](table, 1, timeout=0.1)
            [attempt] = table.client.cluster.writer._overdue
            watch = attempt.channel._watches[attempt.connection]
            watch._probed_at, watch._ahead_of_probe = 0, attempt.connection.calls_in_flight()
            assert watch._ahead_of_probe and watch._is_probe_overdue(0)
        finally:
            cluster.resume(*cluster.tservers)


def flush_row(table, n, timeout):
    session = table.client.new_session(timeout_ms=int(timeout * 1000))
    session.apply(table.new_upsert({"id": 1, "n": n}))
    session.flush()


@pytest.mark.parametrize("write", [WRITES["row"], WRITES["frame"], flush_row], ids=["row", "frame", "session"])
def test_a_blocking_client_sends_nothing_after_a_timed_out_write_and_closes_at_once(cluster, write):
    with kudu.Client(cluster.master_addresses) as client:
        client.create_table(name := f"t{next(NUMBERS)}", SCHEMA, kudu.Partitioning().add_hash_partitions("id", 2))
        (table := client.table(name)).insert({"id": 1, "n": 0})
        cluster.pause(*cluster.tservers)
        try:
            with pytest.raises(ClusterError):
                write(table, 1, timeout=0.1)
            with pytest.raises(ClusterError):
                write(table, 100, timeout=0.1)
            cluster.resume(*cluster.tservers)
            assert table.increment(1, {"n": 1}) == {"n": 2}
            cluster.pause(*cluster.tservers)
            with pytest.raises(ClusterError):
                write(table, 3, timeout=0.1)
            began = time.monotonic()
            client.close()
            assert time.monotonic() - began < 5
        finally:
            cluster.resume(*cluster.tservers)


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("write", [WRITES["row"], WRITES["frame"], flush_row], ids=["row", "frame", "session"])
def test_a_blocking_client_sends_nothing_after_an_interrupted_write(write, monkeypatch):
    def interrupt_later(channel, *arguments, **options):
        patch.undo()
        channel._loop.call_later(0.01, signal.pthread_kill, threading.main_thread().ident, signal.SIGUSR1)
        return channel.start_call(*arguments, **options)

    with LocalCluster(1) as cluster, kudu.Client(cluster.master_addresses) as client, monkeypatch.context() as patch:
        client.create_table("t", SCHEMA, kudu.Partitioning().add_hash_partitions("id", 2))
        (table := client.table("t")).insert({"id": 1, "n": 0})
        cluster.pause(*cluster.tservers)
        handler = signal.signal(signal.SIGUSR1, signal.default_int_handler)
        try:
            patch.setattr(Channel, "start_call", interrupt_later)
            with pytest.raises(KeyboardInterrupt):
                write(table, 1, timeout=WAIT_S)
            with pytest.raises(ClusterError):
                write(table, 100, timeout=0.1)
        finally:
            signal.signal(signal.SIGUSR1, handler)
            cluster.resume(*cluster.tservers)
        assert table.increment(1, {"n": 1}) == {"n": 2}
        for session in _sessions:       # Closing would raise the error of one that has not been collected yet.
            session.get_pending_errors()


@in_loop
async def test_all_writes_pass_an_endless_stream(opened):
    def parts():
        while not may_end.wait(0.001):
            yield part

    may_end, part = threading.Event(), pyarrow.record_batch({"id": range(2, 18), "data": [bytes(60_000)] * 16})
    async with opened() as table:
        writing = asyncio.create_task(table.upsert_arrow(pyarrow.RecordBatchReader.from_batches(part.schema, parts())))
        try:
            for n, write in enumerate(WRITES.values(), 1):
                await asyncio.wait_for(write(table, n), WAIT_S / 2)
                assert await stored(table) == n and not writing.done()
        finally:
            may_end.set()
        await writing
        assert await table.count() == 17


@in_loop
async def test_closing_completes_a_stream_that_later_writes_have_passed(opened, monkeypatch):
    monkeypatch.setattr(write_queue, "SOURCE_PATIENCE_S", 0.01)
    may_end = threading.Event()
    async with opened() as table:
        writing = asyncio.create_task(table.upsert_arrow(stream_after(lambda: may_end.wait(WAIT_S)), on_error="raise"))
        await WRITES["row"](table, 1)
        asyncio.get_running_loop().call_later(0.05, may_end.set)
    assert writing.result() == 1


@in_loop
async def test_a_stream_that_outlasts_closing_fails(opened, monkeypatch):
    monkeypatch.setattr(write_queue, "SOURCE_PATIENCE_S", 0.01)
    monkeypatch.setattr(write_queue, "STREAM_END_S", 0.01)
    may_end = threading.Event()
    async with opened() as table:
        writing = asyncio.create_task(table.upsert_arrow(stream_after(lambda: may_end.wait(WAIT_S)), timeout=0.1))
    may_end.set()
    with pytest.raises(KuduStorageError):
        await writing


@in_loop
async def test_a_cancelled_stream_asks_its_source_for_nothing_more(opened):
    def parts():
        try:
            is_reading.set()
            may_go_on.wait(WAIT_S)
            yield from source
        finally:
            has_ended.set()

    is_reading, may_go_on, has_ended = (threading.Event() for _ in range(3))
    source = iter([part := pyarrow.record_batch({"id": [0]})] * 3)
    async with opened() as table:
        writing = asyncio.create_task(table.upsert_arrow(pyarrow.RecordBatchReader.from_batches(part.schema, parts())))
        await asyncio.to_thread(is_reading.wait, WAIT_S)
        writing.cancel()
        await asyncio.wait([writing])
        may_go_on.set()
        del writing
        await asyncio.to_thread(wait_until, lambda: (gc.collect(), has_ended.is_set())[1])
        assert len(list(source)) == 2 and await table.get(0) is None


@in_loop
async def test_a_cancelled_stream_with_a_silent_source_delays_no_later_write(opened):
    is_reading, may_end = threading.Event(), threading.Event()
    async with opened() as table:
        writing = asyncio.create_task(table.upsert_arrow(stream_after(lambda: (is_reading.set(), may_end.wait()))))
        try:
            await asyncio.to_thread(is_reading.wait, WAIT_S)
            writing.cancel()
            await table.upsert({"id": 1, "n": 5}, timeout=WAIT_S)
        finally:
            may_end.set()
        assert await table.get_many([0, 1]) == [None, (1, 5, None)]
