"""SQL that writes to a cluster's tables, with both clients."""
import asyncio
import os
import signal
import subprocess
import sys
import threading
import traceback
from collections.abc import Iterator

import pytest
from support.waiting import in_loop, wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_storage.client import aio
from kudu_storage.client.cluster import lookups, table_scan
from kudu_storage.errors import InvalidArgument, ReadOnly, RowErrors
from kudu_storage.schema import builder, raw_cells

duckdb = pytest.importorskip("duckdb")
pytestmark = [pytest.mark.real_time, pytest.mark.frames]
CREATE = "create table t (id bigint primary key, n int) partition by hash (id) partitions 2"
RANGED = "create table r (id int primary key) partition by range (partition value = 1, partition value = 2)"
ENDLESS = "insert into t select range, 1 from range(1000000000000)"
# It writes some rows, and then keeps DuckDB busy without returning any.
STALLING = f"set streaming_buffer_size = '10kB'; {ENDLESS} where range < 600000 or hash(range) = 1"


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1) as started:
        yield started


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[kudu.Client]:
    with cluster.connect() as made:
        made.sql(CREATE, writable=True)
        yield made
        for name in made.list_tables():
            made.delete_table(name)


def test_a_table_is_created_from_a_query_and_joined(client: kudu.Client) -> None:
    create = ("create table if not exists u primary key (k) as select range k, 'x' s, sum(range) total, "
              "timestamp '2024-01-01' seen, uuid() tag, 'a'::enum('a') e from range(?) group by all -- end")
    with client.duckdb(writable=True) as sql:
        assert sql.execute(create, [3]).fetchall() == [(3,)]
        assert sql.execute(create, [9]).fetchall() == [("Table already exists.",)]
        sql.execute("insert into t select range, 9 from range(5); update t set n = total from t join u on id = k; "
                    "delete t from t left join u on id = k where k is null; drop table u")
        assert sql.sql("from t order by id").fetchall() == [(0, 0), (1, 1), (2, 2)]
        with pytest.raises(duckdb.BinderException):
            sql.execute("create table v primary key (id) as select id, nope from t")
        assert client.list_tables() == ["t"]
        with pytest.raises(RowErrors, match=r"1 rows are written.*'v' remains"):
            sql.execute("create table v primary key (id) as select 1 id from t")


def test_a_table_is_created_from_a_csv_file_without_a_guess(client: kudu.Client, tmp_path) -> None:
    def create(cell: str) -> None:
        (tmp_path / "f.csv").write_text(f"id,v\n1,{cell}\n")
        client.sql(f"create table u primary key (id) as from '{tmp_path}/f.csv'", writable=True)

    for cell, option in (("03/04/2026", "dateformat"), ("0.10000000000000000001", "types"), ("x\n#2", "comment")):
        with pytest.raises(InvalidArgument, match=f"DuckDB guesses.*try: {option} = "):
            create(cell)
    create(f"{0.1:.18e}")
    assert client.sql("from u").fetchall() == [(1, 0.1)]


def test_rows_are_checked_for_a_table_named_new(client: kudu.Client) -> None:
    client.sql("alter table t rename to new", writable=True)
    assert client.sql("insert into new values (1, 1)", writable=True, check_first=True).fetchall() == [(1,)]


def test_like_copies_a_default_that_a_new_column_cannot_get(client: kudu.Client) -> None:
    with pytest.MonkeyPatch.context() as patch:     # as Kudu's clients and release 0.5 do
        patch.setattr(builder, "default_cell_of", raw_cells.any_cell_of)
        client.sql(f"alter table t add column ends timestamp default unix_micros_to_utc_timestamp({2**62})",
                   writable=True)
    client.sql("create table u like t; insert into u (id) values (1)", writable=True)
    assert client.table("u").get(1) == (1, None, 2**62)


def test_only_showing_needs_no_opt_in(client: kudu.Client) -> None:
    assert "PRIMARY KEY" in client.sql("show create table t").fetchall()[0][0]
    with pytest.raises(ReadOnly):
        client.sql("show create table t; drop table t")


def test_a_table_of_duckdb_is_not_mistaken_for_one_of_kudu(client: kudu.Client) -> None:
    with client.duckdb(writable=True) as sql:
        sql.execute("create temp table u (id int)")
        client.sql("insert into t values (1, 1); create table u primary key (id) as from t", writable=True)
        sql.execute("insert into u values (5); delete from u; drop table u; attach ':memory:' as other; "
                    "create table other.t (id int); delete from other.t; drop table other.t")
    assert (client.table("t").count(), client.table("u").count()) == (1, 1)


def test_rows_with_a_non_unique_key_are_numbered_and_changed_singly(client: kudu.Client) -> None:
    client.sql("create table u (k int, n int, non unique primary key (k)); insert into u values (1, 1), (1, 2), (1, 3);"
               "update u set n = 9 where n = 2; delete from u where n = 1", writable=True)
    assert client.sql("from u order by all").fetchall() == [(1, 2, 9), (1, 3, 3)]
    client.sql("create table v like u; insert into v select * from u", writable=True)
    assert client.sql("select k, n from v order by all").fetchall() == [(1, 3), (1, 9)]
    for statement in ("upsert into u values (1, 1)", "insert into u by name from u"):
        with pytest.raises(InvalidArgument, match=r"unique|assigns"):
            client.sql(statement, writable=True)


def test_a_row_outside_of_all_ranges_is_not_ignored(client: kudu.Client) -> None:
    client.sql("create table u (k int primary key) partition by range (partition values < 5)", writable=True)
    with pytest.raises(RowErrors, match="1 rows are written"):
        client.sql("insert or ignore into u values (1), (7)", writable=True)
    for statement, key in (("upsert into u values (2), (7)", 7), ("insert into u values (2), (1)", 1)):
        with pytest.raises(RowErrors, match="no row is written") as caught:
            client.sql(statement, writable=True, check_first=True)
        assert ([error.key for error in caught.value.errors], client.table("u").count()) == ([{"k": key}], 1)


def test_the_command_has_a_dry_run_and_reads_a_pipe(client: kudu.Client) -> None:
    def run(*arguments: str) -> str:
        done = subprocess.run([sys.executable, "-m", "kudu_storage", "sql", ",".join(client.master_addrs), *arguments],
                              input="1\n3\n", capture_output=True, text=True, check=True)
        return done.stdout + done.stderr

    client.sql("insert into t select range, 0 from range(1, 4)", writable=True)
    piped = "from read_csv('/dev/stdin', header = false)"
    delete = f"delete from t where id not in ({piped})"
    assert run(piped, "--format", "csv").split() == ["column0", "1", "3"]
    assert (run(delete, "--writable", "--dry-run"), client.table("t").count()) == ("Would modify 1 row.\n", 3)
    assert (run(delete, "--writable", "--check-first"), client.table("t").count()) == ("Modified 1 row.\n", 2)


@pytest.mark.parametrize("statement", [ENDLESS, STALLING])
def test_ctrl_c_stops_a_write_and_says_how_far_it_got(client: kudu.Client, statement: str) -> None:
    def press() -> None:
        wait_until(lambda: client.table("t").get(0), "the first row")
        os.kill(os.getpid(), signal.SIGINT)

    handler, thread = signal.signal(signal.SIGINT, signal.default_int_handler), threading.Thread(target=press)
    with client.duckdb(writable=True) as sql:
        thread.start()
        try:
            with pytest.raises(KeyboardInterrupt) as caught:
                sql.execute(statement)
        finally:
            thread.join()
            signal.signal(signal.SIGINT, handler)
        assert "not atomic" in "".join(traceback.format_exception_only(caught.value))
        assert sql.execute("insert into t values (-1, 1)").rowcount == 1


def test_rows_are_checked_against_the_current_ranges(cluster: LocalCluster, client: kudu.Client) -> None:
    client.sql(f"{RANGED}; upsert into r values (2)", writable=True)
    with cluster.connect() as other:
        other.sql("alter table r add range partition value = 3; alter table r drop range partition value = 2",
                  writable=True)
    client.sql("upsert into r values (3)", writable=True, check_first=True)
    with pytest.raises(RowErrors, match="no row is written"):
        client.sql("upsert into r values (1), (2)", writable=True, check_first=True)


@in_loop
async def test_the_asyncio_client_reads_a_range_that_its_sql_has_added(client: kudu.Client, monkeypatch) -> None:
    for module in (lookups, table_scan):
        monkeypatch.setattr(module, "MAP_FRESH_S", 3600)
    client.sql(RANGED, writable=True)
    async with aio.connect(client.master_addrs) as other:
        table = await other.table("r")
        assert await table.count() == 0
        await other.sql("alter table r add range partition value = 3; insert into r values (3)", writable=True)
        assert await table.count() == 1
        await other.sql("alter table r add range partition value = 4; insert into r values (4)", writable=True)
        assert await table.get(4) == (4,)


@in_loop
async def test_the_asyncio_client_sees_its_own_writes_in_sql(client: kudu.Client) -> None:
    async with aio.connect(client.master_addrs) as other:
        table = await other.table("t")
        await table.insert((1, 1))
        assert (await other.sql("update t set n = n + ?", params=[1], writable=True)).fetchall() == [(1,)]
        result = await other.sql("from t", at=other.latest_observed_timestamp())
        with pytest.raises(ReadOnly):
            await other.sql("drop table t")
        await other.sql("drop table t", writable=True)
    assert result.fetchall() == [(1, 2)]


@pytest.mark.parametrize("statement", [ENDLESS, STALLING])
@pytest.mark.parametrize("closes", [False, True])
@in_loop
async def test_cancelling_or_closing_stops_a_write(client: kudu.Client, statement: str, closes: bool) -> None:
    async with aio.connect(client.master_addrs) as other:
        task = asyncio.create_task(other.sql(statement, writable=True))
        await asyncio.to_thread(wait_until, lambda: client.table("t").get(0), "the first row")
        if closes:
            await other.close()
        else:
            task.cancel()
        with pytest.raises(duckdb.Error if closes else asyncio.CancelledError) as caught:
            await task
    assert f"{client.table('t').count()} rows are written" in "".join(traceback.format_exception_only(caught.value))


@pytest.mark.parametrize("key", ["primary key", "non unique primary key"])
def test_a_long_key_fails_the_check_and_counts_once_outside_of_all_ranges(client: kudu.Client, key: str) -> None:
    client.sql(f"create table u (k string, {key} (k)) partition by range (k) (partition values < 'y')", writable=True)
    with pytest.raises(RowErrors, match="no row is written") as caught:
        client.sql("insert into u values ('a'), (repeat('x', 16385)), (repeat('z', 16385))", writable=True,
                   check_first=True)
    assert (caught.value.count, client.table("u").count()) == (2, 0)


def test_an_upsert_without_a_version_fails_the_check(client: kudu.Client) -> None:
    client.sql("create table u (k int primary key, v int not null default 1) "
               "tblproperties ('kudu_storage.version_column' = 'v')", writable=True)
    with pytest.raises(RowErrors, match="version column"):
        client.sql("upsert into u (k) values (1), (2)", writable=True, dry_run=True)
    assert client.sql("upsert into u values (1, 1), (2, 2)", writable=True, check_first=True).fetchall() == [(2,)]
