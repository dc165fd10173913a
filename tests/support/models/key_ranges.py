"""A model of get_range(): a dict of rows, which is sorted and filtered by comparing Python values."""
import datetime
import itertools
import random
from decimal import Decimal

from kudu_storage import schema_of

_TEXTS = ["", "\0", "\0\0", "\0\1", "a", "a\0", "a\0b", "ab", "b", "é", "日", "\U0010ffff"]
_BYTES = [b"", b"\0", b"\0\xff", b"\1", b"a", b"a\0", b"\xfe\xff", b"\xff", b"\xff\xff"]
_MOMENTS = [datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (1, 1969, 1970, 2026, 9999)]
# The values of each key column. They include those at which an encoded key overflows or needs an escape.
KEYS = {
    "integer": {"int64": [-2**63, *range(-300, 300), 2**63 - 1]},
    "text": {"string": [*_TEXTS, *(f"k{number}" for number in range(400))]},
    "text and integer": {"string": _TEXTS, "int16": [-2**15, -1, *range(250, 280), 2**15 - 1]},
    "three columns": {"int8": [-128, -1, 0, 5, 127], "binary": _BYTES, "varchar(2)": ["", "\0", "a", "ab", "日日"]},
    "times and decimals": {
        "date": [moment.date() for moment in _MOMENTS], "timestamp": _MOMENTS,
        "decimal(9, 2)": list(map(Decimal, ["-9999999.99", "-0.01", "0.00", "2.55", "9999999.99"])),
        "decimal(20, 0)": [Decimal(1 - 10**20), Decimal(-1), Decimal(10**20 - 1)]},
}


class RangeModel:
    """`rows` maps each key to its row, as a dict in column order."""

    may_descend = True      # Apache Kudu cannot.

    def __init__(self, kind: str, seed: int = 0) -> None:
        self.luck = random.Random(seed)
        key_columns = {f"k{place}": f"{type_name} key" for place, type_name in enumerate(KEYS[kind])}
        self.key_names = list(key_columns)
        self.schema = schema_of({**key_columns, "n": "int32", "note": "string"})
        self.names = self.schema.names
        self.keys = sorted(itertools.product(*KEYS[kind].values()))
        self.rows: dict[tuple, dict] = {}

    def draw_writes(self, count: int) -> tuple[list[dict], list[tuple]]:
        """Apply writes, which often lie close together. Returns the rows to upsert, and then the keys to delete."""
        luck = self.luck
        first = luck.randrange(len(self.keys))
        near = self.keys if luck.random() < 0.5 else self.keys[max(0, first - count):first + count]
        upserted = []
        for key in luck.sample(near, min(count, len(near))):
            given = dict(zip(self.key_names, key, strict=True), n=luck.choice([None, luck.randrange(1000)]))
            if "note" in self.names and luck.random() < 0.5:
                given["note"] = "x" * luck.randrange(9)
            self.rows[key] = dict.fromkeys(self.names) | self.rows.get(key, {}) | given
            upserted.append(given)
        deleted = [key for key in luck.sample(near, min(count // 3, len(near))) if self.rows.pop(key, None)]
        return upserted, deleted

    def write(self, table, count: int) -> None:
        upserted, deleted = self.draw_writes(count)
        table.upsert_many(upserted)
        table.delete_many(deleted)

    def set_columns(self, names: list[str]) -> None:
        """Follow an alteration that has added nullable columns or dropped some."""
        self.names = names
        self.rows = {key: {name: row.get(name) for name in names} for key, row in self.rows.items()}

    def draw_read(self, rows: dict[tuple, dict] | None = None, may_descend: bool = False) -> tuple[dict, list[tuple]]:
        """Return arguments of get_range(), and the result that they must have."""
        luck, rows = self.luck, self.rows if rows is None else rows
        place, bounds = luck.randrange(len(self.keys)), {}
        for name, share in (("lower", 0.5), ("upper", 0.5), ("after", 0.3), ("prefix", 0.2)):
            if luck.random() < share:
                distance = luck.choice([-2, 0, 1, 5, 40, 400]) * (name == "upper") + luck.choice([0, 0, -1, 1])
                key = self.keys[min(max(place + distance, 0), len(self.keys) - 1)]
                bounds[name] = key[:luck.randint(1, len(key))]
        limit = luck.choice([None, None, 0, 1, 3, 20, 256, 257, 2**40])
        columns = None if luck.random() < 0.6 else luck.sample(self.names, luck.randrange(len(self.names) + 1))
        names = self.names if columns is None else columns
        arguments = {name: self._spelled(values) for name, values in bounds.items()}
        if isinstance(last := bounds.get("prefix", [0])[-1], str | bytes) and luck.random() < 0.5:
            bounds["prefix"] = arguments["prefix"] = *bounds["prefix"][:-1], last[:luck.randint(0, len(last))], ...
        if may_descend and luck.random() < 0.3:
            bounds["descending"] = arguments["descending"] = True
        expected = [tuple(rows[key].get(name) for name in names)
                    for key in sorted(rows, reverse="descending" in bounds) if is_within(key, **bounds)]
        return {**arguments, "limit": limit, "columns": columns}, expected[:limit]

    def _spelled(self, values: tuple) -> object:
        forms = [values, list(values), dict(reversed(list(zip(self.key_names, values, strict=False))))]
        return self.luck.choice([*forms, *values] if len(values) == 1 else forms)

    def check(self, get_range, count: int, rows: dict[tuple, dict] | None = None, **options) -> None:
        for _ in range(count):
            arguments, expected = self.draw_read(rows, may_descend=self.may_descend)
            found = get_range(**arguments, **options)
            assert found == expected, arguments
            names = self.names if arguments["columns"] is None else arguments["columns"]
            assert all(list(row.keys()) == names for row in found[:1])


def is_within(key: tuple, lower=None, upper=None, after=None, prefix=None, descending=False) -> bool:
    return ((lower is None or key[:len(lower)] >= lower) and (upper is None or key[:len(upper)] < upper)
            and (after is None or (key[:len(after)] < after if descending else key[:len(after)] > after))
            and (prefix is None or has_prefix(key, prefix)))


def has_prefix(key: tuple, prefix: tuple) -> bool:
    *whole, last = values = prefix[:-1] if prefix[-1] is ... else prefix
    is_partial = isinstance(last, str | bytes) and len(prefix) in (len(values) + 1, len(key))
    return key[:len(whole)] == tuple(whole) and (key[len(whole)].startswith(last) if is_partial
                                                 else key[len(whole)] == last)
