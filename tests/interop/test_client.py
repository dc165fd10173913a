"""The client with a real cluster: each type there and back, tables that change under it, and its errors."""
import datetime
import math
import threading
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pyarrow
import pytest
from support.real_kudu.oracle import KuduBinaries, MiniCluster
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_storage.errors import ClusterError, ConnectionLost, InvalidArgument
from kudu_storage.rpc.proxy import Proxy

UTC = datetime.UTC


@pytest.fixture(scope="module")
def cluster(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    with MiniCluster(kudu, tmp_path_factory.mktemp("cluster"), tservers=1) as found:
        yield found


@pytest.fixture(scope="module")
def client(cluster: MiniCluster) -> kudu.Client:
    return kudu.connect(cluster.master_address)


@pytest.fixture
def table(client: kudu.Client, request: pytest.FixtureRequest) -> kudu.Table:
    """One with a key and a value, cut by hash and range."""
    name = request.node.name
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False)
    builder.add_column("v", kudu.string)
    builder.set_primary_keys(["id"])
    parts = kudu.Partitioning().add_hash_partitions("id", 2).set_range_partition_columns("id")
    parts.add_range_partition(upper_bound={"id": 1000}).add_range_partition({"id": 1000}, {"id": 2000})
    client.create_table(name, builder.build(), parts, n_replicas=1)
    return client.table(name)


def insert(client: kudu.Client, table: kudu.Table, *rows: object) -> None:
    session = client.new_session()
    for row in rows:
        session.apply(table.new_insert(row))
    session.flush()


VALUES = {
    "int8": [-128, 127], "int16": [-2**15, 2**15 - 1], "int32": [-2**31, 5], "int64": [-2**63, 2**63 - 1],
    "float": [1.5, math.inf], "double": [0.1, -math.inf], "bool": [True, False], "string": ["", "Zürich\0"],
    "binary": [b"", b"\xff\0"], "date": [datetime.date(1, 1, 1), datetime.date(9999, 12, 31)],
    "unixtime_micros": [datetime.datetime(1969, 12, 31, 23, 59, 59, 999999, UTC),
                        datetime.datetime(2026, 1, 1, tzinfo=UTC)],
    "decimal": [Decimal("-99999999.99"), Decimal("0.01")], "varchar": ["abc", "äöü"],
}


def test_each_type_round_trips(client: kudu.Client) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int32, primary_key=True)
    for kind in VALUES:
        settings = {"decimal": {"precision": 10, "scale": 2}, "varchar": {"length": 3}}.get(kind, {})
        builder.add_column(kind, kind, **settings)
    client.create_table("types", builder.build(), kudu.Partitioning().set_range_partition_columns("id"), n_replicas=1)
    table = client.table("types")
    rows = [(i, *(values[i] for values in VALUES.values())) for i in range(2)] + [(2, *[None] * len(VALUES))]
    insert(client, table, *rows)
    assert sorted(table.scanner().read_all_tuples()) == rows
    table.upsert_arrow(table.to_arrow())            # columns say the same
    assert sorted(table.scanner().read_all_tuples()) == rows
    for kind, (one, other) in VALUES.items():
        assert [row[0] for row in table.scanner().add_predicate(table[kind] == one).read_all_tuples()] == [0]
        assert {row[0] for row in table.scanner().add_predicate(table[kind].in_list([one, other])).read_all_tuples()} \
            == {0, 1}


def test_rows_outside_of_all_ranges_are_refused_and_written_once_there_is_one(client: kudu.Client,
                                                                              table: kudu.Table) -> None:
    session = client.new_session()
    session.apply(table.new_insert((5, "here")))
    session.apply(table.new_insert((3000, "nowhere")))
    with pytest.raises(kudu.KuduBadStatus):
        session.flush()
    errors, _ = session.get_pending_errors()
    assert [error.failed_op() for error in errors] == ['INSERT int64 id=3000, string v="nowhere"']
    assert "No tablet covering" in repr(errors[0])
    # Another client adds the range: this one does not know of it yet.
    other = kudu.connect(client.master_addrs[0])
    alterer = other.new_table_alterer(other.table(table.name))
    alterer.add_custom_range_partition(kudu.RangePartition({"id": 3000}, {"id": 4000}).add_hash_partitions("id", 3))
    alterer.alter()
    insert(client, table, (3000, "now"))
    assert sorted(table.scanner().read_all_tuples()) == [(5, "here"), (3000, "now")]


def test_the_client_handles_a_table_that_is_altered_or_dropped_while_in_use(client: kudu.Client,
                                                                            table: kudu.Table) -> None:
    insert(client, table, (1, "a"))
    other = kudu.connect(client.master_addrs[0])
    alterer = other.new_table_alterer(other.table(table.name))
    alterer.drop_column("v")
    alterer.add_column("w", "int32", nullable=True)
    alterer.alter()
    session = client.new_session()
    session.apply(table.new_insert((2, "b")))
    with pytest.raises(kudu.KuduBadStatus):
        session.flush()
    assert "v" in repr(session.get_pending_errors()[0][0])
    with pytest.raises(ClusterError, match="v"):
        table.to_arrow()
    now = client.table(table.name)
    assert now.scanner().read_all_tuples() == [(1, None)]
    other.delete_table(table.name)
    errors = wait_until(lambda: errors_of_a_write(client, now), "the server to drop the tablet")
    assert "deleted" in errors or "not exist" in errors
    with pytest.raises(ClusterError):
        now.to_arrow()


def errors_of_a_write(client: kudu.Client, table: kudu.Table) -> str | None:
    session = client.new_session()
    session.apply(table.new_upsert((3, 4)))
    try:
        session.flush()
    except kudu.KuduBadStatus:
        return repr(session.get_pending_errors()[0])
    return None


def test_a_frame_whose_value_does_not_fit_says_which_and_what_is_written(table: kudu.Table) -> None:
    frame = pyarrow.table({"id": [1, None, 3], "v": ["a", "b", "c"]})
    with pytest.raises(InvalidArgument, match=r"column 'id'.* row 1.*1 rows are written"):
        table.insert_arrow(frame)
    assert table.scanner().read_all_tuples() == [(1, "a")]
    report = table.insert_arrow(pyarrow.table({"id": [1, 2], "v": ["x", "y"]}), on_error="collect")
    assert (report.rows, report.refused) == (1, 1)
    assert "already present" in str(report.errors[0]) and report.errors[0].key == {"id": 1}
    with pytest.raises(InvalidArgument, match="no column named 'w'"):
        table.insert_arrow(pyarrow.table({"id": [9], "w": [1]}))


@pytest.mark.frames
def test_polars_lets_servers_filter(client: kudu.Client, table: kudu.Table) -> None:
    polars = pytest.importorskip("polars")
    table.insert_arrow(polars.DataFrame({"id": range(1000), "v": [str(i % 7) for i in range(1000)]}))
    lazy, column = table.scan_polars(), polars.col
    assert lazy.filter((column("id") < 70) & (column("v") == "3")).select("id").collect().height == 10
    assert lazy.filter(column("id") > 989.5).collect().height == 10
    assert lazy.filter(column("v").is_null() | (column("id") == 5)).collect().rows() == [(5, "5")]
    assert lazy.head(3).collect().height == 3


def test_one_call_scans_a_table_or_counts_its_rows(client: kudu.Client, table: kudu.Table) -> None:
    with client.new_session() as session:
        for i in range(100):
            session.apply(table.new_insert((i, "x")))
    assert table.count() == 100
    with table.scan(table["id"] < 50, "id", limit=7) as scanner:
        assert len(scanner.read_all_tuples()) == 7
    with kudu.connect(client.master_addrs[0]) as other:
        assert other.table(table.name).scan(table["id"] >= 90).count() == 10


def test_masters_that_are_not_there_are_named_within_the_time(client: kudu.Client) -> None:
    with pytest.raises(kudu.KuduBadStatus, match=r"Timed out.*127\.0\.0\.1:1"):
        kudu.connect("127.0.0.1:1", admin_timeout_ms=200)


def test_a_snapshot_sees_what_was_there(client: kudu.Client, table: kudu.Table) -> None:
    insert(client, table, (1, "a"))
    before = client.latest_observed_timestamp()
    insert(client, table, (2, "b"))
    assert table.scanner().set_snapshot(before).read_all_tuples() == [(1, "a")]
    assert len(table.scanner().set_read_mode("read_your_writes").read_all_tuples()) == 2


def test_a_session_in_the_background_writes_by_itself(client: kudu.Client, table: kudu.Table) -> None:
    session = client.new_session("background", mutation_buffer_flush_interval=1)
    for i in range(500):
        session.apply(table.new_upsert((i, "x")))
        session.apply(table.new_upsert((i, "y")))           # the later one stays
    session.flush()
    assert set(table.scanner().read_all_tuples()) == {(i, "y") for i in range(500)}


def test_all_tablets_are_read_at_the_moment_that_the_first_one_chose(client: kudu.Client, table: kudu.Table) -> None:
    insert(client, table, (1, "old"), (1001, "old"))
    scanners = [table.scanner().set_read_mode("snapshot").open(), table.scanner().set_fault_tolerant().open()]
    insert(client, table, *((i, "new") for i in range(1002, 1020)))
    for scanner in scanners:
        assert sorted(scanner.read_all_tuples()) == [(1, "old"), (1001, "old")]


def test_a_condition_never_becomes_another_one(client: kudu.Client) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int32, nullable=False, primary_key=True)
    builder.add_column("real", kudu.double)
    builder.add_column("short", kudu.varchar, length=2)
    builder.add_column("day", kudu.date)
    builder.add_column("flag", kudu.bool)
    client.create_table("conditions", builder.build(), kudu.Partitioning().set_range_partition_columns("id"),
                        n_replicas=1)
    table = client.table("conditions")
    insert(client, table, (1, 1.5, "ab", datetime.date(2026, 1, 1), True))
    for column, value in (("id", 1.5), ("short", "abc"), ("day", datetime.datetime(2026, 1, 1, 12)), ("flag", "false")):
        with pytest.raises(InvalidArgument, match=f"column '{column}'.*cannot hold"):
            table[column] == value      # noqa: B015
        if column != "flag":
            assert (table.scan(table[column] < value).count(), table.scan(table[column] >= value).count()) == (1, 0)
    assert [table.scanner().add_lower_bound([bound]).count() for bound in (0.5, 1.5)] == [1, 0]
    for predicate in (table["real"] == math.nan, table["real"] >= math.nan, table["real"].in_list([math.nan, 2.0])):
        assert table.scanner().add_predicate(predicate).read_all_tuples() == []
    for predicate in (table["id"] == 1.0, table["short"] >= b"ab", table["day"] == datetime.datetime(2026, 1, 1),
                      table["flag"] == 1, table["real"].in_list([math.nan, 1.5])):
        assert len(table.scanner().add_predicate(predicate).read_all_tuples()) == 1


def test_threads_that_share_a_scanner_get_each_row_once(client: kudu.Client, table: kudu.Table) -> None:
    insert(client, table, *((i, "x" * 100) for i in range(2000)))
    scanner = table.scanner().set_batch_size_bytes(2000)
    found: list[int] = []

    def read() -> None:
        while scanner.has_more_rows():
            try:
                found.extend(row[0] for row in scanner.next_batch())
            except StopIteration:                   # another thread took the last ones
                return

    threads = [threading.Thread(target=read) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(found) == list(range(2000))


def test_a_change_whose_response_was_lost_is_reported_as_possibly_applied(client: kudu.Client, table: kudu.Table,
                                                                          monkeypatch: pytest.MonkeyPatch) -> None:
    call, responded = Proxy.call, []

    async def lost_at_first(self: Proxy, method: str, *args: Any) -> Any:
        response = await call(self, method, *args)
        if method == "AlterTable" and not responded:
            responded.append(response)
            raise ConnectionLost("the master closed the connection", maybe_sent=True)
        return response

    monkeypatch.setattr(Proxy, "call", lost_at_first)
    alterer = client.new_table_alterer(table)
    alterer.add_column("w", kudu.int64)
    with pytest.raises(kudu.KuduBadStatus, match=r"already exists.*open the table again"):
        alterer.alter()
    assert client.table(table.name).schema.names == ["id", "v", "w"]


def test_tokens_of_one_scan_are_of_one_moment(client: kudu.Client, table: kudu.Table) -> None:
    insert(client, table, (1, "old"), (1001, "old"))
    tokens = [table.scan_token_builder().set_read_mode("snapshot").build(),
              table.scan_token_builder().set_fault_tolerant().build()]
    insert(client, table, *((i, "new") for i in range(1002, 1020)))
    for some in tokens:
        scanners = [client.deserialize_token_into_scanner(token.serialize()) for token in some]
        assert sorted(row for scanner in scanners for row in scanner.read_all_tuples()) == [(1, "old"), (1001, "old")]
