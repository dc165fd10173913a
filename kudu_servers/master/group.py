"""The masters' Raft configuration: adding, replacing and removing masters, and asking them about themselves.

- The stored configuration is authoritative. --master_addresses may name one more master, which is about to join. With
  --master_addresses_are_seeds, it may name any.
- An address belongs to the master that responds there. If that has a new UUID, as after the loss of its disk, it takes
  the place of the former one as a non-voter, in one change that the other voters must commit.
- A master that a recovery has given up is represented by a non-voter with a UUID that is derived from its own. So an
  empty master at its address takes that place, and one that still has its files can tell that they are outdated.
May not touch: files. Runs on the event loop.
"""
import contextlib
import hashlib
import logging
from collections.abc import AsyncIterator, Iterable
from typing import Any, Final, NamedTuple

from consensus.raft.configuration import VOTERS_MAX, Change, ChangeType, Config, MemberType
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
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument, KuduStorageError, RemoteError, RpcError
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.proxy import CallOptions, Proxy, typed_method
from kudu_storage.rpc.services import CallRefused

SERVICE: Final = "kudu.master.MasterService"
CONSENSUS: Final = "kudu.consensus.ConsensusService"
_CALL_TIMEOUT_S: Final = 5.0
_BARRIER_S: Final = 3.0
_CHANGE_TIMEOUT_S: Final = 30.0
_NETWORK_ERROR: Final = 8       # AppStatusPB.ErrorCode
_log = logging.getLogger(__name__)


class MasterDescription(NamedTuple):
    """What a master reports about itself.

    Attributes:
        instance_seqno: Tells two processes with the same UUID apart.
        config, term, leads: Those of its catalog, if that is running or tombstoned.
        is_empty: It has no catalog replica in any state.
        listed: Its --master_addresses, if it shows them to this caller.
    """

    address: str
    uuid: bytes
    instance_seqno: int
    config: "pb.RaftConfigPB | None"
    term: int
    leads: bool
    is_empty: bool
    listed: list[str] | None


class Group:
    """This master's view of the other masters. Raises InvalidArgument for an invalid --master_addresses.

    Attributes:
        heard_of: The masters that tablet servers have named while this one had no catalog.
    """

    def __init__(self, base: ServerBase) -> None:
        self._base = base
        self.listed = _listed(base.flags)
        self.are_seeds: bool = base.flags["master_addresses_are_seeds"]
        self.heard_of: set[str] = set()
        if len(self.listed) > VOTERS_MAX and not self.are_seeds:
            raise InvalidArgument(f"--master_addresses names {len(self.listed)} masters; {VOTERS_MAX} is the limit")
        for address in self.listed:
            check_callable(address, "a master")

    def fits(self, addresses: Iterable[str]) -> bool:
        """Return whether --master_addresses names these masters, and at most one more."""
        members, listed = spelled(addresses), spelled(self.listed)
        return self.are_seeds or (members <= listed and len(listed - members) < 2)

    def check_stored(self, config: pb.RaftConfigPB) -> None:
        """Raise InvalidArgument unless the stored configuration agrees with --master_addresses."""
        stored = spelled(map(address_from, config.peers))
        if self.listed and (stored != {""} or len(self.listed) > 1) and not self.fits(stored):
            raise InvalidArgument("this directory belongs to the masters "
                                  f"{', '.join(sorted(stored)) or '(a single one, without address)'}, but "
                                  f"--master_addresses names {', '.join(self.listed)}",
                                  path=str(self._base.roots.wal_root),
                                  advice="this cluster's directory, or the addresses stored in this directory; masters "
                                         "are added and removed one at a time")

    async def describe(self, address: str) -> MasterDescription:
        """Ask the master at this address about itself. Raises RpcError."""
        async with self._channel(address) as channel:
            return await _describe_master(channel, address)

    def addresses(self, config: Config, *, only_voters: bool = False) -> list[str]:
        """Return the masters' addresses. A single master may have none in its configuration, and uses its own."""
        return [peer.address or join_address(*self._base.advertised[0]) for peer in config.peers
                if not only_voters or peer.peer_id in config.voters]

    async def entry_of(self, address: str) -> pb.ServerEntryPB:
        """Return a master's entry for ListMasters. If the master cannot be reached, the entry has the error."""
        entry = pb.ServerEntryPB
        try:
            response: pb.GetMasterRegistrationResponsePB = await self.ask(address, SERVICE, "GetMasterRegistration")
        except RpcError as error:
            return entry(error={"code": _NETWORK_ERROR, "message": f"the master at {address}: {error.detail}"})
        if response.HasField("error"):
            return entry(instance_id=response.instance_id, error=response.error.status)
        return entry(**{field.name: value for field, value in response.ListFields()})

    async def add(self, tablet: ReplicatedTablet, address: str, cluster_id: str) -> None:
        """Add a master as a non-voter that is promoted once it has caught up, in place of a former one there.

        Raises MasterRefusal, CallRefused or InvalidArgument.
        """
        config = tablet.member.raft.state.configs.committed
        check_callable(address, "a master")
        former = next((peer for peer, at in zip(config.peers, self.addresses(config), strict=True)
                       if at.lower() == address.lower()), None)
        if former is None and not all(peer.address for peer in config.peers):
            raise CallRefused("Invalid argument: the single master has no address in its configuration; restart it "
                              "with its own as --master_addresses")
        entry = await self.entry_of(address)
        uuid = entry.instance_id.permanent_uuid.decode("latin-1")
        if former is not None and (entry.HasField("error") or config.peer(uuid) is not None):
            raise MasterRefusal("Master already present", AppStatus.ALREADY_PRESENT, MasterError.MASTER_ALREADY_PRESENT)
        if entry.HasField("error"):
            raise CallRefused(f"Network error: {entry.error.message}")
        returns = (former is not None or self.are_seeds) and entry.cluster_id == cluster_id
        if entry.cluster_id and entry.member_type == MemberType.VOTER and not returns:
            raise CallRefused(f"Invalid argument: the master at {address} has the catalog of cluster "
                              f"{entry.cluster_id}; a new master must start with empty directories")
        if former is None:
            await _change(tablet, config, Change(ChangeType.ADD, uuid, MemberType.NON_VOTER, address, promote=True))
            return
        try:    # A change that cannot commit would keep the former master from helping, should its disk return.
            await tablet.member.read_barrier(_BARRIER_S)
        except KuduStorageError as error:
            raise not_leading(f"no majority of the masters has confirmed this one as leader: {error}") from None
        await _change(tablet, config, Change(ChangeType.REMOVE, former.peer_id),
                      Change(ChangeType.ADD, uuid, MemberType.NON_VOTER, former.address, promote=True))
        _log.warning("the master at %s has the new UUID %s, and has replaced %s", address, uuid, former.peer_id)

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

    async def ask(self, address: str, service: str, method: str, /, **fields: Any) -> Any:
        """Send one RPC to the master at this address. Raises RpcError."""
        async with self._channel(address) as channel:
            return await _call(channel, service, method, **fields)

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


def placeholder_of(uuid: str) -> str:
    """Return the UUID that represents a master after a recovery has given it up."""
    return hashlib.sha256(f"given up {uuid}".encode()).hexdigest()[:32]


async def _call(channel: Channel, service: str, method: str, **fields: Any) -> Any:
    request = typed_method(service, method).request_type(**fields)
    return (await Proxy(channel, service).call(method, request, CallOptions(_CALL_TIMEOUT_S))).message


async def _describe_master(channel: Channel, address: str) -> MasterDescription:
    instance = (await _call(channel, CONSENSUS, "GetNodeInstance")).node_instance
    uuid, seqno = instance.permanent_uuid, instance.instance_seqno
    # GetConsensusState omits a replica that is not running, so it cannot tell "none" from "not yet".
    last: pb.GetLastOpIdResponsePB = await _call(
        channel, CONSENSUS, "GetLastOpId", dest_uuid=uuid, tablet_id=MASTERS_TABLET.encode(),
        opid_type="RECEIVED_OPID")
    is_empty = (last.error.code, last.error.status.code) == (TabletError.TABLET_NOT_FOUND, AppStatus.NOT_FOUND)
    state: pb.GetConsensusStateResponsePB = await _call(
        channel, CONSENSUS, "GetConsensusState", dest_uuid=uuid, tablet_ids=[MASTERS_TABLET.encode()])
    try:
        shown = (await _call(channel, GENERIC, "GetFlags", flags=["master_addresses"])).flags
        listed = _listed(Flags(FLAGS, values={"master_addresses": shown[0].value if shown else ""}))
    except RemoteError:     # only superusers see flags, and the servers' user need not be one
        listed = None
    if not state.tablets:
        return MasterDescription(address, uuid, seqno, None, 0, False, is_empty, listed)
    consensus = state.tablets[0].cstate
    return MasterDescription(address, uuid, seqno, consensus.committed_config, consensus.current_term,
                             consensus.leader_uuid == uuid.decode("latin-1"), False, listed)


async def _change(tablet: ReplicatedTablet, config: Config, *changes: Change) -> None:
    refusal = await tablet.member.ask(lambda token: ChangeConfig(changes, config.opid_index, token),
                                      _CHANGE_TIMEOUT_S, until_applied=True)
    if refusal is Refusal.BAD_CONFIG:
        raise CallRefused(f"Invalid argument: {refusal.value}")
    if refusal is not None:
        raise not_leading(refusal.value)


def _listed(flags: Flags) -> list[str]:
    return [join_address(*address) for address in addresses_of(flags, "master_addresses", PORT)]


def spelled(addresses: Iterable[str]) -> set[str]:
    return {address.lower() for address in addresses}
