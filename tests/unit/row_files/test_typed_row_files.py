"""Parquet and Arrow files as files of rows: the table's names, its types, and errors that name the file."""
from pathlib import Path
from typing import Any

import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument, RowFileError
from kudu_storage.row_files import ReadOptions, open_rows
from kudu_storage.schema.schema import Schema
from kudu_storage.table.row_files.trial import try_rows

pa = pytest.importorskip("pyarrow")
pytest.importorskip("pyarrow.parquet")

VALUES = {"Name ": ["Ada", None], "ID": [1, 2], "born": [1815, 1990]}


def table() -> Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int32).nullable(False).primary_key()
    builder.add_column("name", kudu.string)
    builder.add_column("born", kudu.int16)
    builder.add_column("note", kudu.string)
    return builder.build()


TABLE = table()


@pytest.fixture(params=["rows.parquet", "rows.arrow", "rows.arrows", "rows"])
def path(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    return save(tmp_path / request.param, VALUES)


def save(path: Path, values: dict[str, list[Any]]) -> Path:
    found = pa.table(values)
    if path.suffix in (".parquet", ""):
        pa.parquet.write_table(found, path, row_group_size=1)
        return path
    with pa.OSFile(str(path), "wb") as out:
        writer = pa.ipc.new_stream(out, found.schema) if path.suffix == ".arrows" else pa.ipc.new_file(out,
                                                                                                       found.schema)
        with writer:
            writer.write_table(found)
    return path


def test_rows_go_into_a_tablet_as_often_as_wanted(path: Path, tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", TABLE, maintenance="manual") as tablet, open_rows(path, tablet.schema) as rows:
        assert rows.schema.names == ["id", "name", "born"] and rows.form.absent == ("note",)
        assert [(column.title, column.spelling) for column in rows.form.columns] == [("ID", "int64"),
                                                                                     ("Name ", "string"),
                                                                                     ("born", "int64")]
        assert tablet.upsert_arrow(rows) == 2 == tablet.upsert_arrow(rows)
        assert rows.progress.rows == 2 and rows.progress.read_bytes in (0, path.stat().st_size)
        assert tablet.scanner().ordered().read_all_tuples() == [(1, "Ada", 1815, None), (2, None, 1990, None)]


def test_a_value_that_does_not_fit_is_named_with_its_file(tmp_path: Path) -> None:
    path = save(tmp_path / "rows.parquet", {"id": [1, 2], "born": [1, 70_000]})
    with open_rows(path, TABLE) as rows:
        trial = try_rows(rows, TABLE)
    assert trial.rows == 1 and not trial.is_whole and [type(error) for error in trial.errors] == [InvalidArgument]
    assert str(trial.errors[0]) == f"{path}: column 'born' (INT16) row 1: the value 70000 is out of range"


@pytest.mark.parametrize(("values", "words"), [
    ({"name": ["a"]}, "the file has no column 'id', and each row needs its key"),
    ({"id": [1], "ID": [2]}, "column 'id' appears twice, as 'id' and as 'ID'"),
    ({"id": [1], "nmae": ["a"]}, "the table has no column 'nmae', but 'name'")])
def test_names_that_do_not_fit_are_refused(values: dict[str, list[Any]], words: str, tmp_path: Path) -> None:
    path = save(tmp_path / "rows.parquet", values)
    with pytest.raises(RowFileError, match=words) as raised:
        open_rows(path, TABLE)
    assert raised.value.path == str(path)


def test_columns_are_left_out_or_named(tmp_path: Path) -> None:
    path = save(tmp_path / "rows.parquet", {"nr": [1], "x": [2], "__index_level_0__": [0]})
    with open_rows(path, TABLE, options=ReadOptions(columns={"nr": "id", "x": None})) as rows:
        assert pa.RecordBatchReader.from_stream(rows).read_all().to_pydict() == {"id": [1]}
        assert rows.form.left_out == ("x", "__index_level_0__")


@pytest.mark.slow
def test_a_corrupt_file_is_reported(tmp_path: Path) -> None:
    path = save(tmp_path / "rows.parquet", {"id": list(range(9999))})
    data = bytearray(path.read_bytes())
    path.write_bytes(data[:-9])
    with pytest.raises(RowFileError, match="a Parquet file that cannot be read"):
        open_rows(path, TABLE)
    data[20:400] = bytes(380)
    path.write_bytes(data)
    with open_rows(path, TABLE) as rows:
        trial = try_rows(rows, TABLE)
        assert "a Parquet file that cannot be read" in str(trial.errors[0]) and rows.error is trial.errors[0]
