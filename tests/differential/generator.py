"""Draws requests from a seed. It looks at what real Kudu has made of the earlier ones, and predicts no outcome."""
import random
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from differential.side import Request, Row, Side
from differential.values import COMPRESSIONS, ENCODINGS, Fields, draw_column, draw_value, type_of, values_of
from kudu_storage.schema.schema import AUTO_INCREMENTING_NAME, ColumnSchema
from kudu_storage.table.operations import KINDS

TABLE_NAMES = ("a", "b", "c")
COLUMN_NAMES = tuple("pqrstuvw")        # few, so that a dropped column's name comes back with another type
MISTAKE_RATE = 0.03
CELL_BYTES_MAX, KEY_BYTES_MAX = 64 << 10, 16 << 10      # the servers' defaults
_CONFIGS = [{"kudu.table.history_max_age_sec": value} for value in ("7200", "", "soon")] + [
    {"kudu.table.maintenance_priority": "2"}, {"kudu.table.disable_compaction": "true"}, {"unknown": "1"}]


def _request(method: str, /, **arguments: Any) -> Request:
    return Request(method, arguments)


class Generator:
    def __init__(self, seed: int, real: Side) -> None:
        self._rng, self._real = random.Random(seed), real
        self._label_count = 0
        self._timestamps: list[str] = []
        self._tokens: list[str] = []
        self._keys: dict[str, list[Fields]] = defaultdict(list)         # that were written, by table id
        self._ranges: dict[str, list[Fields]] = defaultdict(list)       # that were asked for, by table id

    def requests(self, step_count: int, restart_count: int) -> Iterator[Request]:
        """Each request must be performed before the next one is drawn."""
        rng = self._rng
        weights = {self._create: 1, self._change_catalog: 2, self._write: 14, self._write_frame: 3, self._alter: 7,
                   self._scan: 14, self._use_tokens: 3, self._note_time: 3, self._diff_scan: 3, self._look_up: 5}
        restarts = rng.sample(range(step_count // 3, step_count), restart_count)
        for number in range(step_count):
            self._live = self._real.list_tables()["live"]
            if number in restarts:
                server = rng.choice(("master", "tservers", "tservers"))
                yield _request("restart", server=server, kill=rng.random() < 0.7)
                yield from self._look_at_everything()
            elif not self._live or not self._real.tables:
                yield from self._create()
            else:
                yield from rng.choices(list(weights), list(weights.values()))[0]()

    def _is_mistaken(self) -> bool:
        return self._rng.random() < MISTAKE_RATE

    def _new_label(self, kind: str) -> str:
        self._label_count += 1
        return f"{kind}{self._label_count}"

    def _new_table_names(self) -> tuple[str, ...]:
        taken = {name for names in self._real.list_tables().values() for name in names}
        return tuple(name for name in TABLE_NAMES if name not in taken or self._rng.random() < 0.1)

    def _table(self) -> tuple[str, Any]:
        """Mostly a live table as it was opened last, and sometimes one that was altered or dropped since."""
        tables = self._real.tables
        newest = {table.name.rpartition(".")[2]: label for label, table in tables.items()}
        current = [newest[name] for name in self._live if name in newest]
        label = self._rng.choice(current if current and self._rng.random() < 0.85 else list(tables)[-8:])
        return label, tables[label]

    def _look_at_everything(self) -> Iterator[Request]:
        yield _request("list_tables")
        for name in self._real.list_tables()["live"]:
            yield _request("open", name=name, label=self._new_label(name))
        yield _request("contents")

    # -- tables --------------------------------------------------------------------------------------------------------
    def _create(self) -> Iterator[Request]:
        rng = self._rng
        keys = [draw_column(rng, f"k{number}", is_key=True) for number in range(rng.choice((1, 1, 2, 3)))]
        columns = keys + [draw_column(rng, name) for name in rng.sample(COLUMN_NAMES, rng.randrange(7))]
        name, names = rng.choice(TABLE_NAMES), [key["name"] for key in keys]
        by_range = rng.sample(keys, rng.randint(0, len(keys)) if rng.random() < 0.4 else 1)
        ranges = [self._range(by_range, names) for _ in range(rng.choice((0, 0, 1, 1, 2)) if by_range else 0)]
        if any(one.get("hashes") for one in ranges):
            # docs/differences.md: "A new table has custom hash schemas and a bound that is not of the default type"
            ranges = [{name: value for name, value in one.items() if not name.endswith("_type")} for one in ranges]
        splits = [self._bound(by_range) for _ in range(rng.choice((0, 0, 0, 1)) if by_range else 0)]
        options = rng.choice(({}, {}, {"owner": "ada", "comment": "ü"}))
        if self._is_mistaken():
            options = {"n_replicas": rng.choice((0, 2, 5))}
        yield _request("create", name=name, columns=columns, key_count=len(keys), unique=rng.random() < 0.8,
                       hashes=self._hashes(names), range_columns=[column["name"] for column in by_range], ranges=ranges,
                       splits=splits, **options)
        yield _request("open", name=name, label=(label := self._new_label(name)))
        if label in self._real.tables:
            self._ranges[self._real.tables[label].id] += ranges

    def _hashes(self, keys: list[str]) -> list[Row]:
        rng = self._rng
        if self._is_mistaken():
            return rng.choice(([(["p"], 2)], [(keys, 1)], [(keys, 2), (keys[:1], 2)], [([AUTO_INCREMENTING_NAME], 2)]))
        names = rng.sample(keys, len(keys))
        levels = rng.choice(([], [names], [names[:1]], [names[:1], names[1:]]))
        return [(level, rng.choice((2, 2, 3)), rng.choice((0, 7))) for level in levels if level]

    def _bound(self, columns: list[Fields]) -> Fields:
        return {column["name"]: draw_value(self._rng, column) for column in columns}

    def _range(self, columns: list[Fields], keys: list[str]) -> Fields:
        rng = self._rng
        bounds = sorted((self._bound(columns) for _ in range(2)), key=lambda bound: list(bound.values()),
                        reverse=self._is_mistaken())
        found: Fields = {name: bound for name, bound in zip(("lower_bound", "upper_bound"), bounds, strict=True)
                         if rng.random() < 0.7}
        if rng.random() < 0.2:
            found |= rng.choice(({"lower_bound_type": "exclusive"}, {"upper_bound_type": "inclusive"}))
        if rng.random() < 0.3:
            found["hashes"] = self._hashes(keys)
        return found

    def _change_catalog(self) -> Iterator[Request]:
        rng = self._rng
        name = rng.choice(TABLE_NAMES if rng.random() < 0.3 else self._live)
        kind = rng.choice(("drop", "soft_delete", "soft_delete", "recall"))
        labels = [label for label in self._real.tables if label.startswith(name)] or list(self._real.tables)
        if kind != "recall":
            yield _request(kind, name=name)
        if kind == "soft_delete":
            yield from rng.choice((self._write, self._scan, self._alter, self._create))()
        if kind != "drop" and rng.random() < 0.8:
            yield _request("recall", table=labels[-1], new_name=rng.choice((None,) * 5 + self._new_table_names()))
        yield from self._look_at_everything()

    def _alter(self) -> Iterator[Request]:
        label, table = self._table()
        steps = [self._alteration(table) for _ in range(self._rng.choice((1, 1, 2, 3)))]
        # See docs/differences.md: "An alteration drops all columns but the key".
        if not 0 < len(table.schema) - table.schema.key_column_count <= sum(kind == "drop_column" for kind, _ in steps):
            yield _request("alter", table=label, steps=steps)
        yield from self._look_at_everything()

    def _alteration(self, table: Any) -> Row:
        rng, schema = self._rng, table.schema
        others = schema.columns[schema.key_column_count:]
        column = rng.choice(others if others and rng.random() < 0.85 else schema.columns)
        name = rng.choice(COLUMN_NAMES) if self._is_mistaken() else column.name
        free = [one for one in COLUMN_NAMES if one not in schema.names]
        new_name = rng.choice(free if free and rng.random() < 0.9 else COLUMN_NAMES)
        kind = rng.choice(("add_column", "drop_column", "alter_column", "range") * 3 + ("table",) * 2)
        if kind == "add_column":
            return kind, draw_column(rng, new_name)
        if kind == "drop_column":
            return kind, name
        if kind == "alter_column":
            changes = [("rename", new_name), ("default", draw_value(rng, type_of(column))), ("remove_default", True),
                       ("immutable", not column.immutable), ("encoding", rng.choice(ENCODINGS)), ("comment", "é"),
                       ("compression", rng.choice(COMPRESSIONS)), ("block_size", rng.choice((0, 100, 1 << 20)))]
            return kind, {"name": name, **dict(rng.sample(changes[:4] + changes, rng.choice((1, 1, 2))))}
        if kind == "table":
            return rng.choice((*(("rename", name) for name in self._new_table_names()),
                               ("set_owner", rng.choice(("bob", ""))),
                               ("set_comment", rng.choice(("hm", "", "x" * 300))),
                               ("num_replicas", rng.choice((0, 2, 5, table.num_replicas))),
                               ("new_extra_configs", rng.choice(_CONFIGS))))
        known = self._ranges[table.id]
        if rng.random() < 0.4:
            return "drop_range_partition", rng.choice(known or [{}])
        by_range = [schema.columns[position] for position in table.info.partition_schema.range_columns]
        known.append(self._range([{"name": one.name, **type_of(one)} for one in by_range],
                                 schema.names[:table.info.given_key_count]))
        return "add_range_partition", known[-1]

    # -- writes --------------------------------------------------------------------------------------------------------
    def _write(self) -> Iterator[Request]:
        rng = self._rng
        label, table = self._table()
        kinds = rng.choices([*KINDS, "insert", "insert", "upsert", "update"], k=rng.choice((1, 3, 8, 20)))
        operations = [(kind, self._row(table, kind)) for kind in kinds]
        if AUTO_INCREMENTING_NAME in table.schema.names and rng.random() < 0.1:
            # Alone. See docs/differences.md: "A write request is rejected as a whole".
            operations = [(kinds[0], self._row(table, "upsert" if kinds[0].startswith("insert") else "insert"))]
        yield _request("write", table=label, operations=operations)
        yield _request("rows", table=label)

    def _write_frame(self) -> Iterator[Request]:
        label, table = self._table()
        kind = self._rng.choice([*KINDS, "insert", "upsert"])
        names = list(self._row(table, kind))
        rows = [{**{name: self._cell(table[name].spec) for name in names}, **self._key(table, kind)}
                for _ in range(self._rng.choice((2, 30)))]
        yield _request("write_frame", table=label, kind=kind, rows=rows)
        yield _request("rows", table=label)

    def _key(self, table: Any, kind: str) -> Fields:
        rng, columns = self._rng, table.schema.key_columns
        known = self._keys[table.id]
        if not known or rng.random() < (0.8 if kind.startswith("insert") else 0.25):
            known.append([rng.randint(1, 6) if column.auto_incrementing else self._cell(column) for column in columns])
            cells = known[-1]
        else:
            cells = rng.choice(known)
        return {column.name: cell for column, cell in zip(columns, cells, strict=True)
                if not (column.auto_incrementing and kind.startswith("insert"))}

    def _row(self, table: Any, kind: str) -> Fields:
        rng, row = self._rng, self._key(table, kind)
        if kind.startswith("delete") and not self._is_mistaken():
            return row
        for column in table.schema.columns[table.schema.key_column_count:]:
            is_required = not kind.startswith("update") and not column.nullable and column.write_default is None
            if not self._is_mistaken() if is_required else rng.random() < (0.2 if column.immutable else 0.6):
                row[column.name] = self._cell(column)
        return row

    def _cell(self, column: ColumnSchema) -> Any:
        rng = self._rng
        if column.nullable and rng.random() < 0.2:
            return None
        if column.type.is_binary and self._is_mistaken():
            text = "x" * ((KEY_BYTES_MAX if column.is_key else CELL_BYTES_MAX) + rng.choice((0, 1)))
            return text.encode() if column.type.name == "BINARY" else text
        return draw_value(rng, type_of(column))

    # -- reads ---------------------------------------------------------------------------------------------------------
    def _note_time(self) -> Iterator[Request]:
        self._timestamps.append(self._new_label("time"))
        yield _request("note_time", label=self._timestamps[-1])

    def _scan(self) -> Iterator[Request]:
        label, table = self._table()
        limit = {"limit": self._rng.choice((1, 2, 10))} if self._rng.random() < 0.2 else {}
        yield _request("scan", table=label, **limit, **self._scan_settings(table))

    def _look_up(self) -> Iterator[Request]:
        rng, (label, table) = self._rng, self._table()
        keys = [self._key(table, "delete") for _ in range(rng.choice((2, 5, 30)))]
        yield _request("look_up", table=label, keys=keys, snapshot=rng.choice((None, None, *self._timestamps[-2:])))

    def _use_tokens(self) -> Iterator[Request]:
        if not self._tokens or self._rng.random() < 0.6:
            label, table = self._table()
            self._tokens.append(self._new_label("tokens"))
            yield _request("build_tokens", table=label, label=self._tokens[-1], **self._scan_settings(table))
        yield _request("read_tokens", tokens=self._rng.choice(self._tokens[-2:]))

    def _diff_scan(self) -> Iterator[Request]:
        yield from self._note_time()
        label, table = self._table()
        last_ids = [one.schema.columns[-1].id for one in self._real.tables.values() if one.id == table.id]
        if last_ids[-1] < max(last_ids):
            return      # docs/differences.md: "A diff scan after the newest column was dropped"
        rng, times = self._rng, self._timestamps
        since, until = sorted(rng.choices(times, k=2), key=times.index, reverse=self._is_mistaken())
        yield _request("diff_scan", table=label, since=since, until=rng.choice((until, times[-1])),
                       predicates=[self._predicate(table) for _ in range(rng.choice((0, 0, 1)))])

    def _scan_settings(self, table: Any) -> Fields:
        rng, schema = self._rng, table.schema
        keys = [{"name": column.name, **type_of(column)} for column in schema.key_columns]
        settings = [
            (0.7, "predicates", [self._predicate(table) for _ in range(rng.choice((1, 1, 1, 2, 3)))]),
            (0.4, "columns", rng.sample(schema.names, rng.randint(0, len(schema)))),
            (0.15, "lower", self._bound(keys)), (0.15, "upper", self._bound(keys)),
            (0.4, "read_mode", rng.choice(("snapshot", "read_your_writes"))),
            (0.3, "snapshot", rng.choice(self._timestamps or [None])),
            (0.3, "ordered", True), (0.3, "batch_bytes", rng.choice((1, 100)))]
        return {name: value for share, name, value in settings if rng.random() < share}

    def _predicate(self, table: Any) -> Row:
        rng = self._rng
        column = rng.choice(table.schema.columns)
        values = values_of(type_of(column))
        comparison = rng.choice(("eq", "lt", "le", "le", "gt", "ge", "ge", "in_list", "is_null", "is_not_null"))
        if comparison.startswith("is_"):
            return column.name, comparison
        operand = rng.choices(values, k=rng.choice((0, 1, 3, 9))) if comparison == "in_list" else rng.choice(values)
        return column.name, comparison, operand
