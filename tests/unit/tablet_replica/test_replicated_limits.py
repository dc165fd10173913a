"""Replicated tablets at their limits: long responses, large operations, and the memory that a server keeps for them."""
import asyncio
import gc
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from support.replicas.tablet_group import OPTIONS, group, level
from support.tablet.write_requests import SCHEMA, STRING, alter_request, inserts, request_id, write_request
from support.waiting import WAIT_S, in_loop, until

from consensus.transport.codes import AppStatus, TabletRefusal
from kudu_servers.tablet_replica import machine, memory_gate
from kudu_storage.common.limits import KIB, MIB, RPC_FRAME_BYTES_MAX
from kudu_storage.errors import CorruptionError, RemoteError, TabletClosed
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.tablet.replica.replicated import STALE, request_key
from kudu_storage.tablet.replica.replicated.admission import ROWS_MAX

pytestmark = pytest.mark.simulated

ROOMY = replace(OPTIONS, log={})


def without_keys(count):
    """Each row takes three bytes, and its refusal many more."""
    request = write_request([(RowOp.INSERT, ())])
    request.row_operations.rows *= count
    return request


async def fill(node, count):
    for key in range(count):
        assert not (await node.write(inserts((key, "x" * 40_000)))).HasField("error")


@pytest.mark.slow
@in_loop
async def test_the_largest_responses_arrive_and_only_the_newest_are_remembered(tmp_path):
    async with group(tmp_path, 1, options=ROOMY) as (node,):
        short = await node.write(inserts((1, "one")), request_id(0))
        for number in range(1, 5):
            errors = (await node.write(without_keys(ROWS_MAX), request_id(number))).per_row_errors
            assert len(errors) == ROWS_MAX and errors[-1].error.code == AppStatus.INVALID_ARGUMENT
        ((*_, responses),) = node.tablet.store.results.remembered()
        assert len(responses[4]) > ROWS_MAX and sum(map(len, responses.values())) < 2 * RPC_FRAME_BYTES_MAX
        assert await node.write(inserts((1, "one")), request_id(0)) == short
        with pytest.raises(RemoteError, match="stale"):
            await node.write(without_keys(ROWS_MAX), request_id(1))


@in_loop
async def test_an_idle_tablet_forgets_old_responses(tmp_path, monkeypatch):
    async with group(tmp_path, 1) as (node,):
        await node.write(inserts((1, "one")), request_id(0))
        node.tablet._maintenance.facts()
        assert node.tablet.store.results.find(b"c", 0)
        later = node.tablet.rows.time_us() + 700_000_000
        monkeypatch.setattr(node.tablet.rows, "time_us", lambda: later)
        node.tablet._maintenance.facts()
        assert node.tablet.store.results.find(b"c", 0) is STALE


@in_loop
async def test_a_schema_too_large_for_the_log_is_refused_and_the_tablet_goes_on(tmp_path):
    added = [ColumnSchema(f"c{n}", STRING, id=n, read_default=b"x" * 60_000, write_default=b"x" * 60_000)
             for n in range(2, 80)]
    async with group(tmp_path, 1, options=ROOMY) as (node,):
        with pytest.raises(TabletRefusal, match="the limit is"):
            await node.tablet.alter_schema(alter_request(Schema((*SCHEMA, *added)), 1))
        await fill(node, 1)


@in_loop
async def test_logs_cached_for_a_dead_peer_stay_within_the_servers_limit(tmp_path):
    async with group(tmp_path, options=replace(ROOMY, log_cache_bytes=256 * KIB)) as (a, b, c):
        await c.tablet.close()
        await fill(a, 30)
        assert a.log.writer.state["cache_bytes"] < 400 * KIB
        assert a.tablet.member.marks.count >= 30        # they measure the dead peer's lag
        await c.open()
        await level(a, b, c)
        assert len(c.rows()) == 30
        await until(lambda: a.tablet.update_log_retention() or a.tablet.member.marks.count < 5)    # as maintenance does
        await until(lambda: a.tablet.member.port._found is None)
    assert a.shared.log_caches.used_bytes == 0


@in_loop
async def test_a_follower_without_memory_caches_no_log(tmp_path):
    async with group(tmp_path, 2, options=ROOMY) as (a, b):
        b.shared.scheduler.is_full = True
        await fill(a, 10)
        await until(lambda: not b.log.writer.state["cache_bytes"])
        b.shared.scheduler.is_full = False
        await until(lambda: len(b.rows()) == 10)


@in_loop
async def test_a_write_does_not_overtake_one_that_waits_for_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(memory_gate, "HOLD_S", WAIT_S)
    async with group(tmp_path, 1, options=ROOMY) as (node,):
        monkeypatch.setattr(node.shared.memory, "_reserve", lambda request: request.size_bytes < KIB)
        writes = []
        for text in "x" * 40_000, "y":
            writes.append(asyncio.ensure_future(node.write(write_request([(RowOp.UPSERT, (k, text)) for k in (0, 1)]))))
            await until(lambda: len(node.shared.memory._held) == len(writes))
        monkeypatch.setattr(node.shared.memory, "_reserve", lambda _: True)
        await asyncio.gather(*writes)
        assert node.rows() == [(0, "y"), (1, "y")]


@in_loop
async def test_a_new_leader_applies_its_backlog_although_no_flush_frees_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(machine, "BACKLOG_STALL_S", 0.1)
    async with group(tmp_path, 2, options=ROOMY) as (a, b):
        b.shared.scheduler.is_full, b.shared.memory.process = True, object()
        await fill(a, 3)
        await b.lead()
        assert len(b.rows()) == 3


@in_loop
async def test_memory_is_counted_in_steps_that_fit_the_budget(tmp_path, monkeypatch):
    async with group(tmp_path, 1, options=ROOMY) as (node,):
        reported = []
        node.shared.scheduler.memory_budget_bytes = 2 * MIB
        monkeypatch.setattr(node.shared.scheduler, "report_usage", lambda _, memory, log: reported.append(memory))
        await fill(node, 4)
        assert reported[-1:] == [node.tablet.rows.memory_bytes]


@in_loop
async def test_a_closed_replica_frees_its_rows_without_the_garbage_collector(tmp_path):
    async with group(tmp_path, 1) as (node,):
        await fill(node, 2)
        await node.open()
        rows = node.tablet.rows
        memory = rows.view.memory[0].rows
        gc.collect()        # of what the replay left
        await node.tablet.close()
        alone = object()    # newer Pythons count no reference for the argument
        references, least = sys.getrefcount(memory), sys.getrefcount(alone)
        assert references == least, gc.get_referrers(memory)
        with pytest.raises(TabletClosed):
            rows.read_point(rows.latest)


@in_loop
async def test_a_leader_that_cannot_read_its_log_for_a_peer_fails(tmp_path):
    async with group(tmp_path) as (a, b, c):
        await c.tablet.close()
        await fill(a, 6)
        a.log.writer.evict(a.applied)
        path = [path for path in sorted(Path(a.log.path).glob("wal-*")) if b"xxxx" in path.read_bytes()][3]
        path.write_bytes(path.read_bytes().replace(b"xxxx", b"yyyy"))
        await a.write(inserts())        # the leader may still have, in memory, the request that it made last for c
        await c.open()
        assert isinstance(await until(lambda: a.tablet.failure), CorruptionError)
        await b.lead()
        await until(lambda: len(c.rows()) == 6)


@in_loop
async def test_a_request_id_is_the_same_however_it_is_encoded(tmp_path):
    """Of a field that comes twice the last one counts, and an unknown one means nothing."""
    usual = request_id(7)
    others = [b"\x0a\x05other" + usual, usual + b"\x28\x01", b"\x8a\x00" + usual[1:]]
    assert request_key(usual)[1] == 7
    assert not any(map(request_key, others + [usual[:size] for size in range(len(usual))]))
    async with group(tmp_path, 1) as (node,):
        first, *again = [await node.write(inserts((1, "one")), encoded) for encoded in (*others, usual)]
        assert first.timestamp and not first.per_row_errors and again == [first] * 3
