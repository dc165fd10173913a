"""Bootstrap of logs whose timestamps are not ordered by index, as a Kudu leader writes them."""
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.tablet.store_follower import SECOND, Follower
from support.tablet.write_requests import inserts, write_request

from kudu_storage import Tablet
from kudu_storage.common.protos import message_class
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.files.layout import find_tablets
from kudu_storage.recovery.rebuilds.rebuild import rebuild
from kudu_storage.replay import replay
from kudu_storage.replay.comparison import compare_replicas
from kudu_storage.schema.row_codec import RowOp

COMMIT_WAIT = 2
CHANGED = [(1, "new"), (3, "waits")]


@pytest.fixture
def follower(tmp_path: Path) -> Iterator[Follower]:
    made = Follower(tmp_path / "fs")
    yield made
    made.store.close()


def flush_and_collect_a_future_write(follower: Follower) -> None:
    """Afterwards a rowset holds a later timestamp than any in the log."""
    future = follower.append(inserts((3, "waits"), external_consistency_mode=COMMIT_WAIT), ahead=9 * SECOND)
    follower.append(inserts((1, "old"), (2, "old")))
    follower.apply()
    follower.flush_and_collect()
    assert follower.store.log.first_index > future.id.index


def change_flushed_rows(follower: Follower) -> None:
    follower.append(write_request([(RowOp.UPDATE, (1, "new")), (RowOp.DELETE, (2,))]))


@pytest.mark.parametrize("is_pending_at_restart", [False, True])
def test_a_replica_applies_writes_that_follow_a_flushed_future_write(follower: Follower,
                                                                     is_pending_at_restart: bool) -> None:
    flush_and_collect_a_future_write(follower)
    if is_pending_at_restart:
        change_flushed_rows(follower)
    follower.open()
    if not is_pending_at_restart:
        change_flushed_rows(follower)
    follower.apply()
    assert follower.rows() == CHANGED


def test_replay_and_the_embedded_tablet_apply_them_too(follower: Follower, tmp_path: Path) -> None:
    flush_and_collect_a_future_write(follower)
    change_flushed_rows(follower)
    follower.store.close()
    root = tmp_path / "fs"
    replayed = replay(root, data_dirs=[root], include_pending=True)
    assert replayed.report.problems == [] and replayed.tablet is not None
    assert list(replayed.tablet.rows()) == CHANGED
    with Tablet.open(root) as tablet:
        assert tablet.scanner().ordered().read_all_tuples() == CHANGED


def test_a_rebuilt_log_promises_no_order_that_its_pending_writes_break(follower: Follower, tmp_path: Path) -> None:
    follower.append(inserts((3, "waits"), external_consistency_mode=COMMIT_WAIT), ahead=9 * SECOND)
    follower.append(inserts((1, "old"), (2, "old")))
    follower.apply()
    pending = follower.append(write_request([(RowOp.UPDATE, (1, "new")), (RowOp.DELETE, (2,))]))
    follower.store.close()
    blocks = open_block_manager([tmp_path / "fs"], read_only=True)
    rebuild(find_tablets(tmp_path / "fs")[0], tmp_path / "rebuilt", blocks=blocks)
    blocks.close()
    follower.open(tmp_path / "rebuilt")
    assert follower.store.clean_at_start <= pending.timestamp
    follower.apply()
    assert follower.rows() == CHANGED


@pytest.mark.parametrize("lagging_has_the_log", [False, True])
def test_a_replica_that_lags_behind_a_future_write_compares_equal(follower: Follower, tmp_path: Path,
                                                                  lagging_has_the_log: bool) -> None:
    follower.append(inserts((1, "old"), (2, "old")))
    future = follower.append(inserts((3, "waits"), external_consistency_mode=COMMIT_WAIT), ahead=9 * SECOND)
    if lagging_has_the_log:
        change_flushed_rows(follower)
        follower.append(inserts((4, "pending")))
    follower.apply(future.id.index)
    follower.store.close()
    shutil.copytree(tmp_path / "fs", tmp_path / "lagging")
    follower.open()
    if not lagging_has_the_log:
        change_flushed_rows(follower)
    follower.apply(future.id.index + 1)
    follower.store.close()
    assert compare_replicas([tmp_path / "fs", tmp_path / "lagging"]).is_equal


def test_after_a_lost_log_tail_only_rows_that_have_a_write_skip_it(follower: Follower, tmp_path: Path) -> None:
    """The rowset has later changes than the lost insert and update, but not of their rows."""
    follower.append(inserts((1, "old"), (2, "old"), (3, "old"), (4, "old")))
    follower.append(write_request([(RowOp.DELETE, (2,))]))
    follower.apply()
    store = follower.store
    store.maintenance.flush_memory()
    follower.open()
    store, log = follower.store, follower.store.log.path
    shutil.copytree(log, tmp_path / "synced")
    lost = [follower.append(inserts((2, "again"))),                     # into the MemRowSet, which is not flushed
            follower.append(write_request([(RowOp.UPDATE, (4, "first"))])),
            follower.append(write_request([(RowOp.UPDATE, (4, "second"))])),
            follower.append(write_request([(RowOp.UPDATE, (3, "waits"))], external_consistency_mode=COMMIT_WAIT),
                            ahead=9 * SECOND)]
    follower.apply()
    (rowset,) = store.rows.view.flushed
    store.maintenance.flush_deltas(rowset.id)
    lost.append(follower.append(write_request([(RowOp.UPDATE, (1, "new"))])))
    store.close()
    shutil.copytree(tmp_path / "synced", log + ".recovery")
    follower.open()
    for message in lost:
        follower.store.log.append_replicate(message).wait()
        follower.apply()
        assert follower.rows()[-1] == (4, "second")
        follower.store.maintenance.compact_columns(rowset.id, [1])
    assert follower.rows() == [(1, "new"), (2, "again"), (3, "waits"), (4, "second")]


def test_clean_time_follows_only_operations_whose_timestamps_are_in_order(follower: Follower) -> None:
    ordered = follower.append(inserts((1, "one"))).timestamp
    follower.append(inserts((2, "waits"), external_consistency_mode=COMMIT_WAIT), ahead=9 * SECOND)
    follower.store.log.append_replicate(message_class("kudu.consensus.ReplicateMsg")(
        id={"term": 1, "index": 3}, timestamp=ordered + SECOND, op_type="CHANGE_CONFIG_OP")).wait()
    assert max(applied.ordered for applied in follower.store.applier.apply(3)) == ordered
    follower.open()
    assert follower.store.clean_at_start == ordered + 1
