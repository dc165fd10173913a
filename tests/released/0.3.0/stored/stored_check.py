"""Opens data that version 0.3.0 stored, and compares all of it with what was written then.

    python stored_check.py [NAME ...]       all archives beside this file, or some of them: backups ...

For each NAME.tar.xz beside this file, the check unpacks it into a temporary directory, opens it or starts its servers,
compares everything with NAME.json, writes to it, and compares again. It prints a line for each difference, and exits
with 1 if there is any. Servers listen on 127.0.0.1 only. The comparisons of tables and tablets
are those of the check for 0.2.0.

A cluster's ports are in its metadata. If they stay taken for two minutes, or pyarrow is missing for the backups, a line
says NOT CHECKED, and so does the last one; that alone is no failure.
"""
from __future__ import annotations

import asyncio
import base64
import contextlib
import datetime
import importlib.util
import json
import pickle
import re
import shutil
import struct
import subprocess
import sys
import tarfile
import tempfile
import time
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from kudu_servers import LocalCluster, TabletServer
from kudu_storage import Tablet
from kudu_storage.backup import backup_table, restore_table
from kudu_storage.changes import Checkpoint, Deleted, RangeDropped, SchemaChanged, Upserted
from kudu_storage.errors import KuduStorageError
from kudu_storage.rpc import Channel, Proxy

HERE = Path(__file__).resolve().parent
EARLIER = HERE.parent.parent / "0.2.0" / "stored"
PATIENCE_S = 60
CLOCK_AHEAD_S = 8               # servers accept a timestamp that is up to 10 s ahead


def load(path: Path) -> Any:
    """Run a Python file as a module. Unlike an import, this writes no bytecode into its directory."""
    module = type(sys)(f"earlier_{path.stem}")
    module.__file__ = str(path)
    exec(compile(path.read_bytes(), str(path), "exec"), vars(module))
    return module


earlier = load(EARLIER / "stored_check.py")
Differences, NotChecked, PATIENCE_MS = earlier.Differences, earlier.NotChecked, earlier.PATIENCE_MS
command, in_order, plain, rows_of = earlier.command, earlier.in_order, earlier.plain, earlier.rows_of


def eventually(holds: Callable[[], Any]) -> bool:
    end = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > end:
            return False
        time.sleep(0.1)
    return True


def require_pyarrow() -> None:
    if importlib.util.find_spec("pyarrow") is None:
        raise NotChecked("backups need the extra `arrow`")


# -- large tables: their rows follow from a formula, so that NAME.json need not list them --------------------------------
def large_row(number: int) -> tuple[int, str, int | None, str]:
    """Return a row of the columns id, host, n and note."""
    return (number * 3, f"host-{number % 97:02}", None if number % 11 == 0 else number * number % 100_003,
            f"note {number * 7919 % 10_007} of row {number}")


def with_large_rows(table: dict[str, Any]) -> None:
    """Put the rows into the truth of a table that gives only their number. They are in the order of their keys."""
    if "large" in table:
        table["rows"] = earlier.plain_rows(map(large_row, range(table["large"])))


def compare_keys(table: Any, session: Any, count: int, where: str, diff: Differences) -> None:
    """Each key is found by a lookup and by an insert, which trusts the bloom filters. No other key is found."""
    rows = [large_row(number) for number in range(count)]
    width = len(table.schema.primary_keys())
    diff.same(f"{where}: row by key", rows[::5], [row and tuple(row) for row in table.get_many([row[:width] for row in rows[::5]])])
    absent = [(row[0] + 1, *row[1:width]) for row in rows[::50]]
    diff.same(f"{where}: rows of keys that were never written", [], [row for row in table.get_many(absent) if row])
    for row in rows:
        session.apply(table.new_insert_ignore((*row[:2], -1, "a second row with this key")))
    session.flush()
    diff.same(f"{where}: rows after inserts of the same keys", count, table.scanner().set_fault_tolerant().count())


# -- change streams ----------------------------------------------------------------------------------------------------
class Consumer:
    """A copy of a table whose first column is its key, kept as docs/changes.md describes. Its state is JSON."""

    def __init__(self, columns: Any = (), rows: Any = ()) -> None:
        self.columns = [list(column) for column in columns]         # each is an ID and a name
        self.by_key = {row[0]: list(row) for row in rows}
        self.has_begun_again = False

    @property
    def rows(self) -> list[list[Any]]:
        return sorted(self.by_key.values(), key=json.dumps)

    def apply(self, event: Any) -> None:
        if isinstance(event, SchemaChanged):
            if event.previous is None:
                self.by_key, self.has_begun_again = {}, True
            places = {column_id: place for place, (column_id, _) in enumerate(self.columns)}
            self.columns = [[column.id, column.name] for column in event.schema]
            self.by_key = {key: [row[places[column_id]] if column_id in places else plain(event.default(name))
                                 for column_id, name in self.columns] for key, row in self.by_key.items()}
        elif isinstance(event, Upserted):
            self.by_key.update((row[0], row) for row in earlier.plain_rows(event.rows.tuples()))
        elif isinstance(event, Deleted):
            for (key,) in event.keys.tuples():
                self.by_key.pop(key, None)
        elif isinstance(event, RangeDropped):
            self.by_key = {key: row for key, row in self.by_key.items() if not event.contains({self.columns[0][1]: key})}

    def catch_up(self, table: Any, since: str | None) -> Checkpoint:
        with table.changes(since, follow=False, timeout=PATIENCE_S) as events:
            for event in events:
                self.apply(event)
        return event


def compare_checkpoints(table: Any, old: dict[str, Any], where: str, diff: Differences) -> None:
    """Each consumer continues from its checkpoint, without a new snapshot, and then has the table's rows."""
    for name, stopped in old.get("consumers", {}).items():
        what, consumer = f"{where}: consumer {name!r}", Consumer(stopped["columns"], stopped["rows"])
        checkpoint = Checkpoint(stopped["checkpoint"])
        diff.same(f"{what}: time", [stopped["timestamp"], stopped["time"]], [checkpoint.timestamp, checkpoint.time.isoformat()])
        consumer.catch_up(table, stopped["checkpoint"])
        if consumer.has_begun_again:
            diff.add(f"{what}: its stream begins with a new snapshot")
        diff.same(f"{what}: column", [column[0] for column in old["schema"]], [name for _, name in consumer.columns])
        diff.same(f"{what}: row", sorted(old["rows"], key=json.dumps), consumer.rows)


# -- embedded tablets --------------------------------------------------------------------------------------------------
def check_tablets(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    for name, old in truth["tables"].items():
        with_large_rows(old)
        with Tablet.open(shutil.copytree(folder / "kudu", folder / name), table_name=name, maintenance="manual") as tablet:
            compare_checkpoints(tablet, old, f"table {name}", diff)
            if "large" in old:
                compare_keys(tablet, tablet.new_session(), old["large"], f"table {name}", diff)
    if not diff.count:
        earlier.check_tablets(folder, truth, diff)


# -- a killed cluster --------------------------------------------------------------------------------------------------
def check_killed_cluster(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    for old in truth["tables"].values():
        with_large_rows(old)
        old["rows"].sort(key=json.dumps)
    asyncio.run(require_refused(folder / "duplicate", diff))
    with earlier.ports_held(list(truth["ports"].values())):
        bound = advance_clock_bounds(folder / "cluster")
        with earlier.cluster_in(folder, truth) as cluster, cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
            for server in cluster.servers:
                if asyncio.run(clock_of(server)) < bound:
                    diff.add(f"{server.name}: its clock is below the bound in the file clock-bound")
            for name, column in truth["being_added"].items():
                if not eventually(lambda: column in client.table(name).schema.names):
                    diff.add(f"table {name}: the interrupted alteration, which adds column {column}, does not finish")
            earlier._compare_cluster(cluster, client, truth, "", diff)
            _compare_servers(cluster, client, truth, diff)
            if diff.count:
                return
            for name, old in truth["tables"].items():
                if "large" in old:
                    compare_keys(client.table(name), client.new_session(timeout_ms=PATIENCE_MS), old["large"],
                                 f"table {name}", diff)
            command("tserver", "state", "exit_maintenance", cluster.master_addresses, truth["in_maintenance"])
            earlier._write_on(client, truth, diff)
            cluster.kill(*cluster.servers)
        if diff.count:
            return
        with earlier.cluster_in(folder, truth) as cluster, cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
            earlier._compare_cluster(cluster, client, truth, "written to and started again, ", diff)
            earlier._compare_replicas(cluster, truth, diff)
            for crash in cluster.crashed():
                diff.add(str(crash).replace("\n", " "))


def advance_clock_bounds(folder: Path) -> int:
    """Make the servers' bounds what 0.3.0 leaves when it is killed a moment before the start, with its clock ahead.

    A bound from years ago has no visible effect. So only the time in each record is replaced, and its checksum.
    """
    bound = int((time.time() + CLOCK_AHEAD_S) * 1e6) << 12
    for path in folder.glob("*/clock-bound"):
        data = bytearray(path.read_bytes())
        for offset in 0, 512:
            record = data[offset:offset + 8] + struct.pack("<Q", bound)
            data[offset:offset + 20] = record + struct.pack("<I", zlib.crc32(record))
        path.write_bytes(data)
    return bound


async def clock_of(server: Any) -> int:
    host, port = server.address.split(":")
    channel = Channel(host, int(port))
    try:
        return (await Proxy(channel, "kudu.server.GenericService").call("ServerClock")).message.timestamp
    finally:
        await channel.close()


async def require_refused(folder: Path, diff: Differences) -> None:
    """No server starts on directories that 0.3.0 has marked as a copy of another server's."""
    try:
        async with TabletServer(fs_wal_dir=folder, rpc_bind_addresses="127.0.0.1:0", tserver_master_addrs=[],
                                webserver_enabled=False):
            diff.add("a tablet server starts on directories that have the file duplicate-uuid")
    except KuduStorageError as error:
        if "duplicate-uuid" not in str(error):
            diff.add(f"the copy of a server's directories is refused for another reason: {error}")


def _compare_servers(cluster: Any, client: Any, truth: dict[str, Any], diff: Differences) -> None:
    masters = cluster.master_addresses
    listed = command("tserver", "list", masters, "--columns=uuid,rpc-addresses,state", "--format=csv")
    diff.same("tablet server", truth["tserver_list"], sorted(listed.splitlines()))
    addresses = {server.uuid: server.address for server in cluster.tservers}
    for name in truth["tables"]:
        for token in client.table(name).scan_token_builder().build():
            found = {one.ts().uuid(): f"{one.ts().hostname()}:{one.ts().port()}" for one in token.tablet().replicas()}
            diff.same(f"table {name}: the replicas of tablet {token.tablet().id()}", addresses, found)


# -- a cluster that others follow and back up --------------------------------------------------------------------------
def check_followed_cluster(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    old = truth["source"]
    with earlier.ports_held(list(truth["ports"].values())), earlier.cluster_in(folder, truth) as cluster, \
            cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
        source = client.table(old["name"])
        diff.same("the source: row", old["rows"], in_order(rows_of(source.scanner())))
        _compare_tokens(client, truth["tokens"], diff)
        compare_checkpoints(source, old, "the source", diff)
        _compare_copy(cluster, client, truth, diff)
        require_pyarrow()
        _continue_backups(folder / "backups", client, truth, diff)


def _compare_tokens(client: Any, old: dict[str, Any], diff: Differences) -> None:
    scanners = {"serialized": [client.deserialize_token_into_scanner(base64.b64decode(text)) for text in old["serialized"]],
                "pickled": [token.into_kudu_scanner() for token in pickle.loads(base64.b64decode(old["pickled"]))]}
    for how, some in scanners.items():
        diff.same(f"{how} scan tokens: row", old["rows"], in_order(row for one in some for row in one.read_all_tuples()))


@contextlib.contextmanager
def following(masters: str, source: str, target: str) -> Iterator[subprocess.Popen[str]]:
    """Run `table copy --follow` within one cluster, and kill it at the end."""
    with subprocess.Popen([sys.executable, "-m", "kudu_storage", "table", "copy", masters, source, masters, "--follow",
                           f"--dst_table={target}"], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def copied_until(client: Any) -> datetime.datetime | None:
    """Return the time that docs/backup.md tells people to monitor."""
    if not client.table_exists("kudu_storage_copies"):
        return None
    times = rows_of(client.table("kudu_storage_copies").scanner().set_projected_column_names(["copied_until"]))
    return max((one for (one,) in times if one is not None), default=None)


def _compare_copy(cluster: Any, client: Any, truth: dict[str, Any], diff: Differences) -> None:
    """The command that was killed continues from its stored state. It would replace all tablets to begin again."""
    old, source = truth["copy"], truth["source"]
    diff.same("the copy: row", old["rows"], in_order(rows_of(client.table(old["name"]).scanner())))
    diff.same("the copy: copied_until", old["copied_until"], copied_until(client).isoformat())
    began = datetime.datetime.now(datetime.UTC)
    with following(cluster.master_addresses, old["source_name"], old["name"]) as process:
        has_caught_up = eventually(lambda: process.poll() is not None or (copied_until(client) or began) > began)
        if process.poll() is not None:
            diff.add(f"table copy --follow ends with {process.returncode}: {' '.join(process.stderr.read().split())}")
            return
    if not has_caught_up:
        diff.add(f"table copy --follow has not caught up in {PATIENCE_S} s")
    # A client keeps a table's list of tablets for a second, and the command may have replaced a range in less.
    with cluster.connect(admin_timeout_ms=PATIENCE_MS) as new_client:
        copy = new_client.table(old["name"])
        diff.same("the copy, continued: column", source["schema"], earlier.schema_facts(copy.schema))
        diff.same("the copy, continued: row", source["rows"], in_order(rows_of(copy.scanner())))
        diff.same("the copy, continued: tablets that it has kept", old["kept_tablets"],
                  sorted(set(old["kept_tablets"]) & earlier.tablets_of(copy).keys()))


def _continue_backups(root: Path, client: Any, truth: dict[str, Any], diff: Differences) -> None:
    old = truth["source"]
    backup = backup_table(client.table(old["name"]), root)
    diff.same("a new backup continues the one of", truth["last_backup"], backup.since and backup.since.isoformat())
    restored = restore_table(client, root, old["name"], new_table_name="restored")
    diff.same("restored from old and new backups: column", old["schema"], earlier.schema_facts(restored.schema))
    diff.same("restored from old and new backups: row", old["rows"], in_order(rows_of(restored.scanner())))


# -- backups -----------------------------------------------------------------------------------------------------------
def definition_of(masters: str, table: Any) -> dict[str, Any]:
    """Return all that a restore must bring back, except the rows and the name."""
    described = command("table", "describe", masters, table.name, "--show_attributes")
    return {"schema": earlier.schema_facts(table.schema), "described": described.replace(table.name, "NAME", 1).splitlines()}


def without_read_defaults(described: list[str]) -> list[str]:
    """A restore writes every cell, so no row of the new table depends on a read default. The write defaults remain."""
    return [re.sub(r"( NOT NULL| NULLABLE)(.*) \S+( \S+,)$", r"\1\2\3", line) for line in described]


def check_backups(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    require_pyarrow()
    with LocalCluster(1, temp_root=folder) as cluster, cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
        masters = cluster.master_addresses
        for number, old in enumerate(truth["backups"]):
            where, name = f"{old['table']} as of {old['time']}", f"restored {number}"
            if old["is_newest"]:
                command("table", "restore", folder / "backups", masters, f"--table={old['table']}", f"--new_table_name={name}")
            else:
                restore_table(client, folder / "backups", old["table"], new_table_name=name,
                              at=datetime.datetime.fromisoformat(old["time"]))
            table = client.table(name)
            diff.same(f"{where}: row", old["rows"], in_order(rows_of(table.scanner())))
            found = definition_of(masters, table)
            diff.same(f"{where}: column", old["schema"], found["schema"])
            diff.same(f"{where}: line of the description", without_read_defaults(old["described"]),
                      without_read_defaults(found["described"]))
            if "extra_configs" in old:
                diff.same(f"{where}: extra configuration", old["extra_configs"],
                          command("table", "get_extra_configs", masters, name).splitlines())


# -- all ---------------------------------------------------------------------------------------------------------------
CHECKS = {"tablets": check_tablets, "cluster": check_killed_cluster, "followed": check_followed_cluster,
          "backups": check_backups}


def check(name: str) -> int | None:
    """Return the number of differences of one archive, or None if it was not checked completely and none was found."""
    diff = Differences(name)
    truth = json.loads((HERE / f"{name}.json").read_text("utf-8"))
    with tempfile.TemporaryDirectory(prefix="stored-") as folder:
        try:
            with tarfile.open(HERE / f"{name}.tar.xz") as archive:
                archive.extraction_filter = getattr(tarfile, "data_filter", None)       # since Python 3.11.4
                archive.extractall(folder)
            CHECKS[truth["kind"]](Path(folder), truth, diff)
        except NotChecked as reason:
            print(f"{name}: NOT CHECKED: {reason}", flush=True)
            return diff.count or None
        except Exception as error:
            diff.add(f"{type(error).__name__}: {error}".replace("\n", " "))
    return diff.count


if __name__ == "__main__":
    earlier.HERE, earlier.check = HERE, check
    sys.exit(earlier.main())
