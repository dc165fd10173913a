"""The asyncio client does what the synchronous one does."""
import pickle
from collections.abc import Iterator

import pyarrow
import pytest
from support.waiting import in_loop

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import schema_of
from kudu_storage.client import aio
from kudu_storage.errors import RowExists
from kudu_storage.table.sql.scannable import Scannable

pytestmark = pytest.mark.simulated_servers
SCHEMA = schema_of({"id": "int64 key", "text": "string"})
ROWS = [(i, str(i)) for i in range(10)]
# What only the synchronous client has, by the reason.
SESSIONS = {"new_session", *(f"new_{verb}{end}" for verb in ("insert", "upsert", "update", "delete")
                             for end in ("", "_ignore"))}
CURSORS = {"open", "close", "keep_alive", "has_more_rows", "next_batch", "read_next_batch_tuples"}
ROW_BY_ROW = {"rows"}       # A loop in asyncio gets batches, which have to_rows().
BLOCKING_CONSUMERS = {"scan_polars", "duckdb", *dir(Scannable)}
INTERNAL_OR_OF_KUDU_PYTHON = {"run", "is_shut_down", "table_from", "alter_table", "parent", "rename", "drop",
                              "deserialize_into_scanner"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1) as started:
        yield started


async def filled(client: aio.Client, name: str) -> aio.Table:
    table = await client.create_table(name, SCHEMA, kudu.Partitioning().add_hash_partitions("id", 2))
    await aio.gather([table.insert(row) for row in ROWS])
    return table


@pytest.mark.parametrize("synchronous", [kudu.Client, kudu.Table, kudu.Scanner, kudu.ScanToken, kudu.ScanTokenBuilder,
                                         kudu.client.TableAlterer])
def test_the_asyncio_client_has_every_applicable_synchronous_method(synchronous: type) -> None:
    lacking = {name for name in dir(synchronous) if name[0] != "_"} - set(dir(getattr(aio, synchronous.__name__)))
    assert lacking <= SESSIONS | CURSORS | ROW_BY_ROW | BLOCKING_CONSUMERS | INTERNAL_OR_OF_KUDU_PYTHON


@in_loop
async def test_an_awaited_client_administers_tables(cluster: LocalCluster) -> None:
    client = await aio.connect(cluster.master_addresses)
    try:
        assert client.master_addrs == [cluster.master_addresses] and len(await client.list_tablet_servers()) == 1
        table = await filled(client, "first")
        with pytest.raises(kudu.KuduInvalidArgument, match="No alter steps"):
            await client.new_table_alterer(table).alter()
        changes = client.new_table_alterer(table).rename("second")
        changes.add_column("added", kudu.int32, default=7)
        altered = await changes.alter()
        assert (altered.name, await altered.get(1)) == ("second", (1, "1", 7))
        assert (await client.table_exists("first"), await client.table_exists("second")) == (False, True)
        assert (await client.open_table("first", table.id)).name == "second"
        await client.soft_delete_table("second", 600)
        assert (await client.list_tables("second"), await client.list_soft_deleted_tables()) == ([], ["second"])
        await client.recall_table(table.id, "third")
        assert await (await client.table("third")).count() == len(ROWS)
    finally:
        await client.close()


@in_loop
async def test_the_asyncio_client_supports_each_kind_of_write(cluster: LocalCluster) -> None:
    async with aio.connect(cluster.master_addresses) as client:
        table = await filled(client, "writes")
        before = client.latest_observed_timestamp()
        assert await table.scanner().set_snapshot(before).count() == len(ROWS)
        with pytest.raises(RowExists):
            await table.insert((0, "again"))
        await aio.gather([table.insert_ignore((0, "again")), table.upsert_ignore((1, "new")),
                          table.update_ignore((99, "none")), table.delete_ignore((98,)), table.delete_ignore((2,))])
        assert await table.delete_arrow(pyarrow.table({"id": range(3, 10)})) == 7
        assert sorted(await table.scanner().read_all_tuples()) == [(0, "0"), (1, "new")]
        assert await table.get(2, at=before) == ROWS[2]


@in_loop
async def test_scans_count_report_their_server_and_time_out(cluster: LocalCluster) -> None:
    async with aio.connect(cluster.master_addresses) as client:
        table = await filled(client, "scans")
        scanner = table.scan(table["id"] >= 4, "text", limit=5)
        assert scanner.schema.names == ["text"] and await scanner.count() == 5
        assert {row async for batch in scanner.xbatches() for row in batch} < {(text,) for _, text in ROWS[4:]}
        assert scanner.get_current_server().uuid() == (await client.list_tablet_servers())[0].uuid()
        assert scanner.get_resource_metrics()["total_duration_nanos"] > 0
        cluster.pause(*cluster.tservers)
        try:
            with pytest.raises(kudu.KuduBadStatus, match=r"Timed out.* 0\.05 s"):
                await table.scanner().set_timeout_ms(50).count()
        finally:
            cluster.resume(*cluster.tservers)


@in_loop
async def test_a_loop_that_closes_its_batches_ends_quietly(cluster: LocalCluster) -> None:
    async with aio.connect(cluster.master_addresses) as client:
        batches, rows = (await filled(client, "closed")).scanner().xbatches(), []
        async for batch in batches:
            rows += batch
            await batches.aclose()
        assert 0 < len(rows) < len(ROWS)


@in_loop
async def test_tokens_are_read_here_after_serializing_and_by_synchronous_workers(cluster: LocalCluster) -> None:
    async with aio.connect(cluster.master_addresses) as client:
        table = await filled(client, "tokens")
        tokens = await table.scan_token_builder().add_predicate(table["id"] < 8).set_read_mode("snapshot").build()
        await table.delete((0,))
        parts = [await token.into_kudu_scanner().to_tuples() for token in tokens]
        assert len(parts) == 2 and sorted(parts[0] + parts[1]) == ROWS[:8]
        for token, part in zip(tokens, parts, strict=True):
            assert await (await client.deserialize_token_into_scanner(token.serialize())).to_tuples() == part
            assert pickle.loads(pickle.dumps(token)).into_kudu_scanner().read_all_tuples() == part
