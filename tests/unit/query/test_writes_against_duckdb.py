"""A statement leaves the same rows in a tablet as in one of DuckDB's own tables, whatever it reads."""
import itertools
import json
import os

import pytest

from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage.embedded.scan_source import TabletCatalog
from kudu_storage.errors import Unsupported
from kudu_storage.table.sql.connection import Database, SqlConnection

duckdb = pytest.importorskip("duckdb")
pytestmark = [pytest.mark.frames, pytest.mark.real_kernel]
FIRST_ROWS = ("insert into t values ('kim', 1, '2024-03-31 00:30', '2024-03-31'), ('Kim', 2, null, null), "
              "('KIM', 3, '2024-01-01 00:00+00', null), ('kím', 4, null, null), ('lu', 5, null, null)")
# The times are skipped in Berlin and repeated in St. John's.
CSV = "name,price,seen\nkim,2.60,2024-03-31 02:30:00\nnew,7,2024-11-03 01:30:00\n"
INPUTS = ["'{file}'", "read_csv('{pipe}')", "read_csv(['{pipe}'], all_varchar = true)", "rows_of('{pipe}')",
          "read_csv('' || '{pipe}')"]
STATEMENTS = [
    "insert into t (name, price, seen) select name || '!', price, seen from {input}",
    "with q as (from {input}) insert into t by name from q where name = 'new'",
    "delete from t where name not in (select name from {input})",
    "delete from t using {input} as f where t.name = f.name",
    "update t set price = f.price, seen = f.seen from {input} as f where t.name = f.name",
    "update t set day = timestamptz '2024-05-01 00:00', seen = date '2024-05-01' + n::int "
    "from (select count(*) as n from {input}) where price < 3",
    "insert into t (name, price) values ('a', 1), ('b', (select min(price) from {input}))"]
SETTINGS = ["set TimeZone = 'UTC'", "set TimeZone = 'Europe/Berlin'; set default_collation = 'nocase'",
            "set TimeZone = 'America/St_Johns'; set default_collation = 'nocase.noaccent'"]
ROWS = "select encode(name), price, epoch_us(seen), day from t order by all"


@pytest.fixture
def tablet(tmp_path):
    schema = schema_of({"name": "string key", "price": "decimal(9, 2)", "seen": "unixtime_micros", "day": "date"})
    with Tablet.create(tmp_path / "t", schema, table_name="t", durability="os") as made:
        yield made


@pytest.fixture
def ours(tablet):
    with SqlConnection(Database(), TabletCatalog(tablet), None, writable=True) as connection:
        yield connection


@pytest.fixture
def new_pipe():
    descriptors = []

    def make():
        readable, writable = os.pipe()
        os.write(writable, CSV.encode())
        os.close(writable)
        descriptors.append(readable)
        return f"/dev/fd/{readable}"

    yield make
    for descriptor in descriptors:
        os.close(descriptor)


@pytest.mark.slow
@pytest.mark.parametrize(("setting", "source"), list(itertools.product(SETTINGS, INPUTS)))
def test_files_pipes_collations_and_time_zones(ours, tmp_path, new_pipe, setting, source):
    (file := tmp_path / "rows.csv").write_text(CSV)
    with duckdb.connect() as theirs:
        theirs.execute("create table t (name varchar, price decimal(9, 2), seen timestamptz, day date)")
        for connection in (ours, theirs):
            connection.execute(f"{setting}; create macro rows_of(path) as table from read_csv(path)")
        for statement in STATEMENTS:
            results = []
            for connection in (ours, theirs):
                connection.execute(f"delete from t; {FIRST_ROWS}")
                text = statement.format(input=source.format(file=file, pipe=new_pipe()))
                results.append((connection.execute(text).fetchall(), connection.execute(ROWS).fetchall()))
            assert results[0] == results[1], statement


def test_any_statement_reads_a_pipe_once_or_is_refused(ours, new_pipe, tmp_path):
    counted = ours.sql("select count(*) from read_csv(?)", params=[new_pipe()])
    assert counted.fetchall() == counted.fetchall() == [(2,)]
    assert ours.sql(f"select 1; select count(*) from read_csv('{new_pipe()}')").fetchall() == [(2,)]
    ours.sql(f"copy (from read_csv('{new_pipe()}')) to '{tmp_path}/copy.csv'")
    assert len((tmp_path / "copy.csv").read_text().splitlines()) == 3
    with pytest.raises(Unsupported, match="only once"):
        ours.sql(f"create temp view kept as from read_csv('{new_pipe()}')")


@pytest.mark.parametrize("statement", [
    "insert into t (name, price) select * from 'rows.csv' where name = 'é'",
    "with q as (from rows.csv) insert into t by name from q where name = 'é' or name = 'rows.csv'",
    "upsert into t (name, price) select 'é', rows.price from './rows.jsonl' where rows.name = 'é'",
    "upsert into t (name, price) values ('é', (select p from read_csv_auto('rows.csv', header = true) f(n, p) "
    "where n = 'é'))"])
def test_a_fraction_late_in_a_file_is_not_rounded(ours, tmp_path, monkeypatch, statement):
    monkeypatch.chdir(tmp_path)
    rows = [("a", 1)] * 25_000 + [("é", 2.6)]
    (tmp_path / "rows.csv").write_text("name,price\n" + "".join(f"{name},{price}\n" for name, price in rows))
    (tmp_path / "rows.jsonl").write_text("\n".join(json.dumps({"name": name, "price": price}) for name, price in rows))
    assert ours.execute(f"{statement}; select price::varchar from t").fetchall() == [("2.60",)]
