"""Keeps a lone node from moving while a copy of its directory, or the original, is served at its former address.

Its master would find that rival only later, and its tablet server would then mark its files as a copy for good. A rival
that does not respond is not found here, but gets none of this node's writes either.
"""
import asyncio
import os
from typing import Final

from consensus.transport.addresses import split_address
from kudu_servers.master.group import CONSENSUS
from kudu_servers.node.settings import Settings, master_address
from kudu_storage.client.cluster.access import connection_options
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.servers import Servers
from kudu_storage.errors import DirectoryLocked, KuduStorageError
from kudu_storage.fs.file_system import server_instance
from kudu_storage.fs.files.layout import NODE_MASTER, NODE_TSERVER
from kudu_storage.fs.roots import server_roots
from kudu_storage.rpc.proxy import Proxy

_ASK_S: Final = 2.0


def refuse_copy(directory: str, settings: Settings, address: str) -> None:
    """Raise DirectoryLocked if a server at this address has the UUID of one in the directory. Blocks."""
    async def has_twin(servers: Servers, name: str, at: str) -> bool:
        try:
            uuid = server_instance(server_roots(os.path.join(directory, name), "", "")).uuid
            async with asyncio.timeout(_ASK_S):
                reply = await Proxy(servers.channel(Address(*split_address(at))), CONSENSUS).call("GetNodeInstance")
        except (KuduStorageError, OSError):
            return False
        return bool(reply.message.node_instance.permanent_uuid == uuid.encode())

    async def is_copy() -> bool:
        servers = Servers(connection_options(tls=settings.tls))
        try:
            return any(await asyncio.gather(has_twin(servers, NODE_TSERVER, address),
                                            has_twin(servers, NODE_MASTER, master_address(address))))
        finally:
            await servers.close()

    if asyncio.run(is_copy()):
        raise DirectoryLocked(f"this node already runs at {address}, from a copy or the original of this directory",
                              path=directory, advice="closing that node first")
