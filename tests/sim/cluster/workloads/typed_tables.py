"""A program with a table of its own: a compound key, columns of many types, and any kind of partitioning.

Nobody else writes the table, so a dict is its model. The program ends with the first call whose outcome is unknown.
"""
import contextlib
import datetime
import math
import operator
import random
from collections.abc import Callable
from decimal import Decimal

import kudu_storage.client as kudu
from sim.cluster.registry import workload
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.scanners import add_bound, expect_rows, project
from sim.cluster.workloads.users import User, connected
from sim.cluster.world import note

Row = dict[str, object]
# By type, the attributes of a column and some values in order. The first and the last are extremes where those exist.
_TYPES: dict[str, tuple[dict[str, int], list]] = {
    "int8": ({}, [-128, -1, 0, 1, 126, 127]),
    "string": ({}, ["", "a", "a\0", "ab", "b", "é"]),
    "date": ({}, [datetime.date(year, 12, 31) for year in (1, 1969, 1970, 2039, 2040, 9999)]),
    "decimal": ({"precision": 3, "scale": 1}, [Decimal(text) for text in ("-99.9", "-0.1", "0", "0.1", "7", "99.9")]),
    "varchar": ({"length": 2}, ["", "a", "ab", "b", "é", "éé"]),
    "bool": ({}, [False, True]),
    "float": ({}, [-math.inf, -1.5, 0.0, 0.25, math.inf]),
    "double": ({}, [-math.inf, -1.5, 0.0, 0.1, math.inf])}
_KEY_TYPES = ("int8", "string", "date", "decimal", "varchar")
_COMPARISONS = (operator.eq, operator.lt, operator.le, operator.gt, operator.ge)
_ROUNDS_MAX = 8


@workload(weight=2)
def use_typed_table(run: Run, rng: random.Random) -> None:
    with connected(run, rng) as user, user.call("using a table of many types").judged():
        table = _TypedTable(user)
        for _ in range(rng.randint(2, _ROUNDS_MAX)):
            if not table.write():
                return
            if rng.random() < 0.4:
                table.alter()
            for _ in range(4):
                table.scan()
            table.look_up()
            if not run.wait(rng.uniform(0, run.plan.duration_s / _ROUNDS_MAX)):
                break
        if rng.random() < 0.7:
            _let_expire(user, table.handle.name)


def _let_expire(user: User, name: str) -> None:
    """What has not expired when the faults end is dropped, or the checks would see its tablets vanish."""
    user.client.soft_delete_table(name, 1)
    while user.client.table_exists(name) and user.run.wait(4 * user.run.plan.settings.heartbeat_s):
        pass
    with contextlib.suppress(kudu.KuduNotFound):
        user.client.soft_delete_table(name, 0)


class _TypedTable:
    """Its key is (host, at). The other columns are named after their types, except for the immutable `origin`."""

    def __init__(self, user: User) -> None:
        self._user, rng = user, user.rng
        self._types = {"host": rng.choice(_KEY_TYPES), "at": rng.choice(_KEY_TYPES), "origin": "int8",
                       **{kind: kind for kind in _TYPES}}
        self._defaults = {name: self._draw(name) for name in rng.sample(sorted(_TYPES), 2)}
        self._rows: dict[tuple, Row] = {}
        builder, name = kudu.schema_builder(), f"typed{next(user.run.model.numbers)}"
        for column, kind in self._types.items():
            builder.add_column(column, kind, nullable=column not in ("host", "at"), immutable=column == "origin",
                               default=self._defaults.get(column), **_TYPES[kind][0])
        note(f"create {name} with a key of {self._types['host']} and {self._types['at']}")
        user.client.create_table(name, builder.set_primary_keys(["host", "at"]).build(), self._partitioning(),
                                 n_replicas=3 if user.run.plan.settings.loses_data else rng.choice((1, 1, 3)),
                                 owner=rng.choice((None, "analyst")), comment=rng.choice((None, "measurements")))
        self.handle = user.client.table(name)

    def _values(self, column: str) -> list:
        return _TYPES[self._types[column]][1]

    def _draw(self, column: str) -> object:
        return self._user.rng.choice(self._values(column))

    def _partitioning(self) -> kudu.Partitioning:
        """Each kind covers all keys."""
        rng, values = self._user.rng, self._values("at")
        partitioning = kudu.Partitioning().set_range_partition_columns("at")
        middle, last = {"at": rng.choice(values[1:-1])}, {"at": values[-1]}
        if self._user.run.kudu_hosts and self._types["at"] == "varchar":
            last = None     # Kudu's master would exclude it from the range. See docs/differences.md.
        match rng.randrange(4):
            case 0:
                return kudu.Partitioning().add_hash_partitions(["host", "at"], 2, seed=rng.randrange(9))
            case 1:
                return partitioning.add_range_partition_split(middle)
            case 2:
                partitioning.add_range_partition(None, middle, upper_bound_type="inclusive")
                return partitioning.add_range_partition(middle, last, "exclusive", "inclusive")
        partitioning.add_hash_partitions("host", 2).add_range_partition(None, middle)
        return partitioning.add_custom_range_partition(kudu.RangePartition(middle).add_hash_partitions("at", 2, seed=1))

    def write(self) -> bool:
        """Returns whether all operations were acknowledged."""
        rng, session = self._user.rng, self._user.client.new_session(timeout_ms=30_000)
        call = self._user.call("writing a table of many types")
        for _ in range(rng.randint(1, 20)):
            key = {name: self._draw(name) for name in ("host", "at")}
            if rng.random() < 0.15:
                session.apply(self.handle.new_delete_ignore(key))
                self._rows.pop(tuple(key.values()), None)
                continue
            cells = {name: self._draw(name) if rng.random() < 0.8 else None for name in rng.sample(sorted(_TYPES), 4)}
            origin = self._draw("origin")
            session.apply(self.handle.new_upsert_ignore({**key, **cells, "origin": origin}))
            new = {**dict.fromkeys(self._types), **self._defaults, **key, "origin": origin}
            self._rows.setdefault(tuple(key.values()), new).update(cells)
        try:
            session.flush()
        except kudu.KuduBadStatus:
            for error in session.get_pending_errors()[0]:
                call.judge(error.code, error.message)
            return False
        return True

    def alter(self) -> None:
        rng, alterer = self._user.rng, self._user.client.new_table_alterer(self.handle)
        name, text = rng.choice(sorted(_TYPES)), f"text{next(self._user.run.model.numbers)}"
        column = alterer.alter_column(name).compression(rng.choice(("lz4", "zlib", "none"))).encoding("plain")
        column.block_size(rng.choice((1024, 1 << 20))).comment(text)
        if rng.random() < 0.5:
            self._defaults[name] = self._draw(name)
            column.default(self._defaults[name])
        else:
            self._defaults.pop(name, None)
            rng.choice((column.remove_default, column.clear_default))()
        self.handle = alterer.set_owner(text).set_comment(text).alter()
        if (self.handle.owner, self.handle.comment, self.handle.schema[name].comment) != (text,) * 3:
            raise Violation(f"a table lacks an alteration that was acknowledged\n{self.handle.name}: {text}")

    def scan(self) -> None:
        rng, tests = self._user.rng, []
        scanner = self.handle.scanner()
        for name in rng.choices(["host", "at", "at", *self._types], k=rng.randrange(3)):
            tests.append(self._add_predicate(scanner, name))
        bound = {name: self._draw(name) for name in ("host", "at")}
        for compare in (operator.ge, operator.lt):
            if rng.random() < 0.15:
                add_bound(self._user, scanner, bound, is_lower=compare is operator.ge)
                tests.append(lambda row, compare=compare: compare((row["host"], row["at"]), tuple(bound.values())))
        names = ["host", "at", *rng.sample(sorted(_TYPES), rng.randrange(4)), "origin"]
        expected = sorted(tuple(row[name] for name in names) for row in self._rows.values()
                          if all(test(row) for test in tests))
        project(self._user, scanner, names)
        expect_rows(self._user, "a scan of a table of many types", scanner, expected)

    def look_up(self) -> None:
        keys = [(self._draw("host"), self._draw("at")) for _ in range(self._user.rng.choice((1, 3, 20)))]
        expected = [self._rows.get(key) for key in keys]
        if (found := [row and row.as_dict() for row in self.handle.get_many(keys)]) != expected:
            raise Violation(f"a lookup in a table of many types returns other rows than were written\n"
                            f"{self.handle.name}, {keys}: {found} instead of {expected}")

    def _add_predicate(self, scanner: kudu.Scanner, name: str) -> Callable[[Row], bool]:
        """Returns the same test in Python."""
        rng, column, values = self._user.rng, self.handle[name], [self._draw(name) for _ in range(3)]
        match rng.randrange(8):
            case 0:
                scanner.add_predicate(column.is_null())
                return lambda row: row[name] is None
            case 1:
                scanner.add_predicate(column.is_not_null())
                return lambda row: row[name] is not None
            case 2:
                scanner.add_predicate(column.in_list(values))
                return lambda row: row[name] in values
        compare = rng.choice(_COMPARISONS)
        scanner.add_predicate(compare(column, values[0]))
        return lambda row: row[name] is not None and compare(row[name], values[0])
