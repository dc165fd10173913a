"""Reads of keys and short ranges whose blocks are in the kernel's page cache, but not in the block cache."""
import ctypes
import errno
import os
import struct
from pathlib import Path

import pytest
from support.servers.scan_calls import serving
from support.tablet.scanned_table import new_scan, write
from support.waiting import in_loop

import kudu_storage.client as client
from kudu_storage import Tablet
from kudu_storage._native.stores import thread_has_allowance, thread_reads
from kudu_storage.tablet.scans import served_scan

RWF_NOWAIT = 8
ROWS = [(row, f"row {row}") for row in range(2000)]
CHANGED = [(row, "changed") for row in range(0, 2000, 300)]


@pytest.fixture
def cache_bytes():
    return 1


@pytest.fixture
def tablet(tmp_path, cache_bytes):
    """Two overlapping rowsets with REDO files and small blocks. By default the block cache holds nothing."""
    builder = client.schema_builder()
    builder.add_column("id", client.int64, nullable=False).primary_key().block_size(1024)
    builder.add_column("text", client.string).block_size(1024)
    with Tablet.create(tmp_path / "fs", builder.build(), durability="os", maintenance="manual",
                       block_cache_size=cache_bytes) as made:
        for kind, rows in (("insert", ROWS[::2]), ("insert", ROWS[1::2]), ("update", CHANGED)):
            write(made, kind, rows)
            made.flush()
        yield made


def scan_of(tablet, row, **fields):
    request = new_scan(tablet.tablet_id, tablet.schema, 0, **fields)
    request.new_scan_request.column_predicates.add(column="id", equality={"value": struct.pack("<q", row)})
    return request


async def open_files(caller, tablet):
    for row in (1000, 1001):
        await caller.scan(scan_of(tablet, row))


async def bytes_read_by_the_loop(caller, tablet, **fields):
    await open_files(caller, tablet)
    before = thread_reads()[1]
    for row, text in [*CHANGED, *ROWS[1::250]]:
        assert (await caller.scan(scan_of(tablet, row, **fields))).rows == [(row, text)]
    assert not thread_has_allowance()
    return thread_reads()[1] - before


def require_reads_without_waiting(tablet):
    """Like the product, this does without os.preadv(), which has no flags in a Python built for an old C library."""
    byte = ctypes.c_char()
    part = (ctypes.c_size_t * 2)(ctypes.addressof(byte), 1)
    with next(Path(tablet.path).rglob("*.data")).open("rb") as file:
        count = ctypes.CDLL(None, use_errno=True).preadv2(file.fileno(), part, 1, ctypes.c_int64(0), RWF_NOWAIT)
    if count < 0 and ctypes.get_errno() != errno.EAGAIN:
        pytest.skip(f"this file system cannot read without waiting: {os.strerror(ctypes.get_errno())}")


@pytest.mark.real_time
@in_loop
async def test_the_event_loop_reads_blocks_that_the_kernel_has(tablet):
    require_reads_without_waiting(tablet)
    async with serving(tablet) as (_, caller):
        assert await bytes_read_by_the_loop(caller, tablet) > 0
        assert await bytes_read_by_the_loop(caller, tablet, cache_blocks=False) == 0


@pytest.mark.parametrize("cache_bytes", [1 << 20])
@in_loop
async def test_the_event_loop_reads_a_short_range_at_its_first_visit(tablet):
    require_reads_without_waiting(tablet)
    rows = list((dict(ROWS) | dict(CHANGED)).items())
    async with serving(tablet) as (_, caller):
        await open_files(caller, tablet)
        before = thread_reads()[1]
        for first in (20, 290, 1790, 500):
            request = new_scan(tablet.tablet_id, tablet.schema, 0)
            request.new_scan_request.column_predicates.add(
                column="id", range={"lower": struct.pack("<q", first), "upper": struct.pack("<q", first + 200)})
            assert sorted((await caller.scan(request)).rows) == rows[first:first + 200]
        assert thread_reads()[1] > before


@in_loop
async def test_a_worker_reads_what_exceeds_the_allowance(tablet, monkeypatch):
    monkeypatch.setattr(served_scan, "RESIDENT_BYTES_MAX", 8)
    async with serving(tablet) as (_, caller):
        assert await bytes_read_by_the_loop(caller, tablet) == 0


@in_loop
async def test_a_short_read_is_left_to_a_worker_which_finds_the_cause(tablet):
    async with serving(tablet) as (served, caller):
        await open_files(caller, tablet)
        for path in Path(tablet.path).rglob("*.data"):
            os.truncate(path, 0)
        assert await caller.verdict("Scan", scan_of(tablet, 7)) == "TABLET_FAILED CORRUPTION"
        assert len(served.tablets[tablet.tablet_id].failures) == 1
