"""Opens data that version 0.4.0 stored, and compares all of it with what was written then.

    python stored_check.py [NAME ...]       all archives beside this file, or some of them: log-encrypted ...

For each NAME.tar.xz beside this file, the check unpacks it into a temporary directory, opens it or starts its servers,
compares everything with NAME.json, writes to it, and compares again. It prints a line for each difference, and exits
with 1 if there is any. Servers listen on 127.0.0.1 only. The comparisons of logs, tablets,
tables, change streams and copies are those of the checks for 0.2.0 and 0.3.0.

All keys here are test keys. They are public, and protect nothing.

A cluster's ports are in its metadata. If they stay taken for two minutes, or the extra `arrow` or `security` is missing,
a line says NOT CHECKED, and so does the last one; that alone is no failure.
"""
from __future__ import annotations

import asyncio
import base64
import concurrent.futures
import contextlib
import datetime
import decimal
import functools
import http.server
import importlib.util
import json
import multiprocessing
import operator
import os
import pickle
import shutil
import ssl
import stat
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import consensus
import kudu_storage.client as kudu
from kudu_storage import Log, Tablet
from kudu_storage.backup import backup_checkpoint, backup_table, backup_tables, restore_table
from kudu_storage.errors import KuduStorageError
from kudu_storage.rpc import Channel, ConnectionOptions, EncryptionPolicy, Method, Proxy

HERE = Path(__file__).resolve().parent
PREVIOUS = HERE.parent.parent / "0.3.0" / "stored"
ZONE_ROWS = 1024


def load(path: Path) -> Any:
    """Run a Python file as a module. Unlike an import, this writes no bytecode into its directory."""
    module = type(sys)(f"earlier_{path.stem}")
    module.__file__ = str(path)
    exec(compile(path.read_bytes(), str(path), "exec"), vars(module))
    return module


previous = load(PREVIOUS / "stored_check.py")       # the check for 0.3.0
earlier = previous.earlier                          # the check for 0.2.0
Differences, NotChecked, PATIENCE_MS, PATIENCE_S = earlier.Differences, earlier.NotChecked, earlier.PATIENCE_MS, previous.PATIENCE_S
command, in_order, rows_of = earlier.command, earlier.in_order, earlier.rows_of


def require_error(name: str, call: Callable[[], Any], what: str, diff: Differences) -> None:
    """The call raises an error of the class with this name, or of a subclass."""
    try:
        call()
    except KuduStorageError as error:
        if name not in (kind.__name__ for kind in type(error).__mro__):
            diff.add(f"{what} raises {type(error).__name__}, it raised {name}: {error}".replace("\n", " "))
    else:
        diff.add(f"{what} succeeds, it raised {name}")


def copy_of(directory: Path, purpose: str) -> Path:
    """Return a copy beside the directory, for a comparison that changes it."""
    return shutil.copytree(directory, directory.with_name(f"{directory.name} {purpose}"))


# -- test keys ---------------------------------------------------------------------------------------------------------
def key_of(name: str | None) -> bytes | None:
    return name and f"TEST KEY, NOT SECRET: {name}".ljust(32).encode()


def key_file(folder: Path, name: str) -> Path:
    """Write a key file. None is in an archive, because a key file must not be world-readable."""
    path = folder / f"{name}.test-key"
    path.touch(0o600)
    path.write_text(key_of(name).hex() + "\n")
    return path


def rotate_key(folder: Path, *place: Any) -> str:
    """Replace the test key `old` of a directory by the test key `new`."""
    return command("fs", "rotate_key", *place, f"--encryption_key_file={key_file(folder, 'old')}",
                   f"--new_encryption_key_file={key_file(folder, 'new')}")


def require_key(open_with: Callable[[bytes | None], Any], old: dict[str, Any], where: str, diff: Differences) -> None:
    """An encrypted directory opens neither without a key, nor with the one that it had before a rotation."""
    if old["key"]:
        require_error("MissingKey", lambda: open_with(None), f"{where}: opening without a key", diff)
    if old["key"] == "new":
        require_error("WrongKey", lambda: open_with(key_of("old")), f"{where}: opening with the former key", diff)


def with_key(folder: Path, name: str | None) -> Any:
    """Within a `with` block, let the comparisons of 0.2.0 pass this key."""
    flags = [f"--encryption_key_file={key_file(folder, name)}"] if name else []
    return mock.patch.multiple(earlier, command=lambda *arguments: command(*arguments, *flags),
                               Log=SimpleNamespace(open=functools.partial(Log.open, key=key_of(name))),
                               Tablet=SimpleNamespace(open=functools.partial(Tablet.open, key=key_of(name))))


class Kms(http.server.BaseHTTPRequestHandler):
    """Stands in for a Hadoop KMS. It knows one server key, and returns it only for exactly what it has generated."""

    NAME, VERSION = "test_key", "test_key@7"
    KEY, MATERIAL, IV = (base64.urlsafe_b64encode(text).decode().rstrip("=")
                         for text in (b"TEST SERVER KEY.", b"ITS WRAPPED FORM", b"AND ITS TEST IV."))

    def do_GET(self) -> None:
        self._respond(self.path.startswith(f"/kms/v1/key/{self.NAME}/_eek?eek_op=generate"),
                      [{"versionName": self.VERSION, "iv": self.IV, "encryptedKeyVersion": {"material": self.MATERIAL}}])

    def do_POST(self) -> None:
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self._respond(self.path == f"/kms/v1/keyversion/{self.VERSION}/_eek?eek_op=decrypt"
                      and (asked["iv"].rstrip("="), asked["material"].rstrip("=")) == (self.IV, self.MATERIAL),
                      {"material": self.KEY})

    def _respond(self, is_known: bool, body: Any) -> None:
        self.send_response(200 if is_known else 404)
        self.end_headers()
        self.wfile.write(json.dumps(body if is_known else {}).encode())

    def log_message(self, *_: Any) -> None:
        pass


@contextlib.contextmanager
def kms_flags() -> Iterator[dict[str, str]]:
    """Run the KMS on a free port of 127.0.0.1, and return the flags of a server that uses it."""
    with http.server.HTTPServer(("127.0.0.1", 0), Kms) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield {"encryption_key_provider": "ranger-kms", "encryption_cluster_key_name": Kms.NAME,
                   "ranger_kms_url": f"http://127.0.0.1:{server.server_port}/kms"}
        finally:
            server.shutdown()
            thread.join()


# -- logs --------------------------------------------------------------------------------------------------------------
GUEST = """
import sys
from kudu_storage import Log
with Log.open(sys.argv[1], shared=True) as log:
    log.append(b"from a guest").wait(timeout=60)
"""


def check_logs(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    for name, old in truth["logs"].items():
        path, one = folder / name / "log", Differences(f"{diff.name}: log {name!r}")
        if old.get("is_being_rotated"):
            for key in "old", "new":
                require_error("MissingKey", functools.partial(Log.open, path, key=key_of(key)),
                              f"opening with the {key} key before the rotation is finished", one)
            rotate_key(folder, path)
        require_key(lambda key: Log.open(path, key=key).close(), old, "encrypted", one)
        _compare_consumers(copy_of(path, "consumed"), old, one)
        if old.get("was_shared"):
            _share_again(copy_of(path, "shared"), old, one)
        with with_key(folder, old["key"]):
            earlier.check_log(path.parent, old, one)
        diff.count += one.count


def _compare_consumers(path: Path, old: dict[str, Any], diff: Differences) -> None:
    """Log GC keeps the entries of each consumer, which then gets exactly those that it had not committed."""
    def positions(log: Any) -> dict[str, list[int]]:
        return {name: [lag.position, lag.lag] for name, lag in log.consumers().items()}

    with Log.open(path, read_only=True, key=key_of(old["key"])) as view:
        diff.same("read only, consumers", old["consumers"], positions(view))
    with Log.open(path, key=key_of(old["key"])) as log:
        diff.same("consumers", old["consumers"], positions(log))
        log.gc()
        for name, (position, _) in old["consumers"].items():
            with log.consumer(name, timeout=0) as consumer:
                diff.same(f"consumer {name}: entry", old["entries"][position - old["first_index"]:],
                          [earlier.entry_fact(entry) for entry in consumer])
                consumer.commit()
        last_index = log.append(b"not consumed").wait(timeout=PATIENCE_S).last_index
    with Log.open(path, key=key_of(old["key"])) as log:
        diff.same("opened again, consumers", {name: [last_index, 1] for name in old["consumers"]}, positions(log))


def _share_again(path: Path, old: dict[str, Any], diff: Differences) -> None:
    """The killed owner has also left its socket, which an archive cannot hold."""
    os.mknod(path / ".kudu-storage.socket", stat.S_IFSOCK | 0o600)
    with Log.open(path, shared=True) as log:
        subprocess.run([sys.executable, "-c", GUEST, path], check=True, timeout=PATIENCE_S)
        *entries, added = log.read()
        diff.same("shared again, entry", old["entries"], [earlier.entry_fact(entry) for entry in entries])
        diff.same("shared again, what a guest appended", b"from a guest", bytes(added.payload))


# -- embedded tablets --------------------------------------------------------------------------------------------------
def check_tablets(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    data_dirs = [folder / name for name in truth["data_dirs"]]
    require_key(lambda key: Tablet.open(folder / "kudu", fs_data_dirs=data_dirs, key=key).close(), truth, "encrypted", diff)
    for name, old in truth["tables"].items():
        if "version_column" in old:
            with Tablet.open(copy_of(folder / "kudu", name), table_name=name, maintenance="manual") as tablet:
                _compare_history(tablet, old, f"table {name}", diff)
                diff.same(f"table {name}: version column", old["version_column"], tablet.version_column)
                if old["version_column"]:
                    compare_versions(tablet, tablet.new_session(), old, f"table {name}", diff)
    if not diff.count:
        with with_key(folder, truth["key"]):
            earlier.check_tablets(folder, truth, diff)


def _compare_history(tablet: Any, old: dict[str, Any], where: str, diff: Differences) -> None:
    compare_checkpoints(tablet, old, where, diff)
    for at, error in old.get("refused_snapshots", {}).items():
        require_error(error, lambda: tablet.scanner().set_snapshot(int(at)).read_all_tuples(),
                      f"{where}: a scan of collected history", diff)
    for position, _ in old.get("descending", ()):
        earlier.require_refused(tablet.scanner().ordered(descending=True), position, diff)


def compare_checkpoints(table: Any, old: dict[str, Any], where: str, diff: Differences) -> None:
    """Checkpoints continue, except those whose changes the table has lost or collected."""
    previous.compare_checkpoints(table, old, where, diff)
    for name, (checkpoint, error) in old.get("refused_checkpoints", {}).items():
        require_error(error, functools.partial(previous.Consumer().catch_up, table, checkpoint),
                      f"{where}: the checkpoint {name!r}", diff)


def compare_versions(table: Any, session: Any, old: dict[str, Any], where: str, diff: Differences) -> None:
    """An upsert changes a row only if its version is greater. The rows are afterwards as they were."""
    def upsert(row: tuple[Any, ...], step: int) -> None:
        cells = dict(zip(table.schema.names, row, strict=False))
        session.apply(table.new_upsert({**cells, "name": "changed", column: cells[column] + step}))

    column, rows = old["version_column"], rows_of_any(table)
    for number, row in enumerate(rows):
        upsert(row, -(number % 2))
    session.flush()
    diff.same(f"{where}: after late upserts, row", in_order(rows), in_order(rows_of_any(table)))
    upsert(rows[0], 1)
    session.flush()
    diff.same(f"{where}: after a newer upsert, name", "changed", table.get(rows[0][0])["name"])
    session.apply(table.new_update(rows[0]))
    session.flush()


def rows_of_any(table: Any) -> list[tuple[Any, ...]]:
    return table.scanner().read_all_tuples() if isinstance(table, Tablet) else rows_of(table.scanner())


# -- zone maps: the rows follow from a formula, so that NAME.json need not list them --------------------------------------
ZONED_COLUMNS = ["id", "flag", "i8", "i16", "i32", "i64", "f", "d", "at", "day", "d9", "d18", "d38", "text", "long_text", "short_text", "data"]
COMPARISONS = {"==": operator.eq, "<": operator.lt, ">=": operator.ge}


def zoned_row(id_: int, like: int | None = None) -> tuple[Any, ...]:
    """Return a row with the values of row `like`, by default its own. Each zone has another range of values.

    Zone 1 has NaNs and NULLs among negative numbers, zone 2 only NULLs, and zone 3 both kinds of zero.
    """
    zone, place = divmod(id_ if like is None else like, ZONE_ROWS)
    if zone == 2 or (zone == 1 and place % 100 == 7):
        return (id_, *[None] * (len(ZONED_COLUMNS) - 1))
    n = (60, -40, 0, 0, -120, 100, 20)[zone] + place // 64
    real = float("nan") if zone == 1 and place % 100 == 9 else -0.0 if n == 0 and place % 2 else n / 4
    return (id_, zone in (0, 5) or (zone == 3 and place == 500), n, n * 250, n << 24, n << 56, real, real * 1e300,
            datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC) + datetime.timedelta(n, 0, n),
            datetime.date(1970, 1, 1) + datetime.timedelta(n * 1000), decimal.Decimal(n * 10**6).scaleb(-2),
            decimal.Decimal(n * 10**15), decimal.Decimal(f"{n * 10**25}.0000000001"), f"{'aé日'[zone % 3]} {n + 200}",
            f"{zone % 2}{'x' * 70} {n + 200}", "" if n == 0 else f"{n + 200}", bytes([n % 256, 0, 255]))


def zoned_rows(truth: dict[str, Any]) -> list[tuple[Any, ...]]:
    changed = dict(truth["changed"])
    return [zoned_row(id_, changed.get(id_)) for id_ in range(truth["count"]) if id_ not in truth["deleted"]]


def check_zone_maps(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    rows = zoned_rows(truth)
    with Tablet.open(folder / "kudu", maintenance="manual") as tablet:
        compare_predicates(tablet, rows, "", diff)
        if diff.count:
            return
        with tablet.new_session() as session:       # into zones whose bounds exclude the new values
            for id_, like in truth["to_change"]:
                session.apply(tablet.new_update(zoned_row(id_, like)))
        tablet.flush()
    with Tablet.open(folder / "kudu", maintenance="manual") as tablet:
        tablet.compact()
        compare_predicates(tablet, zoned_rows({**truth, "changed": truth["changed"] + truth["to_change"]}),
                           "written to and compacted, ", diff)


def compare_predicates(tablet: Any, rows: list[tuple[Any, ...]], turn: str, diff: Differences) -> None:
    """Each column is compared with the least and the greatest value of each zone. A wrong bound would hide rows."""
    def compare(what: str, predicate: Any, holds: Callable[[Any], bool]) -> None:
        wanted = sorted(id_ for value, ids in by_value.items() if holds(value) for id_ in ids)
        found = sorted(id_ for (id_,) in tablet.scanner().set_projected_column_names(["id"]).add_predicate(predicate))
        if wanted != found:
            wrong.append(f"{what} selects {len(found)} rows, it selected {len(wanted)}")

    diff.same(f"{turn}row", earlier.plain_rows(rows), earlier.plain_rows(tablet.scanner().ordered()))
    for place, name in enumerate(ZONED_COLUMNS[1:], 1):
        column, wrong, by_value = tablet[name], [], {}
        for row in rows:
            by_value.setdefault(row[place], []).append(row[0])
        compare("is_null()", column.is_null(), lambda value: value is None)
        compare("is_not_null()", column.is_not_null(), lambda value: value is not None)
        by_value = {value: ids for value, ids in by_value.items() if value is not None and value == value}
        bounds = {zoned_row(0, zone * ZONE_ROWS + end)[place] for zone in range(7) for end in (0, ZONE_ROWS - 1)} - {None}
        for bound in sorted(bounds):
            for sign, holds in COMPARISONS.items():
                compare(f"{sign} {bound!r:.90}", holds(column, bound), lambda value: holds(value, bound))
        compare("in_list()", column.in_list(list(bounds)), bounds.__contains__)
        if wrong:
            diff.add(f"{turn}column {name}: {wrong[0]}; {len(wrong)} predicates differ")


# -- replicas ----------------------------------------------------------------------------------------------------------
class LedgerOnDisk(consensus.DiskStateMachine):
    """The ledger of 0.2.0's check in a file. Its snapshots have a subdirectory and an empty file."""

    def __init__(self, path: Path) -> None:
        self.path, self.calls = path, []

    @property
    def values(self) -> dict[str, Any]:
        return self._read()["values"]

    def _read(self) -> dict[str, Any]:
        return json.loads(self.path.read_text()) if self.path.exists() else {"values": {}, "index": 0, "results": {}}

    def apply(self, op: Any) -> Any:
        self.calls.append(op.index)
        state, ledger = self._read(), earlier.Ledger()
        ledger.values = state["values"]
        result = state["results"][str(op.index)] = ledger.apply(op)
        self.path.write_text(json.dumps({**state, "index": op.index}))
        return result

    def earlier_result(self, op: Any) -> Any:
        return self._read()["results"][str(op.index)]

    def applied_index(self) -> int:
        return self._read()["index"]

    def pin_view(self) -> str:
        return json.dumps(self._read())

    def save(self, directory: str, view: str) -> None:
        Path(directory, "parts").mkdir()
        Path(directory, "parts", "état.json").write_text(view)
        Path(directory, "empty").touch()

    def load(self, directory: str) -> None:
        self.calls.append("load")
        self.path.write_text(Path(directory, "empty").read_text() + Path(directory, "parts", "état.json").read_text())


def replica_in(directory: Path, old: dict[str, Any], peers: dict[str, str], key: bytes | None, **more: Any) -> Any:
    """Return the only member of a group."""
    machine = LedgerOnDisk(directory / "state.json") if old["is_on_disk"] else earlier.Ledger()
    return consensus.RaftReplica(directory / "raft", me="a", peers=peers, sm=machine, group="ledger", key=key, **more)


async def send(replica: Any, address: str, request: bytes) -> str:
    """Send a request as a client of 0.4.0 does, and return the outcome. It follows a log index of eight bytes."""
    host, port = address.split(":")
    channel = Channel(host, int(port))
    try:
        method = Method(f"kudu_storage.ReplicaService.{replica.tablet_id}", "Propose")
        return bytes((await channel.call(method, request, timeout_s=PATIENCE_S)).message)[8:].decode()
    finally:
        await channel.close()


def check_replicas(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    async def start(directory: Path, old: dict[str, Any], key: bytes | None) -> None:
        async with replica_in(directory, old, earlier.free_addresses(["a"]), key):
            pass

    for name, old in truth["groups"].items():
        require_key(lambda key: asyncio.run(start(folder / name, old, key)), old, name, diff)
        asyncio.run(_check_group(folder / name, old, name, diff))


async def _check_group(directory: Path, old: dict[str, Any], name: str, diff: Differences) -> None:
    """The log has retries of requests that only the snapshot remembers. None is applied again, nor is a new retry."""
    wanted = dict(old["state"])
    for where in name, f"{name}, started again from a new snapshot":
        peers = earlier.free_addresses(["a"])
        async with replica_in(directory, old, peers, key_of(old["key"])) as replica:
            await replica.ready(PATIENCE_S)
            await replica.read_barrier(PATIENCE_S)
            diff.same(f"{where}: state", wanted, replica.machine.values)
            if where == name:
                diff.same(f"{where}: snapshot up to", old["snapshot_index"], replica.status().snapshot_index)
                diff.same(f"{where}: call of load() or apply()", old["calls"], getattr(replica.machine, "calls", None))
            for what, (request, outcome) in old["requests"].items():
                diff.same(f"{where}: outcome of {what}", outcome, await send(replica, peers["a"], bytes.fromhex(request)))
            async with consensus.connect(peers, group="ledger") as client:
                wanted[where] = 1
                diff.same(f"{where}: result", 1, await client.apropose(json.dumps({"add": [where, 1]}).encode(), PATIENCE_S))
            diff.same(f"{where}: after retries, state", wanted, replica.machine.values)
            await replica.snapshot()


# -- an encrypted cluster ----------------------------------------------------------------------------------------------
@contextlib.contextmanager
def encrypted_cluster(folder: Path, truth: dict[str, Any], key: str = "new", **more: Any) -> Iterator[Any]:
    """The master's key is in a KMS, and the tablet server's in a file."""
    with kms_flags() as kms, earlier.cluster_in(folder, {
            **truth, "master_flags": {**truth["master_flags"], **kms},
            "tserver_flags": {**truth["tserver_flags"], "encryption_key_file": key_file(folder, key)}}, **more) as cluster:
        yield cluster


async def master_response(master: Any) -> Any:
    host, port = master.address.split(":")
    channel = Channel(host, int(port), ConnectionOptions(user="ada", encryption_policy=EncryptionPolicy.REQUIRED))
    try:
        return (await Proxy(channel, "kudu.master.MasterService").call("ConnectToMaster")).message
    finally:
        await channel.close()


def authorities_of(cluster: Any) -> list[str]:
    return sorted(map(ssl.DER_cert_to_PEM_cert, asyncio.run(master_response(cluster.masters[0])).ca_cert_der))


def extra_configs_of(cluster: Any, name: str) -> list[str]:
    return command("table", "get_extra_configs", cluster.master_addresses, name).splitlines()


def check_encrypted_cluster(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    if importlib.util.find_spec("cryptography") is None:
        raise NotChecked("it needs the extra `security`")
    with earlier.ports_held(list(truth["ports"].values())):
        with encrypted_cluster(folder, truth) as cluster, cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
            earlier._compare_cluster(cluster, client, truth, "", diff)      # also with the CA from before the rotation
            diff.same("certificate of a CA", truth["authorities"], authorities_of(cluster))
            compare_versions(client.table("versions"), client.new_session(timeout_ms=PATIENCE_MS),
                             truth["tables"]["versions"], "table versions", diff)
            if diff.count:
                return
            command("cluster", "rotate_ca", cluster.master_addresses, "--finish")
            earlier._write_on(client, truth, diff)
            _compare_range_policy(cluster, client, truth["tables"]["events"], diff)
            cluster.kill(*cluster.servers)
        if diff.count:
            return
        with encrypted_cluster(folder, truth) as cluster, cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
            earlier._compare_cluster(cluster, client, truth, "written to and started again, ", diff)
            for crash in cluster.crashed():
                diff.add(str(crash).replace("\n", " "))


def _compare_range_policy(cluster: Any, client: Any, old: dict[str, Any], diff: Differences) -> None:
    """The master's first pass, after ten seconds, adds today's range. It drops none: the retention clock is in 2020."""
    def has_range() -> bool:
        session = client.new_session("sync", timeout_ms=PATIENCE_MS)
        with contextlib.suppress(kudu.KuduBadStatus):
            session.apply(client.table("events").new_upsert(row))
            return True
        return False

    row, configs = (datetime.datetime.now(datetime.UTC), 0), extra_configs_of(cluster, "events")
    diff.same("table events: extra configuration", old["extra_configs"], configs)
    if configs == old["extra_configs"] and not previous.eventually(has_range):
        diff.add("table events: it gets no range for today")
    old["rows"] = sorted([*old["rows"], *in_order([row])], key=json.dumps)


# -- a cluster that was restored, and that others follow and back up ---------------------------------------------------
def check_followed_cluster(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    previous.require_pyarrow()
    old, root = truth["source"], folder / "backups"
    command("table", "backups", "verify", root)
    listed = json.loads(command("table", "backups", "list", root, "--format=json"))
    diff.same("listed backup", truth["listed"], [{key: one.get(key) for key in truth["listed"][0]} for one in listed])
    with earlier.ports_held(list(truth["ports"].values())), earlier.cluster_in(folder, truth) as cluster, \
            cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
        unpickled = pickle.loads(base64.b64decode(truth["pickled_table"]))
        diff.same("the pickled table: row", old["rows"], in_order(rows_of(unpickled.scanner())))
        for name, table in truth["tables"].items():
            diff.same(f"table {name}: row", table["rows"], in_order(rows_of(client.table(name).scanner())))
            compare_checkpoints(client.table(name), table, f"table {name}", diff)
        previous._compare_copy(cluster, client, truth, diff)
        _compare_sets(cluster, client, root, truth, diff)
        require_error("HistoryDiverged", lambda: backup_table(client.table("restored"), root),
                      "table restored: continuing a backup that has its lost writes", diff)


def _compare_sets(cluster: Any, client: Any, root: Path, truth: dict[str, Any], diff: Differences) -> None:
    """Each set is restored as of its one time. A stream starts from the last, and a new set continues it."""
    for number, one in enumerate(truth["sets"]):
        at = datetime.datetime.fromisoformat(one["time"])
        for name, old in one["tables"].items():
            where, new_name = f"{name} as of {one['time']}", f"{name} {number}"
            table = restore_table(client, root, name, new_table_name=new_name, at=at)
            diff.same(f"{where}: row", old["rows"], in_order(rows_of(table.scanner())))
            if old.get("version_column"):
                compare_versions(table, client.new_session(timeout_ms=PATIENCE_MS), old, where, diff)
            if "restored_configs" in old:
                diff.same(f"{where}: extra configuration", old["restored_configs"], extra_configs_of(cluster, new_name))
    source = client.table("orders")
    consumer = previous.Consumer(one["tables"]["orders"]["columns"], one["tables"]["orders"]["rows"])
    consumer.catch_up(source, backup_checkpoint(root, "orders", at=at))
    diff.same("a stream that starts from a backup: row", truth["source"]["rows"], consumer.rows)
    if consumer.has_begun_again:
        diff.add("a stream that starts from a backup begins with a new snapshot")
    for name, backup in zip(one["tables"], backup_tables(map(client.table, one["tables"]), root), strict=False):
        diff.same(f"a new backup of {name} continues the one of", at, backup.since)
        table = restore_table(client, root, name, new_table_name=f"{name} now")
        diff.same(f"{name}, restored from old and new backups: row", truth["tables"][name]["rows"],
                  in_order(rows_of(table.scanner())))


# -- all ---------------------------------------------------------------------------------------------------------------
previous.HERE = HERE
previous.CHECKS = {"logs": check_logs, "tablets": check_tablets, "zone maps": check_zone_maps, "replicas": check_replicas,
                   "encrypted": check_encrypted_cluster, "followed": check_followed_cluster}


def check(name: str) -> int | None:
    """Return the number of differences of one archive, or None if it was not checked completely and none was found."""
    return previous.check(name)


def main() -> int:
    """Check two archives at a time, because the encrypted cluster mostly waits."""
    names = sys.argv[1:] or sorted(path.name.removesuffix(".tar.xz") for path in HERE.glob("*.tar.xz"))
    with concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context("fork")) as pool:
        earlier.HERE, earlier.check = HERE, dict(zip(names, pool.map(check, names), strict=False)).get
    return earlier.main()


if __name__ == "__main__":
    sys.exit(main())
