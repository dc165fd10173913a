"""The change stream of an embedded tablet, its checkpoints, and the work that its diff scans do."""
import asyncio
import base64
import datetime
import json
import pickle
import random
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.models.mirror import Mirror, kinds
from support.waiting import in_loop

import kudu_storage.client as kudu
from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage._native.tablet import RowSetReader
from kudu_storage.changes import Checkpoint, RangeDropped, Upserted
from kudu_storage.errors import CheckpointExpired, InvalidCheckpoint, TabletClosed, WrongType
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.schema import Schema
from kudu_storage.table.changes.rounds import Layout, Rounds
from kudu_storage.tablet.stores import disk_rowset

pyarrow = pytest.importorskip("pyarrow")


def new_tablet(path, **options):
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("is_deleted", kudu.string)
    return Tablet.create(path, builder.build(), **options)


@pytest.fixture
def tablet(tmp_path):
    with new_tablet(tmp_path / "tablet") as made:
        yield made


def upsert(tablet, keys, text="a"):
    tablet.upsert_arrow(pyarrow.table({"id": list(keys), "is_deleted": [text] * len(keys)}))


def rows_at(tablet, checkpoint):
    return sorted(tablet.scanner().set_snapshot(checkpoint.timestamp).read_all_tuples())


@pytest.mark.slow
def test_a_consumer_that_is_killed_anywhere_holds_the_snapshot_of_each_checkpoint(tablet):
    rng, mirror = random.Random(0), Mirror()
    for step in range(25):
        keys = rng.sample(range(3000), rng.choice((1, 20, 600)))
        upsert(tablet, keys, str(step))
        tablet.apply_arrow(pyarrow.table({"id": rng.sample(range(3000), rng.choice((1, 300)))}), "delete_ignore")
        if rng.random() < 0.3:
            rng.choice((tablet.flush, tablet.flush, tablet.compact))()
        with tablet.changes(mirror.checkpoint, follow=False) as stream:
            for event in stream:
                if isinstance(mirror.apply(event), Checkpoint):
                    assert mirror.rows() == rows_at(tablet, event)
                if rng.random() < 0.15:
                    break
    mirror.catch_up(tablet)
    assert mirror.rows() == sorted(tablet.scanner().read_all_tuples())


def test_a_column_that_is_dropped_and_added_again_has_its_new_default(tablet):
    mirror = Mirror()
    upsert(tablet, [1])
    mirror.catch_up(tablet)
    tablet.new_table_alterer().drop_column("is_deleted").alter()
    alterer = tablet.new_table_alterer()
    alterer.add_column("is_deleted", kudu.string, default="new")
    alterer.alter()
    assert kinds(mirror.catch_up(tablet)) == ["Checkpoint", "SchemaChanged", "Checkpoint"]
    assert mirror.rows() == [(1, "new")]


def test_a_column_that_a_deposed_master_left_out_is_read_again(tablet):
    rounds = Rounds("id", "table", None, follow=True)
    for timestamp, schema in enumerate((tablet.schema, Schema(tablet.schema.key_columns), tablet.schema), 1):
        round_ = rounds.begin(timestamp, Layout("table", PartitionSchema(schema, (), ()), {"tablet": (b"", b"")}))
        rounds.finish(round_)
    assert (round_.in_full, round_.by_diff) == (("tablet",), ())


def test_the_checkpoint_that_begins_a_round_records_the_ids_of_its_new_columns(tablet):
    rounds = Rounds("id", "table", None, follow=True)
    for timestamp, schema in enumerate((Schema(tablet.schema.key_columns), tablet.schema), 1):
        rounds.events.clear()
        rounds.finish(rounds.begin(timestamp, Layout("table", PartitionSchema(schema, (), ()), {})))
    assert Rounds("id", "table", rounds.events[0], follow=True).column_id_max == tablet.schema.columns[-1].id


def test_a_checkpoint_outlives_the_process_and_serves_a_read_only_tablet(tmp_path):
    mirror = Mirror()
    with new_tablet(tmp_path / "tablet") as tablet:
        upsert(tablet, [1])
        mirror.catch_up(tablet)
    with Tablet.open(tmp_path / "tablet") as tablet, Tablet.open(tmp_path / "tablet", read_only=True) as view:
        upsert(tablet, [2])
        assert kinds(mirror.catch_up(view)) == ["Checkpoint"]
        view.refresh()
        mirror.catch_up(view)
    assert mirror.rows() == [(1, "a"), (2, "a")]


@in_loop
async def test_async_for_waits_for_writes_and_survives_timeouts(tablet):
    mirror = Mirror()
    asyncio.get_running_loop().set_default_executor(busy := ThreadPoolExecutor(1))
    busy.shutdown()     # a waiting stream must leave the loop's executor to others
    async with tablet.changes() as stream:
        while not isinstance(mirror.apply(await anext(stream)), Checkpoint):
            pass
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(stream), 0.01)
        upsert(tablet, [1])
        async for event in stream:
            if isinstance(mirror.apply(event), Upserted):
                break
    assert mirror.rows() == [(1, "a")]


def test_a_waiting_stream_fails_when_its_tablet_is_closed(tablet):
    stream = tablet.changes()
    Mirror().apply_until(stream, Checkpoint)
    closer = threading.Timer(0.02, tablet.close)
    closer.start()
    with pytest.raises(TabletClosed):
        list(stream)
    closer.join()


def test_a_checkpoint_older_than_the_history_is_an_error(tmp_path):
    mirror = Mirror()
    with new_tablet(tmp_path / "tablet", history_seconds=0) as tablet:
        mirror.catch_up(tablet)
        upsert(tablet, [1])
        tablet.flush()
        with pytest.raises(CheckpointExpired, match="older than the table's history"):
            mirror.catch_up(tablet)


def test_a_checkpoint_is_one_line_of_text_and_any_corruption_is_detected(tablet, tmp_path):
    checkpoint = Mirror().catch_up(tablet)[-1]
    assert checkpoint.isascii() and checkpoint.split() == [checkpoint]
    assert Checkpoint(json.loads(json.dumps(checkpoint)) + "\n").time == pickle.loads(pickle.dumps(checkpoint)).time
    prefix = checkpoint.rpartition(".")[0]
    corrupted = [checkpoint[:end] for end in range(len(checkpoint))]
    corrupted += [checkpoint[:at] + ("1" if checkpoint[at] != "1" else "2") + checkpoint[at + 1:]
                  for at in (0, 7, 12, len(prefix) + 40)]
    corrupted += [f"{prefix}.{base64.urlsafe_b64encode(zlib.compress(text)).decode()}"
                  for text in (b"[]", b"{}", b"\xff")]
    for text in (*corrupted, checkpoint * 2, "é.é.é"):
        with pytest.raises(InvalidCheckpoint, match="truncated or corrupt"):
            tablet.changes(text)
    with pytest.raises(WrongType):
        tablet.changes(tablet.now())
    with new_tablet(tmp_path / "other") as other, pytest.raises(InvalidCheckpoint, match="belongs to table"):
        other.changes(checkpoint)


@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_diff_scan_reads_the_changed_rows_and_gathers_them_in_one_block(tablet, monkeypatch, is_flushed):
    read_counts = []

    class CountingReader(RowSetReader):
        def read(self, first, count, *deltas):
            read_counts.append(count)
            return super().read(first, count, *deltas)

    upsert(tablet, range(50_000))
    tablet.flush()
    upsert(tablet, range(0, 50_000, 50), "earlier")
    checkpoint = list(tablet.changes(follow=False))[-1]
    upsert(tablet, range(7, 50_000, 5000), "b")
    if is_flushed:
        tablet.flush()
    monkeypatch.setattr(disk_rowset, "RowSetReader", CountingReader)
    [upserted] = [event for event in tablet.changes(checkpoint, follow=False) if isinstance(event, Upserted)]
    assert list(upserted.rows.tuples()) == [(key, "b") for key in range(7, 50_000, 5000)]
    assert sum(read_counts) == 10


def test_a_range_gives_its_bounds_as_python_values_and_knows_its_rows():
    schema = schema_of({"day": "unixtime_micros key", "host": "string key", "at": "unixtime_micros key"})
    partitions, day = PartitionSchema(schema, (), (0, 1, 2)), datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
    event = RangeDropped((partitions.encode_range([cell_of(schema.columns[0], day), b"b", None]), b""), partitions)
    assert (event.lower, event.upper) == ({"day": day, "host": "b", "at": -2**63}, {})
    assert [event.contains({"day": day, "host": host, "at": day}) for host in "abc"] == [False, True, True]
