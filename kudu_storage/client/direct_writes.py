"""One request of row operations that a table writes and waits for."""
from collections.abc import Callable

from kudu_storage.client.cluster.attempts import Attempt
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.refused_rows import conditions_of
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.cluster.writer import SentWrite, Writer, Written
lazy from kudu_storage.rpc.connection import Reply
lazy from kudu_storage.table.row_writes import RowRequest


class DirectWrite:
    """Implements DirectCall."""

    def __init__(self, writer: Writer, table: TableInfo, operations: RowRequest, timeout_s: float,
                 is_given_up: Callable[[], bool] | None = None) -> None:
        self._is_given_up = is_given_up
        self._writer, self._table, self._timeout_s = writer, table, timeout_s
        self._batch, self._conditions = operations.batch, conditions_of(operations)
        self._sent: SentWrite | None = None

    def send(self) -> Attempt | None:
        self._sent = self._writer.send(self._table, self._batch, self._timeout_s, self._conditions)
        return None if self._sent is None else self._sent.attempt

    def result_of(self, reply: Reply) -> Written | None:
        assert self._sent is not None
        return self._writer.outcome_of(self._sent, reply)

    async def run(self) -> Written:
        deadline = Deadline(self._timeout_s, None if self._sent is None else self._sent.sent_at, self._is_given_up)
        if self._sent is None:
            return await self._writer.write(self._table, self._batch, deadline, self._conditions)
        return await self._writer.adopt(self._sent, deadline)

    def close(self) -> None:
        if self._sent is not None:
            self._writer.release(self._sent)
