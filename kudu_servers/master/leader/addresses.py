"""How the leader master follows tablet servers to new addresses (docs/decisions/0015-servers-at-new-addresses.md).

- A server's address is announced to the others, and written into Raft configurations, only after its heartbeat in this
  term was confirmed. What this master has heard before may be out of date.
- A server is not confirmed while another process with its UUID responds at an address that the catalog has for it, or
  may only be stalled there. A process that this term has rejected is no rival, so two never reject each other.
- A tablet server's cursor names this term and the last announcement that it has. With any other cursor it gets all
  addresses again, so neither a lost response nor one from a deposed leader leaves it with a wrong one.
May not touch: files. Runs on the event loop.
"""
import asyncio
import logging
import secrets
from functools import partial
from typing import Final

from consensus.transport.codes import TabletError
from consensus.transport.service import SERVICE as CONSENSUS
from kudu_servers.base.heartbeat_extras import put_announced, put_cursor
from kudu_servers.master.leader.catalog import Catalog, Tablet
from kudu_servers.master.leader.retrying_tasks import RetryingTasks
from kudu_servers.master.state.tservers import Occupant, TServer, TServers, duplicate_of
from kudu_storage.common.protos import pb
from kudu_storage.rpc.services import CallRefused

_NUMBER_BYTES: Final = 8
_log = logging.getLogger(__name__)


class Addresses:
    """The addresses that one term has confirmed."""

    def __init__(self, term: int, tservers: TServers, catalog: Catalog, tasks: RetryingTasks) -> None:
        self._term, self._tservers, self._catalog, self._tasks = term, tservers, catalog, tasks
        self._token = secrets.token_bytes(8)        # terms begin anew in a rebuilt catalog
        self._count = 0
        self._rejected: set[tuple[bytes, tuple[str, int]]] = set()      # UUIDs with addresses
        self._transferred: dict[Tablet, int] = {}       # the term in which its leader was asked to step down

    async def confirm(self, server: TServer) -> None:
        """Confirm a server that has just sent a heartbeat. Raises CallRefused, or MasterRefusal for a duplicate."""
        if server.confirmed_term == self._term:
            return
        former = [address for address in self._former_addresses(server) if (server.uuid, address) not in self._rejected]
        occupants = await asyncio.gather(*(self._tservers.occupant_of(address, server) for address in former))
        if self._tservers.by_uuid.get(server.uuid) is not server:
            raise CallRefused(f"Service unavailable: {server} has registered again meanwhile")
        if Occupant.RIVAL in occupants:     # Another process with its UUID may still run.
            del self._tservers.by_uuid[server.uuid]
            self._rejected.update((server.uuid, address) for address in server.addresses)
            raise duplicate_of(server, former[occupants.index(Occupant.RIVAL)])
        if Occupant.UNKNOWN in occupants and self._tservers.may_lack_live_servers:
            raise CallRefused(f"Service unavailable: {server} has moved from an address that does not respond, and "
                              "another server with the same UUID may still be running there")
        self._count += 1
        server.confirmed_term, server.confirmed_number = self._term, self._count

    def announce(self, cursor: bytes, response: pb.TSHeartbeatResponsePB) -> None:
        """Add to a heartbeat's response the addresses that were confirmed after `cursor`."""
        known = int.from_bytes(cursor[-_NUMBER_BYTES:]) if cursor[:-_NUMBER_BYTES] == self._token else 0
        if known < self._count:
            put_announced(response, (pb.TSInfoPB(permanent_uuid=one.uuid, rpc_addresses=one.info.rpc_addresses[:1])
                                     for one in self._confirmed() if one.confirmed_number > known))
        put_cursor(response, self._token + self._count.to_bytes(_NUMBER_BYTES))

    def update_configs(self) -> None:
        """Start a task for each tablet whose configuration has a former address of a server."""
        stale = {tablet: None for server in self._confirmed() for tablets in self._former_addresses(server).values()
                 for tablet in tablets}
        self._transferred = {tablet: term for tablet, term in self._transferred.items() if tablet in stale}
        for tablet in stale:
            self._tasks.start(f"updating the addresses of {tablet}", partial(self._update_config, tablet))

    def _confirmed(self) -> list[TServer]:
        return [server for server in self._tservers.by_uuid.values() if server.confirmed_term == self._term]

    def _former_addresses(self, server: TServer) -> dict[tuple[str, int], set[Tablet]]:
        return {address: tablets for address, tablets in self._catalog.by_address.get(server.uuid, {}).items()
                if address not in server.addresses}

    async def _update_config(self, tablet: Tablet) -> None:
        known, servers = tablet.known, self._tservers.by_uuid
        members = [servers[uuid] for uuid in known.members
                   if uuid in servers and servers[uuid].confirmed_term == self._term]
        moved = [server for server in members
                 if any(tablet in tablets for tablets in self._former_addresses(server).values())]
        if not moved or not self._tasks.can_reach(known.leader):
            return
        if not servers[known.leader].follows_addresses:
            await self._transfer_leadership(tablet, [server for server in members if server not in moved])
            return
        response = await self._tasks.call(
            known.leader, CONSENSUS, "BulkChangeConfig", TabletError.CAS_FAILED, tablet_id=tablet.id,
            cas_config_opid_index=known.config_index, config_changes=[
                {"type": "MODIFY_PEER", "peer": {"permanent_uuid": server.uuid,
                                                 "last_known_addr": server.registration.rpc_addresses[0]}}
                for server in moved])
        if not response.HasField("error"):
            _log.info("%s: its Raft configuration now has the new address of %s", tablet, ", ".join(map(str, moved)))

    async def _transfer_leadership(self, tablet: Tablet, reachable: list[TServer]) -> None:
        """Ask a leader that cannot change an address to hand over to a voter that can.

        It is asked once per term, because writes wait during a transfer that fails.
        """
        known = tablet.known
        voters = [peer.permanent_uuid for peer in tablet.entry.consensus_state.committed_config.peers
                  if peer.member_type == peer.VOTER]
        successor = next((server for server in reachable
                          if server.uuid in voters and server.follows_addresses and not server.is_doubtful), None)
        if successor is not None and self._transferred.get(tablet) != known.term:
            await self._tasks.call(known.leader, CONSENSUS, "LeaderStepDown", tablet_id=tablet.id, mode="GRACEFUL",
                                   new_leader_uuid=successor.uuid)
            self._transferred[tablet] = known.term
