# ruff: noqa: E501
"""Makes the archives that stored_check.py opens. It was run once, with version 0.3.0, which they stand for.

    python make.py [NAME ...]       writes NAME.tar.xz and NAME.json beside this file

It needs a C compiler, GNU tar, and the extras `arrow`, `pages` and `security`. It uses the code that made the archives of
0.2.0, and follows its rules: this program counts the rows of the truth itself, all is made under a clock in 2020, and a
table whose past is read later keeps its history for 63 years.
"""
from __future__ import annotations

import base64
import datetime
import json
import multiprocessing
import os
import pickle
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import stored_check as check
from stored_check import PATIENCE_MS, Consumer, command, in_order, large_row, rows_of

import kudu_storage.client as kudu
from consensus import LocalCluster
from kudu_storage import Tablet
from kudu_storage.backup import backup_table
from kudu_storage.changes import Checkpoint

sys.modules["stored_check"] = check.earlier     # the earlier make.py imports the check beside it by this name
earlier = check.load(check.EARLIER / "make.py")
sys.modules["stored_check"] = check
small_rows, until = earlier.small_rows, earlier.until
LARGE = 18_000                  # rows: three blocks of an INT64 column, and three bloom filters
# A sitecustomize module. A server that applies an alteration which adds the column `late N` stops in the middle of it,
# before or after it has written the superblock, and says so by a file. It is then killed.
STOP_IN_ALTERATION = """
import os, pathlib, threading
from kudu_storage.tablet.maintenance.operations import Maintenance

def record_and_stop(self, change, record=Maintenance._record_schema):
    marks = pathlib.Path(os.environ["MARKS"])
    if not (change.schema.names[-1].startswith("late ") and (marks / change.schema.names[-1]).exists()):
        return record(self, change)
    server = pathlib.Path(self._metadata.path).parent.parent.name
    if server != "tserver-3":
        record(self, change)
    (marks / change.schema.names[-1] / server).touch()
    threading.Event().wait()

Maintenance._record_schema = record_and_stop
"""


def large_schema(*keys: str) -> Any:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False)
    builder.add_column("host", kudu.string, nullable=False)
    builder.add_column("n", kudu.int64)
    builder.add_column("note", kudu.string, encoding="plain")
    builder.set_primary_keys(list(keys))
    return builder.build()


def fill_large(model: Any) -> None:
    model.upsert([dict(zip(model.table.schema.names, large_row(number), strict=False)) for number in range(LARGE)])


def without_large_rows(table: dict[str, Any]) -> None:
    assert sorted(table.pop("rows"), key=json.dumps) == in_order(map(large_row, range(LARGE)))
    table["large"] = LARGE


def stopped(consumer: Consumer, checkpoint: Checkpoint) -> dict[str, Any]:
    """Return what a consumer has stored."""
    return {"checkpoint": str(checkpoint), "timestamp": checkpoint.timestamp, "time": checkpoint.time.isoformat(),
            "columns": consumer.columns, "rows": consumer.rows}


def consumers_of(model: Any) -> dict[str, Any]:
    """Return two consumers that stop now. One has applied a round, but has not stored the checkpoint at its end.

    That round has a row that is deleted afterwards. No diff scan from before the round until a later time returns it.
    """
    consumer = Consumer()
    checkpoint = consumer.catch_up(model.table, None)
    assert consumer.rows == in_order(model.counted())
    found = {"stopped after a round": stopped(consumer, checkpoint)}
    model.upsert(small_rows([3, 4, 77], 9))
    *events, _ = model.table.changes(checkpoint, follow=False)
    for event in events:
        consumer.apply(event)
    assert isinstance(events[0], Checkpoint) and events[0] != checkpoint and 77 in consumer.by_key
    model.delete([(77,)])
    return {**found, "killed within a round": stopped(consumer, events[0])}


def alter_columns(model: Any, alterer: Any) -> None:
    """Add a column with a default, rename one, and drop one."""
    alterer.add_column("age", kudu.int32, nullable=False, default=-3)
    alterer.alter_column("name", rename_to="full_name")
    alterer.drop_column("n")
    model.table = alterer.alter()
    for row in model.rows.values():
        row.update(full_name=row.pop("name"), age=-3, n=None)


# -- embedded tablets --------------------------------------------------------------------------------------------------
def tablets_killed_in_an_alteration(folder: Path) -> dict[str, Any]:
    """Two large tables, and one with consumers whose last alteration is in the superblock and has no COMMIT."""
    process = multiprocessing.get_context("fork").Process(target=_write_tablets, args=(folder,))
    process.start()
    process.join()
    assert process.exitcode == -signal.SIGKILL
    tables = earlier.left_by(folder)
    with Tablet.open(shutil.copytree(folder / "kudu", folder / "looked-at"), table_name="followed") as tablet:
        old = tables["followed"]
        old.update(schema=check.earlier.schema_facts(tablet.schema), checksum=tablet.checksum(),
                   rows=[[*row, "so far"] for row in old["rows"]])
        assert check.earlier.plain_rows(tablet.scanner().ordered()) == old["rows"]
    shutil.rmtree(folder / "looked-at")
    return earlier.tablets_truth(tables)


def _write_tablets(folder: Path) -> None:
    from kudu_storage.tablet.maintenance.operations import Maintenance

    tables = {}
    for name, keys in ("one key column", ["id"]), ("two key columns", ["id", "host"]):
        with Tablet.create(folder / "kudu", large_schema(*keys), table_name=name, maintenance="manual",
                           segment_size="64KiB") as tablet:
            model = earlier.TabletModel(tablet)
            fill_large(model)
            tablet.flush()
            tablet.log.gc()
            tables[name] = model.truth()
            without_large_rows(tables[name])
    tablet = Tablet.create(folder / "kudu", earlier.small_schema(), table_name="followed", maintenance="manual",
                           history_seconds=-1)
    model = earlier.TabletModel(tablet)
    model.upsert(small_rows(range(0, 60, 2), 1))
    tablet.flush()
    consumers = consumers_of(model)
    alter_columns(model, tablet.new_table_alterer())
    model.upsert([{"id": i, "full_name": "changed", "age": i} for i in range(20, 70, 5)])
    model.delete([(0,), (10,)])
    (folder / "truth").write_text(json.dumps({**tables, "followed": {**model.truth(closed=False), "consumers": consumers}}))
    record = Maintenance._record_schema
    Maintenance._record_schema = lambda self, change: (record(self, change), earlier.die())
    alterer = tablet.new_table_alterer()
    alterer.add_column("late", kudu.string, default="so far")
    alterer.alter()


# -- a killed cluster --------------------------------------------------------------------------------------------------
class Story(earlier.Story):
    def large(self) -> Iterator[None]:
        fill_large(self.create("large", large_schema("id"), kudu.Partitioning().set_range_partition_columns("id")))
        yield

    def counted_in_the_superblock(self) -> Iterator[None]:
        """The rows with the highest auto-incrementing ids are deleted and expire. Their log is collected after a restart."""
        def insert(numbers: range) -> None:
            for number in numbers:
                row = {"shop": f"shop {number % 3}", "note": None}
                model.session.apply(model.table.new_insert(row))
                model.rows[row["shop"], number] = {**row, "auto_incrementing_id": number}
            model.session.flush()

        def keep_history(seconds: int) -> None:
            command("table", "set_extra_config", self.cluster.master_addresses, "numbered", "kudu.table.history_max_age_sec",
                    seconds)

        def has_deleted_rows(server: Any) -> bool:
            """A deleted row keeps its REDO record for as long as it is stored."""
            with urllib.request.urlopen(f"{server.url}tablet?id={tablet_id}&format=json") as response:
                return any(rowset["redo_files"] for rowset in json.load(response)["rowsets"])

        builder = kudu.schema_builder()
        builder.add_column("shop", kudu.string, nullable=False).non_unique_primary_key()
        builder.add_column("note", kudu.string)
        model = self.create("numbered", builder.build(), kudu.Partitioning().set_range_partition_columns("shop"))
        (tablet_id,) = check.earlier.tablets_of(model.table)
        insert(range(1, 26))
        yield
        insert(range(26, 41))
        yield
        model.delete([key for key in model.rows if key[1] > 25])
        self.flush()
        keep_history(1)
        until("the deleted rows are gone", lambda: not any(map(has_deleted_rows, self.cluster.tservers)))
        keep_history(earlier.LONG_S)
        model.said["to_insert"] = [[{"shop": "shop 1", "note": "next"}, ["shop 1", 41, "next"]]]

    def until_collected(self, model: Any, servers: str = "tserver-*") -> None:
        """Wait until the segment from before the restart is gone."""
        (tablet_id,) = check.earlier.tablets_of(model.table)
        self.flush()
        until("the log is collected", lambda: not list(self.cluster.folder.glob(f"{servers}/wals/{tablet_id}/wal-*01")))

    def kill_in_an_alteration(self, model: Any, column: str) -> None:
        """Kill all servers while they add a column. The ALTER is committed, and the master awaits its end."""
        mark = Path(os.environ["MARKS"], column)
        mark.mkdir()
        with subprocess.Popen([sys.executable, "-m", "kudu_storage", "table", "add_column", self.cluster.master_addresses,
                               model.table.name, column, "INT32"]) as process:
            try:
                until("all replicas apply the alteration", lambda: len(list(mark.iterdir())) == 3)
                self.cluster.kill(*self.cluster.servers)
            finally:
                process.kill()
        shutil.rmtree(mark)


def cluster_moved_and_killed(folder: Path) -> dict[str, Any]:
    """The cluster was killed in an alteration twice. In between, tserver-3 came back at another port."""
    truth = {"kind": "cluster", "masters": 1, "tservers": 3, "secured": None, "soft_deleted": {}, "flags": {},
             "master_flags": {}, "tserver_flags": {}}
    small = {**truth, "tserver_flags": {"log_segment_size_mb": 1, "log_compression_codec": "no_compression"}}
    ports = folder / "cluster" / "cluster.json"
    with tempfile.TemporaryDirectory() as marks, check.earlier.ports_held(list(range(63461, 63466))):
        Path(marks, "sitecustomize.py").write_text(STOP_IN_ALTERATION)
        os.environ.update(PYTHONPATH=marks, MARKS=marks)
        with check.earlier.cluster_in(folder, small, base_port=63461, web=True) as cluster, \
                cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
            _start_a_duplicate(cluster, folder / "duplicate")
            story = Story(cluster, client, truth)
            story.tell(story.large(), story.ranges(), story.counted_in_the_superblock())
            _add_a_column_to_custom_ranges(story)
            altered = story.create("interrupted", earlier.small_schema(), kudu.Partitioning().set_range_partition_columns("id"))
            altered.upsert(small_rows(range(50), 1))
            story.kill_in_an_alteration(altered, "late 1")
        ports.write_text(ports.read_text().replace("63464", "63465"))
        with check.earlier.cluster_in(folder, small, web=True) as cluster, \
                cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
            story.cluster, story.client, masters = cluster, client, cluster.master_addresses
            until("the column is added", lambda: "late 1" in client.table("interrupted").schema.names)
            for model in story.models:
                model.client, model.table = client, client.table(model.table.name)
                model.session = client.new_session(timeout_ms=PATIENCE_MS)
            until("the Raft configurations have the new address", lambda: not any(
                "port: 63464" in command("pbc", "dump", path)
                for path in cluster.folder.glob("tserver-*/consensus-meta/*") if not path.suffix))
            altered.upsert([{"id": i, "name": "after the move", "late 1": i} for i in range(40, 60)])
            # The first ALTER goes, and its COMMIT stays. Only tserver-3 keeps both: its new segment has the old schema.
            story.until_collected(altered, "tserver-[12]")
            story.until_collected(story.model("numbered"))
            altered.upsert([{"id": i, "name": "in memory"} for i in range(55, 65)])
            story.model("ranges").upsert([{"year": 2025, "host": "in the log only", "n": 1, "load": 0.5}])
            truth["in_maintenance"] = cluster.tservers[1].uuid
            command("tserver", "state", "enter_maintenance", masters, truth["in_maintenance"])
            truth.update(
                ports={server.name: server.port for server in cluster.servers},
                uuids={server.name: server.uuid for server in cluster.servers}, being_added={"interrupted": "late 2"},
                tserver_list=sorted(command("tserver", "list", masters, "--columns=uuid,rpc-addresses,state",
                                            "--format=csv").splitlines()))
            story.end(killed=False)
            assert not cluster.crashed()
            story.kill_in_an_alteration(altered, "late 2")
        del os.environ["PYTHONPATH"]
    old = truth["tables"]["interrupted"]
    old.update(schema=[*old["schema"], ["late 2", *old["schema"][-1][1:]]], rows=[[*row, None] for row in old["rows"]])
    without_large_rows(truth["tables"]["large"])
    assert len(list(folder.glob("cluster/*/clock-bound"))) == 4
    for path in *folder.glob("cluster/*-?.log"), *folder.glob("cluster/*-?.json"):
        path.unlink()
    return truth


def _start_a_duplicate(cluster: Any, copy: Path) -> None:
    """Start a copy of an empty server's directories beside the original. It marks them and exits."""
    shutil.copytree(cluster.tservers[0].folder, copy)
    done = subprocess.run([sys.executable, "-m", "kudu_storage", "tserver", "run", f"--fs_wal_dir={copy}",
                           "--rpc_bind_addresses=127.0.0.1:0", "--webserver_enabled=false",
                           f"--tserver_master_addrs={cluster.master_addresses}"], capture_output=True, timeout=120)
    assert done.returncode and (copy / "duplicate-uuid").exists(), done.stderr


def _add_a_column_to_custom_ranges(story: Story) -> None:
    """The bounds of ranges that have their own hash schemas are encoded again for the new columns."""
    model = story.model("ranges")
    alterer = story.client.new_table_alterer(model.table)
    alterer.add_column("unit", kudu.string, nullable=True)
    model.table = alterer.alter()
    model.upsert([{"year": 2021, "host": "nörd", "n": n, "unit": "%"} for n in range(5)])
    model.said["to_add"] = "added later"


# -- a cluster that others follow and back up --------------------------------------------------------------------------
def ranges_of_ids(*bounds: tuple[int, int]) -> Any:
    partitioning = kudu.Partitioning().add_hash_partitions("id", 2).set_range_partition_columns("id")
    for lower, upper in bounds:
        partitioning.add_range_partition({"id": lower}, {"id": upper})
    return partitioning


def replace_a_range(model: Any) -> None:
    """Drop the range from 100 to 200, and add the one from 200 to 300 with a hash schema of its own."""
    alterer = model.client.new_table_alterer(model.table)
    alterer.drop_range_partition({"id": 100}, {"id": 200})
    alterer.add_custom_range_partition(kudu.RangePartition({"id": 200}, {"id": 300}).add_hash_partitions(["id"], 3))
    model.table = alterer.alter()
    model.rows = {key: row for key, row in model.rows.items() if key[0] < 100}


def cluster_followed(folder: Path) -> dict[str, Any]:
    """Consumers, scan tokens, a killed `table copy --follow` and two backups. The table has changed much since."""
    with earlier.story_of(folder, 63471, 1, 1, kind="followed") as story:
        client, masters, truth = story.client, story.cluster.master_addresses, story.truth
        model = story.create("source", earlier.small_schema(("old", kudu.double)), ranges_of_ids((0, 100), (100, 200)))
        command("table", "set_extra_config", masters, "source", "kudu.table.history_max_age_sec", earlier.LONG_S)
        model.table = client.table("source")
        model.upsert(small_rows(range(0, 200, 4), 1))
        backup_table(model.table, folder / "backups")
        with check.following(masters, "source", "copy"):
            _until_copied(client)
            alterer = client.new_table_alterer(model.table)     # Afterwards the copy's column IDs are not the source's.
            alterer.drop_column("old")
            alterer.add_column("old", kudu.string, nullable=True)
            model.table = alterer.alter()
            model.upsert([{**row, "old": "new"} for row in small_rows(range(0, 200, 6), 2)])
            _until_copied(client)
        copy = client.table("copy")
        assert in_order(rows_of(copy.scanner())) == in_order(model.counted())
        kept = copy.scan_token_builder().add_predicate(copy["id"] < 100).build()
        truth["copy"] = {"name": "copy", "source_name": "source", "rows": in_order(model.counted()),
                         "kept_tablets": sorted(token.tablet().id() for token in kept)}
        truth["last_backup"] = backup_table(model.table, folder / "backups").time.isoformat()
        truth["tokens"] = _tokens_of(model)
        story.flush()
        consumers = consumers_of(model)
        model.upsert(small_rows(range(1, 200, 9), 3))
        model.delete([(0,), (8,), (12,)])
        replace_a_range(model)
        alterer = client.new_table_alterer(model.table)
        alterer.add_column("age", kudu.int32, nullable=False, default=-3)
        alterer.alter_column("old", rename_to="older")
        alterer.drop_column("n")
        model.table = alterer.rename("renamed").alter()
        for row in model.rows.values():
            row.update(older=row.pop("old", None), age=-3)
        model.upsert([{"id": i, "name": "changed", "age": i} for i in (*range(20, 40, 3), *range(200, 300, 7))])
        truth["source"] = {**model.truth(), "name": "renamed", "consumers": consumers}
        truth["copy"]["copied_until"] = check.copied_until(client).isoformat()
    return truth


def _until_copied(client: Any) -> None:
    now = datetime.datetime.now(datetime.UTC)
    until("the copy has caught up", lambda: (check.copied_until(client) or now) > now)


def _tokens_of(model: Any) -> dict[str, Any]:
    """Return tokens with a snapshot, a projection and predicates, for tablets and columns that are still there later."""
    table = model.table
    tokens = (table.scan_token_builder().set_read_mode("snapshot").set_timeout_millis(PATIENCE_MS)
              .set_projected_column_names(["name", "id"]).add_predicates([table["id"] < 90, table["name"].is_not_null()]).build())
    return {"serialized": [base64.b64encode(token.serialize()).decode() for token in tokens],
            "pickled": base64.b64encode(pickle.dumps(tokens, protocol=4)).decode(),
            "rows": in_order((row[1], row[0]) for row in model.counted() if row[0] < 90 and row[1] is not None)}


# -- backups -----------------------------------------------------------------------------------------------------------
def backups(folder: Path) -> dict[str, Any]:
    """The chains of two tables in one directory. Their cluster is gone."""
    made: list[dict[str, Any]] = []

    def back_up(model: Any, *, is_newest: bool = False) -> None:
        backup = backup_table(model.table, folder / "backups")
        assert (backup.since is None) == all(old["id"] != model.table.id for old in made)
        made.append({"table": model.table.name, "id": model.table.id, "time": backup.time.isoformat(),
                     "is_newest": is_newest, "rows": model.truth()["rows"],
                     **check.definition_of(masters, client.table(model.table.name))})

    with LocalCluster(1) as cluster, cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
        story, masters, luck = Story(cluster, client, {}), cluster.master_addresses, random.Random(13)
        model = story.create("all types, Grüße", earlier.all_types(), kudu.Partitioning().add_hash_partitions("id", 3, seed=7),
                             comment="one of each")
        model.upsert([earlier.typed_row(luck, i) for i in range(0, 160, 2)])
        back_up(model)
        model.upsert([earlier.typed_row(luck, i) for i in range(0, 200, 7)])
        model.delete([(i,) for i in range(4, 160, 20)])
        back_up(model, is_newest=True)

        model = story.create("orders", earlier.small_schema(), ranges_of_ids((0, 100), (100, 200)))
        model.upsert(small_rows(range(0, 200, 3), 1))
        back_up(model)
        model.upsert(small_rows(range(0, 200, 5), 2))
        model.delete([(3,), (102,)])
        alter_columns(model, client.new_table_alterer(model.table))
        model.upsert([{"id": i, "full_name": "changed", "age": i} for i in range(90, 110, 2)])
        back_up(model)
        replace_a_range(model)
        alterer = client.new_table_alterer(model.table)
        alterer.add_column("n", kudu.string, nullable=True, compression="lz4").immutable()
        alterer.add_column("level", kudu.int32, default=1)
        alterer.alter_column("age").default(44)
        model.table = alterer.rename("orders of 2020").set_owner("bo").set_comment("was orders").alter()
        alterer = client.new_table_alterer(model.table)
        alterer.alter_column("level").default(2)        # Old rows keep 1, which only the manifest records.
        model.table = alterer.alter()
        for row in model.rows.values():
            row["level"] = 1
        command("table", "set_extra_config", masters, model.table.name, "kudu.table.maintenance_priority", 2)
        model.table = client.table(model.table.name)
        model.upsert([{"id": i, "full_name": "new", "age": 1, "n": "fixed", "level": 3} for i in (3, *range(200, 300, 9))])
        model.delete([(0,)])
        back_up(model, is_newest=True)
        made[-1]["extra_configs"] = command("table", "get_extra_configs", masters, model.table.name).splitlines()
    return {"kind": "backups", "backups": made}


if __name__ == "__main__":
    earlier.HERE = check.HERE
    earlier.MAKERS = [tablets_killed_in_an_alteration, cluster_moved_and_killed, cluster_followed, backups]
    sys.exit(earlier.main())
