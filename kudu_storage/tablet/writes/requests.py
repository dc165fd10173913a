"""Writes one request of many rows through a tablet's leader, and waits for its outcomes."""
from kudu_storage.table.conditions import values_of
from kudu_storage.table.outcomes import row_errors
from kudu_storage.table.row_writes import Outcomes, RowRequest
from kudu_storage.tablet.writes.leader import AnyLeader


def write_request(leader: AnyLeader, operations: RowRequest, timeout_s: float | None) -> Outcomes:
    """Raises the errors of a session's flush, but keeps nothing for a retry."""
    batch, schema = operations.batch, operations.schema
    batch.conditions = operations.conditions or None
    written = leader.write_and_wait(batch, timeout_s)
    outcomes: Outcomes = {position: values_of(schema, cells) for position, cells in written.values.items()}
    if failures := written.failures:
        errors = row_errors(schema, failures, operations.kinds, written.values)
        outcomes.update(zip((failure.number for failure in failures), errors, strict=True))
    return outcomes
