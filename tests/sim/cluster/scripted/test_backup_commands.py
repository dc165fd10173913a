"""`table backups`, `table compare` and `table changes`, and backups of several tables or of expiring ranges."""
import asyncio
import json
import shutil
import threading
import time

import pytest
from support.commands import refusal, run_ours, succeeds
from support.models.table_histories import all_types, altered, contents, ranges, write
from support.servers.timed_tables import DAY_MICROS, change_policy, create_timed, row_days, write_days
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local.tables import create_table
from kudu_storage.backup import backup_checkpoint, backup_table, backup_tables, restore_table
from kudu_storage.client.backup import backing_up
from kudu_storage.client.backup.staging import staging_in
from kudu_storage.errors import KuduAborted
from sim.cluster.local_cluster import SimulatedCluster
from sim.cluster.scripted.test_changed_past import copy_once, copying
from sim.cluster.scripted.test_retention import skip_days, span, until_ranges


@pytest.fixture
def cluster():
    return SimulatedCluster(1)


def new_table(client, name="t"):
    table = create_table(client, name, {"id": "int64 key", "v": "string"}, buckets=2)
    write(table, "insert", *((key, f"row {key}") for key in range(10)))
    return table


def listed(root, field):
    return [row[field] for row in json.loads(succeeds("table", "backups", "list", str(root), "--format=json"))]


def reverse_a_part(backup):
    part = min(backup.path.glob("*.parquet"))
    part.write_bytes(part.read_bytes()[::-1])


def events(cluster, name, *options):
    return list(map(json.loads, succeeds("table", "changes", cluster.master_addresses, name, *options).splitlines()))


@pytest.mark.slow
def test_old_backups_expire_only_if_the_kept_ones_are_intact(client, tmp_path):
    table, expire = new_table(client), ("table", "backups", "expire", str(tmp_path))
    backups = [backup_table(table, tmp_path, full=full) for full in (True, False, True, False)]
    assert listed(tmp_path, "kind") == ["full", "incremental"] * 2
    assert "say what to keep" in refusal(*expire) and "not an age" in refusal(*expire, "--keep_within=3m")
    assert "matches 'typo'" in refusal(*expire, "--keep_full=1", "--tables=t,typo")
    assert "all backups are kept" in succeeds(*expire, "--keep_within=1h", "--keep_full=1")
    assert succeeds(*expire, "--keep_full=1", "--dry_run").count("would be deleted") == 2
    with staging_in(tmp_path, table.id):
        assert "another backup" in refusal(*expire, "--keep_full=1")

    reverse_a_part(backups[2])
    done = run_ours("table", "backups", "verify", str(tmp_path))
    assert done.returncode == 1 and "does not match its checksum" in done.stderr
    assert [line.rpartition(": ")[2] for line in done.lines] == ["ok", "ok", "corrupt", "broken chain"]
    assert "no backup of this table was deleted" in refusal(*expire, "--keep_full=1")
    assert len(listed(tmp_path, "state")) == 4

    reverse_a_part(backups[2])
    assert succeeds(*expire, "--keep_within=0s").count(": deleted") == 2
    assert [one.path.exists() for one in backups] == [False, False, True, True]
    assert contents(restore_table(client, tmp_path, new_table_name="restored")) == contents(table)


@pytest.mark.slow
def test_a_backup_with_only_its_metadata_is_not_taken_for_an_empty_table(client, tmp_path):
    table = new_table(client)
    old, new = (backup_table(table, tmp_path, full=True) for _ in range(2))
    for file in list(new.path.glob("*kudu-storage*")):
        file.unlink()
    assert listed(tmp_path, "state") == ["ok", "corrupt"]
    assert "neither a Parquet file" in refusal("table", "backups", "expire", str(tmp_path), "--keep_full=1")
    assert old.path.exists()


@pytest.mark.slow
def test_expiry_deletes_only_what_was_meant(client, tmp_path):
    tables = [new_table(client, name) for name in "abc"]
    expire = ("table", "backups", "expire", str(tmp_path), "--keep_full=1")
    old, _ = (backup_tables(tables, tmp_path, full=True) for _ in range(2))
    assert "a pattern is empty" in refusal(*expire, "--tables=")
    succeeds(*expire, "--tables=a", "--tables=b")
    assert [one.path.exists() for one in old] == [False, False, True]
    shutil.copytree(old[2].path.parent, f"{old[2].path.parent}.saved")
    assert "is also in" in refusal(*expire, "--tables=c*") and len(listed(tmp_path, "state")) == 6


@pytest.mark.slow
def test_other_tables_are_verified_after_an_unreadable_backup(client, tmp_path):
    lost, _ = backup_tables([new_table(client, name) for name in "ab"], tmp_path)
    shutil.rmtree(lost.path)
    lost.path.symlink_to(tmp_path / "unmounted")
    done = run_ours("table", "backups", "verify", str(tmp_path))
    assert done.returncode == 1 and done.lines[0].startswith("a: failed") and done.lines[1].endswith(": ok")


@pytest.mark.slow
def test_the_exit_code_tells_when_a_chain_is_about_to_outlive_the_history(cluster, client, tmp_path):
    table, check = new_table(client), ("table", "backups", "check", cluster.master_addresses, str(tmp_path))
    assert "no backup of table 't'" in refusal(*check)
    backup_table(table, tmp_path)
    for days, code in ((0, 0), (4.9, 0), (0.2, 4), (1.8, 4), (0.2, 1)):
        skip_days(days)
        assert run_ours(*check).returncode == code
    assert "try: `table backup --full`" in refusal("table", "copy", check[3], "t", check[3], "--dst_table=standby",
                                                  "--follow", f"--from_backup={tmp_path}")
    backup_table(table, tmp_path, full=True)
    succeeds("table", "set_extra_config", check[3], "t", "kudu.table.history_max_age_sec", "7200")
    assert [run_ours(*check, "--tables=t", f"--margin={age}").returncode for age in ("1h", "3h")] == [0, 4]


def before_tablet(monkeypatch, cluster, number, action):
    """Call `action` with a client before a backup reads its nth tablet."""
    write_tablet, begun = backing_up._Writer._write_tablet, []

    def act():
        with cluster.connect() as other:
            action(other)

    async def after_action(writer, tablet):
        begun.append(tablet)
        if len(begun) == number + 1:
            await asyncio.to_thread(act)
        await write_tablet(writer, tablet)

    monkeypatch.setattr(backing_up, "_TABLETS_AT_ONCE", 1)
    monkeypatch.setattr(backing_up._Writer, "_write_tablet", after_action)


@pytest.mark.slow
def test_several_tables_get_one_snapshot_or_no_backup(cluster, client, tmp_path, monkeypatch):
    tables, masters, root = [new_table(client, name) for name in "ab"], cluster.master_addresses, str(tmp_path)
    backup_table(tables[0], root)
    before_tablet(monkeypatch, cluster, 0, lambda other: write(other.table("b"), "insert", (10, "too late")))
    said = succeeds("table", "backup", masters, "a", root, "--with_table=b")
    assert "incremental backup of a" in said and "full backup of b" in said
    _, of_a, of_b = listed(root, "time")
    restore = ("table", "restore", root, masters, "--table=b", "--new_table_name=restored", "--exact")
    assert "no backup of exactly" in refusal(*restore, "--at=2100-01-01T00:00:00Z")
    succeeds(*restore, f"--at={of_a}")
    assert of_a == of_b and (client.table("restored").count(), tables[1].count()) == (10, 11)
    assert "only once" in refusal("table", "backup", masters, "a", root, "--with_table=a")
    before_tablet(monkeypatch, cluster, 2, lambda other: altered(other.table("b"), lambda it: it.drop_column("v")))
    with pytest.raises(KuduAborted):
        backup_tables(tables, root)
    assert len(listed(root, "time")) == 3


@pytest.mark.slow
@pytest.mark.parametrize(("tablets_read", "full"), [(0, False), (1, False), (1, True), (7, False)])
def test_a_backup_outlasts_the_expiry_of_ranges(cluster, client, tmp_path, monkeypatch, tablets_read, full):
    day = skip_days(0.5)
    table = create_timed(client, days=span(day - 3, day + 1), buckets=2, unit="day", ahead=1, keep=1, paused="true")
    write_days(table, day - 3, day - 1)
    backup_table(table, tmp_path)
    write_days(table, day - 3, day - 2, day)

    def expire(other):
        change_policy(other, paused="")
        until_ranges(other, span(day - 1, day + 1))
        wait_until(lambda: succeeds("remote_replica", "list", cluster.tservers[0].address).count("RUNNING") == 6,
                   "the deletion of their replicas")

    before_tablet(monkeypatch, cluster, tablets_read, expire)
    assert backup_table(table, tmp_path, full=full).rows == 1 + full
    assert row_days(restore_table(client, tmp_path, new_table_name="restored")) == [day - 1, day]
    assert backup_table(table, tmp_path).rows == 0

    before_tablet(monkeypatch, cluster, 0, lambda other: altered(other.table("t"), lambda it: it.drop_range_partition(
        {"at": (day - 1) * DAY_MICROS}, {"at": day * DAY_MICROS})))
    with pytest.raises(KuduAborted, match="dropped or renamed"):        # that range has not expired
        backup_table(table, tmp_path)


@pytest.mark.slow
def test_a_standby_is_equal_at_its_checkpoint_while_both_tables_change(cluster, client):
    table, masters, is_done = new_table(client), cluster.master_addresses, threading.Event()

    def keep_writing():
        with cluster.connect() as other:
            while not is_done.wait(0.02):
                write(other.table("t"), "upsert", *((key, str(time.time())) for key in range(10)))

    with copying(client) as catch_up:
        catch_up()
        (writer := threading.Thread(target=keep_writing)).start()
        for _ in range(8):
            catch_up()
            assert "Each has 10 rows" in succeeds("table", "compare", masters, "t", masters, "--dst_table=standby")
        is_done.set()
        writer.join()
    assert table.get(0)["v"] != "row 0"


@pytest.mark.slow
def test_a_comparison_finds_each_kind_of_difference(cluster, client):
    table, masters = client.table(next(ranges(client, "t"))), cluster.master_addresses
    compare = ("table", "compare", masters, "t", masters, "--dst_table=standby", "--timeout_ms=3000")

    def difference(*options):
        done = run_ours(*compare, *options)
        assert done.returncode == 1
        return done.stdout

    copy_once(client)
    standby, (day, host, _) = client.table("standby"), min(table.scanner().read_all_tuples())
    write(table, "delete", {"day": day, "host": host})
    assert "the standby's checkpoint" in succeeds(*compare) and "further behind" in difference("--max_lag=0s")
    assert "The source has 3 rows in the range VALUES < 2026-01-10, and the target has 4" in difference("--latest")
    write(standby, "update", (day, host, None))
    assert "VALUES < 2026-01-10, but their values differ" in difference()
    altered(standby, lambda it: it.drop_range_partition(None, {"day": day.replace(day=10)}))
    assert "Only the source has the range" in difference()
    altered(table, lambda it: it.add_column("new", kudu.int8))
    assert "lacks a change of the source's columns" in refusal(*compare) and "schema differs" in difference("--latest")
    assert "the same one" in refusal(*compare[:5])


@pytest.mark.slow
def test_changes_are_printed_from_a_snapshot_a_checkpoint_or_a_backup(cluster, client, tmp_path):
    table, file = client.table(next(all_types(client, "t"))), tmp_path / "checkpoint"
    backup_table(table, tmp_path)
    schema, added, *upserts, checkpoint = events(cluster, table.name)
    rows = {one["row"]["id"]: one["row"] for one in upserts}
    assert schema["snapshot"] and added == {"event": "range_added", "lower": {}, "upper": {}} and len(rows) == 6
    assert {one["name"]: one["default"] for one in schema["columns"]} == {**rows[3], "id": None}
    write(table, "delete", {"id": 1})
    file.write_text(checkpoint["checkpoint"] + "\r\n", encoding="utf-16")
    for start in (f"--since_file={file}", f"--from_backup={tmp_path}", f"--since={backup_checkpoint(tmp_path)}"):
        assert events(cluster, table.name, start)[1:-1] == [{"event": "delete", "key": {"id": 1}}]
    assert "not a checkpoint" in refusal("table", "changes", cluster.master_addresses, table.name, "--since=")

    history = ranges(client, "visits")
    backup_table(client.table(next(history)), tmp_path)
    assert {"event": "range_dropped", "lower": {"day": 20473}, "upper": {}} in events(
        cluster, next(history), f"--from_backup={tmp_path}")
