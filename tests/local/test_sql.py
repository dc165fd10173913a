"""SQL on a cluster's tables, and what the query engines ask of the servers."""
import datetime
import gc
import os
import pickle
import subprocess
import sys
import threading
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support import duckdb_releases

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.client.cluster.tablet_scan import TabletScan
from kudu_storage.client.scan_source import TableSource
from kudu_storage.errors import InvalidArgument, MissingExtra, ReadOnly, Unsupported
from kudu_storage.table.sql import connection, duckdb_protocol

pytestmark = pytest.mark.simulated_servers
pyarrow = pytest.importorskip("pyarrow")
field = pytest.importorskip("pyarrow.compute").field
duckdb = duckdb_releases.duckdb
ROW_COUNT = 1000


@pytest.fixture(scope="module")
def client() -> Iterator[kudu.Client]:
    with LocalCluster(1) as cluster, cluster.connect() as made:
        create_table(made, "items", {"id": "int64 key", "name": "string", "load": "double"}, buckets=3).insert_arrow(
            pyarrow.table({"id": range(ROW_COUNT), "name": [f"n{i}" for i in range(ROW_COUNT)],
                           "load": [i / 4 for i in range(ROW_COUNT)]}))
        yield made


@pytest.fixture(autouse=True)
def only_items_remain(client: kudu.Client) -> Iterator[None]:
    yield
    for name in set(client.list_tables()) - {"items"}:
        client.delete_table(name)


class Traffic:
    """What the servers were asked for, and what they sent."""

    def __init__(self) -> None:
        self.tablets: set[str] = set()
        self.columns: set[str] = set()
        self.row_count = 0

    def take(self) -> tuple[int, set[str], int]:
        found = len(self.tablets), self.columns, self.row_count
        self.__init__()
        return found


@pytest.fixture
def traffic(monkeypatch: pytest.MonkeyPatch) -> Traffic:
    seen, taken = Traffic(), TabletScan._taken

    def counted(scan: TabletScan, response: Any) -> Any:
        block = taken(scan, response)
        if scan.spec.limit != 0:        # which only confirms a leader before the snapshot is chosen
            seen.tablets.add(scan.tablet.id)
            seen.columns.update(block.schema.names)
        seen.row_count += len(block)
        return block

    monkeypatch.setattr(TabletScan, "_taken", counted)
    return seen


def numbers(client: kudu.Client, name: str, *ids: int) -> kudu.Table:
    table = client.table(name) if client.table_exists(name) else create_table(client, name, {"id": "int64 key"})
    table.upsert_arrow(pyarrow.table({"id": pyarrow.array(ids, "int64")}))
    return table


# -- push-down ---------------------------------------------------------------------------------------------------------
@pytest.mark.frames
def test_sql_asks_only_for_the_tablets_columns_and_rows_that_it_needs(client: kudu.Client, duckdb: Any,
                                                                      traffic: Traffic) -> None:
    items = client.table("items")
    # A DuckDB whose protocol is unknown pushes down only into a dataset, which also reads the columns of the filter.
    is_own = duckdb_protocol.scan_base()
    given, keys, names = (items, set(), set()) if is_own else (items.to_dataset(), {"id"}, {"name"})
    for run in (client.sql, duckdb.connect().register("items", given).sql):
        assert run("select name from items where id = 7").fetchall() == [("n7",)]
        assert traffic.take() == (1, {"name", *keys}, 1)
        assert run("select sum(id) from items where name = 'n1' or name = 'n20'").fetchall() == [(21,)]
        assert traffic.take() == (3, {"id", *names}, 2)
        assert run("select sum(id) from items where load between 1 and 2").fetchall() == [(30,)]
        assert traffic.take() == (3, {"id", "load"}, 5 if given is items else ROW_COUNT)      # because of NaN
    assert duckdb.sql("select name from given where id = 7").fetchall() == [("n7",)]
    assert traffic.take() == (1, {"name", *keys}, 1)
    assert client.sql("select count(*) from items where id >= 10").fetchall() == [(ROW_COUNT - 10,)]
    assert traffic.take() == (3, keys, ROW_COUNT - 10)
    assert type(items) is kudu.Table
    assert "stream" not in dir(items)


@pytest.mark.frames
@pytest.mark.parametrize("knows_rankings", [True, False])
def test_each_tablet_sends_only_its_first_rows_or_all_if_its_server_ignores_rankings(
        client: kudu.Client, traffic: Traffic, monkeypatch: pytest.MonkeyPatch, knows_rankings: bool) -> None:
    pytest.importorskip("duckdb")
    if not knows_rankings:
        monkeypatch.setattr(TableSource, "scan_ranked", lambda source, columns, predicates, rankings, at: source._scan(
            columns, predicates, None, rankings if rankings[0].order == (("id", False),) else (), at))
    for query, expected, row_count in (
            ("select id from items order by id desc limit 2", [(999,), (998,)], 6),
            ("select name from items order by load desc limit 1", [("n999",)], 3),
            ("select min(load), max(name) from items", [(0, "n999")], 6)):
        assert client.sql(query).fetchall() == expected
        assert traffic.take()[2] == (row_count if knows_rankings else ROW_COUNT)
    for query, expected, row_count in (
            ("select id from items where id > 5 order by id limit 2", [(6,), (7,)], 6),
            ("select count(*) from (from items limit 4)", [(4,)], 4),
            ("select count(*) from items where name like 'n99%'", [(11,)], 11)):
        assert client.sql(query).fetchall() == expected
        assert traffic.take()[2] == row_count
    assert client.sql("select count(*), min(load), max(load) from items").fetchall() == [(ROW_COUNT, 0, 249.75)]


@pytest.mark.frames
@pytest.mark.parametrize(("query", "tablet_count", "probe_count"), [
    ("select sum(id) from items", 3, 1), ("select max(name) from items where id > 5", 3, 1),
    ("select max(name) from items", 3, 0), ("from items order by id limit 1", 3, 0),
    ("from items limit 999", 3, 0), ("from items where id = 1", 1, 0)])
def test_all_tablets_are_read_at_the_snapshot_of_the_first_scan_which_is_a_probe_only_for_long_ones(
        client: kudu.Client, monkeypatch: pytest.MonkeyPatch, query: str, tablet_count: int, probe_count: int) -> None:
    pytest.importorskip("duckdb")
    scans, start = [], TabletScan.start
    monkeypatch.setattr(TabletScan, "start", lambda scan: (scans.append(scan), start(scan)))
    client.sql(query).fetchall()
    assert (len(scans), len({scan.snapshot for scan in scans})) == (tablet_count + probe_count, 1)


@pytest.mark.frames
def test_a_lazy_frame_pushes_down_lists_ranges_and_prefixes(client: kudu.Client, traffic: Traffic) -> None:
    column = pytest.importorskip("polars").col
    for condition, count in ((column("id").is_in([5, 777]), 2), (column("id").is_between(3, 6), 4),
                             (column("name").str.starts_with("n99"), 11), (~(column("id") >= 3), 3)):
        assert len(client.table("items").scan_polars().filter(condition).collect()) == count
        assert traffic.take()[2] == count


def test_a_dataset_pushes_down_columns_filters_limits_and_counts(client: kudu.Client, traffic: Traffic) -> None:
    dataset = client.table("items").to_dataset()
    assert dataset.to_table({"twice": field("load") * 2}, field("id") == 6).to_pydict() == {"twice": [3.0]}
    assert traffic.take() == (1, {"id", "load"}, 1)
    assert dataset.filter(field("id").isin([1, 2, 3])).count_rows(field("load") > 0.25) == 2
    assert traffic.take()[2] == 2
    assert dataset.count_rows() == ROW_COUNT
    assert traffic.take() == (3, set(), ROW_COUNT)
    assert len(dataset.head(4, ["name"])) == 4
    assert traffic.take() == (1, {"name"}, 4)
    assert dataset.count_rows(field(0) < 3) == 3        # a field by position cannot be read, and is applied afterwards


def test_a_dataset_can_be_joined_and_is_never_mistaken_for_an_empty_one(client: kudu.Client) -> None:
    dataset = client.table("items").to_dataset()
    few = dataset.filter(field("id") < 2)
    assert dataset.join(few, "id", join_type="left semi").sort_by("id").to_table()["name"].to_pylist() == ["n0", "n1"]
    with pytest.raises(OSError, match="not a file"):
        pyarrow.dataset.Scanner.from_dataset(dataset).to_table()


def test_the_fragments_of_a_dataset_keep_one_snapshot_when_they_are_pickled(client: kudu.Client) -> None:
    table = create_table(client, "parts", {"id": "int64 key"}, buckets=2)
    numbers(client, "parts", *range(10))
    pickled = [pickle.dumps(fragment) for fragment in table.to_dataset().get_fragments()]
    numbers(client, "parts", *range(20))
    counts = [pickle.loads(fragment).count_rows() for fragment in pickled]
    assert (len(counts), sum(counts)) == (2, 10)
    assert len(list(table.to_dataset().get_fragments(field("id") == 1))) == 1


@pytest.mark.frames
def test_a_row_count_that_is_far_too_low_changes_no_result(client: kudu.Client, duckdb: Any,
                                                           monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TableSource, "estimate_rows", lambda _: 1)
    assert client.sql("select count(*), count(distinct a.name) from items a join items b using (id)").fetchall() == [
        (ROW_COUNT, ROW_COUNT)]
    assert client.sql("select distinct id from items order by id desc limit 2").fetchall() == [(999,), (998,)]


@pytest.mark.real_time
@pytest.mark.frames
@pytest.mark.parametrize("page", ["README.md", "docs/sql.md", "docs/sql_writes.md", "docs/conditional_writes.md",
                                  "docs/deleting.md"])
def test_the_guide_runs_and_prints_what_it_says(client: kudu.Client, duckdb: Any, tmp_path: Path, page: str) -> None:
    runner = Path(__file__).resolve().parents[1] / "unit/docs/test_docs_samples.py"
    done = subprocess.run([sys.executable, runner, page], cwd=tmp_path, capture_output=True, text=True,
                          check=False, env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path)),
                                            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
                                            "KUDU_MASTER": client.master_addrs[0]})
    assert done.returncode == 0, done.stdout + done.stderr


# -- snapshots and the catalog -----------------------------------------------------------------------------------------
@pytest.mark.frames
def test_all_tables_of_a_query_are_read_at_one_snapshot(client: kudu.Client, duckdb: Any,
                                                        monkeypatch: pytest.MonkeyPatch) -> None:
    tables, scan = [numbers(client, name, 0) for name in ("debits", "credits")], TableSource.scan
    one_at_a_time = threading.Lock()

    def scan_and_write(*arguments: Any) -> Iterator[Any]:
        with one_at_a_time:     # so that the first scan has written before the other begins
            blocks = list(scan(*arguments))
            for table in tables:
                numbers(client, table.name, table.count())
        yield from blocks

    monkeypatch.setattr(TableSource, "scan", scan_and_write)
    with client.duckdb() as sql:
        query = "select (select count(*) from debits), (select count(*) from credits)"
        first, second = sql.execute(query).fetchone(), sql.execute(query).fetchone()
    assert first[0] == first[1] < second[0] == second[1]


@pytest.mark.frames
def test_a_relation_sees_new_rows_in_each_run_unless_it_has_a_time(client: kudu.Client, duckdb: Any) -> None:
    numbers(client, "history", 1)
    then = client.latest_observed_timestamp()
    latest, earlier = client.sql("select sum(id) from history"), client.sql("select sum(id) from history", at=then)
    assert latest.fetchall() == earlier.fetchall() == [(1,)]
    numbers(client, "history", 2)
    assert (latest.fetchall(), earlier.fetchall()) == ([(3,)], [(1,)])
    assert client.duckdb(at=then).cursor().execute("from history where id < ?", [9]).fetchall() == [(1,)]
    with pytest.raises(duckdb.Error, match=r"ancient history|history mark"):
        client.sql("from history", at=datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)).fetchall()
    with pytest.raises(InvalidArgument, match="time zone"):
        client.sql("from history", at=datetime.datetime(2001, 1, 1))


@pytest.mark.frames
def test_a_transaction_reads_all_tables_at_one_snapshot(client: kudu.Client, duckdb: Any) -> None:
    tables = [numbers(client, name, 1) for name in ("debits", "credits")]
    both = "select count(*) from (from debits union all from credits)"
    with client.duckdb() as sql:
        assert sql.begin().execute("from debits").fetchall() == [(1,)]
        for table in tables:
            table.insert({"id": 2})
        assert (sql.execute(both).fetchall(), sql.commit().execute(both).fetchall()) == ([(2,)], [(4,)])
    for table in tables:
        client.delete_table(table.name)


@pytest.mark.frames
def test_a_connection_follows_tables_that_are_created_altered_and_dropped(client: kudu.Client, duckdb: Any) -> None:
    with client.duckdb() as sql:
        assert ("items",) in sql.execute("show tables").fetchall()
        table = numbers(client, "later", 1)
        sql.begin()
        assert sql.execute("from later").fetchone() == (1,)
        sql.rollback()
        sql.execute("create view stored as select sum(id) from later")
        alterer = client.new_table_alterer(table)
        alterer.add_column("note", kudu.string, default="new")
        alterer.alter()
        assert sql.execute("from later").fetchall() == [(1, "new")]
        client.delete_table("later")
        with pytest.raises(duckdb.CatalogException, match="later"):
            sql.execute("from later")
        numbers(client, "later", 5)
        assert sql.execute("from stored").fetchall() == sql.cursor().execute("from stored").fetchall() == [(5,)]


@pytest.mark.frames
@pytest.mark.filterwarnings("ignore:pandas only supports SQLAlchemy")
def test_pandas_reads_through_a_connection_and_its_frames_can_be_joined(client: kudu.Client, duckdb: Any) -> None:
    pandas = pytest.importorskip("pandas")
    with client.duckdb() as sql:
        frame = pandas.read_sql("select id from items where id < ? order by id", sql, params=[2])
        assert frame["id"].tolist() == [0, 1]
        joined = sql.register("mine", frame).sql("select name from items join mine using (id) order by id")
        assert joined.fetchall() == [("n0",), ("n1",)]


@pytest.mark.frames
def test_a_table_that_is_named_by_a_value_is_found(client: kudu.Client, duckdb: Any) -> None:
    assert client.sql("select count(*) from query_table(?)", params=["items"]).fetchall() == [(ROW_COUNT,)]
    assert client.sql("from query('select count(*) from items')").fetchall() == [(ROW_COUNT,)]


@pytest.mark.frames
def test_a_temporary_table_hides_a_later_table_until_it_is_dropped(client: kudu.Client, duckdb: Any) -> None:
    with client.duckdb() as sql:
        sql.execute("create temp table hidden as select 7")
        numbers(client, "hidden", 1)
        assert sql.execute("from hidden").fetchall() == [(7,)]
        assert sql.execute("drop table temp.hidden").execute("from hidden").fetchall() == [(1,)]


def test_a_scan_sees_a_range_that_another_client_has_just_added(client: kudu.Client) -> None:
    partitioning = kudu.Partitioning().set_range_partition_columns("id")
    partitioning.add_range_partition([0], [10])
    dataset = create_table(client, "ranged", {"id": "int64 key"}, partitioning=partitioning).to_dataset()
    with kudu.connect(client.master_addrs) as other:
        numbers(other, "ranged", 1)
        assert dataset.count_rows() == 1
        alterer = other.new_table_alterer(other.table("ranged"))
        alterer.add_range_partition([10], [20])
        alterer.alter()
        numbers(other, "ranged", 11)
    assert dataset.count_rows() == 2


# -- bad input ---------------------------------------------------------------------------------------------------------
@pytest.mark.slow
@pytest.mark.frames
def test_names_stay_text_and_case_is_never_guessed(client: kudu.Client, duckdb: Any) -> None:
    odd = 'db.a "b"; drop table items --'
    for value, name in enumerate([odd, "Twin", "twin", "Alone"]):
        numbers(client, name, value)
    create_table(client, "cased", {"v": "int8 key", "V": "int8", 'a "b': "int8"}).insert_arrow(
        pyarrow.table({"v": [1], "V": [2], 'a "b': [3]}))
    with client.duckdb() as sql:
        assert sql.table(odd).fetchall() == sql.sql('from "db.a ""b""; drop table items --"').fetchall() == [(0,)]
        sql.execute("show tables").fetchall()
        for query in ("from TWIN", 'from "Twin" a, "twin" b', "from query_table('tw' || 'in')"):
            with pytest.raises(InvalidArgument, match="differ only in case"):
                sql.execute(query)
        assert sql.execute("from aLONE").fetchall() == [(3,)]
        earlier = sql.sql('from "twin"')
        assert earlier.fetchall() == [(2,)]
        assert sql.cursor().execute("from Twin").fetchall() == [(1,)]
        with pytest.raises(InvalidArgument, match="a new connection"):
            sql.sql("from Twin")        # `earlier` would then read it
        assert sql.execute("/* /* nested */ it's */ select id from twin where 'a' < 'b'").fetchall() == [(2,)]
        assert sql.sql('select "v:1", "a ""b" from cased where "V:2" = 2').fetchall() == [(1, 3)]
        with pytest.raises(duckdb.BinderException):
            sql.sql('select "V" from cased')
        with pytest.raises(duckdb.CatalogException, match='Did you mean "items"'):
            sql.sql("from itmes")
        with pytest.raises(duckdb.ParserException):
            sql.sql("selec 1")


@pytest.mark.frames
def test_a_table_that_cannot_be_opened_fails_only_its_queries_and_is_not_taken_for_a_file(
        duckdb: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Unreadable:
        def names(self) -> list[str]:
            return ["q.csv", "plain"]

        def open(self, name: str) -> Any:
            raise Unsupported(f"{name} has arrays")

    monkeypatch.chdir(tmp_path)
    Path("q.csv").write_text("a\n1\n")
    with connection.connect(Unreadable()) as sql:
        assert sql.execute("select 1 as plain").fetchall() == [(1,)]
        for query in ('from "q.csv"', "from plain"):
            with pytest.raises(Unsupported, match="has arrays"):
                sql.execute(query)


@pytest.mark.frames
def test_writes_are_refused_with_what_to_use(client: kudu.Client, duckdb: Any) -> None:
    with client.duckdb() as sql:
        for statement in ("insert into items values (1, 'a', 1)", "/* why */ UPDATE \"Items\" SET name = ''",
                          "with a as (select 1) delete from main.items", "select 1; truncate items",
                          "copy items (id) from 'a.csv'", "insert or replace into items from items"):
            with pytest.raises(ReadOnly, match="upsert_arrow"):
                sql.execute(statement)
        for statement in ("drop table if exists items", "alter table items add x int", "create table fresh (id int)",
                          "create or replace temp view items as select 1"):
            with pytest.raises(ReadOnly, match="create_table"):
                sql.sql(statement)
        sql.execute("create temp table mine as select id from items where id < 2; insert into mine from mine")
        assert sql.execute("select count(*), 'delete from items' from mine").fetchone() == (4, "delete from items")


def test_sql_without_duckdb_names_the_extra(client: kudu.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "duckdb", None)
    with pytest.raises(MissingExtra, match=r"kudu-storage\[sql\]"):
        client.duckdb()
    monkeypatch.setitem(sys.modules, "duckdb", SimpleNamespace(__version__="1.4.4"))
    with pytest.raises(MissingExtra, match=r"2\.0 or newer"):
        client.duckdb()


# -- threads and processes ---------------------------------------------------------------------------------------------
@pytest.mark.real_time
@pytest.mark.frames
def test_queries_run_in_threads_and_in_a_forked_child(client: kudu.Client, duckdb: Any) -> None:
    def name_of(key: int) -> str:
        return client.sql("select name from items where id = ?", params=[key]).fetchall()[0][0]

    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(name_of, range(8))) == [f"n{key}" for key in range(8)]
    if not (pid := os.fork()):
        try:
            name = name_of(3)
            client._database._values.clear()        # as the end of the interpreter does
            gc.collect()
            os._exit(name != "n3")
        finally:
            os._exit(2)
    assert os.waitpid(pid, 0)[1] == 0


@pytest.mark.frames
def test_a_relation_keeps_its_client_alive_and_then_lets_it_go(client: kudu.Client, duckdb: Any) -> None:
    other = kudu.connect(client.master_addrs)
    relation, watched = other.sql("select count(*) from items"), weakref.ref(other)
    del other
    gc.collect()
    assert relation.fetchall() == [(ROW_COUNT,)]
    del relation
    gc.collect()
    assert watched() is None
