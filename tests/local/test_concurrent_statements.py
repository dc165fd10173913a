"""A statement changes a row only if the row still matches, and computes from its current values, on every table."""
import asyncio
import contextlib
import datetime
import itertools
import math
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pyarrow
import pytest
from support import duckdb_releases
from support.models.interleaving import before_requests

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage import AsyncTablet, Tablet, schema_of
from kudu_storage.client import aio
from kudu_storage.client.cluster import write_conditions
from kudu_storage.errors import KuduTimedOut, RowErrors
from kudu_storage.table import row_changes

pytestmark = pytest.mark.simulated_servers
duckdb = duckdb_releases.duckdb
COLUMNS = {"id": "int64 key", "n": "int64", "owner": "string"}
NUMBERS = itertools.count()
KINDS = ["tablet", "guest", "cluster"]
# It takes conditions only one by one, as release 0.7 does.
EARLIER = ["cluster of 0.7"]


@pytest.fixture(scope="module")
def client():
    with LocalCluster(1) as cluster, cluster.connect() as connected:
        yield connected


@pytest.fixture(params=KINDS)
def create(request, tmp_path, monkeypatch):
    """Return a function that creates a table. Its `run(text)` returns the count of a statement in which it is {t}."""
    def create(columns=COLUMNS, rows=(), **options):
        name, schema = f"t{next(NUMBERS)}", schema_of(columns)
        if request.param.startswith("cluster"):
            database = request.getfixturevalue("client")
            database.create_table(name, schema, kudu.Partitioning().add_hash_partitions(schema.names[0], 2),
                                  n_replicas=1, **options)
            table = database.table(name)
        else:
            is_shared = request.param != "tablet"
            database = table = stack.enter_context(
                Tablet.create(tmp_path / name, schema, table_name=name, durability="os", shared=is_shared, **options))
            if is_shared:
                database = table = stack.enter_context(Tablet.open(tmp_path / name, durability="os", shared=True))
        table.insert_many(rows)
        create.run = lambda text, **options: database.sql(text.format(t=name), writable=True,
                                                          **options).fetchall()[0][0]
        return table

    if request.param == "cluster of 0.7":
        monkeypatch.setattr(write_conditions, "_EXPECTED_ROWS", 2999)
    with contextlib.ExitStack() as stack:
        yield create


def rows_of(table):
    return sorted(table.scan().read_all_tuples())


def called(table, method, arguments_of, is_async):
    async def call():
        if isinstance(table, Tablet):
            return await getattr(AsyncTablet(table), method)(*arguments_of(table))
        async with aio.connect(table.client.master_addrs) as other:
            opened = await other.table(table.name)
            return await getattr(opened, method)(*arguments_of(opened))

    return asyncio.run(call()) if is_async else getattr(table, method)(*arguments_of(table))


@pytest.mark.parametrize("create", KINDS + EARLIER, indirect=True)
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("deletes", [False, True])
def test_only_the_rows_that_still_match_are_changed_and_counted(create, monkeypatch, is_async, deletes):
    table = create(rows=[(key, 1, None) for key in range(5)])

    def interfere():
        table.update_many([{"id": 0, "n": 0}, {"id": 1, "n": 2}, {"id": 2, "owner": "other"}])
        table.delete(3)

    before_requests(monkeypatch, interfere)
    assert called(table, "delete_where" if deletes else "update_where", lambda it: [
        (it["n"] > 0) & it["owner"].is_null(), *[{"owner": "me"}] * (not deletes)], is_async) == 2
    assert rows_of(table) == sorted([(0, 0, None), (2, 1, "other"), *[(1, 2, "me"), (4, 1, "me")] * (not deletes)])


@pytest.mark.parametrize("create", KINDS + EARLIER, indirect=True)
@pytest.mark.parametrize("by_key", [False, True])
def test_the_count_is_true_if_more_rows_are_missed_than_a_write_lists(create, monkeypatch, by_key):
    table = create(rows=[(key, 1, None) for key in range(1300)])
    before_requests(monkeypatch, lambda: table.delete_many(range(1, 1300)))
    assert table.update_where(table["id" if by_key else "n"] >= 0, {"n": 2}) == 1


CELLS = {"double": (math.nan, math.inf), "float": (-0.0, 0.1), "string": ("", "x" * 60_000), "binary": (b"\xff", b""),
         "decimal(30, 2)": (Decimal("-1.25"), Decimal(10**27)), "decimal(4, 1)": (Decimal("0.5"), Decimal(-9)),
         "date": (datetime.date.min, datetime.date.max), "bool": (True, False),
         "unixtime_micros": tuple(datetime.datetime(year, 1, 2, 3, 4, 5, 6, datetime.UTC) for year in (1, 9999))}


@pytest.mark.parametrize("create", ["tablet", "cluster"], indirect=True)
@pytest.mark.parametrize("in_sql", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("kind", CELLS)
def test_any_cell_can_be_expected(create, monkeypatch, kind, in_sql):
    one, other = CELLS[kind]
    table = create({"id": "int64 key", "cell": kind, "n": "int8"},
                   [(key, cell, 0) for key, cell in enumerate([one, other] * 2)])
    if isinstance(table, Tablet):
        table.flush()
    before_requests(monkeypatch, lambda: table.update_many([(0, other), (1, one), (2, None)]))
    assert (create.run("UPDATE {t} SET n = 1 WHERE cell IS NOT NULL") if in_sql
            else table.update_where(table["cell"].is_not_null(), {"n": 1})) == 3
    assert [row["n"] for row in table.get_many(range(4))] == [1, 1, 0, 1]


def test_large_cells_travel_in_several_requests(create, monkeypatch):
    monkeypatch.setattr(row_changes, "BATCH_BYTES", 100_000)
    table = create(rows=[(key, 0, "a" * 60_000 * (key < 5)) for key in range(12)])
    before_requests(monkeypatch, lambda: table.update_many([{"id": 3, "owner": "z"}, {"id": 10, "owner": "b"}]))
    assert table.update_where(table["owner"] < "c", {"owner": "c" * 60_000}) == 11
    assert [row[0] for row in rows_of(table) if row[2] != "c" * 60_000] == [3]


def test_a_statement_that_keeps_losing_its_row_ends_by_its_timeout(create, monkeypatch):
    table = create(rows=[(0, 0, None)])
    before_requests(monkeypatch, *[lambda: table.increment(0, {"n": 1})] * 100)
    began = time.monotonic()
    with pytest.raises(TimeoutError if isinstance(table, Tablet) else KuduTimedOut, match="can be repeated"):
        table.update_where(table["n"] >= 0, {"owner": "me"}, timeout=1)
    assert table.get(0)["owner"] is None and time.monotonic() - began < 10


@pytest.mark.real_time
def test_statements_get_their_turn_at_a_hot_row(create):
    table, ended = create(rows=[(0, 0, None)]), threading.Event()

    def increment():
        return sum(bool(table.increment(0, {"n": 1})) for _ in iter(ended.is_set, True))

    def add(_):
        return create.run("UPDATE {t} SET n = n + 1 WHERE id = 0") * table.update_where(table["n"] > 0, {"owner": "me"})

    with ThreadPoolExecutor(5) as pool:
        incrementing = [pool.submit(increment) for _ in range(2)]
        try:
            assert list(pool.map(add, range(15))) == [1] * 15
        finally:
            ended.set()
    assert table.get(0)["n"] == 15 + sum(future.result() for future in incrementing)


# Before the first write, row 0 gets n = 10, and row 1 is deleted. The values are the count and the rows' n by id.
STATEMENTS = {
    "UPDATE {t} SET n = n + 1": (2, {0: 11, 2: 2}),
    "UPDATE {t} SET n = 7 WHERE n < 5": (1, {0: 10, 2: 7}),
    "UPDATE {t} SET n = 7": (2, {0: 7, 2: 7}),
    "UPDATE {t} x SET n = 7 WHERE x::VARCHAR NOT LIKE '%10%'": (1, {0: 10, 2: 7}),
    "UPDATE {t} SET n = 7 WHERE COLUMNS('^[n]$') < 5": (1, {0: 10, 2: 7}),
    "UPDATE {t} SET n = n + count(*) OVER ()": (2, {0: 13, 2: 4}),
    "UPDATE {t} SET n = n + d FROM (SELECT range AS k, 2 AS d FROM range(3)) WHERE id = k": (2, {0: 12, 2: 3}),
    "UPDATE a SET n = a.n + b.n FROM {t} a JOIN {t} b ON a.id = b.id": (2, {0: 20, 2: 2}),
    "UPDATE {t} SET n = (SELECT n FROM {t} WHERE id = 0) + 1 WHERE id = 0": (1, {0: 11, 2: 1}),
    "UPDATE {t} SET n = 7 WHERE id = (SELECT min(id) FROM {t} WHERE n = 1)": (1, {0: 10, 2: 7}),
    "UPDATE {t} SET n = n - (SELECT min(n) FROM {t})": (2, {0: 9, 2: 0}),
    "UPDATE {t} SET n = n + (SELECT count(*) FROM {t}), owner = uuid()::VARCHAR || now()": (2, {0: 13, 2: 4}),
    "CREATE TEMP MACRO low(x) AS min(x) OVER (); UPDATE {t} SET n = n - low(n)": (2, {0: 9, 2: 0}),
    "DELETE FROM {t} WHERE id = (SELECT min(id) FROM {t} WHERE id > 0)": (1, {0: 10}),
    "DELETE FROM {t} WHERE n = 1": (1, {0: 10}),
    "DELETE FROM {t} WHERE n > 0": (2, {}),
    "DELETE {t} FROM {t} NATURAL JOIN (SELECT 1 AS n)": (1, {0: 10}),
    "UPSERT INTO {t} (id, n) SELECT id, n + 1 FROM {t}": (2, {0: 11, 2: 2}),
    "UPSERT INTO {t} BY NAME SELECT n + 1 AS n, id::VARCHAR AS id FROM {t} WHERE n < 5": (1, {0: 10, 2: 2}),
    "UPSERT INTO {t} (id, n) VALUES (0, (SELECT n + 1 FROM {t} WHERE id = 0)), (3, 3)": (2, {0: 11, 2: 1, 3: 3}),
    "UPSERT INTO {t} (id, n) SELECT id, n + d FROM {t}, range(1, 3) r(d) ORDER BY d": (4, {0: 12, 2: 3}),
    "CREATE TEMP VIEW v AS FROM {t}; INSERT OR REPLACE INTO {t} (id, n) SELECT id, n + 1 FROM v": (2, {0: 11, 2: 2}),
}


@pytest.mark.slow
@pytest.mark.parametrize("create", KINDS + EARLIER, indirect=True)
@pytest.mark.parametrize("check_first", [False, True])
def test_sql_evaluates_the_changed_rows_again(create, monkeypatch, check_first):
    for text, expected in STATEMENTS.items():
        table = create(rows=[(key, 1, None) for key in range(3)])
        before_requests(monkeypatch, lambda table=table: (table.update((0, 10)), table.delete(1)))
        count = create.run(text, check_first=check_first)
        assert (count, {key: n for key, n, _ in rows_of(table)}) == expected, text


@pytest.mark.slow
@pytest.mark.parametrize("create", KINDS + EARLIER, indirect=True)
def test_an_upsert_that_has_found_no_row_sees_a_new_one(create, monkeypatch):
    table = create()
    before_requests(monkeypatch, lambda: table.insert((0, 5, "other")))
    assert create.run("UPSERT INTO {t} (id, n) VALUES (0, coalesce((SELECT n FROM {t} WHERE id = 0), 0) + 1)") == 1
    assert rows_of(table) == [(0, 6, "other")]


@pytest.mark.slow
def test_an_upsert_that_raises_the_version_is_not_taken_for_a_late_one(create, monkeypatch):
    table = create(rows=[(0, 1, None)], version_column="n")
    before_requests(monkeypatch, lambda: table.upsert((0, 2, "other")))
    create.run("UPSERT INTO {t} SELECT id, n + 1, concat(owner, '!') FROM {t}")
    create.run("UPSERT INTO {t} SELECT id, n, 'late' FROM {t}")
    with pytest.raises(RowErrors, match="version"):
        create.run("UPSERT INTO {t} SELECT id, NULL, 'none' FROM {t}")
    assert rows_of(table) == [(0, 3, "other!")]


@pytest.mark.slow
@pytest.mark.parametrize("create", ["cluster"], indirect=True)
@pytest.mark.parametrize("strings_as_binary", [False, True])
def test_a_retry_takes_no_other_key_for_its_own(create, client, monkeypatch, strings_as_binary):
    keys = list(itertools.product("aAb", (1, 2)))
    table = create({"name": "string key", "part": "int8 key", "n": "int64"}, [(*key, 0) for key in keys])
    before_requests(monkeypatch, lambda: table.update_many([("a", 1, 10), ("b", 2, 10)]))
    with client.duckdb(writable=True, strings_as_binary=strings_as_binary) as connection:
        connection.execute(f"SET default_collation = 'nocase'; UPDATE {table.name} SET n = n + 1")
    assert [row["n"] for row in table.get_many(keys)] == [11, 1, 1, 1, 1, 11]


# Each makes the table known as v, or is the text that stands for it.
OTHER_NAMES = {
    "view": lambda connection, table, name: connection.execute(f"CREATE TEMP VIEW v AS FROM {name}") and "v",
    "macro": lambda connection, table, name: connection.execute(f"CREATE TEMP MACRO v() AS TABLE FROM {name}") and
        "v()",
    "relation": lambda connection, table, name: connection.register("v", connection.table(name)) and "v",
    "table": lambda connection, table, name: connection.register("v", table) and "v",
    "function": lambda connection, table, name: f"query_table('{name}')",
    "string": lambda connection, table, name: f"'{name}'",
}


@pytest.mark.parametrize("create", ["cluster"], indirect=True)
@pytest.mark.parametrize("way", OTHER_NAMES)
def test_the_table_is_checked_under_any_name(create, client, duckdb, monkeypatch, way):
    table = create(rows=[(key, 1, None) for key in range(3)])
    with client.duckdb(writable=True) as connection:
        other = OTHER_NAMES[way](connection, table, name := table.name)
        before_requests(monkeypatch, lambda: table.increment(0, {"n": 1}))
        assert connection.execute(f"UPSERT INTO {name} (id, n) SELECT id, n + 10 FROM {other}").rowcount == 3
        before_requests(monkeypatch, lambda: table.increment(1, {"n": 5}))
        assert connection.execute(f"UPDATE {name} SET n = n - (SELECT min(n) FROM {other})").rowcount == 3
        assert rows_of(table) == [(0, 1, None), (1, 5, None), (2, 0, None)]
        connection.execute(f"CREATE TEMP VIEW free AS SELECT id FROM {other} WHERE owner IS NULL")
        before_requests(monkeypatch, lambda: table.update({"id": 1, "owner": "other"}))
        assert connection.execute(f"DELETE FROM {name} WHERE id IN (FROM free)").rowcount == 2
    assert rows_of(table) == [(1, 5, "other")]


@pytest.mark.slow
@pytest.mark.parametrize("create", ["tablet", "cluster"], indirect=True)
@pytest.mark.parametrize("verb", ["INSERT", "UPSERT"])
def test_a_scan_that_opens_late_misses_the_rows_of_its_statement(create, verb):
    create(rows=[(1, 1, None)])
    assert create.run(f"SET threads = 1; {verb} INTO {{t}} (id) FROM range(2, 400_000) UNION ALL SELECT -id FROM {{t}}"
                      ) == 399_999
    create.run("RESET threads; SELECT 1")


def test_a_retry_has_the_clock_of_its_statement(create, monkeypatch):
    table = create(rows=[(key, 0, None) for key in range(3)])
    before_requests(monkeypatch, lambda: table.increment(0, {"n": 1}))
    assert create.run("UPSERT INTO {t} SELECT id, n + 10, coalesce(owner, now()::VARCHAR) FROM {t}") == 3
    assert [n for _, n, _ in rows_of(table)] == [11, 10, 10] and len({owner for *_, owner in rows_of(table)}) == 1


@pytest.mark.parametrize("create", ["cluster"], indirect=True)
def test_a_connection_keeps_its_tables_after_a_failed_statement(create, client, duckdb):
    table = create(rows=[(0, 0, None)])
    with client.duckdb(writable=True) as connection:
        with pytest.raises(duckdb.Error, match="mistake"):
            connection.execute(f"UPDATE {table.name} SET n = error('mistake')")
        assert connection.execute(f"UPDATE {table.name} SET n = n + 1").rowcount == 1


def test_an_upsert_expects_only_the_columns_that_it_has_read(create, monkeypatch):
    table = create(rows=[(key, key, None) for key in range(3)])
    before_requests(monkeypatch, *[lambda: table.update({"id": 0, "owner": str(next(NUMBERS))})] * 100)
    assert create.run("UPSERT INTO {t} (id, n) SELECT k, k + 10 FROM range(3) r(k) "
                      "WHERE k + 10 > (SELECT max(n) FROM {t})") == 3
    assert [n for _, n, _ in rows_of(table)] == [10, 11, 12]


def test_a_statement_fails_if_its_written_rows_depend_on_a_changed_one(create, monkeypatch):
    table = create(rows=[(key, 100 * key, None) for key in range(1, 4)])
    before_requests(monkeypatch, lambda: table.increment(1, {"n": 1}))
    with pytest.raises(RowErrors, match=r"not written \(\{'id': 1\}\).*2 rows are written.*CREATE TEMP") as raised:
        create.run("UPDATE {t} SET n = n - (SELECT min(n) FROM {t})")
    assert [error.key for error in raised.value.errors] == [{"id": 1}]
    assert [n for _, n, _ in rows_of(table)] == [101, 100, 200]
    before_requests(monkeypatch, lambda: table.increment(2, {"n": 1}))
    create.run("CREATE TEMP TABLE m AS SELECT min(n) FROM {t}; UPDATE {t} SET n = n - (FROM m)")
    assert [n for _, n, _ in rows_of(table)] == [1, 1, 100]
    before_requests(monkeypatch, lambda: table.insert((4, -1)))
    with pytest.raises(RowErrors, match=r"not written \(\{'id': 4\}\).*2 rows are written"):
        create.run("UPSERT INTO {t} (id, n) SELECT (SELECT max(id) FROM {t}) + k, k FROM range(1, 4) r(k)")


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("verb", ["UPDATE {t} SET owner = concat(owner, 'x'), n = epoch_us(now())", "DELETE FROM {t}"])
def test_workers_claim_each_job_once(create, count, verb):
    table = create(rows=[(key, 0, None) for key in range(48)])
    claim = f"{verb} WHERE id IN (SELECT id FROM {{t}} WHERE owner IS NULL ORDER BY id LIMIT {count})"

    def work(_):
        claimed = sum(itertools.islice(iter(lambda: create.run(claim), 0), 49))
        assert not table.scan(table["owner"].is_null()).read_all_tuples()
        return claimed

    with ThreadPoolExecutor(6) as pool:
        assert sum(pool.map(work, range(6))) == 48
    assert {owner for *_, owner in rows_of(table)} <= {"x"}


@pytest.mark.filterwarnings("ignore:.*not UTF-8")
@pytest.mark.parametrize("create", ["tablet"], indirect=True)
def test_text_that_is_only_tested_or_set_need_not_be_utf8(create):
    create(rows=[(key, 0, "a\udcff") for key in range(2)])
    assert create.run("UPDATE {t} SET owner = 'x' WHERE id = (SELECT min(id) FROM {t})") == 1
    assert create.run("DELETE FROM {t} WHERE owner IS NOT NULL") == 2


@pytest.mark.real_time
@pytest.mark.parametrize("create", ["tablet"], indirect=True)
def test_a_statement_that_is_too_slow_for_a_hold_asks_for_none(create, monkeypatch):
    table, holds, note = create(rows=[(0, 0, None), (1, 0, None)]), [], row_changes.Statement.note
    monkeypatch.setattr(row_changes, "HOLD_MS_MAX", 10)
    monkeypatch.setattr(row_changes.Statement, "note", lambda *given: holds.append(given[0]._hold_ms) or note(*given))
    before_requests(monkeypatch, *[lambda: table.increment(0, {"n": 1})] * 5)
    slow = "(sleep_ms(20 + id * 0) IS NULL)::INT"
    with pytest.raises(TimeoutError, match=r"\{'id': 0\}.*1 rows are written.*try: .*CREATE TEMP TABLE"):
        create.run(f"UPDATE {{t}} SET n = n + 100 * {slow}")
    assert holds == [0, 10, 0, 0, 0] and rows_of(table) == [(0, 5, None), (1, 100, None)]
    before_requests(monkeypatch, lambda: table.increment(0, {"n": 1}))
    assert create.run(f"CREATE TEMP TABLE d AS SELECT id, {slow} AS d FROM {{t}} WHERE id = 0; "
                      "UPDATE {t} SET n = n + 100 * d FROM d WHERE d.id = {t}.id") == 1
    assert table.get(0)["n"] == 106


class Once:
    """DuckDB cannot tell that its second stream is empty."""

    def __init__(self, reader):
        self.reader, self.schema = reader, reader.schema

    def __arrow_c_stream__(self, requested_schema=None):
        return self.reader.__arrow_c_stream__()


@pytest.mark.real_time
@pytest.mark.parametrize("create", ["cluster"], indirect=True)
@pytest.mark.parametrize("kind", ["pipe", "reader", "stream", "relation"])
def test_an_input_that_is_used_up_is_not_taken_for_empty(create, client, monkeypatch, kind):
    table = create(rows=[(0, 1, None), (1, 1, None)])

    def kept(connection):
        if kind != "pipe":
            rows = pyarrow.table({"n": [2]}).to_reader()
            rows = rows if kind == "reader" else Once(rows)
            return connection.register("kept", connection.from_arrow(rows) if kind == "relation" else rows) and "kept"
        os.write((ends := os.pipe())[1], b"n\n2\n")
        os.close(ends[1])
        stack.callback(os.close, ends[0])
        return f"read_csv('/dev/fd/{ends[0]}', header = true)"

    delete = f"DELETE FROM {table.name} WHERE n NOT IN (FROM {{}})"
    with client.duckdb(writable=True) as connection, contextlib.ExitStack() as stack:
        before_requests(monkeypatch, lambda: table.update((0, 2)))
        with pytest.raises(RowErrors, match=r"cannot be read again.*1 rows are written.*CREATE TEMP TABLE"):
            connection.execute(delete.format(kept(connection)))
        assert rows_of(table) == [(0, 2, None)]
        table.upsert((1, 1))
        before_requests(monkeypatch, lambda: table.update((1, 2)))
        connection.execute(f"CREATE TEMP TABLE copied AS FROM {kept(connection)}")
        assert connection.execute(delete.format("copied")).rowcount == 0
