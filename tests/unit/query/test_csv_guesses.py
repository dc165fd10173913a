"""A statement stores what a CSV file says, or fails with the option that settles DuckDB's guess."""
import ast
import gzip
import os
import re
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from kudu_storage import Tablet, schema_of
from kudu_storage.embedded.scan_source import TabletCatalog
from kudu_storage.errors import InvalidArgument
from kudu_storage.table.sql.connection import Database, SqlConnection

duckdb = pytest.importorskip("duckdb")
pytestmark = [pytest.mark.frames, pytest.mark.real_kernel]
LONG = "0.10000000000000000001"
COLUMNS = {"id": "string key", "s": "string", "day": "date", "at": "unixtime_micros", "d": "decimal(30, 20)",
           "g": "double", "i": "int64", "o": "bool", "price": "decimal(9, 2)", "until": "date"}
# The column, the file, the option that its error names, and the rows with that option.
GUESSES = [
    ("s", "id,s\n1,x\n#2\n3,Flat #4\n4,y\n", "comment = '#'", [("1", "x"), ("3", "Flat "), ("4", "y")]),
    ("s", "Title\n\nid,s\n1,x\n", "skip = 2", [("1", "x")]),
    ("s", "id,s\n1,'t Hooft\n2,James'\n", "quote = ''''", [("1", "t Hooft\n2,James")]),
    ("s", 'id,s\n1,"a \\"b\\""\n', "escape = '\\'", [("1", 'a "b"')]),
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
        run.connection = connection.execute("set TimeZone = 'UTC'")
        yield run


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


@pytest.mark.parametrize(("column", "text", "query"), [
    ("s", "London,SW1A\nOslo,1234\n", "from 'f.csv'"), ("s", "e1,insert\ne2,delete\n", "from 'f.csv'"),
    ("s", "ann,s\nbob,m\n", "from 'f.csv'"),
    ("s", "ann,owner\nbob,guest\n", "select k, owner from 'f.csv' f(k, owner)"),
    ("s", "ann,s\nbob,m\n", "from 'f.csv' where #2 not in (select s from t)"),
    ("s", "ann,s\nbob,m\n", "select id, s from read_csv('f.csv', names = ['id', 's'])"),
    ("i", "ann,lee\nbob,ray\n", "select #1, len(#2) from 'f.csv'"), ("i", "bob,\\N\ncy,3\n", "from 'f.csv'"),
    ("i", "bob,NULL\ncy,3\n", "from 'f.csv'"), ("i", '"Lee, Bob",n/a\ncy,3\n', "from 'f.csv'")])
def test_a_first_line_that_may_be_a_row_is_not_dropped(load, column, text, query):
    with pytest.raises(InvalidArgument, match="is a header, and no row"):
        load(column, text, f"insert into t (id, {column}) {query}")


@pytest.mark.parametrize("statement", [
    "insert into t (id, s) select code, trim(label) as label from 'f.csv'",
    "insert into t (id, s) select * exclude (note) from 'f.csv'",
    "insert into t (id) values ('a'); update t set s = label from 'f.csv' f where id = f.code",
    "create temp view named as select code, label from 'f.csv'; insert into t (id, s) from named",
    "create temp table whole as from 'f.csv'; insert into t (id, s) select code, label from whole"])
def test_a_header_whose_names_the_statement_needs_is_not_in_doubt(load, statement):
    assert load("s", "code,label,note\na,x,y\n", statement) == [("a", "x")]


@pytest.mark.parametrize("text", ['"id","s"\n"a","x"\n', '"id","s"\r\n"a",x\r\n', '"id";"s"\n"a";"x"\n'])
def test_a_quoted_header_needs_no_option(load, text):
    assert load("s", text, "insert into t (id, s) from 'f.csv'") == [("a", "x")]


@pytest.mark.parametrize("deletion", [
    "using 'f.csv' f where f.code = t.id", "where id in (select code from 'f.csv')",
    "where exists (from 'f.csv' where id = code)"])
def test_a_column_that_is_compared_with_text_is_text(load, deletion):
    statement = f"insert into t (id) values ('1.1'), ('1.10'), ('007'), ('7'); delete from t {deletion}"
    assert load("s", "code\n1.10\n7\n", statement) == [("007", None), ("1.1", None)]


def test_a_date_that_becomes_other_text_is_refused(load):
    with pytest.raises(InvalidArgument, match="DATE, which is printed differently"):
        load("s", "id,s\na,24/03/2024\n", "insert into t (id, s) select id, s::varchar from 'f.csv'")


def test_a_header_of_numbers_is_not_stored(tmp_path):
    (path := tmp_path / "f.csv").write_text("country,2023\nNO,5\nSE,7\n")
    with Tablet.create(tmp_path / "t", schema_of({"country": "string key", "2023": "int64"}), table_name="t") as years:
        with pytest.raises(InvalidArgument, match=r"is a row, although it names columns.*otherwise header = true"):
            years.sql(f"insert into t from '{path}'", writable=True)
        years.sql(f"insert into t from read_csv('{path}', header = true)", writable=True)
        assert years.to_dicts() == [{"country": "NO", "2023": 5}, {"country": "SE", "2023": 7}]


@pytest.mark.parametrize("empty", ["a.csv", "z.csv"])
def test_an_empty_file_among_others_has_no_rows(load, tmp_path, empty):
    (tmp_path / empty).touch()
    (tmp_path / "[f].csv").write_text("id,i\nb,2\n")
    assert load("i", "id,i\na,1\n", "insert into t (id, i) from '*.csv'") == [("a", 1), ("b", 2)]
    assert load("i", "", "insert into t (id) from 'f.csv'") == []


def test_a_printed_double_fits_a_decimal_but_lost_or_further_digits_do_not(load):
    statement = "insert into t by name from 'f.csv'"
    assert load("price", "id,price\na,19.899999999999999\nb,1e+05\n", statement) == [
        ("a", Decimal("19.9")), ("b", 100_000)]
    for column, cell in ("price", "19.899999999999998"), ("price", LONG), ("i", "1.23E+15"), ("i", "1.25e+01"):
        with pytest.raises(duckdb.InvalidInputException, match="may round"):
            load(column, f"id,{column}\na,{cell}\n", statement)


def test_one_column_proves_the_order_of_day_and_month_for_another(load):
    assert load("until", "id,day,until\na,24/03/2024,01/02/2024\n", "insert into t by name from 'f.csv'") == [
        ("a", date(2024, 2, 1))]


@pytest.mark.parametrize(("cell", "value", "kept"), [
    ("1.50", "'v' || s", "v1.50"), ("no", "coalesce(s::varchar, '')", "no")])
def test_a_type_that_changes_a_text_is_refused(load, cell, value, kept):
    statement = f"insert into t (id, s) select id, {value} from read_csv('f.csv', {{}})"
    with pytest.raises(InvalidArgument, match=r"(?s)printed differently.*or else VARCHAR"):
        load("s", f"id,s\na,{cell}\n", statement.format(""))
    assert load("s", f"id,s\na,{cell}\n", statement.format("types = {'s': 'VARCHAR'}")) == [("a", kept)]


def test_a_decimal_comma_is_not_taken_for_the_delimiter(load):
    statement = "insert into t (id, s) from read_csv('f.csv', header = false, {})"
    with pytest.raises(InvalidArgument, match="otherwise delim = ';'"):
        load("s", "a;1,5\n", statement.format(""))
    assert load("s", "a;1,5\n", statement.format("delim = ';'")) == [("a", "1,5")]


@pytest.mark.parametrize("define", [
    lambda sql: sql.register("r", sql.read_csv("f.csv")), lambda sql: sql.register("r", sql.sql("from 'f.csv'")),
    lambda sql: sql.from_csv_auto("f.csv").filter("true").create_view("r"),
    lambda sql: sql.register("r", sql.sql("from read_csv(?)", params=["f.csv"])),
    lambda sql: sql.register("r", sql.sql("select 'a' as id").join(sql.table_function("read_csv", ["f.csv"]), "id")),
    lambda sql: sql.register("r", sql.read_csv("f.csv").query("x", "from x")),
    lambda sql: sql.read_csv("f.csv").query("x", "create temp table r as from x"),
    lambda sql: sql.execute("create temp table r as from read_csv(?)", ["f.csv"])])
def test_the_file_behind_a_relation_or_a_parameter_is_examined(load, tmp_path, define):
    (tmp_path / "f.csv").write_text(text := "id,day\na,03/04/2024\n")
    define(load.connection)
    with pytest.raises(InvalidArgument, match="guesses the order of day"):
        load("day", text, "insert into t by name from r")
    load.connection.execute("drop table r" if load.connection.sql("from duckdb_tables()").fetchall() else "drop view r")
    (tmp_path / "f.csv").write_text(text := "id,day\na,2024-04-03\n")
    define(load.connection)
    assert load("day", text, "insert into t by name from r") == [("a", date(2024, 4, 3))]


@pytest.mark.parametrize(("column", "text", "option", "rows"), GUESSES)
def test_the_advice_for_a_relation_names_the_argument_of_its_method(load, tmp_path, column, text, option, rows):
    (tmp_path / "f.csv").write_text(text)
    sql, statement = load.connection, f"insert into t (id, {column}) select #1::varchar, #2 from r"
    sql.register("r", sql.read_csv("f.csv"))
    with pytest.raises(InvalidArgument, match="DuckDB guesses") as refusal:
        load(column, text, statement)
    name, value = re.match(r"(\w+) = (.*) in read_csv", refusal.value.advice).groups()
    sql.register("r", sql.read_csv("f.csv", **{name: ast.literal_eval(value)}))
    assert load(column, text, statement) == rows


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
    ("s", 'ID;s\n1;"a;""b"""\n', "", ['a;"b"']), ("i", "1,2\n2,3\n3,\n", "", [2, 3, None]),
    ("o", "id,o\n1,T\n2,no\n", "", [True, False]), ("g", "id,g\n1,1e-3\n2,inf\n", "", [0.001, float("inf")]),
    ("day", "id,day\n1,03/04/2026\n2,04/13/2026\n", "", [date(2026, 3, 4), date(2026, 4, 13)]),
    ("day", "id,day\n1,03.04.2026\n", "", [date(2026, 4, 3)]),
    ("day", "id,day\n1,2026/04/03\n", "", [date(2026, 4, 3)]),
    ("at", "id,at\n1,2026-04-03T12:00+02\n", "", [datetime(2026, 4, 3, 10, tzinfo=UTC)]),
    ("g", "id;g\n1;1,234\n", "decimal_separator = ','", [1.234]), ("i", "id,i\n1,2\n", "types = {'i': 'int'}", [2]),
    ("i", "id,i\n1,1e+05\n2,1.2e+15\n3,1.0E7\n", "", [100_000, 12 * 10**14, 10**7]),
    ("i", "Name,Amount\n1,2\n", "", [2]), ("s", "# id,s\n1,x\n", "", ["x"]),
    ("s", 'id,s\n1,"a\r\nb"\n2,"c\rd"\n', "", ["a\r\nb", "c\rd"]),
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
