"""Which metrics there are, and their two formats: Prometheus's text, and JSON in the shape of Kudu's /metrics.

Nothing is registered or counted here: values are read from the server when they are asked for. So several servers can
share a process, and a tablet's series end with the tablet.
"""
from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import accumulate, islice
from typing import Any, Final, NamedTuple, TypeAlias

from prometheus_client import Metric, generate_latest
from prometheus_client.registry import Collector
from prometheus_client.samples import Sample

from consensus.pages.site import Query, Row, paced
from kudu_storage.common.durations import BOUNDS_S, Durations

_TABLET_COUNTS: Final = {
    "tablets": "Tablets that are not deleted.",
    "under_replicated": "Tablets that work with fewer sound voters than their table asks for.",
    "unavailable": "Tablets without a sound leader or majority.",
}
# By type of entity and name. Prometheus has them as kudu_TYPE_NAME; one that ends in _total is a counter.
HELP: Final = {
    "server": {
        "start_time_seconds": "When the server started, since 1970.",
        "cpu_seconds_total": "Processor time of the process.",
        "resident_bytes": "Memory of the process.",
        "rows_memory_bytes": "Rows and changes that are not flushed.",
        "rows_memory_limit_bytes": "At this much of them writes are refused.",
        "connections": "Open connections of callers.",
        "running_calls": "Calls without an answer yet.",
    },
    "block_cache": {
        "used_bytes": "Blocks in the cache.",
        "hits_total": "Blocks that were found in the cache.",
        "misses_total": "Blocks that were not.",
    },
    "rpc": {
        "seconds": "From receiving a call to answering it.",
        "refused_total": "Calls that ended with an error of the RPC layer.",
    },
    "maintenance": {
        "done_total": "Flushes, compactions and collections that were done.",
        "failed_total": "Those that failed.",
        "seconds_total": "Time that they took.",
    },
    "scanners": {"open": "Open scanners.", "memory_bytes": "What open scanners hold."},
    "stage": {"seconds": "Time of a batch of writes in a stage: queue, append, sync, replicate or apply."},
    "tablet": {
        "running": "1 if the replica runs.",
        "failed": "1 if the replica has failed.",
        "leader": "1 if the replica leads.",
        "raft_term": "Its term.",
        "failed_elections": "Elections that it lost since it last knew a leader.",
        "uncommitted_ops": "Operations that are logged and not committed.",
        "unapplied_ops": "Operations that are committed and not applied.",
        "live_rows": "Rows, as last counted.",
        "on_disk_bytes": "Data and log, as last measured.",
        "memory_bytes": "Rows and changes that are not flushed.",
        "rowsets": "Rowsets on disk.",
        "rows_inserted_total": "Rows inserted since the replica was opened.",
        "rows_updated_total": "Rows updated since then.",
        "rows_deleted_total": "Rows deleted since then.",
        "rows_failed_total": "Rows refused since then.",
        "log_written_bytes_total": "Bytes written to its log since then.",
        "log_bytes": "Size of its log.",
        "log_anchored_bytes": "Closed segments that anchors keep.",
    },
    "peer": {
        "healthy": "1 if the leader reports the peer as healthy.",
        "lag_ops": "Operations that the peer has not acknowledged.",
        "lag_bytes": "Their size.",
        "lag_seconds": "Age of the oldest of them.",
        "silent_seconds": "Since the peer last answered.",
    },
    "master": {
        "leads": "1 if this master leads. Only then it tells of tables and tablets.",
        "live_tablet_servers": "Registered tablet servers that send heartbeats.",
        "dead_tablet_servers": "Those that are presumed dead.",
        "tables": "Tables, also those that can still be recalled.",
        **_TABLET_COUNTS,
    },
    "table": {**_TABLET_COUNTS, "rows": "As its leaders last reported.", "on_disk_bytes": "Of its leading replicas."},
}
_PIECE_SAMPLES: Final = 48
_UPPER: Final = (*map(repr, BOUNDS_S), "+Inf")


class Entity(NamedTuple):
    """Something that is measured. values: numbers or Durations, by the names in HELP."""

    type: str
    labels: dict[str, str]
    values: Mapping[str, Any]


Measure: TypeAlias = Callable[[Query], Iterable[Entity]]


def chosen(entities: Iterable[Entity], query: Query) -> Iterator[Entity]:
    """By Kudu's filters `types`, `ids` and `metrics`: each a list of parts of names."""
    def fits(name: str, parts: list[str]) -> bool:
        return not parts or any(part in name.lower() for part in parts)

    types, ids, names = ([part for part in query.get(key, "").lower().split(",") if part]
                         for key in ("types", "ids", "metrics"))
    for kind, labels, values in paced(entities):
        if names:
            values = {name: value for name, value in values.items() if fits(f"kudu_{kind}_{name}", names)}
        if values and fits(kind, types) and fits(",".join(labels.values()), ids):
            yield Entity(kind, labels, values)


def summary(durations: Durations) -> Row:
    """For a page."""
    count = durations.count
    return {"count": count, "mean_seconds": durations.total_s / count if count else None,
            "half_within_seconds": durations.bound_s(0.5), "p99_within_seconds": durations.bound_s(0.99),
            "all_within_seconds": durations.bound_s(1)}


def for_json(entity: Entity) -> Row:
    return {"type": entity.type, "id": next(iter(entity.labels.values()), entity.type), "attributes": entity.labels,
            "metrics": [{"name": name, **_json_value(value)} for name, value in entity.values.items()]}


def _json_value(value: float | Durations) -> Row:
    if isinstance(value, Durations):
        return {"total_count": value.count, "total_sum": value.total_s, "buckets": dict(_buckets(value))}
    return {"value": int(value) if isinstance(value, bool) else value}


def _buckets(durations: Durations) -> Iterator[tuple[str, int]]:
    return zip(_UPPER, accumulate(durations.counts), strict=True)


def for_prometheus(entities: Iterable[Entity]) -> bytes:
    """In small pieces: the library does not pause (site.P3), and many live samples start a full collection."""
    having: defaultdict[tuple[str, str], list[Entity]] = defaultdict(list)
    for entity in entities:
        for name in entity.values:
            having[entity.type, name].append(entity)
    return b"".join(paced(piece for (kind, name), found in having.items() for piece in _pieces(kind, name, found)))


def _pieces(kind: str, name: str, entities: list[Entity]) -> Iterator[bytes]:
    full_name = f"kudu_{kind}_{name}"
    family = _Family(full_name.removesuffix("_total"), HELP[kind][name],
                     "histogram" if isinstance(entities[0].values[name], Durations)
                     else "counter" if name.endswith("_total") else "gauge")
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
