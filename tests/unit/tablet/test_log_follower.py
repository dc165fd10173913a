"""A tablet that applies what another one's log has, as a follower does: the same rows, the same COMMITs."""
import random
from pathlib import Path
from typing import Any

import pytest
from support.models import tablet_model as model
from support.wal.crafted_log import KEY_AND_TEXT, CraftedLog, int64
from support.wal.segments import open_segments

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.rows import RowLayout
from kudu_storage._native.stores import MemRowSet, thread_has_allowance
from kudu_storage._native.tablet import Applier, LogFollower, LoggedWrites
from kudu_storage._native.wal import NamedStores
from kudu_storage.common.protos import message_class
from kudu_storage.errors import BadFormat, Contradiction, InternalError, Unsupported
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.wal.tools.entries import COMMIT, segment_entries


def entries_of(batch: bytes) -> Any:
    message: Any = message_class("kudu.log.LogEntryBatchPB").FromString(batch)
    return message.entry


def batch_of(log: CraftedLog) -> bytes:
    message: Any = message_class("kudu.log.LogEntryBatchPB")(entry=log.entries)
    return bytes(message.SerializeToString())


class Follower:
    """A tablet without writers of its own."""

    def __init__(self, tablet: Tablet, allowance_bytes: int) -> None:
        self.tablet, self.allowance_bytes = tablet, allowance_bytes
        self.done = 1           # its first NO_OP is the other log's, too
        self.commits: dict[int, bytes] = {}

    def catch_up(self, leader: Tablet) -> None:
        rows, last = self.tablet._backend.rows, leader.log.last.index
        follower = LogFollower(LoggedWrites(rows.applier))
        while self.done < last:
            for part in leader.log.read_batches(self.done + 1, last, 5000):
                applied = follower.apply(part, self.done + 1, last, 0, self.allowance_bytes) \
                    or follower.apply(part, self.done + 1, last)
                assert applied.last > self.done and not thread_has_allowance()
                for entry in entries_of(applied.commits):
                    self.commits[entry.commit.commited_op_id.index] = entry.commit.SerializeToString()
                self.done = applied.last
                rows.note_applied(applied.timestamp, applied.last)
                if self.allowance_bytes:        # it may have stopped within this part
                    break


@pytest.mark.parametrize(("seed", "allowance_bytes"), [(0, 0), (1, 0), (2, 1), (3, 1 << 20)])
def test_a_follower_has_the_leaders_rows_and_commits(seed: int, allowance_bytes: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    schema, truth = model.model_schema(), model.Model()
    with Tablet.create(tmp_path / "leader", schema, maintenance="manual") as leader, \
            Tablet.create(tmp_path / "follower", schema, maintenance="manual") as copy:
        follower = Follower(copy, allowance_bytes)
        for step in range(30):
            model.write_batch(leader, truth, [model.random_operation(rng) for _ in range(rng.choice([1, 5, 60]))])
            if step % 7 == 3:           # stores get the same ids where they are flushed at the same operation
                follower.catch_up(leader)
                for tablet in (leader, copy):
                    tablet.flush()
                    if step % 2:
                        tablet.compact()
        follower.catch_up(leader)
        model.check_rows(copy, truth)
    reported = {entry.commit.commited_op_id.index: entry.commit.SerializeToString()
                for segment in open_segments(leader.log.path) for entry in segment_entries(segment)
                if entry.type == COMMIT}
    assert follower.commits == {index: commit for index, commit in reported.items() if index > 1}


def test_a_thread_that_may_not_wait_stops_before_the_first_write_whose_keys_it_cannot_find(tmp_path: Path) -> None:
    log = CraftedLog()
    log.operation(1)
    log.write([(RowOp.INSERT, {0: int64(100), 1: b"beyond the rowset"})])
    log.write([(RowOp.INSERT, {0: int64(101), 1: b"likewise"}), (RowOp.UPSERT, {0: int64(5), 1: b"flushed"})])
    log.write([(RowOp.UPSERT, {0: int64(key), 1: b"many"}) for key in range(200, 300)])
    with Tablet.create(tmp_path / "fs", KEY_AND_TEXT, maintenance="manual") as tablet:
        with tablet.new_session() as session:
            for key in range(10):
                session.apply(tablet.new_insert((key, "old")))
        tablet.flush()
        applier, batch = tablet._backend.rows.applier, batch_of(log)
        follower = LogFollower(LoggedWrites(applier))
        assert follower.apply(batch, 1, 4, 0, 1).last == 2
        assert follower.apply(batch, 3, 4, 0, 1) is None
        assert (applier.counts["inserted"], applier.counts["updated"]) == (11, 0)
        tablet.get(5)       # caches its blocks
        assert follower.apply(batch, 3, 4, 0, 1 << 20).last == 3
        assert (applier.counts["inserted"], applier.counts["updated"]) == (12, 1)
        assert follower.apply(batch, 4, 4, 0, 1 << 20) is None
        assert follower.apply(batch, 4, 4).last == 4


def follower_of(schema: Any = KEY_AND_TEXT) -> tuple[LogFollower, Applier]:
    rows, layout = MemRowSet(), RowLayout(schema)
    rows.add_layout(layout)
    applier = Applier(rows, layout)
    return LogFollower(LoggedWrites(applier)), applier


def test_a_follower_stops_before_a_schema_change_and_resumes_after_it() -> None:
    log = CraftedLog()
    log.operation(1)
    log.write([(RowOp.INSERT, {0: int64(1), 1: b"one"})])
    log.alter(KEY_AND_TEXT, 1)
    log.write([(RowOp.INSERT, {0: int64(2), 1: b"two"})])
    follower, applier = follower_of()
    first = follower.apply(batch_of(log), 1, 4)
    assert (first.last, first.timestamp, applier.counts["inserted"]) == (2, log.entries[1].replicate.timestamp, 1)
    assert [entry.commit.op_type for entry in entries_of(first.commits)] == [1, 3]
    assert follower.apply(batch_of(log), 3, 4) == (2, 0, b"", 0, True, [])
    assert (follower.apply(batch_of(log), 4, 4).last, applier.counts["inserted"]) == (4, 2)


def test_a_missing_operation_and_a_transaction_are_refused() -> None:
    log = CraftedLog(next_index=5)
    log.write([(RowOp.INSERT, {0: int64(1), 1: b"one"})])
    log.operation(6)
    follower, _ = follower_of()
    with pytest.raises(BadFormat, match=r"operation 1\.4 "):
        follower.apply(batch_of(log), 4, 6)
    with pytest.raises(Unsupported, match=r"operation 1\.6 .*transaction"):
        follower.apply(batch_of(log), 5, 6)


def test_a_write_with_a_commit_is_applied_as_the_commit_records() -> None:
    """The rows of flushed stores are passed over, and what cannot have happened is a contradiction."""
    log = CraftedLog()
    request = log.write([(RowOp.INSERT, {0: int64(1), 1: b"one"})]).replicate.write_request.SerializeToString()
    results: Any = message_class("kudu.tablet.TxResultPB")()
    store = results.ops.add().mutated_stores.add(mrs_id=3)
    _, applier = follower_of()
    with pytest.raises(InternalError):
        LoggedWrites(applier).apply_request(request, 1, 1, 10, results.SerializeToString())
    writes = LoggedWrites(applier, NamedStores(3))
    assert writes.apply_request(request, 1, 1, 10, results.SerializeToString()) is None
    assert applier.counts["inserted"] == 0
    store.mrs_id = 4
    assert writes.apply_request(request, 1, 2, 20, results.SerializeToString()) is None
    assert applier.counts["inserted"] == 1
    with pytest.raises(Contradiction):
        writes.apply_request(request, 1, 3, 30, results.SerializeToString())


def test_more_client_schemas_than_the_cache_holds_are_applied_correctly() -> None:
    """More schemas than are remembered at a time."""
    log = CraftedLog()
    schemas = []
    for count in range(70):
        builder = kudu.schema_builder()
        builder.add_column("k", kudu.int64, nullable=False).primary_key()
        builder.add_column("v", kudu.string, default="x" * count)
        schemas.append(builder.build())
    for key in range(200):
        log.write([(RowOp.INSERT, {0: int64(key), 1: b"one"})], schemas[key % 70])
    follower, applier = follower_of()
    assert follower.apply(batch_of(log), 1, 200).last == 200
    assert applier.counts["inserted"] == 200
