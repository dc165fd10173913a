"""Converts Raft configs and consensus states to and from RaftConfigPB and ConsensusStatePB. Pure.

A malformed config is rejected here with BadFrame, while the core decides whether a group may have a well-formed one. An
invalid address is not a reason to reject a config, because every member must be able to read what was once replicated.
That member then has no address.

Kudu's RaftPeerPB has no field for a name. The name is sent in NAME_FIELD, which Kudu does not know but preserves. So
members know the names of those that were added later, even after a restart with the initial peer list.
"""
from typing import Any, Final

from google.protobuf.message import DecodeError

from consensus.raft.configuration import INITIAL_OPID_INDEX, Change, ChangeType, Config, MemberType, Peer
from consensus.raft.effects import Role
from consensus.raft.progress import Health
from consensus.raft.status import Status
from consensus.transport.addresses import join_address, split_address
from consensus.transport.names import NAME_BYTES_MAX, Names, is_uuid
from kudu_storage.common.protos import pb, unknown_fields
from kudu_storage.errors import BadFrame, InvalidArgument

# More peers than a group has; the core allows at most VOTERS_MAX voters.
PEERS_MAX: Final = 64
NAME_FIELD: Final = 2002
_NAME_TAG: Final = b"\x92\x7d"      # NAME_FIELD, wire type bytes, as a varint

_config_pb = pb.RaftConfigPB
_record_pb = pb.ChangeConfigRecordPB
_state_pb = pb.ConsensusStatePB


# -- configurations ----------------------------------------------------------------------------------------------------
def config_from(message: pb.RaftConfigPB, names: Names) -> Config:
    """Decode a RaftConfigPB. Raises BadFrame for a peer without a UUID or with an unknown member type."""
    if len(message.peers) > PEERS_MAX:
        raise BadFrame(f"the Raft config has {len(message.peers)} peers; the limit is {PEERS_MAX}")
    opid_index = message.opid_index if message.HasField("opid_index") else INITIAL_OPID_INDEX
    return Config(tuple(_peer_from(peer, names) for peer in message.peers), opid_index, message.unsafe_config_change)


def _peer_from(message: pb.RaftPeerPB, names: Names) -> Peer:
    name = names.name(message.permanent_uuid)
    if name is None:
        raise BadFrame(f"the Raft config has a peer with the invalid UUID {message.permanent_uuid!r}")
    if is_uuid(name):
        name = _name_of(message, names) or name
    try:
        address = address_from(message)
    except BadFrame:
        address = ""
    return Peer(name, _member_type(message.member_type), address, message.attrs.promote, message.attrs.replace)


def _name_of(message: pb.RaftPeerPB, names: Names) -> str | None:
    for field in unknown_fields(message):
        if field.field_number == NAME_FIELD and isinstance(field.data, bytes) and len(field.data) <= NAME_BYTES_MAX:
            return names.learn(field.data.decode("utf-8", "replace"), message.permanent_uuid)
    return None


def _member_type(number: int) -> MemberType:
    try:
        return MemberType(number)
    except ValueError:
        raise BadFrame(f"the Raft config has a peer with the unknown member type {number}") from None


def address_from(peer: pb.RaftPeerPB) -> str:
    """Return a RaftPeerPB's address, or "" if it has none. Raises BadFrame for an invalid one."""
    if not peer.HasField("last_known_addr"):
        return ""
    address = join_address(peer.last_known_addr.host, peer.last_known_addr.port)
    try:
        split_address(address)
    except InvalidArgument as error:
        raise BadFrame(f"the Raft config has a peer with an invalid address: {error}") from None
    return address


def config_to(config: Config, names: Names, message: pb.RaftConfigPB | None = None) -> pb.RaftConfigPB:
    """Encode a config into `message`, or into a new RaftConfigPB."""
    message = _config_pb() if message is None else message
    message.opid_index = config.opid_index
    if config.unsafe:
        message.unsafe_config_change = True
    for peer in config.peers:
        added = message.peers.add()
        added.permanent_uuid = names.wire(peer.peer_id)
        added.member_type = int(peer.member_type)
        _put_name(added, peer.peer_id)
        if peer.address:
            added.last_known_addr.host, added.last_known_addr.port = split_address(peer.address)
        if peer.promote:
            added.attrs.promote = True
        if peer.replace:
            added.attrs.replace = True
    return message


def keep_names(message: pb.RaftConfigPB, names: Names) -> None:
    """Restore the peers' names in a RaftConfigPB whose unknown fields were discarded."""
    for peer in message.peers:
        peer.DiscardUnknownFields()
        _put_name(peer, names.name(peer.permanent_uuid) or "")


def _put_name(peer: pb.RaftPeerPB, name: str) -> None:
    data = name.encode()
    if name and not is_uuid(name):
        peer.MergeFromString(_NAME_TAG + _varint(len(data)) + data)


def _varint(size: int) -> bytes:
    return bytes((size,)) if size < 128 else bytes((size & 127 | 128, size >> 7))


def record_config(record: bytes, index: int, names: Names) -> Config:
    """Decode the new config from the ChangeConfigRecordPB of the CHANGE_CONFIG operation at `index`.

    `index` becomes its opid_index, because records of earlier releases have none.
    """
    config = config_from(_parsed(record).new_config, names)
    return Config(config.peers, index, config.unsafe)


def config_before(record: bytes, names: Names) -> Config:
    """The configuration that the change replaced."""
    return config_from(_parsed(record).old_config, names)


def _parsed(record: bytes) -> Any:
    try:
        message = _record_pb.FromString(record)
    except DecodeError as error:
        raise BadFrame(f"cannot parse the config change operation: {error}") from None
    if not message.IsInitialized():
        raise BadFrame("the config change operation contains no Raft config")
    return message


def config_record(tablet_id: str, before: Config, after: Config, names: Names) -> bytes:
    """The ChangeConfigRecordPB that the log keeps of a change."""
    message = _record_pb(tablet_id=tablet_id.encode())
    config_to(before, names, message.old_config)
    config_to(after, names, message.new_config)
    data: bytes = message.SerializeToString()
    return data


# -- changes -----------------------------------------------------------------------------------------------------------
_CHANGE_TYPES: Final = {1: ChangeType.ADD, 2: ChangeType.REMOVE, 3: ChangeType.MODIFY}


def change_from(change_type: int | None, peer: pb.RaftPeerPB | None, names: Names) -> Change:
    """Convert one item of a (Bulk)ChangeConfig request. Raises InvalidArgument with Kudu's messages."""
    kind = _CHANGE_TYPES.get(change_type or 0)
    if kind is None:
        raise InvalidArgument("Must specify 'type' argument" if change_type is None
                              else f"unsupported type of configuration change: {change_type}")
    if peer is None:
        raise InvalidArgument("Must specify 'peer' argument")
    name = names.name(peer.permanent_uuid)
    if name is None:
        raise InvalidArgument("peer must have permanent_uuid specified")
    member_type = _member_type(peer.member_type) if peer.HasField("member_type") else None
    address = address_from(peer)
    if kind is ChangeType.ADD and member_type is None:
        raise InvalidArgument("peer must have member_type specified")
    if kind is ChangeType.ADD and not address:
        raise InvalidArgument("peer must have last_known_addr specified")
    attrs = peer.attrs
    return Change(kind, name, member_type, address, attrs.promote if attrs.HasField("promote") else None,
                  attrs.replace if attrs.HasField("replace") else None)


# -- states ------------------------------------------------------------------------------------------------------------
def state_to(status: Status, names: Names, message: pb.ConsensusStatePB | None = None, *,
             health: bool = False) -> pb.ConsensusStatePB:
    """Encode a status into `message` or a new ConsensusStatePB. With `health`, a leader adds its peers' health."""
    message = _state_pb() if message is None else message
    message.current_term = status.term
    if status.leader_id is not None:
        message.leader_uuid = names.uuid(status.leader_id)
    config_to(status.committed_config, names, message.committed_config)
    if status.pending_config is not None:
        config_to(status.pending_config, names, message.pending_config)
    if health and status.role is Role.LEADER:
        _report_health(status, names, message)
    return message


def _report_health(status: Status, names: Names, message: pb.ConsensusStatePB) -> None:
    """Add health reports to the committed config only, which is where masters read them."""
    known = {names.wire(peer.peer_id): peer.health for peer in status.peers}
    if status.leader_id is not None:
        known[names.wire(status.leader_id)] = Health.HEALTHY
    for peer in message.committed_config.peers:
        peer.health_report.overall_health = known.get(peer.permanent_uuid, Health.UNKNOWN).value
