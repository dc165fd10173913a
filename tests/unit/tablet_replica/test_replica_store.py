"""The files' half of a replicated tablet, given logs that only a lagging follower or a Kudu leader makes."""
import shutil
import threading
from pathlib import Path

import pytest
from support.commands import succeeds
from support.tablet.store_follower import SECOND, Follower
from support.tablet.write_requests import SCHEMA, alter_request, inserts, request_id, wider, write_request

from kudu_storage import Log
from kudu_storage.common.protos import message_class
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.tablet.bootstrap import recovered_rows
from kudu_storage.tablet.replica.replicated import STALE, recovery
from kudu_storage.tablet.replica.replicated.log_retention import REPLACED_OWNER
from kudu_storage.wal.log import BaseLog

WIDE = wider(SCHEMA, "n")


@pytest.fixture
def follower(tmp_path):
    made = Follower(tmp_path / "fs")
    yield made
    made.store.close()


@pytest.mark.parametrize("reopened", [False, True])
def test_a_schema_change_stays_in_the_log_while_a_header_lacks_it(follower, reopened):
    follower.append(alter_request(WIDE, 1))
    for key in range(10):
        follower.append(inserts((key, "x" * 9000, key), schema=WIDE))
    follower.apply(8)
    if reopened:
        follower.open()
    follower.store.maintenance.flush_memory()
    assert follower.store.kept.collect_log() == 0
    for key in range(10, 14):
        follower.append(inserts((key, "x" * 9000, key), schema=WIDE))
    follower.apply()
    follower.store.maintenance.flush_memory()
    assert follower.store.kept.collect_log() > 0
    follower.open()
    assert [row[2] for row in follower.rows()] == list(range(14))


def test_a_schema_change_stays_in_the_log_although_the_newest_header_has_it(follower):
    follower.append(alter_request(WIDE, 1))
    for key in range(14):
        follower.append(inserts((key, "x" * 9000, key), schema=WIDE))
        if key == 9:
            follower.apply(6)
    follower.store.maintenance.flush_memory()
    follower.apply()
    follower.store.kept.collect_log()
    follower.open()
    assert [row[2] for row in follower.rows()] == list(range(14))


@pytest.mark.parametrize("name", ["write-results", "log-start"])
def test_opening_deletes_the_files_that_a_crash_left_unfinished(follower, tmp_path, name):
    unfinished = tmp_path / follower.store.log.path / f".kudu-storage.{name}.kudutmp.c6ae5e4b"
    unfinished.write_bytes(b"torn")
    follower.open()
    assert not unfinished.exists()


def test_a_schema_change_that_the_superblock_has_and_no_commit_is_finished(follower, monkeypatch):
    follower.append(inserts((1, "one")))
    follower.apply()
    follower.append(alter_request(WIDE, 1))
    monkeypatch.setattr(follower.store.applier, "_commit", lambda _: None)
    follower.apply()
    follower.open()
    assert follower.store.rows.applied_index == 1
    follower.append(alter_request(SCHEMA, 1))       # outdated
    follower.append(inserts((2, "two", 2), schema=WIDE))
    follower.apply()
    follower.open()
    assert follower.rows() == [(1, "one", None), (2, "two", 2)]


@pytest.mark.parametrize("bytes_max", [0, recovery.PENDING_BYTES_MAX])
@pytest.mark.parametrize(("version", "has_commit"), [(3, True), (2, False), (3, False)])
def test_a_commit_that_outlives_its_schema_change_does_not_hinder_the_next_change(follower, monkeypatch, version,
                                                                                  has_commit, bytes_max):
    monkeypatch.setattr(recovery, "PENDING_BYTES_MAX", bytes_max)

    def apply_and_lose_commit():
        monkeypatch.setattr(follower.store.applier, "_commit", lambda _: None)
        follower.apply()

    follower.append(inserts((1, "one")))
    follower.apply()
    follower.append(alter_request(WIDE, 1))
    apply_and_lose_commit()
    follower.open()
    follower.append(inserts((2, "two", 2), schema=WIDE))
    follower.apply()        # The first COMMIT is in a new segment.
    follower.store.maintenance.flush_memory()
    assert follower.store.kept.collect_log() > 0
    follower.append(alter_request(wider(WIDE, "m"), version))
    follower.apply() if has_commit else apply_and_lose_commit()
    follower.open()
    follower.apply()
    assert follower.rows() == [(1, "one", None, None), (2, "two", 2, None)]


def test_a_superblock_older_than_its_log_is_brought_up_to_date(follower):
    path = Path(follower.store.metadata.path)
    before = path.read_bytes()
    follower.append(alter_request(WIDE, 1, new_table_name="u"))
    follower.apply()
    path.write_bytes(before)
    follower.open()
    assert (follower.store.metadata.message.schema_version, follower.store.metadata.table_name) == (1, "u")


def test_a_write_behind_one_of_the_future_is_not_lost_in_a_flush(follower, monkeypatch):
    store = follower.store
    ordered = follower.append(inserts((1, "old"))).timestamp
    follower.append(inserts((2, "waits"), external_consistency_mode=2), ahead=100 * SECOND)
    assert max(applied.ordered for applied in store.applier.apply(2)) == ordered
    follower.append(write_request([(RowOp.UPDATE, (1, "new"))]))
    begin, applying = store.maintenance._begin, threading.Thread(target=follower.apply)

    def with_a_write_after_it(*arguments):
        rewrite = begin(*arguments)
        assert store.applier.apply(3)[-1].stopped
        applying.start()
        return rewrite

    monkeypatch.setattr(store.maintenance, "_begin", with_a_write_after_it)
    store.maintenance.flush_memory()
    applying.join()
    assert follower.rows() == [(1, "new"), (2, "waits")]
    follower.append(write_request([(RowOp.UPDATE, (1, "pending"))]))
    follower.open()
    follower.apply()
    assert follower.rows() == [(1, "pending"), (2, "waits")]


def test_operations_before_a_commit_that_came_out_of_turn_are_applied_at_the_start(follower):
    for key in 1, 2, 3:
        follower.append(inserts((key, "x")), id_of_request=request_id(key))
    follower.store.log.append_commit(message_class("kudu.consensus.CommitMsg")(
        op_type=3, commited_op_id={"term": 1, "index": 2}, result={"ops": [{"mutated_stores": [{"mrs_id": 0}]}]}))
    for _ in range(2):
        follower.open()
        assert follower.rows() == [(1, "x"), (2, "x")]
        assert [follower.store.results.find(b"c", key) is not None for key in (1, 2, 3)] == [True, True, False]


def test_a_backlog_is_not_loaded_at_the_start_except_before_a_commit(follower, monkeypatch):
    loaded = []

    def recover_rows(*arguments, **options):
        recovered = recovered_rows.recover_rows(*arguments, **options)
        loaded.extend(operation.request is not None for operation in recovered.pending)
        return recovered

    monkeypatch.setattr(recovery, "PENDING_BYTES_MAX", 0)
    monkeypatch.setattr(recovery, "recover_rows", recover_rows)
    follower.append(inserts((1, "x")))
    follower.append(alter_request(WIDE, 1))
    for key in 3, 4:
        follower.append(inserts((key, "x", key), schema=WIDE))
    follower.store.log.append_commit(message_class("kudu.consensus.CommitMsg")(
        op_type=3, commited_op_id={"term": 1, "index": 3}, result={"ops": [{"mutated_stores": [{"mrs_id": 0}]}]}))
    follower.open()
    assert loaded == [False, True, False, False] and follower.rows() == [(1, "x", None), (3, "x", 3)]
    follower.apply()
    assert follower.rows()[2:] == [(4, "x", 4)]


def test_operations_that_were_flushed_and_lost_from_the_log_are_not_applied_twice(follower, tmp_path):
    follower.append(inserts((1, "one")))
    follower.apply()
    follower.open()
    log = follower.store.log.path
    shutil.copytree(log, tmp_path / "before")
    lost = [follower.append(inserts((2, "two"))), follower.append(write_request([(RowOp.DELETE, (2,))]))]
    follower.apply()
    follower.store.maintenance.flush_memory()
    follower.store.close()
    shutil.copytree(tmp_path / "before", log + ".recovery")      # as a Kudu server that is starting leaves it
    follower.open()
    for message in lost:
        follower.store.log.append_replicate(message).wait()
        follower.apply()
        assert follower.rows() == [(1, "one")]
    follower.append(inserts((2, "again")))
    follower.apply()
    assert follower.rows() == [(1, "one"), (2, "again")]


@pytest.mark.parametrize("bytes_max", [0, recovery.PENDING_BYTES_MAX])
def test_a_pending_schema_change_is_not_taken_for_a_later_one_that_the_log_has_lost(follower, monkeypatch, tmp_path,
                                                                                    bytes_max):
    monkeypatch.setattr(recovery, "PENDING_BYTES_MAX", bytes_max)
    widest, log = wider(WIDE, "m"), follower.store.log.path
    follower.append(alter_request(WIDE, 1))
    follower.open()
    shutil.copytree(log, tmp_path / "before")
    follower.append(alter_request(widest, 2))
    follower.apply()
    follower.store.close()
    shutil.copytree(tmp_path / "before", log + ".recovery")
    follower.open()
    follower.append(inserts((1, "one", 2, 3), schema=widest))
    follower.apply()
    follower.open()
    assert follower.rows() == [(1, "one", 2, 3)]


def test_responses_go_stale_after_ten_minutes_and_clients_expire_after_an_hour(follower):
    found = []
    for number, seconds in enumerate([0, 500, 700, 3700]):
        follower.append(inserts((number, "x")), seconds * SECOND, request_id(0, client=str(number)))
        follower.apply()
        found.append(follower.store.results.find(b"0", 0))
    assert found[0] and found[1:] == [found[0], STALE, None]


def test_responses_that_a_client_has_acknowledged_are_dropped(follower):
    for number in range(100):
        follower.append(inserts((number, "x")), id_of_request=request_id(number, max(number - 3, 0)))
    follower.apply()
    ((_, stale_below, _, responses),) = follower.store.results.remembered()
    assert stale_below == 96 and {96, 97, 98, 99} <= responses.keys() and len(responses) < 10


def test_log_gc_keeps_the_oldest_unflushed_write_wherever_it_is_in_its_segment(follower):
    count = 0
    for flushed_count in range(1, 5):
        for number in range(flushed_count + 4):
            if number == flushed_count:
                follower.store.maintenance.flush_memory()
            follower.append(inserts((count, "x" * 9000)))
            follower.apply()
            count += 1
        follower.store.kept.collect_log()
        follower.open()
        assert [row[0] for row in follower.rows()] == list(range(count))


def test_a_restart_after_log_gc_of_a_schema_change_keeps_the_retained_segments(follower):
    follower.append(alter_request(WIDE, 1))
    for key in range(10):
        follower.apply()
        follower.store.maintenance.flush_memory()
        follower.append(inserts((key, "x" * 9000, key), schema=WIDE))
    assert follower.store.kept.collect_log() > 0
    retained = follower.store.log.first_index, follower.store.log.last
    follower.open()
    assert (follower.store.log.first_index, follower.store.log.last) == retained
    follower.apply()
    assert [row[2] for row in follower.rows()] == list(range(10))


def replace_across_segments(follower, begins_with_replaced):
    for key in range(3):
        follower.append(inserts((key, "x" * 20_000)))
    follower.apply(1)
    if begins_with_replaced:
        follower.append(inserts((3, "old")))
    for key in range(1, 5):
        follower.append(inserts((key, "new")), replaces=2 if key == 1 else None)
    follower.apply()
    follower.store.maintenance.flush_memory()


@pytest.mark.parametrize("begins_with_replaced", [False, True])
def test_log_gc_retains_replaced_operations_as_long_as_their_replacements(follower, begins_with_replaced):
    replace_across_segments(follower, begins_with_replaced)
    follower.store.kept.collect_log()
    assert [facts.first_index for facts in follower.store.log.segments()] == [2, 3, 2]
    assert not follower.store.log.gc_plan().remove      # Maintenance would otherwise repeat it without effect.
    for key in (5, 6):
        follower.append(inserts((key, "x" * 20_000)))
    follower.apply()
    follower.store.maintenance.flush_memory()
    follower.store.kept.collect_log()
    assert follower.store.log.first_index == 7


@pytest.mark.parametrize("begins_with_replaced", [False, True])
def test_a_log_is_replayed_although_it_has_lost_replaced_operations(follower, begins_with_replaced):
    replace_across_segments(follower, begins_with_replaced)
    follower.store.kept.move_anchors()
    follower.store.kept._anchors.pop(REPLACED_OWNER).release()
    follower.store.log.gc()
    assert len(follower.store.log.segments()) == 1
    follower.append(inserts((5, "new")))
    follower.apply()
    follower.open()
    assert follower.rows()[1:] == [(key, "new") for key in range(1, 6)]
    assert [(entry.term, entry.index) for entry in follower.store.log.read()] == [(2, index) for index in range(2, 7)]
    succeeds("replay", str(follower.roots.wal_root))
    succeeds("wal", "verify", follower.store.log.path)


@pytest.mark.parametrize(("anchored", "plan_count"), [(1, 1), (3, 1), (3, 2)])
def test_log_gc_keeps_a_schema_change_whenever_an_anchor_is_released(follower, monkeypatch, anchored, plan_count):
    for key in range(2):
        follower.append(inserts((key, "x" * 20_000)))
    follower.append(alter_request(WIDE, 1))
    copy = follower.store.log.anchor(anchored, "a tablet copy")
    for key in range(2, 12):
        follower.append(inserts((key, "x" * 9000, key), schema=WIDE))
    follower.apply(10)
    follower.store.maintenance.flush_memory()
    plans, gc_plan = [], Log.gc_plan

    def plan_and_release(log):
        plans.append(gc_plan(log))
        if len(plans) == plan_count:
            copy.release()
        return plans[-1]

    monkeypatch.setattr(BaseLog, "gc_plan", plan_and_release)
    follower.store.kept.collect_log()
    assert follower.store.log.first_index <= 3
    follower.open()
    follower.apply()
    assert len(follower.rows()) == 12
