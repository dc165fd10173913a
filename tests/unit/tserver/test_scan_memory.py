"""Scanners count with the memory that they hold, and so keep other scans out only if that is short."""
from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pyarrow as pa
import pytest
from support.allocated import IS_REPORTED, allocated_bytes
from support.servers.scan_calls import serving
from support.tablet.scanned_table import AT_SNAPSHOT, ORDERED, new_scan

import kudu_storage.client as kudu
from kudu_servers.tablet_replica.memory_gate import MemoryGate
from kudu_storage import Tablet
from kudu_storage._native.base import buffer_pool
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


def scan_of(tablet, size_bytes=1000, **fields):
    request = new_scan(tablet.tablet_id, tablet.schema, 0, **fields)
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
                buffer_pool.drop_all()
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
