"""Groups buffered write operations into batches. Pure: a session sends them.

- Operations on one table are sent in the order in which they were added.
- All operations of a batch use the same schema. In a table that was altered and opened again, the same position may be
  another column, so its operations start a new batch.
- A new batch starts when one reaches BATCH_BYTES or WRITE_ROWS_MAX, because servers reject larger requests.
"""

from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.write_conditions import BatchConditions
from kudu_storage.common.limits import WRITE_ROWS_MAX
from kudu_storage.table.atomic_batch import BATCH_BYTES, TOO_LARGE
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.operations import WriteOperation


class Batch:
    """Operations on one table that are sent together."""

    __slots__ = ("conditions", "has_outcome", "operations", "refusal", "rows", "table")

    def __init__(self, table: TableInfo) -> None:
        self.table = table
        self.rows = table.empty_batch.empty_copy()
        self.operations: list[WriteOperation] = []
        self.has_outcome = False            # what became of each operation is known
        self.conditions: BatchConditions | None = None
        self.refusal: str | None = None     # why this part of an atomic batch must not be sent

    def add(self, op: WriteOperation) -> None:
        """Add an operation. Raises InvalidArgument for an invalid value, and then adds nothing."""
        # An earlier operation may have been refused, or taken back, after it was appended here.
        del self.operations[self.rows.count:]
        self.operations.append(op)
        if op.condition is not None:
            self.conditions = self.conditions or BatchConditions()
            self.conditions.by_position[self.rows.count] = op.condition
        elif self.conditions is not None:
            self.conditions.by_position.pop(self.rows.count, None)
        self.rows.add(op.op, op.row.values)


class Gathering:
    """The buffered batches of each table, in order."""

    def __init__(self) -> None:
        self._tables: dict[str, list[Batch]] = {}
        self.size_bytes = 0
        self.is_incomplete = False          # the session has rejected an operation since the last take

    def __len__(self) -> int:
        """Return the number of operations."""
        return sum(batch.rows.count for batches in self._tables.values() for batch in batches)

    def add(self, op: WriteOperation, bytes_max: int | None = None) -> None:
        """Add an operation, or raise KuduBadStatus beyond `bytes_max` in total, or InvalidArgument for an invalid
        value.
        """
        table = op.table.info
        batches = self._tables.get(table.id)
        batch = batches[-1] if batches else None
        if batch is None or batch.rows.size_bytes >= BATCH_BYTES or batch.rows.count >= WRITE_ROWS_MAX or (
                batch.table is not table and not batch.table.client_schema.equals(table.client_schema)):
            batch = Batch(table)
        mark, before_bytes = batch.rows.mark(), batch.rows.size_bytes
        batch.add(op)
        size_bytes = self.size_bytes + batch.rows.size_bytes - before_bytes
        if bytes_max is not None and size_bytes > bytes_max:
            batch.rows.truncate(mark)
            raise statuses.cluster_error(
                statuses.INCOMPLETE, "not enough mutation buffer space remaining for operation: with it there would "
                f"be {size_bytes} bytes, and {bytes_max} are allowed", advice="flush(), or set_mutation_buffer_space()")
        if not batches:
            self._tables[table.id] = [batch]
        elif batch is not batches[-1]:
            batches.append(batch)
        self.size_bytes = size_bytes

    def operations(self) -> list[list[WriteOperation]]:
        """Return the operations, by table."""
        return [[op for batch in batches for op in batch.operations[:batch.rows.count]]
                for batches in self._tables.values()]

    def take(self) -> list[list[Batch]]:
        """Remove and return all batches, by table."""
        taken, self._tables, self.size_bytes = self._tables, {}, 0
        return list(taken.values())

    def take_atomic(self) -> list[list[Batch]]:
        """Like take(), for one atomic batch. If the operations cannot be one, each batch has a `refusal`."""
        taken, refusal = self.take(), None
        batches = [batch for of_table in taken for batch in of_table]
        if self.is_incomplete:
            refusal = "apply() rejected one of its operations"
        elif len(taken) > 1:
            refusal = f"it spans {len(taken)} tables"
        elif len(batches) > 1:
            is_alike = batches[0].table.client_schema.equals(batches[1].table.client_schema)
            refusal = TOO_LARGE if is_alike else "its operations use different schemas of the table"
        self.is_incomplete = False
        for batch in batches:
            del batch.operations[batch.rows.count:]
            batch.conditions = batch.conditions or BatchConditions()
            batch.conditions.is_atomic, batch.refusal = True, refusal
        return taken
