"""The only writer of a table, who therefore knows the exact result of each write, scan, change stream and restore.

It also drops, adds and replaces ranges with the same bounds and with others. It stops after an unknown outcome.
"""
import functools
import random
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple

from support.models.mirror import Mirror
from support.servers.counters import errors_of

import kudu_storage.client as kudu
from kudu_storage import schema_of
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.statuses import ABORTED, ALREADY_PRESENT, NOT_FOUND, cluster_error
from kudu_storage.errors import CheckpointExpired, ConditionFailed, InvalidArgument, RowNotFound
from sim.cluster.registry import workload
from sim.cluster.run import Run, Violation
from sim.cluster.workloads.backups import OWNER, Chain
from sim.cluster.workloads.ddl import draw_bounds
from sim.cluster.workloads.excuses import may_have_expired
from sim.cluster.workloads.scanners import expect_rows
from sim.cluster.workloads.users import User, connected
from sim.cluster.world import note, now

_KEYS = range(6)
_VALUES = {"n": (0, 1, 2), "note": (None, "", "x", "y" * 3000)}
_ROUNDS = 36
_Rows = dict[int, dict[str, Any]]


class _Write(NamedTuple):
    kind: str
    key: int
    values: dict[str, Any]
    expect: dict[str, Any]

    def operation(self, table: kudu.Table) -> kudu.WriteOperation:
        options = {"expect": self.expect} if self.expect else {}
        return getattr(table, f"new_{self.kind}")({"id": self.key, **self.values}, **options)

    def apply(self, rows: _Rows) -> object:
        """Return the code of the error, or the values that differ from the expected ones, or None."""
        row = rows.get(self.key)
        if row is None and self.kind in ("update", "delete"):
            return NOT_FOUND
        if row is not None and self.kind == "insert":
            return ALREADY_PRESENT
        if (current := {name: row[name] for name in self.expect}) != self.expect:
            return current
        if self.kind == "delete":
            del rows[self.key]
        else:
            rows[self.key] = {"note": None, **(row or {}), **self.values}
        return None


class _OwnTable:
    def __init__(self, user: User) -> None:
        self._user, self._rng, self._name = user, user.rng, f"own{next(user.run.model.numbers)}"
        self._rows: _Rows = {}
        self._ranges = [range(3)]
        self._uncertain: set[int] = set()       # the keys of the call in flight
        self._mirror, self._mirrored_s = Mirror(), now()
        partitioning = kudu.Partitioning().set_range_partition_columns("id").add_range_partition(*_bounds(range(3)))
        self._is_hashed = user.rng.random() < 0.3
        if self._is_hashed:
            partitioning.add_hash_partitions("id", 2)
        owner = user.rng.choice((None, OWNER))
        schema = schema_of({"id": "int64 key", "n": "int64", "note": "string"})
        user.client.create_table(self._name, schema, partitioning, n_replicas=3, owner=owner, comment=owner)
        self._table, self._chain = user.client.table(self._name), Chain(user)
        weights = {self._write: 6, self._increment: 2, self._alter_ranges: 2, self._write_during_alteration: 1,
                   self._write_across_ranges: 0.5, self._replace_tablet: 0.5, self._follow: 3,
                   lambda: self.check(user): 1, self._scan: 2, self._write_row: 1, self._write_where: 1,
                   self._back_up: 2, lambda: self._chain.restore_any(user): 0.2}
        self._steps = {step: weight * user.rng.choice((0.3, 1, 3)) for step, weight in weights.items()}

    def step(self) -> None:
        self._rng.choices([*self._steps], self._steps.values())[0]()
        self._uncertain = set()
        self._user.run.acknowledged.set()

    def _expect(self, what: str, found: object, expected: object) -> None:
        if found != expected:
            raise Violation(f"a table's only writer gets a wrong result from {what}\n"
                            f"{self._name}: {found} instead of {expected}".replace(_VALUES["note"][-1], "y..."))

    def _draw_write(self, keys: range) -> _Write:
        rng = self._rng
        kind, key = rng.choice(("insert", "upsert", "update", "update", "delete")), rng.choice(keys)
        values = {name: rng.choice(_VALUES[name]) for name in ("n", "note")[:rng.randint(1, 2)] if kind != "delete"}
        guess = self._rows.get(key) if rng.random() < 0.7 else None
        expect = {name: guess[name] if guess else rng.choice(choices) for name, choices in _VALUES.items()
                  if kind in ("update", "delete") and rng.random() < 0.5}
        return _Write(kind, key, values, expect)

    def _write(self) -> None:
        is_atomic, rows = self._rng.random() < 0.3, dict(self._rows)
        keys = self._rng.choice(self._ranges) if is_atomic or self._rng.random() < 0.7 else _KEYS
        keys = keys[:1] if is_atomic and self._is_hashed else keys
        rows_max = min(6, self._user.run.plan.settings.knobs.get("write_rows_max", 6)) if is_atomic else 6
        writes = [self._draw_write(keys) for _ in range(self._rng.randint(1, rows_max))]
        operations = [write.operation(self._table) for write in writes]
        outcomes = [write.apply(rows) if self._covers(write.key) else NOT_FOUND for write in writes]
        expected = [(repr(one), outcome) for one, outcome in zip(operations, outcomes, strict=True) if outcome]
        self._uncertain = {write.key for write in writes}
        errors = errors_of(self._table, *operations, atomic=is_atomic)
        for error in errors:
            if error.current is None and error.code not in (NOT_FOUND, ALREADY_PRESENT, ABORTED):
                raise cluster_error(error.code, error.message)
        found = [(error.failed_op(), error.current or error.code) for error in errors]
        if is_atomic and expected:
            self._expect("an atomic batch", (found[:1], len(found)), (expected[:1], len(writes)))
        else:
            self._expect("a batch", sorted(found, key=repr), sorted(expected, key=repr))
            self._rows = rows

    def _write_row(self) -> None:
        while (write := self._draw_write(self._rng.choice(self._ranges))).kind not in ("update", "delete"):
            pass
        self._uncertain, found = {write.key}, None
        try:
            getattr(self._table, write.kind)({"id": write.key, **write.values}, expect=write.expect or None, timeout=60)
        except ConditionFailed as error:
            found = error.current
        except RowNotFound:
            found = NOT_FOUND
        self._expect("a single write", found, write.apply(self._rows))

    def _write_where(self) -> None:
        least, values = self._rng.choice(_VALUES["n"]), self._rng.choice((None, {"note": "z"}))
        where, keys = self._table["n"] >= least, {key for key, row in self._rows.items() if row["n"] >= least}
        self._uncertain = keys
        count = self._table.update_where(where, values, timeout=60) if values else \
            self._table.delete_where(where, timeout=60)
        self._expect("a change by predicate", count, len(keys))
        for key in keys:
            _Write("update" if values else "delete", key, values or {}, {}).apply(self._rows)

    def _write_across_ranges(self) -> None:
        """An atomic batch with a row of another range, or of none, is refused and writes nothing."""
        inside = self._rng.choice(self._ranges)
        keys = self._rng.sample([inside[0], self._rng.choice([key for key in (-1, *_KEYS) if key not in inside])], 2)
        with suppress(InvalidArgument, RowNotFound):
            with self._table.atomic_batch(timeout=60) as batch:
                for key in keys:
                    batch.upsert({"id": key, "n": -100})
            raise Violation(f"an atomic batch across ranges is accepted\n{self._name}: keys {keys}")
        self.check(self._user)

    def _replace_tablet(self) -> None:
        """An operator gives a tablet up. Only its rows are lost, for scans and for the stream."""
        tablet, holds = self._rng.choice(self._user.tablets(self._table))
        self._uncertain, masters = set(filter(holds, _KEYS)), self._user.client.cluster.masters

        async def replace() -> None:
            await masters.call("ReplaceTablet", masters.request("ReplaceTablet", tablet_id=tablet.id.encode()),
                               Deadline(30))

        note(f"{self._name} loses tablet {tablet.id}")
        self._user.client.run(replace())
        self._user.tablets(self._table)
        self._rows = {key: row for key, row in self._rows.items() if not holds(key)}

    def _covers(self, key: int) -> bool:
        return any(key in keys for keys in self._ranges)

    def _increment(self) -> None:
        key, amount = self._rng.choice(_KEYS), self._rng.choice((-1, 1))
        self._uncertain = {key}
        if key in self._rows:
            self._rows[key] = {**self._rows[key], "n": self._rows[key]["n"] + amount}
        try:
            found = self._table.increment(key, {"n": amount}, timeout=60)["n"]
        except RowNotFound:
            found = None
        self._expect("an increment", found, self._rows.get(key, {}).get("n"))

    def _write_during_alteration(self) -> None:
        def add_column() -> None:
            alterer = self._user.client.new_table_alterer(self._table)
            alterer.add_column(f"extra{next(self._user.run.model.numbers)}", kudu.int64)
            with self._user.call("adding a column").judged():
                altered.append(alterer.alter())

        altered: list[kudu.Table] = []
        thread = self._user.run.start_thread(self._user.host, add_column)
        try:
            for _ in range(6):
                self._write()
        finally:
            thread.join()
        if not altered:
            raise _AlterationUnknown
        self._table = altered[0]

    def _alter_ranges(self) -> None:
        """One request drops a range, or adds one, or does both."""
        rng, alterer = self._rng, self._user.client.new_table_alterer(self._table)
        dropped = rng.choice(self._ranges) if rng.random() < 0.6 or all(map(self._covers, _KEYS)) else range(0)
        if dropped:
            self._ranges.remove(dropped)
            alterer.drop_range_partition(*draw_bounds(rng, *_bounds(dropped)))
        if not dropped or not self._ranges or rng.random() < 0.6:
            free = [range(lower, last + 1) for lower in _KEYS for last in _KEYS[lower:]
                    if not any(map(self._covers, range(lower, last + 1)))]
            self._ranges.append(dropped if dropped and rng.random() < 0.5 else rng.choice(free))
            bounds = draw_bounds(rng, *_bounds(self._ranges[-1]))
            if self._is_hashed and rng.random() < 0.5:
                alterer.add_custom_range_partition(kudu.RangePartition(*bounds).add_hash_partitions("id", 2, seed=1))
            else:
                alterer.add_range_partition(*bounds)
        note(f"{self._name} loses {dropped}, and then has {self._ranges}")
        self._uncertain = set(dropped)
        self._user.run.ddl_begins.set()
        self._table = alterer.alter()
        self._rows = {key: row for key, row in self._rows.items() if key not in dropped}

    def _follow(self) -> None:
        """A consumer stops after a few events, or catches up."""
        for _ in range(self._rng.randrange(3)):
            self._write()
        self._uncertain = set()
        run, count = self._user.run, self._rng.choice((None, self._rng.randint(1, 5)))
        try:
            with self._table.changes(self._mirror.checkpoint, follow=False) as stream:
                for event in islice(stream, count):
                    note(f"the stream of {self._name} has {type(self._mirror.apply(event)).__name__}")
                    if count is not None and self._rng.random() < 0.2:
                        self._rng.choice((self._write, self._alter_ranges))()
        except CheckpointExpired:
            if not may_have_expired(run, self._mirrored_s):
                raise
            self._mirror.checkpoint, self._mirrored_s = None, now()
            return
        if count is None and not run.world.clock_error_s_max:
            self._compare("a change stream", self._mirror.rows())

    def _back_up(self) -> None:
        check = functools.partial(self._check_restored, self._tuples(), list(filter(self._covers, _KEYS)))
        with self._user.call("a backup").judged() as call:
            self._chain.back_up(self._table, call, check)

    def _check_restored(self, expected: list[tuple], covered: list[int], user: User, at: int, restored: kudu.Table,
                        rows: list[tuple]) -> None:
        placements = user.tablets(restored)
        self._expect("the ranges of a restore", [key for key in _KEYS if any(holds(key) for _, holds in placements)],
                     covered)
        if not user.run.world.clock_error_s_max:
            self._expect("a restore", sorted(row[:3] for row in rows), expected)

    def _scan(self) -> None:
        least = self._rng.choice((-_ROUNDS, *_VALUES["n"]))
        expect_rows(self._user, "a scan by a table's only writer",
                    self._table.scan(self._table["n"] >= least, ["id", *_VALUES], self._rng.choice((None, 100))),
                    [row for row in self._tuples() if row[1] >= least])

    def _tuples(self) -> list[tuple]:
        return sorted((key, row["n"], row["note"]) for key, row in self._rows.items())

    def check(self, user: User) -> None:
        with user.call("a scan").judged():
            self._compare("a scan", user.client.table(self._name).scan(columns=["id", *_VALUES]).read_all_tuples())

    def _compare(self, what: str, rows: list[tuple]) -> None:
        self._expect(what, *(sorted(row[:3] for row in some if row[0] not in self._uncertain)
                             for some in (rows, self._tuples())))


class _AlterationUnknown(Exception):
    """The request may still arrive, and would outdate the schema of later range bounds."""


def _bounds(keys: range) -> tuple[dict[str, int], dict[str, int]]:
    return {"id": keys.start}, {"id": keys.stop}


@workload(weight=5)
def write_alone(run: Run, rng: random.Random) -> None:
    with connected(run, rng) as user, user.call("using a table alone").judged(), suppress(_AlterationUnknown):
        table = _OwnTable(user)
        run.epilogues.append(table.check)
        for _ in range(_ROUNDS):
            table.step()
            if not run.wait(rng.choice((0, 0, 3)) * run.plan.duration_s / _ROUNDS):
                break
