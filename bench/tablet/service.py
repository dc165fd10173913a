"""The single operations of a service on an embedded tablet, beside SQLite, LMDB, RocksDB and an earlier release.

    python bench tablet.service [--rounds 9] [--earlier DIRECTORY] [--peers sqlite lmdb rocksdb] [--dir DIR]

Each side has a process, and the processes take turns. A turn loads 100,000 rows of an INT64 key, an INT32 and a string
of 32 characters into a new table, flushes them, and then times calls with random keys. Figures are microseconds of CPU
time for each call, in all threads. Their ratios are formed within each round, so ours is faster where they exceed 1.

No side syncs, except in the last two rows: there a writer pauses for 1 to 9 ms after each durable insert. Only the
tablet counts its syncs. LMDB and RocksDB pack and unpack their rows with `struct`, and RocksDB's insert does not check
that its key is new. A release without `get_range()` reads ranges and pages with a scanner. Nine rounds take about a
minute. bench/README.md says how to install the peers.
"""
import argparse
import contextlib
import importlib.util
import json
import os
import random
import signal
import sqlite3
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final

from bench import command_of
from bench.shared.rounds import Figures, print_rounds, spread

Row = tuple[int, int, str]
ROW_COUNT: Final = 100_000
CALL_COUNT: Final = 3000
PACED_COUNT: Final = 100
TEXT: Final = "x" * 32
KEY, NUMBER = struct.Struct(">q"), struct.Struct("<i")
NO_END: Final = 1 << 62
# A worker of a web server handles these, and SIGINT.
WORKER_SIGNALS: Final = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGWINCH, signal.SIGABRT)
SYNCS: Final = "syncs for each durable insert"


class Ours:
    def __init__(self, path: str, is_durable: bool) -> None:
        from kudu_storage import Tablet, schema_of

        tablet = self.tablet = Tablet.open(path, create=schema_of({"id": "int64 key", "n": "int32", "s": "string"}),
                                           durability="fsync" if is_durable else "os")
        self.key = tablet["id"]
        self.insert_many, self.flush, self.get, self.close = tablet.insert_many, tablet.flush, tablet.get, tablet.close
        self.range = getattr(tablet, "get_range", self.scan)
        self.page = self._get_page if hasattr(tablet, "get_range") else self._scan_page

    def insert(self, key: int, number: int, text: str) -> None:
        self.tablet.insert({"id": key, "n": number, "s": text})

    def update(self, key: int, number: int) -> None:
        self.tablet.update({"id": key, "n": number})

    def scan(self, first: int, end: int) -> list[Any]:
        return self.tablet.scan((self.key >= first) & (self.key < end)).read_all_tuples()

    def _get_page(self, after: int) -> list[Any]:
        return self.tablet.get_range(after=after, limit=20)

    def _scan_page(self, after: int) -> list[Any]:
        return self.tablet.scan(self.key > after, limit=20).ordered().read_all_tuples()


class Sqlite:
    def __init__(self, path: str, is_durable: bool) -> None:
        database = sqlite3.connect(path, isolation_level=None)
        database.executescript(f"pragma journal_mode = wal; pragma synchronous = {'full' if is_durable else 'normal'}; "
                               "pragma cache_size = -262144; create table t (id integer primary key, n int, s text)")
        self.run, self.run_many, self.close = database.execute, database.executemany, database.close

    def insert_many(self, rows: list[Row]) -> None:
        self.run("begin")
        self.run_many("insert into t values (?, ?, ?)", rows)
        self.run("commit")

    def flush(self) -> None:
        self.run("pragma wal_checkpoint")

    def insert(self, key: int, number: int, text: str) -> None:
        self.run("insert into t values (?, ?, ?)", (key, number, text))

    def update(self, key: int, number: int) -> None:
        self.run("update t set n = ? where id = ?", (number, key))

    def get(self, key: int) -> Row:
        return self.run("select * from t where id = ?", (key,)).fetchone()

    def range(self, first: int, end: int) -> list[Row]:
        return self.run("select * from t where id >= ? and id < ?", (first, end)).fetchall()

    scan = range

    def page(self, after: int) -> list[Row]:
        return self.run("select * from t where id > ? order by id limit 20", (after,)).fetchall()


def packed(key: int, number: int, text: str) -> tuple[bytes, bytes]:
    return KEY.pack(key), NUMBER.pack(number) + text.encode()


def unpacked(key: bytes, value: bytes) -> Row:
    return KEY.unpack(key)[0], NUMBER.unpack_from(value)[0], value[NUMBER.size:].decode()


def rows_before(items: Iterable[tuple[bytes, bytes]], end: int, limit: int | None) -> list[Row]:
    rows: list[Row] = []
    end_key = KEY.pack(end)
    for key, value in items:
        if key >= end_key or len(rows) == limit:
            break
        rows.append(unpacked(key, value))
    return rows


class Lmdb:
    def __init__(self, path: str, is_durable: bool) -> None:
        import lmdb

        environment = lmdb.open(path, map_size=1 << 30, sync=is_durable)
        self.begin, self.flush, self.close = environment.begin, environment.sync, environment.close

    def insert_many(self, rows: list[Row]) -> None:
        with self.begin(write=True) as t:
            t.cursor().putmulti([packed(*row) for row in rows], overwrite=False)

    def insert(self, key: int, number: int, text: str) -> None:
        with self.begin(write=True) as t:
            t.put(*packed(key, number, text), overwrite=False)

    def update(self, key: int, number: int) -> None:
        with self.begin(write=True) as t:
            t.put(stored := KEY.pack(key), NUMBER.pack(number) + t.get(stored)[NUMBER.size:])

    def get(self, key: int) -> Row:
        with self.begin() as t:
            return unpacked(stored := KEY.pack(key), t.get(stored))

    def range(self, first: int, end: int, limit: int | None = None) -> list[Row]:
        with self.begin() as t:
            (cursor := t.cursor()).set_range(KEY.pack(first))
            return rows_before(cursor, end, limit)

    scan = range

    def page(self, after: int) -> list[Row]:
        return self.range(after + 1, NO_END, 20)


class Rocksdb:
    def __init__(self, path: str, is_durable: bool) -> None:
        import rocksdict

        self.database, writing = rocksdict.Rdict(path, rocksdict.Options(raw_mode=True)), rocksdict.WriteOptions()
        writing.sync = is_durable
        self.database.set_write_options(writing)
        self.new_batch, self.flush, self.close = rocksdict.WriteBatch, self.database.flush, self.database.close

    def insert_many(self, rows: list[Row]) -> None:
        batch = self.new_batch(raw_mode=True)
        for row in rows:
            batch.put(*packed(*row))
        self.database.write(batch)

    def insert(self, key: int, number: int, text: str) -> None:
        self.database.put(*packed(key, number, text))

    def update(self, key: int, number: int) -> None:
        self.database.put(stored := KEY.pack(key), NUMBER.pack(number) + self.database[stored][NUMBER.size:])

    def get(self, key: int) -> Row:
        return unpacked(stored := KEY.pack(key), self.database[stored])

    def range(self, first: int, end: int, limit: int | None = None) -> list[Row]:
        return rows_before(self.database.items(from_key=KEY.pack(first)), end, limit)

    scan = range

    def page(self, after: int) -> list[Row]:
        return self.range(after + 1, NO_END, 20)


SIDES: Final = {"ours": Ours, "earlier": Ours, "sqlite": Sqlite, "lmdb": Lmdb, "rocksdb": Rocksdb}
PEER_MODULES: Final = {"sqlite": "sqlite3", "lmdb": "lmdb", "rocksdb": "rocksdict"}


def unsynced_figures(table: Any) -> Figures:
    figures: Figures = {}
    rng = random.Random(1)

    def timed(name: str, call: Callable[..., Any], calls: Sequence[tuple[Any, ...]]) -> Any:
        began = time.process_time()
        for arguments in calls:
            result = call(*arguments)
        figures[name] = (time.process_time() - began) / len(calls) * 1e6
        return result

    def keys(count: int = CALL_COUNT) -> list[int]:
        return [2 * number for number in rng.sample(range(ROW_COUNT - 21), count)]

    rows = [(2 * number, number % 1000, f"{number:08}{TEXT[8:]}") for number in range(ROW_COUNT)]
    timed("insert_many of 1,000 tuples", table.insert_many, [(rows[at:at + 1000],) for at in range(0, ROW_COUNT, 1000)])
    table.flush()
    for _ in range(2):      # The first pass fills the caches.
        assert tuple(timed("get", table.get, calls := [(key,) for key in keys()])) == rows[calls[-1][0] // 2]
        for name, read in (("range of 20", table.range), ("... by a scanner", table.scan)):
            found = timed(name, read, calls := [(key, key + 40) for key in keys(CALL_COUNT // 3)])
            assert sorted(map(tuple, found)) == rows[calls[-1][0] // 2:calls[-1][1] // 2]
    timed("insert", table.insert, [(key + 1, 1, TEXT) for key in keys()])
    timed("update", table.update, [(key, -1) for key in keys()])
    handlers = {number: signal.signal(number, print) for number in WORKER_SIGNALS}
    timed("... with seven signal handlers", table.update, calls := [(key, -2) for key in keys()])
    for number, handler in handlers.items():
        signal.signal(number, handler)
    assert table.get(calls[-1][0])[1] == -2
    assert len(timed("page of 20, after these writes", table.page, [(key,) for key in keys(CALL_COUNT // 3)])) == 20
    return figures


def paced_figures(table: Any) -> Figures:
    def sync_count() -> int:
        return table.tablet.log.stats()["syncs"] if isinstance(table, Ours) else 0

    table.insert(0, 1, TEXT)        # A tablet's first write begins a term.
    rng, elapsed_s, syncs_before = random.Random(1), [], sync_count()
    for key in range(1, PACED_COUNT + 1):
        began = time.perf_counter()
        table.insert(key, 1, TEXT)
        elapsed_s.append(time.perf_counter() - began)
        time.sleep(rng.uniform(0.001, 0.009))
    return {"durable insert, median elapsed time": sorted(elapsed_s)[PACED_COUNT // 2] * 1e6,
            SYNCS: (sync_count() - syncs_before) / PACED_COUNT}


def serve(side: str, place: str) -> None:
    """Take a turn for each line of the standard input."""
    for _ in sys.stdin:
        figures: Figures = {}
        for is_durable, measure in ((False, unsynced_figures), (True, paced_figures)):
            with tempfile.TemporaryDirectory(dir=place) as directory, \
                    contextlib.closing(SIDES[side](os.path.join(directory, side), is_durable)) as table:
                figures |= measure(table)
        print(json.dumps(figures), flush=True)


def take_turns(sides: list[str], round_count: int, earlier: Path | None, place: str) -> dict[str, list[Figures]]:
    rounds: dict[str, list[Figures]] = {side: [] for side in sides}
    with contextlib.ExitStack() as stack:
        processes = {side: stack.enter_context(subprocess.Popen(
            [*command_of("tablet.service"), "--serve", side, "--dir", place,
             *(["--earlier", str(earlier)] if side == "earlier" else [])],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)) for side in sides}
        for number in range(round_count + 1):
            for side in sides[::-1 if number % 2 else 1]:
                process = processes[side]
                assert process.stdout is not None
                print(file=process.stdin, flush=True)
                if not (line := process.stdout.readline()):
                    sys.exit(f"the process of {side} has failed")
                rounds[side].append(json.loads(line))
    return {side: figures[1:] for side, figures in rounds.items()}      # The first round imports, and does not count.


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--earlier", type=Path, help="a directory with the built packages of another commit")
    parser.add_argument("--peers", nargs="*", choices=list(PEER_MODULES), default=list(PEER_MODULES))
    parser.add_argument("--dir", default=tempfile.gettempdir())
    parser.add_argument("--serve", choices=list(SIDES), help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.serve:
        if given.earlier:       # On PYTHONPATH, a checkout's own `bench` would hide this one.
            sys.path.insert(0, str(given.earlier))
        serve(given.serve, given.dir)
        return
    if given.rounds < 1 or not (given.peers or given.earlier):
        parser.error("it needs at least one round, and a peer or --earlier")
    if given.earlier and not any(given.earlier.glob("kudu_storage/**/*.so")):
        parser.error(f"{given.earlier} has no built package kudu_storage")
    if missing := [PEER_MODULES[peer] for peer in given.peers if importlib.util.find_spec(PEER_MODULES[peer]) is None]:
        parser.error(f"install {' and '.join(missing)} as bench/README.md says, or name fewer --peers")
    tablets = ["ours", "earlier"] if given.earlier else ["ours"]
    rounds = take_turns([*tablets, *dict.fromkeys(given.peers)], given.rounds, given.earlier, given.dir)
    syncs = {side: [figures.pop(SYNCS) for figures in rounds[side]] for side in rounds}
    for side in list(rounds)[1:]:
        print_rounds("microseconds", {side: rounds[side], "ours": rounds["ours"]})
    print(f"{SYNCS}:", ", ".join(f"{side} {spread(syncs[side])}" for side in tablets))


if __name__ == "__main__":
    main()
