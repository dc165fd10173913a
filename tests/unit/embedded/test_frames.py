"""Frames as programs have them: the same values are stored, or refused in words; what comes out goes in again."""
import datetime
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.time_zones import local_zone

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument, RowErrors

np = pytest.importorskip("numpy")
pa = pytest.importorskip("pyarrow")
pd = pytest.importorskip("pandas")
pl = pytest.importorskip("polars")

pytestmark = pytest.mark.frames

UTC = datetime.UTC
COLUMNS = {"i8": "int8", "i32": "int32", "i64": "int64", "flag": "bool", "single": "float", "real": "double",
           "text": "string", "raw": "binary", "day": "date", "at": "unixtime_micros"}


def schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False)
    for name, kind in COLUMNS.items():
        builder.add_column(name, kind)
    builder.add_column("short", kudu.varchar, length=5)
    for name, precision, scale in (("price", 9, 2), ("mid", 18, 4), ("huge", 38, 10)):
        builder.add_column(name, kudu.decimal, precision=precision, scale=scale)
    return builder.set_primary_keys(["id"]).build()


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tablet]:
    directory = tmp_path_factory.mktemp("frames") / "t"
    with Tablet.create(directory, schema(), durability="os", maintenance="manual") as opened:
        yield opened


@pytest.fixture
def tablet(shared: Tablet) -> Iterator[Tablet]:
    yield shared
    keys = pa.table(shared.scanner().set_projected_column_names(["id"]).to_arrow())
    shared.apply_arrow(keys, "delete")


def column(tablet: Tablet, name: str) -> list[Any]:
    return [row[0] for row in tablet.scanner().ordered().set_projected_column_names([name]).open().read_all_tuples()]


def write(tablet: Tablet, name: str, values: Any) -> list[Any]:
    """What a column holds after an Arrow array was written to it."""
    tablet.upsert_arrow(pa.table({"id": pa.array(range(len(values))), name: values}))
    return column(tablet, name)


# -- pandas' index -----------------------------------------------------------------------------------------------------
def test_an_unnamed_index_is_not_written_as_a_column(tablet: Tablet) -> None:
    frame = pd.DataFrame({"id": [1, 2, 2, 4], "text": list("abcd")})
    assert tablet.upsert_arrow(frame.drop_duplicates("id")) == 3
    assert tablet.upsert_arrow(frame[frame.text.isin(["a", "d"])]) == 2
    assert tablet.upsert_arrow(pa.Table.from_pandas(frame.iloc[[3, 0]])) == 2
    assert column(tablet, "text") == ["a", "b", "d"]


def test_a_named_index_is_written_to_the_matching_column(tablet: Tablet) -> None:
    frame = pd.DataFrame({"id": [3, 1, 3], "i64": [1, 2, 3]})
    tablet.upsert_arrow(frame.groupby("id").sum())
    assert column(tablet, "i64") == [2, 4]
    tablet.upsert_arrow(pd.DataFrame({"i64": [7, 8]}, index=pd.RangeIndex(1, 5, 2, name="id")))
    assert column(tablet, "i64") == [7, 8]
    with pytest.raises(InvalidArgument, match=r"index is named 'region', but the table has no such.*reset_index"):
        tablet.upsert_arrow(pd.DataFrame({"id": [1]}, index=pd.Index(["x"], name="region")))


def test_a_range_index_with_an_unknown_name_is_ignored(tablet: Tablet) -> None:
    assert tablet.upsert_arrow(pd.DataFrame({"id": [1]}).rename_axis("line")) == 1


# -- dictionaries ------------------------------------------------------------------------------------------------------
def test_categorical_columns_are_stored_as_their_values(tablet: Tablet) -> None:
    ids = [1, 2, 3]
    tablet.upsert_arrow(pd.DataFrame({"id": ids, "text": pd.Categorical(["red", None, "red"]),
                                      "i8": pd.Categorical([5, 6, None])}))
    assert (column(tablet, "text"), column(tablet, "i8")) == (["red", None, "red"], [5, 6, None])
    texts = ["a", None, "long enough for a buffer"]
    tablet.upsert_arrow(pl.DataFrame({"id": ids, "text": pl.Series(texts, dtype=pl.Categorical),
                                      "short": pl.Series(["x", "y", None], dtype=pl.Enum(["y", "x"]))}))
    assert column(tablet, "text") == texts
    assert column(tablet, "short") == ["x", "y", None]


@pytest.mark.parametrize("index", ["int8", "uint8", "int16", "uint16", "int32", "uint32", "int64", "uint64"])
def test_dictionary_arrays_work_with_any_index_type_nulls_and_offsets(tablet: Tablet, index: str) -> None:
    words = pa.array(["not this", "a", None, "c" * 20]).slice(1)
    values = pa.DictionaryArray.from_arrays(pa.array([0, 2, None, 1, 0], getattr(pa, index)()), words)
    assert write(tablet, "text", values) == ["a", "c" * 20, None, None, "a"]
    chunks = pa.chunked_array([values.slice(3), values.slice(0, 2)])
    assert write(tablet, "text", chunks)[:4] == [None, "a", "a", "c" * 20]


def test_an_index_outside_of_its_dictionary_is_refused(tablet: Tablet) -> None:
    broken = pa.DictionaryArray.from_arrays(pa.array([0, 9]), pa.array(["a"]), safe=False)
    with pytest.raises(InvalidArgument, match=r"'text' \(STRING\) row 1: the value is not in its dictionary"):
        write(tablet, "text", broken)


# -- numbers, days and times -------------------------------------------------------------------------------------------
D = Decimal


@pytest.mark.parametrize(("name", "values", "type", "stored"), [
    ("real", [3, -4, 2**53, 2**60, None], "int64", [3.0, -4.0, 2.0**53, 2.0**60, None]),
    ("real", [2**63], "uint64", [2.0**63]), ("single", [2**24, 2**30], "int32", [2.0**24, 2.0**30]),
    ("real", [D("2.5"), D("0.1")], None, [2.5, 0.1]), ("real", [D(2**60)], pa.decimal128(38, 0), [2.0**60]),
    ("real", [D("1e-30")], pa.decimal128(38, 30), [1e-30]), ("single", [np.float16(1.5)], "float16", [1.5]),
    ("i8", [3.0, -128.0, None], "float64", [3, -128, None]), ("i64", [-2.0**63], "float64", [-2**63]),
    ("i64", [D("2.0"), D(-7)], None, [2, -7]), ("i64", [D(2**63 - 1)], pa.decimal128(38, 0), [2**63 - 1]),
    ("i64", [2**63 - 1], "uint64", [2**63 - 1]), ("i8", [127], "uint16", [127]),
    ("price", [D("2.5"), None], None, [D("2.50"), None]), ("price", [D("1.230")], None, [D("1.23")]),
    ("price", [3, -4], "int8", [D(3), D(-4)]), ("price", [3.0], "float64", [D(3)]),
    ("huge", [2**64 - 1], "uint64", [D(2**64 - 1)]), ("mid", [D("-2.5")], pa.decimal256(60, 20), [D("-2.5")]),
    ("day", [datetime.datetime(2020, 1, 2)], None, [datetime.date(2020, 1, 2)]),
    ("day", [-86_400], pa.timestamp("s", "UTC"), [datetime.date(1969, 12, 31)]),
    ("at", [datetime.date(2020, 1, 2)], None, [datetime.datetime(2020, 1, 2, tzinfo=UTC)]),
    ("at", [7000], pa.timestamp("ns", "Asia/Tokyo"), [datetime.datetime(1970, 1, 1, 0, 0, 0, 7, UTC)]),
    ("text", [None, None], "null", [None, None]), ("raw", [b"1234"], pa.binary(4), [b"1234"]),
])
def test_the_same_value_in_another_type_is_stored(
        tablet: Tablet, name: str, values: Any, type: Any, stored: Any) -> None:
    assert write(tablet, name, pa.array(values, type)) == stored


@pytest.mark.parametrize(("name", "values", "type", "words"), [
    ("i64", [1.0, 3.5], None, r"'i64' \(INT64\) row 1: the value 3.5 does not fit: it is not an integer"),
    ("i64", [1.0, float("nan")], None, "row 1: the value nan does not fit"),
    ("i64", [0, 2.0**63], "float64", "out of range"),
    ("i64", [0.0, float("inf")], None, "out of range"), ("i8", [1, 300], None, r"row 1: the value 300 is out of range"),
    ("real", [1, 2**53 + 1], None, "9007199254740993 would lose digits"),
    ("single", [1, 2**24 + 1], None, "lose digits"),
    ("real", [D(1), D("0.1234567890123456")], None, "lose digits"),
    ("i64", [D(1), D("2.5")], None, "2.5 would lose digits"),
    ("price", [D(1), D("2.555")], None, "2.555 would lose digits: it has scale 3, the column 2"),
    ("price", [1, 10**7], None, "10000000 is out of range"),
    ("day", [datetime.datetime(2020, 1, 1), datetime.datetime(2020, 1, 1, 5)], None, "01T05:00:00.* a time of day"),
    ("at", [0, 1001], pa.timestamp("ns", "UTC"), r"1970-01-01T00:00:00.000001001 would lose digits"),
])
def test_a_lossy_conversion_is_refused_and_the_error_counts_the_rows_written(tablet: Tablet, name: str, values: Any,
                                                                             type: Any, words: str) -> None:
    with pytest.raises(InvalidArgument, match=words) as raised:
        write(tablet, name, pa.array(values, type))
    assert raised.value.intact == "1 rows before it are written" and tablet.count() == 1


@pytest.mark.parametrize(("name", "values", "words"), [
    *([("i64", pa.array(["x"], pa.string_view()), "string view")] if hasattr(pa, "string_view") else []),
    ("i64", pa.array(["x"]).dictionary_encode(), "dictionary of string"),
    ("flag", pa.array([1]), "int64"), ("i8", pa.array([True]), "bool"), ("at", pa.array([1]), "int64"),
    ("at", pa.array([1], pa.duration("s")), "duration in seconds"), ("text", pa.array([[1]]), "list"),
    ("day", pa.array([0], pa.timestamp("ms", "Asia/Tokyo")), "timestamp in milliseconds, Asia/Tokyo"),
    ("i64", pa.array(pd.period_range("2020-01", periods=1, freq="M")), "pandas.period"),
    ("price", pa.array(["1.5"], pa.large_string()), "large string"), ("raw", pa.array(["x"]), "string"),
    ("price", pa.array([D(0)], pa.decimal256(76, 60)), r"decimal\(76, 60\)"),
])
def test_an_incompatible_type_is_named_in_the_error(tablet: Tablet, name: str, values: Any, words: str) -> None:
    with pytest.raises(InvalidArgument, match=rf"'{name}' \(\w+\): Arrow's type {words} does not fit"):
        write(tablet, name, values)


def test_rows_refused_before_an_invalid_value_are_reported(tablet: Tablet) -> None:
    tablet.upsert_arrow(pa.table({"id": [1]}))
    with pytest.raises(InvalidArgument) as raised:
        tablet.insert_arrow(pa.table({"id": [0, 1, 2], "i8": [0, 0, 300]}))
    assert str(raised.value.intact).startswith("1 rows before it are written, 1 were rejected (the first: ")


def test_a_frame_that_is_not_arrow_data_is_refused_with_a_clear_error(tablet: Tablet) -> None:
    with pytest.raises(InvalidArgument, match="the DataFrame cannot be read as Arrow data"):
        tablet.upsert_arrow(pd.DataFrame({"id": [1, 2], "text": ["a", 5]}))


# -- single values -----------------------------------------------------------------------------------------------------
def test_numpy_and_pandas_scalars_are_keys_values_and_predicates(tablet: Tablet) -> None:
    session = tablet.new_session()
    stamp = pd.Timestamp("2026-01-02 03:04:05.000006Z")
    values = {
        "id": np.int64(7), "i8": np.uint8(5), "i32": 3.0, "i64": np.float64(4), "flag": np.bool_(True),
        "single": np.float32(0.5), "real": np.int32(2), "text": np.str_("x"), "raw": np.bytes_(b"y"),
        "day": pd.Timestamp("2020-01-02"), "at": stamp, "price": Decimal("2.5"), "mid": np.int16(3),
        "short": pd.NA, "huge": None,
    }
    session.apply(tablet.new_upsert(values))
    session.apply(tablet.new_upsert({"id": 8, "at": pd.NaT, "day": np.datetime64("2020-01-02"), "i8": pd.NA,
                                     "real": pa.scalar(1.5), "i64": np.array(3)}))
    with local_zone("UTC"):
        session.apply(tablet.new_upsert({"id": 9, "at": np.datetime64("2020-01-02T00:00:00.5"),
                                         "day": np.datetime64("NaT")}))
    session.flush()
    row, other, third = (tablet.get(key) for key in (np.int64(7), np.int8(8), pa.scalar(9)))
    assert row is not None and other is not None and third is not None
    assert row.as_dict() == {
        "id": 7, "i8": 5, "i32": 3, "i64": 4, "flag": True, "single": 0.5, "real": 2.0, "text": "x", "raw": b"y",
        "day": datetime.date(2020, 1, 2), "at": datetime.datetime(2026, 1, 2, 3, 4, 5, 6, UTC), "short": None,
        "price": Decimal("2.5"), "mid": Decimal(3), "huge": None}
    assert (other["at"], other["day"], other["real"], other["i64"]) == (None, datetime.date(2020, 1, 2), 1.5, 3)
    assert (third["at"], third["day"]) == (datetime.datetime(2020, 1, 2, 0, 0, 0, 500_000, UTC), None)
    for predicate in (tablet["id"] == np.int64(7), tablet["at"] == stamp, tablet["flag"] == np.bool_(True),
                      tablet["text"].in_list(np.array(["x"])), tablet["price"] == Decimal("2.5"),
                      tablet["i32"] >= np.float64(3)):
        assert tablet.scanner().add_predicate(predicate).count() == 1


@pytest.mark.parametrize(("name", "value", "words"), [
    ("i64", 3.5, "not an integer"), ("i64", float("nan"), "None stands for NULL"),
    ("text", float("nan"), "None stands for NULL"),
    ("i8", np.int64(300), "out of range"), ("real", 2**53 + 1, "lose digits"),
    ("single", np.int64(2**24 + 1), "lose digits"),
    ("price", Decimal("2.555"), "does not fit scale 2"), ("at", pd.Timestamp(1001, unit="ns"), "lose digits"),
    ("at", np.datetime64(1001, "ns"), "lose digits"),
    ("day", datetime.datetime(2020, 1, 1, 5), "time of day"),
    ("i64", np.timedelta64(5, "s"), "not a value of that type"),
    ("i64", np.array([1, 2]), "not a value of that type"), ("flag", np.int64(1), "not a bool"),
    ("real", Decimal("0.1234567890123456"), "lose digits"), ("i64", True, "not a value of that type"),
])
def test_a_lossy_conversion_of_a_single_value_is_refused(tablet: Tablet, name: str, value: Any, words: str) -> None:
    with pytest.raises(InvalidArgument, match=rf"column '{name}' \(\w+\)( row 0)?: .*{words}"):
        tablet.new_session().apply(tablet.new_upsert({"id": 1, name: value}))
    with pytest.raises(InvalidArgument, match=f"'{name}'"):
        tablet[name] == value       # noqa: B015


def test_rows_from_a_pandas_loop_are_accepted_as_records(tablet: Tablet) -> None:
    frame = pd.DataFrame({"id": [1, 2], "i64": [5, None], "text": ["a", None]}, index=[30, 40])
    for rows in (frame.itertuples(), frame.itertuples(index=False), (row for _, row in frame.iterrows())):
        with tablet.new_session() as session:
            for row in rows:
                session.apply(tablet.new_upsert(row))
        assert (column(tablet, "id"), column(tablet, "i64"), column(tablet, "text")) == ([1, 2], [5, None], ["a", None])


# -- out and in again --------------------------------------------------------------------------------------------------
ROWS: dict[str, list[Any]] = {
    "id": [1, 2, 3], "i8": [-128, None, 127], "i32": [None, 2**31 - 1, -2**31], "i64": [2**53 + 1, None, -2**63],
    "flag": [True, None, False], "single": [0.5, None, -1.25], "real": [0.1, None, 1e300], "text": ["", "é", None],
    "raw": [b"\0\xff", None, b""], "day": [datetime.date(1, 1, 1), None, datetime.date(9999, 12, 31)],
    "at": [datetime.datetime(2026, 1, 1, 0, 0, 0, 7, UTC), None, datetime.datetime(1900, 1, 1, tzinfo=UTC)],
    "short": ["ééééé", None, "x"], "price": [Decimal("-1234567.89"), None, Decimal("0.10")],
    "mid": [Decimal("1.5"), None, Decimal("-99999999999999.9999")],
    "huge": [Decimal("9" * 28 + ".5"), Decimal("-0.0000000001"), None],
}
WAYS = {
    "pandas": lambda scan: scan.to_pandas(), "pandas, nullable": lambda scan: scan.to_pandas("numpy_nullable"),
    "pandas, pyarrow": lambda scan: scan.to_pandas(dtype_backend="pyarrow"), "polars": lambda scan: scan.to_polars(),
    "pyarrow": lambda scan: pa.table(scan.to_arrow()),
    "pyarrow, by way of pandas": lambda scan: pa.table(scan.to_pandas()),
}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("gaps", [True, False])
def test_exported_frames_can_be_written_back_unchanged(tablet: Tablet, way: str, gaps: bool) -> None:
    rows = list(zip(*ROWS.values(), strict=True))
    if not gaps:
        rows = [tuple(next(value for value in values if value is not None) for values in ROWS.values())]
    with tablet.new_session() as session:
        for row in rows:
            session.apply(tablet.new_upsert(row))
    before, sum_before = tablet.scanner().ordered().open().read_all_tuples(), tablet.checksum()
    frame = WAYS[way](tablet.scanner().ordered())
    tablet.apply_arrow(pa.table({"id": pa.array([row[0] for row in before])}), "delete")
    assert tablet.insert_arrow(frame) == len(before)
    assert tablet.scanner().ordered().open().read_all_tuples() == before
    assert tablet.checksum() == sum_before


def test_pandas_gets_numpys_types_where_they_hold_every_value(tablet: Tablet) -> None:
    tablet.upsert_arrow(pa.table({"id": [1, 2], "i64": [2**53 + 1, None], "i32": [1, 2], "real": [0.5, None],
                                  "single": pa.array([float("nan"), None], pa.float32())}))
    names = ["id", "i64", "i32", "real", "single"]
    frame = tablet.scanner().set_projected_column_names(names).to_pandas()
    assert list(frame.columns) == names
    assert [str(kind) for kind in frame.dtypes] == ["int64", "Int64", "int32", "float64", "float[pyarrow]"]
    assert frame["i64"][0] == 2**53 + 1 and frame["i64"][1] is pd.NA
    released = tablet.scanner().set_projected_column_names(names).to_pandas("numpy")
    assert [str(kind) for kind in released.dtypes] == ["int64", "float64", "int32", "float64", "float32"]
    with pytest.raises(InvalidArgument, match="numpy_nullable"):
        tablet.scanner().to_pandas("polars")        # type: ignore[arg-type]


def test_a_pandas_nan_stays_a_number_in_a_non_nullable_column(tmp_path: Path) -> None:
    described = pa.schema([("id", pa.int64()), pa.field("x", pa.float64(), nullable=False)])
    with Tablet.create(tmp_path / "t", kudu.schema_builder_from(described, "id").build()) as tablet:
        tablet.upsert_arrow(pd.DataFrame({"id": [1, 2], "x": [0.5, float("nan")]}))
        [first, second] = column(tablet, "x")
        assert first == 0.5 and second != second


# -- schemas -----------------------------------------------------------------------------------------------------------
def test_a_schema_can_be_inferred_from_any_frame(tablet: Tablet) -> None:
    frame = pd.DataFrame({"n": [1], "when": [pd.Timestamp("2020-01-01")], "kind": pd.Categorical(["a"])}, index=[5])
    for data in (frame, pl.DataFrame(frame), pa.table(frame), pa.table(frame).schema, pa.table(frame).to_reader()):
        made = kudu.schema_builder_from(data, "n").build()
        assert [(c.name, c.type.name, c.nullable) for c in made] == [
            ("n", "INT64", False), ("when", "UNIXTIME_MICROS", True), ("kind", "STRING", True)]
    indexed = kudu.schema_builder_from(frame.set_index("kind"), ["kind", "n"]).build()
    assert [c.name for c in indexed.key_columns] == ["kind", "n"]
    same = kudu.schema_builder_from(tablet.scanner().to_arrow(), "id").build()
    assert [(c.name, c.type, c.precision, c.scale, c.length) for c in same] == [
        (c.name, c.type, c.precision, c.scale, c.length) for c in schema()]


def test_inferring_a_schema_does_not_consume_a_reader() -> None:
    reader = pa.table({"id": [1, 2]}).to_reader()
    kudu.schema_builder_from(reader, "id")
    assert reader.read_all().num_rows == 2


@pytest.mark.parametrize(("values", "words"), [
    (pa.array([1], pa.uint64()), "'x'.*uint64.*int64"), (pa.nulls(1), "'x'.*null.*types="),
    (pa.array([[1]]), "'x'.*list"),
    (pa.array([D(1)], pa.decimal256(60, 0)), r"'x'.*decimal\(60, 0\)"),
    (pa.array([1], pa.time64("us")), "'x'.*time of day"),
])
def test_a_column_of_no_plain_type_is_refused_by_name(values: Any, words: str) -> None:
    with pytest.raises(InvalidArgument, match=words):
        kudu.schema_builder_from(pa.table({"id": [1], "x": values}), "id")
    made = kudu.schema_builder_from(pa.table({"id": [1], "x": values}), "id", types={"x": kudu.int64}).build()
    assert made.columns[1].type.name == "INT64"


def test_keys_and_types_for_unknown_columns_are_refused() -> None:
    for arguments in ({"primary_keys": "nope"}, {"primary_keys": "id", "types": {"nope": "int8"}}):
        with pytest.raises(InvalidArgument, match="no column named 'nope'"):
            kudu.schema_builder_from(pa.table({"id": [1]}), **arguments)      # type: ignore[arg-type]


def test_row_errors_of_a_frame_stay_row_errors(tablet: Tablet) -> None:
    tablet.insert_arrow(pd.DataFrame({"id": [1]}))
    with pytest.raises(RowErrors):
        tablet.insert_arrow(pd.DataFrame({"id": [1]}))
