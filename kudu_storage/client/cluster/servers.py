"""Connections to a cluster's servers: one for each address, opened on first use."""
import asyncio
from typing import Final

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.connection import State
from kudu_storage.rpc.options import ConnectionOptions
from kudu_storage.rpc.proxy import Proxy

MASTER: Final = "kudu.master.MasterService"
TABLET_SERVER: Final = "kudu.tserver.TabletServerService"
CLOCK: Final = "kudu.server.GenericService"


class Servers:
    """A channel for each address. Runs on the event loop."""

    def __init__(self, options: ConnectionOptions) -> None:
        self.options = options
        self._channels: dict[Address, Channel] = {}
        self._closed = False

    def channel(self, address: Address) -> Channel:
        """Return the channel, which connects on its first RPC. Raises KuduAborted after close()."""
        if self._closed:
            raise statuses.cluster_error(statuses.ABORTED, "the client was closed",
                                         advice="close the client only after its operations have finished")
        found = self._channels.get(address)
        if found is None:
            found = self._channels[address] = Channel(address.host, address.port, self.options)
        return found

    def open_channel(self, address: Address) -> Channel | None:
        """Return the channel if its connection is open. The event loop need not be running."""
        found = self._channels.get(address)
        connection = None if found is None else found.connection
        return found if connection is not None and connection.state is State.OPEN else None

    def is_current(self, channel: Channel) -> bool:
        """Whether the channel has not been given up by reconnect() or close(). Any thread may ask."""
        return self._channels.get(Address(channel.host, channel.port)) is channel

    def proxy(self, address: Address, service: str) -> Proxy:
        return Proxy(self.channel(address), service)

    async def reconnect(self, grace_s: float = 1.0) -> None:
        """Close all connections, so that later RPCs negotiate again. RPCs in flight get `grace_s` to finish."""
        channels, self._channels = list(self._channels.values()), {}
        await asyncio.gather(*(channel.close(grace_s) for channel in channels))

    async def close(self) -> None:
        """Close permanently: operations in flight fail, and do not reconnect."""
        self._closed = True
        await self.reconnect()
