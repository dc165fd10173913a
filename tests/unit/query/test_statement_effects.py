"""A statement has its effect or is refused, and Ctrl-C ends it."""
import copy
import os
import pickle
import signal
import threading

import pyarrow
import pytest
from support import duckdb_releases

from kudu_storage import Tablet
from kudu_storage.client import schema_builder_from
from kudu_storage.directories import Directories
from kudu_storage.errors import ReadOnly, Unsupported, WrongType

duckdb = duckdb_releases.duckdb
pytestmark = pytest.mark.frames


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    path, rows = tmp_path_factory.mktemp("tablets"), pyarrow.table({"id": [1, 2], "name": ["a", "b"]})
    for name in ("items", "shop.sales"):
        with Tablet.open(path / name, create=schema_builder_from(rows, "id").build(), table_name=name) as tablet:
            tablet.insert_arrow(rows)
    return path


@pytest.fixture
def tables(directory, duckdb, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Directories(directory) as directories:
        yield directories


def test_a_statement_that_would_apply_to_the_database_in_memory_is_refused(tables, tmp_path):
    with tables.duckdb() as sql:
        sql.execute("attach ':memory:' as other")
        for statement in ("export database 'out'", "export database memory to 'out'",
                          "select 1; copy from database memory to other"):
            with pytest.raises(Unsupported, match="leave out"):
                sql.execute(statement)
        for statement in ("import database 'in'", "pragma import_database('in')", "copy from database other to memory",
                          "comment on table items is 'a'", "comment on column items.name is 'a'",
                          "drop table if exists shop.sales", "drop table if exists `shop.sales`",
                          "-- why\rdelete from items", "\ufeffcreate\u00a0table t (id int)",
                          "create schema s; create table s.t (id int)", "explain analyze create table t as select 1",
                          "use other; use memory; create table t (id int)"):
            with pytest.raises(ReadOnly):
                sql.execute(statement)
    assert not list(tmp_path.iterdir())


def test_an_attached_database_can_be_written_and_exported(tables, tmp_path):
    with tables.duckdb() as sql:
        sql.execute("attach 'kept.db'; create table kept.items as from items; checkpoint kept; use kept")
        sql.table("shop.sales").to_table("sales")
        sql.execute("create table third (id int); export database 'out'")
    assert (tmp_path / "out/sales.csv").read_text().split() == ["id,name", "1,a", "2,b"]


def test_a_relation_and_those_derived_from_it_refuse_what_the_connection_refuses(tables, duckdb):
    with tables.duckdb() as sql:
        items = tables.sql("from items")
        for relation in (items, items.filter("id > 1").id, items.group_by("id").agg("count(*)"), items.materialize(),
                         sql.values([1]), sql.begin().table("items")):
            assert isinstance(relation, duckdb.DuckDBPyRelation)
            for method, *arguments in (("to_table", "a b"), ("create", "main.t"), ("insert_into", "items"),
                                       ("create_view", "items"), ("query", "v", "create table t as from v")):
                with pytest.raises(ReadOnly):
                    getattr(relation, method)(*arguments)
        with pytest.raises(Unsupported):
            items.query(sql_query="export database 'out'", virtual_table_name="v")


def test_the_query_and_the_view_of_a_relation_find_the_tables(tables):
    relation = tables.sql("from items where id = ?", params=[2])
    assert relation.query("v", "select count(*) from v, `shop.sales`").fetchall() == [(2,)]
    relation.create_view("second")
    assert tables.sql("from second").fetchall() == [(2, "b")]


def test_a_single_call_refuses_what_would_end_with_its_connection(tables):
    for statement in ("set TimeZone = 'Asia/Tokyo'", "set variable v = 1", "prepare p as select 1", "begin",
                      "use temp", "pragma enable_profiling = 'no_output'", "create temp macro m() as 1",
                      "create temp table t as from items", "select 1; create or replace temporary view v as select 1",
                      "select 1; set TimeZone = 'Asia/Tokyo'",
                      "create temp table a (id int); create temp table b (id int); drop table b",
                      "create temp table t (id int); insert into t values (1); set threads = 1"):
        with pytest.raises(Unsupported, match="forgotten"):
            tables.sql(statement)


def test_a_single_call_keeps_what_belongs_to_the_database_or_is_used_in_the_call(tables):
    zone = "select current_setting('TimeZone')"
    assert tables.sql(f"set TimeZone = 'Asia/Tokyo'; {zone}").fetchall() == [("Asia/Tokyo",)]
    assert tables.sql("create temp table t as from items; select count(*) from t").fetchall() == [(2,)]
    assert tables.sql("pragma version").fetchall()
    for statement in ("set global TimeZone = 'Asia/Kabul'", "set threads = 3", "create macro m() as 7"):
        tables.sql(statement)
    assert tables.sql(f"{zone}, current_setting('threads'), m()").fetchall() == [("Asia/Kabul", 3, 7)]


@pytest.mark.parametrize("ending", [
    "drop table daily", "set TimeZone = 'Europe/Oslo'", "reset TimeZone", "set threads = 2", "checkpoint", "analyze",
    "vacuum", "use memory", "create temp table other (id int); drop table other; drop table daily",
    "attach ':memory:' as o; use o; create table kept as from daily; use memory.main; detach o"])
def test_a_single_call_may_tidy_up_after_its_work(tables, tmp_path, ending):
    tables.sql(f"set TimeZone = 'Asia/Tokyo'; create temp table daily as from items; copy daily to 'out.csv'; {ending}")
    assert (tmp_path / "out.csv").read_text().split() == ["id,name", "1,a", "2,b"]


def test_every_form_of_quotes_names_a_table(tables):
    for name in ("`shop.sales`", '"shop.sales"', "'shop.sales'", "/* é */\u3000items", "query_table($$items$$)"):
        with tables.duckdb() as sql:
            assert sql.execute(f"select count(*) from {name}").fetchall() == [(2,)]


def test_all_engines_can_read_strings_as_binary(tables):
    polars, items = pytest.importorskip("polars"), tables.table("items")
    assert tables.sql("select name from items where name = 'b'", strings_as_binary=True).fetchall() == [(b"b",)]
    assert items.scan_polars(strings_as_binary=True).filter(polars.col("name") == b"b").collect().rows() == [(2, b"b")]
    assert items.to_dataset(strings_as_binary=True).to_table()["name"].to_pylist() == [b"a", b"b"]


def test_a_table_in_directories_can_be_copied_and_says_why_it_cannot_be_pickled(tables):
    assert copy.copy(tables.table("items")).schema.names == ["id", "name"]
    with pytest.raises(WrongType, match="other process"):
        pickle.dumps(tables.table("items"))


@pytest.mark.real_time
def test_ctrl_c_ends_a_join_that_never_returns_to_python(tables, duckdb):
    """An event loop that waits on the wakeup descriptor still learns of the signal."""
    received, wakeup = os.pipe2(os.O_NONBLOCK)
    with tables.duckdb() as sql:
        sql.execute("set threads = 1; create temp table names as select 'name ' || range as name from range(300000)")
        join = sql.sql("select count(*) from names a join names b on damerau_levenshtein(a.name, b.name) > 30")
        before = signal.set_wakeup_fd(wakeup)
        (press := threading.Timer(0.5, os.kill, [os.getpid(), signal.SIGINT])).start()
        try:
            with pytest.raises((KeyboardInterrupt, RuntimeError)):
                join.fetchall()
        finally:
            press.join()
            assert signal.set_wakeup_fd(before) == wakeup
        assert os.read(received, 9) == bytes([signal.SIGINT])
        assert sql.execute("select count(*) from items").fetchall() == [(2,)]
    os.close(received)
    os.close(wakeup)
