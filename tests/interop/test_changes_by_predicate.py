"""delete_where() and update_where() do the same on an embedded tablet, our servers and Kudu's."""
import asyncio
import datetime
import itertools
import math
from decimal import Decimal

import pyarrow
import pytest
from support.commands import succeeds
from support.models.interleaving import before_requests
from support.real_kudu.oracle import MiniCluster, require_kudu

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table, schema_of
from kudu_storage import Tablet
from kudu_storage.client import aio
from kudu_storage.errors import InvalidArgument, KuduStorageError, ReadOnly, WrongType
from kudu_storage.table import row_changes

pytestmark = pytest.mark.simulated_servers
SCHEMA = schema_of({"host": "string key", "at": "int32 key", "state": "string", "price": "decimal(5, 1)", "day": "date",
                    "flag": "bool not null"})
ROWS = [(host, at, None if at % 3 else "new", Decimal(at), None, False) for host in "ab" for at in range(40)]
NUMBERS = itertools.count()
CLUSTERS = ["ours", pytest.param("real", marks=pytest.mark.interop)]
on_clusters = pytest.mark.parametrize("client", CLUSTERS, indirect=True)


@pytest.fixture(scope="module", params=["embedded", *CLUSTERS])
def client(request, tmp_path_factory):
    if request.param == "embedded":
        yield None
        return
    is_ours = request.param == "ours"
    with (LocalCluster(1) if is_ours else MiniCluster(require_kudu(), tmp_path_factory.mktemp("kudu"), tservers=1)
          ) as cluster, kudu.connect(cluster.master_addresses if is_ours else cluster.master_address) as connected:
        yield connected


@pytest.fixture
def create(client, tmp_path):
    tablets = []

    def create(schema):
        if client is None:
            tablets.append(Tablet.create(tmp_path / str(len(tablets)), schema, durability="os"))
            return tablets[-1]
        partitioning = kudu.Partitioning().add_hash_partitions(schema.names[0], 2)
        return create_table(client, f"table {next(NUMBERS)}", schema, replicas=1, partitioning=partitioning)

    yield create
    for tablet in tablets:
        tablet.close()


@pytest.fixture
def table(create):
    made = create(SCHEMA)
    made.insert_arrow(frame_of(ROWS[::2]))
    if isinstance(made, Tablet):
        made.flush()
    made.insert_arrow(frame_of(ROWS[1::2]))
    return made


def frame_of(rows):
    return pyarrow.table(dict(zip(SCHEMA.names, map(list, zip(*rows, strict=True)), strict=True)))


def rows_of(table):
    return sorted(table.scan().read_all_tuples())


def test_only_the_matching_rows_are_deleted(table):
    assert table.delete_where((table["at"] >= 10) & table["state"].is_null()) == 40
    assert rows_of(table) == [row for row in ROWS if row[1] < 10 or row[2]]
    assert table.delete_where([table["host"] == "c"]) == 0
    assert table.delete_where(table["host"].is_not_null()) == 40 and table.count() == 0


def test_only_the_named_columns_of_the_matching_rows_are_updated(table, monkeypatch):
    monkeypatch.setattr(row_changes, "_VALUE_BYTES_MAX", 100)
    values = {"flag": True, "day": "2024-02-29", "state": "déjà vu", "price": None}
    assert table.update_where(table["state"] == "new", values) == 28
    assert rows_of(table) == [(*row[:2], "déjà vu", None, datetime.date(2024, 2, 29), True) if row[2] else row
                              for row in ROWS]
    assert table.update_where(table["state"] == "new", values) == 0


def test_a_key_that_is_not_utf_8_is_found(create):
    table = create(schema_of({"name": "string key", "n": "int8"}))
    copied = pyarrow.schema([pyarrow.field("name", "binary", metadata={"kudu.type": "STRING"}), ("n", "int8")])
    with pytest.warns(UserWarning, match="UTF-8"):
        table.insert_arrow(pyarrow.table({"name": [b"\xff", b"a"], "n": [1, 2]}, copied))
    assert table.update_where(table["n"] == 1, {"n": 3}) == table.delete_where(table["n"] == 3) == 1
    assert rows_of(table) == [("a", 2)]


@pytest.mark.parametrize("values, error", [
    ({}, InvalidArgument), ([("state", "x")], WrongType), ({"other": 1}, InvalidArgument), ({2: "x"}, InvalidArgument),
    ({"at": 1}, InvalidArgument), ({"flag": None}, InvalidArgument), ({"price": "dear"}, InvalidArgument),
    ({"price": Decimal("0.25")}, InvalidArgument), ({"state": "x" * 70_000}, KuduStorageError)], ids=range(9))
def test_invalid_values_change_nothing(table, values, error):
    with pytest.raises(error):
        table.update_where(table["at"] < 2, values)
    assert rows_of(table) == ROWS


@pytest.mark.parametrize("where", [None, [], [[]], True, "at < 2"], ids=repr)
def test_a_missing_predicate_does_not_mean_all_rows(table, where):
    with pytest.raises(InvalidArgument):
        table.delete_where(where)
    assert rows_of(table) == ROWS


def test_an_immutable_column_is_refused_and_not_ignored(create):
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int32, nullable=False, primary_key=True)
    builder.add_column("owner", kudu.string).mutable(False)
    table = create(builder.build())
    with pytest.raises(InvalidArgument, match="immutable"):
        table.update_where(table["id"] > 0, {"owner": "x"})


@on_clusters
def test_rows_with_a_non_unique_key_are_distinguished(create):
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int32, nullable=False).non_unique_primary_key()
    builder.add_column("n", kudu.int32)
    table = create(builder.build())
    table.insert_arrow(pyarrow.table({"id": [1, 1, 1], "n": [1, 2, 3]}))
    assert table.delete_where(table["n"] == 1) == table.update_where(table["n"] == 2, {"n": 5}) == 1
    assert sorted(table.scan(columns=["id", "n"]).read_all_tuples()) == [(1, 3), (1, 5)]


def test_a_row_that_is_deleted_after_the_scan_stays_deleted(table, monkeypatch):
    before_requests(monkeypatch, lambda: table.delete(("a", 0)))
    assert table.update_where(table["at"] == 0, {"state": "old"}) == 1
    assert table.scan(table["at"] == 0, ["host", "state"]).read_all_tuples() == [("b", "old")]


def test_only_kudu_writes_a_row_that_no_longer_matches(table, monkeypatch, request):
    before_requests(monkeypatch, lambda: table.update({"host": "a", "at": 0, "state": "taken"}))
    is_kudu = request.node.callspec.params["client"] == "real"
    assert table.update_where(table["state"] == "new", {"state": "mine"}) == 27 + is_kudu
    assert table.get(("a", 0))["state"] == ("mine" if is_kudu else "taken")


LEVELS = [math.nan, 5.0, 9.0, None, math.nan]


def with_levels(create, kind):
    table = create(schema_of({"id": "int32 key", "level": kind, "seen": "bool"}))
    table.insert_arrow(pyarrow.table({"id": range(len(LEVELS)), "level": LEVELS}))
    return table


def ids_of(table, where=None):
    return sorted(key for key, in table.scan(where, ["id"]).read_all_tuples())


@pytest.mark.parametrize("kind", ["float", "double"])
def test_nan_matches_no_comparison(create, kind):
    table = with_levels(create, kind)
    level = table["level"]
    for where, keys in ((level == 5.0, [1]), (level >= 5.0, [1, 2]), (level > 5.0, [2]), (level.is_in([5.0, 7.0]), [1]),
                        (level <= math.inf, [1, 2]), (level >= -math.inf, [1, 2]), (level == math.nan, []),
                        ((level > 0.0) & (level < 7.0), [1]), (level.is_not_null(), [0, 1, 2, 4])):
        assert table.update_where(where, {"seen": True}) == len(keys)
        assert ids_of(table, table["seen"] == True) == keys     # noqa: E712
        table.update_where(table["id"] >= 0, {"seen": None})
    assert table.delete_where(level == 5.0) == table.delete_where(level <= math.inf) == 1
    assert ids_of(table) == [0, 3, 4]


@pytest.mark.slow
@on_clusters
def test_nan_is_left_alone_by_asyncio_sql_and_the_commands_that_write(create, client):
    table, masters = with_levels(create, "double"), ",".join(client.master_addrs)

    async def change():
        async with aio.connect(masters) as other:
            opened = await other.table(table.name)
            return (await opened.update_where(opened["level"] <= math.inf, {"seen": True}),
                    await opened.delete_where(opened["level"] == 5.0))

    assert asyncio.run(change()) == (2, 1)
    nine = '--predicates=["AND", ["=", "level", 9]]'
    assert succeeds("table", "export", masters, table.name, nine, "--columns=id").split() == ["id", "2"]
    succeeds("table", "copy", masters, table.name, masters, nine, f"--dst_table=copy of {table.name}")
    assert ids_of(client.table(f"copy of {table.name}")) == [2]
    assert client.sql(f'SELECT id FROM "{table.name}" WHERE level = 9 LIMIT 1').fetchall() == [(2,)]
    succeeds("sql", masters, "--writable", f'DELETE FROM "{table.name}" WHERE level = 9')
    assert ids_of(table) == [0, 3, 4]


def test_a_read_only_tablet_refuses_them(tmp_path):
    Tablet.create(tmp_path, SCHEMA).close()
    with Tablet.open(tmp_path, read_only=True) as view, pytest.raises(ReadOnly):
        view.delete_where(view["at"] > 0)


@on_clusters
def test_the_asyncio_client_does_the_same(table, client):
    async def change():
        async with aio.connect(client.master_addrs) as other:
            opened = await other.table(table.name)
            return (await opened.delete_where(opened["at"] > 0),
                    await opened.update_where(opened["host"] == "b", {"state": "last"}))

    assert asyncio.run(change()) == (78, 1)
    assert [row[:3] for row in rows_of(table)] == [("a", 0, "new"), ("b", 0, "last")]
