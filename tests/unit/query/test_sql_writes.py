"""INSERT, UPSERT, UPDATE and DELETE on a tablet."""
import contextlib
import datetime
import random
import re
import time
from decimal import Decimal

import pytest

from kudu_storage import Tablet
from kudu_storage.client import schema_builder
from kudu_storage.embedded.scan_source import TabletCatalog
from kudu_storage.errors import InvalidArgument, ReadOnly, RowErrors, RowExists, Unsupported, WrongType
from kudu_storage.table.sql.connection import Database, SqlConnection
from kudu_storage.table.sql.dml.parser import parse_dml
from kudu_storage.table.sql.sql_text import Kind, script_of

duckdb = pytest.importorskip("duckdb")
pytestmark = pytest.mark.frames
A, B = (1, "a", 10), (2, "b", 20)
OTHER = "(values (2, 5), (2, 5), (3, 6)) o(k, v)"
NOON = datetime.datetime(2024, 5, 1, 12, tzinfo=datetime.UTC)
# Each statement with its count and the rows afterwards.
WRITES = [
    ("insert into t values (3, 'c;?', 1), (4, null, default) -- end", 2, [A, B, (3, "c;?", 1), (4, None, 7)]),
    ("INSERT /* +NOSHUFFLE */ INTO TABLE `T` (N, id) [SHUFFLE] SELECT 1, 3;", 1, [A, B, (3, None, 1)]),
    ("insert into t (id, n) values ((3, 1), (4, 2))", 2, [A, B, (3, None, 1), (4, None, 2)]),
    ("insert into t (id) (values (3e0), (9007199254740993))", 2, [A, B, (3, None, 7), (2**53 + 1, None, 7)]),
    ("insert into t by name select 'c' as name, 3 as id", 1, [A, B, (3, "c", 7)]),
    ("insert into t (select id + 2, name, n from t)", 2, [A, B, (3, "a", 10), (4, "b", 20)]),
    ("with q as (select 3) insert into t (id) from q", 1, [A, B, (3, None, 7)]),
    ("insert into t (id) values ((select max(id) + 1 from t))", 1, [A, B, (3, None, 7)]),
    ("insert or ignore into t (id) values (2), (3)", 2, [A, B, (3, None, 7)]),
    ("upsert into t (id, name) values (2, 'x'), (3, 'y'), (3, 'z')", 3, [A, (2, "x", 20), (3, "z", 7)]),
    ("update t set n = n + 1, name = upper(name) || n where id > 1", 1, [A, (2, "B20", 21)]),
    ("update t x set x.n = default, name = null where x.id = 1", 1, [(1, None, 7), B]),
    ("update t set n = case when name is distinct from 'a' then 1 else 0 end", 2, [(1, "a", 0), (2, "b", 1)]),
    (f"update t set n = v from t join {OTHER} on id = k", 1, [A, (2, "b", 5)]),
    (f"update x set n = v from ({OTHER} left join t as x on id = k)", 1, [A, (2, "b", 5)]),
    (f"update t set n = v from {OTHER} where id = k", 1, [A, (2, "b", 5)]),
    ("update t x set n = t.n from t where x.id = t.id + 1", 1, [A, (2, "b", 10)]),
    ("insert into t (id) pivot (values (3, 'a')) v(n, c) on c using sum(n)", 1, [A, B, (3, None, 7)]),
    (r"insert into t values (3, E'a\'b', 1) /* a /* nested */ comment */", 1, [A, B, (3, "a'b", 1)]),
    ("delete t", 2, []),
    ("delete from t where 1 = 0", 0, [A, B]),
    (f"delete from t where id in (select k from {OTHER})", 1, [A]),
    (f"delete x from {OTHER} join t x on id = k where v = 5 or v = 6", 1, [A]),
    (f"delete from t using {OTHER} where id = k", 1, [A]),
    ("begin; rollback; create temp table u as select 1 k; update u set k = 2 returning k; "
     "delete t from t, u where id = k; update t set n = 0", 1, [(1, "a", 0)])]
REFUSED = [
    ("insert into t values (3)", "a value for each"), ("insert into t (n) values (3)", "primary key"),
    ("insert into t (id, ID) values (3, 4)", "twice"), ("update t set nope = 1", "no column"),
    ("update t set id = 5", "primary key"), ("insert overwrite t from t", "OVERWRITE"),
    ("insert into t from t on conflict do nothing", "ON CONFLICT"), ("delete from t returning id", "RETURNING"),
    ("delete from t limit 1", "LIMIT"), ("delete from t where", "a condition"), ('delete from "t', "never closed"),
    ("delete from t were id = 1", "WHERE"), ("delete from t where id = 1) or (true", "opening"),
    ("delete t from t x where x.id = 1", "known as"), ("update t set n = 1 from t x where x.id = 1", "known as"),
    ("delete t from (select 1 id) t", "not a table"), ("with t as (select 1 id) delete from t", "hides"),
    ("delete from t where id = ?", "no value"), ("upsert into nope values (1)", "does not name"),
    ("begin; delete from t; commit", "within a transaction"), ("begin; end; start transaction; delete t", "within a"),
    ("explain delete from t", "EXPLAIN"),
    ("explain analyze upsert into t from t", "EXPLAIN"), ("prepare p as delete from t; execute p", "PREPARE"),
    ("create schema if not exists s; set search_path = 's'; delete from t", "USE"), ("delete from temp.t", "this way"),
    ("begin; alter table t drop column n", "within a transaction"), ("explain analyze drop table t", "EXPLAIN"),
    ("delete x from nope x", "does not name"), ("delete t where false; truncate t", "statement 2 of 2"),
    ("insert into t (id) values (3)\ninsert into t (id) values (4)", "line 2.*a semicolon"),
    ("delete t delete from t", "a semicolon"), ("delete from t update t set n = 1", "a semicolon"),
    ("with gone as (delete from t returning id) insert into t (id) from gone", "this way"),
    ("insert into t (id) values (unnest([3, 4]))", "exactly one value"),
    ("truncate t", "this way"), ("attach if not exists ':memory:' as o; use o; delete from t", "USE")]


@pytest.fixture(scope="module")
def opened(tmp_path_factory):
    builder = schema_builder()
    builder.add_column("id", "int64", nullable=False, primary_key=True)
    builder.add_column("name", "string")
    builder.add_column("n", "int32", nullable=False, default=7)
    with Tablet.create(tmp_path_factory.mktemp("t"), builder.build(), table_name="t") as tablet:
        yield tablet


@pytest.fixture
def tablet(opened):
    opened.delete_where(opened["id"].is_not_null())
    with opened.new_session("sync") as session:
        for row in (A, B):
            session.apply(opened.new_insert(row))
    return opened


@pytest.fixture
def connection(tablet):
    with SqlConnection(Database(), TabletCatalog(tablet), None, writable=True) as made:
        yield made


@pytest.fixture(scope="module")
def typed(tmp_path_factory):
    builder = schema_builder()
    builder.add_column("id", "int64", nullable=False, primary_key=True)
    for name, kind, default in (("i", "int64", -2**63), ("f", "float", 0.1), ("g", "double", float("-inf")),
                                ("s", "string", "it's"), ("b", "binary", b"\xff\0"), ("o", "bool", True),
                                ("at", "unixtime_micros", NOON), ("day", "date", NOON.date())):
        builder.add_column(name, kind, default=default)
    builder.add_column("d", "decimal", precision=20, scale=2, default=Decimal("-1.25"))
    builder.add_column("v", "varchar", length=2, default="")
    with Tablet.create(tmp_path_factory.mktemp("typed"), builder.build(), table_name="t") as tablet:
        yield tablet


def rows_of(tablet):
    return sorted(tablet.scanner().read_all_tuples())


@pytest.mark.parametrize(("statement", "count", "rows"), WRITES)
def test_a_statement_runs_once_and_at_once(tablet, statement, count, rows):
    result = tablet.sql(statement, writable=True)
    assert rows_of(tablet) == rows
    assert (result.columns, result.fetchall(), rows_of(tablet)) == (["row_count"], [(count,)], rows)


@pytest.mark.parametrize(("statement", "reason"), REFUSED)
def test_a_refused_statement_changes_nothing(tablet, statement, reason):
    with pytest.raises((InvalidArgument, Unsupported), match=reason):
        tablet.sql(statement, writable=True)
    assert rows_of(tablet) == [A, B]


def test_writing_is_opt_in(tablet):
    for statement in ("delete t", "upsert into table t from t", "describe t; update t set n = 1"):
        with pytest.raises(ReadOnly, match="writable=True"):
            tablet.sql(statement)
    with pytest.raises(WrongType):
        tablet.sql("delete t", writable="no")
    with pytest.raises(InvalidArgument, match="snapshot"):
        tablet.sql("delete t", writable=True, at=tablet.now())
    with Tablet.open(tablet.path, read_only=True) as view, pytest.raises(ReadOnly):
        view.sql("delete t", writable=True)
    assert rows_of(tablet) == [A, B]


def test_a_connection_fills_placeholders_and_counts_rows(tablet, connection):
    assert connection.execute("update t set name = ? where id = ?", ["'); --", 1]).fetchall() == [(1,)]
    assert connection.cursor().execute("delete from t where id = $Key and n > $key", {"key": 2}).rowcount == 1
    assert connection.executemany("insert into t values (?, ?, ?)", iter([(3, None, 1), (4, "d", 2.0)])).rowcount == 2
    with pytest.raises(InvalidArgument, match="no placeholder"):
        connection.execute("delete from t", [1])
    assert rows_of(tablet) == [(1, "'); --", 10), (3, None, 1), (4, "d", 2)]


@pytest.mark.slow
def test_sets_of_parameters_take_effect_in_order(tablet, connection):
    sets = [{"id": 3, "n": number} for number in range(600)]
    assert connection.executemany("upsert into t values ($id, default, $n)", sets).rowcount == 600
    connection.executemany("update t set n = n + ? where id = 3", [[1], [2]])
    connection.executemany("insert into t (id) values ((select max(id) from t) + ?)", [[1], [1]])
    assert rows_of(tablet) == [A, B, (3, None, 602), (4, None, 7), (5, None, 7)]


def test_a_naive_parameter_is_refused_until_its_zone_is_known(typed, monkeypatch):
    def refused():
        for run in (lambda: sql.execute("select ?", [naive]), lambda: sql.sql("select $a", params={"a": [naive]}),
                    lambda: sql.cursor().execute(write, [naive]), lambda: sql.executemany(write, iter([[naive]]))):
            with pytest.raises(InvalidArgument, match=r"no time zone.*astimezone.*SET TimeZone"):
                run()

    def stored(script, value):
        sql.execute(f"{script}; {write}", [value])
        return typed.get(99)[typed.schema.find("at")]

    naive, write = NOON.replace(tzinfo=None), 'upsert into t (id, "at") values (99, ?)'
    with SqlConnection(Database(), TabletCatalog(typed), None, writable=True) as sql:
        for name in ("timezone", "altzone"):
            monkeypatch.setattr(time, name, 0)
        assert stored("", naive) == NOON
        monkeypatch.setattr(time, "timezone", 18_000)
        refused()
        assert stored("", NOON) == stored("set time zone 'UTC'", naive) == stored("", naive) == NOON
        sql.execute("reset TimeZone")
        refused()
        sql.cursor().execute("set global TimeZone = 'Asia/Tokyo'")
        assert stored("", naive.replace(hour=21)) == NOON


def test_a_write_neither_leaves_nor_discards_an_unfinished_result(connection):
    connection.execute("delete from t where id = 1")
    assert (connection.sql("from t").fetchall(), connection.fetchall()) == ([B], [(1,)])
    connection.execute("from t")
    for script in ("delete t", "delete t; delete t"):
        with pytest.raises(duckdb.ResourceInUseException):
            connection.sql(script)
    assert connection.fetchall() == [B]


def test_rejected_rows_end_a_script(tablet):
    with pytest.raises(RowErrors, match=r"2 rows are written; statements are not atomic.* 1 of 2") as caught:
        tablet.sql("insert into t (id) values (0), (1), (3); delete t", writable=True)
    assert [(type(error), error.key) for error in caught.value.errors] == [(RowExists, {"id": 1})]
    assert tablet.count() == 4


def test_describe_shows_the_key_and_the_nullability(tablet):
    assert tablet.sql("describe T;").fetchall() == [("id", "BIGINT", "NO", "PRI", None, None),
                                                    ("name", "VARCHAR", "YES", None, None, None),
                                                    ("n", "INTEGER", "NO", None, "7", None)]
    assert tablet.sql("select column_name from (describe t) where key = ?", params=["PRI"]).fetchall() == [("id",)]


def test_a_tablet_shows_its_definition_and_is_altered(tablet):
    tablet.sql("alter table t add column x int; update t set x = id", writable=True)
    assert rows_of(tablet) == [(*A, 1), (*B, 2)] and "x INT" in tablet.sql("show create table t").fetchall()[0][0]
    assert tablet.sql("alter table t drop column x", writable=True).columns == ["summary"]


@pytest.mark.slow
def test_any_text_is_parsed_or_refused():
    generator, parsed = random.Random(1), 0
    statements = [re.findall(r"\w+|\S", statement) for statement, *_ in WRITES + REFUSED]
    for _ in range(1000):
        words = list(generator.choice(statements))
        place = generator.randrange(len(words))
        words[place:place + generator.randrange(3)] = generator.sample(generator.choice(statements), place % 3)
        with contextlib.suppress(InvalidArgument, Unsupported):
            parsed += any(one.kind is Kind.ROW_WRITE and parse_dml(one, lambda name: name[-1])
                          for one in script_of(" ".join(words)))
    assert parsed > 100


@pytest.mark.slow
@pytest.mark.parametrize("strings_as_binary", [False, True])
def test_each_type_is_described_defaulted_and_copied(typed, strings_as_binary):
    ours, duckdbs = (typed.sql(f"describe {what}", strings_as_binary=strings_as_binary) for what in ("t", "from t"))
    assert (ours.columns, ours.types) == (duckdbs.columns, duckdbs.types)
    assert [row[:2] for row in ours.fetchall()] == [row[:2] for row in duckdbs.fetchall()]
    typed.sql(f"set TimeZone = 'Asia/Tokyo'; delete t; insert into t (id) values (1); insert into t values "
              f"(2{', default' * 10}); insert into t select * replace (id + 2 as id) from t",
              writable=True, strings_as_binary=strings_as_binary)
    assert typed.count() == 4 and len({row[1:] for row in rows_of(typed)}) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("column", "exact", "value", "lossy"), [
    ("i", ["2", "2.0", "2e0", "'2'", "2::hugeint"], 2, ["1.5", "1.5e0", "'1.5'", "'15e-1'", "1e30", "true", "'x'"]),
    ("d", ["0.1", "0.100", "1e-1", "'0.10'", "0.1::float"], Decimal("0.1"), ["0.125", "1 / 3", "'0.125'", "1e30"]),
    ("i", ["9007199254740991e0"], 2**53 - 1, ["9007199254740993e0", "'nan'::double"]),
    ("d", ["'1234567890123456.78'"], Decimal("1234567890123456.78"), ["1234567890123456.78" + "0" * 30]),
    ("f", ["0.5", "'0.5'", "1 / 2"], 0.5, ["1e300"]),
    ("s", ["'a'", "'a'::blob", "'a'::enum('a')", "'a' collate nocase"], "a", ["1.50", "['a']", "['a'::enum('a')]"]),
    ("v", ["'éé'"], "éé", ["'abc'"]),
    ("b", ["'é'", r"'\xC3\xA9'::blob"], "é".encode(), ["1"]),
    ("o", ["true", "'true'"], True, ["2"]),
    ("at", ["'2024-05-01 21:00'", "'2024-05-01 14:00:00+02'", "timestamp '2024-05-01 21:00'",
            "timestamp_ns '2024-05-01 21:00'", "timestamp_s '2024-05-01 21:00'"], NOON,
     ["1", "'2024-05-01 21:00:00.0000001'", "timestamp_ns '2024-05-01 21:00:00.0000001'"]),
    ("day", ["'2024-05-01'", "timestamp '2024-05-01'", "timestamptz '2024-05-01'"], NOON.date(),
     ["'2024-05-01 10:00'", "timestamp '2024-05-01 10:00'"])])
def test_a_value_is_converted_exactly_or_refused(typed, column, exact, value, lossy):
    rows = ", ".join(f"({key}, {text})" for key, text in enumerate([*exact, "null"]))
    typed.sql(f"set TimeZone = 'Asia/Tokyo'; delete t; insert into t (id, {column}) values {rows}", writable=True)
    for text in lossy:
        with pytest.raises((InvalidArgument, duckdb.Error), match=f"column '{column}'"):
            typed.sql(f"update t set {column} = {text}", writable=True)
    assert [row[typed.schema.find(column)] for row in rows_of(typed)] == [value] * len(exact) + [None]


def test_a_write_is_tokenized_once(tablet, monkeypatch):
    texts, tokenize = [], duckdb.tokenize
    monkeypatch.setattr(duckdb, "tokenize", lambda text: texts.append(text) or tokenize(text))
    tablet.sql(f"update t set n = n + ? where name = 'a' -- {'too long to be kept ' * 300}", params=[1], writable=True)
    assert len(texts) == 1 and rows_of(tablet) == [(1, "a", 11), B]


def test_each_random_value_is_drawn_by_itself(tablet):
    tablet.sql("insert into t (id, name) values (3, uuid()), (4, uuid())", writable=True)
    assert tablet.get(3)[1] != tablet.get(4)[1]


def test_a_value_does_not_take_the_type_of_another_row(tablet):
    tablet.sql("insert into t (id) values (9007199254740993), (3e0)", writable=True)
    assert tablet.contains(9007199254740993)


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_a_file_is_loaded_and_a_table_does_not_read_its_new_rows(tablet, tmp_path, suffix):
    path = str(tmp_path / f"rows.{suffix}")
    duckdb.sql(f"copy (select range id, 'x' as name, 1 n from range(50000)) to '{path}'")
    assert tablet.sql(f"upsert into t from read_{suffix}(?)", params=[path], writable=True).fetchall() == [(50_000,)]
    tablet.sql("set streaming_buffer_size = '10kB'; insert into t (id) select id + 50000 from t "
               "union all select id + 100000 from t", writable=True)
    assert tablet.count() == 150_000


@pytest.mark.slow
@pytest.mark.parametrize(("value", "kind"), [("null", InvalidArgument), ("error('no')", duckdb.Error)])
def test_a_late_failure_says_how_many_rows_are_written(tablet, value, kind):
    with pytest.raises(kind, match="not atomic") as caught:
        tablet.sql("set streaming_buffer_size = '10kB'; insert into t (id, n) "
                   f"select range, if(range < 100000, 1, {value}) from range(3, 100001)", writable=True)
    assert tablet.count() > 2 and f"{tablet.count() - 2} rows" in str(caught.value)
    assert "check_first=True" in str(caught.value) and "--dry-run" in str(caught.value)
