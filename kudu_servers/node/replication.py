"""Keeps a replica of each table on each node. The masters' Raft configuration says which nodes there are.

- The replication factor is the number of members, including those that are still being added or refilled.
- A node's tablet server gets replicas only while its master is a voter.
- The replicas of a former member are evicted before the factor falls, or the master might evict a member's instead. If
  a member has no replica yet, the factor first rises by one, so that it gets one.
- New tablets do not wait for a node that is down. They start on a majority of the voters, and get the other replicas
  later.
May not touch: files. Runs on the servers' event loop.
"""
import asyncio
import contextlib
from functools import partial
from typing import Final

from consensus.transport.addresses import join_address
from consensus.transport.codes import TabletError
from consensus.transport.configs import address_from
from kudu_servers.master.group import CONSENSUS
from kudu_servers.master.leader.catalog import Table, Tablet
from kudu_servers.master.leader.term import Leader
from kudu_servers.master.rules.entries import TabletState, copy_of
from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_servers.master.server import Master
from kudu_servers.master.state.sys_catalog import Entry
from kudu_servers.master.state.tservers import TServer
from kudu_servers.node.settings import MACHINE_PREFIX, node_address, replication_flags
from kudu_storage.common.majority import is_majority, majority_size

_TICK_S: Final = 0.2
_REGISTRATION_S: Final = 3.0    # Within this time after its start, a master has heard from all servers that run.


class Replication:
    """The rules above, for one master."""

    def __init__(self, master: Master) -> None:
        self._master, self._tservers = master, master.tservers
        self._patient_until = asyncio.get_running_loop().time() + _REGISTRATION_S
        self._tservers.admits = self._admits

    def members(self) -> dict[str, bool]:
        """Return whether each member is a voter, by its address. It is empty without a running catalog."""
        if (catalog := self._master.catalog_manager.tablet) is None:
            return {}
        config = catalog.member.raft.state.configs.committed
        # It may have moved, so the address in its configuration does not count.
        if [peer.peer_id for peer in config.peers] == [self._master.uuid]:
            return {node_address(join_address(*self._master.base.advertised[0])): True}
        return {node_address(peer.address): peer.peer_id in config.voters for peer in config.peers if peer.address}

    def names(self) -> dict[str, str]:
        """Return the names of the nodes that are connected to this master, by address."""
        return {_address(server): server.machine.removeprefix(MACHINE_PREFIX)
                for server in self._tservers.by_uuid.values() if _is_node(server) and server.is_connected}

    def outsiders(self) -> list[str]:
        return [_address(server) for server in self._tservers.by_uuid.values() if not _is_node(server)]

    def _admits(self, server: TServer) -> bool:
        # A node gets replicas only while its master is a voter.
        return not _is_node(server) or self.members().get(_address(server), False)

    async def run(self) -> None:
        """Run until cancelled."""
        master = self._master
        while True:
            if members := self.members():
                for name, count in replication_flags(len(members)).items():
                    if master.flags[name] != count:
                        master.flags.change(name, str(count), check_consistency=False)
                if (leader := master.leader) is not None and leader.leads:
                    with contextlib.suppress(MasterRefusal):        # The next leader goes on.
                        await self._reconcile(leader, members)
            await asyncio.sleep(_TICK_S)

    async def _reconcile(self, leader: Leader, members: dict[str, bool]) -> None:
        for table in list(leader.catalog.by_name.values()):
            outdated = [tablet for tablet in table.tablets if self._former_members_in(tablet, members)]
            leaving = [tablet for tablet in outdated if len(tablet.known.members) > len(members)]
            for tablet in leaving:
                leader.retrying.start(f"evicting a former node from {tablet}", partial(self._evict, leader, tablet))
            factor = self._factor(leader, table, members) + bool(outdated)
            # Former members go before the factor falls, or the master might evict a member.
            if table.entry.num_replicas != factor and not leaving:
                await self._set_factor(leader, table, factor)
            if table.creating:
                leader.due.set()
        for server in list(self._tservers.by_uuid.values()):    # ksck would report these as unavailable for ever.
            is_gone = server.is_displaced or (_address(server) not in members and not server.is_connected)
            if is_gone and _is_node(server) and server.uuid not in leader.catalog.by_address:
                del self._tservers.by_uuid[server.uuid]

    def _factor(self, leader: Leader, table: Table, members: dict[str, bool]) -> int:
        if not table.creating:
            return len(members)
        is_unplaced = any(tablet.entry.state == TabletState.PREPARING for tablet in table.creating)
        # New tablets do not wait for a node that is down.
        if is_unplaced and asyncio.get_running_loop().time() >= self._patient_until:
            return min(len(members), max(majority_size(sum(members.values())), len(leader.tasks.candidates())))
        return int(table.entry.num_replicas)

    async def _set_factor(self, leader: Leader, table: Table, factor: int) -> None:
        before = table.entry
        async with leader.lock:
            if table.entry is before:
                entry = copy_of(before)
                entry.num_replicas = factor
                await leader.commit([(Entry.TABLE, table.id, entry)])
        for tablet in table.tablets:        # Their health is judged again, by full reports.
            tablet.last_healthy_report = None
        for server in self._tservers.by_uuid.values():
            server.reported_term = 0

    def _former_members_in(self, tablet: Tablet, members: dict[str, bool]) -> list[bytes]:
        """Return the tablet's servers that are at no member's address, as far as this master knows."""
        servers = self._tservers.by_uuid
        return [peer.permanent_uuid for peer in tablet.entry.consensus_state.committed_config.peers
                if peer.last_known_addr.host and address_from(peer).lower() not in members
                and ((server := servers.get(peer.permanent_uuid)) is None
                     or (_is_node(server) and _address(server) not in members))]

    async def _evict(self, leader: Leader, tablet: Tablet) -> None:
        known, members, servers = tablet.known, self.members(), self._tservers.by_uuid
        former = self._former_members_in(tablet, members)
        if not 0 < len(former) <= len(known.members) - len(members):    # One is a member that is changing its address.
            return
        evicted = former[0]
        voters = [peer.permanent_uuid for peer in tablet.entry.consensus_state.committed_config.peers
                  if peer.member_type == peer.VOTER and peer.permanent_uuid != evicted]
        running = [uuid for uuid in voters if uuid not in tablet.failed
                   and (server := servers.get(uuid)) is not None and not server.is_doubtful]
        if not is_majority(len(running), len(voters)) or not leader.retrying.can_reach(known.leader):
            return
        if evicted == known.leader:
            await leader.retrying.call(evicted, CONSENSUS, "LeaderStepDown", tablet_id=tablet.id, mode="GRACEFUL")
        else:
            await leader.retrying.call(
                known.leader, CONSENSUS, "ChangeConfig", TabletError.CAS_FAILED, tablet_id=tablet.id,
                cas_config_opid_index=known.config_index, type="REMOVE_PEER", server={"permanent_uuid": evicted})


def _is_node(server: TServer) -> bool:
    return server.machine.startswith(MACHINE_PREFIX)


def _address(server: TServer) -> str:
    return join_address(*server.addresses[0]).lower()
