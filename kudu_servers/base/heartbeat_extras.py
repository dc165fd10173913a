"""The fields that this package adds to a tablet server's heartbeat and to the master's response. Pure.

Kudu skips fields that it does not know, and sends none of these.
"""
from collections.abc import Iterable
from typing import Final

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
