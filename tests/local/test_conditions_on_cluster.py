"""Conditional writes, increments, atomic batches and version columns through both clients."""
import asyncio
import random
from types import SimpleNamespace

import pytest
from sim.cluster.workloads.raw_rpcs import Unserved
from support.commands import refusal, succeeds
from support.models.table_histories import altered
from support.servers.both_engines import new_cluster
from support.servers.counters import COLUMNS, create_counter, errors_of
from support.servers.raw_writes import RawWrite

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table, schema_of
from kudu_servers.tserver.authorization import TableAccess
from kudu_storage.backup import backup_table, restore_table
from kudu_storage.changes import Deleted, Upserted
from kudu_storage.client import aio, batcher
from kudu_storage.client.cluster import writer
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, ConditionFailed, InvalidArgument, RowExists, RowInvalid, RowNotFound
from kudu_storage.rpc.services import CallRefused
from kudu_storage.table.conditions import INCREMENT, Condition
from kudu_storage.table.wire_conditions import conditions_field
from kudu_storage.tablet.replica.replicated import Proposal

pytestmark = pytest.mark.simulated_servers


@pytest.fixture(scope="module")
def cluster():
    with new_cluster("ours", 1) as started:
        yield started


@pytest.fixture
def client(cluster):
    with cluster.connect() as connected:
        yield connected


@pytest.fixture
def table(client, request):
    return create_counter(client, request.node.name)


def rows_of(table):
    return sorted(table.scanner().read_all_tuples())


def test_conditions_follow_their_rows_to_each_tablet(client):
    table = create_table(client, "spread", COLUMNS, buckets=3)
    errors = errors_of(table, *(table.new_insert((key, key)) for key in range(9)),
                       *(table.new_update((key, -1), expect={"n": key - key % 2, "note": None}) for key in range(9)))
    assert sorted(one.current["n"] for one in errors) == [1, 3, 5, 7]
    assert [row[1] for row in rows_of(table)] == [key if key % 2 else -1 for key in range(9)]
    missing, = errors_of(table, table.new_delete({"id": 1}, expect={"n": 1}), table.new_delete((1,), expect={"n": 1}))
    assert (missing.code, missing.current) == (RowNotFound.code, None)


def test_an_increment_returns_the_sum_or_raises(table):
    assert table.increment(0, {"n": 2**63 - 1}) == {"n": 2**63 - 1}
    for key, amounts, error in ((0, {"n": 1}, RowInvalid), (1, {"n": 1}, RowNotFound),
                                (None, {"n": 1}, InvalidArgument), (0, {"note": "a"}, InvalidArgument)):
        with pytest.raises(error):
            table.increment(key, amounts)
    assert rows_of(table) == [(0, 2**63 - 1, None)]


def test_an_increment_sees_the_plain_writes_since_the_last_one(table):
    assert [table.increment(0, {"n": 1})["n"] for _ in range(3)] == [1, 2, 3]
    assert not errors_of(table, table.new_update((0, 10))) and table.increment(0, {"n": 1}) == {"n": 11}
    assert not errors_of(table, table.new_delete((0,)))
    with pytest.raises(RowNotFound):
        table.increment(0, {"n": 1})


def test_an_atomic_batch_is_applied_whole_or_not_at_all(table):
    errors = errors_of(table, table.new_insert((1,)), table.new_insert((0,)), table.new_delete((0,)), atomic=True)
    assert [one.code for one in errors] == [6, 11, 11] and rows_of(table) == [(0, 0, None)]
    assert not errors_of(table, table.new_insert((1,)), table.new_delete((0,), expect={"n": 0}), atomic=True)
    assert rows_of(table) == [(1, None, None)]


def test_a_batch_that_cannot_be_atomic_writes_nothing(cluster, client, table, monkeypatch):
    spread = create_table(client, "two tablets", COLUMNS, buckets=2)
    ranged = create_table(client, "one range", COLUMNS, partitioning=kudu.Partitioning()
                          .set_range_partition_columns(["id"]).add_range_partition({"id": 0}, {"id": 1}))
    monkeypatch.setattr(batcher, "WRITE_ROWS_MAX", 10)
    for tables, why in (([spread] * 9, "spans 2 tablets"), ([spread, table], "spans 2 tables"),
                        ([table] * 11, "exceeds one request"), ([ranged] * 2, "No tablet covering")):
        errors = errors_of(table, *(one.new_upsert((key, 1)) for key, one in enumerate(tables)), atomic=True)
        assert len(errors) == len(tables) and why in errors[0].message
    session = client.new_session(atomic=True)
    session.apply(table.new_insert((1,)))
    with pytest.raises(ClusterError, match="Key not specified"):
        session.apply(table.new_insert({"n": 1}))
    with pytest.raises(ClusterError, match="failed to flush"):
        session.flush()
    with cluster.connect() as other:
        unfinished = other.new_session(atomic=True)
        unfinished.apply(table.new_insert((1,)))
    assert unfinished.discard() == 1
    assert (rows_of(table), spread.count(), ranged.count()) == ([(0, 0, None)], 0, 0)
    with pytest.raises(InvalidArgument, match="manual"):
        client.new_session("background", atomic=True)


def test_a_response_without_verdicts_is_not_taken_for_a_success(table, monkeypatch):
    note = writer._note
    monkeypatch.setattr(writer, "_note", lambda _, *rest: note(pb.WriteResponsePB(), *rest))
    error, = errors_of(table, table.new_insert((0,)), atomic=True)
    assert "outcome is unknown" in error.message


def test_atomic_inserts_get_auto_incrementing_ids(client):
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).non_unique_primary_key()
    table = create_table(client, "numbered", builder.build(),
                         partitioning=kudu.Partitioning().set_range_partition_columns(["id"]))
    for atomic in (True, False, True):
        assert not errors_of(table, table.new_insert({"id": 1}), table.new_insert({"id": 1}), atomic=atomic)
    assert rows_of(table) == [(1, number) for number in range(1, 7)]


def test_the_asyncio_client(cluster, table):
    async def use():
        async with aio.connect(cluster.master_addresses) as client:
            own = await client.table(table.name)
            sums = await asyncio.gather(*(own.increment(0, {"n": 1}) for _ in range(20)))
            assert sums == [{"n": count} for count in range(1, 21)]
            failed, done = await asyncio.gather(own.delete((0,), expect={"n": 0}), own.update((0, 7), expect={"n": 20}),
                                                return_exceptions=True)
            assert (type(failed), failed.current, done) == (ConditionFailed, {"n": 20}, None)
            with pytest.raises(RowExists):
                async with own.atomic_batch() as batch:
                    batch.upsert((1,))
                    batch.insert((0,))
            async with own.atomic_batch() as batch:
                batch.insert((2,))
                batch.update((0, 8), expect={"n": 7})
            with pytest.raises(InvalidArgument, match="within"):
                batch.delete((0,))

    asyncio.run(use())
    assert rows_of(table) == [(0, 8, None), (2, None, None)]


@pytest.mark.slow
def test_large_and_small_writes_of_several_callers_share_rounds(cluster, table):
    async def call(client, number):
        own, sums = await client.table(table.name), []
        for _ in range(5):
            rows = (own.upsert((key, 0, "x" * 60_000)) for key in range(1, 4 * number))
            sums.append((await asyncio.gather(own.increment(0, {"n": 1}), *rows))[0]["n"])
            await own.update({"id": 0, "note": "plain"})
        return sums

    async def use():
        async with aio.connect(cluster.master_addresses) as client:
            return await asyncio.gather(*(call(client, number) for number in range(8)))

    assert sorted(count for sums in asyncio.run(use()) for count in sums) == list(range(1, 41))


def test_a_version_column_survives_a_rename_and_is_not_dropped_by_accident(client):
    client.create_table("versions", schema_of(COLUMNS), kudu.Partitioning().set_range_partition_columns(["id"]),
                        version_column="n", extra_configs={"kudu.table.history_max_age_sec": "60"})
    table = altered(client.table("versions"), lambda it: it.alter_column("n", "version"))
    assert table.info.extra_configs == {"kudu_storage.version_column": "version",
                                        "kudu.table.history_max_age_sec": "60"}
    without, = errors_of(table, *map(table.new_upsert, [(0, 2, "new"), (0, 1, "late"), (0, 2, "again"), (0,)]))
    assert "version" in without.message and rows_of(table) == [(0, 2, "new")]
    for change in (lambda it: it.drop_column("version"), lambda it: it.alter_column("version").immutable(),
                   lambda it: it.set_version_column("note")):
        with pytest.raises(kudu.KuduInvalidArgument, match="version column"):
            altered(table, change)
    table = altered(table, lambda it: it.set_version_column(None).drop_column("version"))
    assert not errors_of(table, table.new_upsert((0, "any")))
    assert table.version_column is None and rows_of(table) == [(0, "any")]


@pytest.mark.slow
@pytest.mark.frames
def test_backups_copies_and_sql_carry_the_version_column(cluster, client, tmp_path):
    masters = cluster.master_addresses
    client.sql("""CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT) TBLPROPERTIES ('kudu_storage.version_column' = 'n');
                  INSERT INTO t VALUES (1, 5), (2, NULL), (3, 5); CREATE TABLE alike LIKE t""", writable=True)
    table = client.table("t")
    backup_table(table, tmp_path)
    client.sql("UPDATE t SET n = 1 WHERE id = 1; UPSERT INTO t VALUES (3, 4)", writable=True)
    backup_table(table, tmp_path)
    succeeds("table", "copy", masters, "t", masters, "--dst_table=copied")
    for other in (restore_table(client, tmp_path, new_table_name="restored"), client.table("copied")):
        assert other.version_column == "n" and rows_of(other) == [(1, 1), (2, None), (3, 5)]
    assert "kudu_storage.version_column" in client.sql("SHOW CREATE TABLE alike").fetchall()[0][0]
    assert "has a version column" in refusal("table", "copy", masters, "t", masters, "--dst_table=alike", "--follow")


@pytest.mark.slow
def test_a_change_stream_has_only_the_writes_that_took_effect(client):
    ranges = kudu.Partitioning().set_range_partition_columns(["id"]).add_range_partition({"id": -1}, {"id": 0})
    client.create_table("followed", schema_of(COLUMNS), ranges, version_column="n")
    table = altered(client.table("followed"), lambda it: it.add_range_partition({"id": 0}, {"id": 9}))
    assert not errors_of(table, *(table.new_insert((key, 5)) for key in range(4)))
    *_, checkpoint = table.changes(follow=False)
    table.increment(0, {"n": 1})
    assert len(errors_of(table, table.new_upsert((1, 4)), table.new_delete((2,), expect={"n": 0}))) == 1
    assert errors_of(table, table.new_delete((3,)), table.new_insert((0,)), atomic=True)
    changed, = (event for event in table.changes(since=checkpoint, follow=False)
                if isinstance(event, Upserted | Deleted))
    assert list(changed.rows.tuples()) == [(0, 6, None)]


def test_malformed_conditions_do_not_harm_the_tablet(cluster, table):
    rng, refused_count = random.Random(1), 0
    field = conditions_field({0: Condition(((1, bytes(8)), (2, None))), 1: INCREMENT}, True)
    for _ in range(100):
        changed = bytearray(field)
        changed[rng.randrange(3, len(field))] = rng.choice((0, 1, 2, 3, rng.randrange(256)))
        write = RawWrite(table, table.new_update((0, 0)), table.new_update((0, 0)))
        write.request.MergeFromString(bytes(changed))
        try:
            write.send(cluster.tservers[0].address)
        except Unserved:
            refused_count += 1
    assert 0 < refused_count < 100 and table.increment(0, {"n": 1}) == {"n": 1}


def test_returned_values_need_the_scan_privilege(monkeypatch):
    tablet = SimpleNamespace(superblock=pb.TabletSuperBlockPB(schema={"columns": [{"id": 1}]}))

    def check(conditions, **privileges):
        monkeypatch.setattr(TableAccess, "_privilege",
                            lambda *_: pb.TablePrivilegePB(update_privilege=True, **privileges))
        message = pb.WriteRequestPB(tablet_id=b"t").SerializeToString() + conditions_field(conditions, True)
        TableAccess(None, None, None).check_write(SimpleNamespace(message=message), Proposal.write(message), tablet)

    check({})
    check({0: INCREMENT}, scan_privilege=True)
    for condition in (INCREMENT, Condition(((0, None),))):
        with pytest.raises(CallRefused, match="privilege to scan"):
            check({0: condition})
