"""The path of a write to an embedded tablet, from `Tablet.insert()` to its outcome. The caller's thread does all of it.

1. Match the record with the columns, and check that it has its key.
2. Get the leader from the backend. That fails if the tablet is closed, has failed or is read-only.
3. Encode the row into a batch, which checks its values. `insert_many()` and `AsyncTablet` bring a batch of many rows.
4. Append: the leader waits for memory, decides any conditions, assigns the OpId and the timestamp, and queues the batch
   in the log. Nothing was written if an error comes before this point.
5. Wait until the log has made the batch durable. Concurrent writers share a sync.
6. Apply: the leader applies the batch to the stores, after all earlier ones, and queues its COMMIT. It is now readable.
7. Turn the rejected rows into errors, and the cells of increments into sums.

The leader is a `SoleLeader`. In a guest of a shared tablet it is a `GuestLeader`, which has the owner do steps 4 to 6.
Sessions, frames and transactions fill their own batches, and take the same steps 4 to 6.
"""
from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kudu_storage.common.arguments import seconds
from kudu_storage.common.times import Duration
from kudu_storage.embedded.backends.base import TabletBackend
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.table.conditions import values_of
from kudu_storage.table.operations import Record
from kudu_storage.table.outcomes import row_errors
from kudu_storage.table.row_writes import Outcomes, RowRequest, with_its_key
from kudu_storage.tablet.writes.leader import AnyLeader


def write_record(backend: TabletBackend, kind: RowOp, record: Record, expect: Mapping[str, Any] | None,
                 timeout: Duration | None) -> None:
    """Write one row, beginning with steps 1 to 3. Raises its error if it is rejected."""
    operation = with_its_key(backend.new_operation(kind, record, expect))
    leader = backend.writer()
    operations = RowRequest(leader.new_batch(operation.schema))
    operations.add(operation)
    if isinstance(outcome := write_operations(backend, leader, operations, timeout).get(0), Exception):
        raise outcome


def write_operations(backend: TabletBackend, leader: AnyLeader, operations: RowRequest, timeout: Duration | None
                     ) -> Outcomes:
    """Take steps 4 to 7. Raises the errors of a session's flush, but keeps nothing for a retry."""
    batch, schema = operations.batch, operations.members[0].schema
    batch.conditions = operations.conditions or None
    with backend.limited(timeout_s := seconds(timeout)):
        appended = leader.write(batch, timeout_s)
        written = leader.wait(appended, timeout_s)
    outcomes: Outcomes = {position: values_of(schema, cells) for position, cells in written.values.items()}
    if failures := written.failures:
        errors = row_errors(schema, failures, operations.kinds, written.values)
        outcomes.update(zip((failure.number for failure in failures), errors, strict=True))
    return outcomes
