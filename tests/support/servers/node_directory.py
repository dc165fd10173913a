"""A master and tablet servers in this process, on directories that are laid out as those of nodes."""
from contextlib import AsyncExitStack, asynccontextmanager

from support.waiting import until

from kudu_servers import Master, TabletServer
from kudu_storage.client import aio
from kudu_storage.client.admin.alterations import set_properties
from kudu_storage.client.cluster.deadlines import Deadline

_FLAGS = {"rpc_bind_addresses": "127.0.0.1:0", "webserver_enabled": False}


class ServedNode:
    def __init__(self, stack, master):
        self._stack, self.master, self.servers = stack, master, []

    async def add_server(self, directory):
        server = TabletServer(fs_wal_dir=directory / "tserver", tserver_master_addrs=self.master.address, **_FLAGS)
        self.servers.append(await self._stack.enter_async_context(server))
        await server.ready()
        await until(lambda: all(_has_address(replica, server) for replica in server.manager.tablets()))

    async def grow(self, name, *directories):
        """Give a table three voters."""
        for directory in directories:
            await self.add_server(directory)
        await set_properties(self.client.cluster, name, Deadline(30), num_replicas=3)
        await until(lambda: all([len(replica.member.raft.state.configs.active.voters)
                                 for replica in server.manager.tablets()] == [3] for server in self.servers))


def _has_address(replica, server):
    return any(peer.address == server.address for peer in replica.member.raft.state.configs.committed.peers)


@asynccontextmanager
async def serving_node(directory):
    """Yields once the replicas' configurations have the server's address. Each start has new ports."""
    async with AsyncExitStack() as stack:
        node = ServedNode(stack, await stack.enter_async_context(Master(fs_wal_dir=directory / "master", **_FLAGS)))
        await node.add_server(directory)
        async with aio.connect(node.master.address) as node.client:
            yield node
