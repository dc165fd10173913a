"""A scan leaves out the rows that a query does not need, and the result stays what DuckDB gives on all of them."""
import datetime
import itertools
import os
import sys
from contextlib import ExitStack

import pyarrow
import pytest
from support import duckdb_releases
from support.effort import tries
from support.tablet.generated_filters import TYPES, rows
from support.tablet.generated_queries import compare_queries, prepare

from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage.directories import Directories
from kudu_storage.embedded.scan_source import TabletCatalog
from kudu_storage.table.sql import duckdb_scan, planner
from kudu_storage.table.sql.connection import connect
from kudu_storage.tablet.scans import ranked_scan

duckdb = duckdb_releases.duckdb
pytestmark = pytest.mark.frames
OPTIONS = {"durability": "os", "maintenance": "manual"}
HOST_COUNT, ROW_COUNT = 10, 1000
START = datetime.datetime(2024, 1, 1, tzinfo=datetime.UTC)


@pytest.fixture(autouse=True)
def small_tables_get_join_keys(monkeypatch):
    monkeypatch.setattr(planner, "_KEY_QUERY_ROWS", 0)
    monkeypatch.setattr(planner, "_FETCHED_KEY_ROWS", 0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["tablet", "empty", "directory", "guest"])
def test_random_queries_return_what_they_do_on_a_table_of_duckdb(kind, tmp_path, duckdb, monkeypatch):
    monkeypatch.setattr(ranked_scan, "_REPLAN_ROWS", 1)
    monkeypatch.setattr(planner, "_SHORT_LIST_MAX", 2)
    with ExitStack() as stack:
        tablet = stack.enter_context(Tablet.open(tmp_path, create=schema_of(TYPES), table_name="t",
                                                 shared=kind == "guest", **OPTIONS))
        frame = pyarrow.Table.from_pylist([] if kind == "empty" else rows(), pyarrow.schema(tablet))
        for part in range(3):
            tablet.flush()
            tablet.insert_arrow(pyarrow.Table.from_pylist(frame.to_pylist()[part::3], frame.schema))
        if kind == "guest":
            tablet = stack.enter_context(Tablet.open(tmp_path, shared=True, **OPTIONS))
        catalog = stack.enter_context(Directories(tmp_path)) if kind == "directory" else TabletCatalog(tablet)
        native, pushed = stack.enter_context(duckdb.connect()), stack.enter_context(connect(catalog))
        native.from_arrow(frame).create("t")
        for connection in (native, pushed):
            prepare(connection)
        compare_queries(native, pushed, len(kind), tries(600 if kind == "tablet" else 100))


def metrics():
    numbers = range(ROW_COUNT)
    return pyarrow.table({"host": [n % HOST_COUNT for n in numbers], "time": [n // HOST_COUNT for n in numbers],
                          "load": [number * 7 % ROW_COUNT for number in numbers], "name": [f"n{n}" for n in numbers],
                          "seen": [START + datetime.timedelta(seconds=number) for number in numbers]})


COLUMNS = {"host": "int64 key", "time": "int64 key", "load": "int64", "name": "string", "seen": "unixtime_micros"}


@pytest.fixture(scope="module")
def tablet(tmp_path_factory):
    with Tablet.open(tmp_path_factory.mktemp("m"), create=schema_of(COLUMNS), table_name="m", **OPTIONS) as made:
        made.insert_arrow(metrics())
        made.flush()
        yield made


@pytest.fixture
def native():
    with pytest.importorskip("duckdb").connect() as connection:
        connection.from_arrow(metrics()).create("m")
        yield connection


@pytest.fixture
def scanned(monkeypatch):
    """A function that returns how many rows DuckDB was given since it was last called."""
    counts, scan_needed = [], duckdb_scan.scan_needed

    def counted(*arguments):
        blocks = list(scan_needed(*arguments))
        counts.extend(map(len, blocks))
        return iter(blocks)

    def take():
        total = sum(counts)
        counts.clear()
        return total

    monkeypatch.setattr(duckdb_scan, "scan_needed", counted)
    return take


@pytest.mark.parametrize(("query", "params", "row_count"), [
    ("select time, load from m where host = 7 order by time desc limit 10", None, 10),
    ("select load from m where host = ? and time < ? order by host, time desc limit ? offset 1", [7, 50, 3], 4),
    ("select name from M as x order by x.host, time limit $n", {"n": 2}, 2),
    ("select upper(name), load as l from m order by l desc fetch first 3 rows only", None, 3),
    ("select name from m where host in (3, 4) order by time desc, host limit 5", None, 5),
    ("select name from m where seen < ? order by load limit 2", [START + datetime.timedelta(seconds=500)], 2),
    ("select name from m where seen < now() - interval 1 day order by load limit 2", None, 2),
    ("select count(*) from (from m where load > 5 limit 7)", None, 7),
    ("select min(time), max(time), max(load) - min(load) from m", None, 4),
    ("with one as (select load as l from m where host = 1) select (select max(l) from one)", None, 1),
    ("select count(*) from m where name like 'n99%'", None, 11),
    ("select count(*) from m where name like ? escape '!'", ["!n9_9"], 111),
    ("select max(load) from m where starts_with(name, 'n99')", None, 1),
    ("select count(*), sum(load) from m join (select unnest([3, 4]) as host) using (host)", None, 200),
    ("select sum(load) from m where host in (select unnest(?)) and time < ?", [[3, None], 50], 50),
    ("select sum(load) from (values ('n5', 1), ('n6', 2)) v(k, x) left join m on k = name where x > 1", None, 1),
    ("with a as (select 3 h), b as (from a) select load from m, b, range(1) r(t) where b.h = host and time = r.t",
     None, 1),
    ("select count(*) from m semi join range(0) r(k) on r.k = m.load", None, 0),
    ("select count(*) from m join range(100, 500, 50) r(k) on k = load", None, 8),
    ("select count(*) from m join range(100, 501, 50) r(k) on k = load", None, ROW_COUNT),
    ("select count(*) from m join range(100, 201, 10) r(k) on k = load", None, 101),
    ("select count(*) from m join (select unnest([3, 4, 5, 6, 7, 8, 9, 500, 900]) k) on k = host", None, 700),
    ("select count(*) from m left join range(3) r(k) on k = load", None, ROW_COUNT),
    ("select count(*) from m join range(5000) r(k) on k = load", None, ROW_COUNT),
    ("select count(*) from m join (select (random() / 9)::int as k) on k = load", None, ROW_COUNT),
    ("select count(*) from m join (from range(9) r(k) limit 1) on k = load", None, ROW_COUNT),
    ("select max(load), count(*) from m where host = 1", None, 100),
    ("select name from m where load % 2 = 1 order by host, time limit 2", None, ROW_COUNT),
    ("select name from m where seen::varchar > '2' and seen < now() order by load limit 2", None, ROW_COUNT),
    ("select max(load), (select sum(load) from m) from m", None, 2 * ROW_COUNT)])
def test_a_query_is_given_only_the_rows_that_it_needs(tablet, native, scanned, query, params, row_count):
    assert tablet.sql(query, params=params).fetchall() == native.execute(query, params).fetchall()
    assert scanned() in range(row_count, min(3 * row_count + 1, row_count + 10))      # each batch has its first rows


@pytest.mark.slow
def test_wildcards_and_escapes_in_rows_and_patterns_match_as_in_duckdb(tmp_path, native):
    words = ["".join(letters) for length in range(4) for letters in itertools.product("a%_\\", repeat=length)]
    native.from_arrow(pyarrow.table({"word": words})).create("t")
    with Tablet.open(tmp_path, create=schema_of({"word": "string key"}), table_name="t") as tablet:
        tablet.insert_arrow(pyarrow.table({"word": words}))
        for start, escape in itertools.product(words[:21], ["", "escape '\\'", "escape '_'"]):
            query, params = f"from t where word like ? {escape} order by word desc limit 3", [f"{start}%"]
            assert tablet.sql(query, params=params).fetchall() == native.execute(query, params).fetchall(), params


def test_a_relation_is_planned_as_a_whole_in_each_run(tablet, scanned):
    values = [7]
    relation = tablet.sql("select time from m where host = ? order by time desc limit 1", params=values)
    values[0] = 8
    assert (relation.fetchall(), relation.to_arrow_reader().read_all().num_rows, scanned()) == ([(99,)], 1, 2)
    assert relation.query("unused", "select count(*) from m").fetchall() == [(ROW_COUNT,)]
    scanned()
    early = tablet.sql("select time, seen from m where seen < ?", params=[START + datetime.timedelta(seconds=20)])
    assert (early.aggregate("max(time)").fetchall(), scanned()) == ([(1,)], 20)
    whole = tablet.sql("select host, time from m")
    assert (whole.filter("host = 2").order("time desc").limit(1).fetchall(), scanned()) == ([(2, 99)], 1)
    assert (len(whole.fetchall()), scanned()) == (ROW_COUNT, ROW_COUNT)


@pytest.mark.parametrize(("setup", "query"), [
    ("set default_order = 'desc'", "select load from m order by load limit 1"),
    ("set dialect_compatibility_mode = 'spark'", "select load from m order by load limit 1"),
    ("create macro max(x) as sum(x)", "select max(load) from m"),
    ("create macro upper(x) as unnest(range(x // 999))", "select upper(load) from m order by load limit 1"),
    ("create macro total() as (select sum(load) from m)", "select max(load) + total() from m"),
    ("create view v as from m; alter view v rename to w", "with u as (from m limit 1) select count(*) from w"),
    ("set default_collation = 'nocase'", "select count(*) from m where name like 'N99%'"),
    ("select 1", "with m as (select 5 as load) select max(load), (select count(*) from query_table('m')) from m")])
def test_settings_macros_and_views_that_change_a_query_keep_its_rows(tablet, native, setup, query):
    with connect(TabletCatalog(tablet)) as sql:
        assert sql.execute(setup).execute(query).fetchall() == native.execute(setup).execute(query).fetchall()


def test_needs_follow_the_current_settings_however_they_were_made(tablet, scanned):
    with connect(TabletCatalog(tablet)) as sql, sql.cursor() as other:
        for setting, pattern, row_count in (("set threads = 1", "n99%", 11),
                                            ("pragma default_collation = 'nocase'", "N99%", ROW_COUNT),
                                            ("reset default_collation", "n99%", 11)):
            other.execute(setting)
            assert sql.execute("select count(*) from m where name like ?", [pattern]).fetchall() == [(11,)]
            assert scanned() == row_count


def test_strings_are_join_keys_unless_their_bound_type_has_a_collation(tablet, scanned, monkeypatch):
    def joined(keys):
        return sql.execute(f"select load from m where name in ({keys})").fetchall(), scanned()

    with connect(TabletCatalog(tablet)) as sql:
        sql.register("typed", sql.sql("select 'N5' as name").project("name collate nocase as name"))
        sql.execute("create temp table copied as from typed; create temp table nested as select [name] l from copied; "
                    "create temp table plain as select 'n5' as name")
        for keys in ("from copied", "select unnest(l) from nested", "select max(name) from copied"):
            assert joined(keys) == ([(35,)], ROW_COUNT)
        assert joined("from plain") == ([(35,)], 1)
        monkeypatch.setitem(sys.modules, "duckdb._seam", None)      # a later DuckDB may not tell
        assert joined("from plain") == ([(35,)], ROW_COUNT)


@pytest.mark.real_kernel
def test_planning_does_not_read_from_a_pipe(tablet):
    read_end, write_end = os.pipe()
    os.write(write_end, b"k\n1\n2\n")
    os.close(write_end)
    query = (f"select (select max(load) from m where seen < now()), (select count(*) from "
             f"read_csv('/dev/fd/{read_end}'))")
    with open(read_end), connect(TabletCatalog(tablet)) as sql:
        assert sql.execute(query).fetchall() == [(999, 2)]


class Tables:
    def __init__(self, **tablets):
        self.names, self.open = lambda: list(tablets), lambda name: tablets[name]._scan_source()


def test_the_keys_of_frames_temporary_tables_and_small_tables_are_pushed_down(tablet, scanned, tmp_path):
    frame = pyarrow.table({"host": [1, 2, 3], "city": ["Oslo", "Rome", "Oslo"]})
    with Tablet.open(tmp_path, create=schema_of({"host": "int8 key", "city": "string"})) as hosts, \
            connect(Tables(m=tablet, hosts=hosts)) as sql:
        hosts.insert_arrow(frame)
        sql.register("frame", frame).register("once", frame.to_reader()).execute("create temp table kept as from frame")
        for name, row_count in (("frame", 200), ("kept", 200), ("hosts", 204), ("once", ROW_COUNT)):
            query = f"select count(*) from m join {name} h on h.host = m.host and city = 'Oslo'"
            assert (sql.execute(query).fetchall(), scanned()) == ([(200,)], row_count)
        sql.execute("create temp table names (name varchar collate nocase); insert into names values ('N5')")
        assert sql.execute("select load from m join names using (name)").fetchall() == [(35,)]


@pytest.mark.parametrize(("rest", "estimate"), [
    ("join hosts using (host) where load between 1 and 5", 200),
    ("where now() - interval 1 day < seen and exists (from hosts where hosts.host = m.host)", 200),
    (", hosts where name in ('a', 'b')", 200),
    ("join hosts using (host) where load < time and load % 2 = 0", 1000),       # DuckDB applies these itself
    ("left join hosts on load = 5", 1000)])
def test_joins_are_ordered_by_estimates_that_allow_for_filters(tablet, tmp_path, monkeypatch, rest, estimate):
    estimates, rows_of = {}, duckdb_scan.DuckDbScan.rows

    def recorded(scan):
        estimates[len(scan.source_schema)] = rows_of(scan)
        return rows_of(scan)

    monkeypatch.setattr(duckdb_scan.DuckDbScan, "rows", recorded)
    with Tablet.open(tmp_path, create=schema_of({"host": "int64 key"}), **OPTIONS) as hosts, \
            connect(Tables(m=tablet, hosts=hosts)) as sql:
        hosts.insert_arrow(pyarrow.table({"host": range(10)}))
        sql.execute(f"select count(*) from m {rest}").fetchall()
    assert estimates == {len(COLUMNS): estimate, 1: 10}


def test_a_key_query_that_gave_no_predicate_is_left_out_for_a_while(tablet, scanned, tmp_path, monkeypatch):
    query = "select count(*) from m join picks on pick = load where pick < ?"
    with Tablet.open(tmp_path, create=schema_of({"pick": "int64 key"})) as picks, \
            connect(Tables(m=tablet, picks=picks)) as sql:
        picks.insert_arrow(pyarrow.table({"pick": range(0, 1000, 50)}))
        for valid_s, below, reads, row_count in ((0, 1000, 2, ROW_COUNT), (3600, 1000, 2, ROW_COUNT),
                                                 (3600, 1000, 1, ROW_COUNT), (3600, 100, 2, 2)):
            monkeypatch.setattr(planner, "_FRUITLESS_S", valid_s)
            assert sql.execute(query, [below]).fetchall() == [(below // 50,)]
            assert scanned() == reads * below // 50 + row_count


@pytest.mark.parametrize(("further", "row_count"), [("null", 10), ("'infinity'", 100), ("'20000-01-01'", 100)])
def test_many_dates_become_a_range(tmp_path, scanned, further, row_count):
    with Tablet.open(tmp_path, create=schema_of({"id": "int64 key", "day": "date"}), table_name="t") as tablet:
        days = [START.date() + datetime.timedelta(days=number) for number in range(100)]
        tablet.insert_arrow(pyarrow.table({"id": range(100), "day": days}))
        query = (f"select count(*) from t where day in (select date '2024-02-01' + k::int from range(10) r(k) "
                 f"union all select {further}::date)")
        assert (tablet.sql(query).fetchall(), scanned()) == ([(10,)], row_count)


def test_a_key_query_that_fails_changes_neither_the_result_nor_a_transaction(tablet):
    query = "select count(*) from m join (select k::int as k from (values ('1'), ('x')) v(k)) on k = host where false"
    with connect(TabletCatalog(tablet)) as sql:
        assert sql.execute(query).fetchall() == sql.begin().execute(query).fetchall() == [(0,)]
        sql.commit()


def test_a_second_use_of_a_table_that_the_text_does_not_show_keeps_all_rows(tablet):
    with connect(TabletCatalog(tablet)) as sql:
        sql.register("total", sql.sql("select sum(load) as total from m"))
        for _ in range(2):
            assert sql.execute("from (select max(load) from m), total").fetchall() == [(999, 499_500)]
            sql._database.definitions.opaque_names.clear()


def test_a_guest_gets_the_last_rows_by_key_from_its_owner(tmp_path, scanned):
    query = "select time from m where host = 7 order by time desc limit 2"
    with Tablet.open(tmp_path, create=schema_of(COLUMNS), table_name="m", shared=True) as owner, \
            Tablet.open(tmp_path, shared=True) as guest:
        owner.insert_arrow(metrics())
        assert (guest.sql(query).fetchall(), scanned()) == ([(99,), (98,)], 2)


@pytest.mark.parametrize("bits", [8, 16, 32, 64])
def test_lists_of_integers_select_their_rows_whatever_their_range(tmp_path, bits):
    top = 2**(bits - 1) - 1
    values = [None, *(value for base in (-top - 1, -2**16, -3, 2**16 - 3, top - 5) for value in range(base, base + 6)
                      if -top - 1 <= value <= top)]
    with Tablet.open(tmp_path, create=schema_of({"id": "int64 key", "v": f"int{bits}"}), **OPTIONS) as tablet:
        tablet.insert_arrow(pyarrow.table({"id": range(len(values)), "v": values}))
        for _ in range(2):
            for pair in itertools.combinations(values[1::2], 2):
                found = tablet.scanner().add_predicate(tablet["v"].in_list(pair)).read_all_tuples()
                assert sorted(found) == [row for row in enumerate(values) if row[1] in pair]
            tablet.flush()
