"""Checks the product's own invariants inside each server, after every step of Raft and of maintenance.

It also writes each replica's Raft state to the journal whenever the replica has acted on it. model/raft_history.py
checks from there what spans replicas and restarts.
"""
from __future__ import annotations

import functools
import socket
import traceback
import weakref
from collections.abc import Callable
from typing import Any

from consensus.member.driver import Driver
from consensus.member.member import Member
from consensus.raft.core import Raft
from kudu_servers.tablet_replica.maintenance import ReplicaMaintenance
from kudu_storage.errors import InternalError
from sim.cluster import journal
from sim.cluster.kernel import kernel
from sim.cluster.model.raft_history import ReplicaState
from sim.cluster.processes import INVARIANT_STATUS
from sim.cluster.world import note

_recorded: weakref.WeakKeyDictionary[Member, ReplicaState] = weakref.WeakKeyDictionary()


def after(owner: Any, name: str, observe: Callable[..., object]) -> None:
    """Call `observe` with the result and the positional arguments whenever this function or method has returned."""
    function = getattr(owner, name)

    @functools.wraps(function)
    def observed(*arguments: Any, **keywords: Any) -> Any:
        result = function(*arguments, **keywords)
        try:
            observe(result, *arguments)
        except (AssertionError, InternalError):     # The product would only fail the replica, and replace it.
            note(f"an invariant is violated: {traceback.format_exc()}")
            kernel.exit(INVARIANT_STATUS)
        return result

    setattr(owner, name, observed)


def install() -> None:
    after(Raft, "step", lambda _, raft, *__: raft.check())
    after(Member, "__init__", lambda _, member, *__: _record(member))
    after(Driver, "_run", _record_if_idle)
    after(ReplicaMaintenance, "run", _check_storage)


def _record_if_idle(_: None, driver: Driver) -> None:
    if not driver._running and driver._blocked is None and driver.failure is None:
        _record(driver._callers)


def _record(member: Member) -> None:
    state, before = member.raft.state, _recorded.get(member)
    durable = state.durability.index
    now = ReplicaState(
        socket.gethostname(), member.name, member.tablet_id, before is None, state.term, state.voted_for,
        state.leadership is not None, state.terms.last_index, durable, state.terms.term_at(durable), state.commit_index,
        state.terms.term_at(state.commit_index), state.configs.committed.opid_index)
    if now != before:
        _recorded[member] = now
        journal.append("replica", now)


def _check_storage(_: bool, maintenance: ReplicaMaintenance, *__: object) -> None:
    store = maintenance._store
    store.metadata.check()
    store.log.anchors.check()
    maintenance._scheduler.check()
