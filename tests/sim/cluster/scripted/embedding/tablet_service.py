"""A service with a tablet. A state has the added columns with their defaults, and the rows by key."""
import contextlib
import operator
import time
from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar, NamedTuple

import pyarrow
import pytest

from kudu_storage import Tablet, changes, schema_of
from kudu_storage.errors import ConditionFailed, NotFound, RowExists, RowNotFound, TransactionAborted
from sim.cluster.scripted.embedding.service import Service

SCHEMA = {"id": "int64 key", "count": "int64", "text": "string"}
KEY_COUNT = 40
COMPARISONS = operator.lt, operator.le, operator.eq, operator.ge, operator.gt


class Table(NamedTuple):
    defaults: dict
    rows: dict

    def after(self, kind, values):
        rows, key = dict(self.rows), values["id"]
        if kind == "delete":
            del rows[key]
        else:
            rows[key] = {**dict.fromkeys(SCHEMA), **self.defaults, **rows.get(key, {}), **values}
        return Table(self.defaults, rows)

    def select(self, passes=bool, columns=SCHEMA):
        return [tuple(row[name] for name in columns) for _, row in sorted(self.rows.items()) if passes(row)]


class TabletService(Service):
    EMPTY = Table({}, {})
    WEIGHTS: ClassVar = {**Service.WEIGHTS, "write_row": 10, "write_batch": 10, "write_frame": 3, "write_where": 2,
                         "fail_to_write": 3, "transact": 6, "alter": 2, "flush": 8, "compact": 4, "scan": 8,
                         "scan_on": 4, "look_up": 4, "follow_changes": 2, "maintain_beside_calls": 3}

    def open(self, **options):
        self._scan = None
        return Tablet.open(self.site.live, create=schema_of(SCHEMA), table_name="orders", evolve=True,
                           maintenance="background" if self.site.is_shared or self.rng.random() < 0.3 else "manual",
                           block_cache_size=self.rng.choice([0, "8MiB"]), rowset_size="8KiB", **options)

    @staticmethod
    def open_copy(path, **options):
        return Tablet.open(path, block_cache_size=0, **options)

    @staticmethod
    def observe(tablet):
        names, rows = list(tablet.schema.names), sorted(tablet.scan().read_all_tuples())
        assert tablet.count() == len(rows)

        def matches(state, has_columns=True):
            if not has_columns:
                return [row[:len(SCHEMA)] for row in rows] == state.select()
            return names == [*SCHEMA, *state.defaults] and rows == state.select(columns=names)

        return matches

    @staticmethod
    def check_copy(tablet, site):
        assert tablet.table_name == "orders"

    def now(self):
        return self.store.now()

    def check(self):
        super().check()
        assert self.store.count() == len(self.model.content.rows)

    # -- writes --------------------------------------------------------------------------------------------------------
    def _values(self, state):
        names = [name for name in ("count", "text", *state.defaults) if self.rng.random() < 0.6] or ["count"]
        return {name: None if self.rng.random() < 0.1 else self.rng.randrange(KEY_COUNT) if name != "text"
                else self.rng.randbytes(self.rng.choice([0, 4, 600])).hex() for name in names}

    def _operation(self, state):
        key = self.rng.randrange(KEY_COUNT)
        kind = self.rng.choice(["update", "upsert", "delete"] if key in state.rows else ["insert", "upsert"])
        return kind, {"id": key, **({} if kind == "delete" else self._values(state))}

    def _condition(self):
        if self.rng.random() < 0.3:
            return None, bool
        name, compare, bound = (self.rng.choice(one) for one in (["id", "count"], COMPARISONS, range(KEY_COUNT)))
        return compare(self.store[name], bound), lambda row: row[name] is not None and compare(row[name], bound)

    def write_row(self):
        state = self.model.content
        kind, values = self._operation(state)
        key, count = values["id"], state.rows.get(values["id"], {}).get("count")
        if count is not None and self.rng.random() < 0.2:
            with self.changing(state.after("update", {"id": key, "count": count + 3})):
                assert self.store.increment(key, {"count": 3}) == {"count": count + 3}
            return
        condition = {"expect": {"count": count}} if kind in ("update", "delete") and self.rng.random() < 0.4 else {}
        with self.changing(state.after(kind, values)):
            getattr(self.store, kind)(values, **condition)

    def write_batch(self):
        state, operations = self.model.content, []
        for _ in range(self.rng.randint(1, 12)):
            kind, values = self._operation(state)
            operations.append((kind, values))
            state = state.after(kind, values)
        is_atomic = self.rng.random() < 0.5
        with self.changing(state), self.store.atomic_batch() if is_atomic else self._session() as batch:
            for kind, values in operations:
                if is_atomic:
                    getattr(batch, kind)(values)
                else:
                    batch.apply(getattr(self.store, f"new_{kind}")(values))

    @contextlib.contextmanager
    def _session(self):
        """After a failed close(), a session would keep its operations until the tablet closes."""
        with self.store.new_session() as session:
            yield session
            session.flush()

    def write_frame(self):
        state = self.model.content
        rows = [{"id": self.rng.randrange(KEY_COUNT), "count": count} for count in range(self.rng.randint(1, 12))]
        for row in rows:
            state = state.after("upsert", row)
        with self.changing(state):
            self.store.upsert_arrow(pyarrow.Table.from_pylist(rows))

    def write_where(self):
        (where, passes), state, deletes = self._condition(), self.model.content, self.rng.random() < 0.5
        if where is not None:
            keys, values = state.select(passes, ["id"]), self._values(state)
            for (key,) in keys:
                state = state.after("delete" if deletes else "update", {"id": key, **values})
            with self.changing(state):
                count = self.store.delete_where(where) if deletes else self.store.update_where(where, values)
            assert count == len(keys)

    def fail_to_write(self):
        """The valid write of an atomic batch or a transaction is not applied either, even if the error is caught."""
        row, rows = {"id": self.rng.randrange(KEY_COUNT), "count": -1}, self.model.content.rows
        error = self.rng.choice([RowExists, ConditionFailed]) if row["id"] in rows else RowNotFound
        with pytest.raises((error, TransactionAborted)), contextlib.ExitStack() as stack:
            target = self.store
            if self.rng.random() < 0.5:
                target = stack.enter_context(self.rng.choice([target.atomic_batch, target.transaction])())
                target.upsert({"id": KEY_COUNT})
                stack.enter_context(contextlib.suppress(*self.rng.choice([[], [error]])))
            if error is RowExists:
                target.insert(row)
            else:
                target.update(row, expect={"count": -1} if error is ConditionFailed else None)

    def transact(self):
        state = self.model.content
        with contextlib.ExitStack() as commit, self.store.transaction() as transaction:
            for _ in range(self.rng.randint(1, 8)):
                kind, values = self._operation(state)
                getattr(transaction, kind)(values)
                state = state.after(kind, values)
                row, (where, passes), limit = transaction.get(values["id"]), self._condition(), self._limit()
                assert (row and row.as_dict()) == state.rows.get(values["id"])
                columns = self._columns(state)
                assert (list(map(tuple, transaction.scan(where, columns, limit).to_rows()))
                        == state.select(passes, columns)[:limit])
            commit.enter_context(self.changing(state))

    def alter(self):
        """A dropped column's name is soon used again."""
        state, alterer = self.model.content, self.store.new_table_alterer()
        name, other = self.rng.sample("abc", 2)
        names, added = {one: one for one in (*SCHEMA, *state.defaults)}, {}
        if name not in names:
            added[name] = self.rng.choice([None, self.rng.randrange(100)])
            alterer.add_column(name, "int64", default=added[name])
        elif other not in names and self.rng.random() < 0.5:
            alterer.alter_column(name, rename_to=other)
            names[name] = other
        else:
            alterer.drop_column(names.pop(name))

        def altered(row):
            return {names[one]: value for one, value in row.items() if one in names} | added

        with self.changing(Table(altered(state.defaults), {key: altered(row) for key, row in state.rows.items()}),
                           is_durable=True):
            alterer.alter()

    # -- maintenance ---------------------------------------------------------------------------------------------------
    def flush(self):
        if self.site.is_shared or self.rng.random() < 0.4:
            self.store.flush()
        else:
            self.rng.choice([self.store.maintenance.flush_memory, self.store.maintenance.flush_all_deltas])()

    def compact(self):
        if self.site.is_shared or self.rng.random() < 0.4:
            self.store.compact()
        elif rowsets := (steps := self.store.maintenance).layout():
            step = self.rng.choice([steps.compact_redos, steps.compact_columns, steps.flush_deltas, steps.drop_garbage,
                                    steps.delete_ancient_undos, steps.forget_rowset])
            with contextlib.suppress(NotFound):     # The background's compaction has replaced it.
                step(self.rng.choice(rowsets)["id"])

    def maintain_beside_calls(self):
        with ThreadPoolExecutor(3) as pool:
            steps = list(map(pool.submit, self.rng.choices([self.flush, self.store.compact, self.log.gc], k=3)))
            while not all(step.done() for step in steps):
                self.rng.choice([self.write_row, self.write_batch, self.scan])()
                time.sleep(0.003)
        for step in steps:
            step.result()

    # -- reads ---------------------------------------------------------------------------------------------------------
    def _limit(self):
        return self.rng.choice([None, 1, self.rng.randint(1, KEY_COUNT)])

    def _columns(self, state):
        names = [*SCHEMA, *(state.defaults if state is self.model.content else ())]
        return self.rng.sample(names, self.rng.randint(1, len(names)))

    def _moment(self):
        if self.model.moments and self.rng.random() < 0.5:
            at, number = self.rng.choice(self.model.moments)
            return at, Table(*self.model.states[number])
        return None, self.model.content

    def scan(self):
        (at, state), (where, passes), limit = self._moment(), self._condition(), self._limit()
        columns, descending = self._columns(state), self.rng.random() < 0.3
        expected = state.select(passes, columns)[::-1 if descending else 1]
        page, unordered = self.store.scan(where, columns, limit), self.store.scan(where, columns)
        for scanner in (page, unordered) if at else ():
            scanner.set_snapshot(at)
        assert unordered.count() == len(expected)
        assert sorted(unordered.read_all_tuples(), key=repr) == sorted(expected, key=repr)
        assert page.ordered(descending=descending).read_all_tuples() == expected[:limit]
        if limit and expected:
            assert self.store.scan(where, columns).resume(page.position).read_all_tuples() == expected[limit:]

    def scan_on(self):
        """One scan lasts through other actions."""
        rows, expected = self._scan or (iter(self.store.scan(columns=list(SCHEMA)).ordered().set_batch_rows(2)),
                                        self.model.content.select())
        self._scan = None
        assert [row for _ in range(6) if (row := next(rows, None))] == expected[:6]
        self._scan = (rows, expected[6:]) if expected else None

    def look_up(self):
        (at, state), keys = self._moment(), self.rng.choices(range(KEY_COUNT), k=5)
        expected = {row[0]: row for row in state.select()}
        assert [row and row[:len(SCHEMA)] for row in self.store.get_many(keys, at=at)] == list(map(expected.get, keys))
        assert self.store.contains(keys[0], at=at) == (keys[0] in expected)

    def follow_changes(self):
        since, rows = self.model.checkpoint or (None, {})
        rows = dict(rows)
        with self.store.changes(since=since, follow=False) as stream:
            for event in stream:
                match event:
                    case changes.Upserted(block):
                        rows.update((row[0], tuple(row[:len(SCHEMA)])) for row in block.tuples())
                    case changes.Deleted(block):
                        for (key,) in block.tuples():
                            rows.pop(key, None)
                    case changes.Checkpoint():
                        self.model.checkpoint = str(event), dict(rows)
        assert sorted(rows.values()) == self.model.content.select()
