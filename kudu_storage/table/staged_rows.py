"""The rows as a transaction's writes leave them. Its operations are decided one by one, and form one write. Pure."""
from collections.abc import Iterable, Sequence
from typing import Any, Final

from kudu_storage._native.rows import BlockFilter, ColumnBlock, RowBatch, encoded_keys, rows_except
from kudu_storage._native.tablet import Decision, cell_value
from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import Condition, values_of
from kudu_storage.table.key_ranges import WantedRange, merge_ranges
from kudu_storage.table.outcomes import row_errors
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.result import ScanResult

# The write must fit into an RPC, also if its tablet is replicated only later.
TRANSACTION_BYTES_MAX: Final = 16 * MIB


class StagedRows:
    """It serves one thread at a time. After an error of stage(), it must not be used."""

    _schema: Schema
    _decision: Decision
    _batch: RowBatch

    def _stored_rows(self, keys: WantedRange, predicates: Sequence[Predicate]) -> Iterable[ColumnBlock]:
        raise NotImplementedError

    def stage(self, kind: int, values: Sequence[Any] | RowBatch, condition: Condition | None) -> dict[str, Any] | None:
        """Add an operation, or raise its RowError. Returns the sums of an increment."""
        decision = self._decision
        if decision.stage(self._batch, kind, values, condition) > TRANSACTION_BYTES_MAX:
            raise InvalidArgument(f"a transaction can write at most {TRANSACTION_BYTES_MAX // MIB} MiB",
                                  intact="nothing was written", advice="several smaller transactions")
        if condition is None and not decision.failures:
            return None
        if decision.failures:
            raise row_errors(self._schema, decision.failures, kind, decision.values)[0]
        return values_of(self._schema, decision.values.pop(0, ()))

    def scan(self, keys: WantedRange, predicates: Sequence[Predicate]) -> ScanResult:
        """Merge the stored rows that are unchanged with the changed ones, in key order."""
        schema, place = self._schema, self._schema.names.index
        changed = {key for key in self._decision.changed
                   if keys.lower <= key and (keys.upper is None or key < keys.upper)}
        for predicate in predicates:
            predicate.require_same_type(schema)
        read = keys.keyed(schema)._replace(limit=None if keys.limit is None else keys.limit + len(changed))
        names = read.names_in(schema)
        key_places = [names.index(name) for name in schema.primary_keys()]
        unchanged = (rows_except(block, encoded_keys(block, key_places), changed) if changed else block
                     for block in self._stored_rows(read, predicates))
        rows = filter(None, map(self._changed_row, sorted(changed, reverse=keys.is_descending)))
        own = BlockFilter(schema, schema.project(names), [(place(p.column), p.kind, p.cells) for p in predicates],
                          list(map(place, names))).apply(ColumnBlock.from_tuples(schema, rows))
        return ScanResult(schema.project(keys.names_in(schema)), merge_ranges([unchanged, [own]], schema, keys))

    def _changed_row(self, key: bytes) -> list[Any] | None:
        return self._values(self._decision.cells_of(key))

    def _values(self, cells: Sequence[bytes | None] | None) -> list[Any] | None:
        return None if cells is None else list(map(cell_value, self._schema.columns, cells, strict=True))
