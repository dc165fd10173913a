"""The fields that this package adds to Kudu's messages (mostly RaftExtrasPB), on the wire and on disk. Pure.

Kudu skips fields that it does not know, and keeps them when it rewrites a file. A Kudu replica sends none of these.
"""
import secrets
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError, Message

from consensus.raft.origin import OLD_FILES, Founders, Origin
from consensus.transport.names import Names
from kudu_storage._native.base import bytes_field
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import pb, unknown_fields
from kudu_storage.errors import BadFrame
from kudu_storage.rpc.core.framing import Buffer

_extras_pb = pb.RaftExtrasPB
INCARNATION_FIELD: Final = 2003
ADMITS_FIELD: Final = 2005
DIVERGED_FIELD: Final = 2007
RESTS_FIELD: Final = 2008
GROUP_ID_FIELD: Final = 2009
FOUNDERS_MAX: Final = 64
_COMMITTED_FIELD: Final = 2001      # OpId, in StartTabletCopy
# Hybrid timestamps are unsigned, and pass 2**63 in May 2041. A peer's must leave room for those that follow it.
PEER_TIMESTAMP_MAX: Final = 2**64 - 2**48


class Extras(NamedTuple):
    """The extra fields of a vote request or response."""

    time_floor: int = 0
    safe_time: int = 0
    incarnation: int = 0
    founders: Founders = ()


def put_committed(request: pb.StartTabletCopyRequestPB, committed: OpId) -> None:
    put_bytes(request, _COMMITTED_FIELD, pb.OpId(term=committed.term, index=committed.index).SerializeToString())


def committed_of(request: pb.StartTabletCopyRequestPB) -> OpId | None:
    """Return what `put_committed` has added, or None if there is nothing or no leader of that term can have sent it."""
    try:
        found = next(map(pb.OpId.FromString, bytes_of(request, _COMMITTED_FIELD)), pb.OpId())
    except DecodeError:
        return None
    return OpId(found.term, found.index) if found.index > 0 and 0 < found.term <= request.caller_term else None


def put_bytes(message: Message, number: int, data: bytes) -> None:
    """Add a field of bytes that the message's schema does not define."""
    message.MergeFromString(bytes_field(number, data))


def bytes_of(message: Message, number: int) -> list[bytes]:
    """Return the values that put_bytes() has added."""
    return [field.data for field in unknown_fields(message)
            if field.field_number == number and isinstance(field.data, bytes)]


def encode_extras(extras: Extras, names: Names) -> bytes:
    """Encode the extra fields, to be appended to a message."""
    time_floor, safe_time, incarnation, founders = extras
    message = _extras_pb()
    if time_floor:
        message.time_floor = time_floor
    if safe_time:
        message.safe_time = safe_time
    if incarnation:
        message.birth = incarnation
    _put_founders(message, founders, names)
    data: bytes = message.SerializeToString()
    return data


def decode_extras(data: Buffer, names: Names) -> Extras:
    """Decode the extra fields of a message. Raises BadFrame."""
    try:
        message = _extras_pb.FromString(data)
    except DecodeError as error:
        raise BadFrame(f"invalid parameter for call: {error}") from None
    if max(message.time_floor, message.safe_time) > PEER_TIMESTAMP_MAX:
        raise BadFrame(f"a timestamp is out of range: lower bound {message.time_floor}, safe time {message.safe_time}")
    return Extras(message.time_floor, message.safe_time, message.birth, _founders_of(message, names))


def encode_field(field: str, value: int) -> bytes:
    """Encode a single numeric field. A value of 0 is omitted."""
    fields: dict[str, Any] = {field: value}
    return _extras_pb(**fields).SerializeToString() if value else b""


def _put_founders(message: Any, founders: Founders, names: Names) -> None:
    for name, incarnation in founders:
        message.founders.add(uuid=names.wire(name), birth=incarnation)


def _founders_of(message: Any, names: Names) -> Founders:
    if len(message.founders) > FOUNDERS_MAX:
        raise BadFrame(f"the message lists {len(message.founders)} initial members; the limit is {FOUNDERS_MAX}")
    found = []
    for founder in message.founders:
        name = names.name(founder.uuid)
        if name is None:
            raise BadFrame(f"an initial member has the invalid UUID {founder.uuid[:40]!r}")
        found.append((name, founder.birth))
    return tuple(sorted(found))


# -- in the metadata of a replica --------------------------------------------------------------------------------------
def new_origin() -> Origin:
    """Return the origin of an empty directory: a random incarnation id, not yet admitted."""
    return Origin(secrets.randbits(63) | 1, False)


def put_origin(metadata: pb.ConsensusMetadataPB, origin: Origin, names: Names) -> None:
    """Replace the origin in a ConsensusMetadataPB."""
    # Drop the top-level unknown fields, but keep those within the config.
    known = type(metadata)(current_term=metadata.current_term)
    if metadata.HasField("voted_for"):
        known.voted_for = metadata.voted_for
    known.committed_config.CopyFrom(metadata.committed_config)
    metadata.CopyFrom(known)
    message = _extras_pb(birth=origin.incarnation, admitted=origin.admitted)
    if origin.group_id:
        message.group_id = origin.group_id
    if origin.vote_floor.index:
        (message.vote_floor_term, message.vote_floor_index), message.lost_term = origin.vote_floor, origin.lost_term
    _put_founders(message, origin.founders, names)
    metadata.MergeFromString(message.SerializeToString())


def origin_of(metadata: pb.ConsensusMetadataPB, names: Names) -> Origin:
    """Read the origin. Metadata from Kudu, or from a release without incarnation ids, counts as admitted."""
    message = _extras_pb.FromString(metadata.SerializePartialToString())
    if not message.HasField("birth"):
        return OLD_FILES
    return Origin(message.birth, message.admitted, _founders_of(message, names), message.group_id,
                  OpId(message.vote_floor_term, message.vote_floor_index), message.lost_term)
