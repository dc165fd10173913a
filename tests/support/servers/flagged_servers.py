"""Servers in this process whose flags are changed by the SetFlag RPC."""
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from support.servers.master_calls import MasterCaller
from support.servers.tablet_calls import COLUMNS, Caller, tablet_id

from kudu_servers.base.lifecycle import Server
from kudu_servers.master import Master
from kudu_servers.tserver.server import TabletServer

LOCAL = {"rpc_bind_addresses": "127.0.0.1:0", "webserver_enabled": False}


class Operator(Caller):
    def __init__(self, server: Server) -> None:
        super().__init__(server.address, server.uuid)
        self.server: Any = server

    async def try_set(self, flag: str, value: object, **fields: bool) -> str:
        """The name of the result code."""
        response = await self.call("SetFlag", flag=flag, value=str(value), **fields)
        return str(response.Code.Name(response.result))

    async def set(self, flag: str, value: object, **fields: bool) -> None:
        assert await self.try_set(flag, value, **fields) == "SUCCESS"

    async def scan(self, number: int, batch_size_bytes: int | None = None, **fields: Any) -> Any:
        """The first response of a scan. fields: of the NewScanRequestPB."""
        return await self.call("Scan", call_seq_id=0, batch_size_bytes=batch_size_bytes, new_scan_request={
            "tablet_id": tablet_id(number), "projected_columns": COLUMNS, **fields})


@asynccontextmanager
async def operating(server: Master | TabletServer) -> AsyncIterator[Operator]:
    async with server:
        await server.ready()
        operator = Operator(server)
        try:
            yield operator
        finally:
            await operator.channel.close()


@asynccontextmanager
async def tablet_server(directory: Path, row_count: int = 0, **flags: Any) -> AsyncIterator[Operator]:
    """Without a master by default. If it is given rows, it has tablet 1 with so many."""
    server = TabletServer(**{"fs_wal_dir": directory, "tserver_master_addrs": "", **LOCAL, **flags})
    async with operating(server) as operator:
        if row_count:
            assert await operator.create(1) is None
            await operator.write(1, range(row_count))
        yield operator


@asynccontextmanager
async def master(directory: Path, **flags: Any) -> AsyncIterator[tuple[Operator, MasterCaller]]:
    async with operating(Master(**{"fs_wal_dir": directory, **LOCAL, **flags})) as operator:
        caller = MasterCaller(operator.server.address)
        try:
            yield operator, caller
        finally:
            await caller.channel.close()
