"""Kudu's MasterService: parses requests and passes them to the catalog manager.

If there is no leader yet, a table is not done, or a tablet is replacing a killed leader, the RPC is held for a moment
and responds as soon as that changes, which is sooner than the client would retry.
May not touch: files. Runs on the event loop.
"""
import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from consensus.raft.configuration import VOTERS_MAX
from consensus.transport.addresses import join_address, split_address
from consensus.transport.codes import AppStatus
from kudu_servers.base.access import Callers
from kudu_servers.base.generic import printable
from kudu_servers.base.heartbeat_extras import (
    MasterList,
    certificate_of,
    cursor_of,
    enforces_access,
    lacks_space,
    master_list_of,
    put_enforces_access,
    put_master_list,
    vitals_of,
)
from kudu_servers.master.authorization import enforcement_warning
from kudu_servers.master.catalog_manager import CatalogManager
from kudu_servers.master.group import SERVICE, host_port
from kudu_servers.master.leader import ddl, lookups
from kudu_servers.master.leader.background_tasks import take_report
from kudu_servers.master.leader.term import Leader
from kudu_servers.master.rules.flags import features_of
from kudu_servers.master.rules.refusals import MasterError, MasterRefusal
from kudu_servers.master.state.tservers import TServer
from kudu_storage.common.protos import pb
from kudu_storage.rpc.proxy import typed_method
from kudu_storage.rpc.services import CallRefused, Handler, Request, Service, parse_message

_HOLD_S: Final = 0.5
_LOOKUPS: Final[dict[str, _Lookup]] = {
    "GetTableSchema": lookups.table_schema, "GetTableStatistics": lookups.table_statistics,
    "ListTables": lookups.list_tables, "ListInFlightTables": lookups.list_in_flight}
_LOCATION_LOOKUPS: Final[dict[str, _Lookup]] = {
    "GetTableLocations": lookups.table_locations, "GetTabletLocations": lookups.tablet_locations}
_POLLS: Final[dict[str, _Lookup]] = {
    "IsCreateTableDone": lookups.is_create_done, "IsAlterTableDone": lookups.is_alter_done}
_CHANGES: Final[dict[str, Callable[..., Awaitable[None]]]] = {
    "CreateTable": ddl.create_table, "AlterTable": ddl.alter_table, "DeleteTable": ddl.delete_table,
    "RecallDeletedTable": ddl.recall_table, "ReplaceTablet": ddl.replace_tablet,
    "ChangeTServerState": ddl.change_tserver_state}
_WITH_KEYS: Final = ("ConnectToMaster", "GetTableSchema", "TSHeartbeat")
# All other methods are for users and servers. Kudu lets users add a master too, which would get the cluster's keys.
_CALLERS: Final = {
    "TSHeartbeat": Callers.SERVICE_USER_ONLY, "AddMaster": Callers.SERVERS,
    **dict.fromkeys(("DeleteTable", "RecallDeletedTable", "ListTabletServers", "ListMasters"), Callers.USERS),
    **dict.fromkeys(("ReplaceTablet", "RefreshAuthzCache", "ChangeTServerState", "RemoveMaster", "UnregisterTServer"),
                    Callers.SUPERUSERS)}
_log = logging.getLogger(__name__)

_Fill = Callable[[Any, Any, Request], Awaitable[None]]
_Lookup = Callable[[Leader, Any, Any], None]


class MasterService:
    """The RPC handlers of one master."""

    def __init__(self, manager: CatalogManager) -> None:
        self._manager, self._base, self._tservers = manager, manager.base, manager.tservers
        self._instance, self._authorizer = manager.base.status().node_instance, manager.authorizer

    def serve(self) -> None:
        """Register the service with the server, with the features that the flags enable now."""
        fills: dict[str, _Fill] = {
            **{name: partial(self._lookup, lookup) for name, lookup in _LOOKUPS.items()},
            **{name: partial(self._locate, lookup) for name, lookup in _LOCATION_LOOKUPS.items()},
            **{name: partial(self._poll, lookup) for name, lookup in _POLLS.items()},
            **{name: partial(self._change, change) for name, change in _CHANGES.items()},
            "TSHeartbeat": self._heartbeat, "ListTabletServers": self._list_tservers,
            "UnregisterTServer": self._unregister, "ConnectToMaster": self._connect, "ListMasters": self._list_masters,
            "GetMasterRegistration": self._registration, "AddMaster": self._add_master,
            "RemoveMaster": self._remove_master, "RefreshAuthzCache": lambda *_: self._authorizer.refresh()}
        methods = {name: self._handler(name, fill) for name, fill in fills.items()}
        methods["Ping"] = lambda _: b""
        features = features_of(self._base.flags)
        self._base.serve(Service(SERVICE, methods, features), Callers.USERS | Callers.SERVERS, **_CALLERS)

    def _handler(self, name: str, fill: _Fill) -> Handler:
        typed, manager = typed_method(SERVICE, name), self._manager

        async def handle(request: Request) -> bytes:
            message, response = parse_message(typed.request_type, request), typed.response_type()
            try:
                await fill(message, response, request)
                if name in _WITH_KEYS and manager.leader is not None:
                    await manager.keys.fill(name, message, response, request, self._authorizer.table_privilege)
            except MasterRefusal as refusal:
                response.Clear()
                refusal.fill(response.error)
            return bytes(response.SerializeToString())
        return handle

    async def _settled(self, request: Request) -> CatalogManager:
        manager = self._manager
        if not manager.is_settled:
            await manager.changed.until(lambda: manager.is_settled, _hold_s(request))
        return manager

    async def _leader(self, request: Request) -> Leader:
        return await (await self._settled(request)).confirmed_leader()

    # -- tables --------------------------------------------------------------------------------------------------------
    async def _lookup(self, lookup: _Lookup, message: Message, response: Message, request: Request) -> None:
        self._look_up_now(lookup, await self._leader(request), message, response, request)

    def _look_up_now(self, lookup: _Lookup, leader: Leader, message: Message, response: Message,
                     request: Request) -> None:
        self._authorizer.check(request.peer.user, leader.catalog, message)
        lookup(leader, message, response)
        self._authorizer.filter(request.peer.user, leader.catalog, response)

    async def _locate(self, lookup: _Lookup, message: Message,
                      response: pb.GetTableLocationsResponsePB | pb.GetTabletLocationsResponsePB,
                      request: Request) -> None:
        if ms := self._base.flags["master_inject_latency_on_tablet_lookups_ms"]:
            (await self._settled(request)).leading()        # only the leader is slow
            await asyncio.sleep(ms / 1000)
        leader = await self._leader(request)
        self._look_up_now(lookup, leader, message, response, request)
        is_electing = partial(lookups.is_electing, leader)
        if electing := list(filter(is_electing, response.tablet_locations)):
            # Kudu's Java client doubles its backoff each time that it is sent to a dead leader.
            await leader.changed.until(lambda: not any(map(is_electing, electing)), _hold_s(request))
            response.Clear()
            await self._lookup(lookup, message, response, request)

    async def _poll(self, lookup: _Lookup, message: Message,
                    response: pb.IsCreateTableDoneResponsePB | pb.IsAlterTableDoneResponsePB, request: Request) -> None:
        leader = await self._leader(request)

        def is_done() -> bool:
            self._look_up_now(lookup, leader, message, response, request)
            return bool(response.done)

        await leader.changed.until(is_done, _hold_s(request))

    async def _change(self, change: Callable[..., Awaitable[None]], message: Message, response: Message,
                      request: Request) -> None:
        leader = await self._leader(request)
        try:
            async with leader.lock:
                self._authorizer.check(request.peer.user, leader.catalog, message)
                await change(leader, message, response, request.peer.user)
        except MasterRefusal as refusal:
            if refusal.code is MasterError.NOT_THE_LEADER:
                self._manager.check_disk()
            elif refusal.code is MasterError.NOT_AUTHORIZED:
                _log.warning("refused %s from %s: %s", request.method, request.peer.peer_text, refusal)
            raise

    # -- tablet servers ------------------------------------------------------------------------------------------------
    async def _heartbeat(self, message: pb.TSHeartbeatRequestPB, response: pb.TSHeartbeatResponsePB,
                         request: Request) -> None:
        cursor, leader = cursor_of(message), self._manager.leader
        if message.HasField("registration"):
            _check_scheme(message.replica_management_info)
            if self._manager.tablet is None and (known := master_list_of(message)) is not None:
                self._manager.group.heard_of.update(known.addresses[:VOTERS_MAX])
            await self._tservers.register(message.common.ts_instance, message.registration,
                                          follows_addresses=cursor is not None,
                                          led_term=None if leader is None else leader.term)
        server = self._tservers.find(message.common.ts_instance)
        if server is not None:
            server.heard(request.peer)
            if not message.HasField("tablet_report") or server.note_report(message.tablet_report.sequence_number):
                self._note_enforcement(server, message)
                server.lacks_space, server.vitals = lacks_space(message), vitals_of(message)
                server.certificate = certificate_of(message)
        leader = (await self._settled(request)).leader
        response.master_instance.CopyFrom(self._instance)
        put_master_list(response, self._master_list())
        put_enforces_access(response, self._authorizer.has_policy)
        response.needs_reregister, response.leader_master = server is None, leader is not None and leader.leads
        if leader is None or not leader.leads:
            return
        if server is not None:
            await leader.addresses.confirm(server)
            if cursor is not None:
                leader.addresses.announce(cursor, response)
        if server is not None and message.HasField("tablet_report"):
            try:
                await take_report(leader, server, message.tablet_report)
            except MasterRefusal as refusal:
                server.reported_term = 0
                raise CallRefused(f"Service unavailable: Failed to process tablet report: {refusal}") from None
        response.needs_full_tablet_report = server is None or server.reported_term != leader.term

    def _master_list(self) -> MasterList:
        tablet = self._manager.tablet
        peers = () if tablet is None else tablet.member.raft.state.configs.committed.peers
        return MasterList(self._manager.cluster_id, tuple(peer.address for peer in peers if peer.address))

    def _note_enforcement(self, server: TServer, heartbeat: pb.TSHeartbeatRequestPB) -> None:
        did_enforce, server.enforces_access = server.enforces_access, enforces_access(heartbeat)
        is_news = did_enforce or heartbeat.HasField("registration")
        if self._authorizer.checksum and not server.enforces_access and is_news:
            _log.warning("%s", enforcement_warning(server))

    async def _list_tservers(self, message: pb.ListTabletServersRequestPB, response: pb.ListTabletServersResponsePB,
                             _: Request) -> None:
        leader = self._manager.leader
        in_maintenance = leader.catalog.in_maintenance if leader is not None and message.include_states else set()
        for uuid, server in self._tservers.by_uuid.items():
            response.servers.add(
                instance_id=server.instance, registration=server.registration, location=server.location or None,
                millis_since_heartbeat=min(int(server.silent_s * 1000), (1 << 31) - 1),
                state="MAINTENANCE_MODE" if uuid in in_maintenance else "NONE")
        for uuid in in_maintenance - self._tservers.by_uuid.keys():
            response.servers.add(instance_id={"permanent_uuid": uuid, "instance_seqno": -1}, millis_since_heartbeat=-1,
                                 state="MAINTENANCE_MODE")

    async def _unregister(self, message: pb.UnregisterTServerRequestPB, _: Message, __: Request) -> None:
        server = self._tservers.by_uuid.get(printable(message.uuid).encode())
        if server is not None:
            if not message.force_unregister_live_tserver and not self._tservers.is_dead(server):
                raise MasterRefusal(f"TServer {message.uuid} is not presumed dead.", AppStatus.ILLEGAL_STATE)
            del self._tservers.by_uuid[server.uuid]

    # -- masters -------------------------------------------------------------------------------------------------------
    async def _connect(self, _: Message, response: pb.ConnectToMasterResponsePB, request: Request) -> None:
        if self._base.flags["master_client_location_assignment_enabled"]:
            with contextlib.suppress(CallRefused):      # a client works without a location
                response.client_location = await self._tservers.location_of(split_address(request.peer.peer_text)[0])
        manager = await self._settled(request)
        for address in manager.group.addresses(manager.running().member.raft.state.configs.committed, only_voters=True):
            response.master_addrs.add(**host_port(address))
        response.MergeFrom(type(response)(role="FOLLOWER" if manager.leader is None else "LEADER",
                                          cluster_id=manager.cluster_id))

    async def _registration(self, _: Message, response: pb.GetMasterRegistrationResponsePB, __: Request) -> None:
        """Handle GetMasterRegistration.

        A joining master must respond without an error, although it has no catalog yet.
        """
        response.instance_id.CopyFrom(self._instance)
        try:
            response.MergeFrom(type(response)(**self._own_entry()))
        except MasterRefusal as refusal:
            manager = self._manager
            if not manager.joining.is_asking and (manager.manager.replicas or not manager.group.are_seeds):
                refusal.fill(response.error)

    def _own_entry(self) -> dict[str, Any]:
        manager = self._manager
        tablet = manager.running()
        me = tablet.member.raft.state.configs.active.peer(self._base.uuid)
        role = "NON_PARTICIPANT" if me is None else "LEADER" if tablet.is_leader or manager.leader else \
            "FOLLOWER" if me.member_type else "LEARNER"
        return {"instance_id": self._instance, "registration": self._base.registration(), "role": role,
                "cluster_id": manager.cluster_id, "member_type": None if me is None else me.member_type}

    async def _list_masters(self, _: Message, response: pb.ListMastersResponsePB, request: Request) -> None:
        manager = await self._settled(request)
        peers = manager.running().member.raft.state.configs.committed.peers
        others = iter(await asyncio.gather(*(manager.group.entry_of(peer.address) for peer in peers
                                             if peer.peer_id != self._base.uuid)))
        for peer in peers:
            if peer.peer_id == self._base.uuid:
                response.masters.add(**self._own_entry())
            else:
                response.masters.append(next(others))

    async def _add_master(self, message: pb.AddMasterRequestPB, _: Message, __: Request) -> None:
        manager = self._manager
        await manager.group.add(manager.leading().rows.tablet, _address(message), manager.cluster_id)

    async def _remove_master(self, message: pb.RemoveMasterRequestPB, _: Message, __: Request) -> None:
        await self._manager.group.remove(self._manager.leading().rows.tablet, _address(message), message.master_uuid)


def _hold_s(request: Request) -> float:
    if request.deadline is None:
        return _HOLD_S
    return min(_HOLD_S, (request.deadline - asyncio.get_running_loop().time()) / 4)


def _address(message: pb.AddMasterRequestPB | pb.RemoveMasterRequestPB) -> str:
    if not message.HasField("rpc_addr"):
        raise CallRefused("Invalid argument: RPC address of the master not supplied")
    return join_address(printable(message.rpc_addr.host[:300]), message.rpc_addr.port)


def _check_scheme(management: pb.ReplicaManagementInfoPB) -> None:
    if management.replacement_scheme != management.PREPARE_REPLACEMENT_BEFORE_EVICTION:
        raise MasterRefusal("the tablet server's replica replacement scheme differs from the master's; run it with "
                            "--raft_prepare_replacement_before_eviction", AppStatus.CONFIGURATION_ERROR,
                            MasterError.INCOMPATIBLE_REPLICA_MANAGEMENT)
