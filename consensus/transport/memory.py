"""An in-memory transport for replicas that share a process and an event loop. Messages are not serialized.

    network = MemoryNetwork()
    RaftReplica(..., me="a", transport=network.transport("a"))

As over a network, delivery is not guaranteed, nothing is delivered from within a call, and a replica that stops resets
its connections. Payloads are not copied. May not touch: files, sockets.
"""
import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from consensus.raft.configuration import Config
from consensus.raft.inputs import SendFailed
from consensus.raft.messages import Outgoing, UpdateRequest, UpdateResponse, VoteResponse
from consensus.raft.origin import Origin
from consensus.transport.names import Names
from kudu_storage.common.background.tasks import shielded
from kudu_storage.errors import ConnectionLost, NoSuchMethod, ReplicaError
from kudu_storage.rpc.core.codes import RpcCode


class _Call(NamedTuple):
    """A sender that waits for a response."""

    caller: str


class MemoryNetwork:
    """An in-memory network for replicas in one event loop, with partitions for tests."""

    def __init__(self) -> None:
        self.names = Names()
        self._here: dict[str, MemoryTransport] = {}
        self._blocked: set[tuple[str, str]] = set()

    def transport(self, me: str) -> MemoryTransport:
        """Return the transport for the replica named `me`, to be passed to `RaftReplica`."""
        self.names.add(me)
        return MemoryTransport(self, me)

    # -- faults --------------------------------------------------------------------------------------------------------
    def isolate(self, name: str) -> None:
        """Drop all messages to and from a replica until `heal()` is called."""
        for other in self._here:
            self._blocked |= {(name, other), (other, name)}

    def heal(self) -> None:
        """Remove all partitions."""
        self._blocked.clear()

    # -- for transports ------------------------------------------------------------------------------------------------
    def join(self, transport: MemoryTransport) -> None:
        """Connect a transport. The transport calls this when it starts."""
        self._here[transport.me] = transport

    def leave(self, transport: MemoryTransport) -> None:
        """Disconnect a transport. The transport calls this when it stops."""
        if self._here.get(transport.me) is transport:
            del self._here[transport.me]
            for other in self._here.values():
                if (transport.me, other.me) not in self._blocked:
                    other.lost(transport.me)

    def carry(self, sender: str, to: str, message: Any, call: object) -> bool:
        """Deliver a message, and return whether there is a replica to receive it."""
        if (sender, to) in self._blocked:
            return True             # the sender does not learn that it is lost
        target = self._here.get(to)
        if target is None:
            return False
        target.take(sender, message, call)
        return True

    async def copy(self, sender: str, to: str, data: bytes) -> None:
        """Deliver a leader's snapshot to a peer."""
        await asyncio.sleep(0)
        target = self._here.get(to)
        if target is None or target.on_copy is None or (sender, to) in self._blocked or (to, sender) in self._blocked:
            raise ConnectionLost(f"{to} cannot be reached", maybe_sent=False)
        await shielded(target.on_copy(data))      # As over a network, it completes without the sender.

    async def read_index(self, sender: str, leader: str, timeout_s: float) -> int | None:
        """Ask a leader for the index that a follower's read must wait for. Returns None if it does not tell."""
        if (target := self._reachable(sender, leader)) is not None and target.on_read_index is not None:
            with contextlib.suppress(ReplicaError):
                return await target.on_read_index(timeout_s)
        return None

    async def _compare(self, sender: str, to: str, request: bytes) -> bytes:
        if (target := self._reachable(sender, to)) is not None:
            if target.on_compare is None:       # A user's own transport wraps it.
                raise NoSuchMethod(f"{to} does not compare outcomes", code=RpcCode.ERROR_NO_SUCH_SERVICE)
            with contextlib.suppress(ReplicaError):
                return await target.on_compare(request)
        raise ConnectionLost(f"{to} cannot be reached")

    def _reachable(self, sender: str, to: str) -> MemoryTransport | None:
        return None if {(sender, to), (to, sender)} & self._blocked else self._here.get(to)


class MemoryTransport:
    """One replica's end of a MemoryNetwork. Implements consensus.member.ports.Network."""

    def __init__(self, network: MemoryNetwork, me: str) -> None:
        self.me = me
        self.names = network.names
        self._network = network
        self.on_copy: Callable[[bytes], Awaitable[None]] | None = None
        self.on_read_index: Callable[[float], Awaitable[int]] | None = None
        self.on_compare: Callable[[bytes], Awaitable[bytes]] | None = None
        self.on_initial_config: Callable[[], tuple[Config, int] | None] = lambda: None
        self.on_failure: Callable[[str, str], None] | None = None   # never called: a peer can only be gone
        self._deliver: Callable[[str, Any, object], None] | None = None
        self._on_connection: Callable[[str, bool], None] | None = None
        self._call = _Call(me)
        self._arrived: list[tuple[str, Any, object]] = []

    async def start(self, deliver: Callable[[str, Any, object], None],
                    on_connection: Callable[[str, bool], None] | None = None) -> None:
        self._loop = asyncio.get_running_loop()
        self._deliver, self._on_connection = deliver, on_connection
        self._network.join(self)

    async def stop(self) -> None:
        self._network.leave(self)
        self._deliver = self._on_connection = None
        self._arrived.clear()

    def set_address(self, peer: str, address: str) -> None:
        """Do nothing: addresses are not needed within one process."""

    def send(self, to: str, message: Outgoing) -> None:
        if not self._network.carry(self.me, to, message, self._call) and type(message) is UpdateRequest:
            self.take(to, SendFailed(to, message.seq), None)

    def reply(self, call: object, message: UpdateResponse | VoteResponse) -> None:
        if isinstance(call, _Call):
            self._network.carry(self.me, call.caller, message, None)

    async def copy(self, to: str, data: bytes) -> None:
        """Send a snapshot and wait until it is installed. Raises ConnectionLost."""
        await self._network.copy(self.me, to, data)

    async def read_index_of(self, leader: str, timeout_s: float) -> int | None:
        return await self._network.read_index(self.me, leader, timeout_s)

    async def initial_config_of(self, peer: str, _: Origin) -> tuple[Config, int] | None:
        """Return the config and the term of a peer that leads with its group's initial config."""
        target = self._network._reachable(self.me, peer)
        return None if target is None else target.on_initial_config()

    async def compare(self, peer: str, request: bytes, timeout_s: float) -> bytes:
        return await self._network._compare(self.me, peer, request)

    def take(self, sender: str, message: Any, call: object) -> None:
        if not self._arrived:
            self._loop.call_soon(self._hand_over)
        self._arrived.append((sender, message, call))

    def lost(self, peer: str) -> None:
        """The connection to a peer was reset."""
        if self._on_connection is not None:
            self._loop.call_soon(self._on_connection, peer, False)

    def _hand_over(self) -> None:
        arrived, self._arrived = self._arrived, []
        for sender, message, call in arrived:
            if self._deliver is not None:
                self._deliver(sender, message, call)
