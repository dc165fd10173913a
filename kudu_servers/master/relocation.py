"""Masters at new addresses, with --master_addresses_are_seeds.

- A master whose configuration has another address for it may be a copy of one that still runs there. It starts no
  election, and does not change that address, while another process with its UUID responds.
- A master that has moved has the leader write its address into the configuration.
- If no majority is left at the configuration's addresses, no leader can do that. So each master looks for its peers at
  the seeds and at the addresses that they announce, and calls them there until the configuration has those.
May not touch: files. Runs on the event loop.
"""
import asyncio
import contextlib
import logging
from collections.abc import Mapping
from typing import Final

from consensus.transport.addresses import join_address
from kudu_servers.base.server import ServerBase
from kudu_servers.master.group import CONSENSUS, Group, host_port
from kudu_servers.master.survey import Survey, peer_of, take_survey
from kudu_servers.tablet_manager.files import MASTERS_TABLET
from kudu_servers.tablet_manager.manager import TabletManager
from kudu_storage.common.protos import pb
from kudu_storage.errors import RpcError
from kudu_storage.rpc.services import Request, Service, parse_message

_SERVICE: Final = "kudu_storage.RelocationService"
_TICK_S: Final = 0.5
_log = logging.getLogger(__name__)


class Relocation:
    """Keeps the addresses of this master and its peers current. `trouble` says that this one is a copy, or is None."""

    def __init__(self, base: ServerBase, group: Group) -> None:
        self._base, self._group = base, group
        self.trouble: str | None = None
        self._unvisited: set[str] = set()       # The addresses that peers have announced since the last survey began.

    def service(self) -> Service:
        def announce_address(request: Request) -> bytes:
            address = parse_message(pb.AnnounceAddressRequestPB, request).rpc_addr
            self._unvisited.add(join_address(address.host, address.port))
            return b""

        return Service(_SERVICE, {"AnnounceAddress": announce_address})

    def has_moved(self, members: Mapping[str, str]) -> bool:
        """Whether a configuration, given as addresses by UUID, has another address for this master."""
        return self._group.are_seeds and members.get(self._base.uuid, self._address).lower() != self._address.lower()

    @property
    def _address(self) -> str:
        return join_address(*self._base.advertised[0])

    async def run(self, manager: TabletManager) -> None:
        """Run until cancelled."""
        await manager.settled()
        while True:
            if (tablet := manager.find(MASTERS_TABLET)) is not None:
                members = {peer.peer_id: peer.address for peer in tablet.member.raft.state.configs.active.peers}
                if not tablet.member.leader or self.has_moved(members) or manager.host.awaits_master \
                        or self._unvisited or self._base.endpoint.peers.announced:
                    await self._update(manager, members)
            await asyncio.sleep(_TICK_S)

    async def _update(self, manager: TabletManager, members: Mapping[str, str]) -> None:
        announced = sorted({*self._unvisited, *self._base.endpoint.peers.announced.values()})
        self._unvisited.clear()
        survey = await take_survey(self._base, self._group, [*members.values(), *self._group.listed, *announced])
        if self.has_moved(members):
            self._note_rival(survey)
        if self.trouble is None:
            await self._follow_peers(survey, members)
            if manager.host.awaits_master:
                manager.allow_elections()
            if self.has_moved(members):
                await self._ask_for_new_address(survey)
                await self._announce_address(survey, members)

    def _note_rival(self, survey: Survey) -> None:
        """Note another process with this master's UUID, beside which it must start no election."""
        me, seqno = self._base.uuid.encode(), self._base.endpoint.instance_seqno
        rival = next((one for one in survey.masters if one.uuid == me and one.instance_seqno != seqno), None)
        trouble = None if rival is None else f"its directory is a copy of that of the master at {rival.address}"
        if trouble is not None and trouble != self.trouble:
            _log.warning("this master stays out of its cluster: %s", trouble)
        self.trouble = trouble

    async def _follow_peers(self, survey: Survey, members: Mapping[str, str]) -> None:
        """Find the peers that have moved. One that responds at its address in the configuration has not."""
        peers = self._base.endpoint.peers
        found = {uuid: survey.address_of(uuid.encode()) or address for uuid, address in members.items()
                 if address and uuid != self._base.uuid}
        await peers.announce(found)
        peers.announced = {uuid: address for uuid, address in found.items() if address != members[uuid]}

    async def _ask_for_new_address(self, survey: Survey) -> None:
        """Have the leader write this master's new address into the configuration."""
        leader, me = survey.leader, self._base.uuid.encode()
        if leader is not None and leader.config is not None and peer_of(leader.config, me) is not None:
            with contextlib.suppress(RpcError):
                response = await self._group.ask(
                    leader.address, CONSENSUS, "ChangeConfig", dest_uuid=leader.uuid, type="MODIFY_PEER",
                    tablet_id=MASTERS_TABLET.encode(), cas_config_opid_index=leader.config.opid_index,
                    server={"permanent_uuid": me, "last_known_addr": host_port(self._address)})
                if not response.HasField("error"):
                    _log.info("the masters' Raft configuration now has this master's address %s", self._address)

    async def _announce_address(self, survey: Survey, members: Mapping[str, str]) -> None:
        """Tell the peers, whose seeds may lack the address, and whose logs may let only them win an election."""
        for one in survey.masters:
            if one.uuid.decode("latin-1") in members.keys() - {self._base.uuid}:
                with contextlib.suppress(RpcError):
                    await self._group.ask(one.address, _SERVICE, "AnnounceAddress", rpc_addr=host_port(self._address))
