"""One conversation with a real server, on a connection of its own."""
import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from support.real_kudu import oracle

from kudu_storage.rpc import ConnectionOptions, Proxy, connect
from kudu_storage.rpc.connection import ClientConnection

GENERIC = "kudu.server.GenericService"


def talk(server: oracle.Server, conversation: Callable[[ClientConnection], Awaitable[Any]] | None = None,
         **options: Any) -> Any:
    """Talk to a server; without a conversation ask who it is, and give what was agreed."""
    async def ask(connection: ClientConnection) -> Any:
        status = (await Proxy(connection, GENERIC).call("GetStatus")).message.status
        assert status.node_instance.permanent_uuid.decode() == server.uuid
        return connection.agreed

    async def run() -> Any:
        assert server.address is not None
        host, _, port = server.address.partition(":")
        connection = await connect(host, int(port), ConnectionOptions(**options))
        try:
            return await (conversation or ask)(connection)
        finally:
            await connection.close()

    return asyncio.run(run())
