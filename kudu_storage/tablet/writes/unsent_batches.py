"""Applies table/newer_rows.py to the encoded batches of a tablet's session."""
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

from kudu_storage._native.rows import RowBatch
from kudu_storage._native.tablet import cell_value
from kudu_storage.common import hybrid_time
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.row_codec import encode_row_operations, given_operations
from kudu_storage.schema.schema import Schema
from kudu_storage.table.newer_rows import Earlier, Key, Unsent, outdated
from kudu_storage.table.result import Row
from kudu_storage.tablet.writes.leader import WrittenRows

Batches = list[tuple[RowBatch, list[int]]]      # each with the kinds of its operations
_CLOCK_LEAD_MAX: Final = hybrid_time.from_micros(1000)


class TabletReads(Protocol):
    def get_many(self, keys: Iterable[Any], at: int | None, timeout: float | None) -> list[Row | None]: ...
    def now(self) -> int: ...


def without_newer_rows(batches: Batches, since: int, earlier: Iterable[RowBatch], rows: WrittenRows, reads: TabletReads,
                       timeout: float | None) -> Batches:
    """Return the batches without the operations that would undo a change after a hybrid time.

    The `earlier` batches of other sessions were buffered by then, so what they have written since is no such change.
    """
    def look_up(keys: list[Key], at: int | None) -> Sequence[Row | None]:
        found = reads.get_many(keys, at, timeout)
        # A guest has only the wall clock, by which the owner's earlier writes could pass for newer ones.
        if rows.applied_timestamp is None and reads.now() > hybrid_time.now() + _CLOCK_LEAD_MAX:
            raise InvalidArgument("the wall clock was set back")
        return found

    if rows.applied_timestamp is not None and rows.applied_timestamp < since:
        return batches
    decoded = [given_operations(*batch.encoded()[1:], batch.client_schema) for batch, _ in batches]
    unsent = {}
    for (batch, _), operations in zip(batches, decoded, strict=True):
        schema = batch.client_schema
        for position, (kind, cells) in enumerate(operations):
            if None not in (key := _key_of(schema, cells)) and position not in (batch.conditions or ()):
                names = [schema.columns[i].name for i in cells if not schema.columns[i].is_key]
                unsent[id(batch), position] = Unsent(kind, key, names)
    if not (dropped := outdated(unsent, since, _values_by_key(earlier), look_up)):
        return batches
    kept: Batches = []
    for (batch, kinds), operations in zip(batches, decoded, strict=True):
        schema, conditions = batch.client_schema, batch.conditions or {}
        if positions := [i for i in range(len(operations)) if (id(batch), i) not in dropped]:
            rest = batch.restored(len(positions), *encode_row_operations([operations[i] for i in positions], schema))
            rest.conditions = {new: conditions[old] for new, old in enumerate(positions) if old in conditions} or None
            kept.append((rest, [kinds[i] for i in positions]))
    return kept


def _values_by_key(batches: Iterable[RowBatch]) -> Earlier:
    found: dict[Key, list[dict[str, Any] | None]] = {}
    for batch in batches:
        schema = batch.client_schema
        for kind, cells in given_operations(*batch.encoded()[1:], schema):
            values = {schema.columns[i].name: cell_value(schema.columns[i], cell) for i, cell in cells.items()}
            found.setdefault(_key_of(schema, cells), []).append(None if kind.is_delete else values)
    return found


def _key_of(schema: Schema, cells: Mapping[int, Any]) -> Key:
    return tuple(cell_value(column, cells.get(i)) for i, column in enumerate(schema.key_columns))
