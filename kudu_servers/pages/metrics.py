"""Our own, labeled metrics, and their two formats: Prometheus's text, and JSON in the shape of Kudu's /metrics.

Nothing is registered or counted here: values are read from the server when they are asked for. So several servers can
share a process, and a tablet's series end with the tablet.
"""
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate, islice
from typing import Any, Final, NamedTuple

from prometheus_client import Metric, generate_latest
from prometheus_client.registry import Collector
from prometheus_client.samples import Sample

from kudu_servers.pages.kudu_metrics.formats import quantiles_s
from kudu_servers.pages.site import Row, paced
from kudu_storage._native.base import BOUNDS_S, Durations

_TABLET_COUNTS: Final = {
    "tablets": "Number of tablets, excluding deleted ones.",
    "under_replicated": "Number of available tablets with fewer healthy voters than their replication factor.",
    "unavailable": "Number of tablets without a healthy leader or a healthy majority.",
}
# Help texts by entity type and metric name. Prometheus names them kudu_TYPE_NAME; those ending in _total are counters.
HELP: Final = {
    "server": {
        "start_time_seconds": "Time at which the server started, in seconds since the Unix epoch.",
        "cpu_seconds_total": "CPU time used by the server process, in seconds.",
        "resident_bytes": "Resident memory of the server process, in bytes.",
        "memory_limit_bytes": "Memory limit of the server process, in bytes, or 0 if it has none.",
        "rows_memory_bytes": "Memory used by the unflushed rows and deltas of all replicas, in bytes.",
        "rows_memory_limit_bytes": "Memory for unflushed rows and deltas at which writes are held, in bytes.",
        "connections": "Number of open inbound RPC connections.",
        "running_calls": "Number of inbound RPCs in flight.",
        "out_of_space": "1 if a disk is down to its reserve, so that the server rejects writes, otherwise 0.",
        "time_seconds": "Time by the clock of the server's machine, in seconds since the Unix epoch.",
    },
    "heartbeat": {
        "registered": "1 if the master has accepted the tablet server's last heartbeat, otherwise 0.",
        "leader": "1 if the master has accepted the last heartbeat as the leader, otherwise 0.",
    },
    "disk": {
        "free_bytes": "Free space on the disk of the WAL directory or of a data directory, in bytes.",
        "capacity_bytes": "Size of the directory's disk, in bytes.",
        "failed": "1 if the data directory has failed, otherwise 0.",
    },
    "certificate": {"expiry_time_seconds": "Time at which the certificate expires, in seconds since the Unix epoch."},
    "reload": {"failed": "1 if the last reload of the file failed, so that an older version is in use, otherwise 0."},
    "block_cache": {
        "used_bytes": "Memory used by the block cache, in bytes.",
        "hits_total": "Number of block cache lookups that hit.",
        "misses_total": "Number of block cache lookups that missed.",
    },
    "rpc": {
        "seconds": "Time from receiving an RPC to responding to it, in seconds.",
        "refused_total": "Number of RPCs that failed with an RPC-level error. Errors in responses do not count.",
    },
    "maintenance": {
        "done_total": "Number of completed maintenance operations: flushes, compactions and garbage collections.",
        "failed_total": "Number of maintenance operations that failed.",
        "seconds_total": "Time spent in maintenance operations, in seconds.",
    },
    "scanners": {"open": "Number of open scanners.", "memory_bytes": "Memory held by open scanners, in bytes."},
    "stage": {"seconds": "Seconds that a write batch spent in a stage: queue, append, sync, replicate or apply."},
    "tablet": {
        "running": "1 if the replica is running, otherwise 0.",
        "failed": "1 if the replica has failed, otherwise 0.",
        "leader": "1 if the replica is the tablet's Raft leader, otherwise 0.",
        "raft_term": "Current Raft term of the replica.",
        "failed_elections": "Number of elections that the replica has lost since it last knew a leader.",
        "uncommitted_ops": "Number of operations in the replica's WAL that are not yet committed.",
        "unapplied_ops": "Number of committed operations that the replica has not yet applied.",
        "live_rows": "Number of live rows in the replica, as of the last update of its statistics.",
        "on_disk_bytes": "Size of the replica's data and WAL on disk, in bytes, as of the last measurement.",
        "memory_bytes": "Memory used by the replica's unflushed rows and deltas, in bytes.",
        "rowsets": "Number of the replica's rowsets on disk.",
        "rows_inserted_total": "Number of rows inserted since the replica was opened.",
        "rows_updated_total": "Number of rows updated since the replica was opened.",
        "rows_deleted_total": "Number of rows deleted since the replica was opened.",
        "rows_failed_total": "Number of row operations that failed with a row error since the replica was opened.",
        "rows_returned_total": "Number of rows that scans have returned or checksummed since the replica was opened.",
        "writes_rejected_total": "Number of writes rejected for lack of memory since the replica was opened.",
        "log_written_bytes_total": "Bytes written to the WAL since the replica was opened.",
        "log_bytes": "Size of the replica's WAL on disk, in bytes.",
        "log_anchored_bytes": "Size of the closed WAL segments that log anchors keep from log GC, in bytes.",
        "log_archive_pending_bytes": "Size of the closed WAL segments that are not in the archive yet, in bytes.",
        "log_archive_failing": "1 if the archive of the replica's WAL fails, was omitted or has a gap, otherwise 0.",
        "scrub_problems": "Number of the replica's files and blocks that are corrupt, missing or unreadable.",
        "scrub_overdue": "1 if the replica's scrub has not completed a pass for twice its interval, otherwise 0.",
        "scrub_read_bytes_total": "Bytes that the scrub has read since the replica was opened.",
        "scrub_last_pass_time_seconds": "Unix time at which the scrub last completed a pass over the replica.",
    },
    "peer": {
        "healthy": "1 if the leader reports the peer as healthy, otherwise 0.",
        "lag_ops": "Number of operations in the leader's WAL that the peer has not acknowledged.",
        "lag_bytes": "Size of the operations that the peer has not acknowledged, in bytes.",
        "lag_seconds": "Age of the oldest operation that the peer has not acknowledged, in seconds.",
        "silent_seconds": "Seconds since the peer last responded to the leader.",
    },
    "follower": {"lag_seconds": "Greatest lag of that server's replicas behind the leaders on this one, in seconds."},
    "registration": {
        "dead": "1 if the tablet server is presumed dead, or has replicas but is not registered, otherwise 0.",
        "in_maintenance": "1 if the tablet server is in maintenance mode, otherwise 0.",
    },
    "master": {
        "leads": "1 if this master is the leader, otherwise 0. Only the leader reports table and tablet metrics.",
        "live_tablet_servers": "Number of registered tablet servers that are sending heartbeats.",
        "dead_tablet_servers": "Number of tablet servers that are presumed dead, or have replicas but are unknown.",
        "tables": "Number of tables, including soft-deleted ones.",
        **_TABLET_COUNTS,
    },
    "policy": {
        "checksum": "Checksum of the master's policy of privileges, or 0 if it has none.",
        "unenforcing_servers": "Number of live tablet servers that do not enforce the master's policy.",
        "unverified_servers": "Number of live tablet servers that do not report whether they enforce the policy.",
    },
    "table": {
        **_TABLET_COUNTS,
        "rows": "Number of live rows in the table, as last reported by its tablets' leaders.",
        "on_disk_bytes": "Size on disk of the table's leader replicas, in bytes.",
    },
}
_PIECE_SAMPLES: Final = 48
_UPPER: Final = (*map(repr, BOUNDS_S), "+Inf")


class Entity(NamedTuple):
    """A measured entity. `values` has numbers or Durations, by the names in HELP."""

    type: str
    labels: dict[str, str]
    values: Mapping[str, Any]


def type_of(name: str, value: float | Durations) -> str:
    return "histogram" if isinstance(value, Durations) else "counter" if name.endswith("_total") else "gauge"


def summary(durations: Durations) -> Row:
    """Summarize a histogram for a page."""
    count = durations.count
    return {"count": count, "mean_seconds": durations.total_s / count if count else None,
            "half_within_seconds": durations.bound_s(0.5), "p99_within_seconds": durations.bound_s(0.99),
            "all_within_seconds": durations.bound_s(1)}


def for_json(entity: Entity) -> Row:
    return {"type": entity.type, "id": next(iter(entity.labels.values()), entity.type), "attributes": entity.labels,
            "metrics": [{"name": name, **_json_value(value)} for name, value in entity.values.items()]}


def _json_value(value: float | Durations) -> Row:
    if isinstance(value, Durations):
        count = value.count     # with the fields that a collector of Kudu's expects of every histogram
        return {"total_count": count, "total_sum": value.total_s, "buckets": dict(_buckets(value)),
                "mean": value.total_s / count if count else 0, **quantiles_s(value)}
    return {"value": int(value) if isinstance(value, bool) else value}


def _buckets(durations: Durations) -> Iterator[tuple[str, int]]:
    return zip(_UPPER, accumulate(durations.counts), strict=True)


def for_prometheus(entities: Iterable[Entity]) -> bytes:
    """Render Prometheus's text format in small pieces: the library never yields the GIL, and many live samples would
    trigger a full garbage collection."""
    having: defaultdict[tuple[str, str], list[Entity]] = defaultdict(list)
    for entity in entities:
        for name in entity.values:
            having[entity.type, name].append(entity)
    return b"".join(paced(piece for (kind, name), found in having.items() for piece in _pieces(kind, name, found)))


def _pieces(kind: str, name: str, entities: list[Entity]) -> Iterator[bytes]:
    full_name = f"kudu_{kind}_{name}"
    family = _Family(full_name.removesuffix("_total"), HELP[kind][name], type_of(name, entities[0].values[name]))
    head, samples = generate_latest(family), _samples(full_name, name, entities)
    yield head
    while some := list(islice(samples, _PIECE_SAMPLES)):
        family.samples = some
        yield generate_latest(family).removeprefix(head)


class _Family(Metric, Collector):
    def collect(self) -> list[Metric]:
        return [self]


def _samples(full_name: str, name: str, entities: list[Entity]) -> Iterator[Sample]:
    for _, labels, values in entities:
        value = values[name]
        if isinstance(value, Durations):
            for upper, count in _buckets(value):
                yield Sample(f"{full_name}_bucket", {**labels, "le": upper}, count)
            yield Sample(f"{full_name}_count", labels, value.count)
            yield Sample(f"{full_name}_sum", labels, value.total_s)
        else:
            yield Sample(full_name, labels, value)
