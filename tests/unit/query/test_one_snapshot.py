"""A query that reads a table twice gets the same rows in the same order, and the next query gets the new rows."""
import threading

import pyarrow
import pytest
from support import duckdb_releases

from kudu_storage import Tablet
from kudu_storage.client import schema_builder_from
from kudu_storage.directories import Directories
from kudu_storage.embedded.scan_source import TabletSource
from kudu_storage.table.sql.connection import connect
from kudu_storage.table.sql.source import ReadPoint

duckdb = duckdb_releases.duckdb
pytestmark = pytest.mark.frames
KEYS = range(8)


def rows(keys, batch=0):
    return pyarrow.table({"id": keys, "batch": [batch] * len(keys)})


@pytest.fixture
def tablet(tmp_path):
    """Its keys are in two stores, so that an unordered scan does not return them in key order."""
    with Tablet.open(tmp_path, create=schema_builder_from(rows(KEYS), "id").build(), table_name="t") as made:
        made.insert_arrow(rows(KEYS[::2]))
        made.flush()
        made.insert_arrow(rows(KEYS[1::2]))
        yield made


@pytest.fixture
def scans(tablet, monkeypatch):
    """Each scan is followed by an update of all rows. The list has whether each scan was ordered."""
    scan, seen, one_at_a_time = TabletSource.scan, [], threading.Lock()

    def scan_and_write(source, columns, predicates, limit, at):
        with one_at_a_time:
            blocks = list(scan(source, columns, predicates, limit, at))
            seen.append(source.table_id in at.ordered)
            tablet.upsert_arrow(rows(KEYS, len(seen)))
        yield from blocks

    monkeypatch.setattr(TabletSource, "scan", scan_and_write)
    return seen


@pytest.fixture
def sql(duckdb, tablet):
    class OneTable:
        def names(self):
            return ["t"]

        def open(self, _):
            return tablet._scan_source()

    with connect(OneTable()) as connection:
        connection.execute("set threads = 1")
        yield connection


def test_pivot_finds_its_columns_and_its_rows_in_one_snapshot(sql, scans):
    pivot = "pivot (select batch from {}) on batch using count(*)"
    for run in (lambda: sql.execute(pivot.format("t")), lambda: sql.sql(pivot.format("t")),
                lambda: sql.table("t").filter("id >= 0").query("v", pivot.format("v"))):
        name, result = str(len(scans)), run()
        assert (result.description[0][0], result.fetchall()) == (name, [(8,)])


def test_each_run_reads_a_new_snapshot(sql, scans):
    query = "select distinct a.batch, b.batch from t a, t b"
    relation = sql.sql(query)
    sql.execute(f"prepare both_sides as {query}")
    for run in 2 * [relation.fetchall, lambda: list(relation.iter_rows()),
                    lambda: sql.execute("execute both_sides").fetchall()]:
        batch = len(scans)
        assert run() == [(batch, batch)]


@pytest.mark.parametrize("end", ["commit", "end", "rollback", "abort", None])
def test_the_queries_of_a_transaction_read_one_snapshot(sql, scans, end):
    query = "select distinct batch from t"
    relation = sql.sql(query)
    for begin in ("begin", f"{query}; start transaction"):
        assert sql.execute(f"{begin}; {query}").fetchall() == (first := [(len(scans) - 1,)])
        assert relation.fetchall() == sql.execute(f"{query} where id = 1 limit 1").fetchall() == first
        sql.execute(end) if end else sql.commit()
        assert relation.fetchall() == [(len(scans) - 1,)] != first


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_transaction_that_has_failed_ends(duckdb, sql, scans, end):
    sql.execute("begin; create temp table first as from t")
    with pytest.raises(duckdb.Error, match="stop"):
        sql.execute("select error('stop')")
    assert sql.execute(f"{end}; select distinct batch from t").fetchall() == [(1,)]


def test_a_transaction_reads_the_directories_of_running_tablets_at_one_time(duckdb, tablet, tmp_path_factory):
    with Tablet.create(tmp_path_factory.mktemp("u"), tablet.schema, table_name="u") as other, \
            Directories(tablet.path, other.path) as directories, directories.duckdb() as sql:
        other.insert_arrow(rows(KEYS))
        assert sql.begin().execute("select max(batch) from t").fetchall() == [(0,)]
        for one in (tablet, other):
            one.upsert_arrow(rows(KEYS, 1))
        both = "select max(t.batch), max(u.batch) from t, u"
        assert (sql.execute(both).fetchall(), sql.commit().execute(both).fetchall()) == ([(0, 0)], [(1, 1)])


@pytest.mark.slow
def test_a_result_that_is_being_fetched_keeps_its_snapshot_while_a_relation_is_made(sql, scans):
    sql.execute("select batch from t, range(200000) union all select batch from t")
    assert (sql.fetchone(), len(scans)) == ((0,), 1)
    sql.sql("from t").filter("id > 0")
    assert set(sql.fetchall()) == {(0,)}


def test_rows_are_read_in_key_order_only_for_a_query_that_matches_them_by_position(sql, scans):
    sql.execute("from t a join t b using (id)").fetchall()
    assert sql.execute("select a.id, b.id from t a positional join t b").fetchall() == [(key, key) for key in KEYS]
    assert scans == [False, False, True, True]


@pytest.mark.parametrize("duckdb", ["installed"], indirect=True)
def test_a_self_join_in_the_users_own_connection_reads_one_snapshot(duckdb, tablet, scans):
    with duckdb.connect().register("t", tablet) as own:
        for batch in (0, 2):
            assert own.sql("select distinct a.batch, b.batch from t a, t b").fetchall() == [(batch, batch)]


def test_all_uses_of_a_table_in_a_polars_query_have_the_same_rows_in_the_same_order(tablet, scans):
    polars = pytest.importorskip("polars")
    frame = tablet.scan_polars()
    both = polars.concat([frame, tablet.scan_polars().select(other="batch")], how="horizontal")
    for plan in (lambda: None, both.collect_schema, both.explain, frame.collect_schema):
        plan()
        batch = len(scans)
        assert both.collect().rows() == [(key, batch, batch) for key in KEYS]
    assert polars.concat(both.collect_batches()).rows() == [(key, 8, 8) for key in KEYS]
    assert scans == [True] * 10
    frame.explain()
    frame.collect_schema()
    assert set(frame.collect()["batch"]) == {10}
    assert scans[10:] == [False]


def test_a_join_of_datasets_reads_one_snapshot(tablet, scans):
    joined = tablet.to_dataset().join(tablet.to_dataset(), ["id", "batch"], join_type="inner")
    assert (joined.count_rows(), len(scans)) == (8, 2)


def test_directories_return_a_table_in_key_order_if_asked_to(tablet, tmp_path):
    with Directories(tmp_path) as directories:
        source = directories.open("t")
        blocks = source.scan(["id"], (), None, ReadPoint(None, [source.table_id]))
        assert [key for block in blocks for key, in block.to_tuples()] == list(KEYS)
