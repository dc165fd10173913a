"""One request of row operations that a table writes and waits for."""
from collections.abc import Callable

from kudu_storage.client.cluster.attempts import Attempt
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.refused_rows import conditions_of, outcomes_of
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.client.cluster.writer import SentWrite, Writer
lazy from kudu_storage.rpc.connection import Reply
lazy from kudu_storage.table.row_writes import Outcomes, RowRequest


class DirectWrite:
    """Implements DirectCall."""

    def __init__(self, writer: Writer, table: TableInfo, operations: RowRequest, timeout_s: float,
                 is_given_up: Callable[[], bool] | None = None) -> None:
        self._is_given_up = is_given_up
        self._writer, self._table, self._timeout_s = writer, table, timeout_s
        self._operations, self._batch, self._conditions = operations, operations.batch, conditions_of(operations)
        self._sent: SentWrite | None = None

    def send(self) -> Attempt | None:
        self._sent = self._writer.send(self._table, self._batch, self._timeout_s, self._conditions)
        return None if self._sent is None else self._sent.attempt

    def result_of(self, reply: Reply) -> Outcomes | None:
        assert self._sent is not None
        written = self._writer.outcome_of(self._sent, reply)
        return None if written is None else outcomes_of(self._table, self._operations, written)

    async def run(self) -> Outcomes:
        writer, sent = self._writer, self._sent
        deadline = Deadline(self._timeout_s, None if sent is None else sent.sent_at, self._is_given_up)
        written = await (writer.write(self._table, self._batch, deadline, self._conditions) if sent is None
                         else writer.adopt(sent, deadline))
        return outcomes_of(self._table, self._operations, written)

    def close(self) -> None:
        if self._sent is not None:
            self._writer.release(self._sent)
