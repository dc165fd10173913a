"""Reads of flushed rows by key against sqlite3 `select ... where id = ?`, taking turns: ratios by round, with spread.

    python bench tablet.point_reads [--rows 300000 1000000] [--rounds 9] [--dir DIR] [--json FILE]

Rows of an int64 key, an int32 and a short string. They come in random order, 100,000 between two flushes, so the
rowsets overlap; then they are merged; then a third of the rows is changed in delta files and another third in memory.
sqlite3 has the same rows in a file of its own, with a WAL and room for all in its cache, and reads them one by one:
each as a transaction, as it is mostly used, and all within one. CPU time of the thread, READS reads a turn.
"""
import argparse
import json
import random
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pyarrow

import kudu_storage.client as kudu
from kudu_storage import Tablet

READS = 10_000
FLUSH_ROWS = 100_000
SELECT = "select * from t where id = ?"


def schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("int_val", kudu.int32, nullable=False)
    builder.add_column("string_val", kudu.string)
    return builder.build()


def table_of(keys: list[int], word: str) -> Any:
    return pyarrow.table({"id": pyarrow.array(keys, pyarrow.int64()),
                          "int_val": pyarrow.array([key & 0xFFFF for key in keys], pyarrow.int32()),
                          "string_val": pyarrow.array([f"{word} {key}" for key in keys])})


def states(tablet: Tablet, keys: list[int]) -> Iterator[str]:
    """The tablet in one state after the other; what each is called."""
    for start in range(0, len(keys), FLUSH_ROWS):
        tablet.insert_arrow(table_of(keys[start:start + FLUSH_ROWS], "string"))
        tablet.flush()
    yield "rowsets that overlap"
    tablet.compact(budget="4GiB")
    yield "merged"
    third = len(keys) // 3
    tablet.upsert_arrow(table_of(keys[:third], "changed"))
    tablet.flush()
    tablet.upsert_arrow(table_of(keys[third:2 * third], "changed"))
    yield "merged, two thirds changed"


def fill(database: sqlite3.Connection, count: int) -> None:
    database.execute("pragma journal_mode=wal")
    database.execute("pragma cache_size=-1000000")
    database.execute("create table t(id integer primary key, int_val int not null, string_val text)")
    database.executemany("insert into t values(?, ?, ?)", ((i, i & 0xFFFF, f"string {i}") for i in range(count)))
    database.commit()


def micros(work: Callable[[], object], count: int) -> float:
    start = time.thread_time()
    work()
    return (time.thread_time() - start) * 1e6 / count


def ways(tablet: Tablet) -> dict[str, Callable[[list[int]], object]]:
    def get(keys: list[int]) -> None:
        for key in keys:
            tablet.get(key)

    def get_many(keys: list[int]) -> None:
        for start in range(0, len(keys), 1000):
            tablet.get_many(keys[start:start + 1000])

    return {"get": get, "get_many of 1,000": get_many}


def compare(tablet: Tablet, database: sqlite3.Connection, count: int, rounds: int) -> Iterator[dict[str, Any]]:
    """Ours, sqlite3's and their ratios, in random and in ascending order."""
    rng = random.Random(count)

    def select(keys: list[int]) -> None:
        for key in keys:
            database.execute(SELECT, (key,)).fetchone()

    def select_in_one(keys: list[int]) -> None:
        database.execute("begin")
        select(keys)
        database.execute("commit")

    for order in ("random", "ascending"):
        turns = {**ways(tablet), "select": select, "select in one": select_in_one}
        took: dict[str, list[float]] = {way: [] for way in turns}
        for number in range(rounds + 1):
            first = rng.randrange(count - READS)
            keys = [rng.randrange(count) for _ in range(READS)] if order == "random" else [*range(first, first + READS)]
            for way in rng.sample(list(turns), len(turns)):
                micros_a_read = micros(lambda work=turns[way], keys=keys: work(keys), READS)    # type: ignore[misc]
                if number:                  # the first turn warms caches
                    took[way].append(micros_a_read)
        yield {"order": order, **{way: spread(values) for way, values in took.items()},
               "ratio": spread([b / a for a, b in zip(took["get"], took["select"], strict=True)]),
               "ratio in one": spread([b / a for a, b in zip(took["get"], took["select in one"], strict=True)])}


def spread(values: list[float]) -> tuple[float, float, float]:
    """Median, least, most."""
    return round(statistics.median(values), 2), round(min(values), 2), round(max(values), 2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, nargs="+", default=[300_000, 1_000_000])
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--dir", type=Path)
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    results = []
    for count in given.rows:
        keys = list(range(count))
        random.Random(count).shuffle(keys)
        with tempfile.TemporaryDirectory(dir=given.dir) as directory, \
                Tablet.create(Path(directory) / "t", schema(), durability="os", maintenance="manual") as tablet, \
                sqlite3.connect(Path(directory) / "s.db") as database:
            fill(database, count)
            for state in states(tablet, keys):
                rowsets = tablet.stats()["rowsets"]
                for found in compare(tablet, database, count, given.rounds):
                    results.append({"rows": count, "state": state, "rowsets": rowsets, **found})
                    show(results[-1])
    if given.json:
        given.json.write_text(json.dumps(results, indent=1))


def show(found: dict[str, Any]) -> None:
    print(f"{found['rows']:,} rows, {found['state']}: {found['rowsets']} rowsets, {found['order']} keys")
    for name, values in found.items():
        if isinstance(values, tuple):
            unit = "x" if name.startswith("ratio") else "us"
            print(f"    {name:20} {values[0]:6.2f} {unit}  ({values[1]:.2f} to {values[2]:.2f})", flush=True)


if __name__ == "__main__":
    main()
