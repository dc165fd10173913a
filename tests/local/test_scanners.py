"""A cluster's scanners in ordinary programs: read twice, read in parts, paused, dropped, sent to other processes."""
import asyncio
import copy
import pickle
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import islice
from typing import Any

import pytest
from support.waiting import WAIT_S, in_loop, until, wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.client import aio
from kudu_storage.client.cluster.keep_alive import KeepAlive
from kudu_storage.client.cluster.table_scan import TableScan
from kudu_storage.client.cluster.tablet_scan import TabletScan
from kudu_storage.client.keep_alive_thread import keep_alive_thread_of
from kudu_storage.errors import BadFormat, MissingExtra
from kudu_storage.rpc.connection import Reply
from kudu_storage.rpc.proxy import Proxy

pytestmark = pytest.mark.simulated_servers
pyarrow = pytest.importorskip("pyarrow")

ROWS = [(i, f"row {i}" if i % 5 else None) for i in range(4000)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1) as started:
        yield started


@pytest.fixture(scope="module")
def table(cluster: LocalCluster) -> kudu.Table:
    """Four tablets, each of which takes several responses at the smallest batch size."""
    made = create_table(cluster.connect(), "rows", {"id": "int64 key", "text": "string"}, buckets=4)
    made.insert_arrow(pyarrow.table(list(zip(*ROWS, strict=True)), names=["id", "text"]))
    return made


@pytest.fixture
def scanner(table: kudu.Table) -> Iterator[kudu.Scanner]:
    with table.scanner().set_batch_size_bytes(1) as made:
        yield made


def streamed(scanner: kudu.Scanner) -> list[tuple[Any, ...]]:
    return [tuple(row.values()) for row in pyarrow.table(scanner).to_pylist()]


def batch_by_batch(scanner: kudu.Scanner) -> list[tuple[Any, ...]]:
    rows = []
    while scanner.has_more_rows():
        rows += scanner.next_batch()
    return rows


Reader = Callable[[kudu.Scanner], list[tuple[Any, ...]]]
WHOLE: dict[str, Reader] = {"tuples": lambda scanner: scanner.read_all_tuples(), "stream": streamed,
                            "arrow": lambda scanner: list(scanner.to_arrow().tuples())}
LOOPS: dict[str, Reader] = {"rows": list, "xbatches": lambda scanner: [row for b in scanner.xbatches() for row in b]}
READERS = WHOLE | LOOPS | {"batches": batch_by_batch}


# -- a second use ------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("first", WHOLE)
@pytest.mark.parametrize("second", WHOLE | LOOPS)
def test_a_scanner_that_was_read_as_a_whole_is_read_again(scanner: kudu.Scanner, first: str, second: str) -> None:
    assert sorted(READERS[first](scanner)) == ROWS
    assert not scanner.has_more_rows()
    assert sorted(READERS[second](scanner)) == ROWS


@pytest.mark.parametrize("read", READERS)
def test_counting_consumes_no_rows_and_no_columns(scanner: kudu.Scanner, read: str) -> None:
    assert scanner.count() == len(ROWS)
    assert sorted(READERS[read](scanner)) == ROWS
    assert scanner.count() == len(ROWS)


@pytest.mark.parametrize("read", READERS)
def test_every_reader_continues_at_the_row_where_a_loop_stopped(scanner: kudu.Scanner, read: str) -> None:
    first = [*islice(scanner, 5), *islice(scanner, 3), *next(scanner.xbatches()), next(iter(scanner))]
    assert sorted(first + READERS[read](scanner)) == ROWS
    for again in ("stream", "arrow"):
        with pytest.raises(kudu.KuduBadStatus, match="already been read"):
            READERS[again](scanner)
    assert sorted(READERS[read](scanner.open())) == ROWS


@pytest.mark.parametrize("first", LOOPS)
def test_a_second_use_after_a_complete_loop_raises(scanner: kudu.Scanner, first: str) -> None:
    assert sorted(LOOPS[first](scanner)) == ROWS
    for again in (WHOLE | LOOPS).values():
        with pytest.raises(kudu.KuduBadStatus, match="already been read"):
            again(scanner)


def test_a_loop_over_chunks_ends_with_an_empty_one(scanner: kudu.Scanner) -> None:
    rows = []
    while chunk := list(islice(scanner, 1500)):
        rows += chunk
    assert sorted(rows) == ROWS


def test_no_rows_are_left_after_the_last_batch_as_in_kudu_python(scanner: kudu.Scanner) -> None:
    assert sorted(batch_by_batch(scanner)) == ROWS
    assert scanner.read_all_tuples() == list(scanner.xbatches()) == list(scanner) == []


@pytest.mark.parametrize("read", LOOPS)
def test_a_worker_thread_that_comes_late_finds_no_rows_left(scanner: kudu.Scanner, read: str) -> None:
    with ThreadPoolExecutor(1) as pool:
        parts = list(pool.map(LOOPS[read], [scanner] * 3))
    assert sorted(row for part in parts for row in part) == ROWS


def test_a_scanner_can_be_copied_as_a_template(scanner: kudu.Scanner) -> None:
    assert copy.copy(scanner).add_predicate(scanner.table["id"] == 1).read_all_tuples() == [ROWS[1]]
    assert scanner.count() == len(ROWS)


def test_streams_of_one_scanner_are_independent(scanner: kudu.Scanner) -> None:
    streams = [pyarrow.RecordBatchReader.from_stream(scanner) for _ in range(3)]
    taken = streams[1].read_next_batch().num_rows
    assert streams[2].read_all().num_rows == len(ROWS)
    assert streams[1].read_all().num_rows == len(ROWS) - taken


@pytest.mark.parametrize("read", READERS)
def test_a_closed_scanner_raises_until_it_is_opened_again(scanner: kudu.Scanner, read: str) -> None:
    with scanner:
        batches = scanner.xbatches()
        next(batches)
    for reader in (READERS[read], lambda _: list(batches)):
        with pytest.raises(kudu.KuduBadStatus, match="closed"):
            reader(scanner)
    assert sorted(READERS[read](scanner.open())) == ROWS


def test_an_empty_result_can_be_read_in_every_way(table: kudu.Table) -> None:
    scanner = table.scan(table["id"] < 0)
    assert [read(scanner) for read in [*READERS.values()] * 2] == [[]] * 2 * len(READERS)


def test_a_snapshot_scan_is_read_again_at_the_same_snapshot(table: kudu.Table) -> None:
    other = create_table(table.client, "growing", {"id": "int64 key"})
    other.insert_arrow(pyarrow.table({"id": [1]}))
    scanner = other.scanner().set_read_mode("snapshot")
    assert scanner.count() == 1
    other.insert_arrow(pyarrow.table({"id": [2]}))
    assert scanner.read_all_tuples() == scanner.read_all_tuples() == [(1,)]


def test_a_batch_that_cannot_be_decoded_fails_the_scan_for_good(scanner: kudu.Scanner) -> None:
    def corrupt(*_: object) -> None:
        raise BadFormat("a corrupt batch")

    scanner.next_batch()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("kudu_storage.client.cluster.tablet_scan.block_of", corrupt)
        with pytest.raises(BadFormat):
            batch_by_batch(scanner)
    with pytest.raises(BadFormat):
        scanner.next_batch()


# -- pauses ------------------------------------------------------------------------------------------------------------
@pytest.fixture
def kept_alive(monkeypatch: pytest.MonkeyPatch) -> list[KeepAlive]:
    """One entry for each keep-alive RPC that a server has accepted."""
    accepted, on_response = [], KeepAlive._on_response

    def record(keep_alive: KeepAlive, outcome: Any) -> None:
        on_response(keep_alive, outcome)
        if isinstance(outcome, Reply) and keep_alive.is_active:
            accepted.append(keep_alive)

    monkeypatch.setattr(KeepAlive, "_on_response", record)
    return accepted


def wait_for_keep_alives_to_stop(client: kudu.Client) -> None:
    wait_until(lambda: keep_alive_thread_of(client)._stop is None, "the keeper's thread to be stopped")


def test_scanners_are_kept_alive_while_the_reader_pauses(scanner: kudu.Scanner, kept_alive: list[KeepAlive]) -> None:
    first = next(iter(scanner))
    wait_until(lambda: sum(kept_alive.count(one) > 1 for one in set(kept_alive)) == 4,
               "two keep-alives for each tablet")
    assert sorted([first, *scanner]) == ROWS
    wait_for_keep_alives_to_stop(scanner.table.client)


def test_a_dropped_scanner_is_closed(table: kudu.Table, monkeypatch: pytest.MonkeyPatch) -> None:
    closed, close = threading.Event(), TableScan.close

    async def record(scan: TableScan) -> None:
        await close(scan)
        closed.set()

    monkeypatch.setattr(TableScan, "close", record)
    table.scanner().set_batch_size_bytes(1).next_batch()
    assert closed.wait(WAIT_S)
    wait_for_keep_alives_to_stop(table.client)


def test_closing_the_client_ends_the_keep_alives_but_not_the_scan(cluster: LocalCluster, table: kudu.Table) -> None:
    with cluster.connect() as client:
        scanner = client.table(table.name).scanner().set_fault_tolerant().set_batch_size_bytes(1)
        first = next(iter(scanner))
    wait_for_keep_alives_to_stop(client)
    assert sorted([first, *scanner]) == ROWS


@in_loop
async def test_asyncio_scanners_are_kept_alive(cluster: LocalCluster, table: kudu.Table,
                                               kept_alive: list[KeepAlive]) -> None:
    async with aio.connect(cluster.master_addresses) as client:
        batches = aiter((await client.table(table.name)).scanner().set_batch_size_bytes(1))
        count = len(await anext(batches))
        await until(lambda: len(set(kept_alive)) == 4)
        assert count + sum([len(batch) async for batch in batches]) == len(ROWS)


def test_keep_alive_does_not_raise_after_the_last_batch_was_read_ahead(scanner: kudu.Scanner) -> None:
    rows = []
    for batch in scanner.xbatches():
        rows += batch
        scanner.keep_alive().keep_alive()
    assert sorted(rows) == ROWS


def test_keep_alive_raises_for_a_scanner_that_is_gone(scanner: kudu.Scanner, monkeypatch: pytest.MonkeyPatch) -> None:
    call = Proxy.call

    async def with_unknown_id(proxy: Proxy, method: str, request: Any, *options: Any) -> Any:
        if method == "ScannerKeepAlive":
            request.scanner_id = b"unknown"
        return await call(proxy, method, request, *options)

    scanner.next_batch()
    monkeypatch.setattr(Proxy, "call", with_unknown_id)
    with pytest.raises(kudu.KuduNotFound, match="expired"):
        scanner.keep_alive()


def test_the_time_between_two_batches_is_no_timeout(cluster: LocalCluster, table: kudu.Table) -> None:
    class Loop(asyncio.SelectorEventLoop):
        blocked_s = 0.0

        def time(self) -> float:
            return super().time() + self.blocked_s

    async def read() -> int:
        count = 0
        async with aio.connect(cluster.master_addresses) as client:
            async for batch in (await client.table(table.name)).scanner().set_batch_size_bytes(1):
                count += len(batch)
                loop.blocked_s += 31
        return count

    loop = Loop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        assert runner.run(read()) == len(ROWS)


@in_loop
async def test_tablets_whose_responses_have_arrived_take_turns(cluster: LocalCluster, table: kudu.Table,
                                                               monkeypatch: pytest.MonkeyPatch) -> None:
    turns: list[TabletScan] = []
    next_response = TabletScan.next_response

    async def record(scan: TabletScan, deadline: Any) -> Any:
        turns.append(scan)
        return await next_response(scan, deadline)

    monkeypatch.setattr(TabletScan, "next_response", record)
    async with aio.connect(cluster.master_addresses) as client:
        batches: Any = aiter((await client.table(table.name)).scanner().set_batch_size_bytes(1))
        for _ in range(8):
            await anext(batches)
            await asyncio.wait([scan.pending for scan in batches._scan._reading])
        await batches.aclose()
    assert len(set(turns[:4])) == 4 and turns[4:] == turns[:4]


@in_loop
async def test_tasks_that_share_a_scan_get_each_row_once(cluster: LocalCluster, table: kudu.Table) -> None:
    async def read() -> list[tuple[Any, ...]]:
        return [row async for batch in batches for row in batch.tuples()]

    async with aio.connect(cluster.master_addresses) as client:
        batches = aiter((await client.table(table.name)).scanner().set_batch_size_bytes(1))
        assert sorted(row for rows in await asyncio.gather(read(), read(), read()) for row in rows) == ROWS


# -- tokens ------------------------------------------------------------------------------------------------------------
def test_pickled_tokens_are_read_through_one_new_client(table: kudu.Table) -> None:
    built = table.scan_token_builder().add_predicate(table["id"] < 100).build()
    tokens = pickle.loads(pickle.dumps(pickle.loads(pickle.dumps(built))))
    assert [(token.tablet().id(), token.serialize()) for token in tokens] \
        == [(token.tablet().id(), token.serialize()) for token in built]
    scanners = [token.into_kudu_scanner() for token in tokens]
    assert sorted(row for scanner in scanners for row in scanner) == ROWS[:100]
    assert len({table.client, *(scanner.table.client for scanner in scanners)}) == 2


def test_a_pickled_token_keeps_the_security_policy_and_no_jwt(cluster: LocalCluster, table: kudu.Table) -> None:
    client = cluster.connect(jwt="a.secret.token")
    [token, *_] = client.table(table.name).scan_token_builder().build()
    assert b"secret" not in pickle.dumps(token)
    with pytest.raises(kudu.KuduBadStatus, match="deserialize_token_into_scanner"):
        pickle.loads(pickle.dumps(token)).into_kudu_scanner()
    client.settings = replace(client.settings, has_jwt=False, require_authentication=True)
    with pytest.raises(kudu.KuduBadStatus, match="authenticat"):
        pickle.loads(pickle.dumps(token)).into_kudu_scanner().count()


# -- stale handles -----------------------------------------------------------------------------------------------------
def test_a_predicate_on_a_column_that_has_another_type_now_is_refused(cluster: LocalCluster, table: kudu.Table) -> None:
    async def read_with_asyncio() -> None:
        async with aio.connect(cluster.master_addresses) as client:
            await aio.Table(client, old.info).scanner().add_predicate(predicate).set_projected_column_names(
                "id").to_tuples()

    old = create_table(table.client, "altered", {"id": "int64 key", "v": "int64"})
    old.insert_arrow(pyarrow.table({"id": [1], "v": [7]}))
    predicate = old["v"] > 5
    [token] = old.scan_token_builder().add_predicate(predicate).set_projected_column_names("id").build()
    assert old.scan(predicate).count() == 1
    other = cluster.connect()
    alterer = other.new_table_alterer(other.new_table_alterer(other.table(old.name)).drop_column("v").alter())
    alterer.add_column("v", kudu.double, default=0.5)
    new = alterer.alter()
    for read in (old.scan(predicate).count, old.scan(predicate, "id").to_arrow, lambda: new.scan(predicate),
                 lambda: other.deserialize_token_into_scanner(token.serialize()).count(),
                 lambda: asyncio.run(read_with_asyncio())):
        with pytest.raises(ValueError, match="built for type int64"):
            read()
    assert old.scan(old["v"].is_not_null()).count() == new.scan(new["v"] < 5).count() == 1


# -- polars ------------------------------------------------------------------------------------------------------------
@pytest.mark.frames
def test_polars_queries_agree_with_the_frame_in_memory(table: kudu.Table) -> None:
    polars = pytest.importorskip("polars")
    key, days = polars.col("id"), polars.LazyFrame({"day": [1, 2]})
    queries: list[Callable[[Any], Any]] = [
        lambda frame: frame.join(days, how="cross").group_by("day").len().sort("day"),
        lambda frame: frame.with_row_index().select("index"),
        lambda frame: frame.filter(key > 5).with_row_index().select("index"),
        lambda frame: frame.filter(key < 0).select("text"),
        lambda frame: frame.head(0),
        lambda frame: frame.sort("id").head(3),
        lambda frame: frame.filter((key > 5) & (key % 2 == 0)).sort("id").head(3)]
    for query in queries:
        assert query(table.scan_polars()).collect().equals(query(table.to_polars().lazy()).collect())


@pytest.mark.frames
def test_a_polars_that_would_drop_filters_is_refused(table: kudu.Table, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pytest.importorskip("polars"), "__version__", "1.10.0")
    with pytest.raises(MissingExtra, match=r"1\.22 or newer"):
        table.scan_polars()
