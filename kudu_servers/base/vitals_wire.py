"""A tablet server's load, memory, disk space and replica lag, as a field of its heartbeats. Pure.

Kudu's heartbeat has no place for these. Its master skips the field, and its tablet servers send none. The field holds
`_FIXED`, followed by one `_LAG` for each follower that lags. Another layout needs another field number.
"""
import struct
from typing import Final, NamedTuple

from consensus.transport.extras import bytes_of, put_bytes
from kudu_servers.base.heartbeat_extras import VITALS_FIELD
from kudu_storage.common.protos import pb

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
