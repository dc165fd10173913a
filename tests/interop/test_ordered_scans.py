"""ordered() returns a cluster's whole table in key order, from our servers and from Kudu's."""
import asyncio
import random
from itertools import count, islice

import pyarrow
import pytest
from support.real_kudu.oracle import MiniCluster, require_kudu
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.client import aio
from kudu_storage.client.cluster import merged_scan, table_scan
from kudu_storage.client.cluster.keep_alive import KeepAlive
from kudu_storage.client.cluster.tablet_scan import TabletScan
from kudu_storage.errors import InvalidArgument, ServerTooBusy

pytestmark = [pytest.mark.simulated_servers, pytest.mark.slow]
COLUMNS = {"at": "int32 key", "host": "string key", "n": "int64"}
HOSTS = ["", "\0", "a", "a\0", "a long name, 1", "a long name, 10", "é"]
ROWS = [(at, host, at or None) for at in range(-150, 150) for host in HOSTS]
NUMBERS = count()


@pytest.fixture(scope="module", params=["ours", pytest.param("kudu", marks=pytest.mark.interop)])
def engine(request):
    return request.param


@pytest.fixture(scope="module")
def client(engine, tmp_path_factory):
    with LocalCluster(1, tserver_flags={"scanner_batch_size_rows": 50}) if engine == "ours" \
            else MiniCluster(require_kudu(), tmp_path_factory.mktemp("kudu"), tservers=1) as cluster, \
            kudu.connect(cluster.master_addresses if engine == "ours" else cluster.master_address) as connected:
        yield connected


def filled(client, partitioning, columns=COLUMNS, rows=ROWS):
    table = create_table(client, f"table {next(NUMBERS)}", columns, replicas=1, partitioning=partitioning)
    table.insert_arrow(pyarrow.table(dict(zip(columns, zip(*rows, strict=True), strict=True))))
    return table


def hashed(column="at", buckets=3):
    return kudu.Partitioning().add_hash_partitions(column, buckets)


def split(partitioning, column, *values):
    partitioning.set_range_partition_columns(column)
    for value in values:
        partitioning.add_range_partition_split({column: value})
    return partitioning


@pytest.fixture(scope="module")
def table(client):
    return filled(client, hashed())


def small(table, **options):
    return table.scan(**options).set_batch_size_bytes(100)


@pytest.mark.parametrize("partitioning", [
    hashed(buckets=20), split(kudu.Partitioning(), "at", -7, 0, 500), split(hashed("host", 2), "at", -7, 30),
    split(hashed(buckets=2), "host", "a", "b")], ids=["hash", "range", "both", "range of the second column"])
def test_pages_have_all_rows_in_order_with_any_projection_bounds_and_limit(engine, client, partitioning):
    table, chance = filled(client, partitioning), random.Random(1)
    for descending in (False, True) if engine == "ours" else (False,):
        assert small(table).ordered(descending=descending).read_all_tuples() == sorted(ROWS, reverse=descending)
        for columns in (["n"], ["n", "host"], ["host", "at"], []):
            first, end, limit = chance.randrange(900), chance.randrange(1400, len(ROWS)), chance.randrange(150, 900)
            expected = [tuple(row[list(COLUMNS).index(name)] for name in columns)
                        for row in sorted(ROWS[first:end], reverse=descending) if row[2] is not None]
            position = table.scan().ordered(descending=descending).position
            for start in range(0, len(expected) + limit, limit):
                page = small(table, where=table["n"].is_not_null(), columns=columns, limit=limit).resume(position)
                page.add_lower_bound(ROWS[first][:2]).add_exclusive_upper_bound(ROWS[end][:2])
                assert page.read_all_tuples() == expected[start:start + limit]
                assert page.count() == len(expected[start:start + limit])
                position = str(page.position)


@pytest.mark.parametrize(("kind", "keys"), [("int64", [-2**63, -1, 0, 1, 2**63 - 1]), ("int8", [-128, 0, 127]),
                                            ("binary", [b"", b"\0", b"\xff" * 8, b"\xff" * 9])])
def test_a_scan_resumes_after_the_least_and_the_greatest_key(engine, client, kind, keys):
    table = filled(client, hashed(), {"at": f"{kind} key"}, list(zip(keys)))
    for descending in (False, True) if engine == "ours" else (False,):
        scanner, rest = table.scan().ordered(descending=descending), sorted(zip(keys), reverse=descending)
        for row in scanner.rows():
            assert (row["at"],) == rest.pop(0)
            assert table.scan().resume(scanner.position).read_all_tuples() == rest
        assert not rest


def test_a_page_may_end_among_the_rows_of_a_non_unique_key(client):
    builder = kudu.schema_builder()
    builder.add_column("at", "int32", nullable=False).non_unique_primary_key()
    builder.add_column("n", "int64")
    table = create_table(client, "non-unique", builder.build(), replicas=1, partitioning=hashed())
    table.insert_arrow(pyarrow.table({"at": [n // 5 for n in range(40)], "n": range(40)}))
    page = table.scan(columns="n", limit=13).ordered()
    assert [*page, *table.scan(columns="n").resume(page.position)] == list(zip(range(40)))


def test_all_tablets_and_pages_have_one_snapshot(client):
    table = filled(client, split(hashed("host", 2), "at", 0))
    scanner = small(table, columns="n").ordered()
    assert len(list(islice(scanner, 3))) == 3
    table.delete_where(table["at"] > -100)
    assert table.scan().resume(scanner.position).read_all_tuples() == ROWS[3:]
    assert table.scan().resume(scanner.position).add_lower_bound(ROWS[9][:2]).read_all_tuples() == ROWS[9:]
    assert scanner.read_all_tuples() == [row[2:] for row in ROWS[3:]]


def test_a_position_is_refused_where_it_does_not_apply(client, table):
    position = table.scan().ordered().position
    for mistake in (lambda: filled(client, hashed()).scan().resume(position),
                    lambda: table.scan().resume(position[:-1]),
                    lambda: table.scan().set_fault_tolerant().position,
                    lambda: table.scan().resume(position).ordered(descending=True).open(),
                    lambda: table.scan().set_snapshot(position.snapshot - 1).resume(position).open(),
                    lambda: table.scan().resume(position).set_read_mode("latest").open()):
        with pytest.raises(InvalidArgument):
            mistake()


def test_a_read_that_fails_halfway_does_not_move_the_position(table, monkeypatch):
    scanner, calls, taken = small(table).ordered(), count(8, -1), TabletScan._taken
    next(iter(scanner))
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(TabletScan, "_taken", lambda *arguments: 1 / next(calls) and taken(*arguments))
        scanner.to_dicts()
    assert table.scan().resume(scanner.position).read_all_tuples() == ROWS[1:]


def test_waiting_tablets_share_the_memory_and_are_kept_alive(table, monkeypatch):
    monkeypatch.setattr(merged_scan, "GROUP_BYTES", 300)
    monkeypatch.setattr(merged_scan, "_BATCH_BYTES_MIN", 1)
    kept, send = set(), KeepAlive._send
    monkeypatch.setattr(KeepAlive, "_send", lambda self: (kept.add(self._scanner_id), send(self)))
    with table.scan().ordered() as scanner:
        first = scanner.next_batch()
        wait_until(lambda: {scan._scanner for scan in scanner._scan._reading} <= kept, "a keep-alive of each tablet")
        assert len(first) < 400 and [*first, *scanner] == ROWS


def test_a_server_with_memory_for_one_scanner_serves_the_merge(table, monkeypatch):
    admitted, ask = set(), TabletScan._ask

    async def ask_if_alone(self, server, deadline):
        admitted.difference_update([scan for scan in admitted if not scan.holds_scanner])
        if admitted - {self}:
            raise ServerTooBusy("no memory for another scanner", code=4)
        admitted.add(self)
        return await ask(self, server, deadline)

    monkeypatch.setattr(TabletScan, "_ask", ask_if_alone)
    assert small(table).ordered().read_all_tuples() == ROWS


def test_a_range_that_was_dropped_before_the_scan_is_left_out(client, monkeypatch):
    monkeypatch.setattr(table_scan, "MAP_FRESH_S", 3600)
    table = filled(client, split(hashed("host", 2), "at", 0, 50))
    with kudu.connect(client.master_addrs) as other:
        alterer = other.new_table_alterer(other.table(table.name))
        alterer.drop_range_partition({"at": 0}, {"at": 50})
        alterer.alter()
    expected = [row for row in ROWS if not 0 <= row[0] < 50]
    wait_until(lambda: table.scan().ordered().read_all_tuples() == expected, "the deletion of the tablets")


def test_cancelled_reads_lose_no_rows(client, table):
    async def main():
        async with aio.connect(client.master_addrs) as connected:
            batches, rows = small(await connected.table(table.name)).ordered().xbatches(), []
            while len(rows) < len(ROWS):
                attempt = asyncio.ensure_future(anext(batches))
                asyncio.get_running_loop().call_soon(attempt.cancel)
                await asyncio.wait([attempt])
                rows += await anext(batches) if attempt.cancelled() else attempt.result()
            assert rows == ROWS

    asyncio.run(main())
