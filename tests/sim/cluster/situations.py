"""Situations that must sometimes occur. A long search in which one never did has stopped testing it, and fails."""
import functools
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from consensus.member.driver import Driver
from consensus.member.log_port import ReplicaLog
from consensus.member.member import Member
from kudu_servers.tablet_manager.incoming_copy import IncomingCopy
from kudu_servers.tablet_manager.tombstone import Tombstone
from kudu_servers.tablet_replica.maintenance import ReplicaMaintenance
from kudu_servers.tablet_replica.replicated import ReplicatedTablet
from kudu_storage.tablet.replica.replicated.log_retention import KeptLog
from kudu_storage.wal import log_inspection
from sim.cluster import journal, messages
from sim.cluster.invariants import after

SEEDS_MIN = 200     # A shorter search may miss one by chance.
_MAINTENANCE = ("flush_memrowset", "flush_deltas", "minor_delta", "major_delta", "merge", "undo_gc", "rowset_gc")


def _always(*_: object) -> bool:
    return True


# Each is counted when the function has returned, if the condition holds for its result and positional arguments.
_INSIDE_SERVERS: dict[str, tuple[Any, str, Callable[..., object]]] = {
    "a follower's operations are replaced": (Driver, "_abort", _always),
    "a leader reads its log from the disk": (ReplicaLog, "fetch", _always),
    "log GC deletes a segment": (KeptLog, "collect_log", lambda freed_bytes, *_: freed_bytes),
    "recovery truncates a torn tail": (log_inspection, "classify_end", lambda end, *_: end.status == "torn_tail"),
    "a replica starts with pending operations":
        (Member, "__init__", lambda _, it, *__: it.raft.state.commit_index < it.raft.state.terms.last_index),
    "a replica starts with a pending config": (Member, "__init__", lambda _, it, *__: it.raft.state.configs.pending),
    "a replica starts after log GC": (Member, "__init__", lambda _, it, *__: it.port.log.first_index > 1),
    "a replica fails": (ReplicatedTablet, "fail", _always),
    "a tablet copy begins": (IncomingCopy, "__init__", _always),
    "a tablet copy fails": (IncomingCopy, "_leave", _always),
    "a tombstone is asked for its vote": (Tombstone, "_vote", _always),
    **{f"maintenance runs {kind}": (ReplicaMaintenance, "run", lambda ran, _, it, kind=kind: ran and it.kind == kind)
       for kind in _MAINTENANCE},
}
# Workloads and checks count these in `Run.counts`.
_OUTSIDE = ("a retry is recognized by a restarted server", "a retry is recognized by another leader", "losses of data",
            "lost majorities repaired", "catalogs rebuilt", "calls: a diff scan", "prompt failovers",
            "backups restored", "archived segments compared", "ranges that expired", "stale upserts", "calls denied",
            "incremental backups", "moments before the retry of a write",
            *(f"moments inside a {what}" for what in ("scan", "change stream", "backup")))


def install() -> None:
    for name, (owner, function, holds) in _INSIDE_SERVERS.items():
        after(owner, function, functools.partial(_count, name, holds))


def _count(name: str, holds: Callable[..., object], *given: object) -> None:
    if holds(*given):
        journal.append("situation", name)


def counted() -> Counter[str]:
    return Counter(journal.records("situation"))


def missing(counts: Mapping[str, int]) -> list[str]:
    return [name for name in (*_INSIDE_SERVERS, *_OUTSIDE, *messages.FATES) if not counts.get(name)]
