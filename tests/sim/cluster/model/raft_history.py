"""The invariants of Raft that span replicas and restarts, over the states on which the replicas have acted. Pure."""
from collections import defaultdict
from collections.abc import Collection, Iterable
from itertools import pairwise
from typing import NamedTuple

from sim.cluster.violation import Violation


class ReplicaState(NamedTuple):
    """is_recovered: it was just read from the disk. A term is -1 or 0 for an operation that log GC has removed."""

    host: str
    uuid: str
    tablet_id: str
    is_recovered: bool = False
    term: int = 0
    voted_for: str | None = None
    is_leader: bool = False
    last_index: int = 0
    durable_index: int = 0
    durable_term: int = 0
    commit_index: int = 0
    commit_term: int = 0
    config_index: int = -1


def check_history(states: Iterable[ReplicaState], *, forgetful: Collection[str] = ()) -> None:
    """forgetful: the UUIDs of the servers that have lost files, and may forget what they have promised."""
    tablets: dict[str, list[ReplicaState]] = defaultdict(list)
    replicas: dict[tuple[str, str], list[ReplicaState]] = defaultdict(list)
    for state in states:
        tablets[state.tablet_id].append(state)
        replicas[state.tablet_id, state.uuid].append(state)
    for history in tablets.values():
        _check_leaders(history)
        _check_commits(history)
    for history in replicas.values():
        for before, after in pairwise(history):
            if before.uuid not in forgetful and (forgotten := _forgotten(before, after)):
                raise Violation(f"a replica forgets {forgotten}\n{before}\n{after}")


def _check_leaders(history: list[ReplicaState]) -> None:
    leaders: dict[int, ReplicaState] = {}
    committed: dict[int, int] = defaultdict(int)        # the highest commit index that was seen in each term
    for state in history:
        if state.is_leader and leaders.setdefault(state.term, state).uuid != state.uuid:
            raise Violation(f"a term has two leaders\n{leaders[state.term]}\n{state}")
        if state.is_leader and any(index > state.last_index for term, index in committed.items() if term <= state.term):
            raise Violation(f"a leader lacks committed operations\n{state}\ncommitted by term: {dict(committed)}")
        committed[state.term] = max(committed[state.term], state.commit_index)


def _check_commits(history: list[ReplicaState]) -> None:
    """All committed operations are of one log, in which terms never decrease."""
    known = sorted({(state.commit_index, state.commit_term) for state in history if state.commit_term > 0})
    for (index, term), (later_index, later_term) in pairwise(known):
        if index == later_index or later_term < term:
            raise Violation(f"replicas commit different operations\n{term}.{index} and {later_term}.{later_index} in "
                            f"tablet {history[0].tablet_id}")


def _forgotten(before: ReplicaState, after: ReplicaState) -> str | None:
    if after.term < before.term:
        return "its term"
    if after.term == before.term and before.voted_for not in (None, after.voted_for):
        return "its vote"
    if after.config_index < before.config_index:
        return "its committed config"
    if after.last_index < before.commit_index:
        return "committed operations"
    if before.durable_term == after.term and after.last_index < before.durable_index:       # no leader replaces these
        return "operations that it has acknowledged"
    return None
