"""Runs Impala's tests of Kudu tables through `client.duckdb(writable=True)`, and lists what is refused or differs.

    IMPALA_SRC=/path/to/impala python tests/upstream/impala_sql.py [insert | update | ...]

IMPALA_SRC is a checkout of Impala. The exit status is 1 if a test is refused as a mere syntax error, or if it is
refused or differs and impala_differences.toml does not say why. Statements run as they are written. Impala's sample
tables and a few of its functions are defined in DuckDB. The wording of errors and of DDL's summaries is not compared.
"""
import datetime
import math
import os
import re
import sys
import tomllib
from collections import Counter
from collections.abc import Iterator, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb

from kudu_servers import LocalCluster
from kudu_storage.errors import KuduStorageError, RowErrors

FILES = ("insert", "update", "delete", "upsert", "create", "alter", "partition_ddl")
TESTS = "testdata/workloads/functional-query/queries/QueryTest"
# Ten rows a day. Impala's generator writes milliseconds without leading zeros, so that 30 are read as 0.3 s.
ALL_TYPES = """
    SELECT (row_number() OVER (ORDER BY start, n) - 1)::INT id, id % 2 = 0 bool_col, k::TINYINT tinyint_col,
        k::SMALLINT smallint_col, k::INT int_col, 10 * k bigint_col, (1.1 * k)::FLOAT float_col,
        10.1::DOUBLE * k double_col, strftime(time, '%m/%d/%y') date_string_col, k::TEXT string_col,
        (strftime(time, '%Y-%m-%d %H:%M:%S.') || millisecond(time) % 1000)::TIMESTAMP timestamp_col,
        year(start)::INT "year", month(start)::INT "month"
    FROM (SELECT *, TIMESTAMP '2009-01-01' + to_months(m::INT) AS start, n % 10 AS k,
              start + to_days((n // 10)::INT) + to_minutes(n) + to_milliseconds(n // 10 * 450 + 5 * k * (k - 1)) AS time
          FROM range({months}) a(m), range({rows}) b(n))
    WHERE month(time) = month(start) ORDER BY id"""
SAMPLES = f"""
    SET GLOBAL TimeZone = 'UTC';
    ATTACH ':memory:' AS functional; ATTACH ':memory:' AS functional_kudu; ATTACH ':memory:' AS tpch_kudu;
    CREATE TABLE functional.alltypes AS {ALL_TYPES.format(months=24, rows=310)};
    CREATE TABLE functional.alltypessmall AS {ALL_TYPES.format(months=4, rows=25)};
    CREATE TABLE functional.alltypestiny AS {ALL_TYPES.format(months=4, rows=2)};
    CREATE TABLE functional_kudu.alltypes AS FROM functional.alltypes;
    CREATE TABLE tpch_kudu.orders AS SELECT 4 * range AS o_orderkey FROM range(1500000);
    CREATE TABLE functional.chars_tiny AS
        FROM read_csv('DATA/chars-tiny.txt', header = false, nullstr = '\\N', names = ['cs', 'cl', 'vc']);
    CREATE TABLE functional.decimal_tiny AS FROM read_csv('DATA/decimal-tiny.txt', header = false,
        columns = {{c1: 'DECIMAL(10, 4)', c2: 'DECIMAL(15, 5)', c3: 'DECIMAL(1, 1)'}});
    CREATE TABLE functional.decimal_tbl AS SELECT *, 1::DECIMAL(9, 0) d6 FROM read_csv('DATA/decimal_tbl.txt',
        header = false, columns = {{d1: 'DECIMAL(9, 0)', d2: 'DECIMAL(10, 0)', d3: 'DECIMAL(20, 10)',
                                    d4: 'DECIMAL(38, 38)', d5: 'DECIMAL(10, 5)'}});
    """ + "".join(f"CREATE MACRO max_{name}() AS {2**bits - 1}; CREATE MACRO min_{name}() AS {-2**bits};"
                  for name, bits in (("tinyint", 7), ("smallint", 15), ("int", 31), ("bigint", 63)))
GIVEN_COLUMNS = "COLUMNS(lambda name: name <> 'auto_incrementing_id')"
SECTION = re.compile(r"^---- ?(\w+):? *(.*)\n((?:(?!----).*\n)*)", re.MULTILINE)
CELL = re.compile(r"('(?:[^']|'')*'|[^,]+)(?:,|$)")

# The sections of a test by their names, each with the rest of its heading and its lines.
Test = dict[str, tuple[str, list[str]]]


def tests_in(text: str) -> Iterator[Test]:
    for part in re.split(r"^====.*\n?", text, flags=re.MULTILINE):
        test = {name: (argument, [line for line in body.splitlines() if line and not line.startswith("#")])
                for name, argument, body in SECTION.findall(part)}
        if "QUERY" in test:
            yield test


def is_cell(expected: str, value: object) -> bool:
    if expected.startswith("regex:"):
        return re.match(expected.removeprefix("regex:"), str(value)) is not None
    if value is None or expected in ("NULL", "'NULL'"):     # Impala's tests cannot tell NULL from that string
        return value in (None, "NULL") and expected in ("NULL", "'NULL'")
    if isinstance(value, str):
        return expected == "'" + value.replace("'", "''") + "'"
    if isinstance(value, datetime.datetime):
        return value.replace(tzinfo=None) == datetime.datetime.fromisoformat(expected)
    if isinstance(value, float):
        return str(value) == expected.lower() or math.isclose(value, float(expected), rel_tol=1e-6)
    return value == Decimal(expected) if isinstance(value, Decimal) else str(value).lower() == expected


def is_row(line: str, row: Sequence[object]) -> bool:
    if line.startswith("row_regex:"):
        return re.match(line.removeprefix("row_regex:"), ",".join(f"'{value}'" for value in row)) is not None
    cells = CELL.findall(line)
    return len(cells) == len(row) and all(map(is_cell, cells, row, strict=True))


def difference(lines: Sequence[str], rows: Sequence[Sequence[object]], verifier: str = "") -> str | None:
    """Compare rows in any order."""
    left, missing = list(rows), []
    for line in lines:
        if (found := next((row for row in left if is_row(line, row)), None)) is None:
            missing.append(line)
        else:
            left.remove(found)
    if verifier == "VERIFY_IS_NOT_IN":
        return None if missing == lines else f"has one of {lines}"
    if verifier == "VERIFY_IS_SUBSET":
        left = []
    return f"lacks {missing[:1]}, and has {left[:1]}" if missing or left else None


def outcome_of(connection: Any, test: Test) -> tuple[str, str]:
    """Run a test. Returns "same", "refused" or "different", and what was seen."""
    names, rows, rejected_count = [], [], 0
    try:
        rows = connection.execute("\n".join(test["QUERY"][1])).fetchall()
        names = [column[0] for column in connection.description]
    except (KuduStorageError, duckdb.Error) as error:
        if "CATCH" in test or not isinstance(error, RowErrors) or not (rejected_count := error.count):
            return "same" if "CATCH" in test else "refused", f"{type(error).__name__}: {str(error).splitlines()[0]}"
    if "CATCH" in test:
        return "different", f"is accepted, and Impala says {test['CATCH'][1][0]}"
    counts = {"NumRowErrors": rejected_count, **({"NumModifiedRows": rows[0][0]} if names == ["row_count"] else {})}
    found = [f"{name} is {counts[name]}, not {count}" for line in test.get("RUNTIME_PROFILE", ("", []))[1]
             for name, _, count in [line.partition(": ")] if name in counts and counts[name] != int(count)]
    if "RESULTS" in test and names not in (["summary"], ["row_count"]):
        found.append(difference(test["RESULTS"][1], rows, test["RESULTS"][0]))
    if "DML_RESULTS" in test:
        table, lines = test["DML_RESULTS"]
        found.append(difference(lines, connection.execute(f"SELECT {GIVEN_COLUMNS} FROM {table}").fetchall()))
    return ("different", "; ".join(filter(None, found))) if any(found) else ("same", "")


def catch_up(connection: Any, table: str, lines: Sequence[str]) -> None:
    """Give a table the rows that it has in Impala, so that one difference is not counted again in the next tests."""
    connection.execute(f"DELETE FROM {table}")
    types = connection.sql(f"SELECT {GIVEN_COLUMNS} FROM {table}").types
    for line in lines:
        cells = [cell.strip("'") for cell in CELL.findall(line)]
        connection.execute(f"INSERT INTO {table} VALUES ({', '.join(f'?::{kind}' for kind in types)})",
                           [None if cell == "NULL" else cell for cell in cells])


def run_file(client: Any, connection: Any, path: Path) -> Iterator[tuple[str, str, str]]:
    """Yield the outcome of each test, what was seen, and its statements."""
    text = re.sub(r"\$INTERNAL_LISTEN_(HOST|IP)", client.master_addrs[0], path.read_text())
    for test in tests_in(text.replace("impala::$DATABASE.", "") + "\n"):
        outcome, seen = outcome_of(connection, test)
        yield outcome, seen, " ".join(" ".join(test["QUERY"][1]).split())
        if outcome != "same" and "DML_RESULTS" in test:
            catch_up(connection, *test["DML_RESULTS"])
    for name in client.list_tables():
        client.delete_table(name)


def main(names: Sequence[str]) -> int:
    checkout = Path(os.environ.get("IMPALA_SRC") or sys.exit("IMPALA_SRC is not set: a checkout of Impala"))
    known = tomllib.loads(Path(__file__).with_name("impala_differences.toml").read_text())["difference"]
    counts: Counter[str] = Counter()
    with LocalCluster(3) as cluster, cluster.connect() as client, client.duckdb(writable=True) as connection:
        connection.execute(SAMPLES.replace("DATA", str(checkout / "testdata/data")))
        for name in names or FILES:
            for number, (outcome, seen, text) in enumerate(
                    run_file(client, connection, checkout / TESTS / f"kudu_{name}.test"), 1):
                counts[outcome] += 1
                if outcome != "same":
                    reason = next((one["reason"] for one in known if number in one.get(name, ())), None)
                    counts["bare syntax errors"] += outcome == "refused" and "syntax error" in seen
                    counts["unexplained"] += reason is None
                    print(f"{name} {number}: {outcome}: {text[:200]}\n    {seen}\n    {reason or 'UNEXPLAINED'}")
    print(", ".join(f"{count} {what}" for what, count in counts.items()))
    return int(bool(counts["bare syntax errors"] or counts["unexplained"]))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
