"""How a master becomes a voter: it founds a cluster with the others, joins theirs, or returns after a loss of files.

- A cluster is founded only when every master in --master_addresses says that it has no catalog, and none has a
  different list. So all write the same initial configuration. One that is opening its catalog, or has failed to, is
  waited for like one that does not respond.
- A master that is named in an initial configuration starts with an empty catalog only if it cannot have had one: its
  UUID is new, or no master has seen an election.
- Any other master without a catalog gets a copy, and only after the leader has committed a configuration in which it is
  no voter. That takes a majority of the others, so nothing depends on the votes and operations that it has forgotten.
  The leader promotes it once it has caught up.
- A master that has an intact catalog asks only for the place of another UUID at its own address, as when its disk is
  mounted again. So one that an operator has removed stays out.
- With --master_addresses_are_seeds, the survey also covers the masters that others name. So an outdated flag founds no
  second cluster. A master without a catalog asks only for the place at its own address, and otherwise waits.
May not touch: files. Runs on the event loop.
"""
import asyncio
import logging
from collections.abc import Callable, Collection
from typing import Final

from consensus.raft.configuration import INITIAL_OPID_INDEX, MemberType
from consensus.transport.addresses import join_address
from consensus.transport.configs import address_from
from kudu_servers.base.server import ServerBase
from kudu_servers.master.group import CONSENSUS, SERVICE, Group, MasterDescription, host_port, placeholder_of, spelled
from kudu_servers.master.rules.refusals import MasterError
from kudu_servers.master.survey import Survey, peer_of, take_survey
from kudu_servers.tablet_manager.files import MASTERS_TABLET
from kudu_storage.common.protos import pb
from kudu_storage.common.shell import command
from kudu_storage.errors import InvalidArgument, RpcError, Timeout

_TIMEOUT_FLAG: Final = "raft_get_node_instance_timeout_ms"
_PAUSE_S_MIN: Final = 0.01
_PAUSE_S_MAX: Final = 1.0
_HEARTBEAT_WAIT_S: Final = 1.5      # Tablet servers retry their masters every second.
_WARNING_INTERVAL_S: Final = 30.0
SAME_LIST: Final = "the same --master_addresses for all masters"
_log = logging.getLogger(__name__)


class Joining:
    """Takes the steps that make this master a voter.

    Attributes:
        trouble: What this master is waiting for, or None.
        is_admitted: Whether a leader has let it get a copy of the catalog.
        is_asking: Whether the leader is being asked to add it, and will ask for its UUID in turn.
        may_found: False if the owner knows that this master's cluster exists already.
    """

    def __init__(self, base: ServerBase, group: Group) -> None:
        self._base, self._group = base, group
        self.trouble: str | None = None
        self.is_admitted = self.is_asking = False
        self.may_found = True
        self._logged_at = 0.0

    def reset(self) -> None:
        """Note that the catalog is running and has a leader."""
        self.trouble, self.is_admitted = None, False

    # -- at the start --------------------------------------------------------------------------------------------------
    async def first_config(self, *, has_new_uuid: bool) -> pb.RaftConfigPB | None:
        """Return the configuration for a new catalog, or None once a leader has agreed to send a copy.

        `has_new_uuid` says that this process has formatted the master's directories. Raises InvalidArgument, and
        Timeout only if --raft_get_node_instance_timeout_ms is set.
        """
        listed, flags = self._group.listed, self._base.flags
        if len(listed) < 2 and not self._group.are_seeds:
            return initial_config({self._base.uuid.encode(): "".join(listed)})
        if len(listed) == 1:        # Tablet servers may yet name other masters.
            await asyncio.sleep(_HEARTBEAT_WAIT_S)
        loop = asyncio.get_running_loop()
        began = loop.time()
        while True:
            survey = await take_survey(self._base, self._group, listed)
            self._check_list(survey)
            if (config := self._founding_config(survey, has_new_uuid)) is not None:
                self.reset()
                return config
            await self._ask_for_copy(survey)
            if self.is_admitted:
                return None
            waited_s = loop.time() - began
            if _TIMEOUT_FLAG in flags.given and waited_s * 1000 >= flags[_TIMEOUT_FLAG]:
                raise Timeout(f"this master has no catalog: {self.trouble}",
                              advice=f"without --{_TIMEOUT_FLAG}, a master waits for the others indefinitely")
            await asyncio.sleep(min(_PAUSE_S_MIN + waited_s / 10, _PAUSE_S_MAX))

    def _check_list(self, survey: Survey) -> None:
        """Raise InvalidArgument if --master_addresses can be seen to be wrong."""
        me, listed = self._base.uuid.encode(), self._group.listed
        if self._group.are_seeds and survey.configs:
            return
        uuids = {one.uuid for one in survey.masters}
        if len(uuids) < len(survey.masters) or (len(uuids) == len(listed) and me not in uuids):
            raise InvalidArgument(
                "--master_addresses must name each master once, including this one: "
                + ", ".join(f"{one.address} is {one.uuid.decode('latin-1')}" for one in survey.masters)
                + f", and this is {self._base.uuid} at {join_address(*self._base.advertised[0])}")
        leader, own = survey.leader, survey.address_of(me)
        if leader is not None and leader.config is not None and own is not None:
            members = [survey.address_of(peer.permanent_uuid) or address_from(peer) for peer in leader.config.peers]
            if not self._group.fits([*members, own]):
                raise InvalidArgument(f"the master at {leader.address} has a Raft configuration with different "
                                      f"masters: {', '.join(members)}", advice=SAME_LIST)
        if not survey.unknown and not survey.configs:
            for one in survey.masters:
                if one.listed is not None and spelled(one.listed) != spelled(listed):
                    raise InvalidArgument(f"the server at {one.address} has --master_addresses={','.join(one.listed)}, "
                                          f"but this one has {','.join(listed)}", advice=SAME_LIST)

    def _founding_config(self, survey: Survey, has_new_uuid: bool) -> pb.RaftConfigPB | None:
        """Return the initial configuration, if this master may start with an empty catalog."""
        if not survey.configs:
            is_agreed = self.may_found and not survey.unknown
            return initial_config({one.uuid: one.address for one in survey.masters}) if is_agreed else None
        me = self._base.uuid.encode()
        is_new = has_new_uuid or not (survey.unknown or any(one.term for one in survey.masters))
        if is_new and all(config.opid_index == INITIAL_OPID_INDEX and peer_of(config, me) is not None
                          for config in survey.configs):
            return initial_config({peer.permanent_uuid: address_from(peer) for peer in survey.configs[0].peers})
        return None

    # -- while it runs -------------------------------------------------------------------------------------------------
    async def ask_for_copy(self, addresses: Collection[str]) -> None:
        """Make one attempt to be admitted for a copy of the catalog."""
        await self._ask_for_copy(await take_survey(self._base, self._group, addresses))

    async def reclaim_address(self, addresses: Collection[str], is_own_cluster: Callable[[str], bool]) -> None:
        """Make one attempt to take the place of another UUID at this master's address, if there is one.

        Raises InvalidArgument if a recovery has given this master up.
        """
        survey, me = await take_survey(self._base, self._group, addresses), self._base.uuid.encode()
        leader, own = survey.leader, survey.address_of(me)
        if leader is None or leader.config is None or own is None or peer_of(leader.config, me) is not None:
            self._note(None)
        elif peer_of(leader.config, placeholder_of(self._base.uuid).encode()) is not None:
            raise InvalidArgument(f"the master at {leader.address} has recovered the cluster without this master",
                                  path=str(self._base.roots.wal_root), advice="start it on empty directories")
        elif _predecessor(leader, own, me) and is_own_cluster(leader.uuid.decode("latin-1")):
            self._note(await self._ask_to_add(leader, own))
        else:
            self._note(f"it was removed from the cluster of the leader master at {leader.address}, or has the catalog "
                       "of another; it joins only if it is started on empty directories")

    async def _ask_for_copy(self, survey: Survey) -> None:
        me = self._base.uuid.encode()
        leader, own = survey.leader, survey.address_of(me)
        if leader is None or leader.config is None or own is None:
            refusal: str | None = self._why_no_leader(survey, own)
        elif (peer := peer_of(leader.config, me)) is None:
            # With seeds, it asks only for the place at its own address.
            is_stranger = self._group.are_seeds and not _predecessor(leader, own, me)
            refusal = "it is no member, and waits to be added" if is_stranger else await self._ask_to_add(leader, own)
        elif peer.member_type == MemberType.VOTER:
            refusal = await self._ask_to_demote(leader, leader.config)
        else:
            refusal = None
        self.is_admitted = refusal is None
        self._note(refusal or "it is waiting for a copy of the catalog from the leader master")

    async def _ask_to_add(self, leader: MasterDescription, own: str) -> str | None:
        """Return why this master was not added, or None."""
        self.is_asking = True
        try:
            response: pb.AddMasterResponsePB = await self._group.ask(leader.address, SERVICE, "AddMaster",
                                                                     rpc_addr=host_port(own))
        except RpcError as error:
            return f"the leader master at {leader.address} has not added it: {error.detail}"
        finally:
            self.is_asking = False
        if not response.HasField("error"):
            _log.info("the master at %s has added this master to the Raft configuration", leader.address)
            return None
        former = _predecessor(leader, own, self._base.uuid.encode())
        if former and response.error.code == MasterError.MASTER_ALREADY_PRESENT:    # The leader runs Kudu.
            masters = ",".join(self._group.listed) or leader.address
            return (f"the leader master at {leader.address} does not replace the former master at this address by "
                    f"itself; run {command('master', 'remove', masters, own, f'--master_uuid={former}')}")
        return f"the leader master at {leader.address} has not added it: {response.error.status.message}"

    async def _ask_to_demote(self, leader: MasterDescription, config: pb.RaftConfigPB) -> str | None:
        """Return why this master is still a voter, or None."""
        try:
            response: pb.ChangeConfigResponsePB = await self._group.ask(
                leader.address, CONSENSUS, "ChangeConfig", dest_uuid=leader.uuid, tablet_id=MASTERS_TABLET.encode(),
                type="MODIFY_PEER", cas_config_opid_index=config.opid_index,
                server={"permanent_uuid": self._base.uuid.encode(), "member_type": MemberType.NON_VOTER,
                        "attrs": {"promote": True}})
        except RpcError as error:
            why = error.detail
        else:
            if not response.HasField("error"):
                _log.info("the master at %s has made this master a non-voter until it has caught up", leader.address)
                return None
            why = response.error.status.message
        return f"the leader master at {leader.address} has not made it a non-voter: {why}"

    def _why_no_leader(self, survey: Survey, own: str | None) -> str:
        absent = [f"the master at {address} is not available: {why}" for address, why in survey.unknown.items()]
        if survey.leader is not None:
            return "; ".join(["none of the masters' addresses leads to it", *absent])
        if not survey.configs and absent and self.may_found:
            return "; ".join(["it is waiting for the other masters", *absent])
        empty = [f"the master at {one.address} has no catalog" for one in survey.masters
                 if one.is_empty and one.address != own]
        addresses = ",".join(self._group.listed or sorted([*survey.unknown, *(one.address for one in survey.masters)]))
        # A node's status names the way out, which is not the doctor's.
        advice = [] if self._group.are_seeds else [f"if that lasts, run {command('cluster', 'doctor', addresses)}"]
        return "; ".join(["it is waiting for the other masters to elect a leader", *absent, *empty, *advice])

    def _note(self, trouble: str | None) -> None:
        """Log a reason when it is new, and as a warning for as long as it lasts."""
        is_new, self.trouble, now = trouble != self.trouble, trouble, asyncio.get_running_loop().time()
        if trouble is not None and (is_new or now - self._logged_at >= _WARNING_INTERVAL_S):
            self._logged_at = now
            _log.log(logging.INFO if is_new else logging.WARNING, "this master is not ready: %s", trouble)


def initial_config(addresses: dict[bytes, str]) -> pb.RaftConfigPB:
    """Return the first configuration of these masters, whose addresses are given by UUID."""
    return pb.RaftConfigPB(opid_index=INITIAL_OPID_INDEX, peers=[
        {"permanent_uuid": uuid, "member_type": MemberType.VOTER,
         "last_known_addr": host_port(address) if address else None} for uuid, address in addresses.items()])


def _predecessor(leader: MasterDescription, address: str, me: bytes) -> str | None:
    """Return the UUID that the leader has in the place of this master, if that is another one."""
    if leader.config is None or peer_of(leader.config, me) is not None:
        return None
    return next((peer.permanent_uuid.decode("latin-1") for peer in leader.config.peers
                 if address_from(peer).lower() == address.lower()), None)
