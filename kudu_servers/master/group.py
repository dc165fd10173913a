"""The masters' Raft configuration: creating it at the first start, adding and removing masters, and listing them.

 G1  The initial configuration is created only when every master in --master_addresses has responded, and none has a
     different list. So all masters write the same one.
 G2  If the other masters already have a configuration without this master, it creates none. It asks their leader to add
     it, and gets the catalog by tablet copy.
 G3  From then on the stored configuration is authoritative. The flag may name one more master, which is about to join.
 G4  A master counts as having no catalog only when it says so. One that is opening its catalog, or has failed to, is
     waited for like one that does not respond.
 G5  A master that has lost its catalog but kept its UUID may have acknowledged operations. If the group has ever held
     an election, it gets a copy from the leader: empty replicas could otherwise elect one of themselves.
May not touch: files. Runs on the event loop.
"""
from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Iterable
from typing import Any, Final, NamedTuple

from consensus.raft.configuration import INITIAL_OPID_INDEX, VOTERS_MAX, Change, ChangeType, Config, MemberType
from consensus.raft.inputs import ChangeConfig
from consensus.raft.refusals import Refusal
from consensus.transport.addresses import check_callable, join_address, split_address
from consensus.transport.codes import AppStatus, TabletError
from consensus.transport.configs import address_from
from consensus.transport.identity import GENERIC
from kudu_servers.base.common_flags import addresses_of
from kudu_servers.base.flags import Flags
from kudu_servers.base.server import ServerBase
from kudu_servers.master.rules.flags import FLAGS, PORT
from kudu_servers.master.rules.refusals import MasterError, MasterRefusal, not_leading
from kudu_servers.tablet_manager.files import MASTERS_TABLET
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.errors import InvalidArgument, RemoteError, RpcError, Timeout
from kudu_storage.former_names import logger_name
from kudu_storage.protos import pb
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.proxy import CallOptions, Proxy, typed_method
from kudu_storage.rpc.services import CallRefused

SERVICE: Final = "kudu.master.MasterService"
_CONSENSUS: Final = "kudu.consensus.ConsensusService"
_CALL_TIMEOUT_S: Final = 5.0
_CHANGE_TIMEOUT_S: Final = 30.0
_NETWORK_ERROR: Final = 8       # AppStatusPB.ErrorCode
_SAME_LIST: Final = "the same --master_addresses for all masters"
_log = logging.getLogger(logger_name(__name__))


class MasterDescription(NamedTuple):
    """What a master reports about itself.

    Attributes:
        config, term: Those of its catalog, if that is running.
        is_empty: It has no catalog replica in any state.
        listed: Its --master_addresses, if it shows them to this caller.
    """

    address: str
    uuid: bytes
    config: pb.RaftConfigPB | None
    term: int
    is_empty: bool
    listed: list[str] | None


class Group:
    """This master's view of the other masters. Raises InvalidArgument for an invalid --master_addresses."""

    def __init__(self, base: ServerBase) -> None:
        self._base = base
        self.listed = _listed(base.flags)
        self.is_joining = False
        if len(self.listed) > VOTERS_MAX:
            raise InvalidArgument(f"--master_addresses names {len(self.listed)} masters; {VOTERS_MAX} is the limit")
        for address in self.listed:
            check_callable(address, "a master")

    # -- at the start --------------------------------------------------------------------------------------------------
    def check_stored(self, config: pb.RaftConfigPB) -> None:
        """Raise InvalidArgument unless the stored configuration agrees with --master_addresses (G3)."""
        stored, listed = _spelled(map(address_from, config.peers)), _spelled(self.listed)
        if listed and (stored != {""} or len(listed) > 1) and (stored - listed or len(listed - stored) > 1):
            raise InvalidArgument("this directory belongs to the masters "
                                  f"{', '.join(sorted(stored)) or '(a single one, without address)'}, but "
                                  f"--master_addresses names {', '.join(self.listed)}",
                                  path=str(self._base.roots.wal_root),
                                  advice="this cluster's directory, or the addresses stored in this directory; masters "
                                         "are added and removed one at a time")

    async def first_config(self, *, has_new_uuid: bool) -> pb.RaftConfigPB | None:
        """Return the configuration for a new catalog, or None if a leader will send a copy (G2).

        `has_new_uuid` says that this process has formatted the master's directories. Raises InvalidArgument or Timeout.
        """
        me = self._base.uuid.encode()
        if len(self.listed) < 2:
            return _config({me: "".join(self.listed)})
        met = [await self._wait_for_master(address) for address in self.listed]
        addresses = {one.uuid: one.address for one in met}
        if me not in addresses or len(addresses) < len(met):
            raise InvalidArgument("--master_addresses must name each master once, including this one: "
                                  + ", ".join(f"{one.address} is {one.uuid.decode('latin-1')}" for one in met)
                                  + f", and this is {self._base.uuid} at {join_address(*self._base.advertised[0])}")
        for one in met:
            self._check_agrees(one, set(addresses))
        configs = [one.config for one in met if one.config is not None]
        may_have_voted = not has_new_uuid and any(one.term for one in met)      # G5
        if not may_have_voted and all(len(config.peers) == len(met) and config.opid_index == INITIAL_OPID_INDEX
                                      for config in configs):
            return _config(addresses)
        await self._join(addresses[me])
        return None

    def _check_agrees(self, other: MasterDescription, uuids: set[bytes]) -> None:
        if other.config is not None:
            if {self._base.uuid.encode(), *(peer.permanent_uuid for peer in other.config.peers)} != uuids:
                members = ", ".join(f"{peer.permanent_uuid.decode('latin-1')} {address_from(peer)}".strip()
                                    for peer in other.config.peers)
                raise InvalidArgument(
                    f"the master at {other.address} has a Raft configuration with different masters: {members}",
                    advice=f"{_SAME_LIST}; `kudu-storage master remove` for one that has lost its directories")
        elif other.listed is not None and _spelled(other.listed) != _spelled(self.listed):
            raise InvalidArgument(f"the server at {other.address} has --master_addresses={','.join(other.listed)}, but "
                                  f"this one has {','.join(self.listed)}",
                                  advice=_SAME_LIST)

    async def describe(self, address: str) -> MasterDescription:
        """Ask the master at this address about itself. Raises RpcError."""
        async with self._channel(address) as channel:
            return await _describe_master(channel, address)

    async def _wait_for_master(self, address: str) -> MasterDescription:
        trouble = ""
        async for _ in self._attempts():
            before = trouble
            try:
                other = await self.describe(address)
                if other.is_empty or other.config is not None:      # G4
                    return other
                trouble = "its catalog is not running yet"
            except RpcError as error:
                trouble = error.detail
            if not before:
                _log.info("waiting for the master at %s: %s", address, trouble)
        raise Timeout(f"the master at {address} is not available: {trouble}",
                      advice="start all masters of --master_addresses within --raft_get_node_instance_timeout_ms")

    async def _join(self, own_address: str) -> None:
        self.is_joining, troubles = True, {}
        async for _ in self._attempts():
            for address in set(self.listed) - {own_address}:
                try:
                    response: pb.AddMasterResponsePB = await self._ask(
                        address, "AddMaster", rpc_addr=host_port(own_address))
                except RpcError as error:
                    troubles[address] = error.detail
                    continue
                if not response.HasField("error") or response.error.code == MasterError.MASTER_ALREADY_PRESENT:
                    _log.info("the master at %s has added this master to the Raft configuration", address)
                    return
                troubles[address] = response.error.status.message
        raise Timeout(f"no master has added this master to the Raft configuration: {troubles}",
                      advice="start a majority of the masters with their catalogs; if a majority has lost them, copy "
                             "the catalog of the survivor with `kudu-storage local_replica copy_from_remote`")

    async def _attempts(self) -> AsyncIterator[None]:
        loop = asyncio.get_running_loop()
        began = loop.time()
        while (waited_s := loop.time() - began) * 1000 < self._base.flags["raft_get_node_instance_timeout_ms"]:
            yield
            await asyncio.sleep(min(0.01 + waited_s / 10, 0.5))

    # -- while it runs -------------------------------------------------------------------------------------------------
    def addresses(self, config: Config, *, only_voters: bool = False) -> list[str]:
        """Return the masters' addresses. A single master may have none in its configuration, and uses its own."""
        return [peer.address or join_address(*self._base.advertised[0]) for peer in config.peers
                if not only_voters or peer.peer_id in config.voters]

    async def entry_of(self, address: str) -> pb.ServerEntryPB:
        """Return a master's entry for ListMasters. If the master cannot be reached, the entry has the error."""
        entry = pb.ServerEntryPB
        try:
            response: pb.GetMasterRegistrationResponsePB = await self._ask(address, "GetMasterRegistration")
        except RpcError as error:
            return entry(error={"code": _NETWORK_ERROR, "message": f"the master at {address}: {error.detail}"})
        if response.HasField("error"):
            return entry(instance_id=response.instance_id, error=response.error.status)
        return entry(**{field.name: value for field, value in response.ListFields()})

    async def add(self, tablet: ReplicatedTablet, address: str) -> None:
        """Add a master as a non-voter that is promoted once it has caught up.

        Raises MasterRefusal, CallRefused or InvalidArgument.
        """
        config = tablet.member.raft.state.configs.committed
        check_callable(address, "a master")
        if address in self.addresses(config):
            raise MasterRefusal("Master already present", AppStatus.ALREADY_PRESENT, MasterError.MASTER_ALREADY_PRESENT)
        if not all(peer.address for peer in config.peers):
            raise CallRefused("Invalid argument: the single master has no address in its configuration; restart it "
                              "with its own as --master_addresses")
        entry = await self.entry_of(address)
        if entry.HasField("error"):
            raise CallRefused(f"Network error: {entry.error.message}")
        if entry.cluster_id and entry.member_type == MemberType.VOTER:
            raise CallRefused(f"Invalid argument: the master at {address} has the catalog of cluster "
                              f"{entry.cluster_id}; a new master must start with empty directories")
        await _change(tablet, config, Change(ChangeType.ADD, entry.instance_id.permanent_uuid.decode("latin-1"),
                                             MemberType.NON_VOTER, address, promote=True))

    async def remove(self, tablet: ReplicatedTablet, address: str, uuid: str) -> None:
        """Remove the master at this address. `uuid` may be empty. Raises MasterRefusal or CallRefused."""
        config = tablet.member.raft.state.configs.committed
        found = [peer.peer_id for peer, at in zip(config.peers, self.addresses(config), strict=True)
                 if at == address and uuid in ("", peer.peer_id)]
        if not found:
            raise CallRefused(f"Not found: Master {address} not found" + (f" with uuid {uuid!s:.80}" if uuid else ""))
        if len(found) > 1:
            raise CallRefused(f"Invalid argument: {' and '.join(found)} are both at {address}; specify the UUID")
        if len(config.peers) == 1:
            raise CallRefused(f"Invalid argument: Can't remove master {address} in a single master configuration")
        if found == [self._base.uuid]:
            raise CallRefused(f"Invalid argument: Can't remove the leader master {address}")
        await _change(tablet, config, Change(ChangeType.REMOVE, found[0]))

    async def _ask(self, address: str, method: str, **fields: Any) -> Any:
        async with self._channel(address) as channel:
            return await _call(channel, SERVICE, method, **fields)

    @contextlib.asynccontextmanager
    async def _channel(self, address: str) -> AsyncIterator[Channel]:
        channel = Channel(*split_address(address), self._base.endpoint.peers.options)
        try:
            yield channel
        finally:
            await channel.close()


def host_port(address: str) -> pb.HostPortPB.Fields:
    host, port = split_address(address)
    return {"host": host, "port": port}


async def _call(channel: Channel, service: str, method: str, **fields: Any) -> Any:
    request = typed_method(service, method).request_type(**fields)
    return (await Proxy(channel, service).call(method, request, CallOptions(_CALL_TIMEOUT_S))).message


async def _describe_master(channel: Channel, address: str) -> MasterDescription:
    uuid = (await _call(channel, _CONSENSUS, "GetNodeInstance")).node_instance.permanent_uuid
    # GetConsensusState omits a replica that is not running, so it cannot tell "none" from "not yet".
    last: pb.GetLastOpIdResponsePB = await _call(
        channel, _CONSENSUS, "GetLastOpId", dest_uuid=uuid, tablet_id=MASTERS_TABLET.encode(),
        opid_type="RECEIVED_OPID")
    is_empty = (last.error.code, last.error.status.code) == (TabletError.TABLET_NOT_FOUND, AppStatus.NOT_FOUND)
    state: pb.GetConsensusStateResponsePB = await _call(
        channel, _CONSENSUS, "GetConsensusState", dest_uuid=uuid, tablet_ids=[MASTERS_TABLET.encode()])
    try:
        shown = (await _call(channel, GENERIC, "GetFlags", flags=["master_addresses"])).flags
        listed = _listed(Flags(FLAGS, values={"master_addresses": shown[0].value if shown else ""}))
    except RemoteError:     # only superusers see flags, and the servers' user need not be one
        listed = None
    if not state.tablets:
        return MasterDescription(address, uuid, None, 0, is_empty, listed)
    consensus = state.tablets[0].cstate
    return MasterDescription(address, uuid, consensus.committed_config, consensus.current_term, False, listed)


async def _change(tablet: ReplicatedTablet, config: Config, change: Change) -> None:
    refusal = await tablet.member.ask(lambda token: ChangeConfig((change,), config.opid_index, token),
                                      _CHANGE_TIMEOUT_S, until_applied=True)
    if refusal is Refusal.BAD_CONFIG:
        raise CallRefused(f"Invalid argument: {refusal.value}")
    if refusal is not None:
        raise not_leading(refusal.value)


def _config(addresses: dict[bytes, str]) -> pb.RaftConfigPB:
    return pb.RaftConfigPB(opid_index=INITIAL_OPID_INDEX, peers=[
        {"permanent_uuid": uuid, "member_type": MemberType.VOTER,
         "last_known_addr": host_port(address) if address else None} for uuid, address in addresses.items()])


def _listed(flags: Flags) -> list[str]:
    return [join_address(*address) for address in addresses_of(flags, "master_addresses", PORT)]


def _spelled(addresses: Iterable[str]) -> set[str]:
    return {address.lower() for address in addresses}
