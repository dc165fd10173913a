"""A time from a frame, a file or a parameter needs a zone in SQL, as it does in rows and frames."""
import re
from datetime import UTC, datetime
from pathlib import Path

import pyarrow
import pytest
from support.time_zones import local_zone

from kudu_storage import Tablet, schema_of
from kudu_storage.embedded.scan_source import TabletCatalog
from kudu_storage.errors import InvalidArgument
from kudu_storage.table.sql.connection import Database, SqlConnection

pytest.importorskip("duckdb")
pytestmark = [pytest.mark.frames, pytest.mark.real_kernel]
NOON, TEXT = datetime(2024, 1, 1, 12, tzinfo=UTC), "2024-01-01 12:00:00"


@pytest.fixture(scope="module")
def tablet(tmp_path_factory):
    with Tablet.create(tmp_path_factory.mktemp("t"), schema_of({"id": "int64 key", "ts": "unixtime_micros"}),
                       table_name="t", durability="os") as made:
        yield made


@pytest.fixture
def sql(tablet, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tablet.upsert((1, None))
    Path("f.csv").write_text(f"id,ts\n1,{TEXT}\n")
    with local_zone("America/New_York"), SqlConnection(Database(), TabletCatalog(tablet), None, writable=True) as made:
        made.register("f", pyarrow.table({"id": [1], "ts": [NOON.replace(tzinfo=None)]}))
        yield made.execute("copy f to 'f.parquet'")


@pytest.mark.parametrize("statement", [
    "upsert into t from f", "upsert into t by name from 'f.parquet'", "upsert into t from 'f.csv'",
    "update t set ts = f.ts from read_csv('f.csv') f where f.id = t.id and f.ts > '2000-01-01'",
    "create or replace temp table s as from f; upsert into t select 1, * exclude id from s",
    "upsert into t values (2, '2024-01-01 12:00'), (1, ?)", "upsert into t from (select 1, ?::timestamp)"])
def test_a_time_from_outside_is_refused_until_its_zone_is_set(tablet, sql, statement):
    values = [TEXT] * statement.count("?")
    with pytest.raises(InvalidArgument, match="'ts' has no time zone") as refusal:
        sql.execute(statement, values)
    assert tablet.get(1) == (1, None)
    sql.execute(re.search("try: (SET .*'),", str(refusal.value))[1]).execute(statement, values)
    assert tablet.get(1) == (1, NOON)


@pytest.mark.parametrize(("rows", "values", "expected"), [
    (f"values (?, '{TEXT}')", [1], NOON), (f"values (2, ?), (1, '{TEXT}')", [f"{TEXT}Z"], NOON),
    (f"select * exclude ts, timestamp '{TEXT}' from f", [], NOON),
    (f"from (select 1, timestamp '{TEXT}') where ? > 0", [1], NOON),
    (f"select i, timestamp '{TEXT}' + interval (i - 1) hour from range(1, 2) r(i)", [], NOON),
    ("select id, epoch_ms(1704110400000 * id) from f", [], NOON), ("select id, ts at time zone 'UTC' from f", [], NOON),
    ("select id, nullif(ts, ts) from f", [], None), ("select id, ts::date from f", [], NOON.replace(hour=0)),
    ("values (1, ?)", ["2024-01-01"], NOON.replace(hour=0))])
def test_a_literal_a_date_and_a_time_with_a_zone_need_no_setting(tablet, sql, rows, values, expected):
    sql.execute(f"upsert into t {rows}", values)
    assert tablet.get(1) == (1, expected)


def test_a_machine_in_utc_needs_no_setting(tablet, sql):
    with local_zone("UTC"):
        sql.execute("upsert into t from f")
    assert tablet.get(1) == (1, NOON)


def test_a_time_of_numpy_is_refused_as_a_parameter_and_its_date_is_not(sql):
    numpy = pytest.importorskip("numpy")
    with pytest.raises(InvalidArgument, match="has no time zone"):
        sql.execute("from t where ts = ?", [numpy.datetime64(TEXT)])
    assert sql.execute("from t where id = 1 and ts = ?", [numpy.datetime64("2024-01-01")]).fetchall() == []
