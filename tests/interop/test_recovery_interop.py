"""Rebuilds of an archived tablet that a real server has written in between, which rewrites its log when it starts."""
import asyncio
from pathlib import Path

import pytest
from support.effort import tries
from support.models.backed_up_service import Service
from support.models.eventful_life import EventfulTablet
from support.real_kudu import oracle
from support.replicas.tablet_group import SERVICE
from support.tablet.write_requests import INT64, STRING, write_request
from support.taking_turns import running
from support.waiting import until_result

from consensus.transport.addresses import split_address
from kudu_storage import archive
from kudu_storage.rpc import Channel
from kudu_storage.rpc.proxy import CallOptions, Proxy
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import ColumnSchema, Schema

COLUMNS = Schema((ColumnSchema("id", INT64, is_key=True), ColumnSchema("text", STRING, nullable=True)))


async def upsert(address: str, tablet_id: str, rows: list[dict]) -> None:
    channel = Channel(*split_address(address))
    request = write_request([(RowOp.UPSERT, (row["id"], row["text"])) for row in rows], COLUMNS, tablet_id)

    async def is_written() -> bool:
        response = (await Proxy(channel, SERVICE).call("Write", request, CallOptions(timeout_s=30))).message
        assert not response.per_row_errors
        return not response.HasField("error")       # It may not lead yet.

    try:
        await until_result(is_written)
    finally:
        await channel.close()


@pytest.mark.parametrize("seed", range(0, 2 * tries(3), 2))     # An odd seed encrypts the tablet.
def test_a_rebuild_follows_the_operations_through_rewritten_logs(kudu: oracle.KuduBinaries, tmp_path: Path,
                                                                 seed: int) -> None:
    life = EventfulTablet(tmp_path, seed)

    def real_server() -> None:
        [superblock] = (life.live / "tablet-meta").iterdir()
        (directory := tmp_path / f"server-{len(life.events)}").mkdir()
        life.live.rename(directory / "fs")
        with running(kudu, directory) as server:
            assert server.bootstrap(superblock.name).complete
            rows = [{"id": life.random.randrange(60), "text": life.random.randbytes(4).hex()} for _ in range(4)]
            asyncio.run(upsert(server.server.address, superblock.name, rows))
        for row in rows:
            life.life.rows.setdefault(row["id"], dict(life.life.added)).update(row)
        (directory / "fs").rename(life.live)
        life.serve(1)

    life.live_through(6, [real_server] * 2)


def test_a_rewritten_log_is_no_fork_once_its_beginning_has_expired(kudu: oracle.KuduBinaries, tmp_path: Path) -> None:
    service = Service("tablet", str(tmp_path / "fs"), str(tmp_path / "safe"))
    service.days(1, 2)
    [superblock] = (tmp_path / "fs/tablet-meta").iterdir()
    with running(kudu, tmp_path) as server:
        assert server.bootstrap(superblock.name).complete
    for number in range(3, 9):
        service.days(number)
        assert (archive.expire(service.location, keep=1)[0].problems, service.problems()) == ((), "")
    assert service.restored(str(tmp_path / "out"), "fs") == list(range(1, 9))
