"""Log anchors for the web pages: what keeps each WAL segment from log GC, and what would release it.

May wait for the log's locks and files. Raises LogClosed for a replica that has stopped meanwhile.
"""
import re
import time
from collections.abc import Sequence
from typing import Final

from kudu_servers.pages.replica_view import ReplicaView
from kudu_servers.pages.site import Row, paced
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.tablet.replica.replicated.log_retention import PEERS_OWNER, REPLACED_OWNER, SCHEMA_OWNER
from kudu_storage.tablet.replica.replicated.store import ReplicaStore
from kudu_storage.tablet.stores.rows import IN_FLIGHT_OWNER
from kudu_storage.wal.anchors import AnchorInfo
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.retention import SegmentFacts

REASONS_MAX: Final = 20     # of a segment; each delta store may be one
_STORE: Final = re.compile(r"(?:memrowset |store (\d+)/)(\d+)")
_RELEASES: Final = {IN_FLIGHT_OWNER: "the next operation that is applied",
                    REPLACED_OWNER: "a later segment, and a flush of all rows written before it",
                    SCHEMA_OWNER: "a flush of all rows written before the first segment with the new schema"}


def held_bytes(segments: Sequence[SegmentFacts], index: int) -> int:
    """Return the size of the closed segments that an anchor at `index` retains."""
    first = next((at for at, segment in enumerate(segments) if (segment.last_index or -1) >= index), len(segments))
    return sum(segment.bytes for segment in segments[first:] if not segment.is_open)


def anchor_rows(seen: ReplicaView, store: ReplicaStore, flush_after_s: float | None) -> list[Row]:
    """Describe the log's anchors, lowest first. `flush_after_s` is None on a server without maintenance."""
    store.kept.move_anchors()       # as log GC would: anchors do not move with each write
    segments, now, rows = store.log.segments(), time.time(), []
    for anchor in paced(store.log.anchors.holders()):
        named = _STORE.fullmatch(anchor.owner)
        rows.append({
            "owner": anchor.owner, "rowset": int(named[1]) if named and named[1] else None,
            "store": int(named[2]) if named else None, "index": anchor.index, "since_at": anchor.since,
            "age_seconds": max(0.0, now - anchor.since), "held_bytes": held_bytes(segments, anchor.index),
            "released_by": _flush(named[1], flush_after_s) if named else _release(anchor, seen)})
    return rows


def _flush(rowset: str | None, after_s: float | None) -> str:
    what = "a flush of the MemRowSet" if rowset is None else f"a flush of the deltas of rowset {rowset}"
    if after_s is None:
        return f"{what}, but the maintenance manager is disabled"
    return f"{what}, due by size or after {after_s:g} s"


def _release(anchor: AnchorInfo, seen: ReplicaView) -> str:
    if anchor.kind == "copy":
        return "the end of the tablet copy, or --tablet_copy_idle_timeout_sec without an RPC"
    if anchor.owner != PEERS_OWNER:
        return _RELEASES.get(anchor.owner, "its owner finishing")
    worst = max((peer["lag_ops"] for peer in seen.peers), default=0)
    behind = " and ".join(peer["peer"] for peer in seen.peers if 0 < peer["lag_ops"] == worst)
    if behind:
        return f"{behind} catching up or being replaced, or --log_max_segments_to_retain"
    if seen.tablet is not None and seen.tablet.member.name == seen.leader:
        return "no peer lags: the anchor advances with the log"
    return "the leader reporting that all replicas have caught up, or --log_max_segments_to_retain"


def segment_rows(log: BaseLog) -> list[Row]:
    segments = log.segments()       # before the plan, so that each of them is in that or gone
    kept = {segment.sequence: segment.reasons for segment in log.gc_plan().keep}
    rows = []
    for segment in paced(segments):
        reasons = kept.get(segment.sequence, ())
        reasons = tuple(reason for reason in reasons if reason.kind != "order") or reasons
        texts = [reason.holder if reason.kind == "anchor" else reason.text for reason in reasons[:REASONS_MAX]]
        if len(reasons) > REASONS_MAX:
            texts.append(f"and {len(reasons) - REASONS_MAX} more")
        rows.append({"segment": segment_name(segment.sequence), "first_index": segment.first_index,
                     "last_index": segment.last_index, "size_bytes": segment.bytes,
                     "closed_at": segment.closed_at_micros and segment.closed_at_micros / 1e6,
                     "collectable": not reasons, "kept_by": ["being written"] if segment.is_open else texts})
    return rows
