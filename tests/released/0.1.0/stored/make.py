# ruff: noqa: E501
"""Makes the folders that stored_check.py opens: run once, with the version that they are to stand for.

    python make.py [NAME ...]       writes NAME.tar.xz and NAME.json beside this file

The truth is what was written, as this program counts it itself; the version that writes must read the same.

The files beside this one were made under a clock that stood in 2020 (any LD_PRELOAD that shifts it will do): times to come
are refused, by tablets and between replicas, so a machine whose clock is behind could not open them otherwise.
"""
from __future__ import annotations

import asyncio
import datetime
import decimal
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from stored_check import (
    Ledger,
    all_level,
    entry_fact,
    free_addresses,
    leader_of,
    plain_rows,
    propose,
    schema_facts,
    until_level,
)

import kudu_storage
import kudu_storage.client as kudu
from consensus import MemoryNetwork, RaftReplica
from kudu_storage import Log, Tablet
from kudu_storage.wal.retention import RetentionPolicy

HERE = Path(__file__).resolve().parent
WORDS = ["debit", "credit", "alpha", "beta", "gamma", "Grüße", "Ωmega", "日本", "🦀", "log", "tablet", "replica"]


def die() -> None:
    """As by `kill -9`: nothing is closed."""
    os.kill(os.getpid(), signal.SIGKILL)


def in_a_process_that_dies(function: str, folder: Path) -> None:
    done = subprocess.run([sys.executable, __file__, "--inner", function, str(folder)], check=False)
    assert done.returncode == -signal.SIGKILL, done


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


def _log(folder: Path, seed: int, **options: Any) -> dict[str, Any]:
    data = payloads(seed, 500)
    with Log.open(folder / "log", create=True, segment_size="16KiB", **options) as log:
        for i in range(0, len(data), 10):
            if i == 220:
                log.term = 3
            log.append_many(data[i:i + 10]).wait(timeout=60)
        assert len(log.segments()) > 2
    return log_truth(folder, data)


def log_none_fsync(folder: Path) -> dict[str, Any]:
    return _log(folder, 1, compression="none", durability="fsync")


def log_snappy_os(folder: Path) -> dict[str, Any]:
    return _log(folder, 2, compression="snappy", durability="os")


def log_lz4_interval(folder: Path) -> dict[str, Any]:
    return _log(folder, 3, compression="lz4", durability="interval:50ms")


def log_zlib_fsync(folder: Path) -> dict[str, Any]:
    return _log(folder, 4, compression="zlib", durability="fsync", tablet_id="0123456789abcdef0123456789abcdef")


def log_each_codec_in_turn(folder: Path) -> dict[str, Any]:
    data = payloads(5, 200)
    for turn, codec in enumerate(["lz4", "none", "zlib", "snappy"]):
        with Log.open(folder / "log", create=True, compression=codec) as log:
            log.append_many(data[turn * 50:(turn + 1) * 50]).wait(timeout=60)
    return log_truth(folder, data)


def log_truncated(folder: Path) -> dict[str, Any]:
    data = payloads(6, 300)
    with Log.open(folder / "log", create=True, segment_size="16KiB") as log:
        log.append_many(data).wait(timeout=60)
        log.truncate_after(137)
        log.term = 4
        log.append_many(data[200:260]).wait(timeout=60)
        log.truncate_after(190)
    return log_truth(folder, data[:137] + data[200:253])


def log_collected(folder: Path) -> dict[str, Any]:
    """An anchor kept a part of it; the policy two more segments."""
    data = payloads(7, 400)
    with Log.open(folder / "log", create=True, segment_size="16KiB", retention=RetentionPolicy(segments_min=3)) as log:
        for i in range(0, len(data), 5):
            log.append_many(data[i:i + 5]).wait(timeout=60)
        with log.anchor(220, "a reader"):
            removed = log.gc()
            assert removed.segments and "a reader" in str(removed.blocked_by)
            first = log.first_index
    assert 1 < first <= 220
    return log_truth(folder, data, first)


def log_killed(folder: Path) -> dict[str, Any]:
    in_a_process_that_dies("log_killed_inner", folder)
    data = payloads(8, 260)
    return log_truth(folder, data)


def log_killed_inner(folder: Path) -> None:
    data = payloads(8, 260)
    log = Log.open(folder / "log", create=True, segment_size="64KiB")
    for i in range(0, len(data), 4):
        log.append_many(data[i:i + 4]).wait(timeout=60)
    die()


def log_killed_with_anchors(folder: Path) -> dict[str, Any]:
    in_a_process_that_dies("log_killed_with_anchors_inner", folder)
    first = int((folder / "first").read_text())
    (folder / "first").unlink()
    return log_truth(folder, payloads(9, 300), first)


def log_killed_with_anchors_inner(folder: Path) -> None:
    data = payloads(9, 300)
    log = Log.open(folder / "log", create=True, segment_size="16KiB", durability="os", compression="none")
    for i in range(0, len(data), 3):
        log.append_many(data[i:i + 3]).wait(timeout=60)
    anchors = log.anchor(100, "a backup"), log.anchor(200, "a follower")
    assert log.gc().segments and all(anchor.held for anchor in anchors)
    (folder / "first").write_text(str(log.first_index))
    die()


# -- tablets -----------------------------------------------------------------------------------------------------------
class Model:
    """A table's rows, counted by this program: by key, values in column order."""

    def __init__(self, tablet: Tablet) -> None:
        self.tablet = tablet
        self.rows: dict[Any, dict[str, Any]] = {}
        self.snapshots: dict[str, list[list[Any]]] = {}

    @property
    def keys(self) -> list[str]:
        return [c.name for c in self.tablet.schema.columns if c.is_key]

    def upsert(self, rows: list[dict[str, Any]]) -> None:
        with self.tablet.new_session() as session:
            for row in rows:
                session.apply(self.tablet.new_upsert(row))
                key = tuple(row[k] for k in self.keys)
                old = self.rows.get(key, dict.fromkeys(self.tablet.schema.names))
                self.rows[key] = {**old, **row}

    def delete(self, keys: list[tuple[Any, ...]]) -> None:
        with self.tablet.new_session() as session:
            for key in keys:
                session.apply(self.tablet.new_delete(dict(zip(self.keys, key, strict=False))))
                del self.rows[key]

    def note(self) -> int:
        """The rows as of now, for a snapshot."""
        at = self.tablet.now()
        self.snapshots[str(at)] = plain_rows(self.tablet.scanner().set_snapshot(at).ordered())
        self.compare()
        return at

    def compare(self) -> None:
        got = self.tablet.scanner().ordered().read_all_tuples()
        names = self.tablet.schema.names
        wanted = [tuple(row.get(name) for name in names) for row in self.rows.values()]
        place = [names.index(k) for k in self.keys]
        assert sorted(got, key=lambda r: [str(r[p]) for p in place]) \
            == sorted(wanted, key=lambda r: [str(r[p]) for p in place]), "the tablet is not what was written"

    def truth(self, *, closed: bool = True, changes: list[tuple[int, int]] | None = None) -> dict[str, Any]:
        t = self.tablet
        self.compare()
        return {"tablet_id": t.tablet_id, "schema": schema_facts(t.schema), "closed": closed,
                "rows": plain_rows(t.scanner().ordered()), "checksum": t.checksum(), "snapshots": self.snapshots,
                "changes": [[since, until, plain_rows(t.scanner().set_diff(since, until))]
                            for since, until in changes or []],
                "last": str(t.log.last)}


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


def _all_types(t: Tablet) -> Model:
    """Flushed rows, changes of them in files and in memory, deletes, and rows in memory."""
    luck = random.Random(11)
    model = Model(t)
    model.upsert([typed_row(luck, i) for i in range(0, 400, 2)])
    t.flush()
    model.upsert([typed_row(luck, i) for i in range(0, 400, 10)])
    model.delete([(i,) for i in range(4, 400, 40)])
    t.flush()
    model.upsert([typed_row(luck, i) for i in range(1, 120, 3)])
    t.flush()
    model.upsert([{"id": i, "s_dict": "updated", "i32": None} for i in range(0, 60, 10)])
    model.upsert([typed_row(luck, i) for i in range(1001, 1060)])
    model.delete([(1005,), (0,), (1,)])
    return model


def tablet_all_types(folder: Path) -> dict[str, Any]:
    with Tablet.create(folder / "kudu", all_types(), maintenance="manual") as t:
        truth = _all_types(t).truth()
    return tablets_truth({"table": truth})


def tablet_killed(folder: Path) -> dict[str, Any]:
    """The same, and nobody closed it: some rows are in the log only."""
    in_a_process_that_dies("tablet_killed_inner", folder)
    truth = json.loads((folder / "truth").read_text())
    (folder / "truth").unlink()
    return tablets_truth({"table": truth})


def tablet_killed_inner(folder: Path) -> None:
    t = Tablet.create(folder / "kudu", all_types(), maintenance="manual", compression="zlib")
    truth = _all_types(t).truth(closed=False)
    (folder / "truth").write_text(json.dumps(truth))
    die()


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


def tablet_compacted_and_collected(folder: Path) -> dict[str, Any]:
    """Many rowsets merged, the log's beginning gone."""
    with Tablet.create(folder / "kudu", small_schema(), maintenance="manual", segment_size="16KiB", durability="os",
                       rowset_size="8KiB") as t:
        model = Model(t)
        for turn in range(1, 9):
            model.upsert(small_rows(range(turn, 1500, 5 + turn), turn))
            model.delete([(i,) for i in range(turn, 1500, (5 + turn) * 9)])
            t.flush()
        t.compact()
        model.upsert(small_rows(range(3, 600, 11), 9))
        t.flush()
        assert t.log.gc().segments and t.log.first_index > 1
        model.upsert(small_rows(range(4, 600, 101), 10))
        truth = model.truth()
    return tablets_truth({"table": truth})


def tablet_history(folder: Path) -> dict[str, Any]:
    """Every version is kept for ever, also by compactions."""
    with Tablet.create(folder / "kudu", small_schema(), maintenance="manual", history_seconds=-1) as t:
        model = Model(t)
        times = []
        for turn in range(1, 7):
            model.upsert(small_rows(range(turn % 3, 150, 2), turn))
            if turn > 1:
                model.delete([(i,) for i in range(6 + turn % 3, 150, 18) if (i,) in model.rows])
            times.append(model.note())
            if turn in (2, 4):
                t.flush()
            if turn == 4:
                t.compact()
        truth = model.truth(changes=[(times[0], times[3]), (times[2], times[5])])
    return tablets_truth({"table": truth})


def tablet_altered(folder: Path) -> dict[str, Any]:
    with Tablet.create(folder / "kudu", small_schema(("old", kudu.double)), table_name="before",
                       maintenance="manual") as t:
        model = Model(t)
        model.upsert([{**row, "old": row["id"] / 4} for row in small_rows(range(0, 200, 2), 1)])
        t.flush()
        model.upsert(small_rows(range(1, 100, 4), 2))
        alterer = t.new_table_alterer()
        alterer.add_column("age", kudu.int32, nullable=False, default=-3)
        alterer.add_column("note", kudu.string, nullable=True, compression="lz4")
        alterer.alter_column("name", rename_to="full_name").compression("zlib")
        alterer.drop_column("old")
        alterer.rename("after")
        alterer.alter()
        for row in model.rows.values():
            row.update(full_name=row.pop("name"), age=-3, note=None)
            del row["old"]
        model.upsert([{"id": i, "full_name": f"new {i}", "n": i, "age": i, "note": "x" * (i % 9)}
                      for i in range(0, 300, 9)])
        alterer = t.new_table_alterer()
        alterer.add_column("fixed", kudu.int64, immutable=True)
        alterer.alter()
        for row in model.rows.values():
            row["fixed"] = None
        with t.new_session() as session:
            for i in range(1000, 1010):
                row = {"id": i, "full_name": "fixed", "n": None, "age": 1, "note": None, "fixed": i * i}
                session.apply(t.new_insert(row))
                model.rows[(i,)] = row
        truth = model.truth()
    return tablets_truth({"after": truth})


def tablets_in_several_directories(folder: Path) -> dict[str, Any]:
    """Two tables in one file system, blocks in three directories."""
    names = ["disk1", "disk2", "disk3"]
    place = {"fs_data_dirs": [folder / name for name in names]}
    builder = kudu.schema_builder()
    builder.add_column("region", kudu.string, nullable=False)
    builder.add_column("day", kudu.date, nullable=False)
    builder.add_column("number", kudu.int16, nullable=False)
    builder.add_column("amount", kudu.decimal, precision=12, scale=3)
    builder.set_primary_keys(["region", "day", "number"])
    with Tablet.create(folder / "kudu", small_schema(), table_name="people", maintenance="manual", **place) as people, \
            Tablet.create(folder / "kudu", builder.build(), table_name="orders", maintenance="manual",
                          fs_target_data_dirs_per_tablet=0, **place) as orders:
        one, other = Model(people), Model(orders)
        for turn in range(1, 4):
            one.upsert(small_rows(range(turn, 300, 4), turn))
            other.upsert([{"region": region, "day": datetime.date(2026, turn, 1 + i % 20), "number": i - 30,
                           "amount": None if i % 9 == 0 else decimal.Decimal(i * turn).scaleb(-3)}
                          for region in ("", "a\0b", "nörd", "süd\U0001f980") for i in range(60)])
            people.flush()
            if turn < 3:
                orders.flush()
        truth = tablets_truth({"people": one.truth(), "orders": other.truth()}, names)
    return truth


def tablet_in_a_file_block_store(folder: Path) -> dict[str, Any]:
    """A file system as `kudu-storage fs format --block_manager=file` lays it out."""
    subprocess.run([sys.executable, "-m", "kudu_storage", "fs", "format", f"--fs_wal_dir={folder / 'kudu'}",
                    "--block_manager=file"], check=True)
    with Tablet.create(folder / "kudu", small_schema()) as t:
        model = Model(t)
        model.upsert(small_rows(range(0, 300, 2), 1))
        t.flush()
        model.upsert(small_rows(range(0, 300, 3), 2))
        t.flush()
        truth = model.truth()
    return tablets_truth({"table": truth})


# -- replicas ----------------------------------------------------------------------------------------------------------
def members_truth(replicas: list[Any], group: str) -> dict[str, Any]:
    states = [r.machine.values for r in replicas]
    assert all(state == states[0] for state in states), "the replicas differ"
    return {"kind": "replicas", "group": group, "state": states[0],
            "members": {r.name: {"last": str(r.status().last), "term": r.status().term,
                                 "snapshot_index": r.status().snapshot_index} for r in replicas}}


async def load(replicas: list[Any], first: int, count: int) -> None:
    for i in range(first, first + count):
        await propose(replicas, {"set": [f"key {i % 90}", f"{WORDS[i % len(WORDS)]} {i}"]})
        await propose(replicas, {"add": [f"counter {i % 7}", i]})


async def settle(replicas: list[Any]) -> dict[str, Any]:
    """Level, and all COMMITs written."""
    await all_level(replicas)
    await asyncio.sleep(0.5)
    return members_truth(replicas, replicas_group)


replicas_group = "ledger"


def replicas_with_a_snapshot(folder: Path) -> dict[str, Any]:
    async def run() -> dict[str, Any]:
        peers = free_addresses(["a", "b", "c"])
        made = [RaftReplica(folder / n, me=n, peers=peers, sm=Ledger(), group=replicas_group, segment_size="16KiB",
                            durability="os") for n in peers]
        await asyncio.gather(*[r.start() for r in made])
        await load(made, 0, 300)
        await all_level(made)
        for replica in made:
            await replica.snapshot()
        await load(made, 300, 60)
        await all_level(made)
        await made[1].snapshot()            # one member has a later one
        await (await leader_of(made)).transfer_leadership()
        await load(made, 360, 40)
        truth = await settle(made)
        assert truth["members"]["b"]["snapshot_index"] > truth["members"]["a"]["snapshot_index"] > 0
        await asyncio.gather(*[r.close() for r in made])
        return truth

    return asyncio.run(run())


def replicas_after_membership_changes(folder: Path) -> dict[str, Any]:
    """d joined, one of the first three left."""
    async def run() -> dict[str, Any]:
        peers = free_addresses(["a", "b", "c", "d"])
        first = {n: peers[n] for n in "abc"}
        made = [RaftReplica(folder / n, me=n, peers=first, sm=Ledger(), group=replicas_group) for n in first]
        await asyncio.gather(*[r.start() for r in made])
        await load(made, 0, 50)
        new = RaftReplica(folder / "d", me="d", peers=peers, sm=Ledger(), group=replicas_group, join=True)
        await new.start()
        leader = (await leader_of(made))
        await leader.change_config(add={"d": peers["d"]}, timeout=30)
        made.append(new)
        end = time.monotonic() + 30
        while len(leader.status().config.voters) < 4 and time.monotonic() < end:
            await asyncio.sleep(0.05)
        if made[0].is_leader:
            await made[0].transfer_leadership("b", timeout=30)
        leader = (await leader_of(made))
        await leader.change_config(remove=["a"], timeout=30)
        await made.pop(0).close()
        shutil.rmtree(folder / "a")
        await load(made, 50, 50)
        truth = await settle(made)
        assert sorted(made[0].status().config.voters) == ["b", "c", "d"], made[0].status().config
        await asyncio.gather(*[r.close() for r in made])
        return truth

    return asyncio.run(run())


def replicas_one_killed(folder: Path) -> dict[str, Any]:
    """c died as by `kill -9` while the others went on."""
    async def run() -> dict[str, Any]:
        peers = free_addresses(["a", "b", "c"])
        inner = subprocess.Popen([sys.executable, __file__, "--inner", "replica_c", str(folder), json.dumps(peers)])
        made = [RaftReplica(folder / n, me=n, peers=peers, sm=Ledger(), group=replicas_group) for n in "ab"]
        await asyncio.gather(*[r.start() for r in made])
        await leader_of(made)           # c gives leadership away
        await load(made, 0, 80)
        leader = (await leader_of(made))
        end = time.monotonic() + 30
        while any(p.lag_ops for p in leader.status().peers) and time.monotonic() < end:
            await asyncio.sleep(0.05)
        inner.send_signal(signal.SIGKILL)
        inner.wait()
        await load(made, 80, 40)
        truth = await settle(made)
        await asyncio.gather(*[r.close() for r in made])
        return truth

    truth = asyncio.run(run())
    truth["members"]["c"] = asyncio.run(_look_at(folder, "c"))
    assert int(truth["members"]["c"]["last"].split(".")[1]) > 100
    return truth


async def _look_at(folder: Path, name: str) -> dict[str, Any]:
    """A killed member's last operation, from a copy."""
    copy = folder / "looked-at"
    shutil.copytree(folder / name, copy)
    network = MemoryNetwork()
    async with RaftReplica(copy, me=name, peers=free_addresses(["a", "b", "c"]), sm=Ledger(), group=replicas_group,
                           transport=network.transport(name)) as replica:
        status = replica.status()
    shutil.rmtree(copy)
    return {"last": str(status.last), "term": status.term, "snapshot_index": status.snapshot_index}


def replica_c(folder: Path, peers: str) -> None:
    async def run() -> None:
        async with RaftReplica(folder / "c", me="c", peers=json.loads(peers), sm=Ledger(), group=replicas_group) as me:
            while True:
                if me.is_leader:
                    await me.transfer_leadership()
                await asyncio.sleep(0.05)

    asyncio.run(run())


def replicas_with_replaced_operations(folder: Path) -> dict[str, Any]:
    """A leader that nobody heard appended operations; others' took their place."""
    async def run() -> dict[str, Any]:
        peers = free_addresses(["a", "b", "c"])
        network = MemoryNetwork()
        made = [RaftReplica(folder / n, me=n, peers=peers, sm=Ledger(), group=replicas_group,
                            transport=network.transport(n)) for n in peers]
        await asyncio.gather(*[r.start() for r in made])
        await load(made, 0, 40)
        old = (await leader_of(made))
        network.isolate(old.name)
        lost = [old.submit(json.dumps({"set": ["never", i]}).encode(), timeout=None) for i in range(25)]
        others = [r for r in made if r is not old]
        await load(others, 40, 40)
        network.heal()
        truth = await settle(others)
        await all_level(others)
        await until_level(made, others[0].status().applied_index)
        assert all(isinstance(r, kudu_storage.errors.Aborted) for r in await asyncio.gather(*lost, return_exceptions=True))
        truth = await settle(made)
        assert "never" not in truth["state"]
        await asyncio.gather(*[r.close() for r in made])
        return truth

    return asyncio.run(run())


# -- all ---------------------------------------------------------------------------------------------------------------
MAKERS = [log_none_fsync, log_snappy_os, log_lz4_interval, log_zlib_fsync, log_each_codec_in_turn, log_truncated,
          log_collected, log_killed, log_killed_with_anchors, tablet_all_types, tablet_killed,
          tablet_compacted_and_collected, tablet_history, tablet_altered, tablets_in_several_directories,
          tablet_in_a_file_block_store, replicas_with_a_snapshot, replicas_after_membership_changes,
          replicas_one_killed, replicas_with_replaced_operations]


def make(maker: Any) -> None:
    name = maker.__name__.replace("_", "-")
    folder = Path(tempfile.mkdtemp(prefix="make-"))
    try:
        truth = {"made_by": kudu_storage.__version__, **maker(folder)}
        # GNU tar, because it notes which parts of a file are holes.
        subprocess.run(["tar", "--create", "--xz", "--sparse", "--format=gnu", "--sort=name", "--owner=0", "--group=0",
                        "--numeric-owner", f"--file={HERE / name}.tar.xz", f"--directory={folder}",
                        *sorted(os.listdir(folder))], check=True)
        (HERE / f"{name}.json").write_text(json.dumps(truth, ensure_ascii=False, separators=(",", ":")) + "\n", "utf-8")
        size = sum(path.stat().st_blocks * 512 for path in folder.rglob("*") if path.is_file())
        print(f"{name}: {size:,} bytes in files, {(HERE / f'{name}.tar.xz').stat().st_size:,} packed", flush=True)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def main() -> None:
    if sys.argv[1:2] == ["--inner"]:
        globals()[sys.argv[2]](Path(sys.argv[3]), *sys.argv[4:])
        return
    wanted = [name.replace("-", "_") for name in sys.argv[1:]]
    for maker in MAKERS:
        if not wanted or maker.__name__ in wanted:
            make(maker)


if __name__ == "__main__":
    main()
