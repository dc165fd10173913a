"""Connects an open tablet to the maintenance manager: reports its statistics and runs the chosen operations.

- Statistics come from one view. A store that is flushed meanwhile is left out; a new one appears the next time.
- A store's retained log bytes are those that its flush could free. As in Kudu, the active segment does not count.
- An operation does as much of its plan as still applies: other threads may have flushed or compacted since.

The tablet holds a strong reference to this object, the scheduler a weak one. May not touch: files, except through the
objects that it is given.
"""
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kudu_storage.errors import KuduStorageError, TabletClosed, TabletFailed
from kudu_storage.tablet.maintenance.cancellation import is_in_step
from kudu_storage.tablet.maintenance.facts import (
    AnchorFacts,
    LogFacts,
    MemoryFacts,
    StoreInMemory,
    TabletFacts,
    delta_store_name,
    memrowset_name,
)
from kudu_storage.tablet.maintenance.operations import Done, Maintenance
from kudu_storage.tablet.maintenance.plans import Plan, plan_of
from kudu_storage.tablet.maintenance.policies import Action, Policy, possible_actions
from kudu_storage.tablet.scheduler import Scheduler
from kudu_storage.tablet.stores.ports import LogOwner
from kudu_storage.tablet.stores.view import View
from kudu_storage.wal.log import BaseLog

_BEYOND_INDEX: Final = 1 << 62      # no closed segment holds an operation from it on


class MaintainedTablet:
    """Implements scheduling.ports.Maintained. `clock` returns seconds since 1970, and is the clock of the log's
    anchors.
    """

    def __init__(self, leader: LogOwner, log: BaseLog, maintenance: Maintenance, *,
                 clock: Callable[[], float] = time.time) -> None:
        self.tablet_id = leader.rows.tablet_id
        self._leader = leader
        self._log = log
        self._maintenance = maintenance
        self._clock = clock
        self.is_dropped = False         # the tablet's user let go of it without close()

    # -- facts ---------------------------------------------------------------------------------------------------------
    def facts(self) -> TabletFacts | None:
        """Return current statistics, or None if the tablet is closed or failed. May raise the errors of opening new
        blocks.
        """
        try:
            self._maintenance.require_usable()
        except (TabletClosed, TabletFailed):
            return None
        view = self._leader.rows.view
        anchors = self._anchors()
        stores = tuple(_stores(view, {anchor.owner: anchor for anchor in anchors}))
        named = {store.name for store in stores}
        others = tuple(anchor for anchor in anchors if anchor.owner not in named)
        sizes, config = self._maintenance.sizes, self._maintenance.extra_config
        return TabletFacts(
            self.tablet_id, self._clock(), stores,
            tuple(sizes.facts(flushed) for flushed in view.flushed if flushed.disk.row_count),
            tuple(map(self._maintenance.deltas_of, view.flushed)), self._log_facts(others),
            self._leader.rows.coming_history_mark, config.maintenance_priority, config.disable_compaction,
            view.column_ids, sizes.orphan_bytes(self._maintenance.orphans.unused()), self._maintenance.work_sizes())

    def _anchors(self) -> list[AnchorFacts]:
        self._leader.move_anchors()
        held = self._log.anchors.holders()
        *sizes, tail = self._leader.log_bytes_from([*(anchor.index for anchor in held), _BEYOND_INDEX])
        return [AnchorFacts(anchor.owner, anchor.index, max(0, size - tail), anchor.since)
                for anchor, size in zip(held, sizes, strict=True)]

    def _log_facts(self, others: tuple[AnchorFacts, ...]) -> LogFacts:
        plan = self._log.gc_plan()
        return LogFacts(self._leader.log_bytes_from([0])[0], plan.bytes, len(plan.remove), others)

    # -- plans and actions ---------------------------------------------------------------------------------------------
    def plan(self, action: Action, policy: Policy | None = None) -> Plan:
        """Return what the action would do now. Raises TabletClosed, TabletFailed."""
        return plan_of(self._facts_or_error(), action, policy)

    def plans(self, memory: MemoryFacts, policy: Policy | None = None) -> list[Plan]:
        """Return the plans of all actions that are possible now. Raises as plan()."""
        facts, policy = self._facts_or_error(), policy or Policy()
        return [plan_of(facts, option.action, policy) for option in possible_actions(facts, policy, memory=memory)]

    def _facts_or_error(self) -> TabletFacts:
        facts = self.facts()
        if facts is None:
            self._leader.rows.require_usable()
            raise TabletClosed("the tablet was closed before the maintenance operation ran")
        return facts

    def run(self, action: Action) -> bool:
        """Run the action and propagate its errors. A GC of several rowsets tries all before raising."""
        if action.kind == "log_gc":
            return self._leader.collect_log() > 0
        if action.kind == "block_gc":
            return self._maintenance.collect_blocks() is not None
        if action.kind == "flush_memrowset":
            return self._maintenance.flush_memory(releases_log=True) is not None
        if action.kind == "merge":
            return self._maintenance.merge(action.rowset_ids) is not None
        if action.kind == "flush_deltas":
            return self._maintenance.flush_deltas(*action.rowset_ids) is not None
        steps: dict[str, Callable[[int], Done | None]] = {
            "minor_delta": self._maintenance.compact_redos, "major_delta": self._maintenance.compact_columns,
            "undo_gc": self._maintenance.delete_ancient_undos, "rowset_gc": self._maintenance.forget_rowset}
        return _each(steps[action.kind], action.rowset_ids)


class SchedulerBudget:
    """Implements tablet.ports.WriteBudget for one tablet's store, using the scheduler. Does not keep the tablet alive.
    """

    def __init__(self, scheduler: Scheduler, tablet: MaintainedTablet) -> None:
        self._scheduler = scheduler
        self._tablet = weakref.ref(tablet)

    def report_usage(self, memory_bytes: int, log_bytes: int) -> None:
        tablet = self._tablet()
        if tablet is not None:
            self._scheduler.report_usage(tablet, memory_bytes, log_bytes)

    @property
    def has_room(self) -> bool:
        return not self._scheduler.is_full

    def wait_for_room(self, timeout: float | None) -> None:
        tablet = self._tablet()
        if tablet is not None and not is_in_step():     # else it would wait for the flush that makes room
            self._scheduler.wait_for_room(tablet, timeout)


def _each(step: Callable[[int], Done | None], rowset_ids: Iterable[int]) -> bool:
    done, error = False, None
    for rowset_id in rowset_ids:
        try:
            done |= step(rowset_id) is not None
        except KuduStorageError as raised:
            error = error or raised
    if error is not None:
        raise error
    return done


def _stores(view: View, anchors: dict[str, AnchorFacts]) -> Iterator[StoreInMemory]:
    """Yield the in-memory stores that hold rows, changes or log segments, and have an anchor."""
    for memory in view.memory:
        name = memrowset_name(memory.id)
        # Until its first flush a tablet keeps its whole log, which writes that change nothing also fill.
        if name in anchors and (memory.rows.row_count or anchors[name].log_bytes):
            yield StoreInMemory(memory.rows.memory_bytes, anchors[name])
    for flushed in view.flushed:
        for changes, dms_id in ((flushed.disk.flushing, flushed.flushing_dms_id),
                                (flushed.disk.memory, flushed.store.dms_id)):
            if changes is None or dms_id is None or not changes.change_count:
                continue
            name = delta_store_name(flushed.id, dms_id)
            if name in anchors:
                yield StoreInMemory(changes.memory_bytes, anchors[name], flushed.id)
