"""A value means the same in SQL, in a session, in a frame and in an imported file."""
import contextlib
import datetime
from decimal import Decimal

import pyarrow
import pytest
from support.tablet.stored_cells import as_scanned

from kudu_servers.local.tables import schema_of
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument
from kudu_storage.row_files import ReadOptions, open_rows

duckdb = pytest.importorskip("duckdb")
pytestmark = pytest.mark.frames
TYPES = {"i": "int16", "f": "float", "d": "decimal(5, 2)", "o": "bool", "day": "date", "at": "unixtime_micros"}
DAY, NOON = datetime.date(2024, 5, 1), datetime.datetime(2024, 5, 1, 12, tzinfo=datetime.UTC)
REFUSED = "refused"


@pytest.fixture(scope="module")
def tablet(tmp_path_factory):
    with Tablet.create(tmp_path_factory.mktemp("t"), schema_of({"id": "int8 key", **TYPES}), table_name="t",
                       durability="os") as made:
        yield made


def stored(tablet, column, write):
    tablet.delete_where(tablet["id"].is_not_null())
    with contextlib.suppress(InvalidArgument, duckdb.InvalidInputException, OverflowError, TypeError, ValueError):
        write()
    return REFUSED if (row := tablet.get(1)) is None else row[tablet.schema.find(column)]


def by_sql(tablet, column, expression, *params, zone="UTC"):
    return stored(tablet, column, lambda: tablet.sql(
        f'set TimeZone = \'{zone}\'; insert into t (id, "{column}") values (1, {expression})', params=params,
        writable=True))


@pytest.mark.parametrize(("column", "values"), [
    ("i", {" 12 ": 12, "+12.0": 12, "12.5": REFUSED, "40000": REFUSED, "1e30": REFUSED, "1,234": REFUSED}),
    ("f", {"0.5": 0.5, "-inf": float("-inf"), "1e39": REFUSED, "x": REFUSED}),
    ("d", {"2.600": Decimal("2.6"), "2.605": REFUSED, "1000": REFUSED, "1e-2": Decimal("0.01")}),
    ("o", {"yes": True, "F": False, "2": REFUSED}),
    ("day", {"2024/5/1": DAY, "1 May 2024": DAY, "03/04/25": REFUSED, "24-05-01": REFUSED, "infinity": REFUSED,
             "10000-01-01": REFUSED, "0000-01-01": REFUSED, "2024-05-01 10:00": REFUSED, "2024-02-30": REFUSED,
             "2024-05-01 (BC)": REFUSED}),
    ("at", {"2024-05-01T14:00:00+02": NOON, "2024-05-01 12:00": NOON, "03/04/25 10:00": REFUSED, "-infinity": REFUSED,
            "2024-05-01 12:00:00.0000001": REFUSED, "12024-05-01 12:00": REFUSED})])
def test_text_is_parsed_as_in_an_imported_file(tablet, tmp_path, column, values):
    def load():
        with open_rows(path, tablet.schema, options=ReadOptions(zone="UTC")) as rows:
            tablet.upsert_arrow(rows)

    path = tmp_path / "rows.csv"
    for text, expected in values.items():
        path.write_text(f'id,{column}\n1,"{text}"\n')
        assert (text, by_sql(tablet, column, "?", text), stored(tablet, column, load)) == (text, expected, expected)


@pytest.mark.parametrize(("column", "values"), [
    ("i", [(2.0, 2), (2.5, REFUSED), (40000, REFUSED), (Decimal("2.00"), 2), (float("nan"), REFUSED)]),
    ("f", [(0.5, 0.5), (1e39, REFUSED), (3, 3)]),
    ("d", [(19.9, Decimal("19.9")), (0.125, REFUSED), (1000, REFUSED), (Decimal("1.500"), Decimal("1.5"))]),
    ("day", [(NOON, REFUSED), (NOON.replace(hour=0), DAY)]), ("at", [(DAY, NOON.replace(hour=0))])])
def test_a_typed_value_is_converted_as_in_a_frame_and_a_session(tablet, column, values):
    def by_session():
        with tablet.new_session("sync") as session:
            session.apply(tablet.new_insert({"id": 1, column: value}))

    for value, expected in values:
        frame = pyarrow.table({"id": [1], column: [value]})
        assert [by_sql(tablet, column, "?", value), stored(tablet, column, lambda: tablet.upsert_arrow(frame)),  # noqa: B023
                stored(tablet, column, by_session)] == [expected] * 3, value


def test_sql_stores_no_time_that_could_not_be_read_back(tablet):
    for column in ("day", "at"):
        for value in ("'infinity'::date", "'-infinity'::timestamp", "date '10000-01-01'", "'infinity'::timestamp_ns",
                      "to_timestamp(1700006400000)", "timestamptz '0001-01-01 (BC) 00:00:00'"):
            assert by_sql(tablet, column, value) == REFUSED, value


def test_sql_stores_no_huge_unsigned_number_as_a_negative_one(tablet):
    assert [by_sql(tablet, column, str(2**128 - 1)) for column in "if"] == [REFUSED] * 2
    assert [by_sql(tablet, "i", value) for value in ("7::uhugeint", "-7::hugeint")] == [7, -7]


def test_sql_keeps_the_spellings_that_only_duckdb_has(tablet):
    assert by_sql(tablet, "i", "'0x1F'") == 31
    assert [by_sql(tablet, "f", "?", text) for text in ("1_000", "+inf")] == [1000, float("inf")]
    for text in ("2024-05-01 14:00:00 Europe/Berlin", "2024-05-01 21:00", "2024-05-01 12:00:00Z"):
        assert by_sql(tablet, "at", "?", text, zone="Asia/Tokyo") == NOON
    assert by_sql(tablet, "at", "'2024-05-01 14:00:00.0000001 Europe/Berlin'") == REFUSED
    assert by_sql(tablet, "i", "''") == by_sql(tablet, "i", "'NULL'") == REFUSED


def test_a_default_in_an_early_year_is_written(tmp_path):
    with Tablet.create(tmp_path / "t", schema_of({"id": "int8 key"}), table_name="t") as dated:
        dated.sql("alter table t add column day date default '0001-02-03'; insert into t values (1, default)",
                  writable=True)
        assert dated.get(1)[1] == datetime.date(1, 2, 3)


def test_a_row_with_a_key_that_cannot_be_read_back_can_be_deleted(tmp_path):
    with Tablet.create(tmp_path / "t", schema_of({"day": "date key"}), table_name="t") as dated:
        dated.insert_arrow(as_scanned(dated.schema, day=[2**31 - 1]))
        assert (dated.sql("delete from t", writable=True).fetchall(), dated.count()) == ([(1,)], 0)
