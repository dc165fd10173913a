"""Frames into a real cluster: in their order, from wherever they come."""
import asyncio
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from support.real_kudu.oracle import KuduBinaries, MiniCluster

import kudu_storage.client as kudu
from kudu_storage.client import aio, arrow_writes
from kudu_storage.client.client import Partitioning
from kudu_storage.client.cluster import writer
from kudu_storage.errors import ServerTooBusy

pyarrow = pytest.importorskip("pyarrow")


@pytest.fixture(scope="module")
def cluster(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    with MiniCluster(kudu, tmp_path_factory.mktemp("cluster"), tservers=1) as found:
        yield found


@pytest.fixture(scope="module")
def client(cluster: MiniCluster) -> kudu.Client:
    return kudu.connect(cluster.master_address)


def new_table(client: kudu.Client, name: str) -> kudu.Table:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("v", kudu.int64)
    client.create_table(name, builder.build(), Partitioning().set_range_partition_columns("id"), n_replicas=1)
    return client.table(name)


def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(arrow_writes, "BATCH_BYTES", 1000)


def test_a_table_is_copied_by_one_client(client: kudu.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    source, target = new_table(client, "source"), new_table(client, "target")
    small_batches(monkeypatch)
    source.insert_arrow(pyarrow.table({"id": range(5000), "v": range(5000)}))
    assert target.upsert_arrow(source.scanner().set_batch_size_bytes(1000)) == 5000
    assert sorted(target.scanner().read_all_tuples()) == [(i, i) for i in range(5000)]


def test_the_last_row_with_a_key_stands_also_when_an_earlier_batch_is_sent_again(
        client: kudu.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    table = new_table(client, "ordered")
    small_batches(monkeypatch)
    call, refused = writer.call_leader, []

    async def busy_at_first(*args: Any, **settings: Any) -> Any:
        deadline = args[6]                      # each batch has its own
        if not refused or (refused[0] is deadline and len(refused) < 6):
            refused.append(deadline)
            raise ServerTooBusy("ERROR_SERVER_TOO_BUSY: queue is full", code=4)
        return await call(*args, **settings)

    monkeypatch.setattr(writer, "call_leader", busy_at_first)
    table.upsert_arrow(pyarrow.table({"id": [1, 2] * 100, "v": range(200)}))
    assert len(refused) == 6
    assert sorted(table.scanner().read_all_tuples()) == [(1, 198), (2, 199)]


def test_a_frame_that_breaks_off_is_written_up_to_there(client: kudu.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    table = new_table(client, "broken")
    small_batches(monkeypatch)
    schema = pyarrow.schema([("id", pyarrow.int64()), ("v", pyarrow.int64())])

    def batches() -> Iterator[Any]:
        for i in range(10):
            yield pyarrow.record_batch([range(i * 100, i * 100 + 100)] * 2, schema=schema)
        raise OSError("the file is gone")

    with pytest.raises(Exception, match="the file is gone"):
        table.insert_arrow(pyarrow.RecordBatchReader.from_batches(schema, batches()))
    assert len(table.to_arrow()) == 1000


def test_a_cancelled_write_leaves_the_batch_that_is_being_encoded(cluster: MiniCluster, client: kudu.Client) -> None:
    table = new_table(client, "cancelled")
    schema = pyarrow.schema([("id", pyarrow.int64()), ("v", pyarrow.int64())])
    waits, may_end = threading.Event(), threading.Event()

    def batches() -> Iterator[Any]:
        yield pyarrow.record_batch([range(100)] * 2, schema=schema)
        waits.set()
        may_end.wait(60)

    async def cancel() -> None:
        async with aio.connect(cluster.master_address) as other:
            reader = pyarrow.RecordBatchReader.from_batches(schema, batches())
            writes = asyncio.ensure_future((await other.table(table.name)).insert_arrow(reader))
            await asyncio.to_thread(waits.wait, 60)
            writes.cancel()
            with pytest.raises(asyncio.CancelledError):
                await writes
            may_end.set()

    asyncio.run(cancel())
    assert len(table.to_arrow()) == 0
