# ruff: noqa: E501
"""Makes the folders that stored_check.py opens: run once, with the version that they are to stand for.

    python make.py [NAME ...]       writes NAME.tar.xz and NAME.json beside this file

Needs a C compiler, GNU tar, and the extras `pages` and `security`. The rows of the truth are those that this program
counts itself; the version that writes must read the same. Ids and the like are as that version gave them.

All is made under a clock that stands in 2020 (CLOCK below): times to come are refused between replicas, so a machine
whose clock is behind could not open the folders otherwise. What must last is told to last for LONG_S: the authority, a
token and its key, a soft-deleted table, the history of tables whose snapshots are asked for.
"""
from __future__ import annotations

import asyncio
import base64
import contextlib
import datetime
import decimal
import json
import os
import random
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from stored_check import (
    PATIENCE_MS,
    Ledger,
    all_level,
    cluster_in,
    command,
    entry_fact,
    free_addresses,
    in_order,
    leader_of,
    plain_rows,
    ports_held,
    propose,
    rows_of,
    schema_facts,
    tablets_of,
    trail_of,
)

import kudu_storage
import kudu_storage.client as kudu
from consensus import MemoryNetwork, RaftReplica
from kudu_storage import Log, Tablet
from kudu_storage.rpc import Channel, ConnectionOptions, EncryptionPolicy, Proxy
from kudu_storage.wal.retention import RetentionPolicy

HERE = Path(__file__).resolve().parent
WORDS = ["debit", "credit", "alpha", "beta", "gamma", "Grüße", "Ωmega", "日本", "🦀", "log", "tablet", "replica"]
THEN = 1_593_561_600            # 2020-07-01
LONG_S = 2_000_000_000          # 63 years
CLOCK = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <sys/time.h>
#include <time.h>
static long shift;
static int (*real)(clockid_t, struct timespec *);
int clock_gettime(clockid_t id, struct timespec *now) {
    if (!real) {
        shift = atol(getenv("CLOCK_SHIFT_S"));
        real = dlsym(RTLD_NEXT, "clock_gettime");
    }
    int result = real(id, now);
    if (!result && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) now->tv_sec += shift;
    return result;
}
int gettimeofday(struct timeval *now, void *zone) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec, now->tv_usec = exact.tv_nsec / 1000;
    return 0;
}
time_t time(time_t *into) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    return into ? *into = exact.tv_sec : exact.tv_sec;
}
"""


def die() -> None:
    """As by `kill -9`: nothing is closed."""
    os.kill(os.getpid(), signal.SIGKILL)


def inner(function: str, folder: Path, *more: str, ahead_s: int = 0) -> subprocess.Popen[bytes]:
    """A function of this file in a process of its own."""
    shift = str(int(os.environ["CLOCK_SHIFT_S"]) + ahead_s)
    return subprocess.Popen([sys.executable, __file__, "--inner", function, str(folder), *more],
                            env={**os.environ, "CLOCK_SHIFT_S": shift})


def left_by(folder: Path) -> Any:
    """What such a process has noted."""
    noted = json.loads((folder / "truth").read_text())
    (folder / "truth").unlink()
    return noted


def until(what: str, holds: Callable[[], Any], seconds: float = 120) -> None:
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end, f"not in {seconds} s: {what}"
        time.sleep(0.1)


def payloads(seed: int, count: int) -> list[bytes]:
    """Of all kinds: empty ones, text, bytes that do not compress, long ones."""
    luck = random.Random(seed)
    made = []
    for i in range(count):
        kind = luck.random()
        if kind < 0.05:
            made.append(b"")
        elif kind < 0.7:
            made.append(f"{i} {' '.join(luck.choices(WORDS, k=luck.randrange(1, 30)))}".encode())
        elif kind < 0.98:
            made.append(luck.randbytes(luck.randrange(1, 400)))
        else:
            made.append(luck.randbytes(50) * luck.randrange(200, 1200))
    return made


# -- logs --------------------------------------------------------------------------------------------------------------
def log_truth(folder: Path, wanted: list[bytes], first: int = 1) -> dict[str, Any]:
    """What a copy of the folder says, so that looking changes nothing here; and that it is what was written."""
    copy = folder.parent / "looked-at"
    shutil.copytree(folder / "log", copy)
    with Log.open(copy) as log:
        entries = list(log.read())
        assert [bytes(e.payload) for e in entries] == wanted[first - 1:], "the log is not what was written"
        truth = {"kind": "log", "first_index": log.first_index, "last": str(log.last),
                 "entries": [entry_fact(e) for e in entries]}
        assert truth["first_index"] == first and log.last.index == len(wanted)
    shutil.rmtree(copy)
    return truth


def log_cut_and_collected(folder: Path) -> dict[str, Any]:
    """Each codec in turn, a later term in the place of what was cut, and its beginning gone."""
    data = payloads(21, 460)
    for turn, codec in enumerate(["lz4", "none", "zlib", "snappy"]):
        with Log.open(folder / "log", create=True, compression=codec, segment_size="16KiB") as log:
            for i in range(turn * 100, (turn + 1) * 100, 5):
                log.append_many(data[i:i + 5]).wait(timeout=60)
    with Log.open(folder / "log", retention=RetentionPolicy(segments_min=2)) as log:
        log.truncate_after(372)
        log.term = 4
        log.append_many(data[400:]).wait(timeout=60)
        with log.anchor(160, "a reader"):
            assert log.gc().segments
        first = log.first_index
    assert 1 < first <= 160
    return log_truth(folder, data[:372] + data[400:], first)


def log_killed(folder: Path) -> dict[str, Any]:
    """Short synced appends, and the room that was made ahead of them."""
    assert inner("log_killed_inner", folder).wait() == -signal.SIGKILL
    return log_truth(folder, payloads(22, 260))


def log_killed_inner(folder: Path) -> None:
    log = Log.open(folder / "log", create=True, segment_size="64KiB")
    for payload in payloads(22, 260):
        log.append(payload).wait(timeout=60)
    die()


# -- tablets -----------------------------------------------------------------------------------------------------------
class Model:
    """A table's rows, counted by this program as it writes them."""

    def __init__(self, table: Any, session: Any) -> None:
        self.table, self.session = table, session
        self.rows: dict[tuple[Any, ...], dict[str, Any]] = {}
        self.snapshots: dict[str, list[list[Any]]] = {}

    def upsert(self, rows: list[dict[str, Any]]) -> None:
        keys = self.table.schema.primary_keys()
        for row in rows:
            self.session.apply(self.table.new_upsert(row))
            key = tuple(row[k] for k in keys)
            self.rows[key] = {**self.rows.get(key, {}), **row}
        self.session.flush()

    def delete(self, keys: list[tuple[Any, ...]]) -> None:
        for key in keys:
            self.session.apply(self.table.new_delete(dict(zip(self.table.schema.primary_keys(), key, strict=False))))
            del self.rows[key]
        self.session.flush()

    def counted(self) -> list[tuple[Any, ...]]:
        """By key."""
        names = self.table.schema.names
        return [tuple(self.rows[key].get(name) for name in names) for key in sorted(self.rows)]


class TabletModel(Model):
    def __init__(self, tablet: Tablet) -> None:
        super().__init__(tablet, tablet.new_session())
        self.positions: list[list[Any]] = []
        self.states: dict[int, dict[Any, tuple[Any, ...]]] = {}

    def note(self) -> int:
        """The rows as of now, for a snapshot."""
        at = self.table.now()
        self.snapshots[str(at)] = plain_rows(self.counted())
        self.states[at] = {row[0]: row for row in self.counted()}
        return at

    def rest(self, after: int) -> None:
        """A scan that rests after some rows."""
        scan = self.table.scanner().ordered().set_limit(after)
        scan.read_all_tuples()
        self.positions.append([scan.position, plain_rows(self.counted()[after:])])

    def changes(self, since: int, until_: int) -> list[Any]:
        """A diff scan's rows, held against the two snapshots: the first and they must make the second."""
        found = self.table.scanner().set_diff(since, until_).read_all_tuples()
        rows = {**self.states[since], **{row[0]: None if row[-1] else row[:-1] for row in found}}
        assert {key: row for key, row in rows.items() if row} == self.states[until_]
        return [since, until_, plain_rows(found)]

    def truth(self, *, closed: bool = True, changes: list[tuple[int, int]] | None = None) -> dict[str, Any]:
        t, rows = self.table, plain_rows(self.counted())
        assert plain_rows(t.scanner().ordered()) == rows, "the tablet is not what was written"
        return {"tablet_id": t.tablet_id, "schema": schema_facts(t.schema), "closed": closed, "rows": rows,
                "checksum": t.checksum(), "snapshots": self.snapshots, "positions": self.positions,
                "changes": [self.changes(*times) for times in changes or []], "last": str(t.log.last)}


def tablets_truth(tables: dict[str, dict[str, Any]], data_dirs: list[str] | None = None) -> dict[str, Any]:
    return {"kind": "tablets", "data_dirs": data_dirs or [], "tables": tables}


def all_types() -> Any:
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    builder.add_column("i8", kudu.int8, encoding="plain")
    builder.add_column("i16", kudu.int16, encoding="rle", compression="lz4")
    builder.add_column("i32", kudu.int32, encoding="bitshuffle", compression="none")
    builder.add_column("i64", kudu.int64, compression="zlib")
    builder.add_column("flag", kudu.bool, encoding="rle")
    builder.add_column("f", kudu.float)
    builder.add_column("d", kudu.double, encoding="plain", compression="snappy")
    builder.add_column("s_dict", kudu.string, encoding="dict")
    builder.add_column("s_prefix", kudu.string, encoding="prefix", compression="lz4")
    builder.add_column("s_plain", kudu.string, encoding="plain", comment="as it comes")
    builder.add_column("b", kudu.binary, compression="zlib")
    builder.add_column("at", kudu.unixtime_micros)
    builder.add_column("day", kudu.date)
    builder.add_column("d9", kudu.decimal, precision=9, scale=2)
    builder.add_column("d18", kudu.decimal, precision=18, scale=0)
    builder.add_column("d38", kudu.decimal, precision=38, scale=10)
    builder.add_column("vc", kudu.varchar, length=12)
    builder.add_column("required", kudu.int32, nullable=False, default=7)
    return builder.build()


def typed_row(luck: random.Random, id_: int) -> dict[str, Any]:
    def some(value: Any) -> Any:
        return None if luck.random() < 0.15 else value

    edge = luck.random() < 0.2
    return {
        "id": id_, "i8": some(luck.choice([-128, 127, 0]) if edge else luck.randrange(-128, 128)),
        "i16": some(luck.choice([-2**15, 2**15 - 1]) if edge else id_ // 10), "i32": some(luck.randrange(-2**31, 2**31)),
        "i64": some(luck.choice([-2**63, 2**63 - 1]) if edge else luck.getrandbits(40)), "flag": some(id_ % 3 == 0),
        "f": some(luck.choice([float("inf"), -0.0, 2.0**-140]) if edge else luck.randrange(-10**6, 10**6) / 8),
        "d": some(luck.choice([float("-inf"), 5e-324, 1.7976931348623157e308]) if edge else luck.random()),
        "s_dict": some(luck.choice(WORDS)), "s_prefix": some(f"common/prefix/{id_:06d}"),
        "s_plain": some("" if edge else " ".join(luck.choices(WORDS, k=5))),
        "b": some(b"\0\xff\0" if edge else luck.randbytes(luck.randrange(0, 40))),
        "at": some(datetime.datetime(1969 if edge else 2026, 3, 4, 5, 6, 7, id_, datetime.UTC)),
        "day": some(datetime.date(1, 1, 1) if edge else datetime.date(2026, 1, 1) + datetime.timedelta(id_)),
        "d9": some(decimal.Decimal("-9999999.99") if edge else decimal.Decimal(id_).scaleb(-2)),
        "d18": some(decimal.Decimal(10**18 - 1) if edge else decimal.Decimal(id_)),
        "d38": some(decimal.Decimal("-" + "9" * 28 + "." + "9" * 10) if edge else decimal.Decimal(f"{id_}.0000000001")),
        "vc": some("zwölf Zeich."[:luck.randrange(0, 13)]), "required": luck.randrange(100),
    }


def small_schema(*more: tuple[str, Any]) -> Any:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).primary_key()
    builder.add_column("name", kudu.string)
    builder.add_column("n", kudu.int32)
    for name, kind in more:
        builder.add_column(name, kind)
    return builder.build()


def small_rows(ids: Any, turn: int) -> list[dict[str, Any]]:
    return [{"id": i, "name": None if i % 7 == turn % 7 else f"{WORDS[(i + turn) % len(WORDS)]} {turn}",
             "n": None if i % 5 == turn % 5 else i * turn % 1000} for i in ids]


def fill_all_types(model: Model, flush: Callable[[], Any]) -> None:
    """Flushed rows, changes of them in files and in memory, deletes, and rows in memory."""
    luck = random.Random(11)
    model.upsert([typed_row(luck, i) for i in range(0, 300, 2)])
    flush()
    model.upsert([typed_row(luck, i) for i in range(0, 300, 10)])
    model.delete([(i,) for i in range(4, 300, 40)])
    model.upsert([typed_row(luck, i) for i in range(1, 90, 3)])
    flush()
    model.upsert([{"id": i, "s_dict": "updated", "i32": None} for i in range(0, 60, 10)])
    model.upsert([typed_row(luck, i) for i in range(1001, 1040)])
    model.delete([(1005,), (0,), (1,)])


def tablet_killed(folder: Path) -> dict[str, Any]:
    """All column types; nobody closed it, and some rows are in the log only."""
    assert inner("tablet_killed_inner", folder).wait() == -signal.SIGKILL
    return tablets_truth({"table": left_by(folder)})


def tablet_killed_inner(folder: Path) -> None:
    t = Tablet.create(folder / "kudu", all_types(), maintenance="manual", history_seconds=-1)
    model = TabletModel(t)
    fill_all_types(model, t.flush)
    model.note()
    (folder / "truth").write_text(json.dumps(model.truth(closed=False)))
    die()


def tablet_killed_in_a_flush(folder: Path) -> dict[str, Any]:
    """In two data directories, with blocks that no superblock names, and the notes of them."""
    for _ in range(50):
        process = inner("tablet_killed_in_a_flush_inner", folder)
        until("the rows are written", (folder / "truth").exists)
        notes = list(folder.glob("disk?/data/kudu-storage.unfinished"))
        while process.poll() is None and not any(note.stat().st_size for note in notes):
            pass
        process.kill()
        process.wait()
        truth = left_by(folder)
        check = subprocess.run([sys.executable, "-m", "kudu_storage", "fs", "check", f"--fs_wal_dir={folder / 'kudu'}",
                                f"--fs_data_dirs={folder / 'disk1'},{folder / 'disk2'}"], capture_output=True, text=True)
        if "Total orphaned blocks: " in check.stdout and "Total orphaned blocks: 0" not in check.stdout:
            return tablets_truth({"table": truth}, ["disk1", "disk2"])
        for made in list(folder.iterdir()):
            shutil.rmtree(made)
    raise AssertionError("no flush was hit")


def tablet_killed_in_a_flush_inner(folder: Path) -> None:
    t = Tablet.create(folder / "kudu", small_schema(), maintenance="manual",
                      fs_data_dirs=[folder / "disk1", folder / "disk2"])
    model = TabletModel(t)
    model.upsert(small_rows(range(0, 400, 2), 1))
    t.flush()
    model.upsert(small_rows(range(1, 400, 6), 2))
    (folder / "truth.new").write_text(json.dumps(model.truth(closed=False)))
    (folder / "truth.new").rename(folder / "truth")
    time.sleep(0.5)
    t.flush()
    die()


def tablet_history(folder: Path) -> dict[str, Any]:
    """Every version is kept for ever, also by compactions; and positions of scans that rest."""
    with Tablet.create(folder / "kudu", small_schema(), maintenance="manual", history_seconds=-1) as t:
        model = TabletModel(t)
        times = []
        for turn in range(1, 7):
            model.upsert(small_rows(range(turn % 3, 150, 2), turn))
            if turn > 1:
                model.delete([(i,) for i in range(6 + turn % 3, 150, 18) if (i,) in model.rows])
            times.append(model.note())
            if turn in (2, 4):
                model.rest(10 * turn)
                t.flush()
            if turn == 4:
                t.compact()
        truth = model.truth(changes=[(times[0], times[3]), (times[2], times[5])])
    return tablets_truth({"table": truth})


def tablet_read_by_a_clock_that_was_ahead(folder: Path) -> dict[str, Any]:
    """A snapshot in 2040, of which only the mark beside the log knows. What is written later must not show in it."""
    with Tablet.create(folder / "kudu", small_schema(), maintenance="manual", history_seconds=-1) as t:
        model = TabletModel(t)
        model.upsert(small_rows(range(60), 1))
        t.flush()
        model.upsert(small_rows(range(40, 90), 2))
        truth = model.truth(closed=False)
    assert inner("tablet_read_inner", folder, ahead_s=20 * 365 * 86_400).wait() == 0
    truth["snapshots"][str(left_by(folder))] = truth["rows"]
    return tablets_truth({"table": truth})


def tablet_read_inner(folder: Path) -> None:
    with Tablet.open(folder / "kudu", maintenance="manual") as t:
        (folder / "truth").write_text(str(t.now()))


# -- replicas ----------------------------------------------------------------------------------------------------------
GROUP = "ledger"


async def load(replicas: list[Any], state: dict[str, Any], first: int, count: int) -> None:
    for i in range(first, first + count):
        state[f"key {i % 90}"] = f"{WORDS[i % len(WORDS)]} {i}"
        state[f"counter {i % 7}"] = state.get(f"counter {i % 7}", 0) + i
        await propose(replicas, {"set": [f"key {i % 90}", state[f"key {i % 90}"]]})
        await propose(replicas, {"add": [f"counter {i % 7}", i]})
    await all_level(replicas)
    assert all(replica.machine.values == state for replica in replicas), "the replicas are not what was proposed"


async def started(folder: Path, peers: dict[str, str]) -> list[Any]:
    made = [RaftReplica(folder / name, me=name, peers=peers, sm=Ledger(), group=GROUP, segment_size="16KiB",
                        durability="os") for name in peers]
    await asyncio.gather(*[replica.start() for replica in made])
    return made


async def voters(replicas: list[Any], names: str) -> None:
    end = time.monotonic() + 60
    while any(sorted(replica.status().config.voters) != list(names) for replica in replicas):
        assert time.monotonic() < end, [replica.status().config for replica in replicas]
        await asyncio.sleep(0.05)


def replicas_truth(folder: Path, names: str, state: dict[str, Any]) -> dict[str, Any]:
    """Each member's last operation is looked up in a copy of its folder."""
    async def look_at(name: str) -> dict[str, Any]:
        copy = shutil.copytree(folder / name, folder / "looked-at")
        async with RaftReplica(copy, me=name, peers=free_addresses(list(names)), sm=Ledger(), group=GROUP,
                               transport=MemoryNetwork().transport(name)) as replica:
            status = replica.status()
        shutil.rmtree(copy)
        trail = [line.replace("\t", " ") for path in (folder / name / "trail").iterdir()
                 for line in path.read_text().splitlines()]
        assert len(trail) > 3 and trail == trail_of(folder / name)
        return {"last": str(status.last), "term": status.term, "snapshot_index": status.snapshot_index, "trail": trail}

    return {"kind": "replicas", "group": GROUP, "state": state,
            "members": {name: asyncio.run(look_at(name)) for name in names}}


def replicas_moved_and_replaced(folder: Path) -> dict[str, Any]:
    """Snapshots; d joined and a left; all moved to other addresses; c lost its files and was taken back."""
    async def run() -> None:
        peers = free_addresses(list("abcd"))
        made = await started(folder, {name: peers[name] for name in "abc"})
        await load(made, state, 0, 200)
        for replica in made:
            await replica.snapshot()
        made.append(RaftReplica(folder / "d", me="d", peers=peers, sm=Ledger(), group=GROUP, join=True))
        await made[-1].start()
        await (await leader_of(made)).change_config(add={"d": peers["d"]}, timeout=30)
        await voters(made, "abcd")
        if made[0].is_leader:
            await made[0].transfer_leadership("b", timeout=30)
        await (await leader_of(made)).change_config(remove=["a"], timeout=30)
        await made.pop(0).close()
        await load(made, state, 200, 40)
        await asyncio.gather(*[replica.close() for replica in made])
        shutil.rmtree(folder / "a")
        shutil.rmtree(folder / "c")
        made = await started(folder, free_addresses(list("bcd")))
        await load(made, state, 240, 40)
        await asyncio.sleep(2)
        await voters(made, "bcd")
        await load(made, state, 280, 10)
        await asyncio.gather(*[replica.close() for replica in made])

    state: dict[str, Any] = {}
    asyncio.run(run())
    return replicas_truth(folder, "bcd", state)


def replicas_killed(folder: Path) -> dict[str, Any]:
    """The first leader was closed and is behind; the two others died at once, after their last answer."""
    assert inner("replicas_killed_inner", folder).wait() == -signal.SIGKILL
    return replicas_truth(folder, "abc", left_by(folder))


def replicas_killed_inner(folder: Path) -> None:
    async def run() -> None:
        state: dict[str, Any] = {}
        made = await started(folder, free_addresses(list("abc")))
        await load(made, state, 0, 80)
        first = await leader_of(made)
        await first.close()
        made.remove(first)
        await load(made, state, 80, 20)
        await asyncio.sleep(0.5)        # for the trails
        await load(made, state, 100, 20)
        (folder / "truth").write_text(json.dumps(state))
        die()

    asyncio.run(run())


# -- clusters ----------------------------------------------------------------------------------------------------------
class TableModel(Model):
    """to_insert: rows for a later version, each with what it must become. to_refuse: rows that have no range.
    to_add: the name of a column that was dropped."""

    def __init__(self, client: Any, name: str, replicas: int, owner: str, comment: str) -> None:
        super().__init__(client.table(name), client.new_session(timeout_ms=PATIENCE_MS))
        self.client = client
        self.said = {"replicas": replicas, "owner": owner, "comment": comment, "to_insert": [], "to_refuse": [],
                     "to_add": None}

    def note(self) -> None:
        """The rows as of now, for a snapshot."""
        self.snapshots[self.client.latest_observed_timestamp().isoformat()] = in_order(self.counted())
        time.sleep(0.05)

    def truth(self) -> dict[str, Any]:
        table, rows = self.client.table(self.table.name), in_order(self.counted())
        assert in_order(rows_of(table.scanner())) == rows, f"table {table.name} is not what was written"
        return {"id": table.id, "schema": schema_facts(table.schema), "rows": rows, "tablets": tablets_of(table),
                "snapshots": self.snapshots, **self.said}


class Story:
    """What happens to one cluster."""

    def __init__(self, cluster: Any, client: Any, truth: dict[str, Any]) -> None:
        self.cluster, self.client, self.truth = cluster, client, truth
        self.replicas = min(len(cluster.tservers), 3)
        self.models: list[TableModel] = []

    def create(self, name: str, schema: Any, partitioning: Any, *, replicas: int = 0, comment: str = "") -> TableModel:
        replicas = replicas or self.replicas
        self.client.create_table(name, schema, partitioning, n_replicas=replicas, owner="ada", comment=comment)
        self.models.append(TableModel(self.client, name, replicas, "ada", comment))
        return self.models[-1]

    def running(self) -> list[Any]:
        return [server for server in self.cluster.servers if server.pid]

    def flush(self) -> None:
        """All tablets, and the catalog."""
        def is_flushed(server: Any) -> bool:
            with urllib.request.urlopen(f"{server.url}metrics?types=server&metrics=rows_memory_bytes") as answer:
                return json.load(answer)[0]["metrics"][0]["value"] == 0

        for server in self.running():
            self.cluster.set_flag(server, "flush_threshold_mb", 0)
        time.sleep(1)
        until("all is flushed", lambda: all(map(is_flushed, self.running())))
        for server in self.running():
            self.cluster.set_flag(server, "flush_threshold_mb", 1024)

    def end(self, *, killed: bool) -> None:
        self.truth["tables"] = {model.table.name: model.truth() for model in self.models}
        if killed:
            self.cluster.kill(*self.running())

    # The tables. Each stops twice, for a flush.
    def all_types(self) -> Iterator[None]:
        model = self.create("all types", all_types(), kudu.Partitioning().add_hash_partitions("id", 3, seed=7),
                            comment="one of each, Grüße")
        luck = random.Random(12)
        model.upsert([typed_row(luck, i) for i in range(0, 200, 2)])
        yield
        model.upsert([typed_row(luck, i) for i in (*range(0, 200, 10), *range(1, 60, 3))])
        model.delete([(i,) for i in range(4, 200, 40)])
        yield
        model.upsert([{"id": i, "s_dict": "updated", "i32": None} for i in range(0, 60, 10)])
        model.upsert([typed_row(luck, i) for i in range(1001, 1030)])
        model.delete([(1005,), (0,), (1,)])
        model.said["to_insert"] = [[{"id": 5000}, [5000, *[None] * 17, 7]]]

    def ranges(self) -> Iterator[None]:
        """By hash and range; one range has buckets of its own, one was added and one dropped."""
        def rows(years: Any, turn: int) -> list[dict[str, Any]]:
            return [{"year": year, "host": host, "n": n, "load": None if n % 4 == turn else n * turn / 8}
                    for year in years for host in ("", "a\0b", "nörd", "süd\U0001f980") for n in range(turn, 12, 2)]

        builder = kudu.schema_builder()
        builder.add_column("year", kudu.int16, nullable=False)
        builder.add_column("host", kudu.string, nullable=False)
        builder.add_column("n", kudu.int32, nullable=False)
        builder.add_column("load", kudu.double)
        builder.set_primary_keys(["year", "host", "n"])
        partitioning = kudu.Partitioning().add_hash_partitions("host", 2).set_range_partition_columns("year")
        partitioning.add_range_partition(None, {"year": 2000}).add_range_partition({"year": 2000}, {"year": 2010})
        model = self.create("ranges", builder.build(), partitioning)
        model.upsert(rows((-5, 1999, 2000, 2009), 1))
        yield
        alterer = self.client.new_table_alterer(model.table)
        alterer.add_custom_range_partition(
            kudu.RangePartition({"year": 2020}, {"year": 2030}).add_hash_partitions(["host", "n"], 3))
        alterer.drop_range_partition({"year": 2000}, {"year": 2010})
        model.table = alterer.alter()
        model.rows = {key: row for key, row in model.rows.items() if key[0] < 2000}
        model.upsert(rows((1999, 2020, 2029), 2))
        yield
        model.upsert(rows((-5, 2020), 3))
        model.delete([key for key in model.rows if key[2] == 4])
        model.said["to_refuse"] = [{"year": year, "host": "h", "n": 0} for year in (2005, 2030)]

    def altered(self) -> Iterator[None]:
        """So much is written after the first change that the log's beginning goes, and that change with it."""
        model = self.create("before", small_schema(("old", kudu.double)),
                            kudu.Partitioning().set_range_partition_columns("id"))
        model.upsert([{**row, "old": row["id"] / 4} for row in small_rows(range(0, 100, 2), 1)])
        yield
        alterer = self.client.new_table_alterer(model.table)
        alterer.add_column("age", kudu.int32, nullable=False, default=-3)
        alterer.add_column("note", kudu.string, nullable=True, compression="lz4")
        alterer.alter_column("name", rename_to="full_name").compression("zlib")
        alterer.drop_column("old")
        model.table = alterer.rename("after").set_owner("bo").set_comment("was before").alter()
        for row in model.rows.values():
            row.update(full_name=row.pop("name"), age=-3)
        for turn in range(12):
            model.upsert([{"id": i, "age": i, "note": f"{turn} " * 10_000} for i in range(0, 100, 9)])
        yield
        until("the log is collected", lambda: len(list(self.cluster.folder.glob(
            "tserver-*/wals/*/.kudu-storage.log-start"))) >= self.replicas)
        alterer = self.client.new_table_alterer(model.table)
        alterer.add_column("fixed", kudu.int64, nullable=True).immutable()
        alterer.alter_column("age").default(44)
        model.table = alterer.alter()
        model.upsert([{"id": i, "full_name": "fixed", "age": 1, "fixed": i * i} for i in range(1000, 1010)])
        model.said.update(owner="bo", comment="was before", to_add="old",
                          to_insert=[[{"id": 2000}, [2000, None, None, 44, None, None]]])

    def numbered(self) -> Iterator[None]:
        """A key that several rows have. The highest number is in the log only, and the count goes on from it."""
        def insert(count: int) -> None:
            nonlocal number
            for _ in range(count):
                number += 1
                row = {"shop": f"shop {number % 3}", "amount": number * 10}
                model.session.apply(model.table.new_insert(row))
                model.rows[row["shop"], number] = {**row, "auto_incrementing_id": number}
            model.session.flush()

        builder = kudu.schema_builder()
        builder.add_column("shop", kudu.string, nullable=False).non_unique_primary_key()
        builder.add_column("amount", kudu.int32)
        model = self.create("numbered", builder.build(), kudu.Partitioning().set_range_partition_columns("shop"))
        number = 0
        insert(30)
        yield
        insert(20)
        yield
        insert(10)
        model.delete([key for key in model.rows if key[1] in (58, 59) or key[1] % 7 == 0])
        model.said["to_insert"] = [[{"shop": "shop 1", "amount": n}, ["shop 1", n, n]] for n in (61, 62)]

    def history(self) -> Iterator[None]:
        """Made by the command, with a setting of its own."""
        command("table", "create", self.cluster.master_addresses, json.dumps({
            "table_name": "history", "num_replicas": self.replicas, "owner": "ada",
            "schema": {"key_column_names": ["id"], "columns": [
                {"column_name": "id", "column_type": "INT64"},
                {"column_name": "name", "column_type": "STRING", "is_nullable": True},
                {"column_name": "n", "column_type": "INT32", "is_nullable": True}]},
            "partition": {"range_partition": {"columns": ["id"], "range_splits": [{"split_values": ["30"]}]}},
            "extra_configs": {"configs": {"kudu.table.history_max_age_sec": str(LONG_S)}}}))
        model = TableModel(self.client, "history", self.replicas, "ada", "")
        self.models.append(model)
        for turn in range(1, 4):
            model.upsert(small_rows(range(turn, 60, 2), turn))
            model.delete([key for key in model.rows if key[0] % 9 == turn])
            model.note()
            if turn < 3:
                yield

    def deleted(self) -> Iterator[None]:
        """One is gone, one can be recalled."""
        gone, kept = (self.create(name, small_schema(), kudu.Partitioning().add_hash_partitions("id", 2))
                      for name in ("gone", "soft-deleted"))
        for model in gone, kept:
            model.upsert(small_rows(range(40), 1))
            self.models.remove(model)
        yield
        self.client.delete_table("gone")
        yield
        kept.upsert(small_rows(range(30, 50), 2))
        self.truth["soft_deleted"]["soft-deleted"] = kept.truth()
        self.client.soft_delete_table("soft-deleted", LONG_S)

    def single(self) -> Iterator[None]:
        """One replica."""
        model = self.create("single", small_schema(), kudu.Partitioning().set_range_partition_columns("id"), replicas=1)
        for turn in range(1, 4):
            model.upsert(small_rows(range(turn, 50, 3), turn))
            if turn < 3:
                yield

    def tell(self, *tables: Iterator[None]) -> None:
        for turn in range(3):
            for table in tables:
                next(table, None)
            if turn < 2:
                self.flush()

    def model(self, name: str) -> TableModel:
        return next(model for model in self.models if model.table.name == name)

    def move_a_replica(self, name: str) -> None:
        """By a copy; a tombstone stays."""
        tablet = self.client.table(name).scan_token_builder().build()[0].tablet()
        has = [replica.ts().uuid() for replica in tablet.replicas()]
        spare = next(server.uuid for server in self.cluster.tservers if server.uuid not in has)
        command("tablet", "change_config", "move_replica", self.cluster.master_addresses, tablet.id(), has[0], spare)


@contextlib.contextmanager
def story_of(folder: Path, base_port: int, masters: int, tservers: int, **said: Any) -> Iterator[Story]:
    """The ports are above those that Linux hands out."""
    truth = {"kind": "cluster", "masters": masters, "tservers": tservers, "secured": None, "soft_deleted": {},
             "flags": {}, "master_flags": {}, "tserver_flags": {}, **said}
    small = {"log_segment_size_mb": 1, "log_compression_codec": "no_compression"}       # for now only
    with ports_held(list(range(base_port, base_port + masters + tservers))), \
            cluster_in(folder, {**truth, "tserver_flags": {**small, **truth["tserver_flags"]}}, base_port=base_port,
                       web=True) as cluster, cluster.connect(admin_timeout_ms=PATIENCE_MS) as client:
        truth["ports"] = {server.name: int(server.address.split(":")[1]) for server in cluster.servers}
        truth["uuids"] = {server.name: server.uuid for server in cluster.servers}
        yield Story(cluster, client, truth)
        assert not cluster.crashed()
    for pattern in ("*-?.log", "*-?.json"):
        for path in (folder / "cluster").glob(pattern):
            path.unlink()


def cluster_stopped(folder: Path) -> dict[str, Any]:
    with story_of(folder, 63411, 1, 3) as s:
        s.tell(s.all_types(), s.ranges(), s.altered(), s.numbered(), s.history(), s.deleted(), s.single())
        s.end(killed=False)
    return s.truth


def cluster_killed(folder: Path) -> dict[str, Any]:
    """One tablet server died before the others, and lacks rows and a change of columns."""
    with story_of(folder, 63421, 1, 3) as s:
        s.tell(s.all_types(), s.ranges(), s.altered(), s.numbered(), s.history(), s.deleted())
        s.cluster.kill_leader("after")
        model = s.model("after")
        alterer = s.client.new_table_alterer(model.table)
        alterer.alter_column("n", rename_to="number")
        model.table = alterer.alter()
        for row in model.rows.values():
            row["number"] = row.pop("n", None)
        model.upsert([{"id": i, "age": 2, "number": -i} for i in range(90, 110)])
        s.model("all types").upsert([typed_row(random.Random(i), i) for i in range(190, 210)])
        s.end(killed=True)
    return s.truth


def cluster_of_three_masters_stopped(folder: Path) -> dict[str, Any]:
    """Four tablet servers with a file for each block; a replica has moved."""
    with story_of(folder, 63431, 3, 4, tserver_flags={"block_manager": "file", "log_compression_codec": "snappy"}) as s:
        s.tell(s.ranges(), s.numbered(), s.history(), s.deleted())
        s.move_a_replica("numbered")
        s.end(killed=False)
    return s.truth


def cluster_of_three_masters_killed(folder: Path) -> dict[str, Any]:
    """The leading master died before the others, and knows nothing of the last table."""
    with story_of(folder, 63441, 3, 3, flags={"log_force_fsync_all": True, "log_compression_codec": "lz4"},
                  tserver_flags={"log_compression_codec": "lz4"}) as s:
        s.tell(s.all_types(), s.numbered(), s.deleted())
        s.cluster.kill_leader()
        s.cluster.leader()
        s.create("late", small_schema(), kudu.Partitioning().add_hash_partitions("id", 2)).upsert(small_rows(range(50), 1))
        s.end(killed=True)
    return s.truth


def cluster_secured(folder: Path) -> dict[str, Any]:
    """The catalog has an authority and a signing key, each under a password. They protect nothing."""
    async def answer_of(master: Any) -> Any:
        host, port = master.address.split(":")
        channel = Channel(host, int(port), ConnectionOptions(user="ada", encryption_policy=EncryptionPolicy.REQUIRED))
        answer = await Proxy(channel, "kudu.master.MasterService").call("ConnectToMaster")
        await channel.close()
        return answer.message

    with story_of(folder, 63451, 1, 3, secured=True,
                  flags={"rpc_encryption": "required", "rpc_encrypt_loopback_connections": True},
                  tserver_flags={"tserver_enforce_access_control": True},
                  master_flags={"ipki_ca_cert_expiration_seconds": LONG_S, "authn_token_validity_seconds": LONG_S,
                                "ipki_private_key_password_cmd": "echo for-the-authority",
                                "tsk_private_key_password_cmd": "echo for-the-tokens"}) as s:
        s.tell(s.all_types(), s.numbered())
        answer = asyncio.run(answer_of(s.cluster.masters[0]))
        s.truth["secured"] = {"authority": ssl.DER_cert_to_PEM_cert(answer.ca_cert_der[0]),
                              "token": base64.b64encode(answer.authn_token.SerializeToString()).decode()}
        s.end(killed=False)
    return s.truth


# -- all ---------------------------------------------------------------------------------------------------------------
MAKERS = [log_cut_and_collected, log_killed, tablet_killed, tablet_killed_in_a_flush, tablet_history,
          tablet_read_by_a_clock_that_was_ahead, replicas_moved_and_replaced, replicas_killed, cluster_stopped,
          cluster_killed, cluster_of_three_masters_stopped, cluster_of_three_masters_killed, cluster_secured]


def make(maker: Any) -> None:
    name = maker.__name__.replace("_", "-")
    folder = Path(tempfile.mkdtemp(prefix="make-"))
    try:
        truth = {"made_by": kudu_storage.__version__, **maker(folder)}
        # GNU tar, because it notes which parts of a file are holes.
        subprocess.run(["tar", "--create", "--xz", "--sparse", "--format=gnu", "--sort=name", "--owner=0", "--group=0",
                        "--numeric-owner", f"--mtime=@{int(time.time())}", f"--file={HERE / name}.tar.xz",
                        f"--directory={folder}", *sorted(os.listdir(folder))], check=True)
        (HERE / f"{name}.json").write_text(json.dumps(truth, ensure_ascii=False, separators=(",", ":")) + "\n", "utf-8")
        size = sum(path.stat().st_blocks * 512 for path in folder.rglob("*") if path.is_file())
        print(f"{name}: {size:,} bytes in files, {(HERE / f'{name}.tar.xz').stat().st_size:,} packed", flush=True)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def main() -> int:
    if "CLOCK_SHIFT_S" not in os.environ:
        with tempfile.TemporaryDirectory() as folder:
            subprocess.run(["cc", "-shared", "-fPIC", "-o", f"{folder}/clock.so", "-x", "c", "-", "-ldl"],
                           input=CLOCK.encode(), check=True)
            shifted = {"LD_PRELOAD": f"{folder}/clock.so", "CLOCK_SHIFT_S": str(THEN - int(time.time()))}
            return subprocess.run([sys.executable, *sys.argv], env={**os.environ, **shifted}).returncode
    if sys.argv[1:2] == ["--inner"]:
        globals()[sys.argv[2]](Path(sys.argv[3]), *sys.argv[4:])
        return 0
    assert THEN <= time.time() < THEN + 86_400, "the clock is not shifted"
    wanted = [name.replace("-", "_") for name in sys.argv[1:]]
    for maker in MAKERS:
        if not wanted or maker.__name__ in wanted:
            make(maker)
    return 0


if __name__ == "__main__":
    sys.exit(main())
