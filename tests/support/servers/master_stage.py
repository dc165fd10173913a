"""Masters and tablet servers in this process, by name."""
import contextlib
from pathlib import Path
from typing import Any

from support.ports import reserve_address
from support.servers.master_calls import SERVICE, MasterCaller, SimulatedServer
from support.waiting import until, until_result

from consensus.transport.addresses import split_address
from kudu_servers.master import Master
from kudu_servers.tserver.server import TabletServer
from kudu_storage.rpc import ConnectionOptions, Proxy, connect
from kudu_storage.rpc.proxy import typed_method

QUICK = {"raft_heartbeat_interval_ms": 100, "webserver_enabled": False}
NO_SERVERS = {"catalog_manager_check_ts_count_for_create_table": False}


class Stage(contextlib.AsyncExitStack):
    """Servers by the name of their directory, each at an address of its own."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.folder, self._addresses = directory, {}

    def address(self, name: str) -> str:
        if name not in self._addresses:
            self._addresses[name] = reserve_address()
        return self._addresses[name]

    async def _start(self, kind: Any, name: str, flags: dict[str, Any]) -> Any:
        return await self.enter_async_context(kind(**{
            "fs_wal_dir": self.folder / name, "rpc_bind_addresses": self.address(name), **QUICK, **flags}))

    async def master(self, name: str = "m", group: str = "", **flags: Any) -> Master:
        master = await self._start(Master, name, {"master_addresses": [*map(self.address, group)],
                                                  "catalog_manager_bg_task_wait_ms": 20, **flags})
        if len(group) < 2:
            await master.ready()
        return master

    async def tserver(self, name: str, **flags: Any) -> TabletServer:
        server = await self._start(TabletServer, name, {"tserver_master_addrs": self.address("m"),
                                                        "heartbeat_interval_ms": 50, **flags})
        await server.ready()
        return server

    async def simulated(self, count: int) -> dict[bytes, SimulatedServer]:
        servers = [await self.enter_async_context(SimulatedServer(self.address("m"))) for _ in range(count)]
        return {server.uuid: server for server in servers}

    def caller(self, master: Master) -> MasterCaller:
        caller = MasterCaller(master.address)
        self.push_async_callback(caller.channel.close)
        return caller

    async def leading(self, masters: list[Master]) -> Master:
        return await until(lambda: next((master for master in masters if master.leader), None))

    async def ask_leader(self, masters: list[Master], method: str, /, **fields: Any) -> Any:
        """As a client does: a master that has just been elected may be deposed before the call reaches it."""
        callers = {master: self.caller(master) for master in masters}

        async def ask() -> Any:
            return await callers[await self.leading(masters)].call(method, **fields)

        return await until_result(ask, lambda response: response.error.code not in (
            response.error.NOT_THE_LEADER, response.error.CATALOG_MANAGER_NOT_INITIALIZED))


async def takes_tokens(*masters):
    terms = [master.base.keyring.terms for master in masters]
    await until(lambda: all(each.check_token and each.tls.is_signed for each in terms))
    for master in masters:
        await master.ready()


async def ask(master, method="ConnectToMaster", fields=None, **options):
    """The response, and how the caller was known."""
    connection = await connect(*split_address(master.address), ConnectionOptions(**options))
    try:
        request = typed_method(SERVICE, method).request_type(**fields or {})
        return (await Proxy(connection, SERVICE).call(method, request)).message, connection.agreed.authentication
    finally:
        await connection.close()
