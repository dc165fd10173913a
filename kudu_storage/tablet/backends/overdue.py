"""The maintenance that opening a tablet does for programs that end before the maintenance manager has a turn.

It runs when log GC is overdue (wal/short_runs.py), so about once in OPENINGS_MAX openings. It flushes what they wrote,
and compacts only as much as keeps the number of small rowsets and delta files bounded.
"""
import time
from dataclasses import replace
from typing import Final

from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.limits import MIB
from kudu_storage.errors import KuduStorageError
from kudu_storage.tablet.maintenance.facts import MemoryFacts, TabletFacts
from kudu_storage.tablet.maintenance.operations import Maintenance
from kudu_storage.tablet.maintenance.policies import Action, Policy, disk_bytes_of, possible_actions
from kudu_storage.tablet.replica.lifecycle.maintained import MaintainedTablet
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.short_runs import OPENINGS_MAX

_log = get_logger(__name__)
_MERGE_BYTES_MAX: Final = 8 * MIB
_UNDO_FILES_MAX: Final = 8      # Each major delta compaction adds one, and only a merge combines them.
_ACTIONS_MAX: Final = 64
_SECONDS_MAX: Final = 1.0       # after which no further compaction begins
_NO_PRESSURE: Final = MemoryFacts(0, 1)
# In this order: what removes files without reading them, and then the cheaper compactions.
_KINDS: Final = ("rowset_gc", "undo_gc", "merge", "minor_delta", "major_delta")


def run_overdue_maintenance(log: BaseLog, maintenance: Maintenance, maintained: MaintainedTablet, policy: Policy
                            ) -> None:
    """Flush, compact and run log GC if that is overdue. A failure is logged: a tablet must open on a full disk."""
    if not log._backend.writable().is_gc_overdue:
        return
    try:
        facts = maintained.facts()
        # If something else retains the segments, such as a failing archive, a flush at each opening would not help.
        if facts is not None and _held_segment_count(log, facts) >= OPENINGS_MAX // 2:
            maintenance.flush_memory(releases_log=True)
            maintenance.flush_all_deltas()
            _compact(maintained, policy)
    except KuduStorageError as error:
        _log.warning("tablet %s: overdue maintenance failed, and is left for later: %s", maintained.tablet_id, error)
    log._backend.writable().run_overdue_gc()


def _held_segment_count(log: BaseLog, facts: TabletFacts) -> int:
    """Return how many segments the stores in memory retain."""
    first = min((store.anchor.log_index for store in facts.stores), default=None)
    return 0 if first is None else sum((segment.last_index or 0) >= first for segment in log.segments())


def _compact(maintained: MaintainedTablet, policy: Policy
                            ) -> None:
    budget_bytes = min(policy.compaction.budget_bytes, _MERGE_BYTES_MAX)
    policy = replace(policy, compaction=replace(policy.compaction, budget_bytes=budget_bytes))
    until = time.monotonic() + _SECONDS_MAX
    for _ in range(_ACTIONS_MAX):
        facts = maintained.facts()
        action = None if facts is None else _next_action(facts, policy)
        if action is None or not maintained.run(action) or time.monotonic() >= until:
            return


def _next_action(facts: TabletFacts, policy: Policy) -> Action | None:
    actions = [option.action for option in possible_actions(facts, policy, memory=_NO_PRESSURE)
               if option.action.kind in _KINDS]
    if policy.merges and not facts.compaction_disabled:
        actions += (Action("merge", facts.tablet_id, rowset_ids=(deltas.rowset_id,)) for deltas in facts.deltas
                    if len(deltas.undos) >= _UNDO_FILES_MAX
                    and disk_bytes_of(facts, deltas.rowset_id) <= policy.compaction.target_rowset_bytes)
    return min(actions, key=lambda action: _KINDS.index(action.kind), default=None)
