"""Follows the multi-row transactions in a Kudu server's log, as a participant does (tablet/txn_participant.cc). Pure.

- A transaction's writes are held until its FINALIZE_COMMIT. They are then applied at the commit timestamp, each in the
  schema under which it was written. ABORT_TXN drops them.
- That gives the rows which the server had, because a transaction only inserts, and locks the tablet until it ends.
  Without that lock two writes can insert one key, which the applier reports as a contradiction.
- The superblock's `txn_metadata` may know more than the log, and the reverse. A transaction is unfinished if neither
  has its outcome, or if writes of it are still held. The rows omit it.
"""
from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from kudu_storage._native.rows import RowLayout
from kudu_storage.common.protos import pb
from kudu_storage.errors import BadFormat, Contradiction


class HeldWrite(NamedTuple):
    """A write of a transaction. `result` is the TxResultPB of its COMMIT, or None if it has none."""

    op_index: int
    request: bytes
    result: bytes | None
    layout: RowLayout


class Transactions:
    """The transactions of one replica.

    Args:
        recorded: The superblock's `txn_metadata`.
        has_rowsets: Whether flushed rows are read from the rowsets, so that a flushed transaction needs no replay.
        until: Transactions that commit at or above this hybrid time are left out. With None, none is.
    """

    def __init__(self, recorded: Mapping[int, pb.TxnMetadataPB], *, has_rowsets: bool,
                 until: int | None = None) -> None:
        self._recorded = recorded
        self._has_rowsets = has_rowsets
        self._until = until
        self._states: dict[int, pb.TxnMetadataPB] = {}      # of the transactions in the log
        self._held: defaultdict[int, list[HeldWrite]] = defaultdict(list)

    def hold(self, txn_id: int, write: HeldWrite) -> None:
        """Keep a write until its transaction ends, unless the superblock shows that it is not needed."""
        state = self._state(txn_id)
        if not state.aborted and not (state.flushed_committed_mrs and self._has_rowsets):
            self._held[txn_id].append(write)

    def take(self, op: pb.ParticipantOpPB, timestamp: int) -> list[HeldWrite]:
        """Apply a participant operation. Returns the writes that it commits. Raises BadFormat, Contradiction."""
        if not op.HasField("txn_id"):
            raise BadFormat("its participant request names no transaction")
        state = self._state(op.txn_id)
        if op.type == op.BEGIN_COMMIT:
            state.commit_mvcc_op_timestamp = state.commit_mvcc_op_timestamp or timestamp
        elif op.type == op.ABORT_TXN:
            if state.commit_timestamp:
                raise Contradiction(f"it aborts transaction {op.txn_id}, which has committed")
            state.aborted = True
            self._held.pop(op.txn_id, None)
        elif op.type == op.FINALIZE_COMMIT:
            return self._commit(op.txn_id, state, op.finalized_commit_timestamp)
        elif op.type != op.BEGIN_TXN:
            raise BadFormat(f"it is an unknown kind of step of transaction {op.txn_id}")
        return []

    def _commit(self, txn_id: int, state: pb.TxnMetadataPB, timestamp: int) -> list[HeldWrite]:
        if timestamp <= 0:
            raise BadFormat(f"it commits transaction {txn_id} without a commit timestamp")
        if state.aborted or state.commit_timestamp not in (0, timestamp):
            raise Contradiction(f"it commits transaction {txn_id}, which has another outcome")
        state.commit_timestamp = timestamp
        writes = self._held.pop(txn_id, [])
        return writes if self._until is None or timestamp < self._until else []

    def _state(self, txn_id: int) -> pb.TxnMetadataPB:
        if txn_id not in self._states:
            self._states[txn_id] = pb.TxnMetadataPB()
            if txn_id in self._recorded:
                self._states[txn_id].CopyFrom(self._recorded[txn_id])
        return self._states[txn_id]

    def unfinished(self) -> dict[int, int]:
        """Return the unfinished transactions by id, each with the timestamp of its BEGIN_COMMIT, or else 0."""
        return {txn_id: state.commit_mvcc_op_timestamp
                for txn_id, state in sorted({**self._recorded, **self._states}.items())
                if txn_id in self._held or not (state.aborted or state.commit_timestamp)}

    def unrecorded(self) -> dict[int, pb.TxnMetadataPB]:
        """Return the states that the log shows and the superblock lacks."""
        return {txn_id: state for txn_id, state in self._states.items()
                if txn_id not in self._recorded or self._recorded[txn_id] != state}
