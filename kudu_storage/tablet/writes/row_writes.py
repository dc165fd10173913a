"""Writes one request of row operations to an embedded tablet, and waits for their outcomes."""
from __future__ import annotations

from kudu_storage.table.conditions import values_of
from kudu_storage.table.outcomes import row_errors
from kudu_storage.table.row_writes import Operations, Outcomes
from kudu_storage.tablet.writes.leader import AnyLeader


def write_operations(leader: AnyLeader, operations: Operations, timeout: float | None) -> Outcomes:
    """Raises the errors of a session's flush, but keeps nothing for a retry."""
    batch, schema = operations.batch, operations.members[0].schema
    batch.conditions = operations.conditions or None
    written = leader.wait(leader.write(batch, timeout), timeout)
    outcomes: Outcomes = {position: values_of(schema, cells) for position, cells in written.values.items()}
    if failures := written.failures:
        errors = row_errors(schema, failures, operations.kinds, written.values)
        outcomes.update(zip((failure.number for failure in failures), errors, strict=True))
    return outcomes
