"""The client for asyncio with a real cluster: rows of many tasks, and what cancelling and closing do to them."""
import asyncio
from collections.abc import Iterator

import pytest
from support.real_kudu.oracle import KuduBinaries, MiniCluster

import kudu_storage.client as kudu
from kudu_storage.client import aio


@pytest.fixture(scope="module")
def cluster(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    with MiniCluster(kudu, tmp_path_factory.mktemp("cluster"), tservers=1) as found:
        yield found


async def new_table(client: aio.Client, name: str) -> aio.Table:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("v", kudu.int64)
    return await client.create_table(name, builder.build(), kudu.Partitioning().set_range_partition_columns("id"),
                                     n_replicas=1)


def test_closing_writes_the_rows_that_were_given_and_connects_no_more(cluster: MiniCluster) -> None:
    async def write() -> None:
        async with aio.connect(cluster.master_address) as client:
            table = await new_table(client, "closed")
            core = client.cluster
            rows = [table.insert((i, i)) for i in range(1000)]
        assert all(row.done() for row in rows)      # type: ignore[attr-defined]
        with pytest.raises(kudu.KuduBadStatus, match="closed"):
            await asyncio.wait_for(table.insert((5000, 1)), 10)
        with pytest.raises(kudu.KuduBadStatus, match="closed"):
            core.servers.channel(core.masters.addresses[0])

    asyncio.run(write())
    assert len(kudu.connect(cluster.master_address).table("closed").to_arrow()) == 1000


def test_an_unexpected_error_reaches_each_waiting_row(cluster: MiniCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: object) -> None:
        raise ZeroDivisionError("unexpected")

    async def write() -> None:
        async with aio.connect(cluster.master_address) as client:
            table = await new_table(client, "unexpected")
            monkeypatch.setattr(client.cluster.writer, "write", fail)
            rows = [table.insert((i, i)) for i in range(3)]
            outcomes = await asyncio.wait_for(asyncio.gather(*rows, return_exceptions=True), 10)
            assert [str(outcome) for outcome in outcomes] == ["unexpected"] * 3

    asyncio.run(write())


def test_a_cancelled_task_takes_no_other_row_with_it(cluster: MiniCluster) -> None:
    async def write() -> None:
        async with aio.connect(cluster.master_address) as client:
            table = await new_table(client, "shared")

            async def insert(i: int) -> None:
                await table.insert((i, i))

            for turns in range(12):                 # of the loop, before one of them is cancelled
                client.cluster.locations.forget(table.id)
                tasks = [asyncio.create_task(insert(turns * 100 + i)) for i in range(20)]
                for _ in range(turns):
                    await asyncio.sleep(0)
                tasks[0].cancel()
                outcomes = await asyncio.gather(*tasks, return_exceptions=True)
                assert outcomes[1:] == [None] * 19
            found = {row[0] for row in await table.scanner().to_tuples()}
            assert found >= {turns * 100 + i for turns in range(12) for i in range(1, 20)}

    asyncio.run(write())


def test_a_scan_whose_reader_was_cancelled_goes_on_with_the_next_batch(cluster: MiniCluster) -> None:
    async def read() -> None:
        async with aio.connect(cluster.master_address) as client:
            table = await new_table(client, "read")
            await aio.gather([table.insert((i, i)) for i in range(20_000)])
            batches = aiter(table.scanner().set_batch_size_bytes(2000))
            found: list[int] = []
            cancelled = turns = 0
            while True:
                reading = asyncio.ensure_future(anext(batches, None))
                for _ in range(turns % 5):
                    await asyncio.sleep(0)
                if cancelled < 50 and reading.cancel():
                    cancelled, turns = cancelled + 1, turns + 1
                else:
                    turns = 0       # A server may always respond within so many turns, but never within none.
                try:
                    batch = await reading
                except asyncio.CancelledError:
                    continue
                if batch is None:
                    break
                found += [row[0] for row in batch.tuples()]
            assert cancelled == 50 and sorted(found) == list(range(20_000))

    asyncio.run(read())
