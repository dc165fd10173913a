"""get() and get_many() on a cluster, with our servers and with Kudu's."""
import asyncio
import datetime
import random
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow
import pytest
from support.servers.both_engines import ENGINES, new_cluster
from support.tablet.scanned_table import every_type, key_of, record
from support.waiting import in_loop, until, wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage import Tablet
from kudu_storage.client import aio
from kudu_storage.client.cluster import lookups
from kudu_storage.client.cluster.tablet_scan import TabletScan
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.rpc.proxy import Proxy

pytestmark = pytest.mark.simulated_servers
PAIRS = {"id": "int64 key", "text": "string"}
DAY = datetime.date(2026, 1, 1)


@pytest.fixture(scope="module", params=ENGINES)
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with new_cluster(request.param, 3) as started:
        yield started


@pytest.fixture(scope="module")
def client(cluster: LocalCluster) -> Iterator[kudu.Client]:
    with cluster.connect() as connected:
        yield connected


@pytest.fixture(scope="module")
def numbers(client: kudu.Client) -> kudu.Table:
    """The even numbers below 3,000, in three tablets."""
    table = create_table(client, "numbers", PAIRS, buckets=3, replicas=1)
    write(table, "insert", [(i, str(i)) for i in range(0, 3000, 2)])
    return table


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The methods of the RPCs that are sent, and "response" for each that has ended."""
    seen, call = [], Proxy.call

    async def noted(self: Proxy, method: str, *arguments: Any, **more: Any) -> Any:
        seen.append(method)
        try:
            return await call(self, method, *arguments, **more)
        finally:
            seen.append("response")

    monkeypatch.setattr(Proxy, "call", noted)
    return seen


def write(table: kudu.Table | Tablet, verb: str, rows: list[Any]) -> None:
    with getattr(table, "client", table).new_session() as session:
        session.set_timeout_ms(60_000)
        for row in rows:
            session.apply(getattr(table, f"new_{verb}")(row))


def number_rows(keys: list[int]) -> list[tuple[int, str] | None]:
    return [(key, str(key)) if 0 <= key < 3000 and key % 2 == 0 else None for key in keys]


def test_rows_of_every_type_are_those_of_an_embedded_tablet(client: kudu.Client, tmp_path: Path) -> None:
    table = create_table(client, "types", every_type(), buckets=2, replicas=1)
    keys = [key_of(3), tuple(key_of(49).values()), key_of(77), ["key 000003", -4], key_of(3), *map(key_of, range(20))]
    with Tablet.create(tmp_path / "fs", every_type(), durability="os") as tablet:
        for target in (table, tablet):
            write(target, "insert", [record(row) for row in range(50)])
        expected = tablet.get_many(keys)
    found = table.get_many(iter(keys))
    assert found == expected == [table.get(key) for key in keys]
    assert [type(row) for row in found] == [type(row) for row in expected]
    assert found[0].as_dict() == record(3) and found[1]["k2"] == -49 and found[2:4] == [None, None]


@pytest.mark.parametrize(("kind", "values"), [
    ("int8", [-128, 127, 0]), ("string", ["", "a\0", "é"]), ("binary", [b"\0", b"\xff", b""]),
    ("varchar(2)", ["éé", "", "a"]), ("decimal(30, 2)", [Decimal("-0.01"), Decimal(10**20), Decimal(0)]),
    ("date", [DAY, datetime.date.min, datetime.date.max]),
    ("unixtime_micros", [datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (1969, 2026, 1)])])
def test_other_combinations_of_a_compound_keys_values_are_not_returned(
        cluster: LocalCluster, client: kudu.Client, kind: str, values: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    table = create_table(client, f"pairs of {kind}", {"a": f"{kind} key", "b": f"{kind} key"}, replicas=1)
    x, y, absent = values
    write(table, "insert", [(a, b) for a in (x, y) for b in (x, y)])
    received, next_response = [], TabletScan.next_response

    async def counted(*arguments: Any) -> Any:
        block = await next_response(*arguments)
        received.append(len(block))
        return block

    monkeypatch.setattr(TabletScan, "next_response", counted)
    assert table.get_many([(y, x), (x, absent), (x, y)]) == [(y, x), None, (x, y)]
    assert sum(received) == {"ours": 2, "real": 4}[cluster.engine]


def test_all_tablets_are_asked_together_for_their_time_and_their_rows(numbers: kudu.Table, calls: list[str]) -> None:
    keys = random.Random(1).choices(range(-10, 3010), k=2000)
    assert numbers.get_many([]) == [] and not calls
    numbers.get_many(keys)      # It finds out what the servers support.
    calls.clear()
    assert numbers.get_many(keys) == number_rows(keys)
    assert calls.count("Scan") == 6 and " ".join(calls).count("Scan Scan Scan") == 2


def test_a_long_list_is_sent_in_several_requests(numbers: kudu.Table, calls: list[str],
                                                 monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lookups, "REQUEST_BYTES_MAX", 10_000)
    keys = list(range(3000, -1, -1))
    assert numbers.get_many(keys) == number_rows(keys)
    assert calls.count("Scan") >= 9


@pytest.mark.parametrize(("key", "error"), [
    (None, InvalidArgument), ("1", InvalidArgument), (2**63, InvalidArgument), ((1, 2), InvalidArgument),
    ((), InvalidArgument), ({"text": "a"}, InvalidArgument), ({"id": 2, "text": "2"}, InvalidArgument)])
def test_an_invalid_key_is_rejected_before_anything_is_sent(numbers: kudu.Table, calls: list[str], key: Any,
                                                            error: type[Exception]) -> None:
    with pytest.raises(error):
        numbers.get_many([2, key])
    assert not calls


def test_other_invalid_arguments_are_named(numbers: kudu.Table) -> None:
    with pytest.raises(WrongType, match="keys needs a list"):
        numbers.get_many(2)
    for at, words in ((-1, "out of range"), (datetime.datetime(2026, 1, 1), "time zone"), ("now", "snapshot time")):
        with pytest.raises((InvalidArgument, WrongType), match=words):
            numbers.get(2, at=at)
    with pytest.raises(kudu.KuduBadStatus, match="ancient history"):
        numbers.get(2, at=datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC))


def test_a_snapshot_shows_earlier_rows(client: kudu.Client) -> None:
    table = create_table(client, "history", PAIRS, buckets=2, replicas=1)
    write(table, "insert", [(1, "old"), (2, "old")])
    before = client.latest_observed_timestamp()
    table.scanner().set_snapshot(before).count()
    write(table, "upsert", [(1, "new"), (3, "new")])
    write(table, "delete", [(2,)])
    assert table.get_many([1, 2, 3], at=before) == [(1, "old"), (2, "old"), None]
    assert table.get_many([1, 2, 3]) == [(1, "new"), None, (3, "new")]


def test_a_non_unique_key_includes_its_auto_incrementing_id(client: kudu.Client) -> None:
    builder = kudu.schema_builder()
    builder.add_column("host", kudu.string, nullable=False).non_unique_primary_key()
    builder.add_column("load", kudu.int32)
    table = create_table(client, "loads", builder.build(), replicas=1,
                         partitioning=kudu.Partitioning().add_hash_partitions("host", 2))
    write(table, "insert", [{"host": host, "load": load} for host in "abc" for load in (1, 2)])
    rows = table.scanner().read_all_tuples()
    assert table.get_many([*(row[:2] for row in rows), ("a", 99)]) == [*rows, None]
    with pytest.raises(InvalidArgument, match="2 columns"):
        table.get("a")


def test_ranges_that_another_client_adds_and_drops_are_followed(cluster: LocalCluster, client: kudu.Client) -> None:
    ranges = kudu.Partitioning().set_range_partition_columns("id").add_range_partition({"id": 0}, {"id": 10})
    table = create_table(client, "ranges", PAIRS, replicas=1, partitioning=ranges)
    write(table, "insert", [(1, "first")])
    assert table.get_many([1, 15, -1]) == [(1, "first"), None, None] and table.get(15) is None
    with cluster.connect() as other:
        alterer = other.new_table_alterer(other.table("ranges"))
        alterer.drop_range_partition({"id": 0}, {"id": 10})
        alterer.add_range_partition({"id": 0}, {"id": 10})
        write(alterer.alter(), "insert", [(2, "second")])
        wait_until(lambda: table.get_many([1, 2]) == [None, (2, "second")], "the new tablet")
        alterer = other.new_table_alterer(other.table("ranges"))
        alterer.add_range_partition({"id": 10}, {"id": 20})
        write(alterer.alter(), "insert", [(15, "third")])
        wait_until(lambda: table.get_many([2, 15]) == [(2, "second"), (15, "third")], "the new range")
        other.delete_table("ranges")
    with pytest.raises(kudu.KuduNotFound):
        wait_until(lambda: table.get_many([2, 15]) is None, "the table to be gone")


def test_an_open_table_keeps_its_columns(client: kudu.Client) -> None:
    table = create_table(client, "altered", PAIRS, buckets=2, replicas=1)
    write(table, "insert", [(1, "a")])
    alterer = client.new_table_alterer(table)
    alterer.add_column("added", kudu.int32, default=7)
    wider = alterer.alter()
    assert (table.get(1), wider.get(1)) == ((1, "a"), (1, "a", 7))
    assert client.new_table_alterer(wider).drop_column("text").alter().get(1) == (1, 7)
    with pytest.raises(kudu.KuduInvalidArgument, match="not present in the current schema: text"):
        table.get_many(range(10))


@in_loop
async def test_asyncio_looks_up_keys_and_a_cancelled_lookup_leaves_no_task(cluster: LocalCluster, numbers: kudu.Table,
                                                                           calls: list[str]) -> None:
    async with aio.connect(cluster.master_addresses) as client:
        table, keys = await client.table("numbers"), list(range(100))
        assert await table.get_many(keys) == number_rows(keys) == await asyncio.gather(*map(table.get, keys))
        calls.clear()
        cluster.pause(*cluster.tservers)
        try:
            lookup = asyncio.create_task(table.get_many(keys))
            await until(lambda: calls.count("Scan") == 3)
            lookup.cancel()
            await asyncio.wait([lookup])
            assert not {task.get_name() for task in asyncio.all_tasks()} & {"look up keys", "ask for rows"}
            with pytest.raises(kudu.KuduBadStatus, match="Timed out"):
                await table.get_many(keys, timeout=0.05)
        finally:
            cluster.resume(*cluster.tservers)


@pytest.mark.slow
def test_a_lookup_starts_again_at_the_new_leader_after_it_has_received_rows(
        cluster: LocalCluster, client: kudu.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    table, keys, text = create_table(client, "wide", PAIRS, replicas=3), list(range(400)), "x" * 10_000
    table.insert_arrow(pyarrow.table({"id": keys, "text": [text] * len(keys)}))
    killed, taken = [], TabletScan._taken

    def kill_first(self: TabletScan, response: Any) -> Any:
        if not killed and response.message.has_more_results:
            killed.extend(server for server in cluster.tservers if server.address == str(self.server.address))
            cluster.kill(*killed)
        return taken(self, response)

    monkeypatch.setattr(TabletScan, "_taken", kill_first)
    try:
        assert table.get_many(keys, timeout=120) == [(key, text) for key in keys]
        assert killed
    finally:
        cluster.restore()
