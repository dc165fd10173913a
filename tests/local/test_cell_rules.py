"""The rules for cells where tables differ, and the rows that Kudu or an earlier release has stored against them."""
from __future__ import annotations

import asyncio
import contextlib
import datetime
import json
import math
import operator
import os
import pickle
import subprocess
import sys
import uuid
from dataclasses import make_dataclass
from decimal import Decimal
from itertools import count
from types import SimpleNamespace
from typing import Annotated, NamedTuple

import pyarrow.compute
import pyarrow.parquet
import pytest
from support.commands import run_ours
from support.tablet.stored_cells import as_scanned
from support.time_zones import local_zone

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage import Tablet, schema_of
from kudu_storage.changes import Upserted
from kudu_storage.client import aio
from kudu_storage.errors import InvalidArgument, RowFileError, RowNotFound, WrongType
from kudu_storage.row_files import ReadOptions, open_rows
from kudu_storage.schema import row_values

pytestmark = [pytest.mark.simulated_servers, pytest.mark.filterwarnings("error:column '")]
NUMBERS = count()
ID = uuid.UUID("9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d")
NOON = datetime.datetime(2026, 3, 14, 12, tzinfo=datetime.UTC)
NAIVE = NOON.replace(tzinfo=None)
OLD_TYPES = {"name": "string key", "day": "date key", "at": "timestamp key", "note": "string", "ends": "timestamp"}
OLD_ROW = {"name": "caf\udce9", "day": 2**31 - 1, "at": -2**62, "note": "\udcff", "ends": 2**62}
OLD_KEY = {name: OLD_ROW[name] for name in ("name", "day", "at")}


@pytest.fixture(scope="module")
def client():
    with LocalCluster(1) as cluster, cluster.connect() as connected:
        yield connected


def on_cluster(client, columns):
    return create_table(client, f"t{next(NUMBERS)}", columns, replicas=1)


@pytest.fixture(params=["embedded", *(pytest.param(it, marks=pytest.mark.slow) for it in ("guest", "cluster"))])
def new_table(request, tmp_path):
    def create(columns):
        if request.param == "cluster":
            return on_cluster(request.getfixturevalue("client"), columns)
        path, is_shared = tmp_path / str(next(NUMBERS)), request.param == "guest"
        for _ in range(1 + is_shared):
            tablet = Tablet.open(path, create=schema_of(columns), durability="os", shared=is_shared, table_name="t")
            request.addfinalizer(tablet.close)
        return tablet

    return create


def with_old_row(table):
    table.insert_arrow(as_scanned(table.schema, **{name: [cell] for name, cell in OLD_ROW.items()}))
    return table


def sql(table, text, **options):
    return getattr(table, "client", table).sql(text.format(table.name), writable=True, **options)


@pytest.mark.parametrize(("kind", "given", "stored"), [
    ("string", ID, str(ID)), ("binary", ID, ID.bytes), ("varchar(1)", "é".encode(), "é"),
    ("timestamp", NOON.isoformat(), NOON)])
def test_a_value_finds_the_row_that_it_has_written(new_table, kind, given, stored):
    table = new_table({"k": f"{kind} key", "v": kind})
    table.insert((given, given))
    assert table.get(given) == (stored, stored)
    assert table.scan((table["k"] == given) & table["v"].in_list([given])).add_lower_bound([given]).count() == 1
    table.delete(given, expect={"v": given})
    assert table.count() == 0


def test_equal_json_values_are_equal_cells(new_table):
    table, document = new_table({"k": "string key", "v": "string"}), {"b": [1.5, None], "a": "é"}
    table.insert(("a", document))
    assert json.loads(table.get("a")["v"]) == document
    table.update(("a", []), expect={"v": dict(reversed(document.items()))})
    for row in (("a", {1: 2}), ("a", [(1, 2)]), ("a", [float("nan")]), ("a", [ID]), ("a", ["\udce9"]), (["a"], None)):
        with pytest.raises(InvalidArgument):
            table.upsert(row)
    with pytest.raises(InvalidArgument, match="in_list"):
        table.scan(table["v"] == ["a", "b"])
    assert table.to_dicts() == [{"k": "a", "v": "[]"}]


@pytest.mark.slow
@pytest.mark.frames
def test_frames_store_uuids_as_rows_do_and_sql_asks_which_form_is_meant(new_table):
    pandas, polars, _ = map(pytest.importorskip, ("pandas", "polars", "duckdb"))
    table, cells = new_table({"k": "string key", "v": "binary"}), {"k": [ID], "v": [ID]}
    frames = [pandas.DataFrame(cells), pandas.DataFrame(cells).astype("category"),
              pandas.DataFrame(cells).set_index("k"), polars.DataFrame(cells),
              type("Derived", (polars.DataFrame,), {})(cells)]
    for frame in frames:
        table.insert_arrow(frame)
        table.delete(str(ID), expect={"v": ID.bytes})
    assert frames[0].to_dict("list") == cells
    table.insert_arrow(polars.DataFrame({"k": [str(ID), "null"], "v": [ID, None]}))
    assert dict(table.to_rows()) == {str(ID): ID.bytes, "null": None}
    text = str(ID).encode()
    for as_binary in (False, True):
        for statement in ("UPSERT INTO {} VALUES ($1, $1)", "UPDATE {} SET v = $1"):
            with pytest.raises(WrongType, match=r"16 bytes.*36 characters.* 0 rows.*::BLOB.*::VARCHAR"):
                sql(table, statement, params=[ID], strings_as_binary=as_binary)
        sql(table, "UPSERT INTO {} VALUES ($1, $1::VARCHAR), ('text', $2), ('null', NULL::UUID)", params=[ID, str(ID)],
            strings_as_binary=as_binary)
        assert dict(table.scanner().read_all_tuples()) == {str(ID): text, "text": text, "null": None}
    sql(table, "UPDATE {} SET v = ?::BLOB", params=[ID])
    assert table.scan(table["v"] == ID).count() == 3


@pytest.mark.frames
@pytest.mark.slow
def test_a_time_after_a_date_in_a_pandas_column_is_not_truncated(new_table):
    table = new_table({"k": "timestamp key"})
    table.insert_arrow(pytest.importorskip("pandas").DataFrame({"k": [NOON.date(), NOON]}))
    assert table.contains(NOON) and table.contains(NOON.date())


@pytest.mark.frames
@pytest.mark.slow
def test_the_first_object_of_a_pandas_column_does_not_decide_about_the_others(new_table):
    pandas, table = pytest.importorskip("pandas"), new_table({"k": "int8 key", "v": "string", "at": "timestamp"})
    for values in (["a", ID], [ID, "sixteen letters."], ["a", [1]]):
        table.upsert_arrow(pandas.DataFrame({"k": [1, 2], "v": values}))
        assert [table.get(key)["v"] for key in (1, 2)] == list(map(str, values))
    for other in (1773489600.5, pandas.Timestamp(1001)):
        with pytest.raises(InvalidArgument, match="row 1"):
            table.upsert_arrow(pandas.DataFrame({"k": [1, 2], "at": pandas.Series([NOON, other], dtype=object)}))


@pytest.mark.slow
@pytest.mark.frames
def test_sql_takes_a_naive_time_as_utc_unless_a_zone_is_set(tmp_path):
    pytest.importorskip("duckdb")
    with Tablet.create(tmp_path, schema_of({"k": "timestamp key", "n": "int8"}), table_name="t") as table:
        table.insert((NOON, 0))
    script = ("UPDATE t SET n = 1 WHERE k = '2026-03-14 12:00'; INSERT INTO t VALUES ('2026-03-14 13:00', 2); "
              "SET TimeZone = 'Asia/Seoul'; INSERT INTO t VALUES ('2026-03-14 12:00', 3)")
    program = f"import kudu_storage as k\nwith k.Tablet.open({str(tmp_path)!r}) as t: t.sql({script!r}, writable=True)"
    subprocess.run([sys.executable, "-c", program], env={**os.environ, "TZ": "America/New_York"}, check=True)
    with Tablet.open(tmp_path) as table:
        assert {row["k"].hour: row["n"] for row in table.to_rows()} == {12: 1, 13: 2, 3: 3}


@pytest.mark.slow
@pytest.mark.frames
def test_the_nan_of_a_frames_records_is_refused_and_a_stored_one_is_written_back(new_table):
    table = new_table({"k": "int8 key", "v": "double", "f": "float"})
    [record] = pytest.importorskip("pandas").DataFrame({"k": [1], "v": [None]}, dtype=float).to_dict("records")
    for write in (table.upsert, table.new_upsert, lambda row: table.upsert_many([{"k": 0}, row]),
                  lambda row: table.update_where(table["k"] > 0, {"v": row["v"]})):
        with pytest.raises(InvalidArgument, match="may be a number, or a missing value"):
            write(record)
    table.insert_many([{"k": 2, "v": math.nan, "f": math.nan}, (3, float("nan"), float("nan"))])
    table.upsert_many([*table.to_dicts(), table.get(3).as_dict()])
    assert table.to_rows()[0][1:] == table.to_rows()[1][1:] == (math.nan, math.nan)
    if isinstance(table, Tablet):
        assert math.isnan(pickle.loads(pickle.dumps(table.new_upsert(table.to_dicts()[0])))["v"])


# -- times without a zone ----------------------------------------------------------------------------------------------
Visit = make_dataclass("Visit", [("k", datetime.datetime), ("v", datetime.datetime)])
NaiveTime = Annotated[datetime.datetime, SimpleNamespace(tz=None)]
USES_OF_A_TIME = {
    "a row": lambda table, time: table.upsert((NOON, time)),
    "a list": lambda table, time: table.upsert_many([{"k": NOON}, {"k": time}]),
    "an object": lambda table, time: table.upsert(Visit(NOON, time)),
    "an object in a session": lambda table, time: table.new_upsert(Visit(NOON, time)),
    "a lookup": lambda table, time: table.get(time),
    "a range of keys": lambda table, time: table.get_range(time),
    "a predicate": lambda table, time: table["v"] < time,
    "a list of values": lambda table, time: table["v"].in_list([time]),
    "a bound": lambda table, time: table.scanner().add_lower_bound([time]),
    "expect": lambda table, time: table.update((NOON, NOON), expect={"v": time}),
    "new values": lambda table, time: table.update_where(table["k"] == NOON, {"v": time}),
    "a delete": lambda table, time: table.delete_ignore(time),
}


@pytest.mark.parametrize("time", [NAIVE, NAIVE.isoformat(), pyarrow.scalar(NAIVE)], ids=type)
def test_a_time_without_a_zone_is_taken_only_on_a_machine_in_utc(new_table, time):
    table = new_table({"k": "timestamp key", "v": "timestamp"})
    for name, use in USES_OF_A_TIME.items():
        table.upsert((NOON, NOON))
        with local_zone("GMT0BST"), pytest.raises(InvalidArgument, match="may mean UTC or this machine's local time"):
            use(table, time)
        with local_zone("UTC"):
            use(table, time)
        assert table.to_rows() == [(NOON, NOON)] * (name != "a delete")


def test_what_has_only_one_meaning_needs_no_zone(new_table):
    table = new_table({"k": "timestamp key", "v": "timestamp"})
    classes = (make_dataclass("Declared", [("k", NaiveTime), ("v", NaiveTime | None)]),
               NamedTuple("Declared", [("k", NaiveTime), ("v", NaiveTime)]))
    with local_zone("EST5"):
        for cls in classes:
            table.upsert(cls(NAIVE, NAIVE))
            table.upsert_many(found := table.to_objects(cls))
            assert found == [cls(NAIVE, NAIVE)] and table.get(found[0]) == (NOON, NOON)
        assert table.scan(table["v"].between(datetime.datetime.min, datetime.datetime.max)).count() == 1
        assert table.scan((table["v"] > "2026-03-14") & (table["v"] > NOON.date())).count() == 1
        table.upsert_arrow(pyarrow.table({"k": [NOON], "v": pyarrow.nulls(1, "timestamp[us]")}))
        table.upsert_arrow(pyarrow.table(table.to_arrow()))
        table.insert((NAIVE.astimezone(), NAIVE.replace(tzinfo=datetime.UTC)))
    assert table.to_rows() == [(NOON, None), (NOON + datetime.timedelta(hours=5), NOON)]


@pytest.mark.slow
@pytest.mark.frames
def test_a_frame_without_a_zone_is_refused_and_the_advice_gives_it_one(new_table):
    pandas, polars, duckdb = map(pytest.importorskip, ("pandas", "polars", "duckdb"))
    table, cells = new_table({"k": "timestamp key"}), {"k": [NAIVE]}
    with local_zone("EST5"):
        for frame, with_zone in [
                (pandas.DataFrame(cells), lambda it: it.assign(k=it["k"].dt.tz_localize("UTC"))),
                (polars.DataFrame(cells), lambda it: it.with_columns(polars.col("k").dt.replace_time_zone("UTC"))),
                (pyarrow.table(cells),
                 lambda it: pyarrow.table({"k": pyarrow.compute.assume_timezone(it["k"], "UTC")})),
                (duckdb.connect().sql(f"SELECT TIMESTAMP '{NAIVE}' AS k"),
                 lambda _: duckdb.connect().sql(f"SELECT TIMESTAMP '{NAIVE}' AT TIME ZONE 'UTC' AS k")),
                (pandas.DataFrame({"k": [NOON, NAIVE]}), lambda it: it[:1])]:
            with pytest.raises(InvalidArgument, match="may mean UTC or this machine's local time"):
                table.upsert_arrow(frame)
            table.upsert_arrow(with_zone(frame))
        for frame in table.to_pandas(), table.to_polars(), sql(table, "FROM {}").to_arrow_table():
            table.upsert_arrow(frame)
        table.upsert_many(table.to_pandas().to_dict("records"))
    assert table.to_rows() == [(NOON,)]


@pytest.mark.parametrize("name", ["a.csv", "a.jsonl", "a.parquet", f"k={NAIVE}/a.parquet"])
def test_a_file_without_a_zone_needs_the_option_unless_the_machine_is_in_utc(tmp_path, name):
    def read(**options):
        with open_rows(path, schema_of({"k": "timestamp key", "n": "int8"}), options=ReadOptions(**options)) as rows:
            return pyarrow.table(rows)["k"].cast(pyarrow.timestamp("us", "UTC")).to_pylist()

    (path := tmp_path / name).parent.mkdir(exist_ok=True)
    path.write_text(f"k\n{NAIVE}\n" if name == "a.csv" else json.dumps({"k": str(NAIVE)}))
    if name.endswith("parquet"):
        pyarrow.parquet.write_table(pyarrow.table({"n": [1]} if "=" in name else {"k": [NAIVE]}), path)
    path = tmp_path if "=" in name else path
    with local_zone("UTC"):
        assert read() == [NOON]
    with local_zone("EST5"):
        assert read(zone="UTC") == [NOON]
        with pytest.raises(RowFileError, match=r"no time zone.*zone='UTC'"), Tablet.create(
                tmp_path / "_t", schema := schema_of({"k": "timestamp key", "n": "int8"}), durability="os") as tablet, \
                open_rows(path, schema) as rows:
            tablet.upsert_arrow(rows)


@pytest.mark.parametrize(("name", "text", "options"), [
    ("a.csv", "k\n9999-12-31T23:59:59-05:00\n", {}), ("a.csv", "k\n0001-01-01 00:00\n", {"zone": "Asia/Tokyo"}),
    ("a.jsonl", '{"k": 1773446400000}\n', {"epoch": "s"})])
def test_a_file_stores_no_time_outside_the_calendar(tmp_path, name, text, options):
    (tmp_path / name).write_text(text)
    with pytest.raises(InvalidArgument, match="out of range"), \
            open_rows(tmp_path / name, schema_of({"k": "timestamp key"}), options=ReadOptions(**options)) as rows:
        list(rows.blocks())


def test_a_default_follows_the_rules_of_a_write():
    def default_of(kind, value):
        builder = kudu.schema_builder()
        builder.add_column("k", "int8", nullable=False, primary_key=True)
        builder.add_column("v", kind, default=value)
        return builder.build().columns[1].write_default

    assert (default_of("binary", ID), default_of("string", {})) == (ID.bytes, b"{}")
    for kind, value in (("unixtime_micros", 2**62), ("string", b"\xff"), ("int8", 1.5)):
        with pytest.raises(InvalidArgument):
            default_of(kind, value)


# -- kudu-python's conversions -----------------------------------------------------------------------------------------
REFUSED = object()


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "given", "by_default", "if_lenient"), [
    ("int8", True, 1, 1), ("int8", 3.9, REFUSED, REFUSED), ("varchar(2)", "abc", REFUSED, "ab"),
    ("bool", 2, True, True), ("date", NOON, NOON.date(), NOON.date()), ("double", 2**53 + 1, 2**53, 2**53),
    ("double", Decimal(1) / 3, 1 / 3, 1 / 3), ("timestamp", NAIVE, NOON, NOON), ("timestamp", str(NAIVE), NOON, NOON),
    ("timestamp", ("14.3.26 12", "%d.%m.%y %H"), NOON, NOON), ("int8 key", 3.9, REFUSED, REFUSED),
    ("varchar(2) key", "abc", REFUSED, REFUSED), ("date key", NOON, NOON.date(), NOON.date()),
    ("timestamp key", NAIVE, NOON, NOON)])
def test_only_the_operations_of_sessions_convert_values(client, monkeypatch, kind, given, by_default, if_lenient):
    def stored_by(write):
        try:
            write()
        except InvalidArgument as error:
            assert "column 'v'" in str(error) and not table.count()
            return REFUSED
        [row] = table.to_rows()
        table.delete(row)
        return row["v"]

    async def insert():
        async with aio.connect(client.master_addrs) as connected:
            await (await connected.table(table.name)).insert((1, given))

    table = on_cluster(client, {"k": "int8 key", "v": kind})
    for is_installed, strict_values, stored in [(False, None, by_default), (False, False, if_lenient),
                                                (True, None, if_lenient), (True, True, REFUSED)]:
        monkeypatch.setattr(row_values, "is_installed_as_kudu", is_installed)
        with kudu.connect(client.master_addrs, strict_values=strict_values) as other:
            own = pickle.loads(pickle.dumps(other.table(table.name)))
        with own.client, local_zone("EST5"):
            assert stored_by(lambda own=own: own.new_session("sync").apply(own.new_insert((1, given)))) == stored
            for write in (lambda own=own: own.insert((1, given)), lambda own=own: own.upsert_many([(1, given)]),
                          lambda: asyncio.run(insert())):
                assert stored_by(write) is REFUSED


@pytest.mark.slow
def test_a_session_stores_bytes_that_are_not_utf8_with_a_warning(client):
    table = on_cluster(client, {"k": "int8 key", "v": "string"})
    with pytest.warns(UserWarning, match="column 'v'"), table.new_session() as session:
        session.apply(table.new_insert((1, b"\xff")))
    with pytest.raises(InvalidArgument, match="not UTF-8"):
        table.insert((2, b"\xff"))
    assert table.to_rows() == [(1, "\udcff")]


def test_the_asyncio_client_refuses_to_be_lenient():
    with pytest.raises(InvalidArgument, match="leave strict_values out"):
        aio.connect("127.0.0.1:7051", strict_values=False)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "given"), [("int8", 3.9), ("varchar(2)", "abc"), ("date", NOON),
                                             ("timestamp", NAIVE)])
def test_the_bound_of_a_partition_is_never_changed(client, kind, given):
    table = on_cluster(client, {"k": f"{kind} key"})
    for bound in [given], {"k": given}:
        partitioning = kudu.Partitioning().set_range_partition_columns("k").add_range_partition(bound)
        (alterer := client.new_table_alterer(table)).drop_range_partition(bound)
        with local_zone("EST5"):
            with pytest.raises(InvalidArgument, match="cannot hold"):
                client.create_table("other", table.schema, partitioning, n_replicas=1)
            with pytest.raises(InvalidArgument, match="cannot hold"):
                alterer.alter()


@pytest.mark.slow
def test_a_lenient_client_takes_a_time_without_a_zone_as_utc_in_its_scans(client):
    table = on_cluster(client, {"k": "timestamp key"})
    table.insert([NOON])
    now = client.latest_observed_timestamp().replace(tzinfo=None)
    with local_zone("EST5"), kudu.connect(client.master_addrs, strict_values=False) as lenient:
        with pytest.raises(InvalidArgument, match="may mean UTC or this machine's local time"):
            table.scanner().set_snapshot(now)
        table = lenient.table(table.name)
        assert table.scan(table["k"] == NAIVE).add_lower_bound([NAIVE]).set_snapshot(now).count() == 1


# -- bounds between two values -----------------------------------------------------------------------------------------
@pytest.mark.parametrize(("kind", "below", "bound", "above"), [
    ("int8", 3, 3.9, 4), ("int8", -4, Decimal("-3.1"), -3), ("varchar(2)", "ab", "abc", "ac"),
    ("decimal(4, 1)", Decimal("-5"), -4.91, Decimal("-4.9")), ("date", "2026-03-14", NOON, "2026-03-15"),
    ("timestamp", -1, "1969-12-31T23:59:59.9999999Z", 0),
    ("timestamp", -1, pyarrow.scalar(-1, pyarrow.timestamp("ns", "UTC")), 0),
    ("double", 2**53, 2**53 + 1, 2**53 + 2), ("double", -2**53 - 4, -2**53 - 3, -2**53 - 2),
    ("float", 2**24 + 2, Decimal("16777219.1"), 2**24 + 4), ("float", -2**24 - 2, Decimal("-16777216.1"), -2**24)])
def test_a_bound_between_two_values_separates_them(new_table, kind, below, bound, above):
    def found(scanner):
        return sorted(row["n"] for row in scanner.to_rows())

    is_key = kind not in ("double", "float")
    table = new_table({"v": f"{kind} key", "n": "int8 key"} if is_key else {"n": "int8 key", "v": kind})
    table.insert_many([{"v": below, "n": 100}, {"v": above, "n": -100}])
    for compare, n in (operator.lt, 100), (operator.le, 100), (operator.gt, -100), (operator.ge, -100):
        assert found(table.scan(compare(table["v"], bound))) == [n]
    with pytest.raises(InvalidArgument):
        table["v"].in_list([bound])
    for key in [(bound, 0), table.schema.new_row({"n": 0, "v": bound})] if is_key else ():
        assert found(table.scanner().add_lower_bound(key)) == [-100]
        assert found(table.scanner().add_exclusive_upper_bound(key)) == [100]


@pytest.mark.slow
@pytest.mark.frames
def test_sql_rounds_a_bound_in_the_direction_that_keeps_its_rows(new_table):
    pandas, _ = map(pytest.importorskip, ("pandas", "duckdb"))
    table, between = new_table({"k": "int8 key", "t": "timestamp", "n": "int8"}), pandas.Timestamp(7001, tz="UTC")
    table.insert_many([(7, 7, 0), (8, 8, 0)])
    for number, (condition, value, keys) in enumerate([
            ("t < ?", between, [7]), ("t <= ?", between, [7]), ("? < t", between, [8]), ("t >= ?", between, [8]),
            ("t BETWEEN $1 AND $1", between, []), ("'é' <> '' AND t < ?::TIMESTAMPTZ", between, [7]),
            ("t - INTERVAL 1 DAY >= ? - INTERVAL 1 DAY", between, [8]), ("t > date_trunc('day', ?)", between, [7, 8]),
            ("k IN (SELECT j FROM (SELECT k AS j, t AS u FROM {0}) WHERE u < ?)", between, [7]),
            ("k < ?", "7.4", [7]), ("k > ?", "7.6", [8]), ("abs(k) >= ?", "7.4", [8])], 1):
        sql(table, f"UPDATE {{0}} SET n = {number} WHERE {condition}", params=[value])
        assert sorted(row["k"] for row in table.to_rows() if row["n"] == number) == keys, condition
        if value is between:
            query = sql(table, f"SELECT 1; SELECT k FROM {{0}} WHERE {condition} ORDER BY k", params=[value])
            assert [key for key, in query.fetchall()] == keys, condition


# -- stored cells that a write would refuse ----------------------------------------------------------------------------
def test_an_old_row_is_read_repaired_and_deleted(new_table):
    table = with_old_row(new_table(OLD_TYPES))
    assert table.to_dicts() == [table.get(OLD_KEY).as_dict()] == [OLD_ROW]
    with table.changes(follow=False) as stream:
        assert [event.rows.to_dicts() for event in stream if isinstance(event, Upserted)] == [[OLD_ROW]]
    with table.atomic_batch() as batch:
        batch.update({**OLD_KEY, "note": "ÿ"}, expect=OLD_ROW)
    assert table.update_where(table["ends"] > datetime.datetime.max, {"ends": None}) == 1
    table.delete(OLD_KEY, expect={"note": "ÿ", "ends": None})
    with pytest.raises(RowNotFound) as raised:
        table.delete(OLD_KEY)
    assert raised.value.key == OLD_KEY
    assert with_old_row(table).delete_where(table["name"] == b"caf\xe9") == 1
    assert table.count() == 0


@pytest.mark.slow
@pytest.mark.frames
def test_an_old_row_passes_through_frames_and_sql(new_table, tmp_path):
    pytest.importorskip("pandas"), pytest.importorskip("duckdb")
    table, copy = with_old_row(new_table(OLD_TYPES)), new_table({"day": "date key", "ends": "timestamp"})
    times = table.scan(columns=["day", "ends"]).to_arrow()
    copy.insert_arrow(times)
    with pytest.warns(UserWarning, match="outside the years"):
        copy.upsert_arrow(pyarrow.table(times))
    pyarrow.parquet.write_table(pyarrow.table(times), path := tmp_path / "times.parquet")
    with pytest.warns(UserWarning, match="outside the years"), open_rows(path, copy.schema) as rows:
        copy.upsert_arrow(rows)
    assert copy.to_dicts() == times.to_dicts() and len(copy.scanner().to_pandas()) == 1
    for check_first in (False, True):
        sql(table, "UPDATE {} SET note = note || name", strings_as_binary=True, check_first=check_first)
    assert table.get(OLD_KEY)["note"] == OLD_ROW["note"] + 2 * OLD_ROW["name"]
    assert sql(table, "DELETE FROM {}", strings_as_binary=True).fetchall() == [(1,)] and table.count() == 0


@pytest.mark.slow
def test_an_old_row_is_copied_exported_and_restored(client, tmp_path):
    name, masters = with_old_row(on_cluster(client, OLD_TYPES)).name, client.master_addrs[0]
    imported, path = on_cluster(client, OLD_TYPES).name, tmp_path / "rows.parquet"
    for verb, *arguments in (("copy", name, masters, "--dst_table=copied"),
                             ("export", name, f"--out={path}", "--strings-as-binary"), ("import", imported, str(path)),
                             ("backup", name, str(tmp_path / "b"))):
        with pytest.warns(UserWarning, match="is given") if verb == "import" else contextlib.nullcontext():
            ended = run_ours("table", verb, masters, *arguments)
        assert ended.returncode == 0, ended
    assert run_ours("table", "restore", str(tmp_path / "b"), masters, "--new_table_name=restored").returncode == 0
    assert [client.table(other).to_dicts() for other in ("copied", imported, "restored")] == [[OLD_ROW]] * 3


@pytest.mark.slow
def test_an_old_row_is_replayed(tmp_path):
    with Tablet.create(tmp_path / "t", schema_of(OLD_TYPES)) as tablet:
        with_old_row(tablet).backup(tmp_path / "backup")
    ended = run_ours("replay", str(tmp_path / "backup"), "--rebuild", str(tmp_path / "rebuilt"))
    assert ended.returncode == 0, ended
    with Tablet.open(tmp_path / "rebuilt") as tablet, tablet.transaction() as transaction:
        transaction.update({**OLD_KEY, "note": None})
        assert transaction.scan().to_dicts() == [{**OLD_ROW, "note": None}]


@pytest.mark.slow
def test_a_session_does_not_truncate_the_json_of_an_object(client):
    table = on_cluster(client, {"k": "int8 key", "tags": "varchar(5)"})
    with pytest.raises(InvalidArgument, match="longer than 5"):
        table.new_upsert(make_dataclass("Tagged", [("k", int), ("tags", list[str])])(1, ["long"]))


@pytest.mark.slow
@pytest.mark.frames
def test_a_frame_keeps_the_names_of_a_pivot_and_the_fractions_among_integers(new_table):
    pandas, numpy = map(pytest.importorskip, ("pandas", "numpy"))
    table = new_table({"k": "int8 key", "('v', '2026')": "double"})
    frame = pandas.DataFrame({"k": [1, 2], "year": 2026, "v": pandas.Series([numpy.float16(1.5), 3], dtype=object)})
    pivot = frame.pivot(index="k", columns="year")
    for same in (pivot, pivot.set_index(pivot.index, append=True)):
        table.upsert_arrow(same)
        assert dict(table.to_rows()) == {1: 1.5, 2: 3}


@pytest.mark.slow
@pytest.mark.frames
def test_sql_changes_no_row_for_a_value_that_duckdb_would_round(new_table):
    pandas, _ = map(pytest.importorskip, ("pandas", "duckdb"))
    table = new_table({"k": "int8 key", "price": "decimal(4, 1)", "s": "string", "t": "timestamp"})
    table.insert(row := (8, Decimal("7.6"), "7.6", NOON))
    later = pandas.Timestamp(row[-1]) + pandas.Timedelta(1)
    for condition, *params in [("k = ?", "7.6"), ("'76e-1' = X.K",), ("k IN (1, ' 7.6')",), ("t = ?", later),
                               ("k IN ('7.6', NULL)",), ("k IN (?, ?)", None, "7.6"),
                               ("price = '7.55'",), ("t IN ?", [later])]:
        for statement in ("DELETE FROM {} x", "UPDATE {} x SET s = ''"):
            with pytest.raises(InvalidArgument, match="lose digits"):
                sql(table, f"{statement} WHERE {condition}", params=params)
    assert table.to_rows() == [row]
    sql(table, "DELETE FROM {} x USING (SELECT 7.6 AS k) y WHERE x.k = '8.0' AND y.k = '7.6' AND s = '7.6' "
               "AND price = '7.60' AND x.k > 7.6 AND EXISTS (FROM (SELECT 7.6 AS k) WHERE k = '7.6')")
    assert table.count() == 0


@pytest.mark.slow
def test_sql_refuses_rounded_text_at_any_depth(new_table):
    pytest.importorskip("duckdb")
    table = new_table({"k": "int8 key", "n": "int8"})
    table.insert((8, 0))
    for statement in ("DELETE FROM {0} WHERE k IN (SELECT k FROM main.{0} WHERE k = '7.6')",
                      "DELETE FROM {0} x WHERE EXISTS (FROM range(1) WHERE x.k = '7.6')",
                      "DELETE FROM {0} x USING {0} y JOIN range(1) ON y.k = '7.6' WHERE x.k = y.k",
                      "WITH c AS (FROM {0} WHERE k = '7.6') DELETE FROM {0} WHERE k IN (SELECT k FROM c)",
                      "UPDATE {0} SET n = CASE k WHEN '7.6' THEN 1 END",
                      "UPSERT INTO {0} SELECT k, 1 FROM {0} a JOIN {0} b USING (k) WHERE k = '7.6'"):
        with pytest.raises(InvalidArgument, match="rounds it to 8"):
            sql(table, statement)
    assert table.to_rows() == [(8, 0)]


@pytest.mark.slow
@pytest.mark.frames
def test_sql_takes_what_rounding_cannot_affect(new_table):
    pandas, _ = map(pytest.importorskip, ("pandas", "duckdb"))
    table, later = new_table({"k": "int8 key", "n": "int8", "t": "timestamp"}), pandas.Timestamp(1, tz="UTC")
    table.insert((8, 0, 0))
    for number, (condition, *params) in enumerate([
            ("k < '8.5' AND '7.4' < k AND k BETWEEN '7.6' AND '8.4'",), ("k NOT IN ('7.6', 1.5)",),
            ("t <= ?", later), ("t::DATE = ?::DATE", later), ("list_filter([7.6], lambda k: k = '7.6') <> []",),
            ("EXISTS (WITH {0} AS (SELECT 7.6 AS k) FROM {0} WHERE {0}.k = '7.6')",),
            ("EXISTS (FROM (SELECT 7.6 AS k) SEMI JOIN {0} y ON y.k = 8 WHERE k = '7.6')",),
            ("EXISTS (FROM (SELECT 7.6 AS k) LEFT JOIN {0} y USING (k) WHERE k = '7.6')",)], 1):
        sql(table, "UPDATE {0} SET n = n + 1 WHERE " + condition, params=params)
        assert table.get(8)["n"] == number


@pytest.mark.parametrize(("kind", "value"), [("varchar(2)", "abc"), ("int8", 3.9), ("date", NOON),
                                             ("double", 2**53 + 1), ("string", "caf\udce9")])
def test_an_object_is_refused_where_a_session_converts_other_rows(new_table, kind, value):
    table = new_table({"k": "int8 key", "v": kind})
    record = make_dataclass("Record", [("k", int), ("v", type(value))])(1, value)
    with pytest.raises(InvalidArgument, match="column 'v'"):
        table.new_session().apply(table.new_upsert(record))


@pytest.mark.slow
def test_sql_refuses_rounded_text_beside_an_integer_expression(new_table):
    pytest.importorskip("duckdb")
    table = new_table({"k": "int8 key", "n": "int8"})
    table.insert((8, 9))
    with pytest.raises(InvalidArgument, match="rounds it to 8"):
        sql(table, "DELETE FROM {} WHERE k IN ('7.6', NULL::INT)")
    for upper in ("9", "n", "-1 + 2 * 5", "(SELECT 9)"):
        sql(table, f"DELETE FROM {{}} WHERE k BETWEEN '8.4' AND {upper}")
    for wider in ("n / 2", "n * 1.5", "n::DOUBLE"):
        sql(table, f"DELETE FROM {{}} WHERE k IN ('7.6', {wider})")
    assert table.count() == 1


def test_sql_refuses_rounded_text_beside_functions_and_subqueries(new_table):
    pytest.importorskip("duckdb")
    table = new_table({"k": "int8 key", "n": "int8"})
    table.insert((8, 9))
    for condition, *params in [
            ("abs(k) = '7.6'",), ("k IN (?, abs(n)) AND n = ?", "7.6", 9),
            ("k = coalesce(?, k)", "7.6"), ("'7.6' IN (k, n)",), ("'7.6' IN (SELECT k FROM {0})",),
            ("k * 1.0 = '7.96'",), ("EXISTS (FROM (SELECT k AS j FROM {0}) WHERE j = '7.6')",)]:
        with pytest.raises(InvalidArgument, match="rounds it to 8"):
            sql(table, "DELETE FROM {0} WHERE " + condition, params=params)
    sql(table, "DELETE FROM {0} WHERE abs(k) >= '7.6' AND abs(k) = '7.6'::INT AND k / 1 <> '7.6' AND abs(k) = '8.0' "
               "AND k::TEXT <> '7.6' AND '7.6' <= ALL (SELECT k FROM {0})")
    assert table.count() == 0
