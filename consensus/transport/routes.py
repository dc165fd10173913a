"""Routes incoming messages by tablet id: one Route for each replica of this server.

A route also records which connection each peer uses, so that the exit of a peer's process is noticed at once.
May not touch: sockets. Runs on one loop's thread.
"""
from collections.abc import Callable
from functools import partial
from typing import Protocol

from consensus.raft.inputs import SendFailed
from consensus.raft.messages import Message
from consensus.raft.status import Status
from consensus.transport._native import FastPathWire, IncomingCall
from consensus.transport.codes import TabletRefusal
from consensus.transport.names import Names
from consensus.transport.ports import ReplicaAdmin, TabletCopier
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.services import Peer

# A peer's connection is up, or its process is gone. From the loop; must not block.
type OnConnection = Callable[[str, bool], None]


class Deliver(Protocol):
    """Delivers a message, from the loop, and must not block. `call` is for `reply`; responses and RunElection have
    None."""

    def __call__(self, from_peer: str, message: Message | SendFailed, call: IncomingCall | None, /) -> None: ...


class Route:
    """One replica of this server."""

    def __init__(self, tablet_id: str, names: Names, deliver: Deliver, on_connection: OnConnection | None,
                 admin: ReplicaAdmin | None) -> None:
        self.tablet_id, self.names, self.deliver, self.admin = tablet_id, names, deliver, admin
        self.on_connection = on_connection
        self.copier: TabletCopier | None = admin
        self.status: Callable[[], Status | None] = (lambda: None) if admin is None else admin.status
        self.refusal: TabletRefusal | None = None   # a tombstone's response to all RPCs but votes and tablet copies
        self.fast_path_wire: FastPathWire | None = None
        self.calls: set[IncomingCall] = set()       # RPCs that await a response
        self.heard: dict[Peer, str] = {}            # the peer that uses each connection
        self._callbacks: dict[Peer, Callable[[Exception | None], None]] = {}

    def take(self, call: IncomingCall, sender: str) -> None:
        """Record a request that awaits a response, and the connection that `sender` used."""
        call.route = self
        self.calls.add(call)
        connection = call.request.peer
        if self.heard.get(connection) != sender:
            self._hear(connection, sender)

    def _hear(self, connection: Peer, sender: str) -> None:
        # Only a sender's latest connection counts. An earlier one may be dead and stay open here for a minute, which
        # would hide the end of the latest one and so delay an election.
        earlier = [known for known, name in self.heard.items() if name == sender]
        for known in earlier:
            del self.heard[known]
        self.heard[connection] = sender
        if connection not in self._callbacks:
            callback = self._callbacks[connection] = partial(self._ended, connection)
            connection.end_callbacks.append(callback)
        if not earlier and self.on_connection is not None:
            self.on_connection(sender, True)

    def _ended(self, connection: Peer, error: Exception | None) -> None:
        del error   # however it ended: a live leader keeps its connection
        self._callbacks.pop(connection, None)
        sender = self.heard.pop(connection, None)
        if sender is not None and self.on_connection is not None:
            self.on_connection(sender, False)

    def close(self) -> None:
        """Stop delivering messages, and fail the RPCs that await a response."""
        self.on_connection = None
        for connection, callback in self._callbacks.items():
            if callback in connection.end_callbacks:
                connection.end_callbacks.remove(callback)
        self._callbacks.clear()
        self.heard.clear()
        calls, self.calls = self.calls, set()
        for call in calls:
            if not call.request.answered:
                call.request.fail("Service unavailable: the replica is shutting down",
                                  RpcCode.ERROR_UNAVAILABLE)
