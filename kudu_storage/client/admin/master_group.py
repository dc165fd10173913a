"""The Raft configuration of the masters, and the checks around adding and removing one.

The masters are asked one by one, not through their leader: if `master add` is run again after a second master became a
voter, there is no leader until that master runs.
"""
import asyncio
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kudu_storage.client.admin.single_server import CATALOG, SingleServer
from kudu_storage.client.admin.voters import missing_for_majority
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.servers import MASTER
from kudu_storage.common.protos import pb
from kudu_storage.errors import ClusterError
lazy from kudu_storage.client.cluster.cluster import Cluster

_DYNAMIC_MULTI_MASTER: Final = 6    # kudu.master.MasterFeatures
_ASK_S_MAX: Final = 10.0            # a master that is silent for longer counts as down
_POLL_S_MAX: Final = 0.2


class Member(NamedTuple):
    """A master in the Raft configuration. `address` is None for a single master that has not stored its own."""

    uuid: str
    address: Address | None
    is_voter: bool


class MasterGroup:
    """Reads and changes the masters' Raft configuration. All methods raise ClusterError."""

    def __init__(self, cluster: Cluster, timeout_s: float) -> None:
        self._cluster, self._timeout_s = cluster, timeout_s

    async def remove(self, address: Address, uuid: str = "", *, force: bool = False) -> None:
        """Remove a master, but only with `force` if the others could not commit. `uuid` may be empty."""
        deadline = Deadline(self._timeout_s)
        leader = await self._cluster.masters.leader(deadline)
        state = await self._state(leader.address)
        members = _members(state.committed_config)
        removed = [member for member in members if member.address == address and uuid in ("", member.uuid)]
        removes_leader = [member.uuid for member in removed] == [state.leader_uuid]
        if len(removed) == 1 and not removes_leader and not force:      # the leader refuses all other cases by itself
            await self._require_majority([one for one in members if one.is_voter and one not in removed], address,
                                         state.leader_uuid)
        request = pb.RemoveMasterRequestPB(rpc_addr={"host": address.host, "port": address.port},
                                           master_uuid=uuid or None)
        try:
            await self._remove_once_established(request, deadline)
        except ClusterError as error:
            if not removed and len(members) > 1:
                error.advice = "one of " + ", ".join(f"{member.address} ({member.uuid})" for member in members)
            elif removes_leader and len(members) > 2:
                error.advice = "stop this master, and run the command again when the others have elected a leader"
            raise

    async def _remove_once_established(self, request: pb.RemoveMasterRequestPB, deadline: Deadline) -> None:
        """Right after its election, Kudu's leader rejects a config change. Only the error's text shows that."""
        while True:
            try:
                await self._cluster.masters.call("RemoveMaster", request, deadline, (_DYNAMIC_MULTI_MASTER,))
                return
            except ClusterError as error:
                if "not yet committed an operation in its own term" not in error.detail:
                    raise
                await deadline.pause(error, "removing the master")

    async def _require_majority(self, voters: Sequence[Member], removed: Address, leader: str) -> None:
        addresses = {one.uuid: one.address for one in voters if one.address is not None}
        missing = await missing_for_majority(self._cluster, CATALOG, leader, addresses, self._timeout_s)
        if troubles := [f"master {addresses[uuid]}: {trouble}" for uuid, trouble in missing.items()]:
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"without master {removed}, only {len(voters) - len(troubles)} of "
                f"{len(voters)} masters would be running, which is not a majority: {'; '.join(troubles)}",
                advice="first start or remove the masters that are down, or `kudu-storage master remove --force`")

    async def addresses_with(self, new: Address) -> list[Address]:
        """Check that a master can join at this address, and return its --master_addresses."""
        members = _members((await self._latest_state(self._cluster.masters.addresses)).committed_config)
        addresses = [member.address for member in members if member.address is not None]
        if len(addresses) < len(members):
            raise statuses.cluster_error(
                statuses.INVALID_ARGUMENT, "the single master has no address in its Raft configuration",
                advice="restart it with its own address as --master_addresses")
        if await self._responds(new):
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, f"Master {new} already running",
                                         advice="`kudu-storage master list` shows whether it is a member already")
        if troubles := await self._troubles([member for member in members if member.address != new]):
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"a master can join only while all others are running: {'; '.join(troubles)}",
                advice="start the masters that are down, or remove them with `kudu-storage master remove`")
        return addresses if new in addresses else [*addresses, new]

    async def wait_until_voter(self, new: Address, addresses: Sequence[Address], wait_s: float,
                               check_process: Callable[[], None]) -> None:
        """Wait until all masters know that the new one is a voter. `check_process` raises if that master has exited."""
        deadline = Deadline(wait_s)
        while True:
            check_process()
            trouble = await self._why_no_voter(new, addresses)
            if trouble is None:
                return
            await deadline.pause(trouble, f"adding master {new}", at_most_s=_POLL_S_MAX)

    async def _why_no_voter(self, new: Address, addresses: Sequence[Address]) -> str | None:
        try:
            # In this order, since a master that gets its catalog from the leader is in a configuration before that.
            own: pb.GetMasterRegistrationResponsePB = await self._single(new).call(MASTER, "GetMasterRegistration")
            states = [await self._state(address) for address in addresses]
        except ClusterError as error:
            return str(error)
        uuid = own.instance_id.permanent_uuid.decode()
        known = {member.uuid for address, state in zip(addresses, states, strict=True) if address != new
                 for config in (state.committed_config, state.pending_config) for member in _members(config)}
        if own.cluster_id and uuid not in known:
            raise statuses.cluster_error(
                statuses.ILLEGAL_STATE, f"the directories hold the catalog of master {uuid}, which was removed or "
                "belongs to another cluster", advice="empty directories")
        if all(Member(uuid, new, True) in _members(state.committed_config) for state in states):
            return None
        return "it has not caught up with the leader yet"

    def _single(self, address: Address) -> SingleServer:
        return SingleServer(self._cluster.servers, address, min(self._timeout_s, _ASK_S_MAX))

    async def _responds(self, address: Address) -> bool:
        try:
            await self._single(address).status()
        except ClusterError:
            return False
        return True

    async def _state(self, address: Address, uuid: str = "") -> pb.ConsensusStatePB:
        """Return the consensus state of the master at this address, which must have `uuid` if that is given."""
        server = self._single(address)
        response = await server.consensus(uuid or (await server.status()).node_instance.permanent_uuid.decode(),
                                          [CATALOG])
        if not response.tablets:
            raise statuses.cluster_error(statuses.ILLEGAL_STATE, f"the server at {address} has no running catalog")
        state: pb.ConsensusStatePB = response.tablets[0].cstate
        return state

    async def _state_or_error(self, address: Address, uuid: str = "") -> pb.ConsensusStatePB | ClusterError:
        try:
            return await self._state(address, uuid)
        except ClusterError as error:
            return error

    async def _latest_state(self, addresses: Sequence[Address]) -> pb.ConsensusStatePB:
        """Return the state with the newest configuration. Raises the first master's error if none responds."""
        found = await asyncio.gather(*map(self._state_or_error, addresses))
        states = [one for one in found if not isinstance(one, ClusterError)]
        if not states:
            raise next(one for one in found if isinstance(one, ClusterError))
        return max(states, key=lambda state: state.committed_config.opid_index)

    async def _troubles(self, members: Sequence[Member]) -> list[str]:
        """Return a sentence for each of these masters that is not running."""
        asked = [(member.address, member.uuid) for member in members if member.address is not None]
        found = await asyncio.gather(*(self._state_or_error(*one) for one in asked))
        return [f"master {address}: {one.detail}" for (address, _), one in zip(asked, found, strict=True)
                if isinstance(one, ClusterError)]


def _members(config: pb.RaftConfigPB) -> list[Member]:
    return [Member(peer.permanent_uuid.decode(), Address(peer.last_known_addr.host, peer.last_known_addr.port)
                   if peer.HasField("last_known_addr") else None, peer.member_type == peer.VOTER)
            for peer in config.peers]
