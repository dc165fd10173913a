"""The hot paths stay as cheap as recorded. Their costs are counted on the simulated kernel, so they never vary.

A count fails if it is a tenth above its record, or so far below that the record should be lowered. The message has the
new counts. Work within a native function is not seen; `python bench cluster.write_instructions` counts that.
"""
import asyncio
import contextlib
import dataclasses
import datetime
import gc
import random
import sys
from decimal import Decimal
from typing import NamedTuple

import pyarrow
import pytest
from sim.cluster.kernel import kernel
from support.replicas.replica_group import TIMING, Group
from support.waiting import in_loop

from kudu_storage import Log, Tablet, schema_of
from kudu_storage.schema.schema import PartialRow

pytestmark = pytest.mark.simulated
PAYLOAD = bytes(256)
OPERATIONS = 1024
CELLS = {"int64 key": 1, "string": "é日", "varchar(9)": "a", "binary": b"a", "double": 1.5, "bool": True,
         "decimal(9, 2)": Decimal("1.5"), "date": datetime.date(2026, 3, 14),
         "timestamp": datetime.datetime(2026, 3, 14, tzinfo=datetime.UTC)}
ALL_TYPES = schema_of({kind: kind for kind in CELLS})


class Counts(NamedTuple):
    python_calls: int       # of functions and of builtins, in the caller's thread
    io_calls: int           # system calls on files, sockets and event loops, in all threads


RECORDED_WITH = (3, 15)     # asyncio makes other calls in each version of Python.
RECORDED = {
    "append": Counts(4, 2053),
    "awaited append": Counts(3603, 264),
    "read": Counts(166, 38),
    # A miss is one read. The simulated page cache lacks a quarter of the pages, which take a second.
    "read after a cache miss": Counts(263, 81),
    "cache miss": Counts(964, 240),
    "replicated write": Counts(49946, 6918),
    "heartbeat interval with one write": Counts(182730, 5014),
    "row": Counts(2053, 129),
    "list": Counts(129, 2),
    "cells of a client's row": Counts(54, 0),
    "frame": Counts(70, 2),
    "lookup": Counts(7172, 0),
    "range": Counts(3904, 0),
    "short scan": Counts(16904, 0),
    "transaction": Counts(20101, 257),
}


@contextlib.contextmanager
def as_recorded(path):
    python_calls = 0

    def count(frame, event, argument):
        nonlocal python_calls
        python_calls += event in ("call", "c_call")

    gc.collect()
    io_calls_before = kernel.io_call_count()
    sys.setprofile(count)
    try:
        yield
    finally:
        sys.setprofile(None)
    counts = Counts(python_calls, kernel.io_call_count() - io_calls_before)
    for name in Counts._fields if sys.version_info[:2] == RECORDED_WITH else ["io_calls"]:
        recorded = getattr(RECORDED[path], name)
        assert 0.8 * recorded <= getattr(counts, name) <= 1.1 * recorded, f"{path}: {counts}"


@pytest.fixture
def log(tmp_path):
    with Log.open(tmp_path, create=True, compression="none") as opened:
        opened.append(PAYLOAD).wait()
        yield opened


@pytest.fixture
def tablet(tmp_path):
    with Tablet.open(tmp_path, create=schema_of({"id": "int64 key", "name": "string"})) as opened:
        with opened.transaction() as transaction:
            for key in range(OPERATIONS):
                transaction.insert({"id": key, "name": "name"})
        yield opened


def test_an_append(log):
    with as_recorded("append"):
        for _ in range(OPERATIONS):
            log.append(PAYLOAD).wait()


@in_loop
async def test_an_awaited_append(log):
    async def produce():
        for _ in range(OPERATIONS // 16):
            await log.append(PAYLOAD)

    await produce()
    with as_recorded("awaited append"):
        await asyncio.gather(*(produce() for _ in range(16)))


def test_a_read(log):
    for _ in range(256):
        log.append_many([PAYLOAD] * 128).wait()
    log.get(1)
    with as_recorded("read"):
        for _ in log.read():
            pass


def test_a_read_of_recent_entries_after_a_cache_miss(log):
    for _ in range(64):
        log.append_many([PAYLOAD * 16] * 16).wait()
    log.writer.evict(log.last.index)
    log.get(1)
    with as_recorded("read after a cache miss"):
        for first in range(2, log.last.index, 16):
            log.read_batches(first, first + 15, 1 << 20)


@in_loop
async def test_a_replicated_write(tmp_path):
    """The writes fall between two heartbeats, whose number would otherwise depend on the tests before this one."""
    timing = dataclasses.replace(TIMING, heartbeat_us=1_000_000, election_timeout_us=3_000_000)
    async with Group(tmp_path, wire=True, timing=timing) as group:
        leader = await group.leader()
        await leader.submit(b"first")
        await group.level()
        with as_recorded("replicated write"):
            for _ in range(OPERATIONS // 4):
                await leader.submit(b"value")
        with as_recorded("heartbeat interval with one write"):      # The replicas compare their outcomes once in each.
            for _ in range(32):
                await leader.submit(b"value")
                await asyncio.sleep(1)


def test_a_row_of_all_types(tmp_path):
    with Tablet.create(tmp_path, ALL_TYPES) as typed:
        typed.upsert(CELLS)
        with as_recorded("row"):
            for _ in range(OPERATIONS // 16):
                typed.upsert(CELLS)


def test_a_list_of_rows(tablet):
    rows = [(key, "name") if key % 2 else {"id": key, "name": "name"} for key in range(OPERATIONS)]
    tablet.upsert_many(rows)        # The first call fills the caches of isinstance(), unless an import has.
    with as_recorded("list"):
        tablet.upsert_many(rows)


def test_the_cells_of_a_clients_row():
    row = PartialRow(ALL_TYPES)
    with as_recorded("cells of a client's row"):
        for position, value in enumerate(CELLS.values()):
            row.set_loc(position, value)


def test_a_frame_of_all_types(tmp_path):
    frame = pyarrow.table({name: [value] * OPERATIONS for name, value in CELLS.items()})
    with Tablet.create(tmp_path, ALL_TYPES) as typed:
        typed.upsert_arrow(frame)
        with as_recorded("frame"):
            typed.upsert_arrow(frame)


def test_a_lookup(tablet):
    tablet.flush()
    tablet.get(0)
    with as_recorded("lookup"):
        for key in range(OPERATIONS):
            tablet.get(key)


@pytest.mark.parametrize("path", ["range", "short scan"])
def test_a_page_of_flushed_rows(tablet, path):
    def page(key):
        if path == "range":
            return tablet.get_range(key, limit=20)
        return tablet.scan(tablet[0] >= key, limit=20).ordered().read_all_tuples()

    tablet.flush()
    assert len(page(0) + page(0)) == 40     # The second read unpacks the blocks.
    with as_recorded(path):
        for key in range(100):
            page(key)


def test_a_transaction(tablet):
    with as_recorded("transaction"):
        for first in range(OPERATIONS, 2 * OPERATIONS, 8):
            with tablet.transaction() as transaction:
                for key in range(first, first + 8):
                    transaction.insert({"id": key, "name": "name"})


@pytest.mark.parametrize("options", [{"compression": "none"}, {"compression": "lz4", "key": bytes(32)}])
def test_a_cache_miss_in_a_closed_or_active_segment_that_was_read_before(options, tmp_path):
    with Log.open(tmp_path, create=True, cache_size=0, segment_size="16KiB", **options) as log:
        for index in range(1, 65):
            log.append(random.Random(index).randbytes(512)).wait()
        for index in range(1, 65):
            log.get(index)
        with as_recorded("cache miss"):
            for index in range(1, 65):
                log.read_batches(index, index, 1 << 20)
                next(log.read(index, 1))
                log.get(index)
