"""get_range() on a node's tables."""
import asyncio

import pytest
from support.models.key_ranges import RangeModel
from support.servers.nodes import SCHEMA
from support.waiting import WAIT_S, in_loop, wait_until

from kudu_servers import Node
from kudu_storage.client import Partitioning
from kudu_storage.errors import InvalidArgument

PARTITIONINGS = {
    "one tablet": lambda: None,
    "hash and ranges": lambda: Partitioning().add_hash_partitions("k0", 2).set_range_partition_columns("k1")
    .add_range_partition_split({"k1": 260}),
}


def forbid_rpcs(monkeypatch, table):
    monkeypatch.setattr(table, "_range_lookup", lambda *_: pytest.fail("the range was read by an RPC"))


@pytest.mark.parametrize("partitions", PARTITIONINGS)
@in_loop
async def test_local_and_linearizable_ranges_are_those_of_a_sorted_dict(tmp_path, monkeypatch, partitions):
    model = RangeModel("text and integer")
    async with Node.open(tmp_path / "node", flags={"flush_threshold_secs": 1}) as node:
        table = node.table("t", create=model.schema, partitioning=PARTITIONINGS[partitions](), consistency="local")
        awaited = await node.async_table("t", consistency="local")
        await node.async_ready(WAIT_S)
        replicas = node._home.replicas.readable.values()
        for is_flushed in (True, False):
            model.write(table, 300)
            if is_flushed:
                await asyncio.to_thread(wait_until, lambda: all(one.rows.view.flushed for one in replicas))
            model.check(table.get_range, 5, consistency="linearizable")
            assert len(await awaited.get_range(consistency="linearizable")) == len(model.rows)
            with monkeypatch.context() as patch:
                forbid_rpcs(patch, table)
                forbid_rpcs(patch, awaited)
                for arguments, expected in [model.draw_read() for _ in range(20)]:
                    if arguments["limit"] != 0 and expected:        # An empty range may have no tablet to read.
                        assert await awaited.get_range(**arguments) == expected, arguments
                        assert table.get_range(**arguments) == expected, arguments


@pytest.mark.slow
def test_a_local_range_has_the_writes_of_its_process_and_needs_no_majority(nodes):
    nodes.found()
    with Node.open(nodes.directory / "c") as guest:
        for key, node in enumerate([*nodes.values(), guest], 10):
            node.ready(WAIT_S)
            table = node.table("t", consistency="local")
            table.upsert((key, "own"))
            assert table.get_range(key) == [(key, "own")]
    table = nodes["c"].table("t", consistency="local")
    nodes.stop("a", "b")
    assert table.get_range(limit=1) == [(0, "first")]
    with pytest.raises(TimeoutError):
        table.get_range(consistency="linearizable", timeout=0.5)


def test_a_local_range_sees_a_partition_and_columns_that_another_client_has_added(tmp_path):
    with Node.open(tmp_path / "node") as node:
        partitioning = Partitioning().set_range_partition_columns("id").add_range_partition({"id": 0}, {"id": 10})
        table = node.table("t", create=SCHEMA, partitioning=partitioning, consistency="local")
        table.upsert((1, "one"))
        node.ready(WAIT_S)
        assert table.get_range() == [(1, "one")]
        with type(node.client)(node._home) as other:
            alterer = other.new_table_alterer(other.table("t"))
            alterer.add_range_partition({"id": 10}, {"id": 20})
            alterer.alter().upsert((11, "eleven"))
            assert table.get_range() == [(1, "one"), (11, "eleven")]
            other.table("t").add_missing_columns({"more": "int32"})
        assert table.get_range(0, 10) == [(1, "one", None)]
        with pytest.raises(InvalidArgument, match="consistency"):
            table.get_range(at=1, consistency="local")
