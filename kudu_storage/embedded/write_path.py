"""The path of a write to an embedded tablet, from `Tablet.insert()` to its outcome. The caller's thread does all of it.

1. Match the record with the columns, and check that it has its key. `plain_cells()` does that for an ordinary tuple or
   dict, and a `WriteOperation` for any other record. Only the latter raises errors.
2. Get the leader from the backend. That fails if the tablet is closed, has failed or is read-only.
3. Encode the row into a batch, which checks its values. `insert_many()` and `AsyncTablet` bring a batch of many rows.
4. Append: the leader waits for memory, decides any conditions, assigns the OpId and the timestamp, and queues the batch
   in the log. Nothing was written if an error comes before this point.
5. Wait until the log has made the batch durable. Concurrent writers share a sync.
6. Apply: the leader applies the batch to the stores, after all earlier ones, and queues its COMMIT. It is now readable.
7. Turn the rejected rows into errors, and the cells of increments into sums.

`write_row()` below takes these steps for a single row, and `SoleLeader.write_and_wait()` has steps 4 to 6.
The leader is a `SoleLeader`. In a guest of a shared tablet it is a `GuestLeader`, which has the owner do steps 4 to 6.
Lists, statements, sessions, frames and transactions fill their own batches, and take the same steps 4 to 6.
Before any of them stores a member whose enum the table has not recorded, `record_enums()` alters the table.
"""
from collections.abc import Sequence
from typing import Any

from kudu_storage.common.arguments import seconds
from kudu_storage.common.times import Duration
from kudu_storage.schema.alterer import planned
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import Condition, values_of
from kudu_storage.table.outcomes import row_errors
from kudu_storage.tablet.backends.base import TabletBackend
lazy from kudu_storage.table.enum_records import enum_records, require_recordable


def write_row(backend: TabletBackend, schema: Schema, kind: int, cells: Sequence[Any], condition: Condition | None,
              timeout: Duration | None) -> dict[str, Any] | None:
    """Take steps 2 to 7 for one row. Returns the sums of an increment. Raises the row's error if it is rejected."""
    leader = backend.writer()
    batch = leader.new_batch(schema)
    batch.add(kind, cells)
    if condition is not None:
        batch.conditions = {0: condition}
    if timeout is None:
        written = leader.write_and_wait(batch, None)
    else:
        with backend.limited(timeout_s := seconds(timeout)):
            written = leader.write_and_wait(batch, timeout_s)
    if written.failures:
        raise row_errors(schema, written.failures, kind, written.values)[0]
    return values_of(schema, written.values[0]) if condition is not None and written.values else None


def record_enums(backend: TabletBackend, classes: Sequence[type], timeout: Duration | None = None) -> None:
    """Record the members of the classes' enums, before one is written (table/enum_records.py)."""
    if (writable := backend.writable) is None:      # It refuses the write.
        return
    with backend.limited(timeout):
        if enum_records(schema := backend.schema, classes).is_empty:
            return
        require_recordable(backend.tablet_id, schema, classes)
        writable.alter(planned(lambda found: enum_records(found, classes)[:2]), seconds(timeout))
