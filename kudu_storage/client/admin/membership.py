"""Raft configuration changes, replica moves and leader step-down for one tablet.

A move is one configuration change that marks the new replica for promotion once it has caught up, and the old one for
replacement. The leader and the master do the rest, while move() polls. It waits out elections and unresponsive leaders.
"""
from contextlib import suppress
from enum import IntEnum
from typing import Any, Final

from kudu_storage.client.admin.health import TabletHealth
from kudu_storage.client.admin.placement import PlacedReplica, tablet_of
from kudu_storage.client.admin.rebalancing.machines import Machines, machine_of
from kudu_storage.client.admin.single_server import CONSENSUS, SingleServer
from kudu_storage.client.admin.stalled_moves import PATIENCE_S, Party, lack_of_space, obstacle
from kudu_storage.client.admin.survey import SurveySettings, survey_tablet
from kudu_storage.client.admin.voters import missing_for_majority
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError, KuduAborted, KuduNotFound, KuduTimedOut
lazy from kudu_storage.client.cluster.cluster import Cluster

_ABRUPT, _GRACEFUL = 1, 2               # kudu.consensus.LeaderStepDownMode
_ADD, _REMOVE, _MODIFY = 1, 2, 3        # kudu.consensus.ChangeConfigType
_PREPARE_REPLACEMENT = 1                # kudu.consensus.ReplicaManagementInfoPB.ReplacementScheme
_HEALTHY_S: Final = 5.0
_POLL_S: Final = 0.5


class MemberType(IntEnum):
    """The values of kudu.consensus.RaftPeerPB.MemberType."""

    NON_VOTER = 0
    VOTER = 1


class NoLeader(KuduNotFound):
    """The tablet has no leader, most likely because an election is in progress."""


class MoveCancelled(KuduAborted):
    """Another command has cancelled the move that was being waited for."""


class Membership:
    """Changes one tablet's leader and replicas. `timeout_s` applies to each RPC.

    The tablet's ID is in `moving` from the request for a move until that move is known to be over.
    """

    def __init__(self, cluster: Cluster, tablet_id: str, timeout_s: float, moving: set[str] | None = None) -> None:
        self._cluster, self._id, self._timeout_s = cluster, tablet_id, timeout_s
        self._moving = set() if moving is None else moving

    async def leader(self) -> PlacedReplica:
        """Return the leader, according to the master. Raises NoLeader or KuduNotFound."""
        found = (await tablet_of(self._cluster.masters, self._id, Deadline(self._timeout_s))).leader
        if found is None:
            raise NoLeader(f"No leader replica found for tablet {self._id}", status="Not found",
                           code=statuses.NOT_FOUND, advice="retry when a leader has been elected")
        return found

    async def replica(self, uuid: str) -> PlacedReplica:
        """Return the replica on the server with this UUID. Raises KuduNotFound."""
        placed = await tablet_of(self._cluster.masters, self._id, Deadline(self._timeout_s))
        found = next((replica for replica in placed.replicas if replica.uuid == uuid), None)
        if found is None:
            raise statuses.cluster_error(
                statuses.NOT_FOUND, f"no replica of tablet {self._id} is hosted by tablet server {uuid}",
                advice=f"one of {', '.join(replica.uuid for replica in placed.replicas)}")
        return found

    async def _ask(self, replica: PlacedReplica, method: str, message: str, **fields: Any) -> Any:
        request = getattr(pb, message)(
            dest_uuid=replica.uuid.encode(), tablet_id=self._id.encode(), **fields)
        return await SingleServer(self._cluster.servers, replica.address, self._timeout_s).call(
            CONSENSUS, method, request)

    # -- leadership ----------------------------------------------------------------------------------------------------
    async def step_down(self, leader: PlacedReplica, *, abruptly: bool = False, successor: str | None = None) -> None:
        """Make the leader step down, in favor of `successor` if one is given. Raises ClusterError."""
        fields = {} if successor is None else {"new_leader_uuid": successor.encode()}
        await self._ask(leader, "LeaderStepDown", "LeaderStepDownRequestPB",
                        mode=_ABRUPT if abruptly else _GRACEFUL, **fields)

    # -- members -------------------------------------------------------------------------------------------------------
    async def add(self, uuid: str, member_type: MemberType, *, force: bool = False) -> None:
        """Add a replica on this server, which gets it by tablet copy. Raises ClusterError."""
        await self._require_free_machine(uuid)
        address = await self._address_of(uuid)
        await self._change(_ADD, {"permanent_uuid": uuid.encode(), "member_type": member_type,
                                  "last_known_addr": {"host": address.host, "port": address.port}}, force)

    async def change_type(self, uuid: str, member_type: MemberType, *, force: bool = False) -> None:
        await self._change(_MODIFY, {"permanent_uuid": uuid.encode(), "member_type": member_type}, force)

    async def remove(self, uuid: str, *, force: bool = False) -> None:
        await self._change(_REMOVE, {"permanent_uuid": uuid.encode()}, force)

    async def _change(self, kind: int, server: dict[str, Any], force: bool) -> None:
        """Unless forced, refuse a change after which the voters could not commit, since nothing could undo it."""
        leader = await self.leader()
        checked = None if force else await self._require_majority(leader, kind, pb.RaftPeerPB(**server))
        await self._ask(leader, "ChangeConfig", "ChangeConfigRequestPB", type=kind, server=server,
                        cas_config_opid_index=checked)

    async def _require_majority(self, leader: PlacedReplica, kind: int, changed: pb.RaftPeerPB) -> int:
        """Return the index of the configuration that was checked. The leader refuses invalid changes by itself."""
        config = (await self._consensus(leader)).tablets[0].cstate.committed_config
        peers = {peer.permanent_uuid.decode(): peer for peer in config.peers}
        uuid = changed.permanent_uuid.decode()
        before = {name for name, peer in peers.items() if peer.member_type == MemberType.VOTER}
        after = before | {uuid} if kind != _REMOVE and changed.member_type == MemberType.VOTER else before - {uuid}
        if after == before or leader.uuid not in after or (uuid in peers) == (kind == _ADD):
            return config.opid_index
        voters = {name: Address(peer.last_known_addr.host, peer.last_known_addr.port)
                  for name, peer in ({uuid: changed} | peers).items() if name in after}
        if troubles := await missing_for_majority(self._cluster, self._id, leader.uuid,
                                                  voters | {leader.uuid: leader.address}, self._timeout_s,
                                                  new=uuid if kind == _ADD else ""):
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"after this change, only {len(after) - len(troubles)} of the {len(after)} "
                f"voters of tablet {self._id} would be working, which is not a majority: "
                + "; ".join(f"tablet server {name}: {trouble}" for name, trouble in troubles.items()),
                advice="first start or remove those replicas, or override this check, as in "
                       "`kudu-storage tablet change_config remove_replica --force`")
        return config.opid_index

    async def _address_of(self, uuid: str) -> Address:
        for server in await self._cluster.catalog.tablet_servers(Deadline(self._timeout_s)):
            if server.uuid == uuid:
                return server.addresses[0]
        raise statuses.cluster_error(statuses.NOT_FOUND, f"server {uuid} has no RPC address registered with the Master",
                                     advice="kudu-storage tserver list")

    async def _require_free_machine(self, target: str, leaving: str = "") -> None:
        """Raise ClusterError if the target's machine has a replica of the tablet, other than on `leaving`."""
        masters, deadline = self._cluster.masters, Deadline(self._timeout_s)
        listed: pb.ListTabletServersResponsePB = await masters.call(
            "ListTabletServers", pb.ListTabletServersRequestPB(), deadline)
        machines = Machines({entry.instance_id.permanent_uuid.decode(): machine_of(entry.registration)
                             for entry in listed.servers})
        if target not in machines.names:
            return
        replicas = (await tablet_of(masters, self._id, deadline)).replicas
        if neighbor := machines.neighbor(target, (one.uuid for one in replicas if one.uuid != leaving)):
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"tablet {self._id} already has a replica on machine {machines.names[target]}, "
                f"on tablet server {neighbor}", advice=f"a server on another machine, or move_replica from {neighbor}")

    # -- moves ---------------------------------------------------------------------------------------------------------
    async def move(self, source: str, target: str, copy_timeout_s: float) -> None:
        """Move a replica from one server to another. Raises ClusterError, for example if the tablet is not healthy."""
        await self._require_health()
        await self._require_free_machine(target, leaving=source)
        await self.begin_move(source, target)
        await self.finish_move(source, target, copy_timeout_s)

    async def finish_move(self, source: str, target: str, copy_timeout_s: float) -> None:
        """Wait for a move that has begun. Raises ClusterError if it fails or times out."""
        deadline, what = Deadline(copy_timeout_s), f"moving a replica of tablet {self._id}"
        try:
            while not await self._has_moved(source, target, deadline, what):
                await deadline.pause(deadline.last_trouble, what, at_most_s=_POLL_S)
        except ClusterError as error:
            if error.code not in (statuses.TIMED_OUT, statuses.INCOMPLETE):
                raise
            raise statuses.cluster_error(
                error.code, f"{error.detail.removeprefix(f'{error.status}: ')}; {await self.obstacle(target)}",
                advice=error.advice) from error
        self._moving.discard(self._id)

    async def obstacle(self, target: str) -> str:
        """Return a sentence that says why this server does not get its replica."""
        try:
            leader: Party | None = None
            with suppress(NoLeader):
                leader = await self._party((await self.leader()).uuid)
            return await obstacle(self._id, leader, await self._party(target))
        except ClusterError as error:
            return error.detail

    async def lack_of_space(self, target: str) -> str:
        """Return a sentence if this server is known to be out of disk space, or ""."""
        with suppress(ClusterError):
            return await lack_of_space(await self._party(target))
        return ""

    async def _party(self, uuid: str) -> Party:
        return Party(uuid, SingleServer(self._cluster.servers, await self._address_of(uuid),
                                        min(self._timeout_s, PATIENCE_S)))

    async def _require_health(self) -> None:
        """Elections and heartbeats in progress make a tablet look unhealthy for a moment."""
        deadline = Deadline(_HEALTHY_S)
        while True:
            found = await survey_tablet(self._cluster, self._id, SurveySettings(self._timeout_s, quiescing=False))
            if found.health is TabletHealth.HEALTHY:
                return
            try:
                await deadline.pause(None, "")
            except KuduTimedOut:
                raise statuses.cluster_error(
                    statuses.CORRUPTION, f"ksck pre-move health check failed: tablet {self._id} is "
                    f"{found.health.name}: {found.reason}", advice="kudu-storage cluster ksck") from None

    async def _consensus(self, leader: PlacedReplica) -> pb.GetConsensusStateResponsePB:
        response = await SingleServer(self._cluster.servers, leader.address, self._timeout_s).consensus(
            leader.uuid, [self._id])
        if not response.tablets:
            raise statuses.cluster_error(statuses.NOT_FOUND, f"tablet not found:: {self._id}")
        return response

    async def _config(self, leader: PlacedReplica) -> tuple[pb.ConsensusStatePB, dict[str, Any]]:
        """Fetch the leader's ConsensusStatePB, and return it with its committed peers by uuid."""
        response = await self._consensus(leader)
        if response.replica_management_info.replacement_scheme != _PREPARE_REPLACEMENT:
            raise statuses.cluster_error(
                statuses.NOT_SUPPORTED, "the cluster evicts replicas before it replaces them "
                "(--raft_prepare_replacement_before_eviction=false)", advice="add_replica, ksck, then remove_replica")
        state = response.tablets[0].cstate
        return state, {peer.permanent_uuid.decode(): peer for peer in state.committed_config.peers}

    async def begin_move(self, source: str, target: str) -> None:
        """Change the configuration, without checking the tablet's health. Raises ClusterError."""
        leader = await self.leader()
        state, peers = await self._config(leader)
        if target in peers:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE,
                                         f"tablet {self._id}: replica {target} is already present")
        address = await self._address_of(target)
        changes: list[dict[str, Any]] = [{"type": _ADD, "peer": {
            "permanent_uuid": target.encode(), "member_type": MemberType.NON_VOTER, "attrs": {"promote": True},
            "last_known_addr": {"host": address.host, "port": address.port}}}]
        if source not in peers or not peers[source].attrs.replace:
            replaced = {"permanent_uuid": source.encode(), "attrs": {"replace": True}}
            changes.insert(0, {"type": _MODIFY, "peer": replaced})
        self._moving.add(self._id)
        try:
            await self._ask(leader, "BulkChangeConfig", "BulkChangeConfigRequestPB", config_changes=changes,
                            cas_config_opid_index=state.committed_config.opid_index)
        except ClusterError as error:
            if error.code not in (statuses.TIMED_OUT, statuses.NETWORK_ERROR):
                self._moving.discard(self._id)
            raise

    async def cancel_move(self, target: str) -> None:
        """Take back the move to this server, unless its replica has been promoted. Raises ClusterError."""
        state, peers = await self._config(await self.leader())
        if target in peers and peers[target].member_type != MemberType.VOTER:
            await self.revert_move(state.committed_config, target)

    async def revert_move(self, config: pb.RaftConfigPB, target: str = "") -> None:
        """Remove the target, if any, and all marks for replacement. Raises ClusterError if `config` is out of date."""
        uuid = target.encode()
        changes: list[dict[str, Any]] = [{"type": _REMOVE, "peer": {"permanent_uuid": uuid}}] if target else []
        changes += ({"type": _MODIFY, "peer": {"permanent_uuid": peer.permanent_uuid, "attrs": {"replace": False}}}
                    for peer in config.peers if peer.attrs.replace and peer.permanent_uuid != uuid)
        await self._ask(await self.leader(), "BulkChangeConfig", "BulkChangeConfigRequestPB", config_changes=changes,
                        cas_config_opid_index=config.opid_index)
        self._moving.discard(self._id)

    async def _has_moved(self, source: str, target: str, deadline: Deadline, what: str) -> bool:
        """Raises ClusterError where the move has failed, or the tablet is gone."""
        try:
            leader = await self.leader()
        except NoLeader as error:
            deadline.note(error, what)
            return False
        try:
            state, peers = await self._config(leader)
        except ClusterError as error:               # the master may name one that leads no more, or was removed
            deadline.note(error, what)
            return False
        if state.leader_uuid != leader.uuid or state.HasField("pending_config"):
            return False                            # what it knows of members may be old
        if target not in peers:
            if source in peers and not peers[source].attrs.replace:
                self._moving.discard(self._id)
                raise MoveCancelled(f"the move of tablet {self._id} from {source} to {target} was cancelled",
                                    status="Aborted", code=statuses.ABORTED, advice="kudu-storage cluster moves list")
            advice = "check the log of the target tablet server"
            if source in peers:
                advice += (f". The replica on {source} stays marked for replacement, so the master moves it as soon as "
                           "any other server can take it")
            raise statuses.cluster_error(
                statuses.INCOMPLETE, f"tablet {self._id}, TS {source} -> TS {target} move failed, target replica "
                "disappeared", advice=advice)
        is_voter = bool(peers[target].member_type == MemberType.VOTER)
        if source not in peers:
            return is_voter
        if not peers[source].attrs.replace:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE,
                                         f"{self._id}: source replica {source} does not have REPLACE attribute set")
        if is_voter and leader.uuid == source:
            try:                                    # a leader is not removed
                await self.step_down(leader)
            except ClusterError as error:
                deadline.note(error, what)
        return False
