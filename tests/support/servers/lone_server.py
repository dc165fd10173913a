"""A tablet server in this process, without a master, and a caller for it."""
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from support.servers.tablet_calls import Caller, tablet_id
from support.waiting import until

from kudu_servers.tserver.server import TabletServer

ALONE = ("--tserver_master_addrs=", "--rpc_bind_addresses=127.0.0.1:0")
ONE = tablet_id(1).decode()


class Served(Caller):
    def __init__(self, server: TabletServer) -> None:
        super().__init__(server.address, server.uuid)
        self.server = server

    async def fill(self, *numbers: int) -> None:
        for number in numbers:
            assert await self.create(number) is None
            await self.write(number, range(100))

    async def flush(self) -> None:
        """Until the rows have left memory. The superblock names their rowset earlier, while they anchor the log."""
        await self.call("SetFlag", flag="flush_threshold_secs", value="0")
        tablets = self.server.manager.tablets()
        await until(lambda: not any(store.rows.row_count for tablet in tablets for store in tablet.rows.view.memory))
        assert all(tablet.superblock.rowsets for tablet in tablets)


@asynccontextmanager
async def serving(directory: Path, **flags: Any) -> AsyncIterator[Served]:
    async with TabletServer(*ALONE, fs_wal_dir=directory, **flags) as server:
        await server.ready()
        caller = Served(server)
        try:
            yield caller
        finally:
            await caller.channel.close()
