"""Outgoing RPCs to other servers: one channel for each, shared by all replicas of this server.

- RPCs to an unreachable server are dropped, not queued. While a connection is being established, at most
  EARLY_BYTES_MAX (or one RPC of any size) wait for it. Between two attempts, nothing waits.
- Only the channel backs off (kudu_storage.rpc.channel). Nothing else here delays a retry.
- An RPC that is not sent raises. One that is sent ends with exactly one `on_done`, called from the loop.
- An address that the leader master has announced overrides those in Raft configs, which may be older.
May not touch: files. Runs on one loop's thread.
"""
from collections.abc import Mapping
from typing import Final

from consensus.transport.addresses import split_address
from kudu_storage.common.limits import KIB, MIB
from kudu_storage.errors import ConnectionLost, RpcBackpressure
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.connection import ClientConnection, OnDone, State
from kudu_storage.rpc.core.framing import Method, Payload, size_bytes
from kudu_storage.rpc.options import ConnectionOptions

EARLY_BYTES_MAX: Final = 256 * KIB
# The most bytes queued for a peer that does not read: the core's window of requests, and some heartbeats.
QUEUE_BYTES_MAX: Final = 16 * MIB
CONNECT_S: Final = 3.0
# Servers retry all their RPCs, so they give a silent connection little time once a new one works.
RECOVERY_S: Final = 1.0


def default_options() -> ConnectionOptions:
    """Return the options of connections between servers. An idle connection closes, and reopens when needed."""
    return ConnectionOptions(queue_bytes_max=QUEUE_BYTES_MAX, connect_s=CONNECT_S, recovery_s=RECOVERY_S)


class Peers:
    """The addresses of other servers and the channels to them, by name."""

    def __init__(self, options: ConnectionOptions) -> None:
        self.options = options
        self.announced: dict[str, str] = {}     # The master's addresses override those in Raft configs.
        self._addresses: dict[str, str] = {}
        self._channels: dict[str, Channel] = {}
        self._closing: list[Channel] = []

    def set_address(self, name: str, address: str) -> None:
        """Set a server's address. RPCs in flight to its old address continue. Raises InvalidArgument.

        A new server may replace another for good, so the buffers of all lost connections are freed here.
        """
        address = self.announced.get(name, address)
        if self._addresses.get(name) == address:
            return
        split_address(address)
        self._addresses[name] = address
        for old in [other for other, channel in self._channels.items() if other == name or _is_lost(channel)]:
            self._closing.append(self._channels.pop(old))
        self._closing = [channel for channel in self._closing if not _is_idle(channel)]

    async def announce(self, addresses: Mapping[str, str]) -> None:
        """Take over addresses from the leader master. RPCs to the old ones fail at once: that process is gone."""
        self.announced.update(addresses)
        moved = {name: address for name, address in addresses.items() if self._addresses.get(name, address) != address}
        self._addresses.update(moved)
        old = [self._channels.pop(name) for name in moved if name in self._channels]
        self._closing += old        # for close(), should this be cancelled
        for channel in old:
            await channel.close()
        self._closing = [channel for channel in self._closing if channel not in old]

    def address(self, name: str) -> str | None:
        return self._addresses.get(name)

    def connection(self, name: str) -> ClientConnection | None:
        """Return the current connection, whether or not it is usable."""
        channel = self._channels.get(name)
        return None if channel is None else channel.connection

    def start_call(self, to: str, method: Method, payload: Payload, on_done: OnDone, timeout_s: float) -> None:
        """Start an RPC. Raises an RpcError if none of it will be sent, and InvalidArgument if it exceeds the frame size
        limit."""
        channel = self._channels.get(to)
        if channel is None:
            channel = self._channel(to)
        connection = channel.connection
        if connection is not None and connection.state is State.OPEN:
            connection.start_call(method, payload, on_done, timeout_s=timeout_s)
            return
        if connection is not None and connection.is_usable:
            waiting = connection.queued_bytes
            if waiting and waiting + size_bytes(payload) > EARLY_BYTES_MAX:
                raise RpcBackpressure(f"peer {to} is not connected, and {waiting} bytes are already queued for it")
        channel.start_call(method, payload, on_done, timeout_s=timeout_s)

    def _channel(self, name: str) -> Channel:
        address = self._addresses.get(name)
        if address is None:
            raise ConnectionLost(f"no address is known for peer {name}", maybe_sent=False)
        host, port = split_address(address)
        channel = self._channels[name] = Channel(host, port, self.options)
        return channel

    async def close(self) -> None:
        """Close all connections. RPCs in flight are lost."""
        channels = [*self._channels.values(), *self._closing]
        self._channels.clear()
        self._closing.clear()
        for channel in channels:
            await channel.close()


def _is_idle(channel: Channel) -> bool:
    return channel.connection is None or not channel.connection.in_flight


def _is_lost(channel: Channel) -> bool:
    return channel.connection is not None and not channel.connection.is_usable
