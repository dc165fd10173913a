# ruff: noqa: E501
"""Makes the archives that stored_check.py opens. It was run once, with version 0.4.0, which they stand for.

    python make.py [NAME ...]       writes NAME.tar.xz and NAME.json beside this file

It needs a C compiler, GNU tar, and the extras `arrow`, `pages` and `security`. It uses the code that made the archives of
0.2.0 and 0.3.0, and follows their rules: this program counts the rows of the truth itself, all is made under a clock in
2020, and a table whose past is read later keeps its history for 63 years. All keys are test keys, and protect nothing.
"""
from __future__ import annotations

import asyncio
import base64
import contextlib
import datetime
import json
import multiprocessing
import os
import pickle
import shutil
import signal
import ssl
import struct
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import stored_check as check
from stored_check import PATIENCE_MS, ZONE_ROWS, command, in_order, key_of, rows_of, zoned_row

import consensus
import kudu_storage.client as kudu
from kudu_storage import Log, Tablet
from kudu_storage.backup import backup_table, backup_tables, restore_table
from kudu_storage.errors import KuduStorageError
from kudu_storage.protos import pb
from kudu_storage.rpc import Channel, Proxy

sys.modules["stored_check"] = check.previous    # the earlier make.py imports the check beside it by this name
previous = check.load(check.PREVIOUS / "make.py")
sys.modules["stored_check"] = check
earlier, Consumer = previous.earlier, check.previous.Consumer
small_rows, until, die, LONG_S = earlier.small_rows, earlier.until, earlier.die, earlier.LONG_S


def killed(function: Callable[..., Any], *arguments: Any) -> None:
    """Run a function that ends by killing its process."""
    process = multiprocessing.get_context("fork").Process(target=function, args=arguments)
    process.start()
    process.join()
    assert process.exitcode == -signal.SIGKILL, process.exitcode


def without_key_files(folder: Path, truth: dict[str, Any]) -> dict[str, Any]:
    for path in folder.glob("*.test-key"):
        path.unlink()
    return truth


def error_of(call: Callable[[], Any]) -> str:
    try:
        call()
    except KuduStorageError as error:
        return type(error).__name__
    raise AssertionError("the call succeeds")


# -- logs --------------------------------------------------------------------------------------------------------------
def payloads(seed: int, count: int) -> list[bytes]:
    """None is long, because an encrypted file does not compress."""
    return [payload * 2 if len(payload) < 200 else payload[:400] for payload in earlier.payloads(seed, count)]


def consume(log: Any, name: str, count: int, commits: int = 1) -> None:
    """Read entries, commit some times, and then read one more. A position file has two records, which take turns."""
    with log.consumer(name, timeout=0) as consumer:
        for number in range(1, count + 1):
            next(consumer)
            if number > count - commits:
                consumer.commit()
        next(consumer, None)


def log_truth(folder: Path, name: str, wanted: list[bytes], key: str | None, positions: dict[str, int], first: int = 1,
              **more: Any) -> dict[str, Any]:
    with check.mock.patch.object(earlier, "Log", check.SimpleNamespace(open=lambda path: Log.open(path, key=key_of(key)))):
        truth = earlier.log_truth(folder / name, wanted, first)
    return {**truth, "key": key, **more,
            "consumers": {name: [position, len(wanted) + 1 - position] for name, position in positions.items()}}


def append(path: Path, data: list[bytes], key: str | None, **options: Any) -> Any:
    log = Log.open(path, create=True, key=key_of(key), segment_size="16KiB", **options)
    for start in range(0, len(data), 4):
        log.append_many(data[start:start + 4]).wait(timeout=60)
    return log


def log_encrypted(folder: Path) -> dict[str, Any]:
    """One log was killed twice, one has a new key, and the rotation of a third was killed between two of its files.

    A fourth was rotated to Kudu's default provider, which needs no key.
    """
    def write_and_die(some: list[bytes], compression: str) -> None:
        consume(append(folder / "killed/log", some, "old", compression=compression), "billing", 30)
        die()

    def rotate_and_die() -> None:
        from kudu_storage.cli.main import root
        from kudu_storage.keys import rotation

        write = rotation._write_header
        rotation._write_header = lambda *arguments: (write(*arguments), die())
        root(["fs", "rotate_key", str(folder / "rotation killed/log"), f"--encryption_key_file={check.key_file(folder, 'old')}",
              f"--new_encryption_key_file={check.key_file(folder, 'new')}"])

    data, logs = payloads(41, 160), {}
    for name in "killed", "rotated", "rotation killed", "default provider":
        (folder / name).mkdir()
    killed(write_and_die, data[:80], "none")
    killed(write_and_die, data[80:], "lz4")
    logs["killed"] = log_truth(folder, "killed", data, "old", {"billing": 61})

    append(folder / "rotated/log", data[:100], "old", compression="none").close()
    check.rotate_key(folder, folder / "rotated/log")
    append(folder / "rotated/log", data[100:], "new", compression="zlib").close()
    logs["rotated"] = log_truth(folder, "rotated", data, "new", {})

    append(folder / "default provider/log", data[:20], "old").close()
    command("fs", "rotate_key", folder / "default provider/log", f"--encryption_key_file={check.key_file(folder, 'old')}",
            "--new_encryption_key_provider=default")
    logs["default provider"] = log_truth(folder, "default provider", data[:20], None, {})

    append(folder / "rotation killed/log", data[:100], "old", compression="none").close()
    logs["rotation killed"] = {**log_truth(folder, "rotation killed", data[:100], "old", {}), "key": "new", "is_being_rotated": True}
    assert len(list(folder.glob("rotation killed/log/wal-*"))) > 1
    killed(rotate_and_die)
    assert (folder / "rotation killed/log/kudu-storage.key-rotation").exists()
    return without_key_files(folder, {"kind": "logs", "logs": logs})


def log_shared_and_killed(folder: Path) -> dict[str, Any]:
    """Its first owner was killed, and then the guest that had taken over. Log GC has run as far as the consumers allow."""
    def guest(owner_pid: int) -> None:
        log = append(path, data[100:200], None, shared=True, compression="none")
        consume(log, "in.a-guest_1", 170, commits=2)
        os.kill(owner_pid, signal.SIGKILL)
        for payload in data[200:]:
            log.append(payload).wait(timeout=60)
        consume(log, "done", len(data))
        log.consumer("new", from_index=240).close()
        log.drop_consumer("dropped")
        until("the new owner allows log GC", lambda: log.gc().segments)
        (folder / "truth.new").write_text(str(log.first_index))
        (folder / "truth.new").rename(folder / "truth")
        die()

    def owner() -> None:
        log = append(path, data[:100], None, shared=True, compression="none")
        consume(log, "behind", 99, commits=3)
        consume(log, "dropped", 1)
        killed(guest, os.getpid())

    data, path = payloads(42, 260), folder / "shared/log"
    path.parent.mkdir()
    killed(owner)
    until("the guest has ended", (folder / "truth").exists)
    time.sleep(1)
    (path / ".kudu-storage.socket").unlink()        # An archive cannot hold it.
    positions = {"behind": 100, "done": 261, "in.a-guest_1": 171, "new": 240}
    return {"kind": "logs", "logs": {"shared": log_truth(folder, "shared", data, None, positions, earlier.left_by(folder), was_shared=True)}}


# -- embedded tablets --------------------------------------------------------------------------------------------------
def tablet_encrypted(folder: Path) -> dict[str, Any]:
    """It has two data directories, and files from before and after a key rotation. It was killed."""
    def write_and_die() -> None:
        model.table = tablet = Tablet.open(folder / "kudu", key=key_of("new"), **options)
        model.session = tablet.new_session()
        model.upsert(small_rows(range(0, 150, 5), 3))
        tablet.flush()
        model.upsert(small_rows(range(140, 170), 4))
        model.delete([(2,), (141,)])
        (folder / "truth").write_text(json.dumps(model.truth(closed=False)))
        die()

    data_dirs = [folder / "disk1", folder / "disk2"]
    options = {"fs_data_dirs": data_dirs, "maintenance": "manual", "segment_size": "64KiB"}
    with Tablet.create(folder / "kudu", earlier.small_schema(), key=key_of("old"), history_seconds=-1, **options) as tablet:
        model = earlier.TabletModel(tablet)
        for turn in 1, 2:
            model.upsert(small_rows(range(turn + 1, 150, turn + 1), turn))
            tablet.flush()
            model.note()
        tablet.compact()
    check.rotate_key(folder, f"--fs_wal_dir={folder / 'kudu'}", f"--fs_data_dirs={data_dirs[0]},{data_dirs[1]}")
    killed(write_and_die)
    return without_key_files(folder, {**earlier.tablets_truth({"table": earlier.left_by(folder)}, ["disk1", "disk2"]), "key": "new"})


def tablet_with_zone_maps(folder: Path) -> dict[str, Any]:
    """A rowset of five zones and one of a single zone, with all column types. Updates have left the zones' bounds."""
    def change(pairs: list[list[int]]) -> None:
        with tablet.new_session() as session:
            for id_, like in pairs:
                session.apply(tablet.new_upsert(zoned_row(id_, like)))

    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).primary_key()
    for name, kind in zip(check.ZONED_COLUMNS[1:10], (kudu.bool, kudu.int8, kudu.int16, kudu.int32, kudu.int64, kudu.float,
                                                      kudu.double, kudu.unixtime_micros, kudu.date), strict=False):
        builder.add_column(name, kind)
    for precision, scale in (9, 2), (18, 0), (38, 10):
        builder.add_column(f"d{precision}", kudu.decimal, precision=precision, scale=scale)
    builder.add_column("text", kudu.string, encoding="dict")
    builder.add_column("long_text", kudu.string, encoding="prefix", compression="lz4")
    builder.add_column("short_text", kudu.varchar, length=3, encoding="plain", compression="zlib")
    builder.add_column("data", kudu.binary, compression="snappy")
    truth = {"kind": "zone maps", "count": 5 * ZONE_ROWS + 700, "deleted": [0, 4000],
             "changed": [[2100, 6 * ZONE_ROWS], [10, 2 * ZONE_ROWS], [5200, 4 * ZONE_ROWS]],
             "to_change": [[3100, 6 * ZONE_ROWS + 1023], [4200, 2 * ZONE_ROWS], [5300, ZONE_ROWS]]}
    with Tablet.create(folder / "kudu", builder.build(), maintenance="manual", segment_size="16KiB") as tablet:
        for ids in range(5 * ZONE_ROWS), range(5 * ZONE_ROWS, truth["count"]):
            change([[id_, id_] for id_ in ids])
            tablet.flush()
        change(truth["changed"][:2])
        tablet.flush()
        tablet.log.gc()
        change(truth["changed"][2:])
        with tablet.new_session() as session:
            for id_ in truth["deleted"]:
                session.apply(tablet.new_delete({"id": id_}))
        diff = check.Differences("zone maps")
        check.compare_predicates(tablet, check.zoned_rows(truth), "", diff)
        assert not diff.count
    maps = sum(path.read_bytes().count(b"kudu_storage.zone_map") for path in folder.glob("kudu/data/*.data"))
    assert maps >= 2 * (len(check.ZONED_COLUMNS) - 1), maps
    return truth


def versioned_rows(ids: Any, turn: int, column: str = "version") -> list[dict[str, Any]]:
    return [{**row, column: turn * 10 + row["id"] % 3} for row in small_rows(ids, turn)]


def follow(model: Any) -> dict[str, Any]:
    """Return a consumer that has all rows and stops now."""
    consumer = Consumer()
    checkpoint = consumer.catch_up(model.table, None)
    assert consumer.rows == in_order(model.counted())
    return previous.stopped(consumer, checkpoint)


def refused(table: Any, checkpoint: str, error: str) -> list[str]:
    assert error_of(lambda: Consumer().catch_up(table, checkpoint)) == error
    return [checkpoint, error]


def tablets_with_versions_and_lineage(folder: Path) -> dict[str, Any]:
    """One table was put back from a copy, one had its history raised, and one has a version column and was killed."""
    tables = {"restored": _restored_tablet(folder), "history raised": _tablet_with_collected_history(folder)}
    killed(_write_versions, folder)
    return {**earlier.tablets_truth({**tables, "versions": earlier.left_by(folder)}), "key": None}


def _restored_tablet(folder: Path) -> dict[str, Any]:
    """Only the superblock knows the start of the term that has used the lost indexes again."""
    @contextlib.contextmanager
    def opened() -> Iterator[Any]:
        with Tablet.open(folder / "kudu", maintenance="manual", segment_size="16KiB", compression="none") as tablet:
            model.table, model.session = tablet, tablet.new_session()
            yield tablet

    with Tablet.create(folder / "kudu", earlier.small_schema(), table_name="restored", history_seconds=-1,
                       segment_size="16KiB") as tablet:
        model = earlier.TabletModel(tablet)
        model.upsert(small_rows(range(40), 1))
        consumers, kept_rows = {"before the copy": follow(model)}, dict(model.rows)
    shutil.copytree(folder / "kudu", folder / "copy")
    with opened():
        model.upsert(small_rows(range(30, 60), 2))
        lost = follow(model)["checkpoint"]
    shutil.rmtree(folder / "kudu")
    (folder / "copy").rename(folder / "kudu")
    model.rows = kept_rows
    for turn in 3, 4:
        with opened() as tablet:
            for start in range(0, 50, 2):
                model.upsert([{**row, "name": f"{turn} " * 400} for row in small_rows([start], turn)])
            model.upsert(small_rows(range(0, 50, 2), turn))
            tablet.flush()
            tablet.log.gc()
    with opened() as tablet:
        assert tablet.log.first_index > 20
        consumers["after the restore"] = follow(model)
        model.delete([(1,), (2,)])
        return {**model.truth(closed=False), "consumers": consumers, "version_column": None,
                "refused_checkpoints": {"with lost writes": refused(tablet, lost, "HistoryDiverged")}}


def _tablet_with_collected_history(folder: Path) -> dict[str, Any]:
    """Its history is kept forever now. Only the mark in the superblock tells that an earlier one was collected."""
    with Tablet.create(folder / "kudu", earlier.small_schema(), table_name="history raised", history_seconds=2,
                       maintenance="manual", segment_size="16KiB") as tablet:
        model = earlier.TabletModel(tablet)
        model.upsert(small_rows(range(40), 1))
        at, expired = tablet.now(), follow(model)["checkpoint"]
        model.upsert(small_rows(range(0, 40, 3), 2))
        model.delete([(5,)])
        time.sleep(3)
        tablet.flush()
        tablet.compact()
        tablet.set_history_seconds(-1)
        model.note()
        consumers = {"after the history was raised": follow(model)}
        model.upsert(small_rows(range(30, 50), 3))
        return {**model.truth(), "consumers": consumers, "version_column": None,
                "refused_snapshots": {at: error_of(lambda: tablet.scanner().set_snapshot(at).read_all_tuples())},
                "refused_checkpoints": {"in collected history": refused(tablet, expired, "CheckpointExpired")}}


def _write_versions(folder: Path) -> None:
    """The version column has another name and position than at first. The log has ignored upserts and a transaction."""
    tablet = Tablet.create(folder / "kudu", earlier.small_schema(("old", kudu.double), ("version", kudu.int64)),
                           table_name="versions", version_column="version", history_seconds=-1, maintenance="manual",
                           segment_size="16KiB")
    model = earlier.TabletModel(tablet)
    model.upsert(versioned_rows(range(40), 2))
    tablet.flush()
    alterer = tablet.new_table_alterer()
    alterer.drop_column("old")
    alterer.alter_column("version", rename_to="revision")
    alterer.alter()
    for row in model.rows.values():
        row["revision"] = row.pop("version")
    write_conditionally(model, "revision")
    with tablet.transaction() as transaction:
        transaction.delete(3)
        transaction.insert({"id": 100, "name": "moved", "revision": 1})
        transaction.increment(100, {"n": 4})
    del model.rows[3,]
    model.rows[100,] = {"id": 100, "name": "moved", "n": 4, "revision": 1}
    scan = tablet.scanner().ordered(descending=True).set_limit(7)
    scan.read_all_tuples()
    descending = [[scan.position, check.earlier.plain_rows(model.counted()[::-1][7:])]]
    model.upsert(versioned_rows([0, 200], 5, "revision"))
    (folder / "truth").write_text(json.dumps({**model.truth(closed=False), "version_column": "revision", "descending": descending}))
    die()


def write_conditionally(model: Any, column: str) -> None:
    """Write newer and late upserts in one batch, a condition that holds, one that fails, and an increment."""
    table, session = model.table, model.session
    for row in versioned_rows(range(0, 20), 1, column):
        session.apply(table.new_upsert(row))
    model.upsert(versioned_rows(range(10, 50, 2), 3, column))
    session.apply(table.new_update({"id": 1, "name": "swapped"}, expect={column: model.rows[1,][column]}))
    session.apply(table.new_update({"id": 5, "name": "too late"}, expect={column: -1}))
    error_of(session.flush)
    session.get_pending_errors()
    model.rows[1,]["name"] = "swapped"
    model.rows[4,]["n"] += 1000
    assert table.increment(4, {"n": 1000}) == {"n": model.rows[4,]["n"]}


# -- replicas ----------------------------------------------------------------------------------------------------------
def request(client: str, sequence: int, key: str, amount: int) -> bytes:
    """Return a request in the layout of consensus.connect(). The client awaits no earlier one."""
    return struct.pack("<16s16sQQQ", bytes.fromhex("ff6b73729d41c2e07a5bf3168e24d0b9"), client.encode(), sequence, sequence, 0) \
        + json.dumps({"add": [key, amount]}).encode()


async def _serve_clients(directory: Path, old: dict[str, Any]) -> None:
    peers, state, applied = check.earlier.free_addresses(["a"]), {}, []

    async def add(key: str, amount: int, message: bytes | None = None) -> None:
        state[key] = state.get(key, 0) + amount
        if message is None:
            assert await client.apropose(json.dumps({"add": [key, amount]}).encode()) == state[key]
        else:
            outcomes[message] = await check.send(replica, peers["a"], message)
        applied.append(replica.status().applied_index)

    async def retry(message: bytes) -> str:
        last = replica.status().last
        outcome = await check.send(replica, peers["a"], message)
        assert replica.status().last != last, "the retry is not in the log"
        return outcome

    replica = check.replica_in(directory, old, peers, key_of(old["key"] and "old"), segment_size="16KiB")
    await replica.start()
    await replica.ready(60)
    client, outcomes = consensus.connect(peers, group="ledger"), {}
    early, stale, late = request("x", 0, "x", 5), request("y", 0, "y", 7), request("z", 0, "z", 11)
    await add("x", 5, early)
    await add("y", 7, stale)
    await add("y", 100, request("y", 1, "y", 100))
    for _ in range(2):
        for number in range(150):
            await add(f"key {number % 9}", number)
        snapshot = await replica.snapshot()
    assert replica.status().first_index > 10
    applied.clear()
    await add("x", 1)
    if old["is_on_disk"]:
        shutil.copy(directory / "state.json", directory / "older.json")
    assert await retry(early) == outcomes[early]
    await add("z", 11, late)
    assert await retry(late) == outcomes[late]
    outcomes[stale] = await retry(stale)
    await add("key 0", 3)
    assert replica.machine.values == state
    (directory / "truth").write_text(json.dumps({
        "state": state, "snapshot_index": snapshot.index, "applied": applied,
        "requests": {what: [message.hex(), outcomes[message]] for what, message in (
            ("a request in the snapshot", early), ("a request in the log", late), ("a stale request", stale))}}))
    die()


async def _die_in_load(directory: Path, old: dict[str, Any]) -> None:
    replica = check.replica_in(directory, old, check.earlier.free_addresses(["a"]), None)
    replica.machine.load = lambda _: ((directory / "state.json").write_text('{"values": {"half'), die())
    await replica.start()


def replicas_with_clients(folder: Path) -> dict[str, Any]:
    """Groups of one member, all killed. Their snapshots remember clients, and their logs have requests and retries."""
    groups = {}
    for name in "in memory", "encrypted", "on disk", "on disk, behind its log", "on disk, killed in a load":
        directory = folder / name
        directory.mkdir()
        old = {"key": "new" if name == "encrypted" else None, "is_on_disk": name.startswith("on disk"), "calls": None}
        killed(lambda: asyncio.run(_serve_clients(directory, old)))     # noqa: B023
        groups[name] = old = {**old, **earlier.left_by(directory)}
        applied = old.pop("applied")
        if name == "encrypted":
            check.rotate_key(folder, directory / "raft")
        elif name == "on disk":
            old["calls"] = []
        elif name == "on disk, behind its log":
            (directory / "older.json").rename(directory / "state.json")
            old["calls"] = applied[1:]
        elif name == "on disk, killed in a load":
            (directory / "state.json").unlink()
            killed(lambda: asyncio.run(_die_in_load(directory, old)))   # noqa: B023
            assert list(directory.glob("raft/snapshots/*.loading"))
            old["calls"] = ["load", *applied]
        (directory / "older.json").unlink(missing_ok=True)
    return without_key_files(folder, {"kind": "replicas", "groups": groups})


# -- clusters ----------------------------------------------------------------------------------------------------------
class Story(earlier.Story):
    """What happens to a cluster of one master and one tablet server, through several starts."""

    def __init__(self, folder: Path, base_port: int, **said: Any) -> None:
        self.folder, self.base_port, self.replicas, self.models = folder, base_port, 1, []
        self.truth = {"masters": 1, "tservers": 1, "secured": None, "soft_deleted": {}, "flags": {}, "master_flags": {},
                      "tserver_flags": {}, **said}

    @contextlib.contextmanager
    def started(self, cluster_in: Any, *arguments: Any, **master_flags: Any) -> Iterator[None]:
        truth = {**self.truth, "master_flags": {**self.truth["master_flags"], **master_flags},
                 "flags": {**self.truth["flags"], "log_segment_size_mb": 1}}
        with check.earlier.ports_held([self.base_port, self.base_port + 1]), \
                cluster_in(self.folder, truth, *arguments, base_port=self.base_port, web=True) as self.cluster, \
                self.cluster.connect(admin_timeout_ms=PATIENCE_MS) as self.client:
            self.truth.update(ports={server.name: server.port for server in self.cluster.servers},
                              uuids={server.name: server.uuid for server in self.cluster.servers})
            for model in self.models:
                model.client, model.table = self.client, self.client.table(model.table.name)
                model.session = self.client.new_session(timeout_ms=PATIENCE_MS)
            yield
            assert not self.cluster.crashed()
        for path in *self.folder.glob("cluster/*-?.log"), *self.folder.glob("cluster/*-?.json"):
            path.unlink()

    def create(self, name: str, schema: Any, partitioning: Any, configs: Any = (), **options: Any) -> Any:
        self.client.create_table(name, schema, partitioning, n_replicas=1, owner="ada", **options,
                                 extra_configs={"kudu.table.history_max_age_sec": str(LONG_S), **dict(configs)})
        self.models.append(earlier.TableModel(self.client, name, 1, "ada", ""))
        return self.models[-1]

    def create_versions(self, name: str, partitioning: Any) -> Any:
        model = self.create(name, earlier.small_schema(("version", kudu.int64)), partitioning, version_column="version")
        model.said["version_column"] = "version"
        model.upsert(versioned_rows(range(40), 2))
        return model

    def create_events(self, **policy: str) -> Any:
        """Create a table with a range policy, and write rows into today's range and tomorrow's."""
        builder = kudu.schema_builder()
        builder.add_column("seen", kudu.unixtime_micros, nullable=False)
        builder.add_column("id", kudu.int64, nullable=False)
        builder.set_primary_keys(["seen", "id"])
        model = self.create("events", builder.build(), kudu.Partitioning().set_range_partition_columns("seen"),
                            {f"kudu_storage.ranges.{name}": value for name, value in {"unit": "day", "ahead": "1", **policy}.items()})
        now = datetime.datetime.now(datetime.UTC)
        model.upsert([{"seen": now + datetime.timedelta(hours=hours), "id": hours} for hours in range(0, 40, 3)])
        return model


def cluster_encrypted_and_killed(folder: Path) -> dict[str, Any]:
    """The tablet server's key was rotated. The cluster was killed between the two steps of a rotation of its CA."""
    story = Story(folder, 63481, kind="encrypted", secured=True, flags={
        "encrypt_data_at_rest": True, "rpc_encryption": "required", "rpc_encrypt_loopback_connections": True},
        master_flags={"ipki_ca_cert_expiration_seconds": LONG_S, "authn_token_validity_seconds": LONG_S,
                      "block_manager": "file", "encryption_key_length": 192})
    truth = story.truth
    with story.started(check.encrypted_cluster, "old"):
        versions = story.create_versions("versions", kudu.Partitioning().add_hash_partitions("id", 2))
        events = story.create_events(keep="2")
        story.flush()
        versions.note()
        versions.upsert(versioned_rows(range(31, 45, 2), 3))
    check.rotate_key(folder, f"--fs_wal_dir={folder / 'cluster/tserver-1'}")
    with story.started(check.encrypted_cluster):
        response = asyncio.run(check.master_response(story.cluster.masters[0]))
        truth["secured"] = {"authority": ssl.DER_cert_to_PEM_cert(response.ca_cert_der[0]),
                            "token": base64.b64encode(response.authn_token.SerializeToString()).decode()}
        command("cluster", "rotate_ca", story.cluster.master_addresses)
        truth["authorities"] = check.authorities_of(story.cluster)
        assert len(truth["authorities"]) > 1
        story.flush()
        write_conditionally(versions, "version")
        events.said.update(tablets=None, extra_configs=check.extra_configs_of(story.cluster, "events"))
        story.end(killed=True)
    return without_key_files(folder, truth)


def cluster_restored_and_followed(folder: Path) -> dict[str, Any]:
    """It was put back from a physical backup, which took writes from one table. The master has forgotten a dropped range."""
    def back_up(*models: Any) -> None:
        first, *others = backup_tables([model.table for model in models], root)
        assert all(other.time == first.time for other in others)
        truth["sets"].append({"time": first.time.isoformat(), "tables": {model.table.name: {
            "rows": in_order(model.counted()), "version_column": model.said.get("version_column"),
            "columns": [[column.id, column.name] for column in next(iter(model.table.changes(follow=False))).schema]}
            for model in models}})

    story = Story(folder, 63491, kind="followed", sets=[])
    truth, root, cluster_in = story.truth, folder / "backups", check.earlier.cluster_in
    with story.started(cluster_in):
        restored = story.create("restored", earlier.small_schema(), kudu.Partitioning().set_range_partition_columns("id"))
        restored.upsert(small_rows(range(40), 1))
        consumers, kept_rows = {"before the physical backup": follow(restored)}, dict(restored.rows)
    shutil.copytree(folder / "cluster", folder / "copy")
    with story.started(cluster_in):
        restored.upsert(small_rows(range(30, 60), 2))
        lost = follow(restored)["checkpoint"]
        backup_table(restored.table, root)
    shutil.rmtree(folder / "cluster")
    (folder / "copy").rename(folder / "cluster")
    restored.rows = kept_rows
    with story.started(cluster_in):
        for id_ in range(0, 50, 2):
            restored.upsert(small_rows([id_], 3))
        story.flush()
        segments = list(folder.glob("cluster/tserver-1/wals/*/wal-*"))
    with story.started(cluster_in, enable_metadata_cleanup_for_deleted_tables_and_tablets=True,
                       metadata_for_deleted_table_and_tablet_reserved_secs=1):
        client, masters = story.client, story.cluster.master_addresses
        restored.upsert(small_rows([1, 3], 4))
        story.flush()
        until("only the superblock knows the earlier terms", lambda: not any(map(Path.exists, segments)))
        restored.said.update(consumers=consumers,
                             refused_checkpoints={"with lost writes": refused(restored.table, lost, "HistoryDiverged")})
        orders = story.create_versions("orders", previous.ranges_of_ids((0, 100), (100, 200)))
        orders.upsert(versioned_rows(range(100, 200, 7), 2))
        events = story.create_events()
        # A backup fails if its table is altered twice meanwhile, as by a policy that catches up.
        command("table", "set_extra_config", masters, "events", "kudu_storage.ranges.paused", "true")
        back_up(orders, events)
        with check.previous.following(masters, "orders", "copy"):
            previous._until_copied(client)
        copy = client.table("copy")
        assert in_order(rows_of(copy.scanner())) == in_order(orders.counted())
        truth["copy"] = {"name": "copy", "source_name": "orders", "rows": in_order(orders.counted()), "kept_tablets": sorted(
            token.tablet().id() for token in copy.scan_token_builder().add_predicate(copy["id"] < 100).build())}
        write_conditionally(orders, "version")
        events.delete(list(events.rows)[:3])
        back_up(orders, events)
        restore_table(client, root, "events", new_table_name="tried")
        configs = check.extra_configs_of(story.cluster, "tried")
        client.delete_table("tried")
        assert any("ranges.unit" in line for line in configs)
        truth["sets"][-1]["tables"]["events"]["restored_configs"] = configs
        orders.said["consumers"] = {"before the range was dropped": follow(orders)}
        _forget_a_range(story, orders)
        orders.upsert(versioned_rows([*range(20, 30), *range(200, 300, 9)], 4))
        orders.delete([(0,), (8,)])
        events.said["tablets"] = None
        story.end(killed=False)
        truth["source"] = {key: truth["tables"]["orders"][key] for key in ("schema", "rows")}
        truth["copy"]["copied_until"] = check.previous.copied_until(client).isoformat()
        truth["pickled_table"] = base64.b64encode(pickle.dumps(orders.table, protocol=4)).decode()
    truth["listed"] = json.loads(command("table", "backups", "list", root, "--format=json"))
    return truth


def _forget_a_range(story: Story, model: Any) -> None:
    """Drop a range, and wait until the master has no record of its tablets but the time in the table's entry."""
    async def is_forgotten() -> bool:
        channel = Channel("127.0.0.1", story.base_port)
        try:
            response = await Proxy(channel, "kudu.master.MasterService").call(
                "GetTabletLocations", pb.GetTabletLocationsRequestPB(tablet_ids=[one.encode() for one in dropped]))
        finally:
            await channel.close()
        return all(error.status.message.startswith("Unknown tablet") for error in response.message.errors)

    before = check.earlier.tablets_of(model.table)
    previous.replace_a_range(model)
    dropped = before.keys() - check.earlier.tablets_of(model.table).keys()
    assert dropped
    until("the master has forgotten the range", lambda: asyncio.run(is_forgotten()))


if __name__ == "__main__":
    earlier.HERE = check.HERE
    earlier.MAKERS = [log_encrypted, log_shared_and_killed, tablet_encrypted, tablet_with_zone_maps,
                      tablets_with_versions_and_lineage, replicas_with_clients, cluster_encrypted_and_killed,
                      cluster_restored_and_followed]
    sys.exit(earlier.main())
