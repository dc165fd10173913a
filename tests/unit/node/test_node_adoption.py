"""From a Tablet's directory to a node's, and back."""
import dataclasses
import shlex
import shutil
import tarfile
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.commands import run_ours, succeeds
from support.files.crash_disk import CrashedDirectory, Fate, each_state
from support.servers.node_directory import serving_node
from support.waiting import in_loop, until

from kudu_servers.node.adoption import adopt_tablet, check_not_a_tablet
from kudu_servers.node.lone_catalog import rebuild_catalog
from kudu_storage import Log, Tablet, backup_directory, schema_builder, schema_of
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.client import Partitioning
from kudu_storage.common import hybrid_time
from kudu_storage.common.opid import OpId
from kudu_storage.errors import DirectoryLocked, InvalidArgument, NotFound, OutdatedSuperblock, Unsupported
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.tablet.replica.lifecycle.read_times import ReadTimes
from kudu_storage.tablet.stores.metadata import SchemaChange
from kudu_storage.tablet.writes.log_messages import alter_schema

SCHEMA = schema_of({"id": "int64 key", "name": "string"})
ROWS = [(key, f"row {key}") for key in range(20)]
RELEASED = Path(__file__).parents[2] / "released"


def make_tablet(path, **options):
    """Half of the rows are flushed, and the others are only in the log. Returns the log's directory."""
    with Tablet.create(path, SCHEMA, segment_size="64KiB", **options) as tablet:
        for row in ROWS:
            tablet.insert(row)
            if row[0] == 9:
                tablet.flush()
        return tablet.log.path


def stored_rows(path, **options):
    with Tablet.open(path, read_only=True, **options) as tablet:
        return sorted(tablet.scan().read_all_tuples())


async def served_rows(node, name="table"):
    return sorted(await (await node.client.table(name)).scan().to_tuples())


def files_in(path):
    """Index chunks are hints, and nearly all holes."""
    return {str(file.relative_to(path)) + "/" * file.is_dir(): b"" if file.is_dir() else file.read_bytes()
            for file in path.rglob("*") if not file.name.startswith("index.")}


def refusal(path, kind, match, **options):
    before = files_in(path)
    with pytest.raises(kind, match=match) as caught:
        adopt_tablet(str(path), **options)
    assert files_in(path) == before
    return caught.value


# -- what is kept ------------------------------------------------------------------------------------------------------
@in_loop
async def test_the_table_keeps_its_configuration_through_an_alteration(tmp_path):
    builder = schema_builder()
    builder.add_column("id", "int64").nullable(False).primary_key()
    builder.add_column("name", "string").encoding("prefix").compression("zlib").comment("who").default("nobody")
    builder.add_column("seen", "int64").nullable(False)
    builder.add_column("secret", "string")
    with Tablet.create(tmp_path, builder.build(), version_column="seen", history_seconds=12345) as tablet:
        tablet.insert((1, "old", 5, "dropped"))
        tablet.flush()
        before = tablet.now()
        tablet.upsert((1, "new", 6, "dropped"))
        tablet.new_table_alterer().drop_column("secret").alter()
        schema = tablet.schema
    blocks = {file.name: file.stat().st_ino for file in (tmp_path / "data").iterdir()}
    (tmp_path / "notes.txt").write_text("mine")

    adopt_tablet(str(tmp_path), table_name="people")

    assert sorted(path.name for path in tmp_path.iterdir()) == ["master", "notes.txt", "tserver"]
    assert {file.name: file.stat().st_ino for file in (tmp_path / "tserver/data").iterdir()} == blocks
    async with serving_node(tmp_path) as node:
        assert await node.client.list_tables() == ["people"]
        table = await node.client.table("people")
        assert [dataclasses.replace(one, id=None) for one in table.schema] == \
            [dataclasses.replace(one, id=None) for one in schema]
        assert await table.scanner().set_read_mode("snapshot").set_snapshot(before).to_tuples() == [(1, "old", 5)]
        (alterer := node.client.new_table_alterer(table)).add_column("note", "string")
        table = await alterer.alter()
        await table.upsert((1, "late", 4, "late"))
        await table.insert({"id": 2, "seen": 1})
        assert await served_rows(node, "people") == [(1, "new", 6, None), (2, "nobody", 1, None)]
        assert table.info.extra_configs["kudu.table.history_max_age_sec"] == "12345"
    with Tablet.open(tmp_path, read_only=True) as tablet:
        assert (tablet.table_name, tablet.version_column, len(tablet.scan().read_all_tuples())) == ("people", "seen", 2)


@dataclasses.dataclass
class Order:
    id: uuid.UUID
    items: dict[str, int]


@in_loop
async def test_objects_with_json_cells_are_read_back(tmp_path):
    order = Order(uuid.UUID(int=7), {"tea": 2})
    with Tablet.create(tmp_path, schema_of(Order, "id")) as tablet:
        tablet.insert(order)
    adopt_tablet(str(tmp_path))
    async with serving_node(tmp_path) as node:
        assert await (await node.client.table("table")).scan().to_objects(Order) == [order]


@in_loop
async def test_all_tables_of_a_directory_are_adopted(tmp_path):
    make_tablet(tmp_path, table_name="one")
    Tablet.create(tmp_path, SCHEMA, table_name="two").close()
    refusal(tmp_path, InvalidArgument, "the tables one, two", table_name="three")
    adopt_tablet(str(tmp_path), table_name="one")
    async with serving_node(tmp_path) as node:
        assert (await served_rows(node, "one"), await served_rows(node, "two")) == (ROWS, [])


@in_loop
async def test_a_crashed_tablet_keeps_a_row_above_a_servers_limits(tmp_path):
    row, disk = (1, "x" * 100_000), RecordingDisk()
    (live := tmp_path / "live").mkdir()
    (crashed := tmp_path / "crashed").mkdir()
    with Tablet.create(live, SCHEMA, max_cell_size="1MiB", segment_size="256KiB", disk=disk) as tablet:
        tablet.insert(row)
        CrashedDirectory(live, disk.calls()).materialise(Fate("old", "lost"), crashed)
    with Tablet.open(crashed, read_only=True) as view:
        assert view._backend.rows.report.pending
    adopt_tablet(str(crashed))
    async with serving_node(crashed) as node:
        assert await served_rows(node) == [row]


@in_loop
async def test_no_write_falls_into_a_snapshot_that_the_tablet_has_served(tmp_path):
    ReadTimes(make_tablet(tmp_path), ahead=0).promise(read_at := hybrid_time.now() + hybrid_time.from_micros(8_000_000))
    adopt_tablet(str(tmp_path))
    async with serving_node(tmp_path) as node:
        await (await node.client.table("table")).insert((99, "later"))
    assert stored_rows(tmp_path) == [*ROWS, (99, "later")]
    with Tablet.open(tmp_path, read_only=True) as tablet:
        assert sorted(tablet.scanner().set_snapshot(read_at).read_all_tuples()) == ROWS


@in_loop
async def test_the_table_grows_to_three_replicas_that_open_as_tablets(tmp_path):
    first, *others = nodes = [tmp_path / name for name in "abc"]
    make_tablet(first)
    adopt_tablet(str(first))
    async with serving_node(first) as node:
        await node.grow("table", *others)
        await (await node.client.table("table")).insert((99, "replicated"))
        await until(lambda: all(server.manager.tablets()[0].store.live_row_count() == 21 for server in node.servers))
    assert [stored_rows(path) for path in nodes] == [[*ROWS, (99, "replicated")]] * 3
    with pytest.raises(Unsupported, match="replicas on other nodes"):
        rebuild_catalog(str(others[0]))


def released_tablets():
    return [pytest.param(path, id=f"{path.parts[-3]}-{path.stem}")
            for path in sorted(RELEASED.glob("*/stored/tablet*.json")) if "repository" not in path.name]


@pytest.mark.slow
@pytest.mark.parametrize("recorded", released_tablets())
@in_loop
async def test_directories_of_released_versions_are_adopted_or_refused_unchanged(recorded, tmp_path):
    with tarfile.open(recorded.with_suffix(".tar.xz")) as archive:
        archive.extractall(tmp_path)
    roots = sorted(path.parent for path in tmp_path.rglob("wals")
                   if (path.parent / "instance").exists() and "set-aside" not in path.parts)
    assert roots
    for root in roots:
        before = files_in(root)
        shutil.copytree(root, original := tmp_path / f"copy-{uuid.uuid4().hex}")
        try:
            adopt_tablet(str(root))
        except (Unsupported, OutdatedSuperblock) as error:
            assert any(why in error.detail for why in ("encrypted", "only one", "ahead", "older than the log",
                                                       "archives its log", "has the consumers"))
            assert files_in(root) == before
            continue
        async with serving_node(root) as node:
            names = await node.client.list_tables()
            assert len(names) == len(list((original / "tablet-meta").iterdir()))
            for name in names:
                with Tablet.open(original, table_name=name) as tablet:
                    table = await node.client.table(name)
                    assert table.version_column == tablet.version_column
                    assert sorted(map(repr, await table.scan().to_tuples())) == \
                        sorted(map(repr, tablet.scan().read_all_tuples()))


# -- what is refused ---------------------------------------------------------------------------------------------------
def test_an_encrypted_tablet_is_refused(tmp_path):
    make_tablet(tmp_path, key=bytes(range(32)))
    refusal(tmp_path, Unsupported, "encrypted")


def test_an_archiving_tablet_is_adopted_after_the_advised_command(tmp_path):
    make_tablet(path := tmp_path / "tablet", archive=tmp_path / "archive")
    succeeds(*shlex.split(refusal(path, Unsupported, "archives its log").advice.split("`")[1])[1:])
    adopt_tablet(str(path))
    assert stored_rows(path) == ROWS


def test_a_tablet_is_adopted_once_its_consumers_are_dropped(tmp_path):
    make_tablet(tmp_path)
    with Tablet.open(tmp_path) as tablet:
        tablet.log.consumer("mailer").close()
    refusal(tmp_path, Unsupported, "consumers mailer.*drop_consumer")
    with Tablet.open(tmp_path) as tablet:
        tablet.log.drop_consumer("mailer")
    adopt_tablet(str(tmp_path))
    assert stored_rows(tmp_path) == ROWS


@pytest.mark.parametrize("elsewhere", [{"fs_data_dirs": "{0}/data"}, {"fs_data_dirs": "{0}/wal,{0}/data"},
                                       {"fs_metadata_dir": "{0}/metadata"}])
def test_a_tablet_in_several_directories_is_adopted_by_its_backup(elsewhere, tmp_path):
    options = {name: value.format(tmp_path) for name, value in elsewhere.items()}
    make_tablet(tmp_path / "wal", **options)
    refusal(tmp_path / "wal", Unsupported, "backup_directory")
    backup_directory(tmp_path / "wal", tmp_path / "one", **options)
    adopt_tablet(str(tmp_path / "one"))
    assert stored_rows(tmp_path / "one") == ROWS


@pytest.mark.parametrize("shared", [False, True])
def test_an_open_tablet_is_refused_until_it_is_closed(shared, tmp_path):
    make_tablet(tmp_path)
    with Tablet.open(tmp_path, shared=shared), pytest.raises(DirectoryLocked):
        adopt_tablet(str(tmp_path))
    adopt_tablet(str(tmp_path))
    assert stored_rows(tmp_path) == ROWS


def test_timestamps_far_ahead_of_the_clock_are_refused(tmp_path):
    ReadTimes(make_tablet(tmp_path)).promise(hybrid_time.now() + hybrid_time.from_micros(3600_000_000))
    refusal(tmp_path, Unsupported, "ahead of their clocks")


def test_a_schema_too_large_for_the_catalog_is_refused(tmp_path):
    builder = schema_builder()
    builder.add_column("id", "int64").nullable(False).primary_key()
    builder.add_column("text", "string").default("x" * 40_000)
    Tablet.create(tmp_path, builder.build()).close()
    refusal(tmp_path, Unsupported, "catalog has room")


def test_bad_arguments_change_nothing(tmp_path):
    refusal(tmp_path, NotFound, "no tablet")
    refusal(tmp_path / "missing", NotFound, "no such directory")
    make_tablet(tmp_path)
    refusal(tmp_path, InvalidArgument, "name", table_name="")
    (tmp_path / "master").mkdir()
    refusal(tmp_path, InvalidArgument, "needs this name")
    assert stored_rows(tmp_path) == ROWS


def test_a_node_starts_only_in_a_new_directory_or_a_nodes(tmp_path):
    check_not_a_tablet(str(tmp_path / "missing"))
    (tmp_path / "lost+found").mkdir()
    check_not_a_tablet(str(tmp_path))
    Log.open(tmp_path / "log", create=True).close()
    with pytest.raises(InvalidArgument, match="holds a Log"):
        check_not_a_tablet(str(tmp_path / "log"))
    make_tablet(path := tmp_path / "tablet")
    with pytest.raises(InvalidArgument, match="from_tablet"):
        check_not_a_tablet(str(path))
    adopt_tablet(str(path))
    for lost in ("master", "tserver"):
        check_not_a_tablet(str(path))
        adopt_tablet(str(path))
        shutil.rmtree(path / lost)
    (path / "kudu-storage.node").touch()
    check_not_a_tablet(str(path))
    adopt_tablet(str(path))


# -- again, at once, and after a crash ---------------------------------------------------------------------------------
@pytest.mark.real_time
@in_loop
async def test_workers_adopt_at_once_and_while_the_node_runs(tmp_path):
    make_tablet(tmp_path)
    barrier = threading.Barrier(3)

    def work(_):
        barrier.wait()
        adopt_tablet(str(tmp_path), table_name="people")
        check_not_a_tablet(str(tmp_path))

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(work, range(3)))
    async with serving_node(tmp_path) as node:
        adopt_tablet(str(tmp_path), table_name="people")
        assert await served_rows(node, "people") == ROWS


@pytest.mark.slow
def test_a_second_call_finishes_after_a_power_loss_at_any_point(tmp_path):
    make_tablet(tmp_path)
    start, disk, seen = files_in(tmp_path), RecordingDisk(), set()
    adopt_tablet(str(tmp_path), table_name="people", disk=disk)
    calls, outcomes = disk.calls(), set()

    def check(path, digest, _):
        if digest in seen:
            return
        seen.add(digest)
        try:
            with Tablet.open(path, create=SCHEMA) as tablet:
                assert sorted(tablet.scan().read_all_tuples()) == ROWS
            outcomes.add("tablet")
        except InvalidArgument as error:
            outcomes.add("interrupted" if "interrupted" in str(error) else "node")
        if not (path / "master").exists():
            with pytest.raises(InvalidArgument, match="from_tablet"):
                check_not_a_tablet(str(path))
        adopt_tablet(str(path), table_name="people")
        assert stored_rows(path, table_name="people") == ROWS
        in_loop(check_served)(path)

    async def check_served(path):
        async with serving_node(path) as node:
            assert await served_rows(node, "people") == ROWS

    # Most is in doubt just before a sync. The files of the catalog are hidden until one rename shows them all.
    counts = [count for count, call in enumerate(calls) if call[0] == "sync_dir" and b"staging/new" not in call[-1]]
    for count in (*counts, len(calls)):
        each_state(CrashedDirectory(tmp_path, calls[:count], start), (Fate("old", "lost"), Fate("new", "lost")), check)
    assert outcomes == {"tablet", "interrupted", "node"}


# -- a lost catalog ----------------------------------------------------------------------------------------------------
@in_loop
async def test_a_lost_catalog_is_rebuilt_with_partitions_and_an_alteration_that_is_only_logged(tmp_path):
    log_directory = make_tablet(tmp_path).replace("/wals/", "/tserver/wals/")
    adopt_tablet(str(tmp_path))
    async with serving_node(tmp_path) as node:
        await node.client.create_table("hashed", SCHEMA, Partitioning().add_hash_partitions("id", 2), n_replicas=1)
        for row in ROWS:
            await (await node.client.table("hashed")).insert(row)
    stored = read_superblock(log_directory.replace("/wals/", "/tablet-meta/"))
    with Log.open(log_directory) as log:
        log.append_replicate(alter_schema(stored.tablet_id, SchemaChange(stored.schema, 1, "renamed"),
                                          OpId(log.last.term, log.last.index + 1), hybrid_time.now())).wait()
    shutil.rmtree(tmp_path / "master")
    (tmp_path / "master").mkdir()
    rebuild_catalog(str(tmp_path))
    async with serving_node(tmp_path) as node:
        assert [await served_rows(node, name) for name in ("hashed", "renamed")] == [ROWS, ROWS]


# -- a stopped node's tables -------------------------------------------------------------------------------------------
@in_loop
async def test_a_stopped_nodes_tables_open_read_only(tmp_path):
    path, whole = tmp_path / "node", Partitioning().set_range_partition_columns([])
    async with serving_node(path) as node:
        for name in ("people", "dropped", "soft"):
            await node.client.create_table(name, SCHEMA, whole, n_replicas=1)
        await node.client.create_table("hashed", SCHEMA, Partitioning().add_hash_partitions("id", 2), n_replicas=1)
        await (await node.client.table("people")).insert(ROWS[0])
        with pytest.raises(DirectoryLocked, match="is running"):
            stored_rows(path, table_name="people")
    shutil.copytree(path / "tserver", tmp_path / "before")
    async with serving_node(path) as node:
        await node.client.delete_table("dropped")
        await until(lambda: len(list((path / "tserver/tablet-meta").glob("?" * 32))) == 4)
        await node.client.soft_delete_table("soft", 3600)
        for row in ROWS[1:]:
            await (await node.client.table("people")).insert(row)
        shutil.copytree(path / "tserver", tmp_path / "killed/tserver", ignore=shutil.ignore_patterns("*.kudutmp*"))
    assert stored_rows(path, table_name="people") == stored_rows(tmp_path / "killed", table_name="people") == ROWS
    for options in ({}, {"create": SCHEMA}, {"create": SCHEMA, "shared": True}):
        with pytest.raises(InvalidArgument, match="belongs to a node"):
            Tablet.open(path, table_name="people", **options)
    with pytest.raises(InvalidArgument, match=r"partitioned.*kudu-storage sql"):
        stored_rows(path, table_name="hashed")

    shutil.rmtree(path / "tserver")     # A tablet server that has not heard of the deletions still has the replicas.
    (tmp_path / "before").rename(path / "tserver")
    with pytest.raises(InvalidArgument, match=r"2 tables.*one of hashed, people"):
        stored_rows(path)
    with pytest.raises(NotFound, match="no table 'dropped'"):
        stored_rows(path, table_name="dropped")
    shutil.rmtree(path / "master")
    assert stored_rows(path, table_name="people") == ROWS[:1]


def test_sql_and_scrub_take_a_nodes_directory(tmp_path):
    pytest.importorskip("duckdb")
    make_tablet(tmp_path)
    adopt_tablet(str(tmp_path), table_name="people")
    assert "190" in succeeds("sql", str(tmp_path), "SELECT sum(id) FROM people")
    assert succeeds("scrub", str(tmp_path)).count("0 problems") == 2
    next((tmp_path / "tserver/tablet-meta").iterdir()).write_bytes(b"corrupt")
    assert run_ours("scrub", str(tmp_path)).returncode == 1
