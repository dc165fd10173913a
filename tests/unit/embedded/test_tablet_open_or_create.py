"""Tablet.open(create=schema): the table is made once, and opened from then on."""
import os
import shutil
from pathlib import Path
from typing import Any

import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.errors import InvalidArgument, NotFound, WrongType
from kudu_storage.fs.files.layout import TABLET_META

OPTIONS: dict[str, Any] = {"durability": "os", "maintenance": "manual"}


def schema(name: str = "name", kind: Any = kudu.string, **settings: Any) -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    builder.add_column(name, kind, **settings)
    return builder.build()


def rows(tablet: Tablet) -> list[Any]:
    return list(tablet.scanner().ordered())


def insert(tablet: Tablet, *records: Any) -> None:
    with tablet.new_session() as session:
        for record in records:
            session.apply(tablet.new_insert(record))


def test_open_with_create_makes_a_missing_table_and_opens_an_existing_one(tmp_path: Path) -> None:
    for number in range(3):
        with Tablet.open(tmp_path / "new" / "t", create=schema(), **OPTIONS) as tablet:
            assert len(rows(tablet)) == number and tablet.table_name == "table"
            insert(tablet, (number, "x"))
    with Tablet.open(tmp_path / "new" / "t", create=schema(), table_name="other", **OPTIONS) as other:
        assert rows(other) == [] and other.table_name == "other"
        with Tablet.open(tmp_path / "new" / "t", create=schema(), table_name="table", **OPTIONS) as tablet:
            assert len(rows(tablet)) == 3
    with pytest.raises(InvalidArgument, match="2 tablets"):
        Tablet.open(tmp_path / "new" / "t", create=schema(), **OPTIONS)


@pytest.mark.parametrize(("wanted", "difference"), [
    (schema(kind=kudu.int32), "column 'name' is STRING NULLABLE, not INT32 NULLABLE"),
    (schema(nullable=False), "column 'name' is STRING NULLABLE, not STRING NOT NULL"),
    (schema(default="x"), ', not STRING NULLABLE DEFAULT "x"'),
    (schema(immutable=True), ", not STRING NULLABLE IMMUTABLE"),
    (schema("note"), "it has no column 'note'; it has a column 'name'"),
])
def test_a_different_schema_is_refused_with_the_difference(tmp_path: Path, wanted: kudu.Schema,
                                                           difference: str) -> None:
    Tablet.create(tmp_path / "t", schema(), **OPTIONS).close()
    with pytest.raises(InvalidArgument) as refused:
        Tablet.open(tmp_path / "t", create=wanted, **OPTIONS)
    assert difference in str(refused.value)
    Tablet.open(tmp_path / "t", **OPTIONS).close()


def test_storage_attributes_of_columns_may_differ(tmp_path: Path) -> None:
    Tablet.create(tmp_path / "t", schema(), **OPTIONS).close()
    Tablet.open(tmp_path / "t", create=schema(compression="lz4", encoding="plain", comment="x"), **OPTIONS).close()


def test_an_interrupted_creation_is_redone(tmp_path: Path) -> None:
    Tablet.create(tmp_path / "t", schema(), **OPTIONS).close()
    [superblock] = (tmp_path / "t" / TABLET_META).iterdir()
    superblock.unlink()
    with Tablet.open(tmp_path / "t", create=schema(), **OPTIONS) as tablet:
        assert rows(tablet) == [] and tablet.tablet_id != superblock.name


def test_a_table_whose_metadata_lie_elsewhere_is_not_hidden_by_a_new_one(tmp_path: Path) -> None:
    place = {"fs_metadata_dir": tmp_path / "meta", "fs_data_dirs": [tmp_path / "data"]}
    with Tablet.open(tmp_path / "t", create=schema(), **place, **OPTIONS) as tablet:
        insert(tablet, (1, "x"))
    with pytest.raises(InvalidArgument, match="fs_metadata_dir"):
        Tablet.open(tmp_path / "t", create=schema(), **OPTIONS)
    with Tablet.open(tmp_path / "t", create=schema(), **place, **OPTIONS) as tablet:
        assert rows(tablet) == [(1, "x")]


@pytest.mark.parametrize("wrong", [True, "id int64", {"id": "int64"}, kudu.schema_builder()])
def test_only_a_schema_can_define_a_new_table(tmp_path: Path, wrong: Any) -> None:
    with pytest.raises(WrongType, match="schema"):
        Tablet.open(tmp_path / "t", create=wrong)
    with pytest.raises(NotFound, match="create"):
        Tablet.open(tmp_path / "t")
    assert not os.path.exists(tmp_path / "t")


def test_a_directory_with_unrelated_files_is_not_touched(tmp_path: Path) -> None:
    (tmp_path / "notes.txt").write_text("mine")
    with pytest.raises(InvalidArgument):
        Tablet.open(tmp_path, create=schema(), **OPTIONS)
    assert os.listdir(tmp_path) == ["notes.txt"]
    shutil.rmtree(tmp_path)
