"""Opens data that version 0.2.0 stored, and compares all of it with what was written then.

    python stored_check.py [NAME ...]       all that lie beside this file, or some: cluster-killed tablet-history ...

For each NAME.tar.xz beside this file: unpack it into a temporary folder, open it or start its servers, compare
everything with NAME.json, write on, end it, open it again, compare again. One line a difference; exit 1 if there is any.
Servers listen on 127.0.0.1 only.

A cluster's ports are in its metadata. Where they stay taken for PORTS_WAIT_S, or the extra `security` is missing for the
secured one, a line says NOT CHECKED, and so does the last one; that alone is no failure.
"""
from __future__ import annotations

import asyncio
import base64
import contextlib
import datetime
import hashlib
import importlib.util
import json
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kudu_storage.client as kudu
from consensus import NotLeader, RaftReplica, StateMachine
from kudu_servers import LocalCluster
from kudu_storage import Log, Tablet
from kudu_storage.rpc import Channel, ConnectionOptions, Credentials, EncryptionPolicy, Proxy

HERE = Path(__file__).resolve().parent
SHOWN = 10                      # differences of one comparison that are printed; where rows are missing, the first one
PORTS_WAIT_S = 120              # another run of this check may have them
PATIENCE_MS = 60_000


class NotChecked(Exception):
    """This machine does not let a folder be checked now."""


# -- values as JSON: the same for who writes the truth and who compares ------------------------------------------------
def plain(value: Any) -> Any:
    """A cell as it is kept in the truth: type and value, long ones by their digest."""
    if value is None or isinstance(value, (bool, int)):
        return value
    if isinstance(value, str):
        data = value.encode("utf-8", "surrogateescape")
        return value if len(data) <= 200 else f"str of {len(data)}: {hashlib.sha256(data).hexdigest()}"
    if isinstance(value, (bytes, bytearray, memoryview)):
        data = bytes(value)
        return "bytes " + data.hex() if len(data) <= 100 else f"bytes of {len(data)}: {hashlib.sha256(data).hexdigest()}"
    if isinstance(value, (datetime.date, datetime.datetime)):
        return f"{type(value).__name__} {value.isoformat()}"
    return f"{type(value).__name__} {value!r}" if isinstance(value, float) else f"{type(value).__name__} {value}"


def plain_rows(rows: Any) -> list[list[Any]]:
    return [[plain(value) for value in row] for row in rows]


def in_order(rows: Any) -> list[list[Any]]:
    """Rows that come in no order, as the truth has them."""
    return sorted(plain_rows(rows), key=json.dumps)


def schema_facts(schema: Any) -> list[list[Any]]:
    return [[c.name, c.type.name, bool(c.nullable), bool(c.is_key), c.precision, c.scale, c.length, bool(c.immutable),
             c.comment] for c in schema.columns]


def entry_fact(entry: Any) -> str:
    data = bytes(entry.payload)
    return f"{entry.term}.{entry.index} @{entry.timestamp} {len(data)} bytes {zlib.crc32(data):08x}"


def command(*arguments: Any) -> str:
    """What `kudu-storage ARGUMENTS` prints. It must end with 0."""
    done = subprocess.run([sys.executable, "-m", "kudu_storage", *map(str, arguments)], capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"kudu-storage {arguments[0]} {arguments[1]} ends with {done.returncode}: "
                           f"{(done.stdout + done.stderr)[-600:]}")
    return done.stdout


class Ledger(StateMachine):
    """Keys and values; each operation is JSON: {"set": [key, value]} or {"add": [key, number]}."""

    def __init__(self) -> None:
        self.values: dict[str, Any] = {}

    def apply(self, op: Any) -> Any:
        what = json.loads(bytes(op.payload))
        if "set" in what:
            key, self.values[key] = what["set"]
            return self.values[key]
        key, number = what["add"]
        if not isinstance(self.values.get(key, 0), int):
            raise ValueError(f"{key} is no number")
        self.values[key] = self.values.get(key, 0) + number
        return self.values[key]

    def snapshot(self) -> bytes:
        return json.dumps(self.values, sort_keys=True).encode()

    def restore(self, data: bytes) -> None:
        self.values = json.loads(bytes(data))


# -- comparing ---------------------------------------------------------------------------------------------------------
class Differences:
    def __init__(self, name: str) -> None:
        self.name = name
        self.count = 0

    def add(self, text: str) -> None:
        self.count += 1
        print(f"{self.name}: {text}", flush=True)

    def same(self, what: str, wanted: Any, found: Any) -> None:
        if wanted == found:
            return
        if not (isinstance(wanted, list) and isinstance(found, list)):
            self.add(f"{what}: {found!r:.300}, it was {wanted!r:.300}")
            return
        shown = 0
        if len(wanted) != len(found):
            self.add(f"{what}: {len(found)}, there were {len(wanted)}")
            shown = SHOWN - 1
        for position, (old, new) in enumerate(zip(wanted, found, strict=False)):
            if old != new:
                shown += 1
                if shown > SHOWN:
                    break
                self.add(f"{what} {position}: {new!r:.300}, it was {old!r:.300}")


# -- logs --------------------------------------------------------------------------------------------------------------
def check_log(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    added = [b"written by a later version", b"", b"x" * 70_000]
    with Log.open(folder / "log") as log:
        diff.same("first index", truth["first_index"], log.first_index)
        diff.same("last operation", truth["last"], str(log.last))
        diff.same("entry", truth["entries"], [entry_fact(e) for e in log.read()])
        diff.same("payloads() of entry", [t.split(" ", 2)[2] for t in truth["entries"]],
                  [f"{len(p)} bytes {zlib.crc32(p):08x}" for p in log.payloads()])
        diff.same("get() of entry", truth["entries"][::50],
                  [entry_fact(log.get(index)) for index in range(log.first_index, log.last.index + 1, 50)])
        if diff.count:
            return
        last = log.last.index
        diff.same("index of what was appended", last + len(added), log.append_many(added).wait(timeout=60).last_index)
    with Log.open(folder / "log", compression="zlib") as log:
        entries = list(log.read())
        diff.same("opened again, entry", truth["entries"], [entry_fact(e) for e in entries[:-len(added)]])
        diff.same("opened again, what was appended", added, [bytes(e.payload) for e in entries[-len(added):]])
        log.truncate_after(last)
        log.append(b"one more").wait(timeout=60)
    with Log.open(folder / "log") as log:
        diff.same("after a truncation, entry", truth["entries"], [entry_fact(e) for e in log.read()][:-1])
        diff.same("after a truncation, the last", b"one more", bytes(log.get(last + 1).payload))


# -- tablets -----------------------------------------------------------------------------------------------------------
def check_tablets(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    places = {"fs_data_dirs": [folder / name for name in truth["data_dirs"]]} if truth["data_dirs"] else {}
    for name, table in truth["tables"].items():
        where = f"table {name}"
        with Tablet.open(folder / "kudu", table_name=name, read_only=True, **places) as view:
            diff.same(f"{where}: read only, row", table["rows"], plain_rows(view.scanner().ordered()))
        with Tablet.open(folder / "kudu", table_name=name, **places) as t:
            _compare_tablet(t, table, where, diff, is_new=True)
            if diff.count:
                return
            rows = t.scanner().ordered().read_all_tuples()
            keys = [c.name for c in t.schema.columns if c.is_key]
            names = t.schema.names
            chosen = rows[::3]
            with t.new_session() as session:        # what was read can be written again, and is the same
                for row in chosen:
                    session.apply(t.new_delete({k: row[names.index(k)] for k in keys}))
                session.flush()
                diff.same(f"{where}: rows after deletes", len(rows) - len(chosen), t.count())
                for at, wanted in table["snapshots"].items():       # also one of a clock that was ahead of this one
                    diff.same(f"{where}: after deletes, at {at}, row", wanted,
                              plain_rows(t.scanner().set_snapshot(int(at)).ordered()))
                for row in chosen:
                    session.apply(t.new_insert(dict(zip(names, row, strict=False))))
                session.flush()
            diff.same(f"{where}: written again, row", table["rows"], plain_rows(t.scanner().ordered()))
            t.flush()
            if not any(c.immutable for c in t.schema.columns):
                t.upsert_arrow(t.scanner().to_arrow())
        with Tablet.open(folder / "kudu", table_name=name, maintenance="manual", **places) as t:
            _compare_tablet(t, table, f"{where}, opened again", diff, is_new=False)
            t.flush()
            t.compact()
            t.log.gc()
        with Tablet.open(folder / "kudu", table_name=name, **places) as t:
            _compare_tablet(t, table, f"{where}, compacted and opened again", diff, is_new=False)
    data_dirs = [f"--fs_data_dirs={','.join(map(str, places['fs_data_dirs']))}"] if places else []
    report = command("fs", "check", f"--fs_wal_dir={folder / 'kudu'}", *data_dirs)
    for what in ("missing", "orphaned"):        # what a flush that was cut short had made is gone
        if f"Total {what} blocks: 0" not in report:
            diff.add(f"fs check finds {what} blocks")


def _compare_tablet(t: Any, table: dict[str, Any], where: str, diff: Differences, *, is_new: bool) -> None:
    diff.same(f"{where}: column", table["schema"], schema_facts(t.schema))
    diff.same(f"{where}: number of rows", len(table["rows"]), t.count())
    diff.same(f"{where}: checksum", table["checksum"], t.checksum())
    diff.same(f"{where}: row", table["rows"], plain_rows(t.scanner().ordered()))
    for position, _ in table["positions"]:
        require_refused(t.scanner(), position, diff)
    rows = t.scanner().ordered().read_all_tuples()
    keys = [position for position, c in enumerate(t.schema.columns) if c.is_key]
    found = t.get_many([[row[p] for p in keys] for row in rows[::7]])
    diff.same(f"{where}: row by key", plain_rows(rows[::7]), [None if r is None else plain_rows([r])[0] for r in found])
    for at, wanted in table["snapshots"].items():
        diff.same(f"{where}: at {at}, row", wanted, plain_rows(t.scanner().set_snapshot(int(at)).ordered()))
    for since, until, wanted in table["changes"]:
        diff.same(f"{where}: changes since {since}, row", wanted, plain_rows(t.scanner().set_diff(since, until)))
    if is_new:
        diff.same(f"{where}: id", table["tablet_id"], t.tablet_id)
        if str(t.log.last) != table["last"] and table["closed"]:
            diff.add(f"{where}: last operation {t.log.last}, it was {table['last']}")


# -- replicas ----------------------------------------------------------------------------------------------------------
def free_addresses(names: list[str]) -> dict[str, str]:
    held = [socket.socket() for _ in names]
    try:
        for one in held:
            one.bind(("127.0.0.1", 0))
        return {name: f"127.0.0.1:{one.getsockname()[1]}" for name, one in zip(names, held, strict=False)}
    finally:
        for one in held:
            one.close()


async def propose(replicas: list[Any], what: dict[str, Any], seconds: float = 60) -> Any:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for replica in replicas:
            try:
                return await replica.propose(json.dumps(what).encode(), timeout=20)
            except NotLeader:
                await asyncio.sleep(0.02)
    raise TimeoutError(f"no leader in {seconds} s")


async def leader_of(replicas: list[Any], seconds: float = 60) -> Any:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for replica in replicas:
            if replica.is_leader:
                return replica
        await asyncio.sleep(0.02)
    raise TimeoutError(f"no leader in {seconds} s")


async def all_level(replicas: list[Any]) -> None:
    """Until all have applied what was acknowledged before this call."""
    while True:
        try:
            return await until_level(replicas, await (await leader_of(replicas)).read_barrier())
        except NotLeader:
            continue


async def until_level(replicas: list[Any], index: int, seconds: float = 60) -> None:
    """Until all have applied the operation with this index."""
    end = time.monotonic() + seconds
    while min(r.status().applied_index for r in replicas) < index:
        if time.monotonic() > end:
            raise TimeoutError(f"applied {[r.status().applied_index for r in replicas]}, wanted {index}")
        await asyncio.sleep(0.02)


async def check_replicas(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    names = list(truth["members"])
    wanted = dict(truth["state"])
    for name, old in truth["members"].items():
        diff.same(f"{name}: trail, line", old["trail"], trail_of(folder / name))
    for turn in ("", "opened again, "):
        peers = free_addresses(names)
        replicas = [RaftReplica(folder / name, me=name, peers=peers, sm=Ledger(), group=truth["group"])
                    for name in names]
        async with contextlib.AsyncExitStack() as open_ones:
            for replica in replicas:
                await open_ones.enter_async_context(replica)
                if not turn:
                    status, old = replica.status(), truth["members"][replica.name]
                    diff.same(f"{replica.name}: last operation", old["last"], str(status.last))
                    diff.same(f"{replica.name}: snapshot up to", old["snapshot_index"], status.snapshot_index)
                    if status.term < old["term"]:
                        diff.add(f"{replica.name}: term {status.term}, it was {old['term']}")
            added = f"{turn}a later version was here"
            diff.same(f"{turn}answer", 1, await propose(replicas, {"add": [added, 1]}))
            wanted[added] = 1
            await all_level(replicas)
            for replica in replicas:
                found = replica.machine.values
                for key in sorted(wanted.keys() | found.keys()):
                    if wanted.get(key) != found.get(key):
                        diff.add(f"{turn}{replica.name}: {key!r} is {found.get(key)!r}, it was {wanted.get(key)!r}")
                diff.same(f"{turn}{replica.name}: members", sorted(names),
                          sorted(p.peer_id for p in replica.status().config.peers))
        if diff.count:
            return
    for name, old in truth["members"].items():
        trail = trail_of(folder / name)
        diff.same(f"{name}: in the end, trail, line", old["trail"], trail[:len(old["trail"])])
        if len(trail) <= len(old["trail"]):
            diff.add(f"{name}: its trail does not go on")


def trail_of(folder: Path) -> list[str]:
    return command("raft", "trail", folder, "--last", 10_000).splitlines()


# -- clusters ----------------------------------------------------------------------------------------------------------
@contextlib.contextmanager
def ports_held(ports: list[int]) -> Iterator[None]:
    """Runs of this check take turns by listening on the port below a cluster's. Raises NotChecked."""
    end = time.monotonic() + PORTS_WAIT_S
    while True:
        with socket.socket() as turn:
            port = min(ports) - 1
            try:
                turn.bind(("127.0.0.1", port))
                turn.listen()
                for port in ports:
                    with socket.create_server(("127.0.0.1", port)):
                        pass
            except OSError as error:
                if time.monotonic() > end:
                    raise NotChecked(f"port {port} of 127.0.0.1 has been taken for {PORTS_WAIT_S} s "
                                     f"({error.strerror}), and a cluster's ports cannot change") from None
            else:
                yield
                return
        time.sleep(0.2)


def cluster_in(folder: Path, truth: dict[str, Any], **more: Any) -> Any:
    secured = {"encryption_policy": kudu.ENCRYPTION_REQUIRED} if truth["secured"] else {}
    return LocalCluster(truth["tservers"], masters=truth["masters"], folder=folder / "cluster", flags=truth["flags"],
                        master_flags=truth["master_flags"], tserver_flags=truth["tserver_flags"],
                        client_options=secured, **more)


def check_cluster(folder: Path, truth: dict[str, Any], diff: Differences) -> None:
    if truth["secured"] and importlib.util.find_spec("cryptography") is None:
        raise NotChecked("it needs the extra `security`")
    with ports_held(list(truth["ports"].values())):
        with cluster_in(folder, truth) as cluster:
            with cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
                _compare_cluster(cluster, client, truth, "", diff)
                if diff.count:
                    return
                _write_on(client, truth, diff)
                _compare_cluster(cluster, client, truth, "written on, ", diff)
            if diff.count:
                return
            cluster.kill(*cluster.servers[::2])         # the others are stopped in order
        with cluster_in(folder, truth) as cluster, cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
            _compare_cluster(cluster, client, truth, "started again, ", diff)
            _compare_replicas(cluster, truth, diff)
            for crash in cluster.crashed():
                diff.add(str(crash).replace("\n", " "))


def rows_of(scanner: Any) -> list[tuple[Any, ...]]:
    """At a snapshot, since a new leader may not have applied its log yet."""
    return scanner.set_timeout_ms(PATIENCE_MS).set_fault_tolerant().read_all_tuples()


def tablets_of(table: Any) -> dict[str, int]:
    """Their ids, and how many rows each has."""
    return {token.tablet().id(): len(rows_of(token.into_kudu_scanner())) for token in table.scan_token_builder().build()}


def _compare_cluster(cluster: Any, client: Any, truth: dict[str, Any], turn: str, diff: Differences) -> None:
    diff.same(f"{turn}servers", truth["uuids"], {server.name: server.uuid for server in cluster.servers})
    diff.same(f"{turn}tables", sorted(truth["tables"]), sorted(client.list_tables()))
    diff.same(f"{turn}soft-deleted tables", sorted(truth["soft_deleted"]), sorted(client.list_soft_deleted_tables()))
    for name, old in truth["tables"].items():
        where, table = f"{turn}table {name}", client.table(name)
        diff.same(f"{where}: id, replicas, owner, comment", [old["id"], old["replicas"], old["owner"], old["comment"]],
                  [table.id, table.num_replicas, table.owner, table.comment])
        diff.same(f"{where}: column", old["schema"], schema_facts(table.schema))
        diff.same(f"{where}: row", old["rows"], in_order(rows_of(table.scanner())))
        if old["tablets"] is not None:
            diff.same(f"{where}: rows by tablet", old["tablets"], tablets_of(table))
        for at, wanted in old["snapshots"].items():
            scanner = table.scanner().set_snapshot(datetime.datetime.fromisoformat(at))
            diff.same(f"{where}: at {at}, row", wanted, in_order(rows_of(scanner)))
    if truth["secured"]:
        asyncio.run(_compare_keys(cluster, truth["secured"], turn, diff))


async def _compare_keys(cluster: Any, old: dict[str, str], turn: str, diff: Differences) -> None:
    """Each server shows a certificate of the old authority, and takes a token that an old key has signed."""
    credentials = Credentials(authn_token=base64.b64decode(old["token"]), trusted_certificates=[old["authority"]])
    options = ConnectionOptions(credentials=credentials, require_authentication=True,
                                encryption_policy=EncryptionPolicy.REQUIRED)
    for server in cluster.servers:
        host, port = server.address.split(":")
        end = time.monotonic() + 30
        while True:
            channel = Channel(host, int(port), options)
            try:
                await Proxy(channel, "kudu.master.MasterService" if server in cluster.masters
                            else "kudu.tserver.TabletServerService").call("Ping")
                break
            except Exception as error:          # a server that has just started gets the keys with a heartbeat
                if time.monotonic() > end:
                    diff.add(f"{turn}{server.name}, with the old token and authority: {type(error).__name__}: {error}")
                    break
                await asyncio.sleep(0.2)
            finally:
                await channel.close()


def _write_on(client: Any, truth: dict[str, Any], diff: Differences) -> None:
    """Changes the truth as it changes the cluster."""
    session = client.new_session(timeout_ms=PATIENCE_MS)
    for name, old in list(truth["soft_deleted"].items()):
        client.recall_table(old["id"])
        truth["tables"][name] = truth["soft_deleted"].pop(name)
    for name, old in truth["tables"].items():
        table = client.table(name)
        names, keys = table.schema.names, table.schema.primary_keys()
        chosen = [dict(zip(names, row, strict=False)) for row in rows_of(table.scanner())[::3]]
        if "auto_incrementing_id" not in names:         # each is found in the tablet that it was put into
            for row in chosen:
                session.apply(table.new_delete({key: row[key] for key in keys}))
            session.flush()
            diff.same(f"table {name}: rows after deletes", len(old["rows"]) - len(chosen), len(rows_of(table.scanner())))
            for row in chosen:
                session.apply(table.new_insert(row))
        for given, becomes in old["to_insert"]:         # defaults, and the numbers that come next
            session.apply(table.new_insert(given))
            session.flush()
            old["rows"], old["tablets"] = sorted([*old["rows"], becomes], key=json.dumps), None
        session.flush()
        for given in old["to_refuse"]:                  # of ranges that are not there
            session.apply(table.new_insert(given))
            try:
                session.flush()
                diff.add(f"table {name}: takes {given}, for which it has no range")
            except kudu.KuduBadStatus:
                session.get_pending_errors()
        if old["to_add"]:                               # a dropped column's name is free, and its values stay away
            alterer = client.new_table_alterer(table)
            alterer.add_column(old["to_add"], kudu.double, nullable=True)
            alterer.alter()
            old["schema"].append([old["to_add"], "DOUBLE", True, False, *old["schema"][0][4:7], False, ""])
            old["rows"] = sorted(([*row, None] for row in old["rows"]), key=json.dumps)
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int32, nullable=False).primary_key()
    replicas = min(truth["tservers"], 3)
    client.create_table("of a later version", builder.build(), kudu.Partitioning().add_hash_partitions("id", 2),
                        n_replicas=replicas, owner="later", comment="new")
    table = client.table("of a later version")
    for number in range(20):
        session.apply(table.new_insert((number,)))
    session.flush()
    truth["tables"][table.name] = {
        "id": table.id, "replicas": replicas, "owner": "later", "comment": "new", "schema": schema_facts(table.schema),
        "rows": in_order((number,) for number in range(20)), "tablets": None, "snapshots": {}}


def _compare_replicas(cluster: Any, truth: dict[str, Any], diff: Differences) -> None:
    """All of them come to be sound and to have the same rows, also those that were behind."""
    secured = ["--encryption_policy=required"] if truth["secured"] else []
    end = time.monotonic() + 60
    while True:
        try:
            command("cluster", "ksck", cluster.master_addresses, "--checksum_scan", *secured)
            return
        except RuntimeError as error:
            if time.monotonic() > end:
                diff.add(" ".join(str(error).split()))
                return
            time.sleep(0.5)


# -- all ---------------------------------------------------------------------------------------------------------------
def check(name: str) -> int | None:
    """The number of differences of one stored folder; None: it was not checked."""
    diff = Differences(name)
    truth = json.loads((HERE / f"{name}.json").read_text("utf-8"))
    folder = Path(tempfile.mkdtemp(prefix="stored-"))
    try:
        with tarfile.open(HERE / f"{name}.tar.xz") as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)       # since Python 3.11.4
            archive.extractall(folder)
        if truth["kind"] == "replicas":
            asyncio.run(check_replicas(folder, truth, diff))
        else:
            {"log": check_log, "tablets": check_tablets, "cluster": check_cluster}[truth["kind"]](folder, truth, diff)
    except NotChecked as reason:
        print(f"{name}: NOT CHECKED: {reason}", flush=True)
        return None
    except Exception as error:
        diff.add(f"{type(error).__name__}: {error}".replace("\n", " "))
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return diff.count


def require_refused(scanner: Any, position: str, diff: Differences) -> None:
    """A position of a release before 0.8.0 is not signed, so it may have been edited."""
    try:
        scanner.resume(position)
    except Exception as error:
        diff.same("the refusal of a stored scan position", True, "release before 0.8.0" in str(error))
    else:
        diff.add("a scan position without a signature is accepted")


def main() -> int:
    names = sys.argv[1:] or sorted(path.name.removesuffix(".tar.xz") for path in HERE.glob("*.tar.xz"))
    counts = {name: check(name) for name in names}
    bad = [name for name, count in counts.items() if count]
    left = [name for name, count in counts.items() if count is None]
    told = [f"{len(some)} {word}: {' '.join(some)}" for some, word in ((bad, "differ"), (left, "NOT CHECKED")) if some]
    print(f"{len(names)} stored folders: {'; '.join(told) or 'all hold'}")
    return 1 if bad or not names else 0


if __name__ == "__main__":
    sys.exit(main())
