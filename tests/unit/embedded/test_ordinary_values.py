"""Values as programs have them, in single rows and predicates of a tablet and of the client: right, or refused."""
import datetime
import random
import struct
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.base import float_text
from kudu_storage._native.rows import converted
from kudu_storage.client.admin.arguments import cells_of
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.open_table import OpenTable
from kudu_storage.errors import InvalidArgument, KuduInvalidArgument
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.row_values import UNSET
from kudu_storage.schema.schema import PartialRow

DAY = datetime.date(2026, 3, 14)
MIDNIGHT = datetime.datetime(2026, 3, 14, tzinfo=datetime.UTC)
MORNING = MIDNIGHT.replace(hour=9, minute=30)


def build_schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    for name, kind in (("flag", "bool"), ("text", "string"), ("day", "date"), ("at", "unixtime_micros"),
                       ("number", "int32"), ("real", "double"), ("raw", "binary")):
        builder.add_column(name, kind)
    builder.add_column("price", kudu.decimal, precision=9, scale=2)
    builder.add_column("huge", kudu.decimal, precision=38, scale=12)
    return builder.build()


SCHEMA = build_schema()
COLUMNS = {column.name: column for column in SCHEMA}
TABLE = OpenTable(TableInfo("id", "table", SCHEMA, PartitionSchema(SCHEMA, (), ()), 1))


@pytest.fixture(scope="module")
def tablet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tablet]:
    with Tablet.create(tmp_path_factory.mktemp("values") / "t", SCHEMA, durability="os", maintenance="manual") as made:
        yield made


def stored(tablet: Tablet, name: str, value: Any) -> Any:
    with tablet.new_session() as session:
        session.apply(tablet.new_upsert({"id": 1, name: value}))
    return tablet.get(1)[name]


def client_row(record: Any) -> dict[str, Any]:
    return {name: value for name, value in zip(SCHEMA.names, PartialRow(SCHEMA, record).values, strict=True)
            if value is not UNSET}


# -- missing values ----------------------------------------------------------------------------------------------------
@pytest.mark.frames
@pytest.mark.parametrize("name", SCHEMA.names[1:])
def test_the_missing_value_of_each_library_is_null(tablet: Tablet, name: str) -> None:
    np, pd = pytest.importorskip("numpy"), pytest.importorskip("pandas")
    for missing in (pd.NA, pd.NaT, np.datetime64("NaT"), np.ma.masked, pa.scalar(None, pa.bool_())):
        assert stored(tablet, name, missing) is None
        assert client_row({name: missing}) == {name: None}
        with pytest.raises(KuduInvalidArgument, match="not nullable"):
            client_row({"id": missing})
        with pytest.raises(TypeError, match="is_null"):
            TABLE[name] == missing      # noqa: B015


@pytest.mark.parametrize("value", [float("nan"), "false", "False", "0", "nein", b"0"])
def test_the_client_never_stores_true_for_a_missing_or_false_value(value: Any) -> None:
    with pytest.raises(InvalidArgument, match=r"'flag' \(BOOL\) cannot hold"):
        client_row({"flag": value})
    assert [client_row({"flag": given})["flag"] for given in (1, 0)] == [True, False]
    assert client_row({"flag": "true"}) == {"flag": True}


@pytest.mark.frames
def test_the_client_takes_rows_of_a_pandas_loop_by_their_names() -> None:
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame({"text": [float("nan")], "flag": pd.Series([float("nan")], dtype=object), "id": [7]})
    for row in (*frame.itertuples(), *frame.itertuples(index=False), *(row for _, row in frame.iterrows())):
        assert client_row(row) == {"id": 7, "flag": None, "text": None}
    indexed = frame.set_index("id")[["flag", "text"]]
    for row in (*indexed.itertuples(), *indexed.reset_index().add_prefix("other_").itertuples(index=False)):
        assert client_row(row) == {"id": 7, "flag": None, "text": None}


@pytest.mark.parametrize("kind", [pa.float64(), pa.string(), pa.list_(pa.int8()), pa.dictionary(pa.int8(), pa.utf8())])
def test_an_all_null_column_fits_any_type(tablet: Tablet, kind: Any) -> None:
    stored(tablet, "text", "before")
    nulls = dict.fromkeys(SCHEMA.names[1:], pa.nulls(1, kind))
    assert tablet.upsert_arrow(pa.table({"id": [1], **nulls})) == 1
    assert tablet.get(1).as_dict() == {"id": 1, **dict.fromkeys(nulls)}
    assert tablet.upsert_arrow(pa.table(dict.fromkeys(SCHEMA.names, pa.array([], kind)))) == 0


def test_a_column_of_the_wrong_type_is_refused_at_its_first_batch_with_a_value(tablet: Tablet) -> None:
    numbers = pa.array([0.5, None, None, 1.5])
    frame = pa.table({"id": [1, 2, 3], "text": pa.chunked_array([numbers[1:3], numbers[3:]])})
    with pytest.raises(InvalidArgument, match=r"'text' \(STRING\): Arrow's type double does not fit") as raised:
        tablet.upsert_arrow(frame)
    assert raised.value.intact == "2 rows before it are written"
    with pytest.raises(InvalidArgument, match="is NULL, and the column is not nullable"):
        tablet.upsert_arrow(pa.table({"id": pa.nulls(1, pa.string())}))


# -- reals in decimals -------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("text", ["19.9", "0.07", "-1249.5", "9999999.99", "0", "1e3"])
def test_a_float_converts_to_a_decimal_by_its_shortest_representation(tablet: Tablet, text: str) -> None:
    assert stored(tablet, "price", float(text)) == client_row({"price": float(text)})["price"] == Decimal(text)
    assert tablet.scanner().add_predicate(tablet["price"] == float(text)).count() == 1
    assert (TABLE["price"] == float(text)).cells == (TABLE["price"] == Decimal(text)).cells
    stored(tablet, "price", None)
    tablet.upsert_arrow(pa.table({"id": [1], "price": [float(text)]}))
    assert tablet.get(1)["price"] == Decimal(text)


@pytest.mark.parametrize("value", [0.1 + 0.2, 19.999, 1e7, 1e-300, 1e300, float("inf")])
def test_a_float_whose_shortest_representation_does_not_fit_is_refused(tablet: Tablet, value: float) -> None:
    with pytest.raises(InvalidArgument, match="'price'"):
        stored(tablet, "price", value)
    with pytest.raises(InvalidArgument, match=r"'price'.*(has scale 2|out of range)"):
        tablet.upsert_arrow(pa.table({"id": [1], "price": [value]}))
    with pytest.raises((KuduInvalidArgument, TypeError), match="'price'"):
        client_row({"price": value})


def test_floats_and_doubles_become_the_decimals_that_they_print_as() -> None:
    luck, column = random.Random(1), COLUMNS["huge"]
    for _ in range(2000):
        value = float(f"{luck.randrange(-10**luck.randrange(1, 17), 10**6)}e{luck.randrange(-11, 9)}")
        assert converted("g", struct.pack("<d", value), column) == cell_of(column, Decimal(repr(value)))
        single = pa.scalar(value, pa.float32())
        if abs(value) > 1e-3:
            expected = cell_of(column, Decimal(float_text(value)))
            assert converted("f", struct.pack("<f", value), column) == cell_of(column, single) == expected


# -- days and times ----------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(("name", "given", "meant"), [
    ("at", DAY, MIDNIGHT), ("at", "2026-03-14", MIDNIGHT), ("at", "2026-03-14 09:30Z", MORNING),
    ("at", "2026-03-14T09:30:00Z", MORNING), ("at", "2026-03-14T10:30:00+01:00", MORNING),
    ("at", "2026-03-14T09:30:00.000000000Z", MORNING), ("day", "2026-03-14", DAY), ("day", "2026-03-14T00:00Z", DAY),
])
def test_dates_and_iso_strings_work_as_values_and_in_predicates(tablet: Tablet, name: str, given: Any,
                                                                meant: Any) -> None:
    assert stored(tablet, name, given) == client_row({name: given})[name] == meant
    assert (tablet[name] >= given).cells == (TABLE[name] >= given).cells == (cell_of(COLUMNS[name], meant),)


@pytest.mark.parametrize(("name", "given", "words"), [
    ("at", "14/03/2026", "ISO 8601"), ("at", "2026-03-14T09:30:00.0000001", "lose digits"),
    ("day", "2026-03-14T09:30", "time of day"),
])
def test_text_that_is_not_exactly_a_time_is_refused(tablet: Tablet, name: str, given: str, words: str) -> None:
    for column in (tablet[name], TABLE[name]):
        with pytest.raises(InvalidArgument, match=words):
            column == given     # noqa: B015


def test_a_number_outside_of_the_range_of_dates_is_refused(tablet: Tablet) -> None:
    assert stored(tablet, "day", 20526) == DAY
    for attempt in (lambda: stored(tablet, "day", 20260314), lambda: tablet["day"] >= 20260314,
                    lambda: cells_of([COLUMNS["day"]], [20260314])):
        with pytest.raises(InvalidArgument, match="20260314 is out of range: a number counts the days since 1970"):
            attempt()
