"""Sends the batches of one session, or of one Arrow stream, to a tablet's owner. It implements Leader.

One batch is in flight at a time, so a later batch is never applied without an earlier one that failed.
"""
import itertools
from collections.abc import Generator
from typing import Any

from kudu_storage._native.rows import RowBatch
from kudu_storage._native.tablet import FailedRow
from kudu_storage.embedded.shared.call import GuestCall
from kudu_storage.embedded.shared.guest_rows import GuestRows
from kudu_storage.errors import (
    LogBackpressure,
    NoSpace,
    OutcomeUnknown,
    RequestWithdrawn,
    RowInvalid,
    SchemaMismatch,
    TabletClosed,
)
from kudu_storage.schema.schema import Schema
from kudu_storage.table.conditions import Cells
from kudu_storage.table.open_transactions import require_no_transaction


class GuestOperation:
    """A batch that was sent. It implements SentBatch and is its own token, whose errors settle() raises."""

    def __init__(self, call: GuestCall, batch: RowBatch, number: int, tablet_id: str) -> None:
        self._tablet_id = tablet_id
        self.call = call
        self.batch: RowBatch | None = batch
        self.timestamp = number         # It only orders the operations of one sender.
        self.failed_count = 0
        self.failures: list[FailedRow] = []
        self.values: dict[int, Cells] = {}

    @property
    def token(self) -> GuestOperation:
        return self

    @property
    def settled(self) -> bool:
        return self.call.poll()

    @property
    def acknowledged(self) -> bool:
        return self.call.poll()

    @property
    def done(self) -> bool:
        return self.call.poll()

    @property
    def error(self) -> BaseException | None:
        return self.call.error

    @property
    def is_withdrawn(self) -> bool:
        """Whether a wait for it was given up. The owner may have begun it nonetheless."""
        return self.call.is_withdrawn

    @property
    def is_lost(self) -> bool:
        """Whether the batch is certainly not in the log, and may succeed if it is sent again."""
        error = self.call.error
        if error is None or isinstance(error, SchemaMismatch | TabletClosed):
            return False
        return isinstance(error, NoSpace | RequestWithdrawn) or not (self.call.announcement
                                                                     or isinstance(error, OutcomeUnknown))

    def wait(self, timeout: float | None = None) -> None:
        require_no_transaction(self._tablet_id)
        self.call.wait_or_withdraw(timeout)

    def __await__(self) -> Generator[Any]:
        return self.call.settled_or_withdrawn().__await__()


class GuestLeader:
    has_room = True     # The owner waits for memory.

    def __init__(self, rows: GuestRows) -> None:
        self.rows = rows
        self._numbers = itertools.count(1)
        self._last: GuestOperation | None = None

    def new_batch(self, schema: Schema | None = None) -> RowBatch:
        return self.rows.new_batch(schema or self.rows.schema)

    def wait_for_room(self, timeout: float | None = None) -> None:
        pass

    def append(self, batch: RowBatch, after: GuestOperation | None = None) -> GuestOperation:
        """Raises LogBackpressure while the previous batch is in flight, and that batch's error if it was lost."""
        require_no_transaction(self.rows.tablet_id, will_block=False)
        if after is not None:
            if not after.settled:
                raise LogBackpressure("the previous batch is still in flight")
            if after.is_lost:
                after.call.result()
        conditions = (batch.conditions,) if batch.conditions else ()
        call = self.rows.link.submit("write", self.rows.pickled(batch.client_schema), batch.encoded(), *conditions)
        self._last = GuestOperation(call, batch, next(self._numbers), self.rows.tablet_id)
        return self._last

    def write(self, batch: RowBatch, timeout: float | None = None,
              after: GuestOperation | None = None) -> GuestOperation:
        require_no_transaction(self.rows.tablet_id)
        self.wait_oldest(timeout)
        return self.append(batch, after)

    def write_and_wait(self, batch: RowBatch, timeout: float | None) -> GuestOperation:
        return self.wait(self.write(batch, timeout), timeout)

    def oldest(self) -> GuestOperation | None:
        return self._last

    def wait_oldest(self, timeout: float | None = None) -> None:
        if self._last is not None:
            self._last.wait(timeout)

    def wait(self, operation: GuestOperation, timeout: float | None = None) -> GuestOperation:
        operation.wait(timeout)
        return self.settle(operation)

    def settle(self, operation: GuestOperation) -> GuestOperation:
        try:
            operation.failed_count, operation.failures, *values = operation.call.result()
            operation.values.update(*values)
        except SchemaMismatch as error:
            assert operation.batch is not None
            operation.failed_count = count = operation.batch.count
            operation.failures = [FailedRow(number, RowInvalid.code, error.detail, b"") for number in range(count)]
        return operation
