"""Turns predicates on any columns of the primary key into the intervals that a skip scan seeks. Pure.

A skip scan only leaves out rows that cannot match. The rows that it reads are still tested.
"""
from collections.abc import Sequence

from kudu_storage._native.rows import KeyIntervals
from kudu_storage.schema.keys import encode_key_cell, prefix_end
from kudu_storage.schema.schema import ColumnSchema, Schema
lazy from kudu_storage.table.predicates import Predicate

_KINDS = frozenset(("eq", "in", "lt", "le", "gt", "ge"))
# Preparing one value of a predicate takes as long as testing so many rows.
ROWS_PER_VALUE = 128


class KeyConditions:
    """The predicates of a scan that a skip scan can use. Create it with `of`. Thread-safe."""

    def __init__(self, schema: Schema, predicates: Sequence[Predicate]) -> None:
        self._keys, self._predicates = schema.key_columns, predicates
        self._intervals: KeyIntervals | None = None

    @classmethod
    def of(cls, schema: Schema, predicates: Sequence[Predicate]) -> KeyConditions | None:
        """Return None if no predicate restricts a key column."""
        names = [column.name for column in schema.key_columns] if predicates else []
        usable = [p for p in predicates if p.column in names and p.kind in _KINDS]
        return cls(schema, usable) if usable else None

    def intervals(self, row_count: int) -> KeyIntervals | None:
        """Return the intervals, or None if preparing them would take longer than reading a store of so many rows."""
        if self._intervals is None and row_count >= ROWS_PER_VALUE * sum(len(p.cells) for p in self._predicates):
            by_column = [[p for p in self._predicates if p.column == column.name] for column in self._keys]
            while not by_column[-1]:
                by_column.pop()
            self._intervals = KeyIntervals([
                (column.type.width_bytes, _intervals(column, predicates, is_last=column is self._keys[-1]))
                for column, predicates in zip(self._keys, by_column, strict=False)])
        return self._intervals


def _intervals(column: ColumnSchema, predicates: Sequence[Predicate], *,
               is_last: bool) -> list[tuple[bytes, bytes | None]]:
    """Return the intervals of a key's bytes, from this column on, in which the column satisfies the predicates."""
    lowers = [b""]
    uppers: list[bytes] = []
    lists: list[set[bytes]] = []
    for predicate in predicates:
        values = [encode_key_cell(column, cell, is_last=is_last) for cell in predicate.cells]
        if predicate.kind in ("eq", "in"):
            lists.append(set(values))
            continue
        bound = values[0] if predicate.kind in ("ge", "lt") else _end_of(values[0], is_last)
        if bound is not None:
            (lowers if predicate.kind in ("ge", "gt") else uppers).append(bound)
        elif predicate.kind == "gt":
            return []
    lower, upper = max(lowers), min(uppers, default=None)
    if not lists:
        return [(lower, upper)] if upper is None or lower < upper else []
    return [(value, _end_of(value, is_last)) for value in sorted(set.intersection(*lists))
            if lower <= value and (upper is None or value < upper)]


def _end_of(value: bytes, is_last: bool) -> bytes | None:
    """Return the least bytes above an encoded value and whatever columns follow it, or None if there are none."""
    return value + b"\0" if is_last else prefix_end(value)
