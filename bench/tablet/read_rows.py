"""A CSV file into an Arrow table in memory: open_rows() in turn with pyarrow.csv and polars, on the same file.

    python bench tablet.read_rows [--rows N] [--rounds N] [--times-ten]

The file has a million rows of about 110 bytes: an INT64, two texts, a time with microseconds, a DOUBLE of 17 digits, a
decimal, a date and a boolean. It lies in the page cache. All are given the types; ours looks at the file first, as it
always does. pyarrow runs with one thread and with its own choice, polars with its own. Ratios are formed within a
round: their time over ours, by the clock and by CPU time. With --times-ten the same rows ten times over are read
as a stream, and the growth of time and memory is reported.
"""
import argparse
import random
import resource
import statistics
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import polars
import pyarrow
import pyarrow.csv

import kudu_storage.client as kudu
from bench.shared.rounds import spread
from kudu_storage.row_files import open_rows
from kudu_storage.schema.schema import Schema

ARROW = {"id": pyarrow.int64(), "host": pyarrow.string(), "at": pyarrow.timestamp("us", "UTC"),
         "value": pyarrow.float64(),
         "price": pyarrow.decimal128(18, 2), "day": pyarrow.date32(), "ok": pyarrow.bool_(), "note": pyarrow.string()}
POLARS = {"id": polars.Int64, "host": polars.String, "at": polars.Datetime("us"), "value": polars.Float64,
          "price": polars.Decimal(18, 2), "day": polars.Date, "ok": polars.Boolean, "note": polars.String}


def table() -> Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64).nullable(False).primary_key()
    for name, kind in (("host", kudu.string), ("at", kudu.unixtime_micros), ("value", kudu.double)):
        builder.add_column(name, kind)
    builder.add_column("price", kudu.decimal, precision=18, scale=2)
    for name, kind in (("day", kudu.date), ("ok", kudu.bool_), ("note", kudu.string)):
        builder.add_column(name, kind)
    return builder.build()


def write(path: Path, rows: int, times: int = 1) -> None:
    rng = random.Random(1)
    with path.open("w") as out:
        out.write(",".join(ARROW) + "\n")
        first = out.tell()
        for n in range(rows):
            day = f"2026-{n % 12 + 1:02}-{n % 28 + 1:02}"
            out.write(f"{n},host-{n % 100}.example,{day}T{n % 24:02}:{n % 60:02}:07.{n % 1000000:06}Z,{rng.random()!r},"
                      f"{rng.randrange(10**8) / 100:.2f},{day},{'true' if n % 2 else 'false'},some words {n % 1000}\n")
    if times > 1:
        data = path.read_bytes()[first:]
        with path.open("ab") as more:
            for _ in range(times - 1):
                more.write(data)


@dataclass(frozen=True)
class Took:
    real_s: float
    cpu_s: float


def timed(work: Callable[[], Any]) -> tuple[Took, Any]:
    cpu, real = time.process_time(), time.perf_counter()
    result = work()
    return Took(time.perf_counter() - real, time.process_time() - cpu), result


def ours(path: Path, schema: Schema) -> pyarrow.Table:
    with open_rows(path, schema) as rows:
        return pyarrow.RecordBatchReader.from_stream(rows).read_all()


def arrow(path: Path, threads: bool) -> pyarrow.Table:
    return pyarrow.csv.read_csv(path, read_options=pyarrow.csv.ReadOptions(use_threads=threads),
                                convert_options=pyarrow.csv.ConvertOptions(column_types=ARROW))


def compare(path: Path, rounds: int) -> None:
    schema = table()
    parts: dict[str, Callable[[], Any]] = {
        "ours": lambda: ours(path, schema), "pyarrow, one thread": lambda: arrow(path, False),
        "pyarrow": lambda: arrow(path, True),
        "polars": lambda: polars.read_csv(path, schema=POLARS)}
    expected = parts["pyarrow"]()
    assert ours(path, schema).cast(expected.schema).equals(expected)
    took: dict[str, list[Took]] = {name: [] for name in parts}
    for number in range(rounds):
        for name in parts if number % 2 else reversed(parts):
            took[name].append(timed(parts[name])[0])
    size = path.stat().st_size
    for kind, figures in (("clock", [t.real_s for t in took["ours"]]), ("CPU", [t.cpu_s for t in took["ours"]])):
        print(f"ours, {kind}: {statistics.median(figures) * 1000:.0f} ms ({min(figures) * 1000:.0f} to "
              f"{max(figures) * 1000:.0f}), "
              f"{size / 1e6 / statistics.median(figures):.0f} MB/s")
    for name in parts:
        if name != "ours":
            pairs = list(zip(took[name], took["ours"], strict=True))
            print(f"  x {name:20} {spread([other.real_s / own.real_s for other, own in pairs])} elapsed"
                  f"   {spread([other.cpu_s / own.cpu_s for other, own in pairs])} by CPU time")


def streamed(path: Path, schema: Schema) -> int:
    with open_rows(path, schema) as rows:
        return sum(batch.num_rows for batch in pyarrow.RecordBatchReader.from_stream(rows))


def grow(small: Path, large: Path, rounds: int) -> None:
    schema, ratios = table(), []
    streamed(small, schema)
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    for _ in range(rounds):
        one, ten = timed(lambda: streamed(small, schema))[0], timed(lambda: streamed(large, schema))[0]
        ratios.append(ten.cpu_s / one.cpu_s)
    after = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    print(f"ten times the rows: {spread(ratios)} times the CPU time, {(after - before) / 1024:.1f} MiB more memory "
          f"at the most")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--times-ten", action="store_true")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        small, large = Path(directory, "rows.csv"), Path(directory, "ten.csv")
        write(small, given.rows)
        if given.times_ten:
            write(large, given.rows, 10)
            grow(small, large, given.rounds)
        else:
            compare(small, given.rounds)


if __name__ == "__main__":
    main()
