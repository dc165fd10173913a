"""With push-down, each engine gets the same result as on the same rows in memory: from a tablet, and from servers."""
import random
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from support import duckdb_releases
from support.effort import tries
from support.real_kudu.oracle import MiniCluster, require_kudu
from support.tablet.generated_filters import COLUMNS, TYPES, Filter, as_expression, as_sql, random_filter, rows
from support.tablet.generated_queries import compare_queries, prepare

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table, schema_of
from kudu_storage import Tablet
from kudu_storage.errors import KuduNotSupported
from kudu_storage.table.sql import planner
from kudu_storage.table.sql.connection import connect

pytestmark = pytest.mark.simulated_servers
pyarrow = pytest.importorskip("pyarrow")
duckdb = duckdb_releases.duckdb

Reader = Callable[[Filter, list[str]], Any]
FILTER_COUNT = 80 * tries(1)
EDGES = [Filter(kind, column, values) for column in ("single", "real") for kind, values in (
    ("=", [1.0]), ("=", [0.0]), ("in", [-0.0, 0.5]), ("between", [1.0, 1.0]), (">=", [0.5]), ("<=", [-0.0]))]


@pytest.fixture(scope="module", params=["embedded", "ours", pytest.param("real", marks=pytest.mark.interop)])
def table(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    directory = tmp_path_factory.mktemp(request.param)
    if request.param == "embedded":
        with Tablet.open(directory / "t", create=schema_of(TYPES)) as tablet:
            tablet.insert_arrow(frame_for(tablet).slice(0, 100))
            tablet.flush()
            tablet.insert_arrow(frame_for(tablet).slice(100))
            yield tablet
        return
    with LocalCluster(1) if request.param == "ours" else MiniCluster(require_kudu(), directory, tservers=1) as cluster:
        masters = cluster.master_addresses if request.param == "ours" else cluster.master_address
        with kudu.connect(masters) as client:
            partitioning = kudu.Partitioning().add_hash_partitions("tag", 2).set_range_partition_columns("id")
            partitioning.add_range_partition_split([100])
            made = create_table(client, "t", TYPES, replicas=1, partitioning=partitioning)
            made.insert_arrow(frame_for(made))
            yield made


def frame_for(table: Any) -> Any:
    return pyarrow.Table.from_pylist(rows(), pyarrow.schema(table))


def compare(seed: int, in_memory: Reader, *pushed: Reader) -> None:
    """Results are compared as text, in which NaN equals NaN and -0.0 differs from 0.0."""
    chance, selective_count = random.Random(seed), 0
    for one in [*EDGES, *(random_filter(chance) for _ in range(FILTER_COUNT))]:
        columns = ["id", *chance.sample(list(COLUMNS)[1:], chance.randrange(3))]
        try:
            expected = sorted(map(repr, in_memory(one, columns)))
        except Exception:       # the engine itself refuses to compare these types
            continue
        for read in pushed:
            assert sorted(map(repr, read(one, columns))) == expected, as_sql(one)
        selective_count += 0 < len(expected) < len(rows())
    assert selective_count > FILTER_COUNT // 3


def test_a_descending_scan_reverses_the_ordered_one_or_is_refused(table: Any, request: pytest.FixtureRequest) -> None:
    def keys(*, descending: bool) -> list[Any]:
        return list(table.scanner().set_projected_column_names(["id", "tag"]).ordered(descending=descending))

    if request.node.callspec.params["table"] == "real":
        with pytest.raises(KuduNotSupported, match="cannot scan in descending order"):
            keys(descending=True)
    else:
        assert keys(descending=True) == keys(descending=False)[::-1]


@pytest.mark.slow
def test_a_dataset_returns_what_a_table_in_memory_does(table: Any) -> None:
    import pyarrow.compute
    import pyarrow.dataset

    def reader(dataset: Any) -> Reader:
        return lambda one, columns: dataset.to_table(columns, as_expression(one, pyarrow.compute)).to_pylist()

    compare(1, reader(pyarrow.dataset.dataset(frame_for(table))), reader(table.to_dataset()))


@pytest.mark.frames
def test_a_lazy_frame_returns_what_a_frame_in_memory_does(table: Any) -> None:
    polars = pytest.importorskip("polars")

    def reader(frame: Any) -> Reader:
        return lambda one, columns: frame.filter(as_expression(one, polars)).select(columns).collect().rows()

    compare(2, reader(polars.from_arrow(frame_for(table)).lazy()), reader(table.scan_polars()))


class OneTable:
    def __init__(self, table: Any) -> None:
        self._table = table

    def names(self) -> list[str]:
        return ["t"]

    def open(self, _: str) -> Any:
        return self._table._scan_source()


@pytest.mark.slow
@pytest.mark.frames
def test_limits_extremes_prefixes_and_joins_return_what_they_do_on_a_table_of_duckdb(
        table: Any, duckdb: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(planner, "_KEY_QUERY_ROWS", 0)
    monkeypatch.setattr(planner, "_FETCHED_KEY_ROWS", 0)
    with duckdb.connect() as native, connect(OneTable(table)) as pushed:
        native.from_arrow(frame_for(table)).create("t")
        for connection in (native, pushed):
            prepare(connection)
        compare_queries(native, pushed, 4, tries(300))


@pytest.mark.frames
@pytest.mark.slow
def test_sql_returns_what_it_does_on_a_table_of_duckdb(table: Any, duckdb: Any) -> None:
    def reader(connection: Any) -> Reader:
        connection.execute("SET TimeZone = 'America/St_Johns'")
        return lambda one, columns: connection.execute(
            f"SELECT {', '.join(f'{name}::VARCHAR' for name in columns)} FROM t WHERE {as_sql(one)}").fetchall()

    with duckdb.connect() as native, duckdb.connect() as plain, connect(OneTable(table)) as named:
        native.from_arrow(frame_for(table)).create("t")
        plain.register("t", table)
        compare(3, reader(native), reader(named), reader(plain))
        for query in ("SELECT count(*) FROM t WHERE day < 'infinity' AND day > '-infinity'",
                      "SELECT count(*) FROM t WHERE day >= DATE '10000-01-01'",
                      "SELECT count(*) FROM t WHERE moment < 'infinity' AND tiny + 0.5 > 0",
                      "SELECT count(*) FROM t WHERE text COLLATE NOCASE = 'AB'",
                      "SELECT count(*), sum(a.cents) FROM t a JOIN t b ON a.real = b.real WHERE b.id < 9",
                      "SELECT id FROM t ORDER BY real DESC, id LIMIT 5", "SELECT t::VARCHAR FROM t ORDER BY id",
                      "SELECT column_name, column_type FROM (DESCRIBE t)"):
            assert named.sql(query).fetchall() == plain.sql(query).fetchall() == native.sql(query).fetchall(), query
