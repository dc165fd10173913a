"""Files as pandas and Spark write them: numbers for dates, no rows at all, and directories of Parquet files."""
import datetime
import zoneinfo
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as parquet
import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import RowFileError
from kudu_storage.row_files import ReadOptions, open_rows

DAY = datetime.date(2026, 3, 14)
MIDNIGHT = datetime.datetime(2026, 3, 14, tzinfo=datetime.UTC)


def build_schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    for name, kind in (("day", "date"), ("at", "unixtime_micros"), ("shop", "string"), ("open", "bool")):
        builder.add_column(name, kind)
    builder.add_column("price", kudu.decimal, precision=9, scale=2)
    return builder.build()


def imported(path: Path, *names: str, **options: Any) -> list[tuple[Any, ...]]:
    with (open_rows(path, build_schema(), options=ReadOptions(**options)) as rows,
          Tablet.create(path.parent / "tablet", build_schema(), durability="os", maintenance="manual") as tablet):
        tablet.insert_arrow(rows)
        return tablet.scanner().ordered().set_projected_column_names(names).read_all_tuples()


def text_file(directory: Path, ending: str, name: str, value: str) -> Path:
    path = directory / f"rows.{ending}"
    path.write_text(f"id,{name}\n1,{value}\n" if ending == "csv" else f'{{"id": 1, "{name}": {value}}}\n')
    return path


def part(path: Path, **columns: Any) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    parquet.write_table(pa.table(columns), path)
    return path


# -- numbers in columns of dates and times -----------------------------------------------------------------------------
@pytest.mark.parametrize("ending", ["csv", "jsonl"])
@pytest.mark.parametrize(("value", "epoch"), [
    ("20260314", None), ("20260314.0", None), ("20260314", "s"), ('"14.03.2026"', "ms"), ("1773446400", "s"),
    ("1773446400000", "ms"), ('"1773446400000"', "ms"), ("1773446400000.0", "ms"), ("1773446400000000000", "ns"),
])
def test_a_number_is_the_date_that_it_stands_for(tmp_path: Path, ending: str, value: str, epoch: str | None) -> None:
    assert imported(text_file(tmp_path, ending, "day", value), "day", epoch=epoch) == [(DAY,)]


@pytest.mark.parametrize("epoch", [None, "us"])
def test_the_days_of_an_export_are_read_back(tmp_path: Path, epoch: str | None) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_text("".join(f'{{"id":{n},"day":{days}}}\n' for n, days in enumerate((-719162, 20526, 2932896))))
    assert imported(path, "day", epoch=epoch) == [(datetime.date.min,), (DAY,), (datetime.date.max,)]


@pytest.mark.parametrize("ending", ["csv", "jsonl"])
@pytest.mark.parametrize(("value", "epoch", "words"), [
    ("1773446400000", None, "epoch='ms' if that is 2026-03-14$"),
    ("1773446400", None, "epoch='s' if that is 2026-03-14"),
    ("20261399", None, "is not a (valid )?date"), ("2932897", None, "is not a date"), ("526.5", None, "is not a date"),
    ("1773446400001", "ms", "has a time of day"), ("1773446400000", "s", "out of range"),
])
def test_any_other_number_is_refused(tmp_path: Path, ending: str, value: str, epoch: str | None, words: str) -> None:
    with pytest.raises(RowFileError, match=words):
        imported(text_file(tmp_path, ending, "day", value), "day", epoch=epoch)


@pytest.mark.parametrize("value", ["20260314", "20260314000000"])
def test_a_json_number_that_may_be_a_date_is_not_taken_for_microseconds(tmp_path: Path, value: str) -> None:
    path = text_file(tmp_path, "jsonl", "at", value)
    with pytest.raises(RowFileError, match="dates='ymd' if it is a date"):
        imported(path, "at")
    assert imported(path, "at", dates="ymd", zone="UTC") == [(MIDNIGHT,)]


def test_the_option_epoch_applies_to_integers_of_a_parquet_file(tmp_path: Path) -> None:
    path = part(tmp_path / "rows.parquet", id=[1], day=pa.array([1773446400], pa.int32()), at=[1773446400])
    assert imported(path, "day", "at", epoch="s") == [(DAY, MIDNIGHT)]


@pytest.mark.parametrize("zone", ["Europe/Berlin", "+01:00"])
def test_the_option_zone_applies_to_times_of_a_parquet_file_that_have_none(tmp_path: Path, zone: str) -> None:
    path = part(tmp_path / "rows.parquet", id=[1], at=[datetime.datetime(2026, 3, 14, 1)])
    assert imported(path, "at", zone=zone) == [(MIDNIGHT,)]


def local_file(directory: Path, ending: str, times: list[datetime.datetime | None], unit: str = "us") -> Path:
    if ending == "parquet":
        return part(directory / "rows.parquet", id=range(len(times)), at=pa.array(times, pa.timestamp(unit)))
    (directory / "rows.csv").write_text("id,at\n" + "".join(f"{key},{at or ''}\n" for key, at in enumerate(times)))
    return directory / "rows.csv"


@pytest.mark.parametrize("ending", ["csv", "parquet"])
@pytest.mark.parametrize("zone", ["Europe/Berlin", "Australia/Sydney"])
def test_local_times_of_any_year_follow_the_time_zone_database(tmp_path: Path, ending: str, zone: str) -> None:
    years = (2, 1850, 1899, 1969, 2026, 2038, 2099, 2100, 2125, 2499, 2500, 2899, 2900, 7777, 9999)
    times = [datetime.datetime(year, 1, 1, 12, 0, 0, 1) + datetime.timedelta(days) for year in years
             for days in range(0, 365, 2)]
    expected = [(at.replace(tzinfo=zoneinfo.ZoneInfo(zone)).astimezone(datetime.UTC),) for at in times]
    assert imported(local_file(tmp_path, ending, [*times, None]), "at", zone=zone) == [*expected, (None,)]


@pytest.mark.parametrize("ending", ["csv", "parquet"])
@pytest.mark.parametrize(("text", "words"), [
    ("1945-05-24 02:00:00", "does not exist"), ("1945-09-24 02:59:59.5", "occurs twice"),
    ("2125-03-25 02:30", "does not exist"), ("9999-10-31 02:30", "occurs twice")])
def test_skipped_and_repeated_times_of_any_year_are_refused(tmp_path: Path, ending: str, text: str, words: str) -> None:
    path = local_file(tmp_path, ending, [None, datetime.datetime.fromisoformat(text)], "ms")
    with pytest.raises(RowFileError, match=f"{text[:10]}.* {words}"):
        imported(path, "at", zone="Europe/Berlin")


def test_a_parquet_column_of_nulls_needs_no_offset(tmp_path: Path) -> None:
    assert imported(local_file(tmp_path, "parquet", [None], "ns"), "at", zone="Europe/Berlin") == [(None,)]


@pytest.mark.parametrize("text", ["", "\n", "[]"])
def test_a_json_file_may_have_no_rows(tmp_path: Path, text: str) -> None:
    (tmp_path / "rows.jsonl").write_text(text)
    assert imported(tmp_path / "rows.jsonl", "id") == []


# -- directories -------------------------------------------------------------------------------------------------------
@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "sales.parquet"
    path.mkdir()
    for name in ("_SUCCESS", "._SUCCESS.crc", ".part-00000.snappy.parquet.crc"):
        (path / name).write_bytes(b"crc")
    return path


def test_all_files_of_a_directory_are_read_although_their_columns_differ(directory: Path) -> None:
    part(directory / "part-00000.snappy.parquet", id=pa.array([1], pa.int32()), shop=[None])
    part(directory / "part-00001.snappy.parquet", shop=pa.array(["a"]).dictionary_encode(), id=[2], price=[19.9])
    part(directory / "part-00002.snappy.parquet", id=pa.array([], pa.int64()))
    part(directory / "000003_0", id=[3], shop=["b"])
    assert imported(directory, "id", "shop", "price") == [(1, None, None), (2, "a", Decimal("19.9")), (3, "b", None)]


def test_the_names_of_subdirectories_are_values_of_the_tables_types(directory: Path) -> None:
    part(directory / "id=1/Day=2026-03-14/shop=007/open=true/at=2026-03-14 00%3A00%3A00/part-0.parquet", price=[1.5])
    part(directory / "id=2/Day=__HIVE_DEFAULT_PARTITION__/shop=a%2Fb/open=false/part-0.parquet", price=[2.5])
    assert imported(directory, "id", "day", "shop", "open", "at", zone="UTC") == [
        (1, DAY, "007", True, MIDNIGHT), (2, None, "a/b", False, None)]


def test_a_job_that_wrote_no_rows_leaves_no_file(directory: Path) -> None:
    assert imported(directory, "id") == []


def test_sparks_timestamps_are_read_beyond_the_range_of_nanoseconds(directory: Path) -> None:
    end = datetime.datetime(9999, 12, 31, tzinfo=datetime.UTC)
    rows = pa.table({"id": [1], "at": [end]}, metadata={"org.apache.spark.version": "3.5.0"})
    with parquet.ParquetWriter(directory / "part-0.parquet", rows.schema, use_deprecated_int96_timestamps=True) as out:
        out.write_table(rows)
    assert imported(directory, "at", zone="UTC") == [(end,)]


@pytest.mark.parametrize(("entry", "words"), [
    ("part-1.csv", r"part-1\.csv: it cannot be read as a Parquet file"), ("_delta_log", "a Delta Lake table"),
    ("_temporary", "has not finished"),
])
def test_a_directory_that_would_give_other_rows_than_its_own_is_refused(tmp_path: Path, entry: str, words: str) -> None:
    part(tmp_path / "rows" / "part-0.parquet", id=[1])
    (tmp_path / "rows" / entry).write_text("id\n2\n")
    with pytest.raises(RowFileError, match=words):
        open_rows(tmp_path / "rows", build_schema())


def test_a_subdirectory_whose_name_is_no_value_is_named(directory: Path) -> None:
    part(directory / "day=soon" / "part-0.parquet", id=[1])
    with pytest.raises(RowFileError, match=r"day=soon/part-0\.parquet.*'day' \(DATE\) cannot hold 'soon'"):
        imported(directory, "id")
