"""Scanners count with the memory that they hold, and so keep other scans out only if that is short."""
import asyncio
import gc
import threading
from types import SimpleNamespace

import pyarrow as pa
import pytest
from support.allocated import IS_REPORTED, allocated_bytes
from support.servers.scan_calls import serving
from support.tablet.scanned_table import AT_SNAPSHOT, ORDERED, new_scan
from support.waiting import in_loop

import kudu_storage.client as kudu
from kudu_servers.tablet_replica.memory_gate import MemoryGate
from kudu_servers.tserver.scans.admission import ScanAdmission
from kudu_servers.tserver.scans.scanners import Scanners
from kudu_storage import Tablet
from kudu_storage._native.base import drop_kept_buffers
from kudu_storage.common.limits import MIB
from kudu_storage.errors import ServerTooBusy
from kudu_storage.tablet.scheduler import Scheduler

LIMIT = 256 * MIB


def tablet_of(path, row_count, column_count, rowset_count):
    def rows(first):
        keys = pa.array(range(first, row_count, rowset_count))
        return pa.table({"id": keys, "text": keys.cast(pa.string()), **{f"c{n}": keys for n in range(column_count)}})

    tablet = Tablet.create(path, kudu.schema_builder_from(rows(0), "id").build(), durability="os",
                           maintenance="manual", block_cache_size=MIB)
    for first in range(rowset_count):
        tablet.insert_arrow(rows(first))
        tablet.flush()
    return tablet


@pytest.fixture(scope="module")
def wide(tmp_path_factory):
    with tablet_of(tmp_path_factory.mktemp("wide") / "t", 8000, 200, 2) as tablet:
        yield tablet


def scan_of(tablet, size_bytes=1000, below=None, **fields):
    request = new_scan(tablet.tablet_id, tablet.schema, 0, **fields)
    if below is not None:
        request.new_scan_request.column_predicates.add(column=below[0], range={"upper": below[1].to_bytes(8, "little")})
    request.batch_size_bytes = size_bytes
    return request


def gate_with(free_bytes):
    gate = MemoryGate(Scheduler())
    gate.process = SimpleNamespace(limit_bytes=LIMIT, free_bytes=lambda: free_bytes, lendable_bytes=lambda: 0)
    return gate


@pytest.mark.skipif(not IS_REPORTED, reason="counting what is allocated takes mallinfo2(), of glibc 2.33")
@pytest.mark.parametrize("size_bytes", [1000, MIB], ids=["on request", "read ahead"])
@pytest.mark.parametrize("fields", [{}, {"read_mode": AT_SNAPSHOT, "order_mode": ORDERED}], ids=["any order", "merged"])
def test_a_scanner_counts_with_what_malloc_has_given_it(wide, fields, size_bytes):
    async def main():
        async with serving(wide) as (served, caller):
            async def open_one():
                await caller.ask("Scan", scan_of(wide, size_bytes, **fields))
                await asyncio.gather(*(one.ahead for one in served.service.open_scanners() if one.ahead))
                await caller.verdict("ScannerKeepAlive", {"scanner_id": b""})       # the loop runs their callbacks
                gc.collect()        # Otherwise the garbage of earlier tests may be freed between the two counts.
                drop_kept_buffers()
                return allocated_bytes(), served.service.memory_bytes

            (allocated_before, counted_before), (allocated, counted) = await open_one(), await open_one()
            assert counted - counted_before == pytest.approx(allocated - allocated_before, rel=0.25)

    asyncio.run(main())


def test_open_scans_of_many_columns_leave_free_memory_to_others(wide):
    async def main():
        async with serving(wide, memory=gate_with(LIMIT), scanner_max_wait_ms=20) as (served, caller):
            for _ in range(10):
                await caller.ask("Scan", scan_of(wide))
            assert served.service.active_count == 10

    asyncio.run(main())


def test_paused_readers_that_hold_all_memory_do_not_keep_a_small_table_from_being_read(wide, tmp_path):
    async def main():
        async with serving(wide, small, memory=gate_with(0), scanner_max_wait_ms=20) as (_, caller):
            with pytest.raises(ServerTooBusy):
                for _ in range(20):
                    await caller.ask("Scan", scan_of(wide))
            assert len((await caller.scan(scan_of(small, MIB))).rows) == 100

    with tablet_of(tmp_path / "t", 100, 2, 1) as small:
        asyncio.run(main())


@in_loop
async def test_paused_readers_that_hold_all_memory_keep_out_no_scan_that_fits_one_response(wide):
    gate = gate_with(0)
    async with serving(wide, memory=gate, scanner_max_wait_ms=20) as (served, caller):
        for size_bytes in LIMIT // 16, LIMIT:       # both minimums
            gate.scan_started(await gate.admit_scan(size_bytes, 1))
        for size_bytes, fields, row_count in (
                (MIB, {"below": ("id", 10)}, 10), (MIB, {"below": ("c7", 10)}, 10), (MIB, {"limit": 300}, 300),
                (MIB, {"read_mode": AT_SNAPSHOT, "order_mode": ORDERED, "below": ("id", 10)}, 10),
                (1000, {"below": ("c7", 1000)}, 1000)):
            found = await caller.scan(scan_of(wide, size_bytes, **fields))
            assert (len({row[0] for row in found.rows}), len(found.responses)) == (row_count, 1)
        for size_bytes, fields in (MIB, {}), (0, {"below": ("id", 10)}):
            assert await caller.verdict("Scan", scan_of(wide, size_bytes, **fields)) == "ERROR_SERVER_TOO_BUSY"
        assert served.service.active_count == gate.scan_bytes == 0
        assert served.service.rows_returned_count == 1330


@pytest.fixture(scope="module")
def narrow(tmp_path_factory):
    with tablet_of(tmp_path_factory.mktemp("narrow") / "t", 5000, 1, 2) as tablet:
        yield tablet


@in_loop
async def test_a_scan_that_is_admitted_after_a_discarded_attempt_returns_each_row_once(narrow):
    gate = gate_with(0)
    async with serving(narrow, memory=gate, scanner_max_wait_ms=20) as (_, caller):
        gate.scan_started(await gate.admit_scan(LIMIT, 1))
        found = await caller.scan(scan_of(narrow, 20_000))
        assert sorted(row[0] for row in found.rows) == list(range(5000)) and len(found.responses) > 1


@in_loop
async def test_a_replica_that_closes_during_an_attempt_ends_the_scan_and_the_loan(narrow, monkeypatch):
    def held_up(*arguments):
        loop.call_soon_threadsafe(has_begun.set)
        may_read.wait()
        return first_batch(*arguments)

    loop, has_begun, may_read = asyncio.get_running_loop(), asyncio.Event(), threading.Event()
    gate, first_batch = gate_with(0), ScanAdmission._first_batch
    monkeypatch.setattr(ScanAdmission, "_first_batch", held_up)
    async with serving(narrow, memory=gate, scanner_max_wait_ms=20) as (served, caller):
        gate.scan_started(await gate.admit_scan(LIMIT, 1))
        verdict = asyncio.ensure_future(caller.verdict("Scan", scan_of(narrow)))
        await has_begun.wait()
        loop.call_soon(may_read.set)
        await served.service.drop_tablet(narrow.tablet_id)
        assert await verdict == "TABLET_NOT_RUNNING ILLEGAL_STATE" and gate.scan_bytes == 0


@in_loop
async def test_a_client_that_does_not_read_its_responses_gets_no_loan(narrow, monkeypatch):
    def stalled(scanners, tablet, peer, request_bytes):
        return add(scanners, tablet, SimpleNamespace(user=peer.user, unsent_bytes=LIMIT), request_bytes)

    gate, add = gate_with(0), Scanners.add
    monkeypatch.setattr(Scanners, "add", stalled)
    async with serving(narrow, memory=gate, scanner_max_wait_ms=20) as (_, caller):
        for size_bytes in LIMIT // 16, LIMIT:
            gate.scan_started(await gate.admit_scan(size_bytes, 1))
        assert await caller.verdict("Scan", scan_of(narrow, MIB)) == "ERROR_SERVER_TOO_BUSY" and not gate.scan_bytes
