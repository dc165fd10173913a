"""Kudu's own tool on a node that was a Tablet."""
import asyncio

from support.real_kudu import oracle
from support.servers.node_directory import serving_node
from support.waiting import in_loop

from kudu_servers.node.adoption import adopt_tablet
from kudu_storage import Tablet, schema_of


@in_loop
async def test_ksck_finds_an_adopted_table_healthy_alone_and_with_three_replicas(kudu, tmp_path):
    with Tablet.create(tmp_path / "a", schema_of({"id": "int64 key"})) as tablet:
        tablet.insert((1,))
        tablet.flush()
        tablet.insert((2,))
    adopt_tablet(str(tmp_path / "a"))
    async with serving_node(tmp_path / "a") as node:
        await asyncio.to_thread(oracle.wait_healthy, kudu, node.master.address)
        alone = await asyncio.to_thread(oracle.checksums, kudu, node.master.address)
        await node.grow("table", tmp_path / "b", tmp_path / "c")
        await asyncio.to_thread(oracle.wait_healthy, kudu, node.master.address)
        assert await asyncio.to_thread(oracle.checksums, kudu, node.master.address) == alone != {}
