"""Drives the native replayer: feeds it a log's chunks, and supplies the schemas and batches that it requests.

Whatever stops it becomes a Problem. An exception means a bug or an unreadable disk.
"""

from kudu_storage._native.rows import RowLayout
from kudu_storage._native.tablet import ALTER, CLIENT_SCHEMA, DONE, PROBLEM, RELOAD, TRANSACTION, Replayer
from kudu_storage._native.wal import BatchChunk
from kudu_storage.common.opid import OpId
from kudu_storage.errors import BadFormat, InternalError, KuduStorageError, MissingOperations
from kudu_storage.tablet.bootstrap.log.found import FoundLog
from kudu_storage.tablet.bootstrap.log.operation_types import WRITE_OP
from kudu_storage.tablet.bootstrap.log.problems import ProblemFacts, replay_problem
from kudu_storage.tablet.bootstrap.log.schemas import LogSchemas, parsed
from kudu_storage.tablet.bootstrap.log.transactions import HeldWrite, Transactions
from kudu_storage.wal.report import Problem


class ReplayDriver:
    """Drives the replay of one log.

    Args:
        log: The source of the chunks. It stays open until finish() is done.
        problems: Receives whatever stops the replay.
    """

    def __init__(self, replayer: Replayer, schemas: LogSchemas, transactions: Transactions, log: FoundLog,
                 problems: list[Problem]) -> None:
        self.replayer = replayer
        self.schemas = schemas
        self.transactions = transactions
        self._include_pending = False
        self._log = log
        self._parts = list(log.parts.items())       # those that have not begun
        self.problems = problems
        self._malformed: dict[int, BadFormat] = {}      # by segment

    def feed(self, chunk: BatchChunk, number: int) -> None:
        """Replay the log's next chunk, which is from segment `number`."""
        while self._parts and self._parts[0][0] <= number:
            _, part = self._parts.pop(0)
            self.replayer.begin_copy(part.after, part.repeats, part.last_index)
        event = self.replayer.feed(chunk, number)
        while event != DONE:
            self._reply(event)
            event = self.replayer.resume()

    def finish(self, *, include_pending: bool) -> None:
        """Apply the waiting operations; see Replayer.finish()."""
        self._include_pending = include_pending
        event = self.replayer.finish(include_pending=include_pending)
        while event not in (DONE, PROBLEM):
            count = len(self.problems)
            self._reply(event)
            if len(self.problems) > count:
                return
            event = self.replayer.resume()
        if event == PROBLEM:
            self._reply(event)

    def take_malformed(self, number: int) -> BadFormat | None:
        """Return the error of a segment's batch that passed its checksum but could not be parsed.

        Its meaning depends on what follows it, so it is classified at the segment's end.
        """
        return self._malformed.pop(number, None)

    def _reply(self, event: int) -> None:
        if event == CLIENT_SCHEMA:
            self._map_client_schema(self.schemas.layout)
        elif event == TRANSACTION:
            self._follow_transaction()
        elif event == ALTER:
            self._alter()
        elif event == RELOAD:
            number, offset = self.replayer.event_place
            with self._log.segments[number].readable() as segment:
                self.replayer.reload(segment.batch_at(offset))
        elif event == PROBLEM:
            facts = self._facts()
            if facts["code"] == "malformed":
                self._malformed[facts["segment"]] = BadFormat("a log entry passes its checksum but cannot be parsed",
                                                              offset=facts["offset"])
            else:
                self.problems.append(
                    replay_problem(facts, self._log.sequence(facts["segment"]), self.replayer.applied_opid))
        else:
            raise InternalError(f"unknown replay event {event}")

    def _map_client_schema(self, layout: RowLayout) -> bool:
        try:
            self.replayer.add_projection(self.schemas.projection_of(self.replayer.event_bytes, layout))
        except KuduStorageError as error:
            self._fail_schema(error)
            return False
        return True

    def _follow_transaction(self) -> None:
        """Hold a transaction's write, or apply a participant operation."""
        index, op_type, timestamp, request, result = self.replayer.event_operation
        try:
            if op_type == WRITE_OP:
                txn_id = parsed("kudu.tserver.WriteRequestPB", request).txn_id
                self.transactions.hold(txn_id, HeldWrite(index, request, result, self.schemas.layout))
            else:
                op = parsed("kudu.tserver.ParticipantRequestPB", request).op
                writes = self.transactions.take(op, timestamp)
                if not self._include_pending and any(write.result is None for write in writes):
                    raise MissingOperations(f"it commits transaction {op.txn_id}, of which a write has no COMMIT",
                                            advice="kudu-storage replay --include-pending applies that write too")
                if not self._apply_committed(writes, op.finalized_commit_timestamp):
                    # Rows that were applied before the problem must not show without the others.
                    self.replayer.fail_transaction(op.finalized_commit_timestamp)
                    return
        except KuduStorageError as error:
            self.replayer.fail_transaction(timestamp)
            self._add_problem(error.kind, error)
            return
        self.replayer.pass_operation()

    def _apply_committed(self, writes: list[HeldWrite], timestamp: int) -> bool:
        """Apply a transaction's writes. Returns False if a problem stopped the replay."""
        layout = self.schemas.layout
        try:
            for write in writes:
                if write.layout is not layout:
                    self.replayer.use_layout(layout := write.layout)
                while (event := self.replayer.apply_committed(write.request, write.result, write.op_index,
                                                              timestamp)) != DONE:
                    if event == PROBLEM:
                        self._reply(event)
                    if event == PROBLEM or not self._map_client_schema(layout):
                        return False
            return True
        finally:
            if layout is not self.schemas.layout:
                self.replayer.use_layout(self.schemas.layout)

    def _alter(self) -> None:
        try:
            altered = self.schemas.altered(self.replayer.event_bytes, self.replayer.orphan_alter)
            if altered is None:
                self.replayer.pass_operation()
                return
            self.replayer.set_layout(altered.layout)
        except KuduStorageError as error:
            self._fail_schema(error)
            return
        self.schemas.take(altered)

    def _fail_schema(self, error: KuduStorageError) -> None:
        self.replayer.fail_schema()
        self._add_problem("schema_untrusted" if error.kind == "bad_format" else error.kind, error)

    def _add_problem(self, kind: str, error: KuduStorageError) -> None:
        facts = self._facts()
        self.problems.append(Problem(
            kind, self._log.sequence(facts["segment"]), facts["offset"],
            f"operation {OpId(facts['term'], facts['index'])}: {error.detail}",
            error.advice or "the rows reflect the operations before this one"))

    def _facts(self) -> ProblemFacts:
        facts = self.replayer.problem
        if facts is None:
            raise InternalError("log replay stopped without reporting a problem")
        return facts
