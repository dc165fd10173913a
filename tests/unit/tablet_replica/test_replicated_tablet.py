"""Replicated tablets in one process: writes, exactly once, schema changes, what the log keeps, failures."""
import asyncio
import contextlib
import errno
import random
import shutil
from dataclasses import replace

import pytest
from support.replicas.tablet_group import OPTIONS, group, level
from support.tablet.write_requests import (
    NUMBERED,
    SCHEMA,
    STRING,
    alter_request,
    inserts,
    request_id,
    wider,
    write_request,
)
from support.waiting import in_loop, until

from consensus.raft.inputs import StepDown
from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.tablet_replica.decider import ROUND_WRITES_MAX
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import MissingSegment, NoSpace, RemoteError, ServerTooBusy
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.schema.row_codec import RowOp, encode_row_operations
from kudu_storage.schema.schema import Schema
from kudu_storage.table.wire_conditions import conditions_field
from kudu_storage.tablet.maintenance.policies import Action
from kudu_storage.tablet.writes.resolver import Resolver

pytestmark = pytest.mark.simulated


def outcome(response):
    assert not response.HasField("error"), response
    return response.timestamp, [(error.row_index, error.error.code) for error in response.per_row_errors]


async def fill_segments(node, first, count):
    for key in range(first, first + count):
        outcome(await node.write(inserts((key, "x" * 9000))))


@in_loop
async def test_replicas_agree_with_a_model_through_flushes_restarts_and_other_leaders(tmp_path):
    rng, model = random.Random(1), {}
    async with group(tmp_path) as nodes:
        leader = nodes[0]
        for turn in range(60):
            operations, refused = [], []
            for number in range(rng.choice([1, 5, 500])):
                kind, key = rng.choice([RowOp.INSERT, RowOp.UPSERT, RowOp.UPDATE, RowOp.DELETE]), rng.randrange(300)
                operations.append((kind, (key,) if kind is RowOp.DELETE else (key, f"{turn}.{number}")))
                if kind is not RowOp.UPSERT and (key in model) == (kind is RowOp.INSERT):
                    refused.append((number, AppStatus.ALREADY_PRESENT if key in model else AppStatus.NOT_FOUND))
                elif kind is RowOp.DELETE:
                    del model[key]
                else:
                    model[key] = f"{turn}.{number}"
            beside = rng.choice(nodes).flush_and_collect() if turn % 4 == 3 else asyncio.sleep(0)
            response, _ = await asyncio.gather(leader.write(write_request(operations)), beside)
            assert outcome(response)[1] == refused
            if turn % 10 == 9:
                await level(leader, *nodes)
                await rng.choice(nodes).open()
                leader = rng.choice(nodes)
                await leader.lead()
        await level(leader, *nodes)
        for node in nodes:
            assert node.rows() == sorted(model.items())
            assert node.tablet.sizes()[1] == len(model)


@in_loop
async def test_a_refused_row_names_its_column_in_kudus_words(tmp_path):
    name, k = "n" * 200, bytes(8)
    schema = Schema((SCHEMA.columns[0], replace(SCHEMA.columns[1], name=name, nullable=False),
                     replace(SCHEMA.columns[1], name="fixed", id=77, immutable=True)))
    cases = [(RowOp.INSERT, (k,), f"No value provided for required column: {name} STRING NOT NULL"),
             (RowOp.UPSERT, (k, None), f"NULL values not allowed for non-nullable column: {name} STRING NOT NULL"),
             (RowOp.UPDATE, (k, None), f"NULL value not allowed for non-nullable column: {name} STRING NOT NULL"),
             (RowOp.UPDATE, (k, b"", b""), "UPDATE not allowed for immutable column: fixed STRING NULLABLE IMMUTABLE"),
             (RowOp.UPDATE, (k,), "No fields updated, key is: (int64 k=<redacted>)"),
             (RowOp.DELETE, (), "No value provided for key column: k INT64 NOT NULL"),
             (RowOp.DELETE, (k, b""), f"DELETE should not have a value for column: {name} STRING NOT NULL")]
    request = write_request([], schema)
    request.row_operations.rows, request.row_operations.indirect_data = encode_row_operations(
        [(op, dict(enumerate(cells))) for op, cells, _ in cases] * 300, schema)
    async with group(tmp_path, 1, schema) as (node,):
        response = await node.write(request)
    said = [row.error.message for row in response.per_row_errors]
    assert len(said) == 2100 and said[:7] == [case[2] for case in cases]
    assert said[-1] == "DELETE should not have a value for column", "a long answer leaves the names out"


@in_loop
async def test_writes_of_one_batch_have_timestamps_of_their_own(tmp_path):
    async with group(tmp_path, 1) as (node,):
        found = await asyncio.gather(*[node.write(write_request([(RowOp.UPSERT, (1, str(n)))])) for n in range(200)])
        times = [outcome(response)[0] for response in found]
        assert len(set(times)) == 200 and node.rows() == [(1, str(times.index(max(times))))]


@pytest.mark.parametrize("atomic", [False, True])
@in_loop
async def test_a_write_is_done_once_whichever_replica_is_asked_again_and_whenever(tmp_path, atomic):
    async with group(tmp_path) as (a, b, c):
        write = inserts((1, "one"), (1, "again"))
        write.MergeFromString(conditions_field({}, atomic))     # If it is atomic, only its verdicts have the error.
        first, beside = await asyncio.gather(a.write(write, request_id(7)), a.write(write, request_id(7)))
        assert outcome(first)[1] == [(1, AppStatus.ALREADY_PRESENT)] and beside == first
        await level(a, b, c)
        await b.lead()
        assert await b.write(write, request_id(7)) == first
        await b.open()
        await b.lead()
        assert outcome(await b.write(write, request_id(7))) == outcome(first)
        await fill_segments(b, 10, 8)
        await until(lambda: b.tablet.status().all_replicated_index == b.applied)
        await b.flush_and_collect()
        assert b.log.first_index > 6
        await b.open()
        await b.lead()
        assert outcome(await b.write(write, request_id(7))) == outcome(first)
        outcome(await b.write(inserts((2, "two")), request_id(8, first_incomplete=8)))
        with pytest.raises(RemoteError) as stale:
            await b.write(write, request_id(7))
        assert stale.value.code == RpcCode.ERROR_REQUEST_STALE


@pytest.mark.parametrize("shortage", [MemoryError(), OSError(errno.EMFILE, "Too many open files")])
@in_loop
async def test_a_write_that_cannot_be_decided_in_a_shortage_can_be_retried(tmp_path, monkeypatch, shortage):
    def decide(*_, **__):
        raise shortage

    async with group(tmp_path, 1) as (a,):
        write = inserts((1, "one"))
        write.MergeFromString(conditions_field({}, True))
        with monkeypatch.context() as patch, pytest.raises(ServerTooBusy):
            patch.setattr(Resolver, "decide", decide)
            await a.write(write, request_id(7))
        assert outcome(await a.write(write, request_id(7)))[1] == [] and a.rows() == [(1, "one")]


@pytest.mark.parametrize("survives", [True, False])
@in_loop
async def test_operations_pending_at_startup_wait_for_the_group(tmp_path, survives):
    async with group(tmp_path) as (a, b, c):
        await asyncio.gather(b.tablet.close(), c.tablet.close())
        attempt = asyncio.ensure_future(a.write(inserts((1, "one")), request_id(1)))
        await until(lambda: a.log.writer.written_index > a.applied)
        a.tablet.member.driver.feed(StepDown())
        assert (await attempt).error.status.code == AppStatus.ILLEGAL_STATE
        await a.open()
        assert a.rows() == [] and a.log.last.index > a.applied
        await asyncio.gather(b.open(), c.open())
        leader = a if survives else b
        await leader.lead()
        await level(leader, a, b, c)
        assert a.rows() == b.rows() == ([(1, "one")] if survives else [])
        assert outcome(await leader.write(inserts((1, "one")), request_id(1)))[1] == []
        await level(leader, a)
        await a.open()
        assert a.rows() == [(1, "one")]


@in_loop
async def test_a_schema_changes_with_rows_in_memory_and_writes_around_it(tmp_path):
    async with group(tmp_path) as (a, b, c):
        outcome(await a.write(inserts((1, "one"))))
        await c.tablet.close()
        wide = wider(SCHEMA, "n")
        narrow = Schema((wide.columns[0], wide.columns[2]))
        _, new, old = await asyncio.gather(a.tablet.alter_schema(alter_request(wide, 1)),
                                           a.write(inserts((2, "two", 2), schema=wide)), a.write(inserts((3, "three"))))
        assert outcome(new)[1] == outcome(old)[1] == []
        _, twice, late = await asyncio.gather(*[a.tablet.alter_schema(alter_request(narrow, 2)) for _ in range(2)],
                                              a.write(inserts((4, "four"))))
        assert twice == 0 and late.error.code == TabletError.MISMATCHED_SCHEMA
        outcome(await a.write(inserts((5, 5), schema=narrow)))
        await a.tablet.alter_schema(alter_request(narrow, 3, new_table_name="u",
                                                  new_extra_config={"history_max_age_sec": 9}))
        await c.open()
        await level(a, b, c)
        await b.open()
        for node in a, b, c:
            superblock = node.tablet.superblock
            assert node.rows() == [(1, None), (2, 2), (3, None), (5, 5)] and node.tablet.sizes()[1] == 4
            assert (superblock.schema_version, superblock.table_name) == (3, "u")
            assert superblock.extra_config.history_max_age_sec == 9


@in_loop
async def test_schemas_that_no_replica_could_apply_do_not_reach_the_log(tmp_path):
    key, value = SCHEMA
    async with group(tmp_path, 1) as (node,):
        await node.tablet.alter_schema(alter_request(SCHEMA, 2))
        last = node.log.last
        for columns, version, code in [
                ((key, value), 1, TabletError.TABLET_HAS_A_NEWER_SCHEMA), ((key,), 2, TabletError.MISMATCHED_SCHEMA),
                ((), 3, TabletError.INVALID_SCHEMA), ((replace(key, id=None),), 3, TabletError.INVALID_SCHEMA),
                ((replace(key, type=STRING),), 3, TabletError.INVALID_SCHEMA),
                ((key, replace(value, id=9, nullable=False)), 3, TabletError.INVALID_SCHEMA)]:
            with pytest.raises(TabletRefusal) as refusal:
                await node.tablet.alter_schema(alter_request(Schema(columns), version))
            assert refusal.value.code is code
        assert node.log.last == last


@in_loop
async def test_auto_increment_continues_across_leaders_and_restarts(tmp_path):
    async with group(tmp_path, schema=NUMBERED) as (a, b, c):
        write = inserts((1, ..., "x"), (1, ..., "y"), schema=NUMBERED)
        await asyncio.gather(a.write(write), a.write(write))
        await a.tablet.alter_schema(alter_request(wider(NUMBERED, "n"), 1))
        for node in a, b, c:
            await level(a, b, c)
            if node is c:
                await c.open()
            await node.lead()
            assert outcome(await node.write(write))[1] == []
        await level(c, a)
        assert [row[1] for row in a.rows()] == list(range(1, 11))


@in_loop
async def test_the_log_is_kept_for_a_peer_up_to_a_bound_and_for_a_copy(tmp_path):
    async with group(tmp_path, options=replace(OPTIONS, retained_segments_max=12)) as (a, b, c):
        await c.tablet.close()
        await fill_segments(a, 0, 8)
        for node in a, b:
            await node.flush_and_collect()
            assert node.log.first_index == 1
        await c.open()
        await level(a, b, c)
        held = await asyncio.to_thread(a.tablet.hold_files, "a copy")
        await until(lambda: a.tablet.status().all_replicated_index == a.applied)
        await a.flush_and_collect()
        assert a.log.first_index == 1
        held.release()
        await a.flush_and_collect()
        assert len(a.log.segments()) <= 2
        await c.tablet.close()
        await fill_segments(a, 100, 40)
        await a.flush_and_collect()
        assert len(a.log.segments()) == 12


@in_loop
async def test_a_follower_is_read_at_a_snapshot_once_it_is_complete(tmp_path):
    async with group(tmp_path) as (a, b, c):
        outcome(await a.write(inserts((1, "one"))))
        now = a.shared.clock.timestamp()
        await b.tablet.until_clean(now, 30)
        assert b.rows() == [(1, "one")] and outcome(await a.write(inserts((2, "two"))))[0] >= now
        await asyncio.gather(a.tablet.close(), c.tablet.close())
        with pytest.raises(TabletRefusal, match="behind it"):
            await b.tablet.until_clean(a.shared.clock.timestamp() + (1 << 32), 0.01)


@in_loop
async def test_without_memory_a_leader_refuses_and_a_follower_only_logs(tmp_path):
    async with group(tmp_path, 2) as (a, b):
        b.shared.scheduler.is_full = True
        outcome(await a.write(inserts((1, "one"))))
        await until(lambda: b.tablet.status().commit_index == a.applied)
        a.shared.scheduler.is_full = True
        with pytest.raises(ServerTooBusy, match="memory limit"):
            await a.write(inserts((2, "two")))
        assert b.rows() == []
        b.shared.scheduler.is_full = False
        await until(lambda: b.rows() == [(1, "one")])


@pytest.mark.parametrize(("call", "error"), [("write", errno.ENOSPC), ("write", errno.EIO), ("sync", errno.EIO)])
@pytest.mark.parametrize("leads", [True, False])
@in_loop
async def test_a_replica_whose_log_fails_stops_alone(tmp_path, call, error, leads):
    async with group(tmp_path, options=replace(OPTIONS, log={"durability": "fsync"})) as (a, b, c):
        b.shared.disk = disk = RecordingDisk()
        await b.open()
        leader = b if leads else a
        await leader.lead()
        outcome(await leader.write(inserts((1, "one"))))
        await level(leader, a, b, c)
        disk.fail(call, 1, error, onwards=True)
        await leader.write(inserts((2, "two")), request_id(1))
        await until(lambda: b.tablet.failure)
        assert (await b.write(inserts((3, "three")))).error.code == TabletError.TABLET_NOT_RUNNING
        await until(lambda: a.log.last == c.log.last)
        await a.lead()
        assert outcome(await a.write(inserts((2, "two")), request_id(1)))[1] == []
        b.shared.disk = None
        await b.open()
        await until(lambda: b.rows() == [(1, "one"), (2, "two")])


@pytest.mark.parametrize("with_directory", [True, False])
@in_loop
async def test_a_replica_that_lost_its_log_does_not_pass_for_new(tmp_path, with_directory):
    async with group(tmp_path, 1) as (node,):
        await node.tablet.close()
        for segment in list(tmp_path.rglob("wal-*")):
            segment.unlink()
        if with_directory:
            shutil.rmtree(node.log.path)
        with pytest.raises(MissingSegment, match="its WAL is missing"):
            await node.open()


@in_loop
async def test_a_flush_without_space_fails_its_replica_only_at_the_memory_limit(tmp_path):
    async with group(tmp_path, 1) as (node,):
        node.shared.disk = disk = RecordingDisk()
        await node.open()
        await node.lead()
        outcome(await node.write(inserts((1, "one"))))
        await asyncio.to_thread(node.log.flush)
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        for is_full in False, True:
            node.shared.scheduler.is_full = is_full
            with pytest.raises(NoSpace):
                await asyncio.to_thread(node.tablet._maintenance.run, Action("flush_memrowset", node.tablet.tablet_id))
            assert isinstance(node.tablet.failure, NoSpace) == is_full


@in_loop
async def test_a_replica_restarts_when_log_gc_has_left_only_its_last_operation(tmp_path):
    async with group(tmp_path, 1) as (a,):
        for key in range(4):
            outcome(await a.write(inserts((key, "x" * 20_000))))
        await a.flush_and_collect()
        assert a.log.first_index == a.applied
        await a.open()
        assert [row[0] for row in a.rows()] == [0, 1, 2, 3]


@in_loop
async def test_an_atomic_write_is_decided_after_the_plain_write_just_before_it(tmp_path):
    """Both queue behind a round that logs nothing, so only the plain write is unapplied when the next one begins."""
    async with group(tmp_path, 1) as (a,):
        unfit, atomic = inserts((0, "", 0), schema=wider(SCHEMA, "n")), inserts((1, "atomic"), (2, "atomic"))
        for write in unfit, atomic:
            write.MergeFromString(conditions_field({}, True))
        outcome(await a.write(inserts((0, "first"))))
        await asyncio.gather(*map(a.write, [*[unfit] * ROUND_WRITES_MAX, inserts((1, "plain")), atomic]))
        assert a.rows() == [(0, "first"), (1, "plain")]


def atomic_inserts(*rows):
    write = inserts(*rows)
    write.MergeFromString(conditions_field({}, True))
    return write


@in_loop
async def test_an_atomic_write_sees_a_plain_write_of_its_own_round(tmp_path):
    async with group(tmp_path, 1) as (a,):
        outcome(await a.write(inserts((0, "first"))))
        writes = atomic_inserts((1, "atomic")), inserts((2, "plain")), atomic_inserts((2, "atomic"), (3, "atomic"))
        await asyncio.gather(*map(a.write, writes))
        assert a.rows() == [(0, "first"), (1, "atomic"), (2, "plain")]


@in_loop
async def test_decided_writes_do_not_count_against_the_limit_of_the_queue(tmp_path, monkeypatch):
    monkeypatch.setattr("kudu_servers.tablet_replica.decider.QUEUED_BYTES_MAX", 2000)
    async with group(tmp_path, 1) as (a,):
        for key in range(5):
            with contextlib.suppress(ServerTooBusy):
                await a.write(atomic_inserts((key, "x" * 1000)))
        assert [row[0] for row in a.rows()] == [0, 1, 2, 3, 4]
