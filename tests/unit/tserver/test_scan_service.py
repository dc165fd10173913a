"""What a real server cannot judge of the scan service: its limits, its clocks, and tablets that change or fail."""
import asyncio
import contextlib
import os
import random
import struct
import threading
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.effort import tries
from support.servers.scan_calls import SERVICE, EmbeddedReadable, calling, following, serving
from support.tablet.scanned_table import (
    AT_SNAPSHOT,
    DELETED,
    ORDERED,
    YOUR_WRITES,
    every_type,
    fill,
    key_of,
    key_scan,
    new_scan,
    random_scan,
    write,
)
from support.waiting import until

import kudu_storage.client as client
from kudu_servers.local.tables import schema_of
from kudu_servers.tablet_replica.memory_gate import MemoryGate
from kudu_servers.tserver.scans import ScanOptions, scanners
from kudu_servers.tserver.scans import new_scan as new_scan_module
from kudu_servers.tserver.scans.new_scan import NewScan
from kudu_servers.tserver.scans.scanners import Workers
from kudu_servers.tserver.scans.selections import (
    BOUND_BYTES_MAX,
    PREDICATE_COUNT_MAX,
    VALUE_BYTES,
    VALUE_COUNT_MAX,
    selection_of,
)
from kudu_storage import Tablet
from kudu_storage._native.stores import thread_reads
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.common.limits import COLUMN_COUNT_MAX
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadChecksum, InvalidArgument, RemoteError, ServerTooBusy
from kudu_storage.rpc.proxy import typed_method
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.tablet.scans import served_scan
from kudu_storage.tablet.scheduler import Scheduler

ROWS = 9000
ALL = [(row, f"row {row}") for row in range(ROWS)]
EXPIRED = "SCANNER_EXPIRED NOT_FOUND"
BY_KEY = {"read_mode": AT_SNAPSHOT, "order_mode": ORDERED}


def numbers(path: Path) -> Tablet:
    """Two rowsets that overlap, and behind them the last third of the rows in memory."""
    builder = client.schema_builder()
    builder.add_column("id", client.int64, nullable=False).primary_key()
    builder.add_column("text", client.string)
    tablet = Tablet.create(path, builder.build(), durability="os", maintenance="manual")
    for rows in (ALL[:6000:2], ALL[1:6000:2]):
        write(tablet, "insert", rows)
        tablet.flush()
    write(tablet, "insert", ALL[6000:])
    return tablet


@pytest.fixture(scope="module")
def tablet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tablet]:
    with numbers(tmp_path_factory.mktemp("numbers") / "fs") as made:
        yield made


@pytest.fixture
def own(tmp_path: Path) -> Iterator[Tablet]:
    with numbers(tmp_path / "fs") as made:
        yield made


def scan_of(tablet: Tablet, size: int = 70_000, where: dict[str, Any] | None = None, **fields: Any) -> Any:
    request = new_scan(tablet.tablet_id, tablet.schema, 0, **fields)
    request.batch_size_bytes = size
    if where is not None:
        request.new_scan_request.column_predicates.add(**where)
    return request


def cell(row: int) -> bytes:
    return struct.pack("<q", row)


def equal_to(row: int) -> dict[str, Any]:
    return {"column": "id", "equality": {"value": cell(row)}}


def test_an_ordered_scan_resumes_after_any_response_at_its_snapshot(own: Tablet) -> None:
    async def main() -> None:
        async with serving(own) as (_, caller):
            whole = await caller.scan(scan_of(own, **BY_KEY))
            assert whole.rows == ALL and len(whole.responses) > 3
            write(own, "delete", [{"id": row} for row in range(0, ROWS, 100)])
            count = 0
            for response in whole.responses:
                count += response.data.num_rows
                rest = await caller.scan(scan_of(own, **BY_KEY, last_primary_key=response.last_primary_key,
                                                 snap_timestamp=whole.responses[0].snap_timestamp))
                assert rest.rows == ALL[count:]
            last = scan_of(own, **BY_KEY, last_primary_key=b"\xff" * 8)
            assert await caller.verdict("Scan", last) == "INVALID_SCAN_SPEC ILLEGAL_STATE"

    asyncio.run(main())


def with_order(request: Any, **order: Any) -> Any:
    request.new_scan_request.MergeFromString(pb.ScanOrderPB(**order).SerializeToString())
    return request


def test_a_descending_scan_resumes_after_any_response_and_must_be_ordered(tablet: Tablet) -> None:
    async def main() -> None:
        async with serving(tablet) as (_, caller):
            whole = await caller.scan(with_order(scan_of(tablet, **BY_KEY), descending=True))
            assert whole.rows == ALL[::-1] and len(whole.responses) > 3
            count, start = 0, encode_key(tablet.schema, [cell(5)])
            for response in whole.responses:
                count += response.data.num_rows
                rest = scan_of(tablet, **BY_KEY, start_primary_key=start, last_primary_key=response.last_primary_key)
                assert (await caller.scan(with_order(rest, descending=True))).rows == ALL[:4:-1][count:]
            listed = scan_of(tablet, where={"column": "id", "in_list": {"values": [cell(1), cell(7000)]}}, **BY_KEY)
            assert (await caller.scan(with_order(listed, descending=True))).rows == [ALL[7000], ALL[1]]
            malformed = scan_of(tablet)
            malformed.new_scan_request.MergeFromString(b"\xa2\x7d\x01\xff")
            for request in (with_order(scan_of(tablet), descending=True), malformed,
                            with_order(scan_of(tablet, **BY_KEY, snap_start_timestamp=1), descending=True)):
                assert await caller.verdict("Scan", request) == "INVALID_SCAN_SPEC INVALID_ARGUMENT"

    asyncio.run(main())


def test_a_ranking_is_a_hint_that_is_ignored_unless_it_is_valid_and_projected(tablet: Tablet) -> None:
    def ranked(names: list[str], limit: int = 2, count: int = 1, **fields: Any) -> Any:
        request = new_scan(tablet.tablet_id, tablet.schema.project(["text"]), 0, **fields)
        order = [{"name": name, "descending": True} for name in names]
        return with_order(request, rankings=[{"order": order, "limit": limit}] * count)

    async def main() -> None:
        async with serving(tablet) as (_, caller):
            found = (await caller.scan(ranked(["text"]))).rows
            assert sorted(found)[-2:] == [("row 998",), ("row 999",)] and len(found) < 20
            for request in (ranked(["id"]), ranked(["none"]), ranked([]), ranked(["text", "text"]), ranked(["text"], 0),
                            ranked(["text"], 2**32 - 1), ranked(["text"], count=65), ranked(["text"], **BY_KEY)):
                assert len((await caller.scan(request)).rows) == ROWS

    asyncio.run(main())


@pytest.mark.parametrize("row", [-1, 0, 255, 5999, 6000, 6143, ROWS])
def test_a_row_is_found_by_its_key_however_a_client_asks(tablet: Tablet, row: int) -> None:
    start, stop = (encode_key(tablet.schema, [cell(key)]) for key in (row, row + 1))

    async def main() -> None:
        async with serving(tablet) as (_, caller):
            for request in (scan_of(tablet, where=equal_to(row)),
                            scan_of(tablet, where={"column": "id", "in_list": {"values": [cell(2**40), cell(row)]}}),
                            scan_of(tablet, start_primary_key=start, stop_primary_key=stop, **BY_KEY)):
                assert (await caller.scan(request)).rows == ALL[row:row + 1]

    asyncio.run(main())


async def scan_noting_scanner(served: Any, caller: Any, request: Any) -> tuple[Any, bool]:
    """Also return whether the scan needed a scanner, which one that the loop serves at once does not."""
    before = served.service.finished_scans()
    found = await caller.scan(request)
    return found, served.service.finished_scans() != before


@pytest.mark.real_time
@pytest.mark.parametrize("resident_bytes", [0, served_scan.RESIDENT_BYTES_MAX])
def test_a_scan_of_one_key_gives_what_any_scan_gives_and_the_loop_reads_only_resident_blocks(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, resident_bytes: int) -> None:
    monkeypatch.setattr(served_scan, "RESIDENT_BYTES_MAX", resident_bytes)
    rows_at_once = 0

    async def main() -> None:
        nonlocal rows_at_once
        _, missed_bytes = thread_reads()
        async with serving(tablet, scanner_time_budget_ms=600_000) as (served, caller):
            for luck in map(random.Random, range(tries(300))):
                request = key_scan(luck, tablet, moments)
                found, needed_scanner = await scan_noting_scanner(served, caller, request)
                request.new_scan_request.column_predicates.add(column="k1", is_not_null={})     # true of each row
                expected = await caller.scan(request)
                rows_at_once += bool(found.rows) and not needed_scanner
                for response in (*found.responses, *expected.responses):
                    response.ClearField("resource_metrics")
                    response.ClearField("propagated_timestamp")
                assert found == expected, request
        assert resident_bytes or thread_reads()[1] == missed_bytes

    with Tablet.create(tmp_path / "fs", every_type(), durability="os", maintenance="manual") as tablet:
        moments = fill(tablet)
        asyncio.run(main())
    assert rows_at_once > 20


def test_lists_of_keys_are_served_by_point_reads_with_the_rows_of_a_scan(tmp_path: Path,
                                                                         monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with serving(tablet, scanner_time_budget_ms=600_000) as (_, caller):
            for luck in map(random.Random, range(tries(60))):
                request = random_scan(luck, tablet, moments)
                scan, rows = request.new_scan_request, luck.choices(range(999), k=luck.choice([2, 16, 600]))
                del scan.column_predicates[:], scan.DEPRECATED_range_predicates[:]
                scan.ClearField("limit")
                for column in tablet.schema.key_columns:
                    cells = [cell_of(column, key_of(row)[column.name]) for row in rows]
                    scan.column_predicates.add(column=column.name, in_list={"values": cells})
                if len(rows) > 16:
                    scan.MergeFromString(pb.LookupExtrasPB(lists_form_keys=True).SerializeToString())
                needs_scan = not scan.cache_blocks or "gone" in [column.name for column in scan.projected_columns]
                with monkeypatch.context() as patch:
                    if not needs_scan:
                        patch.delattr(served_scan, "TabletScan")
                    found = await caller.scan(request)
                scan.column_predicates.add(column="c_int8", range={"lower": b"\x80"})       # true of each row
                expected = await caller.scan(request)
                if scan.order_mode == ORDERED:
                    assert found.rows == expected.rows, request
                    assert max(one.last_primary_key for one in found.responses) \
                        == max(one.last_primary_key for one in expected.responses)
                assert Counter(found.rows) == Counter(expected.rows), request

    with Tablet.create(tmp_path / "fs", every_type(), durability="os", maintenance="manual") as tablet:
        moments = fill(tablet)
        asyncio.run(main())


@pytest.mark.parametrize(("text_count", "text_bytes", "number_count", "key_count"), [
    (1, 10, 4096, 4096), (1, 10, 4097, None), (16, 10, 16, 256), (64, 10, 64, None), (1, 30_000, 4096, None)])
def test_lists_become_keys_only_within_bounds_and_the_keys_are_charged(
        tmp_path: Path, text_count: int, text_bytes: int, number_count: int, key_count: int | None) -> None:
    with Tablet.create(tmp_path / "fs", every_type(), durability="os", maintenance="manual") as tablet:
        scan = new_scan(tablet.tablet_id, tablet.schema, 0).new_scan_request
        texts = [b"%*d" % (text_bytes, i) for i in range(text_count)]
        scan.column_predicates.add(column="k1", in_list={"values": texts})
        scan.column_predicates.add(column="k2", in_list={"values": [struct.pack("<i", i) for i in range(number_count)]})
        keys = selection_of(scan, tablet._backend.rows.view, ordered=False).keys
        assert (keys and len(keys)) == key_count
        assert NewScan(scan, EmbeddedReadable(tablet), False).values_bytes > (key_count or 0) * VALUE_BYTES


def test_the_loop_goes_on_reading_by_key_after_a_flush_of_other_rows(tmp_path: Path) -> None:
    async def main() -> None:
        async with serving(tablet) as (served, caller):
            request = scan_of(tablet, where=equal_to(0))
            assert (await caller.scan(request)).rows == [ALL[0]]        # a worker opens the files
            write(tablet, "insert", [ALL[1]])
            tablet.flush()
            assert (await caller.scan(request)).rows == [ALL[0]]
            assert len(served.service.finished_scans()) == 1

    with Tablet.create(tmp_path / "fs", schema_of({"id": "int64 key", "text": "string"}), durability="os",
                       maintenance="manual") as tablet:
        write(tablet, "insert", [ALL[0]])
        tablet.flush()
        asyncio.run(main())


def test_a_short_range_in_many_rowsets_is_left_to_a_worker(tmp_path: Path) -> None:
    async def main() -> None:
        async with serving(queue) as (served, caller):
            for _ in range(4):
                assert (await caller.scan(scan_of(queue, limit=1))).rows == [ALL[9]]
            assert len(served.service.finished_scans()) == 4

    with Tablet.create(tmp_path / "fs", schema_of({"id": "int64 key", "text": "string"}), durability="os",
                       maintenance="manual") as queue:
        for row in ALL[:10]:
            write(queue, "insert", [row])
            queue.flush()
        write(queue, "delete", [row[:1] for row in ALL[:9]])
        asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("resident_bytes", [0, served_scan.RESIDENT_BYTES_MAX])
def test_short_ranges_give_what_any_scan_gives_and_the_loop_reads_only_resident_blocks(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, resident_bytes: int) -> None:
    monkeypatch.setattr(served_scan, "RESIDENT_BYTES_MAX", resident_bytes)
    counts: Counter[bool] = Counter()

    def last_key(scanned: Any) -> bytes:
        return [b"", *filter(None, (response.last_primary_key for response in scanned.responses))][-1]

    async def main() -> None:
        _, missed_bytes = thread_reads()
        async with serving(tablet, scanner_time_budget_ms=600_000) as (served, caller):
            for luck in map(random.Random, range(max(120, tries(120)))):     # fewer would seldom reach the loop
                request, row = random_scan(luck, tablet, moments), luck.randrange(ROWS)
                scan = request.new_scan_request
                for name in ("column_predicates", "DEPRECATED_range_predicates", "snap_start_timestamp", "limit"):
                    scan.ClearField(name)
                if luck.random() < 0.5:
                    scan.limit = luck.choice([0, 1, 30, 256])
                if luck.random() < 0.7:
                    scan.column_predicates.add(column="k1", range={
                        "lower": b"key %06d" % row, "upper": b"key %06d" % (row + luck.choice([0, 3, 100, 300]))})
                request.batch_size_bytes = luck.choice([500, 2**20, 2**20])
                with pytest.MonkeyPatch.context() as patch:
                    patch.setattr(served_scan, "_short_range", lambda *_: None)
                    expected = await caller.scan(request)
                for _ in range(2):      # a worker unpacks the blocks, and then the loop reads them
                    found, needed_scanner = await scan_noting_scanner(served, caller, request)
                    assert found.rows == expected.rows, request
                    assert last_key(found) == last_key(expected)
                    counts[not needed_scanner] += bool(found.rows)
        assert resident_bytes or thread_reads()[1] == missed_bytes

    with Tablet.create(tmp_path / "fs", every_type(), durability="os", maintenance="manual") as tablet:
        moments = fill(tablet)
        asyncio.run(main())
    assert counts[True] > 10 and counts[False] > 10


def test_a_bound_is_found_in_cached_key_blocks_as_it_is_in_the_file(tablet: Tablet) -> None:
    rowset = tablet._backend.rows.view.rowsets[1]
    keys = [encode_key(tablet.schema, [cell(row)]) for row in (-1, 0, 1, 2, 255, 256, 5999, 6000)]
    every_key = [encode_key(tablet.schema, [cell(row)]) for row in range(1, 6000, 2)]
    rowset.finder().first_row(keys[2])
    for key in (*keys, *(key + b"\0" for key in keys), *(key[:7] for key in keys), b""):
        assert rowset.finder().first_row_at_once(key) == bisect_left(every_key, key), key


@pytest.mark.parametrize("first", [10, 6010], ids=["flushed", "in memory"])
def test_a_cached_short_range_takes_no_scanner_unless_many_of_its_rows_are_deleted(own: Tablet, first: int) -> None:
    async def main() -> None:
        async with serving(own) as (served, caller):
            bounds = {"lower": cell(first), "upper": cell(first + 2900)}
            limited = scan_of(own, where={"column": "id", "range": bounds}, limit=3)
            closed = scan_of(own, where={"column": "id", "range": {**bounds, "upper": cell(first + 5)}})
            for request in (limited, closed) * 2:       # a block is unpacked when it is read again
                await caller.scan(request)
            scanner_count = len(served.service.finished_scans())
            assert sorted((await caller.scan(closed)).rows) == ALL[first:first + 5]
            assert (await caller.scan(limited)).rows[0] == ALL[first]
            assert len(served.service.finished_scans()) == scanner_count
            write(own, "delete", [(row,) for row in range(first, first + 2899)])
            assert (await caller.scan(limited)).rows == [ALL[first + 2899]]
            assert len(served.service.finished_scans()) == scanner_count + 1

    asyncio.run(main())


def test_a_row_in_memory_or_in_the_cache_takes_no_scanner(own: Tablet) -> None:
    async def main() -> None:
        async with serving(own, scanner_max_count=1) as (served, caller):
            flushed, fresh = scan_of(own, where=equal_to(7)), scan_of(own, where=equal_to(7000))
            for _ in range(2):      # a block is unpacked when it is read again
                await caller.scan(flushed)
            assert (await caller.ask("Scan", scan_of(own, 1))).has_more_results
            write(own, "update", [(7, "new")])
            assert (await caller.scan(flushed)).rows == [(7, "new")]
            assert (await caller.scan(fresh)).rows == [ALL[7000]]
            assert await caller.verdict("Scan", scan_of(own, where=equal_to(8))) == "ERROR_SERVER_TOO_BUSY"
            served.service.quiescing = True
            assert await caller.verdict("Scan", fresh) == "TABLET_NOT_RUNNING SERVICE_UNAVAILABLE"

    asyncio.run(main())


@pytest.mark.parametrize("fields", [{}, BY_KEY], ids=["unordered", "ordered"])
def test_a_scan_that_finds_nothing_in_its_time_budget_responds_and_continues(tablet: Tablet,
                                                                             fields: dict[str, Any]) -> None:
    wanted = [ALL[row] for row in (3, 5000, 5001, 8999)]
    texts = [text.encode() for _, text in wanted]
    request = scan_of(tablet, where={"column": "text", "in_list": {"values": texts}}, **fields)

    async def main() -> None:
        async with serving(tablet, scanner_time_budget_ms=0) as (_, caller):
            found = await caller.scan(request)
            assert (found.rows if fields else sorted(found.rows)) == wanted
            assert any(response.has_more_results and not response.data.num_rows for response in found.responses)
            assert await caller.checksum(scan_of(tablet, **fields).new_scan_request) == (ROWS, tablet.checksum())

    asyncio.run(main())


def test_batches_keep_to_the_sizes_of_client_and_server(tablet: Tablet) -> None:
    async def main() -> None:
        async with serving(tablet, scanner_max_batch_size_bytes=8000) as (_, caller):
            for size, count in [(0, 0), (1, 128), (4000, 500), (2**32 - 1, 1000)]:
                request = scan_of(tablet, size)
                del request.new_scan_request.projected_columns[1]
                assert (await caller.ask("Scan", request)).data.num_rows == count

    asyncio.run(main())


def test_a_scanner_expires_unless_it_is_kept_alive(tablet: Tablet) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        now = [loop.time()]
        loop.time = lambda: now[0]
        async with serving(tablet, scanner_ttl_ms=10_000) as (served, caller):
            request = scan_of(tablet)
            kept, left = await caller.ask("Scan", request), await caller.ask("Scan", request)
            for open_count in (2, 1, 1):
                now[0] += 6
                await caller.ask("ScannerKeepAlive", {"scanner_id": kept.scanner_id})
                assert served.service.active_count == open_count
            assert await caller.verdict("Scan", following(request, left)) == EXPIRED
            assert len((await caller.scan(request, kept)).rows) == ROWS - kept.data.num_rows

    asyncio.run(main())


@pytest.mark.parametrize("limit", ["scanner_max_count", "scanner_memory_limit_mb"])
def test_at_a_limit_new_scans_are_refused_and_open_ones_free_capacity(tablet: Tablet, limit: str) -> None:
    async def main() -> None:
        async with serving(tablet, **{limit: 1}) as (served, caller):
            request, opened = scan_of(tablet, 0, **BY_KEY), []
            while not opened or (limit == "scanner_memory_limit_mb" and served.service.memory_bytes < 1 << 20):
                opened.append(await caller.ask("Scan", request))
            with pytest.raises(ServerTooBusy, match=f"--{limit}"):
                await caller.ask("Scan", request)
            assert (await caller.scan(request, opened[-1])).rows == (await caller.scan(request)).rows == ALL

    asyncio.run(main())
    with pytest.raises(InvalidArgument, match=f"--{limit}"):
        ScanOptions(**{limit: 0})


def test_without_memory_a_scan_is_refused_until_a_disconnected_client_has_lost_its_scanner(tablet, monkeypatch):
    monkeypatch.setattr(scanners, "RECONNECT_S", 0)
    monkeypatch.setattr(new_scan_module, "_DECODER_BYTES", 1 << 25)
    gate = MemoryGate(Scheduler())
    gate.process = SimpleNamespace(limit_bytes=1 << 28, free_bytes=lambda: 0, lendable_bytes=lambda: 0)

    async def main() -> None:
        async with serving(tablet, memory=gate, scanner_max_wait_ms=20) as (served, caller):
            request = scan_of(tablet, 0, **BY_KEY)
            async with calling(served.address) as other:
                await other.ask("Scan", request)
                with pytest.raises(ServerTooBusy, match="--memory_limit_hard_bytes"):
                    await caller.ask("Scan", request)
                [scanner] = served.service.open_scanners()
            await until(lambda: scanner.peer.is_closed)
            with pytest.raises(ServerTooBusy):
                await caller.ask("Scan", request)
            assert (await caller.scan(request)).rows == ALL and gate.scan_bytes == 0

    asyncio.run(main())


@pytest.mark.slow
def test_requests_above_a_limit_get_the_limit_in_the_error(tablet: Tablet) -> None:
    too_much = {
        COLUMN_COUNT_MAX: {"projected_columns": [DELETED] * (COLUMN_COUNT_MAX + 1)},
        PREDICATE_COUNT_MAX: {"column_predicates": [{"column": "text", "is_null": {}}] * (PREDICATE_COUNT_MAX + 1)},
        VALUE_COUNT_MAX: {"column_predicates": [{"in_list": {"values": [b""] * (VALUE_COUNT_MAX + 1)}}]},
        BOUND_BYTES_MAX: {"stop_primary_key": bytes(BOUND_BYTES_MAX + 1)}}

    async def main() -> None:
        async with serving(tablet) as (_, caller):
            for limit, fields in too_much.items():
                with pytest.raises(AssertionError, match=f"the limit is {limit}"):
                    await caller.ask("Scan", {"new_scan_request": fields | {"tablet_id": tablet.tablet_id.encode()}})
            many = {"column": "id", "in_list": {"values": [cell(row) for row in range(30_000, -1, -3)]}}
            assert (await caller.scan(scan_of(tablet, where=many, **BY_KEY))).rows == ALL[::3]

    asyncio.run(main())


def test_a_quiescing_server_finishes_its_scans_and_takes_no_new_ones(tablet: Tablet) -> None:
    async def main() -> None:
        async with serving(tablet) as (served, caller):
            request = scan_of(tablet, 0, **BY_KEY)
            opened = await caller.ask("Scan", request)
            served.service.quiescing = True
            assert await caller.verdict("Scan", request) == "TABLET_NOT_RUNNING SERVICE_UNAVAILABLE"
            assert (await caller.scan(request, opened)).rows == ALL
            assert served.service.active_count == 0

    asyncio.run(main())


def test_of_a_call_that_was_sent_twice_one_gets_the_rows_and_the_scanner_ends(tablet: Tablet) -> None:
    async def main() -> None:
        async with serving(tablet) as (_, caller):
            second = following(scan_of(tablet), await caller.ask("Scan", scan_of(tablet)))
            assert await asyncio.gather(*(caller.verdict("Scan", second) for _ in range(3))) \
                == ["OK", "INVALID_SCAN_CALL_SEQ_ID INVALID_ARGUMENT", EXPIRED]

    asyncio.run(main())


def test_a_replica_that_lags_serves_what_it_has_and_sends_other_readers_away(tablet: Tablet) -> None:
    async def main() -> None:
        async with serving(tablet, scanner_max_wait_ms=0) as (served, caller):
            replica = served.tablets[tablet.tablet_id]
            replica.in_step.clear()
            written = replica.clean_time - 1
            response = await caller.ask("Scan", scan_of(tablet, read_mode=YOUR_WRITES, propagated_timestamp=written))
            assert response.snap_timestamp == replica.clean_time
            for mode in (AT_SNAPSHOT, YOUR_WRITES):
                request = scan_of(tablet, read_mode=mode, propagated_timestamp=written + 1)
                assert await caller.verdict("Scan", request) == "ERROR_SERVER_TOO_BUSY"
            replica.in_step.set()
            ahead = response.propagated_timestamp + from_micros(8_000_000)
            response = await caller.ask("Scan", scan_of(tablet, read_mode=AT_SNAPSHOT, propagated_timestamp=ahead))
            assert response.propagated_timestamp > response.snap_timestamp > ahead
            replica.clean_time = 0
            assert await caller.verdict("Scan", scan_of(tablet)) == "TABLET_NOT_RUNNING UNINITIALIZED"

    asyncio.run(main())


def test_open_scans_keep_their_columns_and_rows_and_waiting_ones_get_the_new_schema(own: Tablet) -> None:
    async def main() -> None:
        async with serving(own, scanner_max_wait_ms=50_000) as (served, caller):
            replica, old = served.tablets[own.tablet_id], scan_of(own, 0)
            opened = await caller.ask("Scan", old)
            replica.in_step.clear()
            waiting = asyncio.ensure_future(caller.verdict(
                "Scan", scan_of(own, where={"column": "text", "equality": {"value": b"a"}}, **BY_KEY)))
            await replica.waited_for.wait()
            alterer = own.new_table_alterer()
            alterer.drop_column("text")
            alterer.add_column("text", client.int32, default=7)
            alterer.alter().compact()
            replica.in_step.set()
            assert await waiting == "INVALID_SCAN_SPEC INVALID_ARGUMENT"
            assert sorted((await caller.scan(old, opened)).rows) == ALL
            assert await caller.verdict("Scan", old) == "MISMATCHED_SCHEMA INVALID_ARGUMENT"
            assert (await caller.scan(scan_of(own, **BY_KEY))).rows == [(row, 7) for row in range(ROWS)]

    asyncio.run(main())


def test_a_dropped_tablet_ends_only_its_scans_that_have_not_begun(tablet: Tablet, own: Tablet) -> None:
    async def main() -> None:
        async with serving(tablet, own, scanner_max_wait_ms=50_000) as (served, caller):
            staying, going = [following(scan_of(t), await caller.ask("Scan", scan_of(t))) for t in (tablet, own)]
            replica = served.tablets[own.tablet_id]
            replica.in_step.clear()
            waiting = asyncio.ensure_future(caller.verdict("Scan", scan_of(own, **BY_KEY)))
            await replica.waited_for.wait()
            await served.service.drop_tablet(own.tablet_id)
            own.close()
            replica.in_step.set()
            assert await waiting == "TABLET_NOT_RUNNING ILLEGAL_STATE"
            assert (await caller.verdict("Scan", staying), await caller.verdict("Scan", going)) == ("OK", "OK")

    asyncio.run(main())


def test_workers_are_not_done_with_a_tablet_while_cancelled_work_still_runs() -> None:
    async def main() -> None:
        workers, began, may_end = Workers(2), threading.Event(), threading.Event()
        work = workers.run("slow", lambda: began.set() or may_end.wait(60))
        assert began.wait(60) and work.cancel()
        done = asyncio.ensure_future(workers.until_done_with("slow"))
        assert await workers.run("other", lambda: 5) == 5
        assert not done.done()
        may_end.set()
        await done
        await workers.close()

    asyncio.run(main())


@pytest.mark.parametrize("where", [None, equal_to(4321)], ids=["all", "by key"])
def test_a_corrupt_file_fails_only_its_tablet(tablet: Tablet, own: Tablet, where: dict[str, Any] | None) -> None:
    for path in Path(own.path).rglob("*.data"):
        if (at := path.read_bytes().find(b"row 4321")) >= 0:
            with path.open("r+b") as file:
                os.pwrite(file.fileno(), b"R", at)

    async def main() -> None:
        async with serving(tablet, own) as (served, caller):
            assert await caller.verdict("Scan", scan_of(own, 1 << 20, where)) == "TABLET_FAILED CORRUPTION"
            assert (await caller.scan(scan_of(tablet, **BY_KEY))).rows == ALL
            assert [list(map(type, replica.failures)) for replica in served.tablets.values()] == [[], [BadChecksum]]

    asyncio.run(main())


def test_a_shortage_asks_for_a_retry_only_of_a_call_that_can_be_repeated(own: Tablet, monkeypatch) -> None:
    def run_short(*_) -> None:
        raise MemoryError("no room for a block")

    async def main() -> None:
        async with serving(own) as (served, caller):
            first = scan_of(own, 1000)      # too small for reading ahead
            going_on = following(first, await caller.ask("Scan", first))
            monkeypatch.setattr(served_scan.ServedScan, "next", run_short)
            assert "TOO_BUSY" in await caller.verdict("Scan", first)
            error = (await caller.proxy.call("Scan", going_on)).message.error
            assert error.code == error.SCANNER_EXPIRED and "no room for a block" in error.status.message
            assert not served.service.active_count and not served.tablets[own.tablet_id].failures

    asyncio.run(main())


def test_a_scan_fills_a_quarter_of_the_cache_and_repeated_scans_fill_more(tmp_path: Path) -> None:
    builder = client.schema_builder()
    builder.add_column("id", client.int64, nullable=False).primary_key()
    builder.add_column("text", client.string).encoding("plain").block_size(4096)

    async def main(tablet: Tablet) -> None:
        async with serving(tablet) as (_, caller):
            scans = [(await caller.ask("Scan", scan_of(tablet, 1 << 20))).resource_metrics for _ in range(5)]
            assert 100_000 < scans[1].cfile_cache_hit_bytes < 200_000
            assert scans[1].cfile_cache_miss_bytes > scans[-1].cfile_cache_miss_bytes == 0

    with Tablet.create(tmp_path / "t", builder.build(), durability="os", maintenance="manual",
                       block_cache_size=400_000) as tablet:
        for first in range(0, 600, 50):
            write(tablet, "insert", [(row, "x" * 500) for row in range(first, first + 50)])
            tablet.flush()
        asyncio.run(main(tablet))


def test_metrics_show_that_only_scans_with_cache_blocks_fill_the_cache(own: Tablet) -> None:
    async def main() -> None:
        async with serving(own) as (_, caller):
            _, second, third, fourth = [
                (await caller.ask("Scan", scan_of(own, 1 << 20, cache_blocks=caches))).resource_metrics
                for caches in (False, False, True, True)]
            assert second.cfile_cache_miss_bytes == third.cfile_cache_miss_bytes > fourth.cfile_cache_miss_bytes == 0
            assert fourth.cfile_cache_hit_bytes == fourth.bytes_read == third.bytes_read
            assert fourth.total_duration_nanos > fourth.queue_duration_nanos > 0

    asyncio.run(main())


def spoil(luck: random.Random, message: Any) -> None:
    """One field, at any depth, is cleared, repeated or given an odd value."""
    present = [field for field, _ in message.ListFields() if field.name != "tablet_id"]
    if not (fields := present * 4 + list(message.DESCRIPTOR.fields)):
        return
    field = luck.choice(fields)
    value = getattr(message, field.name)
    if luck.random() < 0.1:
        message.ClearField(field.name)
    elif hasattr(value, "extend"):
        if value and field.message_type and luck.random() < 0.8:
            spoil(luck, luck.choice(value))
        else:
            value.extend(value[:1])
    elif field.message_type:
        spoil(luck, value)
    elif field.enum_type:
        setattr(message, field.name, luck.choice(field.enum_type.values).number)
    else:
        odd = [b"", value[:-1], b"\xff" * len(value), luck.randbytes(len(value))] if isinstance(value, bytes) \
            else ["", "k1", "n_float", "c_bool", "\0deleted"] if isinstance(value, str) \
            else [0, 1, -1, 2**31 - 1, 2**63, 2**64 - 1]
        with contextlib.suppress(ValueError, OverflowError):        # too large for the field
            setattr(message, field.name, luck.choice(odd))


def spoiled_call(luck: random.Random, asked: Any) -> tuple[str, bytes]:
    method, fields = luck.choice([
        *[("Scan", {"new_scan_request": asked})] * 3, ("Checksum", {"new_request": asked}),
        ("SplitKeyRange", {"tablet_id": asked.tablet_id, "columns": asked.projected_columns,
                           "target_chunk_size_bytes": 9, "stop_primary_key": asked.stop_primary_key or None})])
    request = typed_method(SERVICE, method).request_type(**fields)
    for _ in range(luck.randint(0, 4)):
        spoil(luck, request)
    data = bytearray(request.SerializePartialToString())
    if data and luck.random() < 0.3:
        data[luck.randrange(len(data))] ^= 1 << luck.randrange(8)
    return method, bytes(data)


@pytest.mark.slow
def test_no_request_breaks_a_handler_or_fails_a_tablet(tmp_path: Path) -> None:
    outcomes: Counter[int] = Counter()

    async def main() -> None:
        async with serving(tablet, scanner_memory_limit_mb=2**20) as (served, caller):
            for luck in map(random.Random, range(tries(150))):
                asked = luck.choice([random_scan, random_scan, key_scan])(luck, tablet, moments).new_scan_request
                for method, data in (spoiled_call(luck, asked) for _ in range(10)):
                    typed = typed_method(SERVICE, method)
                    try:
                        reply = await caller.proxy.caller.call(typed.method, data, timeout_s=60)
                    except RemoteError as error:
                        assert "Invalid argument" in str(error), data
                        continue
                    response = typed.response_type.FromString(reply.message)
                    outcomes[response.error.code if response.HasField("error") else 0] += 1
            assert served.tablets[tablet.tablet_id].failures == []

    with Tablet.create(tmp_path / "fs", every_type(), durability="os", maintenance="manual") as tablet:
        moments = fill(tablet)
        asyncio.run(main())
    assert len(outcomes) >= 7 and outcomes[0] > outcomes.total() // 4
