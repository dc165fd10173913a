"""get_range() on the tables of our cluster and of Kudu's, with partitions that are not in key order."""
import asyncio
import contextlib
from itertools import count

import pytest
from support.models.key_ranges import KEYS, RangeModel
from support.real_kudu.oracle import MiniCluster, require_kudu
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.client import aio
from kudu_storage.client.cluster.merged_scan import MergedScan
from kudu_storage.errors import InvalidArgument, KuduTimedOut

pytestmark = pytest.mark.simulated_servers
NUMBERS = count()


@pytest.fixture(scope="module", params=["cluster", pytest.param("kudu", marks=pytest.mark.interop)])
def place(request, tmp_path_factory):
    """Its name and a client. The servers flush their rows every second."""
    flags = ["--flush_threshold_secs=1"]
    with contextlib.ExitStack() as stack:
        if request.param == "cluster":
            cluster = stack.enter_context(LocalCluster(1, tserver_flags=flags))
            yield request.param, stack.enter_context(cluster.connect())
        else:
            cluster = stack.enter_context(
                MiniCluster(require_kudu(), tmp_path_factory.mktemp("kudu"), tservers=1, tserver_flags=flags))
            yield request.param, stack.enter_context(kudu.connect(cluster.master_address))


def table_of(client, model, hashed=None, ranged=None):
    """`hashed` and `ranged` are positions of key columns."""
    names = model.key_names
    partitioning = kudu.Partitioning().set_range_partition_columns([] if ranged is None else [names[ranged]])
    if hashed is not None:
        partitioning.add_hash_partitions(names[hashed], 3)
    if ranged is not None:
        values = sorted({key[ranged] for key in model.keys})
        for value in {values[len(values) // 2], values[-2]}:
            partitioning.add_range_partition_split({names[ranged]: value})
    return create_table(client, f"table {next(NUMBERS)}", model.schema, replicas=1, partitioning=partitioning)


def was_read_from_files(table):
    scanner = table.scanner()
    scanner.read_all_tuples()
    metrics = scanner.get_resource_metrics()
    return metrics["cfile_cache_hit_bytes"] + metrics["cfile_cache_miss_bytes"] > 0


@pytest.mark.parametrize(("hashed", "ranged"), [(None, None), (0, -1), (None, 0), (-1, 0)])
@pytest.mark.parametrize("kind", KEYS)
def test_ranges_are_those_of_a_sorted_dict_now_and_earlier(place, kind, hashed, ranged):
    async def read_with_asyncio():
        async with aio.connect(client.master_addrs) as other:
            read = await other.table(table.name)
            for arguments, expected in [model.draw_read() for _ in range(5)]:
                assert await read.get_range(**arguments, linearizable=place[0] == "cluster") == expected, arguments

    client, model = place[1], RangeModel(kind, next(NUMBERS))
    table, model.may_descend = table_of(client, model, hashed, ranged), place[0] == "cluster"
    model.write(table, 400)
    at, earlier = client.latest_observed_timestamp(), dict(model.rows)
    model.check(table.get_range, 10)
    wait_until(lambda: was_read_from_files(table), "a flush")
    model.check(table.get_range, 10)
    table = table.add_missing_columns({"more": "int64"})
    model.set_columns(table.schema.names)
    model.write(table, 60)
    model.check(table.get_range, 20)
    model.check(table.get_range, 5, earlier, at=at)
    asyncio.run(read_with_asyncio())
    client.delete_table(table.name)


def test_only_tablets_that_may_have_keys_of_the_range_are_read(place, monkeypatch):
    def tablet_count(**arguments):
        read.clear()
        assert table.get_range(**arguments) == []
        return len(read)

    table, read, scan_of = table_of(place[1], RangeModel("text and integer"), 0, 1), [], MergedScan._scan_of
    monkeypatch.setattr(MergedScan, "_scan_of", lambda scan, tablet: read.append(tablet) or scan_of(scan, tablet))
    assert [tablet_count(), tablet_count(prefix="a"), tablet_count(lower=("a", 0), upper=("a", 9)),
            tablet_count(upper=""), tablet_count(limit=0)] == [9, 3, 1, 0, 0]


def test_the_first_columns_select_the_rows_of_a_key_that_is_not_unique(place):
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).non_unique_primary_key()
    table = create_table(place[1], f"table {next(NUMBERS)}", builder.build(), replicas=1,
                         partitioning=kudu.Partitioning().set_range_partition_columns("id"))
    table.insert_many([{"id": 2}, {"id": 1}, {"id": 2}])
    first, second = table.get_range(prefix=2)
    assert (first["id"], table.get_range(after=first)) == (2, [second])


def test_a_page_of_flushed_rows_may_have_a_key_of_many_columns(place):
    columns = {f"k{number}": "int8 key" for number in range(70)}
    table, rows = create_table(place[1], f"table {next(NUMBERS)}", columns, replicas=1), [(n,) * 70 for n in range(3)]
    table.insert_many(rows)
    wait_until(lambda: was_read_from_files(table), "a flush")
    assert [table.get_range(limit=2) for _ in range(3)] == [rows[:2]] * 3


def test_options_that_cannot_be_met_are_refused(place):
    table = table_of(place[1], RangeModel("integer"))
    for arguments in ({"timeout": None}, {"at": 1, "linearizable": True}, {"lower": "a"}, {"columns": "other"}):
        with pytest.raises(InvalidArgument):
            table.get_range(**arguments)
    if place[0] == "kudu":
        with pytest.raises(kudu.KuduNotSupported):
            table.get_range(linearizable=True)


def test_the_timeout_covers_all_batches(place, monkeypatch):
    table = table_of(place[1], RangeModel("integer"))
    monkeypatch.setattr(MergedScan, "_next_batch", lambda _: asyncio.Event().wait())
    with pytest.raises(KuduTimedOut, match="reading a range of keys"):
        table.get_range(timeout=0.01)
