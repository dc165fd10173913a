"""Checks the product's own invariants inside each server, after every step of Raft, of maintenance and of
re-replication.

It also writes each replica's Raft state to the journal whenever the replica has acted on it. model/raft_history.py
checks from there what spans replicas and restarts.
"""
import contextlib
import functools
import inspect
import os
import socket
import sys
import traceback
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from consensus.member.driver import Driver
from consensus.member.member import Member
from consensus.raft.core import Raft
from consensus.raft.state import State
from kudu_servers.master.leader.catalog import Tablet
from kudu_servers.master.leader.replica_tasks import ReplicaTasks
from kudu_servers.master.rules.replication import Health
from kudu_servers.tablet_manager import files
from kudu_servers.tablet_manager.replica import ManagedReplica
from kudu_servers.tablet_manager.tombstone import Tombstone
from kudu_servers.tablet_replica.maintenance import ReplicaMaintenance
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import DiskError, InternalError, NotFound
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.tablet.replica.replicated.log_retention import PEERS_OWNER, KeptLog
from sim.cluster import journal
from sim.cluster.kernel import kernel
from sim.cluster.model.raft_history import ReplicaState
from sim.cluster.processes import INVARIANT_STATUS
from sim.cluster.world import note

_recorded: weakref.WeakKeyDictionary[Member, ReplicaState] = weakref.WeakKeyDictionary()
_needs: weakref.WeakKeyDictionary[KeptLog, tuple[int, int]] = weakref.WeakKeyDictionary()
_segments: weakref.WeakKeyDictionary[KeptLog, Any] = weakref.WeakKeyDictionary()


@contextlib.contextmanager
def checking() -> Iterator[None]:
    """End the process if a check fails. The product would only fail the replica, and replace it."""
    try:
        yield
    except (AssertionError, InternalError):
        note(f"an invariant is violated: {traceback.format_exc()}")
        kernel.exit(INVARIANT_STATUS)


def after(owner: Any, name: str, observe: Callable[..., object]) -> None:
    """Call `observe` with the result and the positional arguments whenever this function or method has returned."""
    function = getattr(owner, name)

    @functools.wraps(function)
    def observed(*arguments: Any, **keywords: Any) -> Any:
        result = function(*arguments, **keywords)
        with checking():
            observe(result, *arguments)
        return result

    @functools.wraps(function)
    async def awaited(*arguments: Any, **keywords: Any) -> Any:
        result = await function(*arguments, **keywords)
        with checking():
            observe(result, *arguments)
        return result

    setattr(owner, name, awaited if inspect.iscoroutinefunction(function) else observed)


def install() -> None:
    after(Raft, "step", lambda _, raft, *__: raft.check())
    after(Member, "__init__", lambda _, member, *__: _record(member))
    after(Driver, "_run", _record_if_idle)
    after(Tombstone, "_vote", _check_tombstone)
    after(ReplicaMaintenance, "run", _check_storage)
    after(KeptLog, "_oldest_for_peers", _check_retention)
    after(KeptLog, "move_anchors", _check_peers_anchor)
    after(ManagedReplica, "fail", _record_failure)
    after(KeptLog, "collect_log", _record_collected)
    files.remove_log = functools.partial(_remove_log, files.remove_log)
    after(files.ReplicaFiles, "_delete_blocks", _record_undeleted)
    after(ReplicaTasks, "_next_change", _check_config_change)
    after(ReplicaTasks, "create", _check_new_tablet)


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
    if before is not None and (before.term, before.voted_for) != (now.term, now.voted_for):
        _check_stored_vote(member.driver._metadata.path, state)


def _check_tombstone(_: None, tombstone: Tombstone, *__: object) -> None:
    if tombstone._voter is not None:
        _check_stored_vote(tombstone._path, tombstone._voter[0].state)


def _check_stored_vote(path: str, state: State) -> None:
    """A restart at this moment would find the term and the vote on which the replica has acted."""
    with contextlib.suppress(DiskError, NotFound):
        stored = read_consensus_metadata(path).message
        assert (stored.current_term, stored.voted_for or None) == (state.term, state.voted_for), "a vote is not stored"


def _check_storage(_: bool, maintenance: ReplicaMaintenance, *__: object) -> None:
    store = maintenance._store
    store.metadata.check()
    for container in list(getattr(store.metadata._blocks, "_containers", {}).values()):     # The file manager has none.
        with container.lock:
            container.check()
    store.log.anchors.check()
    maintenance._scheduler.check()


def _check_retention(oldest_index: int, kept: KeptLog) -> None:
    """The operations for lagging peers begin where a segment ends."""
    assert oldest_index - 1 in {0, *(facts.last_index for facts in kept.log.segments())}, "peers lose a kept segment"


def _check_peers_anchor(_: None, kept: KeptLog) -> None:
    """--log_max_segments_to_retain. Segments may have been added since the anchor was moved, but not before that."""
    earlier, _segments[kept] = _segments.get(kept, ()), kept.log.segments()
    if (anchor := kept._anchors.get(PEERS_OWNER)) is not None:
        held = [facts for facts in earlier
                if (facts.last_index or 0) >= anchor.index and facts.sequence >= _segments[kept][0].sequence]
        assert len(held) <= kept.segments_max + 1, "too many segments are kept for peers"
    # The event loop may have changed the index during the call, so it counts only if it is the same twice.
    before, _needs[kept] = _needs.get(kept), (kept.peers_need, kept.rows.applied_index)
    if before == _needs[kept] and before[0] < before[1]:
        assert anchor is not None, "log GC ignores a lagging peer"


def _record_failure(_: None, __: ManagedReplica, error: BaseException) -> None:
    is_of_machine = is_shortage(error) or (isinstance(error, OSError) and not isinstance(error, NotFound))
    is_half_deleted = any(is_so and path in str(error) for path, is_so in dict(journal.records("half-deleted")).items())
    has_reason = is_of_machine or is_half_deleted
    journal.append("failure", (socket.gethostname(), type(error).__name__, str(error), has_reason))


def _record_collected(freed_bytes: int, kept: KeptLog) -> None:
    """checks/archive.py looks for the last segment that log GC has deleted."""
    if freed_bytes and kept.log._backend.writable().archive is not None:
        uuid, name = next(iter(_recorded)).name, segment_name(kept.log.segments()[0].sequence - 1)
        journal.append("collected", (uuid, os.path.basename(kept.log.path), name))


def _remove_log(remove_log: Callable[..., None], path: str, disk: object) -> None:
    """On a full disk, a replica that is to be deleted gives up its log before its superblock says so."""
    journal.append("half-deleted", (path, isinstance(sys.exception(), OSError)))
    remove_log(path, disk)


def _record_undeleted(are_gone: bool, owner: files.ReplicaFiles, _: str, superblock: Any) -> None:
    """The blocks of a deleted replica in a failed directory are left to `fs check --repair`."""
    if not are_gone and any(directory.failure for directory in owner._blocks.directories.all):
        journal.append("undeleted", [block.id for block in superblock.orphaned_blocks])


def _machine(tasks: ReplicaTasks, uuid: bytes) -> str | bytes:
    server = tasks._tservers.by_uuid.get(uuid)
    return (server and server.machine) or uuid


def _check_new_tablet(_: None, tasks: ReplicaTasks, tablet: Tablet) -> None:
    members = tablet.known.members
    assert len({_machine(tasks, uuid) for uuid in members}) == len(members), "new replicas share a machine"


def _check_config_change(change: dict[str, Any] | None, tasks: ReplicaTasks, tablet: Tablet) -> None:
    """What any policy of re-replication must respect, given the leader's report."""
    if change is None:
        return
    uuid, factor = change["server"]["permanent_uuid"], tablet.table.entry.num_replicas
    voters = [one for one in tablet.replicas if one.votes and one.server != uuid]
    healthy = [one for one in voters if one.health == Health.HEALTHY]
    assert 2 * len(healthy) > len(voters), "the healthy voters could not commit the change"
    if change["type"] == "ADD_PEER":
        assert uuid not in {*tablet.known.members, *tasks._catalog.in_maintenance}, "this server must get no replica"
        machines = {_machine(tasks, one.server) for one in healthy if not one.replace}
        assert _machine(tasks, uuid) not in machines, "a machine gets a second replica"
        assert len(machines) < factor, "a replica is added that the tablet does not need"
        awaited = [one for one in voters if one in healthy or one.server in tasks._catalog.in_maintenance]
        assert len({_machine(tasks, one.server) for one in awaited if not one.replace}) < factor, \
            "a replica in maintenance mode is replaced"
        return
    evicted = next(one for one in tablet.replicas if one.server == uuid)
    assert uuid != tablet.known.leader, "the leader is evicted"
    if evicted.votes and evicted.health != Health.FAILED_UNRECOVERABLE:
        assert len(voters) >= factor, "a voter is evicted before its replacement votes"
    if evicted.votes and evicted.health == Health.HEALTHY:
        shares_machine = _machine(tasks, uuid) in {_machine(tasks, one.server) for one in voters}
        staying = [one for one in healthy if evicted.replace or shares_machine or not one.replace]
        assert shares_machine or len({_machine(tasks, one.server) for one in staying}) >= factor, \
            "a healthy voter is evicted whose machine the tablet needs"
        assert len(staying) >= factor, "a healthy voter is evicted that the tablet needs"
