"""Kudu's ConsensusService for the replicas of one server: dispatches each request to its replica.

- A request that is for another server or an unknown tablet, or cannot be parsed, fails with Kudu's error codes and
  reaches no replica.
- Each request gets exactly one response: from here, from the replica's `reply`, or when its route is closed.
No Raft rule is here: the core decides whether a sender, term or config is acceptable.
May not touch: files.
"""
from collections.abc import Awaitable, Callable
from typing import Any, Final

from consensus.transport import admin
from consensus.transport._native import IncomingCall, UpdateHandler
from consensus.transport.codes import AppStatus, TabletError, TabletRefusal, set_error
from consensus.transport.names import Names
from consensus.transport.ports import ReplicaAdmin, TabletCopier
from consensus.transport.routes import Route
from consensus.transport.wire import Addressed, decode_update, decode_vote_request, parse
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame, InvalidArgument, KuduStorageError, Unsupported
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.proxy import typed_method
from kudu_storage.rpc.services import LATER, Answer, CallRefused, Handler, Later, Request, Service

SERVICE: Final = "kudu.consensus.ConsensusService"
_update_response_pb = pb.ConsensusResponsePB
_vote_response_pb = pb.VoteResponsePB
type _AdminMethod = Callable[[Any, Any, ReplicaAdmin, Route], Awaitable[None]]


class ConsensusService:
    """Routes by tablet id, and the handlers of the service."""

    def __init__(self, names: Names, me: str, instance_seqno: int, copier: TabletCopier | None = None) -> None:
        """`copier` handles tablet copies for tablets without a replica here. With None, this server accepts none."""
        self.names, self.me = names, me
        self._copier = copier
        self.instance_seqno = instance_seqno
        self.routes: dict[str, Route] = {}
        # The error for a tablet without a route. A tablet server replaces this: the replica may be bootstrapping or
        # failed.
        self.why_absent: Callable[[str], TabletRefusal] = _not_found
        # Why a sender's updates and vote requests must not reach any replica here. A master checks its peers.
        self.why_refused: Callable[[str], TabletRefusal | None] = lambda _: None
        # Whether this server has just come from another address. The one that was here may be moving too, whereas
        # WRONG_SERVER_UUID would tell its leaders that it has lost its data.
        self.has_just_moved = False
        self._uuid = names.wire(me)

    def service(self) -> Service:
        """Return the RPC service, for a server's registry."""
        return Service(SERVICE, {
            "UpdateConsensus": UpdateHandler(self.routes, self._update),
            "RequestConsensusVote": self._vote,
            "ChangeConfig": self._with_admin("ChangeConfig", admin.change_config),
            "BulkChangeConfig": self._with_admin("BulkChangeConfig", admin.bulk_change_config),
            "UnsafeChangeConfig": self._with_admin("UnsafeChangeConfig", admin.unsafe_change_config),
            "RunLeaderElection": self._with_admin("RunLeaderElection", admin.run_leader_election),
            "LeaderStepDown": self._with_admin("LeaderStepDown", admin.leader_step_down),
            "GetLastOpId": self._with_admin("GetLastOpId", admin.get_last_op_id),
            "GetConsensusState": self._plain("GetConsensusState", self._get_consensus_state),
            "GetNodeInstance": self._plain("GetNodeInstance", self._get_node_instance),
            "StartTabletCopy": self._start_tablet_copy,
        })

    def add(self, route: Route) -> None:
        if route.tablet_id in self.routes:
            raise InvalidArgument(f"this server already has a replica of tablet {route.tablet_id}")
        self.routes[route.tablet_id] = route

    def remove(self, route: Route) -> None:
        if self.routes.get(route.tablet_id) is route:
            del self.routes[route.tablet_id]
            route.close()

    # -- between replicas ----------------------------------------------------------------------------------------------
    def _update(self, request: Request, parts: Any) -> Answer | Later:
        """Handle an update that the fast path did not take."""
        call = IncomingCall(request)
        try:
            addressed = decode_update(request.message, self.names, call, parts)
        except BadFrame as error:
            raise _unparsed(error) from None
        route = self.routes.get(addressed.tablet_id)
        if route is None or route.refusal is not None or addressed.dest_uuid != self._uuid:
            if self.has_just_moved and addressed.dest_uuid not in (b"", self._uuid):
                raise CallRefused(f"Service unavailable: tablet server {self._uuid.decode()} has moved to this address")
            response = _update_response_pb()
            route = self._check(addressed, response.error, "UpdateConsensus")
            if route is None:
                data: bytes = response.SerializeToString()
                return data
        leader = addressed.message.leader_id    # type: ignore[union-attr]  # decode_update gives UpdateRequests
        self._refuse_me(leader)
        if (refusal := self.why_refused(leader)) is not None:
            return _refused(_update_response_pb(), refusal)
        route.take(call, leader)
        route.deliver(leader, addressed.message, call)
        return LATER

    def _vote(self, request: Request) -> Answer | Later:
        call = IncomingCall(request)
        try:
            addressed = decode_vote_request(request.message, self.names, call)
        except BadFrame as error:
            raise _unparsed(error) from None
        response = _vote_response_pb()
        route = self._check(addressed, response.error, "RequestConsensusVote")
        if route is None:
            data: bytes = response.SerializeToString()
            return data
        candidate = addressed.message.candidate_id  # type: ignore[union-attr]  # as above
        self._refuse_me(candidate)
        if (refusal := self.why_refused(candidate)) is not None:
            return _refused(response, refusal)
        route.take(call, candidate)
        route.deliver(candidate, addressed.message, call)
        return LATER

    def _refuse_me(self, sender: str) -> None:
        """Reject a sender with this server's own UUID, which is either misconfigured or malicious."""
        if sender == self.me:
            raise CallRefused(f"Invalid argument: the RPC's sender has this server's own UUID, {self._uuid.decode()}",
                              code=RpcCode.ERROR_INVALID_REQUEST)

    def _check(self, addressed: Addressed, error: pb.TabletServerErrorPB, method: str) -> Route | None:
        if not self._is_for_us(addressed.dest_uuid, error, method):
            return None
        return self._route(addressed.tablet_id, error, for_vote=method == "RequestConsensusVote")

    def _is_for_us(self, dest_uuid: bytes, error: pb.TabletServerErrorPB, method: str) -> bool:
        """Check the destination UUID. As in Kudu, a request without one is accepted."""
        if not dest_uuid or dest_uuid == self._uuid:
            return True
        set_error(error, TabletError.WRONG_SERVER_UUID, AppStatus.INVALID_ARGUMENT,
                  f"{method}: Wrong destination UUID requested. Local UUID: {self._uuid.decode()}. "
                  f"Requested UUID: {_text(dest_uuid)}")
        return False

    def _route(self, tablet_id: str, error: pb.TabletServerErrorPB, for_vote: bool = False) -> Route | None:
        route = self.routes.get(tablet_id)
        if route is None:
            self.why_absent(tablet_id).fill(error)
        elif route.refusal is not None and not for_vote:
            route.refusal.fill(error)
            return None
        return route

    # -- administration ------------------------------------------------------------------------------------------------
    def _with_admin(self, name: str, method: _AdminMethod) -> Handler:
        typed = typed_method(SERVICE, name)

        async def run(message: Any, response: Any, route: Route) -> bytes:
            if route.admin is None or route.admin.status() is None:
                admin.not_running(response.error)
            else:
                try:
                    await method(message, response, route.admin, route)
                except CallRefused:
                    raise
                except KuduStorageError as error:
                    response.Clear()
                    admin.failed(response.error, error)
            data: bytes = response.SerializeToString()
            return data

        def handler(request: Request) -> Answer | Awaitable[Answer]:
            message = _parsed(typed.request_type, request)
            response = typed.response_type()
            route = self._route(_text(message.tablet_id), response.error) \
                if self._is_for_us(message.dest_uuid, response.error, name) else None
            if route is None:
                data: bytes = response.SerializeToString()
                return data
            return run(message, response, route)

        return handler

    def _plain(self, name: str, fill: Callable[[Any, Any], None]) -> Handler:
        typed = typed_method(SERVICE, name)

        def handler(request: Request) -> Answer:
            message = _parsed(typed.request_type, request)
            response = typed.response_type()
            if not hasattr(message, "dest_uuid") or self._is_for_us(message.dest_uuid, response.error, name):
                fill(message, response)
            data: bytes = response.SerializeToString()
            return data

        return handler

    def _get_consensus_state(self, message: pb.GetConsensusStateRequestPB,
                             response: pb.GetConsensusStateResponsePB) -> None:
        admin.get_consensus_state(message, response, list(self.routes.values()), self.names)

    def _get_node_instance(self, _: object, response: pb.GetNodeInstanceResponsePB) -> None:
        response.node_instance.permanent_uuid = self._uuid
        response.node_instance.instance_seqno = self.instance_seqno

    async def _start_tablet_copy(self, request: Request) -> Answer:
        """Dispatch to the tablet's replica if there is one, and otherwise to the server's copier."""
        typed = typed_method(SERVICE, "StartTabletCopy")
        message, response = _parsed(typed.request_type, request), typed.response_type()
        if self._is_for_us(message.dest_uuid, response.error, "StartTabletCopy"):
            route = self.routes.get(_text(message.tablet_id))
            copier = self._copier if route is None or route.copier is None else route.copier
            try:
                if copier is None:
                    raise Unsupported("this server does not accept tablet copies")
                await admin.start_tablet_copy(message, response, copier)
            except TabletRefusal as refusal:
                refusal.fill(response.error)
            except KuduStorageError as error:
                admin.failed(response.error, error)
        data: bytes = response.SerializeToString()
        return data


def _not_found(tablet_id: str) -> TabletRefusal:
    return TabletRefusal(TabletError.TABLET_NOT_FOUND, AppStatus.NOT_FOUND, f"Tablet not found: {tablet_id[:80]}")


def _refused(response: Any, refusal: TabletRefusal) -> bytes:
    refusal.fill(response.error)
    return bytes(response.SerializeToString())


def _text(data: bytes) -> str:
    return data[:80].decode("ascii", "backslashreplace")


def _unparsed(error: BadFrame) -> CallRefused:
    return CallRefused(f"Invalid argument: {error}", code=RpcCode.ERROR_INVALID_REQUEST)


def _parsed(message_type: Any, request: Request) -> Any:
    try:
        return parse(message_type, request.message)
    except BadFrame as error:
        raise _unparsed(error) from None
