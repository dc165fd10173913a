"""The administrative methods of Kudu's ConsensusService, used by masters and tools.

Each is a coroutine that fills a response. The rules are in the Raft core, which it reaches through ReplicaAdmin.
May not touch: sockets.
"""
from typing import Final

from consensus.raft.configuration import Change
from consensus.raft.effects import Role
from consensus.raft.messages import RunElection
from consensus.raft.refusals import Refusal
from consensus.transport.addresses import join_address
from consensus.transport.codes import (
    AppStatus,
    TabletError,
    copy_denial_code,
    refusal_code,
    set_error,
)
from consensus.transport.configs import change_from, state_to
from consensus.transport.extras import committed_of, encode_field
from consensus.transport.names import Names
from consensus.transport.ports import CopyRequest, ReplicaAdmin, TabletCopier
from consensus.transport.routes import Route
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFrame, InvalidArgument, KuduStorageError, Unsupported
from kudu_storage.rpc.core.codes import RpcCode
from kudu_storage.rpc.services import CallRefused

_ABRUPT, _GRACEFUL = 1, 2
_RECEIVED, _COMMITTED = 1, 2
_PREPARE_REPLACEMENT_BEFORE_EVICTION: Final = 1
_INCLUDE_HEALTH_REPORT: Final = 2


def _refused(error: pb.TabletServerErrorPB, refusal: Refusal | None, admin: ReplicaAdmin) -> None:
    if refusal is None:
        return
    if refusal is Refusal.TRANSFERRING:     # Kudu's callers try again after this error
        raise CallRefused(f"Service unavailable: {refusal.value}", code=RpcCode.ERROR_SERVER_TOO_BUSY)
    code, app_status = refusal_code(refusal)
    status = admin.status()
    leader = f"; the leader is {status.leader_id}" if refusal is Refusal.NOT_LEADER and status and status.leader_id \
        else ""
    set_error(error, code, app_status, refusal.value + leader)


def failed(error: pb.TabletServerErrorPB, problem: KuduStorageError) -> None:
    """Put a KuduStorageError into a response's error field."""
    if isinstance(problem, (InvalidArgument, BadFrame)):
        set_error(error, TabletError.INVALID_CONFIG, AppStatus.INVALID_ARGUMENT, str(problem))
    elif isinstance(problem, Unsupported):
        set_error(error, TabletError.UNKNOWN_ERROR, AppStatus.NOT_SUPPORTED, str(problem))
    elif isinstance(problem, TimeoutError):
        set_error(error, TabletError.UNKNOWN_ERROR, AppStatus.TIMED_OUT, str(problem))
    else:
        set_error(error, TabletError.UNKNOWN_ERROR, AppStatus.ABORTED, str(problem))


async def change_config(request: pb.ChangeConfigRequestPB, response: pb.ChangeConfigResponsePB, admin: ReplicaAdmin,
                        route: Route) -> None:
    item = change_from(request.type if request.HasField("type") else None,
                       request.server if request.HasField("server") else None, route.names)
    await _change(request, response, (item,), admin)


async def bulk_change_config(request: pb.BulkChangeConfigRequestPB, response: pb.ChangeConfigResponsePB,
                             admin: ReplicaAdmin, route: Route) -> None:
    items = tuple([change_from(item.type if item.HasField("type") else None,
                               item.peer if item.HasField("peer") else None, route.names)
                   for item in request.config_changes])
    if not items:
        raise InvalidArgument("requested configuration change does not actually modify the config")
    await _change(request, response, items, admin)


async def _change(request: pb.ChangeConfigRequestPB | pb.BulkChangeConfigRequestPB, response: pb.ChangeConfigResponsePB,
                  changes: tuple[Change, ...], admin: ReplicaAdmin) -> None:
    cas = request.cas_config_opid_index if request.HasField("cas_config_opid_index") else None
    _refused(response.error, await admin.change_config(changes, cas), admin)


async def unsafe_change_config(request: pb.UnsafeChangeConfigRequestPB, response: pb.UnsafeChangeConfigResponsePB,
                               admin: ReplicaAdmin, route: Route) -> None:
    names = [route.names.name(peer.permanent_uuid) for peer in request.new_config.peers]
    retained = frozenset(name for name in names if name is not None)
    if not names or None in names or len(retained) != len(names):
        raise InvalidArgument("new_config must name each peer once, by its permanent_uuid")
    _refused(response.error, await admin.unsafe_change_config(retained), admin)


async def leader_step_down(request: pb.LeaderStepDownRequestPB, response: pb.LeaderStepDownResponsePB,
                           admin: ReplicaAdmin, route: Route) -> None:
    if request.mode == _ABRUPT:     # also when none is given, as in Kudu
        if request.new_leader_uuid:
            set_error(response.error, TabletError.UNKNOWN_ERROR, AppStatus.INVALID_ARGUMENT,
                      "cannot specify a new leader uuid for an abrupt step down")
            return
        _refused(response.error, await admin.step_down(), admin)
    elif request.mode == _GRACEFUL:
        to = None
        if request.new_leader_uuid:
            to = route.names.name(request.new_leader_uuid)
            if to is None:
                set_error(response.error, TabletError.UNKNOWN_ERROR, AppStatus.INVALID_ARGUMENT,
                          "new_leader_uuid is not a valid replica UUID")
                return
        _refused(response.error, await admin.transfer_leadership(to), admin)
    else:
        set_error(response.error, TabletError.UNKNOWN_ERROR, AppStatus.INVALID_ARGUMENT,
                  f"unknown LeaderStepDown mode: {request.mode}")


async def run_leader_election(request: pb.RunLeaderElectionRequestPB, response: pb.RunLeaderElectionResponsePB,
                              admin: ReplicaAdmin, route: Route) -> None:
    del request
    status = admin.status()
    if status is None:
        not_running(response.error)
    elif status.role in (Role.LEARNER, Role.NON_PARTICIPANT, Role.TOMBSTONED):
        set_error(response.error, TabletError.UNKNOWN_ERROR, AppStatus.ILLEGAL_STATE,
                  f"only voting members can start elections: this one is a {status.role.value}")
    elif status.quiescing:
        set_error(response.error, TabletError.UNKNOWN_ERROR, AppStatus.ILLEGAL_STATE, "leader elections are disabled")
    else:
        route.deliver("", RunElection(), None)


async def get_last_op_id(request: pb.GetLastOpIdRequestPB, response: pb.GetLastOpIdResponsePB, admin: ReplicaAdmin,
                         route: Route) -> None:
    del route
    if request.opid_type not in (_RECEIVED, _COMMITTED):
        set_error(response.error, TabletError.UNKNOWN_ERROR, AppStatus.INVALID_ARGUMENT,
                  "Invalid opid_type specified to GetLastOpId()")
        return
    op_id = admin.last_op_id(request.opid_type == _COMMITTED)
    if op_id is None:
        not_running(response.error)
    else:
        response.opid.term, response.opid.index = op_id


async def start_tablet_copy(request: pb.StartTabletCopyRequestPB, response: pb.StartTabletCopyResponsePB,
                            copier: TabletCopier) -> None:
    source = request.copy_peer_addr
    if not source.host or not isinstance(source.host, str) or not 0 < source.port < 1 << 16:
        raise InvalidArgument("copy_peer_addr is not a valid address")
    denial = await copier.start_tablet_copy(CopyRequest(
        request.tablet_id.decode("ascii", "replace"), request.copy_peer_uuid.decode("ascii", "replace"),
        join_address(source.host, source.port), request.caller_term, committed_of(request)))
    if denial is not None:
        set_error(response.error, *copy_denial_code(denial), denial.value)


def not_running(error: pb.TabletServerErrorPB) -> None:
    set_error(error, TabletError.TABLET_NOT_RUNNING, AppStatus.ILLEGAL_STATE, "Tablet not RUNNING")


def get_consensus_state(request: pb.GetConsensusStateRequestPB, response: pb.GetConsensusStateResponsePB,
                        routes: list[Route], names: Names) -> None:
    """Report the consensus state of each requested replica that has one."""
    wanted = set(request.tablet_ids)
    health = request.report_health == _INCLUDE_HEALTH_REPORT
    for route in routes:
        tablet_id = route.tablet_id.encode()
        status = route.status() if not wanted or tablet_id in wanted else None
        if status is not None:
            added = response.tablets.add(tablet_id=tablet_id)
            state_to(status, names, added.cstate, health=health)
            if status.group_id:
                added.MergeFromString(encode_field("group_id", status.group_id))
    response.replica_management_info.replacement_scheme = _PREPARE_REPLACEMENT_BEFORE_EVICTION
