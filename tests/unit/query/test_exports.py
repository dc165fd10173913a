"""What `COPY ... TO` and `EXPORT DATABASE` create is closed to other users, as other exports are."""
import os
from pathlib import Path

import pytest

from kudu_storage import Tablet, schema_of
from kudu_storage.embedded.scan_source import TabletCatalog
from kudu_storage.table.sql.connection import Database, SqlConnection

duckdb = pytest.importorskip("duckdb")
pytestmark = [pytest.mark.frames, pytest.mark.real_kernel]


@pytest.fixture(scope="module")
def connection(tmp_path_factory):
    with Tablet.create(tmp_path_factory.mktemp("t"), schema_of({"id": "int64 key", "s": "string"}), table_name="t",
                       durability="os") as tablet, SqlConnection(Database(), TabletCatalog(tablet), None) as made:
        tablet.insert((1, "secret"))
        yield made


@pytest.fixture
def sql(connection, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    earlier = os.umask(0o022)
    yield connection
    assert os.umask(earlier) == 0o022


def modes():
    return {path.name: path.stat().st_mode & 0o777 for path in Path().iterdir()}


@pytest.mark.parametrize(("statement", "values", "expected"), [
    ("copy t to 'x.csv'", [], {"x.csv": 0o640}), ("copy t (id) to x.csv.gz; select 1", [], {"x.csv.gz": 0o640}),
    ("copy (from t where id = ?) to ? (format parquet)", [1, "x"], {"x": 0o640}),
    ("copy t to ('x' || $end)", {"end": ".json"}, {"x.json": 0o640}),
    ("explain analyze copy t to 'x.csv'", [], {"x.csv": 0o640}), ("explain copy t to 'x.csv'", [], {}),
    ("copy t to 'x.csv' (return_files)", [], {"x.csv": 0o640}), ("copy t to 'x' (partition_by id)", [], {"x": 0o750}),
    ("copy t to 'x' (per_thread_output)", [], {"x": 0o750}), ("copy t to '/dev/null'", [], {}),
    ("copy (from t limit 0) to 'x.csv' (write_empty_file false)", [], {}),
    ("attach if not exists ':memory:' as other; export database other to 'x'", [], {"x": 0o750})])
@pytest.mark.parametrize("is_lazy", [False, True])
def test_new_outputs_are_closed_to_other_users(sql, statement, values, expected, is_lazy):
    sql.sql(statement, params=values) if is_lazy else sql.execute(statement, values)
    assert modes() == expected


def test_each_set_of_parameters_gets_its_own_file(sql):
    sql.executemany("copy t to ?", [["a.csv"], ["b.csv"]])
    assert modes() == {"a.csv": 0o640, "b.csv": 0o640}


@pytest.mark.parametrize("options", ["header", "return_files"])
@pytest.mark.parametrize("mode", [0o600, 0o644])
def test_a_replaced_file_keeps_its_mode(sql, options, mode):
    Path("x.csv").touch(mode)
    assert sql.execute(f"copy t to 'x.csv' ({options})").fetchall() in ([(1,)], [(1, ["x.csv"])])
    assert (modes(), Path("x.csv").read_text()) == ({"x.csv": mode}, "id,s\n1,secret\n")


def test_an_existing_directory_keeps_its_mode_and_its_new_entries_are_closed(sql):
    Path("notes").touch()
    sql.execute("copy t to '.' (partition_by id, append)")
    assert modes() == {"notes": 0o644, "id=1": 0o750}


def test_a_failure_leaves_nothing_and_names_the_users_path(sql):
    for rest in "'x.csv'", "'x' (partition_by id)":
        with pytest.raises(duckdb.BinderException):
            sql.execute(f"copy (select id, other from t) to {rest}")
    with pytest.raises(duckdb.IOException, match=r'"missing/x\.csv"'):
        sql.execute("copy t to 'missing/x.csv'")
    assert modes() == {}


def test_a_query_does_not_read_the_file_that_it_is_writing(sql):
    sql.execute("copy t to 'a.parquet'; copy (from '*.parquet') to 'all.parquet'")
    assert sql.sql("from 'all.parquet'").fetchall() == [(1, "secret")]
