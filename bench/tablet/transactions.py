"""Transactions of ten rows against sqlite3's with a WAL and the same durability, taking turns: ratios by round.

    python bench tablet.transactions [--rounds 7] [--seconds 0.25] [--durability fsync os] [--dir DIR]

Both tables begin with 100,000 flushed rows of an int64 key, an int64 and a short string. Each row is one call, on both
sides. "fsync" stands against synchronous=FULL, and "os" against NORMAL, which syncs only at checkpoints.

The floor decides, logs and applies the same inserts, without the transaction's objects, checks and pause of writers.
"""
import argparse
import contextlib
import itertools
import random
import sqlite3
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import pyarrow

import kudu_storage.client as kudu
from bench.shared.rounds import Figures, print_rounds
from kudu_storage import Tablet
from kudu_storage.schema.row_codec import RowOp

TABLE_ROWS = 100_000
ROWS = 10
SYNCHRONOUS = {"fsync": "full", "os": "normal"}
CASES = {"insert": "insert ascending keys", "floor": "... their floor", "upsert": "upsert random keys",
         "change": "read and update random keys"}


class Ours:
    def __init__(self, tablet: Tablet) -> None:
        self.tablet = tablet

    def insert(self, keys: list[int]) -> None:
        with self.tablet.transaction() as t:
            for key in keys:
                t.insert((key, 0, "a new row"))

    def floor(self, keys: list[int]) -> None:
        leader, kind = self.tablet._backend.leader, int(RowOp.INSERT)
        batch, stage = leader.new_batch(), leader.resolver.begin(None).stage
        for key in keys:
            stage(batch, kind, (key, 0, "a new row"), None)
        leader.wait(leader.append(batch))

    def upsert(self, keys: list[int]) -> None:
        with self.tablet.transaction() as t:
            for key in keys:
                t.upsert((key, keys[0], "a changed row"))

    def change(self, keys: list[int]) -> None:
        with self.tablet.transaction() as t:
            for key in keys:
                row = t.get(key)
                assert row is not None
                t.update({"id": key, "n": row[1] + 1})


class Sqlite:
    def __init__(self, database: sqlite3.Connection) -> None:
        self.database = database

    def insert(self, keys: list[int]) -> None:
        with self.database as t:
            for key in keys:
                t.execute("insert into t values (?, ?, ?)", (key, 0, "a new row"))

    floor = insert

    def upsert(self, keys: list[int]) -> None:
        with self.database as t:
            for key in keys:
                t.execute("insert or replace into t values (?, ?, ?)", (key, keys[0], "a changed row"))

    def change(self, keys: list[int]) -> None:
        with self.database as t:
            t.execute("begin immediate")
            for key in keys:
                row = t.execute("select * from t where id = ?", (key,)).fetchone()
                t.execute("update t set n = ? where id = ?", (row[1] + 1, key))


def rate(run: Callable[[list[int]], None], next_keys: Callable[[], list[int]], seconds: float) -> float:
    count, start = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - start) < seconds:
        run(next_keys())
        count += 1
    return count / elapsed


def compare(directory: Path, durability: str, round_count: int, seconds: float) -> dict[str, list[Figures]]:
    frame = pyarrow.table({"id": range(TABLE_ROWS), "n": [0] * TABLE_ROWS, "text": ["a new row"] * TABLE_ROWS})
    rng, new_keys = random.Random(1), itertools.count(TABLE_ROWS)
    samples = itertools.cycle([rng.sample(range(TABLE_ROWS), ROWS) for _ in range(20_011)])

    def ascending() -> list[int]:
        return list(itertools.islice(new_keys, ROWS))

    with Tablet.create(directory / "t", kudu.schema_builder_from(frame, "id").build(), durability=durability) as ours, \
            contextlib.closing(sqlite3.connect(directory / "s.db")) as database:
        ours.insert_arrow(frame)
        ours.flush()
        database.executescript(f"pragma journal_mode = wal; pragma synchronous = {SYNCHRONOUS[durability]}; "
                               "pragma cache_size = -262144; create table t (id integer primary key, n, text)")
        Sqlite(database).insert(list(range(TABLE_ROWS)))
        sides = {"ours": Ours(ours), "sqlite3": Sqlite(database)}
        rounds: dict[str, list[Figures]] = {name: [{} for _ in range(round_count)] for name in sides}
        for number, case, name in itertools.product(range(round_count), CASES, sides):
            next_keys = ascending if case in ("insert", "floor") else samples.__next__
            rounds[name][number][CASES[case]] = rate(getattr(sides[name], case), next_keys, seconds)
        return rounds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.25)
    parser.add_argument("--durability", nargs="+", choices=list(SYNCHRONOUS), default=list(SYNCHRONOUS))
    parser.add_argument("--dir", type=Path)
    given = parser.parse_args()
    for durability in given.durability:
        with tempfile.TemporaryDirectory(dir=given.dir) as directory:
            print_rounds(f"transactions/s, {durability}",
                         compare(Path(directory), durability, given.rounds, given.seconds))


if __name__ == "__main__":
    main()
