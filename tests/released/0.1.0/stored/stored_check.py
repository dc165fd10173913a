"""Opens data that an earlier version stored, and compares all of it with what was written then.

    python stored_check.py [NAME ...]       all that lie beside this file, or some: log-codecs tablet-types ...

For each NAME.tar.xz beside this file: unpack it into a temporary folder, open it, compare everything with NAME.json,
write on, close, open again, compare again. One line a difference; exit 1 if there is any. Only kudu_storage and
consensus are needed; servers listen on 127.0.0.1 only.
"""
from __future__ import annotations

import asyncio
import contextlib
import datetime
import hashlib
import json
import shutil
import socket
import sys
import tarfile
import tempfile
import time
import zlib
from pathlib import Path
from typing import Any

from consensus import NotLeader, RaftReplica, StateMachine
from kudu_storage import Log, Tablet

HERE = Path(__file__).resolve().parent
SHOWN = 10                      # differences of one comparison that are printed; where rows are missing, the first one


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


def schema_facts(schema: Any) -> list[list[Any]]:
    return [[c.name, c.type.name, bool(c.nullable), bool(c.is_key), c.precision, c.scale, c.length, bool(c.immutable),
             c.comment] for c in schema.columns]


def entry_fact(entry: Any) -> str:
    data = bytes(entry.payload)
    return f"{entry.term}.{entry.index} @{entry.timestamp} {len(data)} bytes {zlib.crc32(data):08x}"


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


def _compare_tablet(t: Any, table: dict[str, Any], where: str, diff: Differences, *, is_new: bool) -> None:
    diff.same(f"{where}: column", table["schema"], schema_facts(t.schema))
    diff.same(f"{where}: number of rows", len(table["rows"]), t.count())
    diff.same(f"{where}: checksum", table["checksum"], t.checksum())
    diff.same(f"{where}: row", table["rows"], plain_rows(t.scanner().ordered()))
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


# -- all ---------------------------------------------------------------------------------------------------------------
def check(name: str) -> int:
    """The number of differences of one stored folder."""
    diff = Differences(name)
    truth = json.loads((HERE / f"{name}.json").read_text("utf-8"))
    folder = Path(tempfile.mkdtemp(prefix="stored-"))
    try:
        with tarfile.open(HERE / f"{name}.tar.xz") as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)       # since Python 3.11.4
            archive.extractall(folder)
        if truth["kind"] == "log":
            check_log(folder, truth, diff)
        elif truth["kind"] == "tablets":
            check_tablets(folder, truth, diff)
        else:
            asyncio.run(check_replicas(folder, truth, diff))
    except Exception as error:
        diff.add(f"{type(error).__name__}: {error}".replace("\n", " "))
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return diff.count


def main() -> int:
    names = sys.argv[1:] or sorted(path.name.removesuffix(".tar.xz") for path in HERE.glob("*.tar.xz"))
    bad = [name for name in names if check(name)]
    print(f"{len(names)} stored folders: " + (f"{len(bad)} differ: {' '.join(bad)}" if bad else "all hold"))
    return 1 if bad or not names else 0


if __name__ == "__main__":
    sys.exit(main())
