"""The history of each row of a table, against which writes and reads are checked. Pure.

Three rules for writers keep it simple: a key has one writer at a time, each operation writes a unique value, and a
key is not written again after an unknown outcome. So the versions of a row have one order, and a reader's result
tells which of them it saw.
"""
import itertools
import math
import random
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

from sim.cluster.violation import Violation

Cells = Mapping[str, object]


class Outcome(Enum):
    APPLIED = "applied"     # or ignored, by an operation of an "ignore" kind
    ALREADY_PRESENT = "already present"
    NOT_FOUND = "not found"
    UNKNOWN = "unknown"


@dataclass(frozen=True)
class Operation:
    """kind: as in `Table.apply_arrow()`. cells: the columns that it sets, without the key."""

    kind: str
    key: int
    cells: Cells = field(default_factory=dict)

    def apply(self, row: Cells | None) -> tuple[Cells | None, Outcome]:
        verb, _, ignores = self.kind.partition("_")
        if verb == "insert" and row is not None:
            return row, Outcome.APPLIED if ignores else Outcome.ALREADY_PRESENT
        if verb in ("update", "delete") and row is None:
            return row, Outcome.APPLIED if ignores else Outcome.NOT_FOUND
        return None if verb == "delete" else {**(row or {}), **self.cells}, Outcome.APPLIED


@dataclass(frozen=True)
class Version:
    """A state that a row has, had or may have had.

    Attributes:
        rank: Orders the versions of a row. Those whose order is unknown have the same rank.
        row: None if the row is absent.
        after, until: Bounds of the hybrid timestamp of its write. `until` is infinite unless that was acknowledged.
    """

    rank: int
    row: Cells | None
    after: int = 0
    until: float = math.inf


class Floors(dict[int, int]):
    """For each key, the rank of the oldest version that a read may return."""

    def lift(self, other: Mapping[int, int]) -> Floors:
        for key, rank in list(other.items()):
            self[key] = max(rank, self.get(key, 0))
        return self


@dataclass(frozen=True)
class Read:
    """What a scan asked for and was promised.

    Attributes:
        floors: As they were when the scan began.
        covers: Whether the scan selects a key.
        value_min: The scan selects rows whose column "value" is at least this.
        snapshot: No write with this timestamp or a later one may be visible.
        order: 1 if the keys must ascend, and -1 if they must descend.
        is_of_copy: The rows come from a copy, which keeps them when the table or its ranges are dropped.
        confirmed: Further floors of a read at confirmed leaders: all that anyone had written or read when it began.
        needs_right_clocks: Those hold only while the servers accept each other's timestamps.
    """

    mode: str
    floors: Mapping[int, int]
    covers: Callable[[int], bool] = lambda key: True
    value_min: int = 0
    limit: int | None = None
    snapshot: float = math.inf
    order: int = 0
    is_of_copy: bool = False
    confirmed: Mapping[int, int] = field(default_factory=dict)
    needs_right_clocks: bool = False


_NEVER_WRITTEN = (Version(0, None, until=0),)


class Rows:
    """Attributes:
        known: The latest versions that were acknowledged or read by anyone.
        defaults: By column, what a row has until a write sets that column.
        is_doomed: Whether a key's range or table is being dropped, so that the row may vanish at any time.
    """

    def __init__(self, is_doomed: Callable[[int], bool] = lambda key: False) -> None:
        self.known = Floors()
        self.defaults: dict[str, object] = {}
        self.is_doomed = is_doomed
        self._versions: dict[int, tuple[Version, ...]] = {}
        self._keys_by_value: dict[object, int] = {}
        self._taken: set[int] = set()
        self._uncertain: set[int] = set()
        self._taking = threading.Lock()

    # -- writers -------------------------------------------------------------------------------------------------------
    def take(self, rng: random.Random, candidates: Iterable[int], count: int) -> list[int]:
        """Up to `count` keys that only the caller may write, until it releases them."""
        with self._taking:
            free = [key for key in candidates if key not in self._taken and key not in self._uncertain]
            keys = rng.sample(free, min(count, len(free)))
            self._taken.update(keys)
        return keys

    def release(self, keys: Iterable[int]) -> None:
        self._taken.difference_update(keys)

    def keys(self) -> list[int]:
        """All that anyone has tried to write."""
        return list(self._versions)

    def key_of(self, value: object) -> int:
        """The key that this value was written to, or -1."""
        return self._keys_by_value.get(value, -1)

    def is_present(self, key: int) -> bool:
        """Whether the row certainly exists."""
        return key not in self._uncertain and self._history(key)[-1].row is not None

    def begin(self, operations: Sequence[Operation], after: int = 0) -> None:
        """Before they are sent. Until they are acknowledged, any of them may take effect, in any order."""
        for key, own in _by_key(operations, operations).items():
            assert key not in self._uncertain, f"key {key} is written again after an unknown outcome"
            self._uncertain.add(key)
            self._keys_by_value.update((operation.cells.get("value"), key) for operation in own)
            history = self._history(key)
            rows = [row for order in itertools.permutations(own) for row, _ in _results(history[-1].row, order)]
            self._versions[key] = (*history, *(Version(history[-1].rank + 1, row, after) for row in rows))

    def end(self, operations: Sequence[Operation], outcomes: Sequence[Outcome], until: float = math.inf) -> Floors:
        """Check what the client was told. Returns the versions that are now acknowledged."""
        acknowledged, reported = Floors(), _by_key(operations, outcomes)
        for key, own in _by_key(operations, operations).items():
            if Outcome.UNKNOWN in reported[key] or self.is_doomed(key):
                continue
            pending = self._versions[key][-1]
            history = tuple(version for version in self._versions[key] if version.rank < pending.rank)
            results = _results(history[-1].row, own)
            for operation, outcome, (_, expected) in zip(own, reported[key], results, strict=True):
                if outcome is not expected:
                    raise Violation(f"a write's outcome is '{outcome.value}' instead of '{expected.value}'\n"
                                    f"{operation.kind} of key {key}, value {operation.cells.get('value')}; "
                                    f"{_describe(history)}")
            self._versions[key] = (*history, *(replace(pending, row=row) for row, _ in results[:-1]),
                                   Version(pending.rank + 1, results[-1][0], pending.after, until))
            self._uncertain.remove(key)
            acknowledged[key] = pending.rank + 1
        self.known.lift(acknowledged)
        return acknowledged

    # -- readers -------------------------------------------------------------------------------------------------------
    def before(self, timestamp: int) -> Floors:
        """What a snapshot at this timestamp must contain."""
        return Floors({key: max((version.rank for version in history if version.until < timestamp), default=0)
                       for key, history in list(self._versions.items())})

    def check(self, read: Read, rows: Sequence[Cells]) -> Floors:
        """Check the result of a scan that has just ended. Returns the oldest versions that explain it."""
        found = {row["key"]: row for row in rows}
        if len(found) < len(rows):
            raise Violation(f"a {read.mode} returns a key twice\n{sorted(row['key'] for row in rows)}")
        if read.limit is not None and len(rows) > read.limit:
            raise Violation(f"a {read.mode} exceeds its limit\n{len(rows)} rows instead of {read.limit}")
        for key, row in found.items():
            if not read.covers(key) or row.get("value", read.value_min) < read.value_min:
                raise Violation(f"a {read.mode} returns a row that it did not select\n"
                                f"key {key}, value {row.get('value')}")
        if read.order and list(found) != sorted(found, reverse=read.order < 0):
            raise Violation(f"a {read.mode} returns its rows out of order\n{list(found)}")
        absent = [key for key in self.keys()
                  if key not in found and read.covers(key) and (read.is_of_copy or not self.is_doomed(key))]
        if len(rows) == read.limit:     # It has passed over only the keys before its last one, if it has an order.
            absent = [key for key in absent if read.order * (rows[-1]["key"] - key) > 0]
        seen = Floors({key: self._explain(read, key, found.get(key)) for key in (*found, *absent)})
        self.known.lift(seen)
        return seen

    def check_count(self, read: Read, count: int) -> None:
        """Check the result of a read that has just ended, and that tells only how many rows it has selected."""
        least = most = 0
        for key in filter(read.covers, self.keys()):
            are_absent = [self._looks_like(version.row, None, read) for version in self._history(key)
                          if version.rank >= read.floors.get(key, 0) and version.after < read.snapshot]
            least += not any(are_absent) and not self.is_doomed(key)
            most += not all(are_absent)
        least, most = (min(bound, read.limit or bound) for bound in (least, most))
        if not least <= count <= most:
            raise Violation(f"a {read.mode} counts other rows than it must see\n{count:d} instead of {least} to {most}")

    def _explain(self, read: Read, key: int, row: Cells | None) -> int:
        history, floor = self._history(key), read.floors.get(key, 0)
        matching = [version for version in history if self._looks_like(version.row, row, read)]
        recent = [version for version in matching if version.rank >= floor]
        for version in recent:
            if version.after < read.snapshot:
                return version.rank
        problem = ("returns a write from after its snapshot" if recent else "misses a write that it must see"
                   if matching else "returns a row that no accepted write produced")
        shown = row and {name: len(cell) if isinstance(cell, bytes) else cell for name, cell in row.items()}
        raise Violation(f"a {read.mode} {problem}\nkey {key} is {shown}, and must have at least rank {floor}; "
                        f"{_describe(history)}")

    def _looks_like(self, stored: Cells | None, found: Cells | None, read: Read) -> bool:
        if stored is None or stored["value"] < read.value_min:
            return found is None
        return found is not None and all(cell == stored.get(name, self.defaults.get(name))
                                         for name, cell in found.items() if name != "key")

    def _history(self, key: int) -> tuple[Version, ...]:
        return self._versions.get(key, _NEVER_WRITTEN)


def _by_key(operations: Sequence[Operation], items: Sequence[object]) -> dict[int, list]:
    grouped: dict[int, list] = {}
    for operation, item in zip(operations, items, strict=True):
        grouped.setdefault(operation.key, []).append(item)
    return grouped


def _results(row: Cells | None, operations: Iterable[Operation]) -> list[tuple[Cells | None, Outcome]]:
    results = []
    for operation in operations:
        row, outcome = operation.apply(row)
        results.append((row, outcome))
    return results


def _describe(history: Sequence[Version]) -> str:
    return "values by rank (? unless acknowledged): " + ", ".join(
        f"{version.rank}: {version.row and version.row['value']}{'?' * (version.until == math.inf)}"
        for version in history[-12:])
