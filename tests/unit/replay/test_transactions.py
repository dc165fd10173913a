"""Logs of a Kudu server that ran multi-row transactions: committed rows appear, at their commit timestamp."""
import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from support.wal.crafted_log import KEY_AND_TEXT, TABLET_ID, CraftedLog, client_of, column, int64

from kudu_storage import Tablet
from kudu_storage._native.stores import BlockCache
from kudu_storage.directories import Directories
from kudu_storage.errors import Unsupported
from kudu_storage.fs.files.layout import find_tablet, find_tablets
from kudu_storage.fs.roots import server_roots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.rebuilds.new_tablet import rebuild_as_new_tablet
from kudu_storage.recovery.rebuilds.rebuild import rebuild
from kudu_storage.replay import replay
from kudu_storage.schema.builder import with_column_ids
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.sql.source import ReadPoint
from kudu_storage.tablet.replica.replicated.store import ReplicaStore
from kudu_storage.tablet.stores.limits import RowLimits

SCHEMA = with_column_ids(client_of(KEY_AND_TEXT))


class TransactionLog(CraftedLog):
    """A log with the entries that a participant writes."""

    def step(self, kind: str, txn_id: int, *, has_commit: bool = True, **fields: int) -> int:
        """Append a participant operation, and return its timestamp."""
        entry = self.operation(6)
        op = entry.replicate.participant_request.op
        op.MergeFrom(type(op)(type=kind, txn_id=txn_id, **fields))
        if has_commit:
            self.commit(entry)
        return int(entry.replicate.timestamp)

    def change(self, txn_id: int, op: RowOp, *keys: int, has_commit: bool = True) -> None:
        """Append a write to the transaction's MemRowSet. Only an insert is part of the transaction."""
        entry = self.write([(op, {0: int64(key), 1: op.name.encode()}) for key in keys])
        if op is RowOp.INSERT:
            entry.replicate.write_request.txn_id = txn_id
        if has_commit:
            self.commit(entry, len(keys))
            for result in self.entries[-1].commit.result.ops:
                result.mutated_stores[0].rs_txn_id = txn_id

    def begin(self, txn_id: int, *keys: int) -> None:
        self.step("BEGIN_TXN", txn_id)
        self.change(txn_id, RowOp.INSERT, *keys)

    def finalize(self, txn_id: int, *, has_commit: bool = True) -> int:
        """Commit a transaction, and return its commit timestamp."""
        timestamp = self.step("BEGIN_COMMIT", txn_id) + 1
        self.step("FINALIZE_COMMIT", txn_id, has_commit=has_commit, finalized_commit_timestamp=timestamp)
        return timestamp

    def as_tablet(self, directory: Path) -> Path:
        Tablet.create(directory, client_of(SCHEMA), table_name="t", tablet_id=TABLET_ID, maintenance="manual").close()
        shutil.rmtree(directory / "wals" / TABLET_ID)
        self.save(directory / "wals")
        return directory


def history() -> tuple[TransactionLog, int]:
    """Return a log with an aborted and a committed transaction, and the commit timestamp."""
    log = TransactionLog(SCHEMA)
    log.applied([(RowOp.INSERT, {0: int64(0), 1: b"plain"})])
    log.begin(0, 1, 9)
    log.step("BEGIN_COMMIT", 0)
    log.step("ABORT_TXN", 0)
    log.begin(1, 1, 2)
    committed = log.finalize(1)
    log.change(1, RowOp.UPDATE, 2)
    return log, committed


ROWS = [(0, "plain"), (1, "INSERT"), (2, "UPDATE")]


def rows_of(directory: Path, **more: Any) -> list[tuple[object, ...]]:
    result = replay(directory, **more)
    assert result.report.problems == [] and result.tablet is not None
    return list(result.tablet.rows())


def open_store(directory: Path) -> closing[ReplicaStore]:
    return closing(ReplicaStore(server_roots(directory), TABLET_ID, BlockCache(1 << 20), history_seconds=-1,
                                limits=RowLimits(), segments_max=1, log_options={"durability": "os"}))


def test_rows_appear_at_the_commit_timestamp_and_aborted_ones_never(tmp_path: Path) -> None:
    log, committed = history()
    segments = log.save(tmp_path)
    assert rows_of(segments) == ROWS
    for at, count in ((committed, 1), (committed + 1, 3)):
        assert len(rows_of(segments, at=at)) == count
        assert rebuild_as_new_tablet(find_tablets(segments)[0], tmp_path / str(at), at=at).rows == count


def test_bootstrap_records_the_outcomes_and_a_flush_closes_the_transactions(tmp_path: Path) -> None:
    log, committed = history()
    directory = log.as_tablet(tmp_path / "t")
    rebuild(find_tablet(directory, TABLET_ID), tmp_path / "rebuilt")

    def recorded(root: Path) -> list[tuple[bool, int, bool]]:
        states = read_superblock(root / "tablet-meta" / TABLET_ID).message.txn_metadata
        return [(states[i].aborted, states[i].commit_timestamp, states[i].flushed_committed_mrs) for i in (0, 1)]

    for flushes in (False, True):
        with open_store(directory) as store:
            assert store.live_row_count() == 3
            assert recorded(directory) == [(True, 0, False), (False, committed, False)]
            if flushes:
                store.maintenance.flush_memory()
    for root in (directory, tmp_path / "rebuilt"):
        assert recorded(root) == [(True, 0, False), (False, committed, True)]
        assert rows_of(root, data_dirs=[root]) == ROWS
    assert rows_of(directory) == ROWS       # the log alone still has them


def test_a_transactions_memrowset_is_active_whatever_the_tablet_has_flushed(tmp_path: Path) -> None:
    with Tablet.create(tmp_path, client_of(SCHEMA), tablet_id=TABLET_ID, maintenance="manual") as tablet:
        tablet.new_session("sync").apply(tablet.new_insert({"k": 0, "v": "plain"}))
        tablet.flush()
        last = tablet._backend.sink.log.last
    log = TransactionLog(SCHEMA, last.index + 1, last.term, replay(tmp_path).report.applied_timestamp + 1)
    log.begin(7, 1, 2)
    log.finalize(7)
    log.change(7, RowOp.UPDATE, 2)
    shutil.rmtree(tmp_path / "wals" / TABLET_ID)
    log.save(tmp_path / "wals")
    with Tablet.open(tmp_path, maintenance="manual") as tablet:
        assert sorted(tablet.scanner().read_all_tuples()) == ROWS


def test_each_write_keeps_the_schema_under_which_it_was_made(tmp_path: Path) -> None:
    log = TransactionLog(SCHEMA)
    log.begin(0, 1)
    added = column("v", "STRING", nullable=True, id=12, read_default=b"earlier", write_default=b"later")
    log.schema = Schema((SCHEMA.columns[0], added, replace(SCHEMA.columns[1], name="renamed")))
    log.commit(log.alter(log.schema, 1))
    log.change(0, RowOp.INSERT, 2)
    log.finalize(0)
    log.applied([(RowOp.INSERT, {0: int64(3), 2: b"plain"})])
    log.schema = SCHEMA         # of the segment's header
    assert rows_of(log.save(tmp_path)) == [(1, "earlier", "INSERT"), (2, "INSERT", None), (3, "later", "plain")]


@pytest.mark.parametrize("state", ["OPEN", "COMMIT_IN_PROGRESS"])
def test_an_unfinished_transaction_is_omitted_and_named_and_refused_by_bootstrap(
        state: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    log, _ = history()
    log.begin(2, 5)
    began = log.step("BEGIN_COMMIT", 2) if state != "OPEN" else None
    directory = log.as_tablet(tmp_path)
    report = replay(directory).report
    assert (report.rows, report.problems, report.unfinished_transactions) == (3, [], {2: state})
    assert began is None or report.clean_timestamp < began
    assert f"(2 is {state})" in report.to_text()
    with Directories(directory) as found:
        assert sum(map(len, found.open("t").scan(["k"], (), None, ReadPoint()))) == 3
    assert "1 unfinished multi-row transaction" in caplog.text
    with pytest.raises(Unsupported, match="transaction 2 is unfinished"):
        open_store(directory)


def test_a_pending_finalization_counts_if_asked_for_or_if_a_later_operation_has_its_commit(tmp_path: Path) -> None:
    log = TransactionLog(SCHEMA)
    log.begin(0, 1, 2)
    log.finalize(0, has_commit=False)
    assert rows_of(log.save(tmp_path / "last")) == []
    assert len(rows_of(tmp_path / "last" / TABLET_ID, include_pending=True)) == 2
    log.change(0, RowOp.UPDATE, 2)
    assert rows_of(log.save(tmp_path / "earlier")) == ROWS[1:]


@pytest.mark.parametrize(("flaw", "kind"), [("lost commit", "missing_operations"), ("duplicate", "contradiction"),
                                            ("aborted", "contradiction")])
def test_a_transaction_that_cannot_be_applied_is_a_problem_and_shows_no_row(flaw: str, kind: str,
                                                                            tmp_path: Path) -> None:
    log = TransactionLog(SCHEMA)
    log.applied([(RowOp.INSERT, {0: int64(0), 1: b"plain"})])
    log.begin(0, 1)
    log.change(0, RowOp.INSERT, 0 if flaw == "duplicate" else 2, has_commit=flaw != "lost commit")
    if flaw == "aborted":
        log.step("ABORT_TXN", 0)
    log.finalize(0)
    result = replay(log.save(tmp_path))
    assert [problem.kind for problem in result.report.problems] == [kind] and result.tablet is not None
    assert list(result.tablet.rows()) == ROWS[:1]
    if flaw == "lost commit":
        assert len(rows_of(tmp_path / TABLET_ID, include_pending=True)) == 3
