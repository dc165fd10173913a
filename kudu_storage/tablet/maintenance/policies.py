"""Lists the maintenance operations that the tablets of a process could run, and picks the next one. Pure.

op_scores.py has the priorities (Kudu's util/maintenance_manager.cc) and the score of a flush. This module turns tablet
statistics into its candidates. As in Kudu, a tablet has at most one for each purpose:

    flush_memrowset  all in-memory rows; their age is that of the oldest change
    flush_deltas     the store that retains the most log; as memory fills, its size counts instead
    minor_delta      the rowset with the most REDO files
    major_delta      the rowset with the most changes for its size
    merge            the set of rowsets that lowers the tablet's average height most, within the budget
    merge            of a single rowset: the one with the most base data that can no longer be read
    undo_gc          all UNDO files below the history mark
    rowset_gc        all rowsets whose rows were all deleted before the history mark
    log_gc           the log segments that are not needed
    block_gc         the replaced blocks that no scan reads any more

- What a running action rewrites, or what failed recently, is listed in Withheld and not chosen. The rest of the tablet
  remains eligible.
- A merge of rowsets whose history is mostly ancient waits for undo_gc, which drops it unread (Kudu's
  --rowset_compaction_ancient_delta_max_ratio).
- During a bulk load or a burst of large scans, large rowsets are merged only while the average height exceeds
  BUSY_HEIGHT_MAX. Such work gains little from a lower height, and needs the CPU and the disk itself. To keep the height
  near 1 during a load would rewrite the whole tablet again and again. Kudu has no such rule.
- Small DeltaMemStores that are due, by their age or by memory pressure, are flushed together. The syncs and the
  superblock of a flush cost far more than their changes. Kudu flushes one at a time. After such a flush has failed,
  each of its stores is flushed alone until that succeeds, so that one rowset's error keeps no other in memory.
- For the same reason, a rowset that has changes in memory, and so will get another REDO file, has no minor compaction
  until it has CHANGING_REDO_FILES_MIN of them.
"""
import math
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, Final, NamedTuple

from kudu_storage.tablet.maintenance.compaction_policy import Compaction, CompactionPolicy, pick_rowsets
from kudu_storage.tablet.maintenance.delta_policy import (
    RowSetDeltas,
    ancient_undos,
    garbage_bytes,
    is_dead_and_ancient,
    worst_deltas,
)
from kudu_storage.tablet.maintenance.facts import MemoryFacts, StoreInMemory, TabletFacts
from kudu_storage.tablet.maintenance.op_scores import (
    Kind,
    MaintenancePolicy,
    Reason,
    ScoredOp,
    StoreFacts,
    choose,
    flush_gain,
    store_to_flush,
)
from kudu_storage.tablet.maintenance.rowset_layout import RowSetFacts, average_height

# Kudu's --maintenance_op_multiplier and --max_priority_range.
PRIORITY_FACTOR: Final = 1.1
PRIORITY_MAX: Final = 5
# Kudu's --rowset_compaction_ancient_delta_max_ratio.
ANCIENT_SHARE_MAX: Final = 0.2
# The rate of inserts into one tablet that counts as a bulk load, the height that it may reach, and the mean size of
# rowsets that are merged all the same, which is cheap and bounds their number.
LOADING_BYTES_PER_S: Final = 1 << 20
BUSY_HEIGHT_MAX: Final = 12
SMALL_ROWSET_BYTES: Final = 4 << 20
# The memory and the number of the stores in one flush. None of them is freed before all are written.
FLUSH_BATCH_BYTES_MAX: Final = 8 << 20
FLUSH_BATCH_STORES_MAX: Final = 64
CHANGING_REDO_FILES_MIN: Final = 5
# At most one of each at a time in a tablet, whatever it works on.
_ONE_AT_A_TIME: Final[frozenset[Kind]] = frozenset({"flush_memrowset", "merge", "log_gc", "undo_gc", "rowset_gc",
                                                    "block_gc"})
_REMEMBERED_LAYOUTS: Final = 256


@dataclass(frozen=True, slots=True)
class Policy:
    """All thresholds: those for choosing an operation, and those of one merge."""

    maintenance: MaintenancePolicy = field(default_factory=MaintenancePolicy)
    compaction: CompactionPolicy = field(default_factory=CompactionPolicy)
    merges: bool = True                     # --enable_rowset_compaction
    enabled: bool = True                    # --enable_maintenance_manager; if false, no action is chosen


@dataclass(frozen=True, slots=True)
class Action:
    """A maintenance operation, with all that a tablet needs to run it. `reason` and `text` say why it was chosen."""

    kind: Kind
    tablet_id: str
    target: str = ""                        # stores and rowsets, as anchors name them
    rowset_ids: tuple[int, ...] = ()
    block_ids: tuple[int, ...] = ()         # delta files: REDOs to compact, UNDOs to drop
    column_ids: tuple[int, ...] = ()        # that a major compaction gives new base data
    reason: Reason | None = None
    text: str = ""

    def to_json(self) -> dict[str, Any]:
        return {"kind": self.kind, "tablet_id": self.tablet_id, "target": self.target,
                "rowset_ids": list(self.rowset_ids), "block_ids": list(self.block_ids),
                "column_ids": list(self.column_ids), "reason": self.reason, "text": self.text}


class Option(NamedTuple):
    """A possible action, with its scores."""

    action: Action
    candidate: ScoredOp

    def to_json(self) -> dict[str, Any]:
        candidate = self.candidate
        return {"kind": candidate.kind, "target": candidate.target, "log_bytes": candidate.log_bytes,
                "memory_bytes": candidate.memory_bytes, "disk_bytes": candidate.disk_bytes, "gain": candidate.gain}


class Withheld(NamedTuple):
    """The parts of one tablet that must not be chosen."""

    kinds: frozenset[Kind] = frozenset()                            # nothing of these kinds
    rowset_ids: frozenset[int] = frozenset()                        # nothing on these rowsets
    failed: frozenset[tuple[Kind, int]] = frozenset()               # nothing of that kind on that rowset
    unbatched_ids: frozenset[int] = frozenset()                     # no flush of these rowsets with others

    def takes(self, kind: Kind, rowset_id: int) -> bool:
        return rowset_id not in self.rowset_ids and (kind, rowset_id) not in self.failed

    def joined(self, other: Withheld) -> Withheld:
        return Withheld(self.kinds | other.kinds, self.rowset_ids | other.rowset_ids, self.failed | other.failed,
                        self.unbatched_ids | other.unbatched_ids)


NOTHING_WITHHELD: Final = Withheld()


def withheld_while_running(action: Action) -> Withheld:
    """Return what no other thread may start in the action's tablet until it ends."""
    kinds = frozenset({action.kind}) & _ONE_AT_A_TIME
    return Withheld(kinds, frozenset(action.rowset_ids))


# -- the choice --------------------------------------------------------------------------------------------------------
def next_action[Key: Hashable](tablets: Mapping[Key, TabletFacts], memory: MemoryFacts, policy: Policy, *,
                               dice: Callable[[], float], withheld: Mapping[Key, Withheld] | None = None,
                               is_scanning: bool = False) -> tuple[Key, Action] | None:
    """Return the tablet's key and the action to run now, or None if nothing is worthwhile.

    `tablets` and `withheld` may have any keys, because a process may hold several replicas of one tablet. `dice`
    returns a random number from 0 to 1, and is called only when needed. `is_scanning` tells of a burst of scans.
    """
    if not policy.enabled:
        return None
    options = [(key, option) for key, facts in tablets.items()
               for option in possible_actions(facts, policy, memory=memory, is_scanning=is_scanning,
                                              withheld=(withheld or {}).get(key, NOTHING_WITHHELD))]
    decision = choose([option.candidate for _, option in options], policy.maintenance, memory_pressure=memory.is_short,
                      dice=dice)
    if decision is None:
        return None
    key, chosen = next((key, option) for key, option in options if option.candidate is decision.candidate)
    return key, replace(chosen.action, reason=decision.reason, text=decision.text)


def possible_actions(facts: TabletFacts, policy: Policy, *, memory: MemoryFacts,
                     withheld: Withheld = NOTHING_WITHHELD, is_scanning: bool = False) -> list[Option]:
    """Return all possible actions of one tablet."""
    found = (*_flushes(facts, policy.maintenance, memory, withheld),
             *_compactions(facts, policy, withheld, is_scanning), *_collections(facts, withheld))
    return [_with_priority(option, facts.priority) for option in found if option.action.kind not in withheld.kinds]


def _with_priority(option: Option, priority: int) -> Option:
    factor = PRIORITY_FACTOR ** max(-PRIORITY_MAX, min(PRIORITY_MAX, priority))
    if factor == 1 or not option.candidate.gain:
        return option
    return Option(option.action, option.candidate._replace(gain=option.candidate.gain * factor))


def _option(facts: TabletFacts, kind: Kind, target: str, *, rowset_ids: Sequence[int] = (),
            block_ids: Sequence[int] = (), column_ids: Sequence[int] = (), **scores: Any) -> Option:
    return Option(Action(kind, facts.tablet_id, target, tuple(rowset_ids), tuple(block_ids), tuple(column_ids)),
                  ScoredOp(kind, facts.tablet_id, target, **scores))


def rowsets_text(rowset_ids: Sequence[int]) -> str:
    """Return the name of several rowsets in plans."""
    return f"rowset{'' if len(rowset_ids) == 1 else 's'} {', '.join(map(str, rowset_ids))}"


# -- flushes -----------------------------------------------------------------------------------------------------------
def _flushes(facts: TabletFacts, policy: MaintenancePolicy, memory: MemoryFacts, withheld: Withheld
             ) -> Iterator[Option]:
    rows = [store for store in facts.stores if store.rowset_id is None]
    if rows:
        size, age = sum(store.memory_bytes for store in rows), max(_age_s(facts, store) for store in rows)
        yield _option(facts, "flush_memrowset", ", ".join(store.name for store in rows), memory_bytes=size,
                      log_bytes=max(store.anchor.log_bytes for store in rows), gain=flush_gain(size, age, policy))
    changes = {store.name: store for store in facts.stores
               if store.rowset_id is not None and withheld.takes("flush_deltas", store.rowset_id)}
    best = store_to_flush((StoreFacts(name, store.memory_bytes, store.anchor.log_bytes, _age_s(facts, store))
                           for name, store in changes.items()), memory.used_share if memory.is_short else 0.0)
    if best is not None:
        # By the age of the oldest, as in Kudu: it is the one that is flushed, or among those of the log's last segment.
        age = max(_age_s(facts, store) for store in changes.values())
        due = (store for store in changes.values() if memory.is_short or _age_s(facts, store) > policy.flush_after_s)
        batch = _flush_batch(changes[best.name], due, withheld.unbatched_ids)
        yield _option(facts, "flush_deltas", ", ".join(store.name for store in batch),
                      rowset_ids=sorted({store.rowset_id for store in batch if store.rowset_id is not None}),
                      memory_bytes=sum(store.memory_bytes for store in batch), log_bytes=best.log_bytes,
                      gain=flush_gain(best.memory_bytes, age, policy))


def _flush_batch(first: StoreInMemory, due: Iterable[StoreInMemory], unbatched_ids: frozenset[int]
                 ) -> list[StoreInMemory]:
    """Return a DeltaMemStore and the oldest others that fit into one flush with it."""
    batch, room_bytes = [first], FLUSH_BATCH_BYTES_MAX - first.memory_bytes
    others = (store for store in due
              if store is not first and unbatched_ids.isdisjoint((first.rowset_id, store.rowset_id)))
    for store in sorted(others, key=lambda store: store.anchor.log_index):
        if store.memory_bytes <= room_bytes and len(batch) < FLUSH_BATCH_STORES_MAX:
            batch.append(store)
            room_bytes -= store.memory_bytes
    return batch


def _age_s(facts: TabletFacts, store: StoreInMemory) -> float:
    return max(0.0, facts.now - store.anchor.since)


# -- compactions -------------------------------------------------------------------------------------------------------
def _compactions(facts: TabletFacts, policy: Policy, withheld: Withheld, is_scanning: bool) -> Iterator[Option]:
    if facts.compaction_disabled:
        return
    changed = [deltas for deltas in facts.deltas if deltas.redos]
    # A rowset with changes in memory will get another REDO file, so it waits for more of them.
    ripe = (d for d in changed if d.memory_max_timestamp is None or len(d.redos) >= CHANGING_REDO_FILES_MIN)
    minor = worst_deltas((d for d in ripe if withheld.takes("minor_delta", d.rowset_id)), "minor")
    if minor is not None:
        yield _option(facts, "minor_delta", rowsets_text([minor.rowset_id]), rowset_ids=[minor.rowset_id],
                      block_ids=minor.block_ids, gain=minor.score)
    major = worst_deltas((d for d in changed if withheld.takes("major_delta", d.rowset_id)), "major")
    if major is not None:
        yield _option(facts, "major_delta", rowsets_text([major.rowset_id]), rowset_ids=[major.rowset_id],
                      block_ids=major.block_ids, column_ids=major.column_ids, gain=major.score)
    if "merge" in withheld.kinds or not policy.merges:
        return
    free = tuple(r for r in facts.rowsets if withheld.takes("merge", r.id))
    merge = None if _merges_wait(facts, is_scanning) else _best_merge(free, policy.compaction.within(facts.work))
    if merge is not None and _ancient_share(facts, merge.rowset_ids) <= ANCIENT_SHARE_MAX:
        yield _option(facts, "merge", rowsets_text(merge.rowset_ids), rowset_ids=merge.rowset_ids, gain=merge.value)
    garbage, rowset_id = max(((garbage_bytes(d, facts.history_mark, facts.column_ids), d.rowset_id)
                              for d in facts.deltas if withheld.takes("merge", d.rowset_id)), default=(0, 0))
    if garbage:
        yield _option(facts, "merge", rowsets_text([rowset_id]), rowset_ids=[rowset_id], disk_bytes=garbage)


def _merges_wait(facts: TabletFacts, is_scanning: bool) -> bool:
    """Return whether merges wait for the end of a bulk load or of a burst of scans."""
    is_loading = any(store.rowset_id is None and store.memory_bytes > LOADING_BYTES_PER_S * _age_s(facts, store)
                     for store in facts.stores)
    return (is_loading or is_scanning) and merges_can_wait(facts)


def merges_can_wait(facts: TabletFacts) -> bool:
    """Return whether a tablet's rowsets are large and low enough for its merges to give way to other work."""
    are_large = sum(r.data_bytes for r in facts.rowsets) > SMALL_ROWSET_BYTES * len(facts.rowsets)
    return are_large and _height(facts.rowsets) <= BUSY_HEIGHT_MAX


_height = lru_cache(_REMEMBERED_LAYOUTS)(average_height)


@lru_cache(_REMEMBERED_LAYOUTS)
def _best_merge(rowsets: tuple[RowSetFacts, ...], policy: CompactionPolicy) -> Compaction | None:
    """Return the best merge compaction.

    The result is cached: this is the costly part of a poll that runs several times a second, and only a flush or
    compaction changes the rowsets.
    """
    return pick_rowsets(rowsets, policy)


def _ancient_share(facts: TabletFacts, rowset_ids: Sequence[int]) -> float:
    """Return the fraction of these rowsets' UNDO bytes that is in files older than the history mark."""
    chosen = [deltas for deltas in facts.deltas if deltas.rowset_id in rowset_ids]
    whole = sum(file.file_bytes for deltas in chosen for file in deltas.undos)
    ancient = sum(file.file_bytes for deltas in chosen for file in ancient_undos(deltas, facts.history_mark))
    return ancient / whole if whole else 0.0


# -- what can go -------------------------------------------------------------------------------------------------------
def _collections(facts: TabletFacts, withheld: Withheld) -> Iterator[Option]:
    ancient = [(d, ancient_undos(d, facts.history_mark)) for d in facts.deltas]
    ancient = [(deltas, files) for deltas, files in ancient if files and withheld.takes("undo_gc", deltas.rowset_id)]
    if ancient:
        ids = [deltas.rowset_id for deltas, _ in ancient]
        yield _option(facts, "undo_gc", rowsets_text(ids), rowset_ids=ids,
                      block_ids=[file.block_id for _, files in ancient for file in files],
                      disk_bytes=sum(file.file_bytes for _, files in ancient for file in files))
    dead = [deltas.rowset_id for deltas in facts.deltas if is_dead_and_ancient(deltas, facts.history_mark)
            and withheld.takes("rowset_gc", deltas.rowset_id)]
    if dead:
        yield _option(facts, "rowset_gc", rowsets_text(dead), rowset_ids=dead,
                      disk_bytes=sum(disk_bytes_of(facts, rowset_id) for rowset_id in dead))
    if facts.orphaned_bytes:
        yield _option(facts, "block_gc", "orphaned blocks", disk_bytes=facts.orphaned_bytes)
    if facts.log.collectable_bytes > 0:
        count = facts.log.collectable_count
        yield _option(facts, "log_gc", f"{count} segment{'' if count == 1 else 's'}",
                      log_bytes=facts.log.collectable_bytes, low_io=True)


def disk_bytes_of(facts: TabletFacts, rowset_id: int) -> int:
    """Return the size of a rowset's files, as far as it is known."""
    rowset, deltas = facts.rowset(rowset_id), facts.deltas_of(rowset_id)
    if rowset is not None:
        return rowset.disk_bytes
    return 0 if deltas is None else delta_bytes(deltas) + sum(deltas.column_bytes.values())


def delta_bytes(deltas: RowSetDeltas) -> int:
    return sum(file.file_bytes for file in (*deltas.redos, *deltas.undos))


def rowset_count_of(data_bytes: int, policy: CompactionPolicy) -> int:
    """Return the number of rowsets that this much data becomes."""
    return max(1, math.ceil(data_bytes / policy.target_rowset_bytes))
