"""Per-row errors of a write response, with the keys of the rejected rows. Pure."""
from collections.abc import Sequence

from kudu_storage._native.rows import RowBatch
from kudu_storage._native.tablet import FailedRow
from kudu_storage.client.cluster.tables import TableInfo
from kudu_storage.client.cluster.write_conditions import BatchConditions
from kudu_storage.client.cluster.writer import NOT_APPLIED, Refused, Written
from kudu_storage.errors import ConditionFailed, RowError
from kudu_storage.schema.keys import encode_key
from kudu_storage.schema.row_codec import decode_row_operations
from kudu_storage.table.conditions import expected_rows_in, operations_at, values_of
from kudu_storage.table.outcomes import row_errors
from kudu_storage.table.row_writes import Outcomes, RowRequest


def refused_rows(table: TableInfo, batch: RowBatch, refused: Sequence[Refused], kind: int) -> list[RowError]:
    """Return the row errors in the order of the batch. `kind` is the RowOp of all its operations."""
    ordered = sorted(refused, key=lambda one: one.position)
    keys = _keys_of(table, batch, [one.position for one in ordered])
    return [_row_error(table, one, key, kind) for one, key in zip(ordered, keys, strict=True)]


def conditions_of(operations: RowRequest) -> BatchConditions | None:
    if (expected := expected_rows_in(operations.conditions)) is not None and not expected.columns:
        return None     # Every server reports the rows that no longer exist.
    if operations.conditions or operations.is_atomic:
        return BatchConditions(operations.conditions, operations.is_atomic, operations.batch)
    return None


def outcomes_of(table: TableInfo, operations: RowRequest, written: Written) -> Outcomes:
    """Return the outcomes by position. That of an atomic batch is its first failure, at position 0."""
    outcomes: Outcomes = {position: values_of(table.client_schema, cells) for position, cells in written.values.items()}
    if not (written.refused or written.lost or operations.is_atomic):
        return outcomes
    refused = sorted(one for one in written.refused if one.message != NOT_APPLIED) or sorted(written.refused)
    keys = _keys_of(table, operations.batch, [one.position for one in refused])
    for one, key in zip(refused, keys, strict=True):
        outcomes[one.position] = _row_error(table, one, key, operations.kinds[one.position])
    for lost in written.lost:
        outcomes.update(dict.fromkeys(lost.positions, lost.error))
    return {0: outcomes[min(outcomes)]} if operations.is_atomic and outcomes else outcomes


def _row_error(table: TableInfo, refused: Refused, key: bytes, kind: int) -> RowError:
    """Return the error of one operation. `key` is its encoded key, or empty."""
    error, = row_errors(table.schema, [FailedRow(0, refused.code, refused.message, key)], kind)
    if refused.current is not None:
        return ConditionFailed(error.operation, error.key, error.reason, values_of(table.schema, refused.current),
                               key_text=error.key_text)
    return error


def _keys_of(table: TableInfo, batch: RowBatch, positions: Sequence[int]) -> list[bytes]:
    """Return the encoded keys of these operations. They are empty if the table has an auto-incrementing column."""
    if not positions or table.given_key_count < table.schema.key_column_count:
        return [b""] * len(positions)
    operations = decode_row_operations(*operations_at(batch, positions), table.client_schema, table.client_schema)
    return [encode_key(table.schema, operation.key_cells(table.schema), bytes_max=None) for operation in operations]
