"""The maintenance manager's rules for scoring operations and choosing the best one. Pure.

Candidates state what they would free and gain; choose() picks one and gives the reason. The priorities are those of
Kudu's util/maintenance_manager.cc:
 1. An operation that frees log with almost no I/O.
 2. Under memory pressure, the one that retains the most log, which is also the oldest memory. Always taking the largest
    store would starve small ones.
 3. One that retains more log than a restart should replay.
 4. One that frees disk space, unless another improves reads and wins a random draw.
 5. The one with the highest performance score.
"""
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from kudu_storage.errors import InvalidArgument

MIB: Final = 1 << 20

Kind = Literal["log_gc", "flush_memrowset", "flush_deltas", "minor_delta", "major_delta", "merge", "undo_gc",
               "rowset_gc", "block_gc"]
Reason = Literal["log", "memory", "replay", "disk", "gain"]


class ScoredOp(NamedTuple):
    """An operation that could run now."""

    kind: Kind
    tablet_id: str
    target: str = ""            # which store or rowset, as anchors name it
    log_bytes: int = 0          # retained because of it, and free to go once it is done
    memory_bytes: int = 0
    disk_bytes: int = 0
    gain: float = 0.0           # in read cost; comparable between kinds: 1 is much
    low_io: bool = False


class OpChoice(NamedTuple):
    candidate: ScoredOp
    reason: Reason
    text: str


@dataclass(frozen=True, slots=True)
class MaintenancePolicy:
    """The thresholds of maintenance. The defaults are those of Kudu's flags."""

    log_bytes_max: int = 1024 * MIB         # --log_target_replay_size_mb
    flush_bytes: int = 1024 * MIB           # --flush_threshold_mb
    flush_after_s: float = 120.0            # --flush_threshold_secs
    flush_full_gain_after_s: float = 3600.0  # --flush_upper_bound_ms
    disk_bytes_min: int = 0                 # --data_gc_min_size_mb
    disk_chance: float = 0.5                # --data_gc_prioritization_prob

    def __post_init__(self) -> None:
        if self.flush_bytes <= 0 or self.flush_full_gain_after_s <= 0 or not 0 <= self.disk_chance <= 1:
            raise InvalidArgument("the flush size and time thresholds must be greater than 0, and the probability "
                                  "must be between 0 and 1")


def flush_gain(memory_bytes: int, age_s: float, policy: MaintenancePolicy) -> float:
    """Return the performance score of flushing a store: low while it is young, and above 1 once it is too large."""
    if memory_bytes >= policy.flush_bytes:
        return max(1.0, (memory_bytes - policy.flush_bytes) / MIB)
    if age_s <= policy.flush_after_s:
        return 0.0
    return min(1.0, max(age_s / policy.flush_full_gain_after_s, memory_bytes / policy.flush_bytes))


class StoreFacts(NamedTuple):
    """The statistics of a DeltaMemStore."""

    name: str
    memory_bytes: int
    log_bytes: int
    age_s: float


def store_to_flush(stores: Iterable[StoreFacts], memory_used: float) -> StoreFacts | None:
    """Choose which of a tablet's non-empty DeltaMemStores to flush first.

    As `memory_used` rises from 0 to 1, a store's size counts more, and the log that it retains counts less.
    """
    weight = min(1.0, max(0.0, memory_used))
    return max((s for s in stores if s.memory_bytes), default=None,
               key=lambda s: (s.memory_bytes * weight + s.log_bytes * (1 - weight), s.memory_bytes))


def choose(candidates: Sequence[ScoredOp], policy: MaintenancePolicy, *, memory_pressure: bool,
           dice: Callable[[], float]) -> OpChoice | None:
    """Return the next operation, or None. `dice` returns a random number from 0 to 1, and is called only when needed.
    """
    for found in (_free_log(candidates), _relieve_memory(candidates) if memory_pressure else None,
                  _shorten_replay(candidates, policy)):
        if found is not None:
            return found
    # After an hour all stores gain the same: those that hold most log go first.
    gaining = max(candidates, key=lambda c: (c.gain, c.log_bytes), default=None)
    freeing = max(candidates, key=lambda c: c.disk_bytes, default=None)
    gains = gaining is not None and gaining.gain > 0
    if freeing is not None and freeing.disk_bytes > policy.disk_bytes_min \
            and (not gains or dice() <= policy.disk_chance):
        return OpChoice(freeing, "disk", f"frees {freeing.disk_bytes} bytes on disk")
    if gains:
        assert gaining is not None
        return OpChoice(gaining, "gain", f"gains {gaining.gain:.6f}")
    return None


def _free_log(candidates: Sequence[ScoredOp]) -> OpChoice | None:
    best = max((c for c in candidates if c.low_io and c.log_bytes > 0), key=lambda c: c.log_bytes, default=None)
    return None if best is None else OpChoice(best, "log", f"frees {best.log_bytes} bytes of log")


def _holder(candidates: Sequence[ScoredOp]) -> ScoredOp | None:
    """Among the operations that free memory, return the one that anchors the most log, then the most memory."""
    return max((c for c in candidates if c.memory_bytes > 0), key=lambda c: (c.log_bytes, c.memory_bytes), default=None)


def _relieve_memory(candidates: Sequence[ScoredOp]) -> OpChoice | None:
    best = _holder(candidates)
    return None if best is None else OpChoice(
        best, "memory",
        f"under memory pressure: frees {best.memory_bytes} bytes of memory and {best.log_bytes} bytes of log")


def _shorten_replay(candidates: Sequence[ScoredOp], policy: MaintenancePolicy) -> OpChoice | None:
    best = _holder(candidates)
    if best is None or best.log_bytes < policy.log_bytes_max:
        return None
    return OpChoice(best, "replay",
                    f"a restart would replay {best.log_bytes} bytes of log for {best.target or best.kind}")
