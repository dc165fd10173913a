"""The parser of Impala's DDL, its constants, and its statements on an embedded tablet."""
import random
import re
from collections import Counter
from contextlib import nullcontext

import pytest

from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage.embedded.scan_source import TabletCatalog
from kudu_storage.embedded.sql_ddl import run_ddl
from kudu_storage.errors import InvalidArgument, NotFound, ReadOnly, Unsupported
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.table.sql.connection import connect
from kudu_storage.table.sql.ddl import parser
from kudu_storage.table.sql.ddl import statements as ddl
from kudu_storage.table.sql.ddl.constants import literal_of, read_constant, value_of
from kudu_storage.table.sql.sql_text import script_of


def parse_ddl(text, *is_duckdbs):
    return next((parser.parse_ddl(statement, *is_duckdbs) for statement in script_of(text)), None)


def bound(*values, included):
    return ddl.Bound(tuple(ddl.Constant(tuple(value.split())) for value in values), included)


PARSED = {
    "/* a */ drop table -- b\n if exists memory.main.`a``;b` purge ;": ddl.DropTable("a`;b", True, True),
    "DROP TABLE 2024_sales /* a /* nested */ comment */": ddl.DropTable("2024_sales", False, False),
    r"COMMENT ON TABLE t IS E'a\tb\''": ddl.SetProperties("t", {"comment": "a\tb'"}),
    "COMMENT ON TABLE t IS $$it''s$$": ddl.SetProperties("t", {"comment": "it''s"}),
    "SHOW PARTITIONS partitions": ddl.ShowPartitions("partitions"),
    "SHOW HASH SCHEMA t": ddl.ShowRangePartitions("t", has_hash_schemas=True),
    "DESC EXTENDED main.t": ddl.DescribeFormatted("t"),
    'SHOW CREATE TABLE "a.b"': ddl.ShowCreateTable("a.b"),
    "CREATE TABLE t NON UNIQUE PRIMARY KEY (a) STORED AS KUDU AS SELECT $$'$$ a;":
        ddl.CreateTable("t", key=ddl.Key(("a",), False), query="SELECT $$'$$ a"),
    """CREATE TABLE IF NOT EXISTS t (comment DECIMAL PRIMARY KEY, key VARCHAR DEFAULT "it's" NOT NULL,)
       PARTITION BY RANGE () HASH PARTITIONS 2 SEED 7 COMMENT 'a\\' TBLPROPERTIES ('k' = "v")""": ddl.CreateTable(
        "t", True, (ddl.Column("comment", {"type": "decimal", "precision": 9, "scale": 0}),
                    ddl.Column("key", {"type": "string", "nullable": False}, ddl.Constant(("'it''s'",)))),
        ddl.Key(("comment",)), ddl.PartitionBy((ddl.Hash((), 2, 7),), ()), "a\\", {"k": "v"}),
    "ALTER TABLE t ADD RANGE PARTITION (1+2)*3>=VALUES>-1 HASH (a) PARTITIONS 3": ddl.AddRange("t", ddl.Range(
        bound("- 1", included=False), bound("( 1 + 2 ) * 3", included=True), (ddl.Hash(("a",), 3),))),
    "ALTER TABLE t DROP IF EXISTS RANGE PARTITION VALUE = (1, f(2, ')'))":
        ddl.DropRange("t", ddl.Range(*[bound("1", "f ( 2 , ')' )", included=True)] * 2), True),
    "ALTER TABLE t CHANGE a b REAL": ddl.AlterColumn("t", ddl.Column("a", {"type": "double"}), "b"),
    "COMMENT ON COLUMN t.a IS NULL": ddl.AlterColumn("t", ddl.Column("a", {"comment": ""})),
}
REFUSED = {
    "CREATE TABLE t (a INT\n  b INT)": "line 2, column 3 of the statement: expected ',' or ')', but found 'b'",
    "CREATE TABLE t (a INT COMMENT 'x)": "never closed",
    "CREATE TABLE t (a INT COMMENT '\udc80')": "not valid UTF-8",
    "CREATE TABLE t (a INT PRIMARY KEY, b INT PRIMARY KEY)": "only one primary key",
    "CREATE TABLE t (a INT NULL NOT NULL)": "contradicts",
    "CREATE TABLE t (a INT DEFAULT 1 UNIQUE)": "enforces only the primary key",
    "CREATE TABLE t (a CHAR(3))": "no type CHAR",
    "CREATE TABLE t (a ARRAY<INT>)": "array columns",
    "CREATE TABLE t (a INT) STORED AS PARQUET": "only Kudu tables",
    "CREATE TABLE t (a INT) PARTITIONED BY (b INT)": "PARTITION BY HASH or RANGE",
    "CREATE TABLE t (a INT) PARTITION BY HASH PARTITIONS 9999999999": "an integer from 0",
    "CREATE TABLE t (a INT) AS SELECT 1": "takes its columns from the query",
    "CREATE TABLE db.t (a INT) STORED AS KUDU": "Kudu has no databases",
    "CREATE EXTERNAL TABLE t STORED AS KUDU": "external tables",
    "CREATE OR REPLACE TABLE t (a INT)": "atomically",
    "ALTER TABLE t ADD COLUMN a INT PRIMARY KEY": "cannot be changed",
    "ALTER TABLE t ADD RANGE PARTITION 1 < VALUES > 2": "two lower bounds",
    "ALTER TABLE t DROP RANGE PARTITION VALUE = 1 HASH PARTITIONS 2": "only the bounds",
    "ALTER TABLE t SET TBLPROPERTIES ('a' = '1', 'a' = '2')": "given twice",
    "SHOW PARTITIONS t WHERE a = 1": "partitions of data files",
    "DESCRIBE FORMATTED db.t": "Kudu has no databases",
    "DROP TABLE a-b": "needs quotes",
    "DROP TABLE a, b": "expected the end",
    "DROP TABLE a DROP TABLE b": "expected the end",
}


@pytest.mark.parametrize("text", PARSED)
def test_a_statement_is_parsed(text):
    assert parse_ddl(text) == PARSED[text]


@pytest.mark.parametrize("text", REFUSED)
def test_a_statement_is_refused_with_the_reason(text):
    with pytest.raises((InvalidArgument, Unsupported), match=re.escape(REFUSED[text])):
        parse_ddl(text)


@pytest.mark.parametrize("text", [
    "", "'", "SELECT 'DROP TABLE t'", "CREATE TEMP TABLE t (a INT[])", "CREATE VIEW v AS FROM t", "SHOW TABLES",
    "DROP TABLE temp.t", "CREATE TABLE other.t AS SELECT 'STORED AS KUDU'", "ALTER TABLE mine ALTER a TYPE UUID"])
def test_other_statements_are_left_to_duckdb(text):
    assert parse_ddl(text, lambda name: name == ["mine"]) is None


@pytest.mark.slow
def test_mutated_statements_are_parsed_or_refused():
    draw, outcomes = random.Random(1), Counter()
    samples = [re.findall(r"\w+\s*|\W", text) for text in (*PARSED, *REFUSED)]
    for _ in range(1500):
        pieces = list(draw.choice(samples))
        place = draw.randrange(len(pieces))
        pieces[place:place + draw.choice((0, 1, 2, 99))] = draw.choices(draw.choice(samples), k=draw.randrange(3))
        try:
            outcomes[parse_ddl("".join(pieces)) is None] += 1
        except (InvalidArgument, Unsupported) as error:
            outcomes[type(error)] += 1
    assert len(outcomes) == 4


@pytest.mark.parametrize(("kind", "value"), [
    ("bool", False), ("int64", -2**63), ("float", 0.1), ("double", -0.0), ("double", 5e-324), ("double", float("-inf")),
    ("decimal(38, 3)", 1 - 10**35), ("string", ""), ("string", "it's \"é\"; --"), ("string", "\\\n\udcff"),
    ("binary", b"a"), ("binary", b"\0\xff"), ("date", "0001-01-01"), ("unixtime_micros", -1),
    ("unixtime_micros", -2**63)])
def test_a_literal_gives_the_same_cell_back(kind, value):
    column = schema_of({"id": "int8 key", "v": kind}).columns[1]
    cell = cell_of(column, value)
    constant = read_constant(script_of(literal_of(column, cell)).statements[0].reader())
    assert cell_of(column, value_of(column, constant, is_default=True)) == cell


@pytest.fixture
def tablet(tmp_path):
    schema = schema_of({"id": "int64 key", "note": "string"})
    with Tablet.create(tmp_path / "t", schema, table_name="t", durability="os") as made:
        yield made


def run(tablet, text):
    return run_ddl(tablet, parse_ddl(text))


def test_the_columns_of_a_tablet_are_altered_durably(tablet, tmp_path):
    for change in ("ADD IF NOT EXISTS COLUMNS (NOTE INT, n INT NOT NULL DEFAULT 6 * 7, d DATE DEFAULT '2026-01-02')",
                   "CHANGE N total INT COMMENT 'sum'", "ALTER total SET ENCODING RLE", "ALTER d DROP DEFAULT",
                   "DROP note"):
        assert run(tablet, f"ALTER TABLE T {change}").has_changed
    tablet.close()
    with Tablet.open(tmp_path / "t", read_only=True) as reopened:
        assert run(reopened, "SHOW CREATE TABLE t").rows[0].splitlines() == [
            "CREATE TABLE t (", "  id BIGINT NOT NULL,", "  total INT NOT NULL ENCODING RLE DEFAULT 42 COMMENT 'sum',",
            "  d DATE,", "  PRIMARY KEY (id)", ")", "STORED AS KUDU"]
        with pytest.raises(ReadOnly):
            run(reopened, "ALTER TABLE t DROP d")


def test_a_refused_statement_leaves_a_tablet_unchanged(tablet):
    before = tablet.schema
    added = {"TIMESTAMP DEFAULT now()": "not constant", "DATE DEFAULT current_date": "not constant",
             "TIMESTAMP DEFAULT 1700000000": "not the number", "INT DEFAULT 1.5": "not an integer",
             "TINYINT DEFAULT 128": "out of range", "INT DEFAULT id": "cannot evaluate", "INT NOT NULL": "a DEFAULT",
             "INT NOT NULL DEFAULT NULL": "cannot be NULL", "INT, NOTE INT": "already exists"}
    altered = {"CHANGE note note INT": "the type", "ALTER note SET NOT NULL": "nullability", "DROP x": "no column",
               "RENAME COLUMN note TO ID": "already exists", "RENAME TO u": "only the columns",
               "SET OWNER USER u": "no owner", "SET TBLPROPERTIES ('a' = 'b')": "no table properties",
               "ADD RANGE PARTITION VALUE = 1": "no range", "DROP RANGE PARTITION VALUE = 1": "no range",
               **{f"ADD COLUMNS (a INT, b {text})": reason for text, reason in added.items()}}
    for text, reason in {"DROP TABLE t": "one table", "CREATE TABLE u LIKE t": "one table",
                         "SHOW RANGE PARTITIONS t": "no range", "ALTER TABLE u DROP note": "does not exist",
                         **{f"ALTER TABLE t {text}": reason for text, reason in altered.items()}}.items():
        with pytest.raises((InvalidArgument, Unsupported, NotFound), match=reason):
            run(tablet, text)
    assert tablet.schema == before


@pytest.mark.frames
def test_a_tablet_shows_its_partition_and_its_description(tablet):
    tablet.sql("ALTER TABLE t ADD COLUMN price DECIMAL(9, 2) COMMENT 'it''s net'", writable=True)
    assert tablet.sql("SHOW PARTITIONS t").fetchall() == [("", "", None, 1)]
    described = tablet.sql("DESCRIBE FORMATTED T")
    assert described.columns == ["name", "type", "comment"]
    assert {("id", "bigint", None), ("price", "decimal(9,2)", "it's net"), ("Primary Key:", "PRIMARY KEY (id)", None),
            ("", "kudu.table_name", "t")} < set(described.fetchall())


@pytest.mark.frames
def test_duckdb_still_describes_tables_that_are_named_like_impalas_words(tablet):
    with connect(TabletCatalog(tablet)) as sql:
        sql.execute("ATTACH ':memory:' AS extended")
        for verb, name in (("SHOW", "partitions"), ("DESCRIBE", "formatted"), ("SHOW TABLE", "stats"),
                           ("DESCRIBE", "extended.u")):
            sql.execute(f"CREATE {'' if '.' in name else 'TEMP'} TABLE {name} (a INT)")
            assert sql.execute(f"{verb} {name}").fetchall()[0][:2] == ("a", "INTEGER")


@pytest.mark.frames
@pytest.mark.parametrize("writable", [False, True])
def test_impalas_other_statements_and_its_databases_are_refused_by_name(tmp_path, writable):
    with Tablet.create(tmp_path, schema_of({"id": "int64 key"}), table_name="impala::db.t") as tablet:
        for text, reason in {
                "COMPUTE STATS t": "COMPUTE STATS is not supported", "show table stats t": "Hive Metastore",
                "INVALIDATE METADATA": "already sees", "DROP DATABASE IF EXISTS db CASCADE": "no databases",
                "DROP TABLE IF EXISTS db.t": 'no database or schema .db.; try: "impala::db.t"',
                "SELECT 1; DROP TABLE IF EXISTS memory.other.u; SELECT 2": "no database or schema .other.",
                "ALTER TABLE IF EXISTS db.t DROP COLUMN a": "no databases",
                "DROP SCHEMA IF EXISTS DB CASCADE": 'would not drop "impala::db.t"'}.items():
            with pytest.raises(Unsupported, match=reason):
                tablet.sql(text, writable=writable)
        with pytest.raises(Unsupported, match="no databases"):
            tablet.sql("SELECT 1", writable=writable).query("r", "DROP TABLE IF EXISTS db.t")
        assert tablet.sql("DROP SCHEMA IF EXISTS mine; CREATE SCHEMA mine; DROP TABLE IF EXISTS mine.u; "
                          "ATTACH ':memory:' AS other; CREATE TABLE other.u (a INT); DROP TABLE IF EXISTS other.u; "
                          "SELECT count(*) FROM duckdb_tables()", writable=writable).fetchall() == [(0,)]


@pytest.mark.frames
@pytest.mark.parametrize(("zone", "column", "is_refused"), [
    ("Asia/Shanghai", "TIMESTAMP DEFAULT '2026-02-01'", True),
    ("Asia/Shanghai", "TIMESTAMP DEFAULT CAST('2026-01-31' AS TIMESTAMP) + INTERVAL 1 DAY", True),
    ("Asia/Shanghai", "DATE DEFAULT TIMESTAMPTZ '2026-01-31 20:00:00+00'::DATE", True),
    ("Asia/Shanghai", "TIMESTAMP DEFAULT '2026-02-01 00:00:00+08'", False),
    ("Asia/Shanghai", "TIMESTAMP DEFAULT unix_micros_to_utc_timestamp(0)", False),
    ("Asia/Shanghai", "DATE DEFAULT '2026-02-01'", False),
    ("Europe/London", "TIMESTAMP DEFAULT '2026-02-01'", False),
    ("Europe/London", "TIMESTAMP DEFAULT '2026-07-01'", True)])
def test_a_time_that_queries_read_differently_is_refused_before_it_takes_effect(tablet, zone, column, is_refused):
    script = f"SET TimeZone = '{zone}'; ALTER TABLE t ADD COLUMN c {column}"
    with pytest.raises(InvalidArgument, match=f"column 'c'.*{zone}") if is_refused else nullcontext():
        tablet.sql(script, writable=True)
    assert ("c" in tablet.schema.names) != is_refused
