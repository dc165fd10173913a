"""The fields that this package adds to a tablet server's heartbeat and to the master's response. Pure.

Kudu skips fields that it does not know, and sends none of these.
"""
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from consensus.transport.extras import bytes_of, put_bytes
from kudu_storage.common.protos import pb, unknown_fields
from kudu_storage.errors import BadFrame

# A tablet server's heartbeat has this field, a bool that is true, while one of its disks is down to its reserve.
_LACKS_SPACE_FIELD: Final = 2001
_LACKS_SPACE: Final = b"\x88\x7d\x01"
VITALS_FIELD: Final = 2002          # bytes, in a heartbeat of a tablet server
_CERTIFICATE_FIELD: Final = 2003    # CertificatePB, in a heartbeat
_ENFORCES_ACCESS_FIELD: Final = 2030        # one byte, 0 or 1, in a heartbeat and in its response
# In a heartbeat's response, the leader master announces the addresses of tablet servers (master/leader/addresses.py).
_CURSOR_FIELD: Final = 2010         # bytes, in the request and in the response
_ANNOUNCED_FIELD: Final = 2011      # repeated TSInfoPB


def mark_lacking_space(heartbeat: pb.TSHeartbeatRequestPB) -> None:
    """Tell the master, in a TSHeartbeatRequestPB, that this server accepts no new replicas for now."""
    heartbeat.MergeFromString(_LACKS_SPACE)


def lacks_space(heartbeat: pb.TSHeartbeatRequestPB) -> bool:
    """Whether the sender of a TSHeartbeatRequestPB has called `mark_lacking_space`."""
    return any(field.field_number == _LACKS_SPACE_FIELD for field in unknown_fields(heartbeat))


def put_certificate(heartbeat: pb.TSHeartbeatRequestPB, certificate: pb.CertificatePB | None) -> None:
    """Tell the master which of this server's certificates expires first, for its first page."""
    if certificate is not None:
        put_bytes(heartbeat, _CERTIFICATE_FIELD, certificate.SerializeToString())


def certificate_of(heartbeat: pb.TSHeartbeatRequestPB) -> pb.CertificatePB | None:
    """Return what `put_certificate` has added, or None if there is nothing or it is malformed."""
    data = next(iter(bytes_of(heartbeat, _CERTIFICATE_FIELD)), b"")
    try:
        found = pb.CertificatePB.FromString(data)
    except DecodeError:
        return None
    return found if found.IsInitialized() else None


def put_enforces_access(message: pb.TSHeartbeatRequestPB | pb.TSHeartbeatResponsePB, enforces: bool) -> None:
    """Say whether a tablet server checks authorization tokens, or whether a master has a policy."""
    put_bytes(message, _ENFORCES_ACCESS_FIELD, bytes([enforces]))


def enforces_access(message: pb.TSHeartbeatRequestPB | pb.TSHeartbeatResponsePB) -> bool | None:
    """Return what `put_enforces_access` has added. Kudu's servers, and our masters up to 0.7.0, add nothing."""
    return next((value == b"\1" for value in bytes_of(message, _ENFORCES_ACCESS_FIELD)), None)


def put_cursor(message: pb.TSHeartbeatRequestPB | pb.TSHeartbeatResponsePB, cursor: bytes) -> None:
    """Say which announced addresses a tablet server has. Only the master interprets the cursor; b"" means none."""
    put_bytes(message, _CURSOR_FIELD, cursor)


def cursor_of(message: pb.TSHeartbeatRequestPB | pb.TSHeartbeatResponsePB) -> bytes | None:
    """Return the cursor, or None if the sender does not follow changes of address, as Kudu's servers do not."""
    return next(iter(bytes_of(message, _CURSOR_FIELD)), None)


def put_announced(response: pb.TSHeartbeatResponsePB, servers: Iterable[pb.TSInfoPB]) -> None:
    for server in servers:
        put_bytes(response, _ANNOUNCED_FIELD, server.SerializeToString())


def announced_of(response: pb.TSHeartbeatResponsePB) -> list[pb.TSInfoPB]:
    """Return the servers whose addresses the response announces. Raises BadFrame."""
    try:
        return [pb.TSInfoPB.FromString(data) for data in bytes_of(response, _ANNOUNCED_FIELD)]
    except DecodeError as error:
        raise BadFrame(f"cannot parse the address of a tablet server: {error}") from None


# The masters of a cluster, as a master or a tablet server names them in a heartbeat or its response.
_CLUSTER_ID_FIELD: Final = 2040     # bytes; empty while the master has no catalog
_ADDRESS_FIELD: Final = 2041        # repeated bytes, each "host:port"
type _Message = pb.TSHeartbeatRequestPB | pb.TSHeartbeatResponsePB


class MasterList(NamedTuple):
    """The members of a committed Raft configuration. A single master may have no address there."""

    cluster_id: str = ""
    addresses: tuple[str, ...] = ()


def put_master_list(message: _Message, masters: MasterList) -> None:
    put_bytes(message, _CLUSTER_ID_FIELD, masters.cluster_id.encode())
    for address in masters.addresses:
        put_bytes(message, _ADDRESS_FIELD, address.encode())


def master_list_of(message: _Message) -> MasterList | None:
    """Return None if the server has added no list, as Kudu's do not."""
    if not (cluster_ids := bytes_of(message, _CLUSTER_ID_FIELD)):
        return None
    return MasterList(cluster_ids[0].decode(errors="replace"),
                      tuple(address.decode(errors="replace") for address in bytes_of(message, _ADDRESS_FIELD)))


# A tablet server's load, memory, disk space and replica lag, as a field of its heartbeats.
# Kudu's heartbeat has no place for these. Its master skips the field, and its tablet servers send none. The field holds
# `_FIXED`, followed by one `_LAG` for each follower that lags. Another layout needs another field number.
LAGS_MAX: Final = 16
_BUCKET_COUNT: Final = 22       # of a Durations
_NUMBER_COUNT: Final = 8
_FIXED: Final = struct.Struct(f"<{_NUMBER_COUNT + 2 * _BUCKET_COUNT}Q")
_LAG: Final = struct.Struct("<32s32s4Q")


class Lag(NamedTuple):
    """How far one server's replicas are behind their leaders on the sender. `tablet_id` names the one that has lagged
    longest, for `age_ms`; `ops` and `size_bytes` are sums."""

    follower: bytes
    tablet_id: bytes
    replica_count: int
    ops: int
    size_bytes: int
    age_ms: int


class Vitals(NamedTuple):
    """One measurement of a tablet server. Counts begin at its start, so that a lost heartbeat loses nothing."""

    uptime_ms: int
    heartbeat_interval_ms: int
    rows_written: int               # as a leader, so that each row of a cluster counts once
    rows_scanned: int
    resident_bytes: int
    disk_free_bytes: int            # of its fullest disk
    disk_capacity_bytes: int
    lag_ms: int                     # of the slowest follower, even if that is too little for `lags`
    write_latency: tuple[int, ...]  # the counts of a Durations
    scan_latency: tuple[int, ...]
    lags: tuple[Lag, ...] = ()


def put_vitals(heartbeat: pb.TSHeartbeatRequestPB, vitals: Vitals) -> None:
    """Add the vitals to a heartbeat, with the first LAGS_MAX of their lags."""
    fixed = _FIXED.pack(*vitals[:_NUMBER_COUNT], *vitals.write_latency, *vitals.scan_latency)
    put_bytes(heartbeat, VITALS_FIELD, fixed + b"".join(_LAG.pack(*lag) for lag in vitals.lags[:LAGS_MAX]))


def vitals_of(heartbeat: pb.TSHeartbeatRequestPB) -> Vitals | None:
    """Return the vitals in a heartbeat, or None if it has none or they are malformed."""
    data = next(iter(bytes_of(heartbeat, VITALS_FIELD)), b"")
    if len(data) - _FIXED.size not in range(0, _LAG.size * LAGS_MAX + 1, _LAG.size):
        return None
    values = _FIXED.unpack_from(data)
    lags = tuple(Lag(follower.rstrip(b"\0"), tablet_id.rstrip(b"\0"), *numbers)
                 for follower, tablet_id, *numbers in _LAG.iter_unpack(data[_FIXED.size:]))
    return Vitals._make((*values[:_NUMBER_COUNT], values[_NUMBER_COUNT:-_BUCKET_COUNT], values[-_BUCKET_COUNT:], lags))
