"""The verdict on a replica's files is safe for every combination of their states, and its record survives faults."""
import errno
import itertools
import json
from pathlib import Path

import pytest

from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.errors import NoSpace
from kudu_storage.fs import Disk
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.verdict import Losses, ReplicaFiles, State, Way, judge_replica
from kudu_storage.wal import loss_record
from kudu_storage.wal.loss_record import read_losses, record_losses
from kudu_storage.wal.number_file import NumberFile

BOTH, TABLET_ID = (False, True), "ab" * 16
VALUES = {
    "log": (State.INTACT, State.EMPTY, State.MISSING, State.CORRUPT),
    "snapshot": (State.INTACT, State.MISSING, State.CORRUPT), "metadata": (State.INTACT, State.MISSING, State.CORRUPT),
    "losses": [Losses(is_loading=is_loading, had_snapshot=had) for is_loading in BOTH for had in BOTH],
    "has_peers": BOTH, "term": (0, 2), "config_index": (-1, 5), "is_admitted": BOTH, "has_vote_floor": BOTH,
    "log_end": (None, MINIMUM_OPID, OpId(2, 9), OpId(3, 9)), "is_log_complete": BOTH, "state_index": (None, 0, 7),
    "is_state_ahead": BOTH}


def is_possible(files):
    return (files.log is State.INTACT or not files.is_log_complete) and (files.state_index or not files.is_state_ahead)


def test_each_combination_of_states_has_a_safe_verdict_that_gives_up_no_more_than_it_must():
    assert tuple(VALUES) == ReplicaFiles._fields
    ways = set()
    for files in filter(is_possible, itertools.starmap(ReplicaFiles, itertools.product(*VALUES.values()))):
        way, replaced = judge_replica(files)
        ways.add(way)
        is_on_disk, end = files.state_index is not None, files.log_end
        has_lost_votes = files.metadata is not State.INTACT or (end or MINIMUM_OPID).term > files.term \
            or files.is_state_ahead
        is_state_bad = is_on_disk and files.snapshot is State.MISSING and (
            files.losses.is_loading or (files.losses.had_snapshot and not files.state_index))
        if not files.has_peers:
            assert not replaced, files
            assert way is (Way.REFUSE if judge_replica(files._replace(has_peers=True)).way else Way.START), files
            continue
        assert way is not Way.REFUSE and (way is Way.START_OVER) == has_lost_votes, files
        assert (kinds.CONSENSUS_METADATA in replaced) == has_lost_votes, files
        assert files.log is not State.CORRUPT or kinds.SEGMENT in replaced, files
        assert files.snapshot is not State.CORRUPT or kinds.SNAPSHOT in replaced, files
        # A log is given up only behind a floor, and a state on disk is never rebuilt from a log alone.
        assert kinds.SEGMENT not in replaced or way > Way.REFILL or end is not None, files
        assert kinds.SNAPSHOT not in replaced or not is_on_disk or way > Way.REFILL, files
        assert kinds.SNAPSHOT not in replaced or kinds.SEGMENT in replaced or files.is_log_complete, files
        if way is Way.START:
            assert not replaced and not (is_state_bad and (files.is_admitted or files.log is State.INTACT)), files
            if files.log is not State.INTACT and files.is_admitted and not files.has_vote_floor:
                assert files.config_index < 0 and files.snapshot is State.MISSING, files
                assert files.log is State.EMPTY or not files.term, files
        elif not has_lost_votes:
            assert files.log is not State.INTACT or files.snapshot is State.CORRUPT or is_state_bad, files
            assert files.snapshot is not State.INTACT or kinds.SNAPSHOT not in replaced, files
    assert ways == set(Way)


@pytest.fixture
def log(tmp_path):
    for name in f"wals/{TABLET_ID}", "snapshots", "outcomes":
        (tmp_path / name).mkdir(parents=True)
    return str(tmp_path / "wals" / TABLET_ID)


@pytest.mark.parametrize("loading_in", [".", "snapshots"])
def test_the_markers_of_earlier_releases_become_one_record(tmp_path, log, loading_in):
    for kind in kinds.UNSYNCED, kinds.LOST_TAIL, kinds.DIVERGED:
        Path(kind.path(log)).touch()
    NumberFile(kinds.FORMER_END.path(log)).write(9, Disk(), details=b"2")
    (tmp_path / loading_in / f"{TABLET_ID}.loading").touch()
    (outcomes := tmp_path / "outcomes" / TABLET_ID).write_text(
        json.dumps({"versions": {"a": 1, "\0" + json.dumps({"had_snapshot": True, "group_id": 77}): 0}}))
    assert read_losses(log) == (losses := Losses(OpId(2, 9), True, True, True, True, True, 77))
    record_losses(log, Disk(), reached=OpId(1, 20), is_loading=False)
    outcomes.unlink()
    assert [path.name for path in tmp_path.rglob("*") if path.is_file()] == [kinds.LOSSES.name]
    assert read_losses(log) == losses._replace(is_loading=False)


def test_the_record_changes_on_a_full_disk(log, monkeypatch):
    def fail(*_, **__):
        raise NoSpace(f"errno {errno.ENOSPC}")

    record_losses(log, Disk())
    monkeypatch.setattr(loss_record, "replace_file", fail)
    largest = Losses(OpId(1 << 62, 1 << 62), group_id=(1 << 64) - 1)
    record_losses(log, Disk(), **largest._asdict())
    assert read_losses(log) == largest


def test_a_corrupt_record_counts_as_that_of_a_crashed_machine_and_is_replaced(log):
    Path(kinds.LOSSES.path(log)).write_bytes(b"garbage")
    assert read_losses(log) == Losses(may_lack_tail=True)
    record_losses(log, Disk(), may_lack_tail=False)
    assert read_losses(log) == Losses()
