"""Rows that are updated again and again: maintenance and reads take little memory, and every version stays."""
import errno
import random

import pyarrow as pa
import pytest
from support.allocated import IS_REPORTED, allocated_bytes
from support.effort import tries
from support.tablet.scanned_table import write

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native import tablet as native_tablet
from kudu_storage._native.rows import RowLayout, Snapshot
from kudu_storage._native.stores import DeltaApplier, DeltaMemStore, encode_change
from kudu_storage._native.tablet import RowSetReader
from kudu_storage.common.limits import KIB, MIB
from kudu_storage.errors import DiskError, NoSpace
from kudu_storage.fs.block_references import named_block_ids
from kudu_storage.fs.blocks import ReadableBlock
from kudu_storage.fs.blocks.log_manager import LogWritableBlock
from kudu_storage.schema import types
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.tablet.maintenance import scratch
from kudu_storage.tablet.stores.delta_files import DeltaFile

HISTORY_BYTES = 16 * MIB
NUMBERS = Schema(tuple(ColumnSchema(f"c{n}", types.BY_NAME["INT64"], nullable=True, id=n) for n in (1, 2)))


def documents(path):
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("body", kudu.binary)
    builder.add_column("note", kudu.binary)
    builder.add_column("count", kudu.int64)
    return Tablet.create(path, builder.build(), durability="os", maintenance="manual", block_cache_size=MIB)


def rowset_ids(tablet):
    return [rowset["id"] for rowset in tablet.maintenance.layout()]


def has_no_garbage(tablet):
    maintenance = tablet.maintenance
    return set(maintenance._blocks.live_blocks()) <= set(named_block_ids(maintenance._metadata.message))


def rewrite_often(tablet, size_bytes=HISTORY_BYTES):
    bodies = [number.to_bytes(4) * 8 * KIB for number in range(size_bytes // (32 * KIB))]
    tablet.upsert_arrow(pa.table({"id": [1] * len(bodies), "body": bodies}))
    return bodies[-1]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(8)))
def test_all_versions_survive_when_histories_go_through_scratch_space(tmp_path, monkeypatch, seed):
    rng, rows, states = random.Random(seed), {}, {}
    monkeypatch.setattr(scratch, "CHUNK_BYTES", rng.choice([50, 300]) * KIB)

    def change(tablet):
        key = rng.choice([0, 1, 1, 1, 1, 1, 1, 2])
        if key in rows and rng.random() < 0.02:
            write(tablet, "delete", [{"id": key}])
            del rows[key]
            return
        cells = {"body": rng.randbytes(8) * 5000} if rng.random() < 0.9 else {}
        cells |= {name: value for name, value in (("note", rng.choice([None, b"", b"x"])), ("count", len(states)))
                  if rng.random() < 0.1 or not cells}
        write(tablet, "upsert", [{"id": key, **cells}])
        rows[key] = rows.get(key, {"id": key, "body": None, "note": None, "count": None}) | cells

    def check(tablet):
        since, at = sorted(rng.sample(list(states), 2))
        for moment in at, max(states):
            assert sorted(tablet.scanner().set_snapshot(moment).read_all_tuples()) == states[moment]
            assert [tuple(row) for row in tablet.get_many(range(3), at=moment) if row] == states[moment]
        mirror = {row[0]: row for row in states[since]}
        for *row, is_deleted in tablet.scanner().set_diff(since, at).read_all_tuples():
            mirror[row[0]] = None if is_deleted else tuple(row)
        assert sorted(filter(None, mirror.values())) == states[at]

    with documents(tmp_path / "t") as tablet:
        maintenance = tablet.maintenance
        for _ in range(3):
            for _ in range(90):
                change(tablet)
                states[tablet.now()] = sorted(tuple(row.values()) for row in rows.values())
            check(tablet)
            steps = [maintenance.flush_memory, lambda: [*map(maintenance.flush_deltas, rowset_ids(tablet))],
                     rng.choice([lambda: [*map(maintenance.compact_columns, rowset_ids(tablet))],
                                 lambda: [*map(maintenance.compact_redos, rowset_ids(tablet))],
                                 lambda: maintenance.merge(rowset_ids(tablet))])]
            for step in steps:
                step()
                check(tablet)
        maintenance.merge(rowset_ids(tablet))
        for _ in range(5):
            check(tablet)
        assert has_no_garbage(tablet)


@pytest.mark.slow
@pytest.mark.skipif(not IS_REPORTED, reason="counting what is allocated takes mallinfo2(), of glibc 2.33")
def test_no_operation_holds_the_whole_history_of_a_row(tmp_path, monkeypatch):
    monkeypatch.setattr(scratch, "CHUNK_BYTES", MIB // 2)
    sizes, extra = [], {}

    def weighing(method):
        return lambda *arguments: sizes.append(allocated_bytes()) or method(*arguments)

    def weigh(name, operation):
        sizes[:] = [allocated_bytes()]
        result = operation()
        assert len(sizes) > 1, name
        extra[name] = max(sizes) - sizes[0]
        return result

    monkeypatch.setattr(LogWritableBlock, "append", weighing(LogWritableBlock.append))
    monkeypatch.setattr(DeltaFile, "decode", weighing(DeltaFile.decode))
    with documents(tmp_path / "t") as tablet:
        maintenance = tablet.maintenance
        write(tablet, "insert", [{"id": key, "body": b"first"} for key in range(3)])
        first = tablet.now()
        rewrite_often(tablet)
        weigh("flush", maintenance.flush_memory)
        [rowset_id] = rowset_ids(tablet)
        assert weigh("old get", lambda: tablet.get(1, at=first))[1] == b"first"
        last = rewrite_often(tablet)
        weigh("delta flush", lambda: maintenance.flush_deltas(rowset_id))
        assert weigh("scan", tablet.scanner().read_all_tuples)[1][1] == last
        weigh("major compaction", lambda: maintenance.compact_columns(rowset_id))
        rewrite_often(tablet)
        maintenance.flush_deltas(rowset_id)
        weigh("merge", lambda: maintenance.merge([rowset_id]))
        assert weigh("old scan", tablet.scanner().set_snapshot(first).read_all_tuples)[1][1] == b"first"
    assert {name: size for name, size in extra.items() if size > HISTORY_BYTES // 2} == {}


@pytest.mark.parametrize("since", [0, 100, 250])
def test_a_read_takes_few_of_the_changes_that_a_row_has_in_memory(since):
    store, layout = DeltaMemStore(1), RowLayout(NUMBERS)
    for timestamp in range(1, 50_000):
        store.add(0, timestamp, encode_change("UPDATE", {2 if timestamp == 7 else 1: timestamp.to_bytes(8, "little")}))
    store.add(0, 50_000, encode_change("DELETE", {}))
    for before, rows in (8, [(6, 7)]), (300, [(299, 7)]), (50_000, [(49_999, 7)]), (50_001, []):
        applier = DeltaApplier(layout, Snapshot(before), since=Snapshot(since) if 0 < since < before else None)
        reader = RowSetReader(applier, [None, None], 1)
        block = reader.read(0, 1, [], [], store)
        assert (block.to_tuples() if block else []) == rows
        assert native_tablet.allocated_bytes([reader]) < 16 * KIB


def refuse(*_):
    raise NoSpace("the disk is full") from OSError(errno.ENOSPC, "")


@pytest.mark.parametrize(("owner", "name", "fault", "error"), [
    (scratch.Scratch, "take", refuse, NoSpace), (LogWritableBlock, "append", refuse, NoSpace),
    (ReadableBlock, "read", lambda block, first, size: bytes(size), DiskError)])
def test_a_flush_that_fails_within_a_history_leaves_nothing_and_can_be_repeated(tmp_path, monkeypatch, owner, name,
                                                                                fault, error):
    monkeypatch.setattr(scratch, "CHUNK_BYTES", MIB // 2)
    with documents(tmp_path / "t") as tablet:
        last = rewrite_often(tablet, 2 * MIB)
        with monkeypatch.context() as patched, pytest.raises(error):
            patched.setattr(owner, name, fault)
            tablet.maintenance.flush_memory()
        assert has_no_garbage(tablet)
        assert tablet.maintenance.flush_memory() and tablet.get(1)[1] == last
