"""`table backup` and `table restore`: a restored table equals the original, and nothing incomplete passes."""
import asyncio
import datetime
import errno
import itertools
import os
import shutil
import tarfile
from pathlib import Path
from types import SimpleNamespace

import pyarrow.parquet
import pytest
from support.commands import refusal, run_ours, succeeds
from support.models.table_histories import all_types, altered, contents, counted, hashed_ranges, ranges, rows_of, write
from support.servers.both_engines import ENGINES, new_cluster
from support.tablet.stored_cells import as_scanned
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.backup import backup_table, restore_table
from kudu_storage.client.backup import backing_up, restoring, snapshots
from kudu_storage.client.backup.parts import PartWriter
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.cluster import Cluster
from kudu_storage.client.cluster.tablet_scan import TabletScan
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.errors import (
    CheckpointExpired,
    ClusterError,
    CorruptionError,
    DiskError,
    InvalidArgument,
    KuduAborted,
    NotFound,
)

pytestmark = pytest.mark.simulated_servers
GOLDEN = Path(__file__).resolve().parents[1] / "golden/backup/backups.tar.gz"
NUMBERS = itertools.count()
on_ours = pytest.mark.parametrize("cluster", ["ours"], indirect=True)


@pytest.fixture(scope="module")
def clusters():
    """The clusters by engine, each started when it is first needed."""
    started = {}
    yield started
    for cluster in started.values():
        cluster.close()


@pytest.fixture(params=ENGINES)
def cluster(request, clusters):
    if request.param not in clusters:
        clusters[request.param] = new_cluster(request.param, 1).start()
    return clusters[request.param]


@pytest.fixture
def client(cluster):
    with cluster.connect() as client:
        yield client


@pytest.fixture(scope="module")
def golden(tmp_path_factory):
    """The backups that Kudu's job wrote."""
    with tarfile.open(GOLDEN) as archive:
        archive.extractall(directory := tmp_path_factory.mktemp("golden"))
    return directory


def small_table(client, **columns):
    table = create_table(client, f"small{next(NUMBERS)}", {"id": "int64 key", "v": "string", **columns})
    write(table, "insert", *({"id": key, "v": f"row {key}"} for key in range(3)))
    return table


def restored(client, directory, *arguments, **options):
    return restore_table(client, directory, *arguments, new_table_name=f"restored{next(NUMBERS)}", **options)


def files_in(directory):
    return sorted(path for path in directory.rglob("*") if path.is_file() and path.suffix != ".lock")


@pytest.mark.slow
@pytest.mark.parametrize(("cluster", "history"), [
    ("ours", all_types), ("ours", ranges), ("ours", counted),
    pytest.param("real", all_types, marks=pytest.mark.interop),
    pytest.param("real", hashed_ranges, marks=pytest.mark.interop)], indirect=["cluster"])
def test_a_table_is_restored_from_our_backups_and_from_those_of_kudus_job(client, history, golden, tmp_path):
    states = [(backup_table(client.table(name), tmp_path), contents(client.table(name)))
              for name in history(client, history.__name__)]
    (first, at_first), (second, _), (last, at_last) = states
    assert (first.since, second.since, last.since) == (None, first.time, second.time)
    assert contents(restored(client, tmp_path)) == at_last
    assert contents(restored(client, tmp_path, at=second.time - datetime.timedelta(microseconds=1))) == at_first
    theirs = restored(client, golden, history.__name__)
    assert contents(theirs, with_owner=False) == contents(client.table(history.__name__), with_owner=False)


def test_what_kudus_metadata_cannot_say_is_restored_too(cluster, client, tmp_path):
    table = altered(small_table(client, w="string", day="date", t="unixtime_micros"),
                    lambda it: it.alter_column("w").immutable())
    for name, value in (("disable_compaction", "true"), ("history_max_age_sec", "9999")):
        succeeds("table", "set_extra_config", cluster.master_addresses, table.name, f"kudu.table.{name}", value)
    assert table.upsert_arrow(as_scanned(
        table.schema, id=[7, 8], v=[b"\xff is not UTF-8", b""], t=[-2**63, 2**63 - 1],
        day=[datetime.date(1582, 10, 5), datetime.date(1582, 10, 14)])) == 2
    backup_table(table, tmp_path)
    write(table, "delete", {"id": 1})
    write(table, "insert", {"id": 1, "w": "another immutable value"})
    table = altered(table, lambda it: (it.alter_column("v", "x"), it.alter_column("w", "v"), it.alter_column("x", "w"),
                                       it.add_column("old", kudu.int8, default=1),
                                       it.add_column("null", kudu.int8),
                                       it.add_column("required", kudu.int8, nullable=False, default=3)))
    table = altered(table, lambda it: (it.alter_column("old").default(2), it.alter_column("null").default(2),
                                       it.alter_column("required").remove_default()))
    assert backup_table(table, tmp_path).rows == 1
    assert contents(restored(client, tmp_path)) == contents(table)


@pytest.mark.slow
def test_bounds_of_several_columns_and_a_table_without_ranges_are_restored(client, tmp_path):
    columns = {"name": "binary key", "price": "decimal(5, 2) key", "t": "unixtime_micros key"}
    partitioning = kudu.Partitioning().add_hash_partitions("t", 2, seed=2**32 - 1)
    partitioning.set_range_partition_columns(["name", "price"]).add_range_partition({"name": b"\0\xff"}, {"name": b"m"})
    table = create_table(client, "bounds", columns, partitioning=partitioning)
    table = altered(table, lambda it: it.add_range_partition({"name": b"m"}))
    write(table, "insert", (b"a", 1, 2**50), (b"z", 1, 0))
    backup_table(table, tmp_path)
    table = altered(table, lambda it: it.drop_range_partition({"name": b"\0\xff"}, {"name": b"m"}))
    backup_table(table, tmp_path)
    assert len(contents(table)["rows"]) == 1 and contents(restored(client, tmp_path)) == contents(table)
    table = altered(table, lambda it: it.drop_range_partition({"name": b"m"}))
    backup_table(table, tmp_path)
    assert contents(restored(client, tmp_path)) == contents(table)


def test_no_diff_scan_goes_to_kudu_after_the_newest_column_was_dropped(cluster, client, tmp_path, caplog):
    table = small_table(client, newest="int64")
    backup_table(table, tmp_path)
    table = altered(table, lambda it: it.drop_column("newest"))
    is_kudu = cluster.engine == "real"
    assert [backup_table(table, tmp_path).since is None for _ in range(2)] == [is_kudu] * 2
    assert ("add any nullable column" in caplog.text) == is_kudu
    table = altered(table, lambda it: it.add_column("newer", kudu.int8))
    assert backup_table(table, tmp_path).since is not None
    assert contents(restored(client, tmp_path)) == contents(table)


def test_a_backup_older_than_the_history_is_not_continued(cluster, client, tmp_path):
    table = small_table(client)
    first = backup_table(table, tmp_path)
    succeeds("table", "set_extra_config", cluster.master_addresses, table.name, "kudu.table.history_max_age_sec", "0")
    before = files_in(tmp_path)
    with pytest.raises(CheckpointExpired, match=f"previous backup, of {first.time:%Y-%m-%dT%H:%M:%S}.*try: --full"):
        backup_table(table, tmp_path)
    assert files_in(tmp_path) == before


@pytest.mark.interop
def test_a_plaintext_backup_of_kudus_encrypted_servers_is_refused(tmp_path):
    with new_cluster("real", 1, 1, "encrypt_data_at_rest=true") as cluster, cluster.connect() as client:
        table = small_table(client)
        with pytest.raises(InvalidArgument, match="is encrypted at rest"):
            backup_table(table, tmp_path)


def test_a_backup_is_checked_compared_and_continued_by_a_stream(cluster, client, tmp_path):
    table, masters = small_table(client), cluster.master_addresses
    backup_table(table, tmp_path)
    succeeds("table", "set_extra_config", masters, table.name, "kudu.table.history_max_age_sec", "7200")
    check = ("table", "backups", "check", masters, str(tmp_path), f"--tables={table.name}")
    assert [run_ours(*check, f"--margin={age}").returncode for age in ("1h", "3h")] == [0, 4]
    compare = ("table", "compare", masters, table.name, masters, f"--dst_table={restored(client, tmp_path).name}")
    assert "Each has 3 rows" in succeeds(*compare)
    write(table, "update", (1, "new"))
    assert "their values differ" in run_ours(*compare).stdout
    lines = succeeds("table", "changes", masters, table.name, f"--from_backup={tmp_path}").splitlines()
    assert lines[1:-1] == ['{"event":"upsert","row":{"id":1,"v":"new"}}']


@pytest.mark.slow
@on_ours
def test_the_commands_choose_tables_and_times_and_keep_names_inside_the_directory(cluster, client, tmp_path):
    masters, root, name = cluster.master_addresses, tmp_path / "new" / "root", "../" + "é" * 120
    table = altered(small_table(client), lambda it: it.rename(name))
    assert "Wrote a full backup" in succeeds("table", "backup", masters, name, str(root))
    write(table, "delete", {"id": 0})
    assert "with 1 changed rows" in succeeds("table", "backup", masters, name, str(root))
    first = min(root.glob(f"{table.id}-..%2F*/*"))
    assert "already exists" in refusal("table", "restore", str(root), masters)
    client.delete_table(name)
    assert "a full backup and 1 incremental one" in succeeds("table", "restore", str(root), masters)
    assert client.table(name).count() == 2

    other = small_table(client)
    succeeds("table", "backup", masters, other.name, str(root))
    assert "Wrote a full backup" in succeeds("table", "backup", masters, other.name, str(root), "--full")
    assert f"'{other.name}'" in refusal("table", "restore", str(root), masters)
    assert "no backup of table 'unknown'" in refusal("table", "restore", str(root), masters, "--table=unknown")
    assert "no backup at or before" in refusal("table", "restore", str(root), masters, "--at=2001-01-01")
    assert "no complete backup" in refusal("table", "restore", str(first), masters)
    succeeds("table", "restore", str(root), masters, f"--table={name}", f"--at={first.name}", "--new_table_name=then")
    assert client.table("then").count() == 3 and os.listdir(tmp_path) == ["new"]


@on_ours
def test_a_backup_that_is_unfinished_or_fails_is_not_seen(cluster, client, tmp_path, monkeypatch):
    table, killed = small_table(client), tmp_path / "killed"

    def look(rows):
        wait_until(lambda: files_in(tmp_path / "root") != [], "a part")
        shutil.copytree(tmp_path / "root", killed)
        assert "another backup of this table" in refusal("table", "backup", cluster.master_addresses, table.name,
                                                         str(tmp_path / "root"))
        raise InterruptedError(errno.ENOSPC, "as the Parquet writer would raise it")

    with pytest.raises(DiskError, match="No space left on device; earlier backups are unchanged"):
        backup_table(table, tmp_path / "root", progress=look)
    assert files_in(tmp_path / "root") == [] != files_in(killed)
    with pytest.raises(NotFound, match="no complete backup"):
        restored(client, killed)
    done = backup_table(table, killed)
    assert done.since is None and {path.parent for path in files_in(killed)} == {done.path}


@on_ours
def test_a_backup_is_discarded_if_columns_exchange_their_names_meanwhile(client, tmp_path, monkeypatch, cluster):
    table, write_part = small_table(client, w="string"), PartWriter.write

    def exchange(writer, blocks):
        with cluster.connect() as other:
            altered(other.table(table.name),
                    lambda it: (it.alter_column("v", "x"), it.alter_column("w", "v"), it.alter_column("x", "w")))
        write_part(writer, blocks)

    monkeypatch.setattr(PartWriter, "write", exchange)
    with pytest.raises(KuduAborted, match="dropped or renamed during the backup"):
        backup_table(table, tmp_path)
    assert files_in(tmp_path) == []


def test_a_backup_is_discarded_if_a_migration_is_rolled_back_meanwhile(client, tmp_path, cluster):
    table = small_table(client)

    def backup_during(*alterations):
        def alter(rows):
            with cluster.connect() as other:
                for alteration in alterations:
                    altered(other.table(table.name), alteration)
        return backup_table(table, tmp_path, full=True, progress=alter)

    with pytest.raises(KuduAborted, match="altered more than once during the backup"):
        backup_during(lambda it: (it.alter_column("v", "old"), it.add_column("v", kudu.string)),
                      lambda it: (it.drop_column("v"), it.alter_column("old", "v")))
    assert files_in(tmp_path) == []
    assert backup_during(lambda it: it.add_column("harmless", kudu.int8)).rows == 3


def test_the_time_of_a_backup_is_after_the_clock_of_the_fastest_leader():
    clocks = {"slow": itertools.count(1000), "fast": itertools.count(5000)}     # in milliseconds

    class SkewedCluster(Cluster):
        def __init__(self):
            self.latest_timestamp = 0

        async def clock_of(self, server, timeout_s=None):
            return from_micros(next(clocks[server]) * 1000)

    tablets = [SimpleNamespace(replicas=[server], usable_leader=lambda server=server: server) for server in clocks]
    assert asyncio.run(snapshots._next_millisecond(SkewedCluster(), tablets, SimpleNamespace(left_s=60))) == 5001


@pytest.mark.slow
@on_ours
def test_tables_with_the_same_truncated_directory_name_are_distinguished(client, tmp_path):
    tables = [altered(small_table(client), lambda it, end=end: it.rename("表" * 25 + end)) for end in "ab"]
    write(tables[1], "delete", {"id": 0})
    backups = [backup_table(table, tmp_path) for table in tables]
    backup_table(short := small_table(client), tmp_path)
    assert [restored(client, tmp_path, table.name).count() for table in tables] == [3, 2]
    with pytest.raises(InvalidArgument, match=r"several tables.*表a', '表+b'"):
        restored(client, tmp_path, at=backups[1].time)
    flip(backups[0].path / ".kudu-metadata.json")
    with pytest.raises(CorruptionError):
        restored(client, tmp_path, tables[0].name)
    assert restored(client, tmp_path, short.name).count() == 3


@on_ours
def test_a_restore_that_cannot_get_its_name_fails_early_or_keeps_its_rows(cluster, client, tmp_path):
    backup_table(small_table(client), tmp_path)
    with pytest.raises(ClusterError, match="longer than"):
        restore_table(client, tmp_path, new_table_name="é" * 128 + "x", progress=lambda rows: pytest.fail("too late"))
    assert restore_table(client, tmp_path, new_table_name="é" * 128).count() == 3

    def take_the_name(rows):
        with cluster.connect() as other:
            if not other.table_exists("taken"):
                create_table(other, "taken", {"id": "int8 key"})

    with pytest.raises(ClusterError, match="all rows are restored") as raised:
        restore_table(client, tmp_path, new_table_name="taken", progress=take_the_name)
    [kept] = client.list_tables("taken_incomplete")
    assert kept in str(raised.value) and client.table(kept).count() == 3


@on_ours
def test_a_restore_that_loses_the_race_to_create_its_table_spares_the_winners(client, tmp_path, monkeypatch):
    backup_table(small_table(client), tmp_path)
    create_like = restoring.create_like

    async def after_another(*arguments):
        await create_like(*arguments)
        return await create_like(*arguments)

    monkeypatch.setattr(restoring, "create_like", after_another)
    with pytest.raises(ClusterError, match="wait for the other restore"):
        restore_table(client, tmp_path, new_table_name="raced")
    assert len(client.list_tables("raced_incomplete")) == 1


@on_ours
def test_a_tablet_whose_scan_fails_midway_is_written_again(client, tmp_path, monkeypatch):
    table, next_batch = small_table(client), TabletScan.next_batch

    async def fail_at_the_end(scan):
        if scan.is_over and not scan.spec.by_key:
            raise statuses.cluster_error(statuses.NETWORK_ERROR, "the server has gone")
        return await next_batch(scan)

    monkeypatch.setattr(backing_up, "ROW_GROUP_BYTES", 1)
    monkeypatch.setattr(TabletScan, "next_batch", fail_at_the_end)
    done = backup_table(table, tmp_path)
    assert done.rows == pyarrow.parquet.read_table(done.path).num_rows == 3


@on_ours
def test_a_restore_that_is_interrupted_or_killed_leaves_no_table_of_its_name(client, tmp_path):
    table = small_table(client)
    backup_table(table, tmp_path)
    seen = []

    def interrupt(rows):
        seen.extend(client.list_tables("interrupted"))
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        restore_table(client, tmp_path, new_table_name="interrupted", progress=interrupt)
    assert len(seen) == 1 and "incomplete" in seen[0] and client.list_tables("interrupted") == []
    create_table(client, seen[0], {"left": "int8 key"})     # as a kill leaves it
    assert rows_of(restore_table(client, tmp_path, new_table_name="interrupted")) == rows_of(table)
    assert client.list_tables("interrupted") == ["interrupted"]


def flip(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


@pytest.mark.slow
@on_ours
def test_no_chain_is_restored_of_which_a_file_is_missing_or_changed(client, tmp_path):
    table, original, copy = small_table(client), tmp_path / "original", tmp_path / "copy"
    backups = []
    for key in range(3):
        write(table, "delete", {"id": key})
        backups.append(backup_table(table, original))
    harms = [(harm, path) for path in files_in(original)
             for harm in (os.unlink, flip, lambda path: os.truncate(path, 10))]
    harms += [(shutil.rmtree, one.path) for one in backups[:2]]
    harms += [(lambda path: path.write_bytes(b""), backups[0].path / "part-stray.parquet"),
              (lambda path: path.rename(path.with_name(str(int(path.name) + 1))), backups[2].path)]
    tables = client.list_tables()
    for harm, path in harms:
        shutil.rmtree(copy, ignore_errors=True)
        harm(shutil.copytree(original, copy) / path.relative_to(original))
        with pytest.raises(CorruptionError) as raised:
            restored(client, copy)
        assert (raised.value.advice is None) == (backups[0].path in (path, path.parent)), raised.value
    assert len(harms) == 31 and client.list_tables() == tables

    shutil.rmtree(backups[1].path)
    with pytest.raises(CorruptionError, match=f"continues the backup {backups[1].path.name}.*try: --full"):
        backup_table(table, original)
    assert restored(client, original, at=backups[0].time).count() == 2
    backup_table(table, original, full=True)
    assert restored(client, original).count() == 0


@on_ours
def test_faults_in_the_backups_of_kudus_job_are_found_without_a_manifest(client, golden, tmp_path):
    directory = Path(shutil.copytree(source := next(golden.glob("*-counted")), tmp_path / source.name))
    first, _, last = sorted(directory.iterdir())
    part, tables = next(first.glob("part-*")), client.list_tables()
    data = part.read_bytes()
    for harmed in (data[:-1], data.replace(b"same", b"sane", 1), None):
        part.unlink() if harmed is None else part.write_bytes(harmed)
        with pytest.raises(CorruptionError, match=part.name):
            restored(client, tmp_path)
    assert client.list_tables() == tables
    part.write_bytes(data)
    (last / ".kudu-metadata.json").unlink()     # which that job writes last
    assert restored(client, tmp_path).count() == 2
