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

import pyarrow.parquet
import pytest
from support.commands import run_ours
from support.tablet.stored_cells import as_scanned

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage import Tablet, schema_of
from kudu_storage.changes import Upserted
from kudu_storage.client import aio
from kudu_storage.errors import InvalidArgument, RowNotFound, WrongType
from kudu_storage.row_files import ReadOptions, open_rows

pytestmark = [pytest.mark.simulated_servers, pytest.mark.filterwarnings("error:column '")]
NUMBERS = count()
ID = uuid.UUID("9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d")
NOON = datetime.datetime(2026, 3, 14, 12)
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
    ("timestamp", NOON, NOON.replace(tzinfo=datetime.UTC))])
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
def test_the_nan_of_a_frames_records_gives_a_warning(new_table):
    table = new_table({"k": "int8 key", "v": "double"})
    [record] = pytest.importorskip("pandas").DataFrame({"k": [1], "v": [None]}, dtype=float).to_dict("records")
    for write in (table.upsert, table.new_upsert, lambda row: table.upsert_many([row])):
        with pytest.warns(UserWarning, match="stored as NaN") as caught:
            write(record)
        assert [warning.filename for warning in caught] == [__file__]
    table.insert({"k": 2, "v": math.nan})
    assert [math.isnan(row["v"]) for row in table.to_rows()] == [True, True]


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
@pytest.mark.slow
@pytest.mark.parametrize(("kind", "given", "stored"), [
    ("int8", 3.9, 3), ("varchar(2)", "abc", "ab"), ("date", NOON, NOON.date()), ("bool", 2, True),
    ("double", 2**53 + 1, 2**53), ("double", Decimal(1) / 3, 1 / 3), ("string", b"\xff", "\udcff")])
def test_the_client_warns_of_a_changed_cell_or_refuses_it_on_request(client, kind, given, stored):
    table = on_cluster(client, {"k": "int8 key", "v": kind})
    with pytest.warns(UserWarning, match="column 'v'") as caught, table.new_session() as session:
        session.apply(table.new_insert((1, given)))
    assert [warning.filename for warning in caught] == [__file__]

    async def insert():
        async with aio.connect(client.master_addrs, strict_values=True) as connected:
            await (await connected.table(table.name)).insert((2, given))

    with kudu.connect(client.master_addrs, strict_values=True) as strict:
        again = pickle.loads(pickle.dumps(strict.table(table.name)))
    with again.client:
        for write in (lambda: again.insert((2, given)), lambda: asyncio.run(insert()),
                      lambda: again.new_session("sync").apply(again.new_insert((2, given)))):
            with pytest.raises(InvalidArgument, match="column 'v'"):
                write()
    assert table.scanner().read_all_tuples() == [(1, stored)]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "given", "stored"), [("int8", 3.9, 3), ("varchar(2)", "abc", "ab"),
                                                       ("date", NOON, NOON.date())])
def test_a_key_and_the_bound_of_its_partition_are_truncated_alike_unless_values_are_strict(client, kind, given, stored):
    schema, name = schema_of({"k": f"{kind} key"}), f"t{next(NUMBERS)}"
    partitioning = kudu.Partitioning().set_range_partition_columns("k").add_range_partition(schema.new_row([given]))
    with pytest.warns(UserWarning, match="changed to fit"):
        client.create_table(name, schema, partitioning, n_replicas=1)
    with pytest.warns(UserWarning, match="changed to fit"), client.new_session() as session:
        session.apply(client.table(name).new_insert([given]))
    with kudu.connect(client.master_addrs, strict_values=True) as strict:
        alterer = strict.new_table_alterer(strict.table(name))
        alterer.drop_range_partition([given])
        for refused in (lambda: strict.create_table("other", schema, partitioning, n_replicas=1), alterer.alter,
                        lambda: strict.table(name).new_insert([given])):
            with pytest.raises(InvalidArgument, match="cannot hold"):
                refused()
    assert client.table(name).to_rows() == [(stored,)]


# -- bounds between two values -----------------------------------------------------------------------------------------
@pytest.mark.parametrize(("kind", "below", "bound", "above"), [
    ("int8", 3, 3.9, 4), ("int8", -4, Decimal("-3.1"), -3), ("varchar(2)", "ab", "abc", "ac"),
    ("decimal(4, 1)", Decimal("-5"), -4.91, Decimal("-4.9")), ("date", "2026-03-14", NOON, "2026-03-15"),
    ("timestamp", -1, "1969-12-31T23:59:59.9999999", 0), ("timestamp", -1, pyarrow.scalar(-1, "timestamp[ns]"), 0),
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
    table.insert(row := (8, Decimal("7.6"), "7.6", NOON.replace(tzinfo=datetime.UTC)))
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
def test_an_object_is_refused_where_other_rows_warn(new_table, kind, value):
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
