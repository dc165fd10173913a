"""Writes one request of many rows through a tablet's leader, and waits for its outcomes."""
from __future__ import annotations

from typing import Final

from kudu_storage.errors import Unsupported
from kudu_storage.table.conditions import ExpectedRows, expected_rows_in, operations_at, values_of
from kudu_storage.table.outcomes import row_errors
from kudu_storage.table.row_writes import Outcomes, RowRequest
from kudu_storage.tablet.writes.leader import AnyLeader

_LISTED_FAILURES_MAX: Final = 1000      # of one write, by an owner of release 0.7


def write_request(leader: AnyLeader, operations: RowRequest, timeout_s: float | None) -> Outcomes:
    """Raises the errors of a session's flush, but keeps nothing for a retry."""
    batch, schema = operations.batch, operations.schema
    batch.conditions = operations.conditions or None
    try:
        written = leader.write_and_wait(batch, timeout_s)
    except Unsupported:
        if (expected := expected_rows_in(operations.conditions)) is None:
            raise
        return _write_one_by_one(leader, operations, expected, timeout_s)
    outcomes: Outcomes = {position: values_of(schema, cells) for position, cells in written.values.items()}
    if failures := written.failures:
        errors = row_errors(schema, failures, operations.kinds, written.values)
        outcomes.update(zip((failure.number for failure in failures), errors, strict=True))
    return outcomes


def _write_one_by_one(leader: AnyLeader, operations: RowRequest, expected: ExpectedRows,
                      timeout_s: float | None) -> Outcomes:
    """Write a statement's rows through a shared tablet's owner of release 0.7, which refuses conditions in bulk."""
    batch, outcomes = operations.batch, Outcomes()
    for first in range(0, batch.count, _LISTED_FAILURES_MAX):
        positions = range(first, min(first + _LISTED_FAILURES_MAX, batch.count))
        part = RowRequest(batch.restored(len(positions), *operations_at(batch, positions)), operations.schema)
        part.kinds, part.conditions = operations.kinds, expected.at(batch, positions).one_by_one(batch.client_schema)
        outcomes.update((first + row, outcome) for row, outcome in write_request(leader, part, timeout_s).items())
    return outcomes
