"""The change stream of a cluster's table: DDL at the worst moments, consumers that are killed, and wakeups."""
import asyncio
import datetime
import itertools
import os
import threading

import pytest
from support.commands import succeeds
from support.models.mirror import Mirror, kinds
from support.waiting import WAIT_S, in_loop, wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage.changes import Checkpoint, RangeAdded, RangeDropped, SchemaChanged, Upserted
from kudu_storage.client import aio
from kudu_storage.client.backup.definition import definition_of
from kudu_storage.client.cluster import change_feed, change_watch
from kudu_storage.client.cluster.change_watch import ChangeWatch
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.tablet_scan import TabletScan
from kudu_storage.common.protos import pb
from kudu_storage.errors import CheckpointExpired, InvalidArgument, InvalidCheckpoint, KuduNotFound

pytestmark = pytest.mark.simulated_servers
pyarrow = pytest.importorskip("pyarrow")

_numbers = itertools.count()


@pytest.fixture(scope="module")
def client():
    with LocalCluster(1) as cluster:
        yield cluster.connect()


@pytest.fixture
def table(client):
    """The ranges [0, 100) and [100, 200) in two buckets each, with a row for every tenth key."""
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("a", kudu.int64)
    builder.add_column("is_deleted", kudu.int64)
    partitioning = kudu.Partitioning().set_range_partition_columns("id").add_hash_partitions("id", 2)
    for lower in (0, 100):
        partitioning.add_range_partition(*bounds(lower))
    name = f"table{next(_numbers)}"
    client.create_table(name, builder.build(), partitioning, n_replicas=1)
    made = client.table(name)
    upsert(made, range(0, 200, 10))
    return made


@pytest.fixture
def mirror(table):
    made = Mirror()
    made.catch_up(table)
    return made


def bounds(lower):
    return {"id": lower}, {"id": lower + 100}


def reopened(table):
    return table.client.open_table(table.name, table.id)


def upsert(table, keys, value=1):
    table = reopened(table)
    columns = {name: [value * place] * len(keys) for place, name in enumerate(table.schema.names)}
    table.upsert_arrow(pyarrow.table(columns | {"id": list(keys)}))


def delete(table, *keys):
    table.delete_arrow(pyarrow.table({"id": list(keys)}))


def alter(table, *steps):
    for step in steps:
        alterer = table.client.new_table_alterer(reopened(table))
        step(alterer)
        alterer.alter()


def rows_of(table):
    return sorted(reopened(table).scanner().set_read_mode("snapshot").read_all_tuples())


def drop_range(lower):
    return lambda alterer: alterer.drop_range_partition(*bounds(lower))


def add_range(lower):
    return lambda alterer: alterer.add_range_partition(*bounds(lower))


def replace_tablet(table):
    async def replace(tablet_id):
        await table.client.cluster.masters.call("ReplaceTablet", pb.ReplaceTabletRequestPB(tablet_id=tablet_id),
                                                Deadline(WAIT_S))

    table.client.run(replace(table.scan_token_builder().build()[0].tablet().id().encode()))


def tablet_ids(table):
    return set(table.client.run(definition_of(table.client.cluster, table.info, WAIT_S)).tablets)


def wait_until_deleted(client, ids):
    """The master responds before the tablet server has deleted a dropped tablet, which serves scans until then."""
    [server] = client.run(tablet_servers(client))
    wait_until(lambda: not any(one in succeeds("remote_replica", "list", str(server.addresses[0])) for one in ids))


async def tablet_servers(client):
    return await client.cluster.catalog.tablet_servers(Deadline(WAIT_S))


def recreate_column(table):
    alter(table, lambda one: one.drop_column("a"), lambda one: one.add_column("a", kudu.int64, default=7))


def swap_names(table):
    alter(table, *(lambda one, names=names: one.alter_column(names[0], rename_to=names[1])
                   for names in (("a", "x"), ("is_deleted", "a"), ("x", "is_deleted"))))


DDL = {"drop_range": lambda table: alter(table, drop_range(100)),
       "recreate_range": lambda table: (alter(table, drop_range(0), add_range(0)), upsert(table, [5])),
       "drop_column": lambda table: alter(table, lambda one: one.drop_column("is_deleted")),
       "replace_tablet": replace_tablet, "recreate_column": recreate_column, "swap_names": swap_names}


def test_a_stream_begins_with_a_snapshot_and_continues_with_the_changes(table):
    mirror = Mirror()
    events = mirror.catch_up(table)
    assert kinds(events) == ["SchemaChanged", "RangeAdded", "RangeAdded", *["Upserted"] * 4, "Checkpoint"]
    assert (events[2].lower, events[2].upper, events[2].hash_dimensions[0].bucket_count) == (*bounds(100), 2)
    assert mirror.rows() == rows_of(table)
    assert kinds(mirror.catch_up(table)) == ["Checkpoint"]
    upsert(table, [10, 11], 2)
    delete(table, 11, 20)
    events = mirror.catch_up(table)
    assert [pyarrow.table(event.rows).to_pylist() for event in events if isinstance(event, Upserted)] == [
        [{"id": 10, "a": 2, "is_deleted": 4}]]
    assert [row for event in events if hasattr(event, "keys") for row in event.keys.tuples()] == [(20,)]
    assert mirror.rows() == sorted(table.scanner().set_snapshot(events[-1].timestamp).read_all_tuples())
    assert abs(events[-1].time - datetime.datetime.now(datetime.UTC)) < datetime.timedelta(hours=1)


def test_ddl_between_two_checkpoints_is_reported_by_its_net_effect(table, mirror):
    alter(table, drop_range(0), add_range(0), add_range(200), add_range(300))
    upsert(table, [5, 205, 305])
    alter(table, drop_range(300), lambda one: one.rename(f"new {table.name}"))
    recreate_column(table)
    alter(table, lambda one: one.alter_column("a").default(8))
    events = mirror.catch_up(table)
    assert [(type(event), event.lower["id"]) for event in events if isinstance(event, RangeDropped | RangeAdded)] == [
        (RangeDropped, 0), (RangeAdded, 0), (RangeAdded, 200)]
    assert (events[1].default("a"), mirror.table_name) == (7, f"new {table.name}")
    assert mirror.rows() == rows_of(table)


@pytest.mark.parametrize("ddl", DDL)
@pytest.mark.parametrize("is_killed", [False, True])
def test_ddl_within_a_round_leaves_an_exact_copy(table, mirror, ddl, is_killed):
    upsert(table, range(1, 200, 10), 3)
    with table.changes(mirror.checkpoint, follow=False) as stream:
        alter(table, lambda one: one.add_column("b", kudu.int64, default=9))
        mirror.apply_until(stream, Upserted if is_killed else SchemaChanged)
        before = tablet_ids(table)
        DDL[ddl](table)
        if not is_killed:
            wait_until_deleted(table.client, before - tablet_ids(table))
            checkpoint = mirror.apply_until(stream, Checkpoint)
            scanner = reopened(table).scanner().set_snapshot(checkpoint.timestamp)
            assert mirror.rows() == sorted(scanner.read_all_tuples())
    mirror.catch_up(table)
    assert mirror.rows() == rows_of(table)
    assert len(mirror.ranges) == (1 if ddl == "drop_range" else 2)


def test_columns_that_exchange_their_names_and_back_within_a_round_keep_their_values(table):
    mirror = Mirror()
    with table.changes(follow=False) as stream:
        mirror.apply_until(stream, SchemaChanged)
        swap_names(table)
        for _ in range(4):
            mirror.apply_until(stream, Upserted)
        swap_names(table)
        mirror.apply_until(stream, Checkpoint)
    assert mirror.rows() == rows_of(table)


def test_a_killed_consumer_keeps_no_row_that_was_inserted_and_deleted_since_its_checkpoint(table, mirror):
    alter(table, add_range(200))
    upsert(table, [1, 201])
    with table.changes(mirror.checkpoint) as stream:
        for _ in range(2):
            mirror.apply_until(stream, Upserted)
    assert {1, 201} <= {row[0] for row in mirror.rows()}
    delete(table, 1)
    alter(table, drop_range(200))
    mirror.catch_up(table)
    assert mirror.rows() == rows_of(table)


def test_servers_that_do_not_respond_are_not_taken_for_kudus(table, mirror, monkeypatch):
    async def fails_at_first(watch, server):
        return watch._note(server, None) if next(attempts) < 2 else await negotiate(watch, server)

    attempts, negotiate = itertools.count(), ChangeWatch._negotiate
    monkeypatch.setattr(ChangeWatch, "_negotiate", fails_at_first)
    monkeypatch.setattr(change_watch, "_FAILED_S", 0.0)
    DDL["drop_column"](table)
    mirror.catch_up(table)
    assert mirror.rows() == rows_of(table)


def test_a_table_without_tablets_has_a_stream(table, mirror):
    alter(table, drop_range(0), drop_range(100))
    mirror.catch_up(table)
    assert mirror.rows() == []
    alter(table, add_range(0))
    upsert(table, [1])
    mirror.catch_up(table)
    assert mirror.rows() == [(1, 1, 2)]


def test_a_waiting_stream_is_woken_and_scans_only_the_tablet_that_changed(table, monkeypatch):
    monkeypatch.setattr(change_feed, "IDLE_CHECKPOINT_S", 3600.0)
    mirror, scanned, start = Mirror(), [], TabletScan.start
    with table.changes(poll_interval=3600) as stream:
        mirror.apply_until(stream, Checkpoint)
        monkeypatch.setattr(TabletScan, "start", lambda scan: (scanned.append(scan.tablet.id), start(scan)))
        for value in (2, 3):
            writer = threading.Timer(0.02, upsert, (table, [1], value))
            writer.start()
            assert list(mirror.apply_until(stream, Upserted).rows.tuples()) == [(1, value, 2 * value)]
            mirror.apply_until(stream, Checkpoint)
            writer.join()
    assert len(scanned) == 2


def test_a_waiting_stream_notices_ddl_and_ends_with_its_table(table):
    mirror = Mirror()
    with table.changes() as stream:
        mirror.apply_until(stream, Checkpoint)
        alter(table, add_range(200))
        assert mirror.apply_until(stream, RangeAdded).lower == {"id": 200}
        table.client.delete_table(table.name)
        with pytest.raises(KuduNotFound, match="was dropped"):
            mirror.apply_until(stream, ())


def test_another_thread_can_close_a_waiting_stream(table):
    stream = table.changes()
    Mirror().apply_until(stream, Checkpoint)
    threading.Timer(0.02, stream.close).start()
    assert set(kinds(stream)) <= {"Checkpoint"}


def test_a_checkpoint_older_than_the_history_is_an_error_even_without_changes(table, mirror):
    async def keep_no_history(cluster):
        def fill(request):
            request.new_extra_configs["kudu.table.history_max_age_sec"] = "0"
            return ()

        await cluster.catalog.alter(table.info, fill, Deadline(WAIT_S))

    table.client.run(keep_no_history(table.client.cluster))
    with pytest.raises(CheckpointExpired, match=r"older than the table's history.*since=None"):
        mirror.catch_up(table)


def test_the_checkpoint_of_a_table_that_was_created_again_is_refused(client, table, mirror):
    client.delete_table(table.name)
    client.create_table(table.name, table.schema, kudu.Partitioning().set_range_partition_columns("id"), n_replicas=1)
    with pytest.raises(InvalidCheckpoint, match=f"belongs to table '{table.name}' with ID {table.id}"):
        client.table(table.name).changes(mirror.checkpoint)
    with pytest.raises(InvalidArgument, match="poll_interval must be a positive number"):
        table.changes(poll_interval=0)


@pytest.mark.real_time
def test_a_forked_child_must_open_its_own_stream(table):
    with table.changes() as stream:
        if (pid := os.fork()) == 0:
            try:
                with pytest.raises(kudu.KuduBadStatus, match="before a fork"):
                    next(stream)
                os._exit(0 if Mirror().catch_up(table) else 1)
            finally:
                os._exit(1)
    assert os.waitpid(pid, 0)[1] == 0


@in_loop
async def test_the_asyncio_stream_loses_nothing_to_cancellations(table):
    mirror = Mirror()
    async with aio.connect(table.client.master_addrs) as client:
        own = await client.table(table.name)
        async with own.changes() as stream:
            for attempt in itertools.count():
                try:
                    async with asyncio.timeout(attempt % 50 / 2000):
                        event = mirror.apply(await anext(stream))
                except TimeoutError:
                    continue
                if isinstance(event, Checkpoint):
                    if len(mirror.rows()) == 25:
                        break
                    await own.upsert({"id": len(mirror.rows()) - 19})
    assert mirror.rows() == await asyncio.to_thread(rows_of, table)


def test_a_dropped_stream_releases_its_scanners(table, monkeypatch):
    table.upsert_arrow(pyarrow.table({"id": range(200)}))
    stream = table.changes()
    feed = stream._feed
    monkeypatch.setattr(type(feed), "holds_scanners", property(lambda one: one._reading is not None))
    Mirror().apply_until(stream, Upserted)
    del stream
    wait_until(lambda: feed._reading is None, "the scans to be closed")


def test_a_killed_consumer_loses_a_column_that_was_added_and_dropped_since_its_checkpoint(table, mirror):
    alter(table, lambda it: it.add_column("passing", kudu.int64))
    with table.changes(mirror.checkpoint) as stream:
        mirror.apply_until(stream, SchemaChanged)
    alter(table, lambda it: it.drop_column("passing"))
    mirror.catch_up(table)
    assert mirror.rows() == rows_of(table)
