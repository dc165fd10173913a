"""Rows with the awkward values of each column type, and random filters on them for DuckDB, polars and pyarrow."""
import datetime
import math
import operator
import random
from decimal import Decimal
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

UTC, NOON = datetime.UTC, datetime.datetime(2024, 3, 31, 12, tzinfo=datetime.UTC)
MICRO = datetime.timedelta(microseconds=1)
REALS = [math.nan, -math.inf, -1.5, -0.0, 0.0, 0.5, 1.0, 16777216.0, math.inf]
TEXTS = ["", "a", "a\x01", "ab", "abc", "b", "é", "éa", "\U0010ffff"]
# By column: its type, the values of its rows, and further constants, most of which no row can hold.
COLUMNS: dict[str, tuple[str, list[Any], list[Any]]] = {
    "id": ("int32 key", [0, 1, 7, 50, 99, 100, 150], [-1, 2**31 - 1, 2**31, 7.5, Decimal("7.0")]),
    "tag": ("string key", ["", "a", "ab", "b"], ["aa", "c"]),
    "tiny": ("int8", [-128, -1, 0, 1, 127], [-129, 128, 1000, 0.5, 1.0]),
    "big": ("int64", [-2**63, 0, 2**53, 2**53 + 1, 2**63 - 1], [2**63, float(2**53), 5]),
    "flag": ("bool", [False, True], []),
    "single": ("float", [*REALS, 0.10000000149011612, 3.4028234663852886e38], [0.1, 1, 16777217, 1e39]),
    "real": ("double", [*REALS, 0.1, 5e-324, -5e-324, 1.7976931348623157e308], [0, 1]),
    "price": ("decimal(4, 2)", [Decimal(text) for text in ("-99.99", "0.00", "0.05", "1.00", "99.99")],
              [Decimal("0.055"), Decimal("0.050"), 100, 1, 0.05]),
    "cents": ("decimal(18, 1)", [Decimal("-1.5"), Decimal("0.0"), Decimal("9" * 17 + ".9")], [0, Decimal("-1.55")]),
    "wide": ("decimal(30, 3)", [Decimal("-" + "9" * 27 + ".999"), Decimal("0.001"), Decimal(2**70)], [0]),
    "text": ("string", TEXTS, ["aa", "%"]),
    "short": ("varchar(2)", [text for text in TEXTS if len(text) <= 2], ["abc", "a "]),
    "blob": ("binary", [b"", b"\0", b"a", b"a\xff", b"\xff", b"\xff\xff"], [b"b"]),
    "day": ("date", [datetime.date.min, datetime.date(1969, 12, 31), NOON.date(), datetime.date.max],
            [NOON.replace(tzinfo=None)]),
    "moment": ("unixtime_micros", [datetime.datetime(1969, 1, 1, tzinfo=UTC), NOON - MICRO, NOON, NOON + MICRO],
               [NOON.astimezone(ZoneInfo("Asia/Kolkata")), NOON.replace(tzinfo=None), NOON.date()]),
}
TYPES = {name: kind for name, (kind, _, _) in COLUMNS.items()}
OPERATORS = {"=": operator.eq, "!=": operator.ne, "<": operator.lt, "<=": operator.le, ">": operator.gt,
             ">=": operator.ge}


def rows(count: int = 160) -> list[dict[str, Any]]:
    chance = random.Random(1)
    return [{name: chance.choice(values if kind.endswith("key") else [*values, None])
             for name, (kind, values, _) in COLUMNS.items()} | {"id": number} for number in range(count)]


class Filter(NamedTuple):
    """`and`, `or` or `not` of the filters in `values`, or a test of a column against them."""

    kind: str
    column: str
    values: list[Any]


def random_filter(chance: random.Random, depth: int = 2, column: str | None = None) -> Filter:
    if depth and chance.random() < 0.5:
        kind = chance.choice(["and", "and", "or", "or", "not"])
        column = column or chance.choice([None, chance.choice(list(COLUMNS))])
        return Filter(kind, "", [random_filter(chance, depth - 1, column) for _ in range(1 if kind == "not" else 2)])
    column = column or chance.choice(list(COLUMNS))
    _, held, others = COLUMNS[column]
    kind = chance.choice([*OPERATORS, "=", "in", "in", "between", "null",
                          *(["prefix"] * 2 if isinstance(held[0], str) else [])])
    values = chance.choices([*held, *held, *others], k={"in": 3, "between": 2, "null": 0}.get(kind, 1))
    return Filter(kind, column, [*values, None] if kind == "in" and chance.random() < 0.2 else values)


def as_sql(one: Filter) -> str:
    if not one.column:
        parts = [as_sql(part) for part in one.values]
        return f"(NOT {parts[0]})" if one.kind == "not" else f"({parts[0]} {one.kind} {parts[1]})"
    form = {"in": f"IN ({', '.join(['{}'] * len(one.values))})", "between": "BETWEEN {} AND {}", "null": "IS NULL",
            "prefix": "LIKE {} || '%'"}.get(one.kind, one.kind + " {}")
    return f'("{one.column}" {form.format(*map(_sql_literal, one.values))})'


def _sql_literal(value: Any) -> str:
    if isinstance(value, bytes):
        return "'" + "".join(f"\\x{byte:02x}" for byte in value) + "'::BLOB"
    if isinstance(value, datetime.datetime):
        return f"{'TIMESTAMPTZ' if value.tzinfo else 'TIMESTAMP'} '{value.isoformat()}'"
    if isinstance(value, datetime.date):
        return f"DATE '{value.isoformat()}'"
    if isinstance(value, float):
        return repr(value) if 0.01 < abs(value) < 100 else f"'{value!r}'::DOUBLE"
    return "NULL" if value is None else f"'{value}'" if isinstance(value, str) else str(value)


def as_expression(one: Filter, library: Any) -> Any:
    """Return the filter for `library`, which is polars or pyarrow.compute."""
    if not one.column:
        parts = [as_expression(part, library) for part in one.values]
        return {"not": operator.invert, "and": operator.and_, "or": operator.or_}[one.kind](*parts)
    is_polars = library.__name__ == "polars"
    column = library.col(one.column) if is_polars else library.field(one.column)
    values = [library.lit(value) if is_polars else value for value in one.values]
    match one.kind:
        case "in":
            return column.is_in(one.values) if is_polars else column.isin(values)
        case "between":
            return column.is_between(*values) if is_polars else (column >= values[0]) & (column <= values[1])
        case "null":
            return column.is_null()
        case "prefix":
            return column.str.starts_with(*values) if is_polars else library.starts_with(column, *values)
    return OPERATORS[one.kind](column, values[0])
