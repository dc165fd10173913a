"""Writes the rows of any Arrow stream to a tablet in batches. Encoding, logging and applying overlap; no Python per
row.
"""
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from kudu_storage._native.rows import ArrowRows, RowBatch
from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument, MemoryBackpressure, NoSpace, RowError, SchemaMismatch, WaitTimeout
from kudu_storage.schema.frames import source_of
from kudu_storage.schema.schema import Schema
from kudu_storage.table.operations import KINDS
from kudu_storage.table.outcomes import WriteReport, row_errors
from kudu_storage.tablet.writes.leader import AnyLeader, SentBatch

BATCH_BYTES: Final = MIB // 2
# Appended and not waited for: what the log's queue holds, and what is being applied.
IN_FLIGHT_MAX: Final = 8


class _Writer:
    def __init__(self, leader: AnyLeader, kind: int, timeout: float | None, error_limit: int,
                 is_cancelled: Callable[[], bool], fill: Callable[..., bool]) -> None:
        self._leader, self._fill = leader, fill
        self._is_cancelled = is_cancelled
        self._kind = kind
        self._timeout = timeout
        self._error_limit = error_limit
        self._sent: deque[SentBatch] = deque()
        self._written = 0
        self._errors: list[RowError] = []
        self._failed = 0

    def write(self, rows: ArrowRows, schema: Schema) -> WriteReport:
        """Write all rows, or raise an error that says what happened to the earlier ones."""
        try:
            self._write(rows, schema)
        except WaitTimeout as error:
            sent = sum(operation.batch.count for operation in self._sent if operation.batch is not None)
            error.intact = f"{self._progress_text()}, and the next {sent} may still be written"
            raise
        return WriteReport(self._written, self._failed, tuple(self._errors))

    def _write(self, rows: ArrowRows, schema: Schema) -> None:
        try:
            more = True
            while more and not self._is_cancelled():
                batch = self._leader.new_batch(schema)
                try:
                    more = self._fill(rows, batch, BATCH_BYTES)
                finally:                # what came before a value that does not fit is written, too
                    if batch.count and not self._is_cancelled():
                        self._send(batch)
                while len(self._sent) > IN_FLIGHT_MAX:
                    self._complete()
            self._complete_all()
        except (InvalidArgument, MemoryBackpressure, SchemaMismatch) as error:
            self._complete_all()
            error.intact = self._progress_text()
            raise

    def _send(self, batch: RowBatch) -> None:
        last = self._sent[-1] if self._sent else None
        try:
            self._sent.append(self._leader.write(batch, self._timeout, last))
        except NoSpace:
            if last is not None and last.is_lost:
                self._complete_all()          # raises, and says how far rows are written
            raise

    def _progress_text(self) -> str:
        refused = f", {self._failed} were rejected" if self._failed else ""
        first = f" (the first: {self._errors[0]})" if self._errors else ""
        return f"{self._written} rows before it are written{refused}{first}"

    def _complete_all(self) -> None:
        while self._sent:
            self._complete()

    def _complete(self) -> None:
        try:
            operation = self._leader.wait(self._sent[0], self._timeout)
        except NoSpace as error:
            error.intact = f"{self._written} rows are written, none after them"
            raise
        self._sent.popleft()
        assert operation.batch is not None
        self._written += operation.batch.count - operation.failed_count
        if operation.failed_count:
            self._failed += operation.failed_count
            room = max(self._error_limit - len(self._errors), 0)
            self._errors += row_errors(self._leader.rows.schema, operation.failures[:room], self._kind)
        operation.batch = None


def write_arrow(leader: AnyLeader, data: Any, kind: str, *, timeout: float | None = None,
                error_limit: int = 1000, is_cancelled: Callable[[], bool] = lambda: False,
                fill: Callable[..., bool] = ArrowRows.fill) -> WriteReport:
    """Apply one operation of `kind` for each row of `data`. The rows are durable and readable on return.

    Once `is_cancelled()`, no further batch is begun.

    Raises:
        InvalidArgument: `data` is not an Arrow stream, or its columns or a value do not fit. Earlier rows are written.
        MemoryBackpressure: The memory budget is exhausted. Earlier rows are written.
        SchemaMismatch: A column of the stream was dropped or renamed meanwhile. Earlier rows are written.
        NoSpace, WaitTimeout, LogPoisoned.
    """
    if kind not in KINDS:
        raise InvalidArgument(f"unknown write operation {kind!r}", advice=", ".join(KINDS))
    operation = int(KINDS[kind])
    schema = leader.rows.schema           # to the end: the tablet's may be changed meanwhile
    rows = ArrowRows(source_of(data, schema), leader.new_batch(schema), operation)
    return _Writer(leader, operation, timeout, error_limit, is_cancelled, fill).write(rows, schema)
