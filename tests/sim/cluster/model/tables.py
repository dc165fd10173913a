"""What is known about a table: its definition, its rows, and what readers have seen of it. Pure."""
import contextlib
import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from sim.cluster.model.rows import Floors, Read, Rows
from sim.cluster.violation import Violation

RANGE_WIDTH = 40
ID_COLUMN = "auto_incrementing_id"
# A statement about a table's definition: ("name", "t1"), ("column", "value"), ("range", 0), LIVE or SOFT_DELETED.
Fact = tuple[str, object]
LIVE, SOFT_DELETED = ("state", "live"), ("state", "soft-deleted")


def first_name(column: str) -> str:
    """The name that a column had when it was added. A rename appends "~" and a number to it."""
    return column.partition("~")[0]


@dataclass(frozen=True)
class Snapshot:
    """values: the column "value" by key. taken_s: by `world.now()`."""

    timestamp: int
    values: Mapping[int, int]
    taken_s: float


@dataclass(eq=False)
class Definition:
    """The facts that were true throughout some time, and those that may have been true at any moment of it."""

    certain: set[Fact]
    possible: set[Fact]


class Table:
    """Attributes:
        certain, possible: Facts. They differ while DDL is in flight, and for good if its outcome is unknown.
        ddl_lock: Is held during DDL, and never released after an unknown outcome: the request may still arrive.
        writable_ranges: The ranges that every client knows of. Range n has RANGE_WIDTH keys from n * RANGE_WIDTH.
        commit_waited: The versions that COMMIT_WAIT writes have produced.
        served: By a tablet server's UUID, the versions that it has acknowledged or returned.
        ids: By key, the auto-incrementing id that a scan has shown for it.
    """

    def __init__(self, table_id: str, name: str, columns: Iterable[str], ranges: Sequence[int] = ()) -> None:
        self.id, self.name = table_id, name
        self.certain: set[Fact] = {LIVE, ("name", name), *(("column", column) for column in columns),
                                   *(("range", number) for number in ranges)}
        self.possible = set(self.certain)
        self.ddl_lock = threading.Lock()
        self.has_ranges, self.has_ids = bool(ranges), ("column", ID_COLUMN) in self.certain
        self.writable_ranges = list(ranges or [0])
        self.may_be_dropped = False
        self.rows = Rows(self._is_doomed)
        self.commit_waited = Floors()
        self.served: dict[str, Floors] = defaultdict(Floors)
        self.snapshots: list[Snapshot] = []
        self.ids: dict[int, int] = {}
        self._watched: list[Definition] = []

    def __str__(self) -> str:
        return self.name

    # -- the definition ------------------------------------------------------------------------------------------------
    @property
    def is_live(self) -> bool:
        return LIVE in self.certain

    def certainly(self, kind: str) -> list:
        """The table's columns or ranges, for example."""
        return sorted(value for fact_kind, value in list(self.certain) if fact_kind == kind)

    def begin_ddl(self, adds: Collection[Fact], removes: Collection[Fact]) -> None:
        for facts in (self, *self._watched):
            facts.possible.update(adds)
            facts.certain.difference_update(removes)

    @contextlib.contextmanager
    def watched(self) -> Iterator[Definition]:
        """The definition during the block."""
        self._watched.append(definition := Definition(set(self.certain), set(self.possible)))
        try:
            yield definition
        finally:
            self._watched.remove(definition)

    def end_ddl(self, adds: Collection[Fact], removes: Collection[Fact]) -> None:
        """It was acknowledged."""
        self.certain.update(adds)
        self.possible.difference_update(removes)
        self.name = next(iter(self.certainly("name")), self.name)

    def check_definition(self, facts: set[Fact]) -> None:
        """facts: all that the masters say of the table; none if it does not exist."""
        if missing := sorted(self.certain - facts):
            raise Violation(f"the catalog lacks a table's {missing[0][0]}\n{self}: {missing}")
        if extra := sorted(facts - self.possible):
            raise Violation(f"the catalog has a table's {extra[0][0]} that it should not have\n{self}: {extra}")

    @property
    def may_have_lost_tablets(self) -> bool:
        return any(self._is_doomed(number * RANGE_WIDTH) for number in self.writable_ranges)

    def _is_doomed(self, key: int) -> bool:
        return self.may_be_dropped or (self.has_ranges and ("range", key // RANGE_WIDTH) not in self.certain)

    def writable_keys(self) -> list[int]:
        return [key for number in self.writable_ranges if not self._is_doomed(number * RANGE_WIDTH)
                for key in range(number * RANGE_WIDTH, (number + 1) * RANGE_WIDTH)]

    # -- reads ---------------------------------------------------------------------------------------------------------
    def check_read(self, read: Read, columns: Sequence[str], tuples: Iterable[Sequence[object]]) -> Floors:
        """As `Rows.check()`, for rows as the client returns them."""
        rows = [dict(zip(map(first_name, columns), cells, strict=True)) for cells in tuples]
        rows = [row if "key" in row else {**row, "key": self.rows.key_of(row["value"])} for row in rows]
        ids = [(row["key"], row.pop(ID_COLUMN)) for row in rows if ID_COLUMN in row]
        try:
            seen = self.rows.check(read, rows)
            for key, row_id in ids:
                self._check_id(key, row_id)
        except Violation as violation:
            raise Violation(f"{violation}\nin table {self}") from None
        return seen

    def _check_id(self, key: int, row_id: int) -> None:
        """Such a table has one tablet, and each of its keys is inserted only once."""
        if key not in self.ids and row_id in self.ids.values():
            raise Violation(f"an auto-incrementing id is reused\nid {row_id} for key {key}")
        if self.ids.setdefault(key, row_id) != row_id:
            raise Violation(f"a row's auto-incrementing id has changed\nkey {key}: {self.ids[key]}, then {row_id}")

    def check_snapshot(self, snapshot: Snapshot, values: Mapping[int, int]) -> None:
        """values: what another scan at the snapshot's timestamp has returned."""
        if differences := self._differences(snapshot.values, values, lambda key: True):
            raise Violation(f"a snapshot has changed\n{self} at {snapshot.timestamp}: {differences}")

    def check_diff(self, start: Snapshot, end: Snapshot, covers: Callable[[int], bool],
                   rows: Iterable[tuple[int, int, bool]]) -> None:
        """The rows of a diff scan must turn the one snapshot into the other."""
        values = {**start.values, **{key: None if is_deleted else value for key, value, is_deleted in rows}}
        if differences := self._differences(end.values, values, covers):
            raise Violation(f"a diff scan does not lead from one snapshot to the other\n{self}: {differences}")

    def _differences(self, expected: Mapping, found: Mapping, covers: Callable[[int], bool]) -> list[str]:
        return [f"key {key} has {found.get(key)} instead of {expected.get(key)}" for key in sorted({*expected, *found})
                if expected.get(key) != found.get(key) and covers(key) and not self._is_doomed(key)]
