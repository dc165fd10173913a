"""A statement stores what a CSV file says, or fails with the option that settles DuckDB's guess."""
from __future__ import annotations

import gzip
import os
import re
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from kudu_storage import Tablet, schema_of
from kudu_storage.embedded.scan_source import TabletCatalog
from kudu_storage.errors import InvalidArgument
from kudu_storage.query.connection import Database, SqlConnection

duckdb = pytest.importorskip("duckdb")
pytestmark = [pytest.mark.frames, pytest.mark.real_kernel]
LONG = "0.10000000000000000001"
COLUMNS = {"id": "string key", "s": "string", "day": "date", "at": "unixtime_micros", "d": "decimal(30, 20)",
           "g": "double", "i": "int64", "o": "bool"}
# The column, the file, the option that its error names, and the rows with that option.
GUESSES = [
    ("s", "id,s\n1,x\n#2\n3,Flat #4\n4,y\n", "comment = '#'", [("1", "x"), ("3", "Flat "), ("4", "y")]),
    ("s", "Title\n\nid,s\n1,x\n", "skip = 2", [("1", "x")]),
    ("s", "id,s\n1,'t Hooft\n2,James'\n", "quote = ''''", [("1", "t Hooft\n2,James")]),
    ("s", "a,x\nb,y\n", "header = true", [("b", "y")]),
    ("i", "1,x\n2,3\n", "header = true", [("2", 3)]),
    ("day", "id,day\n1,03/04/2026\n", "dateformat = '%d/%m/%Y'", [("1", date(2026, 4, 3))]),
    ("day", "id,day\n1,25-04-26\n", "dateformat = '%y-%m-%d'", [("1", date(2025, 4, 26))]),
    ("at", "id,at\n1,03/04/2026 10:00:00\n", "timestampformat = '%d/%m/%Y %H:%M:%S'",
     [("1", datetime(2026, 4, 3, 10, tzinfo=UTC))])]
STATEMENTS = ["insert into t (id, {0}) from {1}", "upsert into t (id, {0}) select #1, #2 from {1}",
              "with q as (from {1}) insert into t (id, {0}) select k::varchar, v from q f(k, v) where v is not null",
              "create or replace temp view v as from {1}; insert into t (id, {0}) select #1::varchar, #2 from v",
              "create or replace temp table u as from {1}; create or replace temp macro m() as table from u; "
              "insert into t (id, {0}) select #1::varchar, #2 from m()"]


@pytest.fixture(scope="module")
def tablet(tmp_path_factory):
    with Tablet.create(tmp_path_factory.mktemp("t"), schema_of(COLUMNS), table_name="t", durability="os") as made:
        yield made


@pytest.fixture(scope="module")
def database():
    return Database()


@pytest.fixture
def load(tablet, database, tmp_path, monkeypatch):
    """Return a function that writes `f.csv`, runs a statement on the empty table, and returns one column by key."""
    def run(column, text, statement, *values):
        tablet.delete_where(tablet["id"].is_not_null())
        (tmp_path / "f.csv").write_text(text)
        connection.execute(statement.replace("(id, at)", '(id, "at")'), values)
        return sorted((row["id"], row[column]) for row in tablet.to_dicts())

    monkeypatch.chdir(tmp_path)
    with SqlConnection(database, TabletCatalog(tablet), None, writable=True) as connection:
        connection.execute("set TimeZone = 'UTC'")
        yield run


@pytest.mark.sampled
@pytest.mark.parametrize("statement", STATEMENTS)
@pytest.mark.parametrize(("column", "text", "option", "rows"), GUESSES)
def test_a_guess_fails_until_its_option_is_given(tablet, load, statement, column, text, option, rows):
    with pytest.raises(InvalidArgument, match=f"(?s)DuckDB guesses.*no row is written.*{re.escape(option)} in read"):
        load(column, text, statement.format(column, "'f.csv'"))
    assert tablet.count() == 0
    assert load(column, text, statement.format(column, f"read_csv('f.csv', {option})")) == rows


@pytest.mark.parametrize(("text", "option", "rows"), [
    ("a,x\nb,y\n", "header = false", [("a", "x"), ("b", "y")]),
    ("id,s\n1,'x'\n", "quote = '\"'", [("1", "'x'")]),
    ("id,s\n1,a\n#2,b\n", "comment = ''", [("#2", "b"), ("1", "a")])])
def test_the_other_option_rejects_a_guess(load, text, option, rows):
    with pytest.raises(InvalidArgument, match=f"otherwise {re.escape(option)}"):
        load("s", text, "insert into t (id, s) from 'f.csv'")
    assert load("s", text, f"insert into t (id, s) from read_csv('f.csv', {option})") == rows


@pytest.mark.parametrize("source", [
    "'*.csv'", "read_csv(['clean.csv', 'f.csv'])", "read_csv('f.csv', all_varchar = true)", "'f.csv.gz'",
    "read_csv('f.csv', names = ['id', 's'])", "read_csv('f.csv', columns => {'id': 'text', 's': 'text'})",
    "read_csv(getvariable('file'), sample_size := 10)", "(pivot 'f.csv' on column1 using count(*))"])
def test_a_guess_is_found_however_the_file_is_named(load, tmp_path, source):
    (tmp_path / "clean.csv").write_text("id,s\nc,z\n")
    (tmp_path / "f.csv.gz").write_bytes(gzip.compress(b"a,x\nb,y\n"))
    with pytest.raises(InvalidArgument, match=r"'a,x' of .*f\.csv.* is a header"):
        load("s", "a,x\nb,y\n", f"set variable file = 'f.csv'; insert into t (id, s) from {source}")


def test_a_short_line_does_not_make_each_line_one_value(load):
    text, statement = "id,s\n1,x\n2\n", "insert into t (id) select #1 from read_csv('f.csv', {})"
    with pytest.raises(InvalidArgument, match=r"only one column.*otherwise delim = ','"):
        load("s", text, statement.format(""))
    assert load("s", text, statement.format("delim = ',', null_padding = true")) == [("1", None), ("2", None)]


def test_a_pipe_is_examined_as_a_file_is(load):
    def piped(text):
        readable, writable = os.pipe()
        with open(readable), open(writable, "w") as pipe:
            pipe.write(text)
            pipe.close()
            return load("d", "", "insert into t (id, d) from read_csv(?)", f"/dev/fd/{readable}")

    assert piped(f"id,d\n1,{LONG}\n") == [("1", Decimal(LONG))]
    with pytest.raises(InvalidArgument, match="begins a comment"):
        piped("id,d\n1,1\n#2\n")


@pytest.mark.parametrize(("column", "text", "options", "values"), [
    ("d", f"id,d\n1,{LONG}\n", "", [Decimal(LONG)]), ("s", "id,s\n1,1.50\n2,1e5\n", "", ["1.50", "1e5"]),
    ("s", "id,s\n1,03/04/2026\n", "", ["03/04/2026"]), ("s", "\n\nid,s\n1,Flat #4\n2,it's\n", "", ["Flat #4", "it's"]),
    ("s", 'key;text\n1;"a;""b"""\n', "", ['a;"b"']), ("i", "1,2\n2,3\n3,\n", "", [2, 3, None]),
    ("o", "id,o\n1,T\n2,no\n", "", [True, False]), ("g", "id,g\n1,1e-3\n2,inf\n", "", [0.001, float("inf")]),
    ("day", "id,day\n1,03/04/2026\n2,04/13/2026\n", "", [date(2026, 3, 4), date(2026, 4, 13)]),
    ("day", "id,day\n1,03.04.2026\n", "", [date(2026, 4, 3)]),
    ("day", "id,day\n1,2026/04/03\n", "", [date(2026, 4, 3)]),
    ("at", "id,at\n1,2026-04-03T12:00+02\n", "", [datetime(2026, 4, 3, 10, tzinfo=UTC)]),
    ("g", "id;g\n1;1,234\n", "decimal_separator = ','", [1.234]), ("i", "id,i\n1,2\n", "types = {'i': 'int'}", [2]),
    ("i", "id,i\n1,2\n", "types = ['text', 'double']", [2]), ("s", "id,s\n", "", [])])
def test_a_file_without_a_guess_is_stored_as_it_is_written(load, column, text, options, values):
    rows = load(column, text, f"insert into t (id, {column}) from read_csv('f.csv', {options})")
    assert [value for _, value in rows] == values


@pytest.mark.parametrize("query", [
    "select id, i from 'f.csv' where i > 9", "select id, i from 'f.csv' order by 2 desc limit 1",
    "select id, n from (select id, i as n from 'f.csv') where n > '9'", "from 'f.csv' f(id, n) where n > '9'",
    "select id, i + 0 from 'f.csv' join (select 10 as i) using (i)", "select '1', max(i) from 'f.csv'",
    "select id::varchar, i from 'f.csv' where i = (select max(columns('^i$')) from 'f.csv')"])
def test_a_column_that_is_computed_with_keeps_its_type(load, query):
    assert load("i", "id,i\na,9\n1,10\n", f"insert into t (id, i) {query}") == [("1", 10)]


def test_an_update_reads_the_cells_that_it_only_stores_as_text(load):
    statement = "insert into t (id) values ('a'); update t set d = f.d from 'f.csv' f where t.id = f.id and f.n > 9"
    assert load("d", f"id,d,n\na,{LONG},10\n", statement) == [("a", Decimal(LONG))]


@pytest.mark.parametrize(("column", "cells", "options", "kind", "kept"), [
    ("d", [LONG], "", "DECIMAL(30, 20)", Decimal(LONG)), ("d", ["1"] * 3000 + ["2.6"], "sample_size = 1,", "DOUBLE",
                                                          Decimal("2.6")),
    ("at", ["2026-04-03 10:00:00.000000001"], "", "TIMESTAMPTZ", datetime(2026, 4, 3, 10, tzinfo=UTC))])
def test_a_type_that_loses_digits_is_refused_until_one_is_given(load, column, cells, options, kind, kept):
    text = "id,v\n" + "".join(f"a,{cell}\n" for cell in cells)
    statement = f"insert into t (id, {column}) select id, max(v) from read_csv('f.csv', {options} {{}}) group by id"
    with pytest.raises(InvalidArgument, match=r"(?s)loses digits.*types = \{'v': "):
        load(column, text, statement.format(""))
    assert load(column, text, statement.format(f"types = {{'v': '{kind}'}}")) == [("a", kept)]
