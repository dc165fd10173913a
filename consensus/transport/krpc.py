"""The transport between replicas in different processes: Kudu's ConsensusService over Kudu RPC.

    endpoint = Endpoint("a", "127.0.0.1:7050", peers={"b": "127.0.0.1:7051", "c": "127.0.0.1:7052"})
    transport = endpoint.transport(tablet_id, admin=driver)
    await transport.start(deliver, on_connection)
    transport.send("b", request)            # deliver("b", response or SendFailed, None) follows
    transport.reply(call, response)         # responds to deliver("b", request, call)
    await transport.stop()

One Endpoint is one server process: its uuid, its listening socket, its connections to others. Many replicas share it.

- Nothing is delivered from within `send`, `reply` or `start`: always from the loop, one at a time.
- Each UpdateRequest sent has one outcome: an UpdateResponse, or a SendFailed. Vote requests and RunElection may have
  none, which the core handles with its timeouts.
- After `stop` nothing is delivered. Pending requests get an error.
- Operations are encoded once per range, not once per peer.
May not touch: files. Runs on one loop's thread.
"""
import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from consensus.raft.configuration import Config
from consensus.raft.inputs import SendFailed, SendFailure
from consensus.raft.messages import (
    Message,
    Outgoing,
    RequestPayload,
    Run,
    RunElection,
    UpdateRequest,
    UpdateResponse,
    VoteRequest,
    VoteResponse,
)
from consensus.raft.origin import Origin
from consensus.transport import wire
from consensus.transport._native import FastPathWire, IncomingCall, fixed64_field
from consensus.transport.addresses import join_address, split_address
from consensus.transport.configs import config_from
from consensus.transport.extras import GROUP_ID_FIELD
from consensus.transport.failure_messages import why_failed
from consensus.transport.identity import generic_service
from consensus.transport.names import Names
from consensus.transport.peers import Peers, default_options
from consensus.transport.ports import ReplicaAdmin, TabletCopier
from consensus.transport.routes import Deliver, OnConnection, Route
from consensus.transport.service import SERVICE, ConsensusService
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame, InvalidArgument, RemoteError, RpcBackpressure, RpcError
from kudu_storage.rpc.connection import ClientConnection, OnDone, Reply
from kudu_storage.rpc.core.framing import COPY_BYTES_MAX, Method, Payload
from kudu_storage.rpc.options import ConnectionOptions, ServerOptions
from kudu_storage.rpc.server import Server
from kudu_storage.rpc.services import ServiceRegistry

# (peer, reason): an RPC failed, or was rejected before it reached a replica.
OnFailure = Callable[[str, str], None]
_UPDATE: Final = Method(SERVICE, "UpdateConsensus")
_VOTE: Final = Method(SERVICE, "RequestConsensusVote")
_RUN_ELECTION: Final = Method(SERVICE, "RunLeaderElection")
_GET_STATE: Final = Method(SERVICE, "GetConsensusState")


@dataclass(frozen=True, slots=True)
class TransportOptions:
    """Timeouts and limits of the RPCs between replicas.

    Args:
        update_timeout_s: The timeout of an update. The response waits for durability, so this must cover a slow disk.
            Until it expires, a peer that vanished silently keeps the leader's window full.
        vote_timeout_s: The timeout of a vote request. A vote that arrives after the next attempt is useless.
        generic_service: Serve GenericService.GetStatus, which the `kudu` tool calls first.
    """

    update_timeout_s: float = 10.0
    vote_timeout_s: float = 1.5
    generic_service: bool = True

    def __post_init__(self) -> None:
        if self.update_timeout_s <= 0 or self.vote_timeout_s <= 0:
            raise InvalidArgument(f"a transport option is out of range: {self}")


class Endpoint:
    """One RPC server and its connections to peers, which the replicas of many groups can share."""

    def __init__(self, me: str, address: str, *, peers: Mapping[str, str] | None = None,
                 options: TransportOptions | None = None, connection_options: ConnectionOptions | None = None,
                 server_options: ServerOptions | None = None, registry: ServiceRegistry | None = None,
                 copier: TabletCopier | None = None) -> None:
        """Configure the endpoint. It does not listen before `start()`.

        Args:
            me: This server's name or UUID.
            address: The "host:port" to listen on. With port 0, the kernel chooses a port.
            peers: The names or UUIDs of other servers, with their addresses.
            options: Timeouts and limits of the RPCs between replicas.
            connection_options: Options of outgoing connections.
            server_options: Options of incoming connections.
            registry: Further RPC services to serve.
            copier: The handler of StartTabletCopy requests.
        """
        host, _, port = address.rpartition(":")
        self._bind = (host.removeprefix("[").removesuffix("]"), 0) if port == "0" else split_address(address)
        self.me = me
        self.options = options or TransportOptions()
        self.names = Names([me, *(peers or {})])
        self.uuid = self.names.uuid(me)
        """The UUID under which peers know this endpoint."""
        self.peers = Peers(connection_options or default_options())
        for name, where in (peers or {}).items():
            self.set_address(name, where)
        self.instance_seqno = time.time_ns() // 1000
        self.service = ConsensusService(self.names, me, self.instance_seqno, copier)
        self.registry = registry or ServiceRegistry()
        """Its RPC services, to which more can be added."""
        self.registry.add(self.service.service())
        if self.options.generic_service:
            self.registry.add(generic_service(self))
        self._server_options = server_options
        self._server: Server | None = None
        self._starting: asyncio.Future[None] | None = None
        self._users = 0

    @property
    def server(self) -> Server | None:
        """The RPC server, or None if the endpoint is not started."""
        return self._server

    @property
    def address(self) -> str:
        """The address that the endpoint listens on or, before it is started, the configured one."""
        if self._server is not None and self._server.addresses:
            return join_address(*self._server.addresses[0])
        return join_address(*self._bind)

    def set_address(self, name: str, address: str) -> None:
        """Set or change a peer's address. Raises `InvalidArgument` if the address is invalid."""
        if name != self.me:
            self.names.add(name)
            self.peers.set_address(name, address)

    def transport(self, tablet_id: str, admin: ReplicaAdmin | None = None) -> KrpcTransport:
        """Return the transport of one replica. Without `admin`, it serves no administrative RPCs."""
        return KrpcTransport(self, tablet_id, admin)

    async def start(self) -> None:
        """Start listening, unless already started. Each `start()` needs a matching `stop()`.

        Raises:
            ConnectionLost: The endpoint cannot listen on its address.
        """
        self._users += 1
        try:
            while self._starting is not None:
                await asyncio.wait([self._starting])
            if self._server is None:
                await self._listen()
        except BaseException:
            self._users -= 1
            raise

    async def _listen(self) -> None:
        self._starting = asyncio.get_running_loop().create_future()
        server = Server(self.registry, self._server_options)
        try:
            await server.start(*self._bind)
            server.keep_port_from_children()
            self._server = server
            self._bind = server.addresses[0]
        finally:
            self._starting.set_result(None)
            self._starting = None

    async def stop(self, grace_s: float = 0.0) -> None:
        """Undo one `start()`. The last `stop()` closes the endpoint, and gives RPCs in flight `grace_s` seconds."""
        self._users -= 1
        if self._users or self._server is None:
            return
        server, self._server = self._server, None
        await server.stop(grace_s)
        await self.peers.close()


class KrpcTransport:
    """Connects one replica with its peers. Implements consensus.member.ports.Network, except for snapshots, which
    CopyingTransport adds."""

    allows_fast_path = True      # subclasses do not inherit this: see Driver.start

    def __init__(self, endpoint: Endpoint, tablet_id: str, admin: ReplicaAdmin | None = None) -> None:
        if not tablet_id or len(tablet_id.encode()) > wire.TABLET_ID_BYTES_MAX:
            raise InvalidArgument(f"{tablet_id!r} is not a valid tablet id")
        self.endpoint, self.tablet_id, self.admin = endpoint, tablet_id, admin
        self.names = endpoint.names
        self._peers = endpoint.peers
        self._options = endpoint.options
        self.on_failure: OnFailure | None = None
        self._deliver: Deliver | None = None
        self._route: Route | None = None
        self._encoders: dict[str, wire.UpdateEncoder] = {}
        # The operations that were encoded last, and which they are: the first index and the last id (R5).
        self._ops_key: tuple[object, ...] | None = None
        self._ops: tuple[bytes, ...] = ()
        self.fast_path_wire = FastPathWire(endpoint.me, self.names, _UPDATE, self._options.update_timeout_s,
                                           self._connection_to, self._updated)

    async def start(self, deliver: Deliver, on_connection: OnConnection | None = None) -> None:
        """Start listening, and deliver this replica's messages."""
        assert self._route is None, "started twice"
        route = Route(self.tablet_id, self.names, deliver, on_connection, self.admin)
        route.fast_path_wire = self.fast_path_wire
        self.endpoint.service.add(route)
        self._route, self._deliver = route, deliver
        self._loop = asyncio.get_running_loop()
        try:
            await self.endpoint.start()
        except BaseException:
            self._detach()
            raise

    async def stop(self) -> None:
        """Stop delivering messages."""
        if self._route is not None:
            self._detach()
            await self.endpoint.stop()

    def _detach(self) -> None:
        route, self._route, self._deliver = self._route, None, None
        self._ops_key, self._ops = None, ()
        self.fast_path_wire.driver = None
        if route is not None:
            self.endpoint.service.remove(route)

    def set_address(self, peer: str, address: str) -> None:
        """Set a peer's address, as given by a config."""
        self.endpoint.set_address(peer, address)

    # -- sending -------------------------------------------------------------------------------------------------------
    def send(self, to: str, message: Outgoing) -> None:
        """Send a message. Delivery is not guaranteed."""
        kind = type(message)
        if kind is UpdateRequest:
            self._send_update(to, message)      # type: ignore[arg-type]  # as just found
        elif kind is VoteRequest:
            self._send_vote(to, message)        # type: ignore[arg-type]
        else:
            assert kind is RunElection, message
            self._call(to, _RUN_ELECTION, wire.encode_run_election(self.tablet_id, to, self.names), _ignore,
                       self._options.vote_timeout_s)

    async def committed_config_of(self, peer: str, origin: Origin) -> tuple[Config, int] | None:
        """Ask a peer of this group for its committed config, and the term in which it leads that, or 0."""
        request = pb.GetConsensusStateRequestPB(dest_uuid=self.names.wire(peer), tablet_ids=[self.tablet_id.encode()])
        reply = await self.ask(peer, _GET_STATE, request.SerializeToString(), self._options.vote_timeout_s)
        if reply is not None:
            with suppress(BadFrame):
                for tablet in wire.parse(pb.GetConsensusStateResponsePB, reply.message).tablets:
                    if not origin.conflicts_with(fixed64_field(tablet.SerializeToString(), GROUP_ID_FIELD)):
                        state = tablet.cstate
                        leads = state.leader_uuid == self.names.uuid(peer) and not state.HasField("pending_config")
                        return config_from(state.committed_config, self.names), state.current_term if leads else 0
        return None

    async def ask(self, peer: str, method: Method, payload: Payload, timeout_s: float) -> Reply | None:
        """Send an RPC that is no message of Raft. Returns None if it fails."""
        done: asyncio.Future[Reply | RpcError] = self._loop.create_future()
        if self._call(peer, method, payload, partial(_complete, done), timeout_s) is not None:
            return None
        outcome = await done
        return outcome if isinstance(outcome, Reply) else None

    async def _call_quietly(self, peer: str, method: Method, payload: Payload, timeout_s: float) -> bytes:
        """Like ask(), but raises RpcError, and does not report it to `on_failure`."""
        done: asyncio.Future[Reply | RpcError] = self._loop.create_future()
        self._peers.start_call(peer, method, payload, partial(_complete, done), timeout_s)
        if isinstance(outcome := await done, Reply):
            return bytes(outcome.message)
        raise outcome

    def reply(self, call: IncomingCall, message: UpdateResponse | VoteResponse) -> None:
        """Respond to a delivered request. The response is dropped if the peer is gone."""
        if type(message) is UpdateResponse:
            call.respond(wire.encode_update_response(message, self.names))
        else:
            call.respond(wire.encode_vote_response(message, self.names))   # type: ignore[arg-type]

    def _encoder(self, to: str) -> wire.UpdateEncoder:
        encoder = self._encoders.get(to)
        if encoder is None:
            encoder = self._encoders[to] = wire.UpdateEncoder(self.tablet_id, self.endpoint.me, to, self.names)
        return encoder

    def _connection_to(self, peer: str) -> tuple[ClientConnection | None, bytes]:
        return self._peers.connection(peer), self._encoder(peer).head

    def _send_update(self, to: str, request: UpdateRequest) -> None:
        head = self._encoder(to).encode(request)
        payload: Payload = head
        if request.payload is not None:
            ops = self._operations(request.runs, request.payload)
            # Joined while that is cheaper than another buffer; a large frame is written in pieces.
            payload = head + ops[0] if len(ops) == 1 and len(ops[0]) <= COPY_BYTES_MAX else (head, *ops)
        error = self._call(to, _UPDATE, payload, self.fast_path_wire.on_done(to, request.seq, bool(request.runs)),
                           self._options.update_timeout_s)
        if error is not None:
            self._loop.call_soon(self._notify, to, SendFailed(to, request.seq))

    def _operations(self, runs: Sequence[Run], payload: RequestPayload) -> tuple[bytes, ...]:
        key = (runs[0].first, runs[-1].term, runs[-1].last)
        if key != self._ops_key:
            self._ops = payload.as_request(runs)
            self._ops_key = key
        return self._ops

    def _send_vote(self, to: str, request: VoteRequest) -> None:
        self._call(to, _VOTE, wire.encode_vote_request(request, self.tablet_id, to, self.names),
                   partial(self._voted, to, request), self._options.vote_timeout_s)

    def _call(self, to: str, method: Method, payload: Payload, on_done: OnDone, timeout_s: float) -> RpcError | None:
        """Start an RPC. Returns None, or the error that prevented it."""
        try:
            self._peers.start_call(to, method, payload, on_done, timeout_s)
        except RpcError as error:
            if not isinstance(error, RpcBackpressure):  # backpressure follows from a failure that was already reported
                self._failed(to, error)
            return error
        return None

    # -- responses -----------------------------------------------------------------------------------------------------
    def _notify(self, peer: str, message: Message | SendFailed) -> None:
        if self._deliver is not None:
            self._deliver(peer, message, None)

    def _failed(self, peer: str, outcome: Reply | RpcError) -> None:
        self.fast_path_wire.failing.add(peer)
        if self.on_failure is not None and self._deliver is not None:
            self.on_failure(peer, why_failed(outcome))

    def _updated(self, peer: str, seq: int, outcome: Reply | RpcError) -> None:
        response: UpdateResponse | SendFailed
        if isinstance(outcome, Reply):
            try:
                response = wire.decode_update_response(outcome.message, peer, seq)
            except BadFrame:
                response = SendFailed(peer, seq)
        else:
            responded = isinstance(outcome, RemoteError)
            response = SendFailed(peer, seq, SendFailure.REFUSED if responded else SendFailure.UNREACHABLE)
        if type(response) is SendFailed:
            self._failed(peer, outcome)
        self._notify(peer, response)

    def _voted(self, peer: str, request: VoteRequest, outcome: Reply | RpcError) -> None:
        response: VoteResponse | None = None
        if isinstance(outcome, Reply):
            with suppress(BadFrame):
                response = wire.decode_vote_response(outcome.message, peer, request, self.names)
        if response is None:
            self._failed(peer, outcome)
        else:
            self._notify(peer, response)


def _complete(done: asyncio.Future[Reply | RpcError], outcome: Reply | RpcError) -> None:
    if not done.done():
        done.set_result(outcome)


def _ignore(_: Reply | RpcError) -> None:
    """Ignore the outcome: the transfer's deadline detects a successor that starts no election."""
