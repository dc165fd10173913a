"""Tablets that are rebuilt with a new identity: from segments alone, or as of an earlier time."""
import json
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.files.truth import GOLDEN
from support.sharing import people_schema
from support.wal.crafted_log import KEY_AND_TEXT, CraftedLog, int64

from kudu_storage import Tablet, rebuild
from kudu_storage.cli.local_replica.command import export
from kudu_storage.cli.replay import replay as command
from kudu_storage.common.hybrid_time import from_micros, time_text
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files.layout import find_tablets
from kudu_storage.fs.superblock import Superblock, read_superblock
from kudu_storage.replay import replay
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema

IN_2026 = from_micros(1_795_399_200_000_000)


def run(*arguments: object) -> Result:
    return CliRunner().invoke(command, [*map(str, arguments), "--quiet"])


def segments_of(replica: str, directory: Path) -> Path:
    return Path(shutil.copytree(min((GOLDEN / replica / "wals").iterdir()), directory / "segments"))


def superblocks(root: Path) -> list[Superblock]:
    return [read_superblock(path) for path in (root / "tablet-meta").iterdir()]


@pytest.mark.parametrize("replica", ["r03_replaced_ops/t1", "s09_autoincrement_immutable/t1",
                                     "s15_flushed_partial_replay/t1"])
def test_segments_alone_become_a_tablet_that_opens_and_has_a_new_identity(replica: str, tmp_path: Path) -> None:
    segments, out = segments_of(replica, tmp_path), tmp_path / "out"
    done = run(segments, "--rebuild", out)
    assert done.exit_code == 0, done.output
    assert "name is unknown" in done.output and "partition is unknown" in done.output
    with Tablet.open(out, maintenance="manual") as tablet:
        assert tablet.checksum() == replay(segments).report.checksum
    [new], old = find_tablets(out), find_tablets(GOLDEN / replica)[0]
    [voter] = read_consensus_metadata(new.cmeta_path).peers
    assert new.tablet_id != old.tablet_id
    assert voter.uuid not in [peer.uuid for peer in read_consensus_metadata(old.cmeta_path).peers]
    # Its own log must not pass for the whole history.
    assert "not rebuilt: " in run(shutil.copytree(new.wal_dir, tmp_path / "again"), "--rebuild", out).output


def test_a_tablet_as_of_an_earlier_time_has_the_columns_and_rows_of_then_and_takes_writes(tmp_path: Path) -> None:
    log = CraftedLog(timestamp=IN_2026)
    for key in range(3):
        log.applied([(RowOp.INSERT, {0: int64(key), 1: b"kept"})])
    at = log.timestamp
    log.applied([(RowOp.DELETE, {0: int64(1)})])
    log.commit(log.alter(Schema(KEY_AND_TEXT.columns[:1]), 1))
    arguments = (log.save(tmp_path), "--rebuild", tmp_path / "out", "--at", at, "--table-name", "before")
    done = run(*arguments)
    assert done.exit_code == 0 and "name is unknown" not in done.output, done.output
    assert "already holds a table named 'before'" in str(run(*arguments).exception)
    with Tablet.open(tmp_path / "out", table_name="before", maintenance="manual") as tablet:
        tablet.new_session("sync").apply(tablet.new_insert({"k": 3, "v": "kept"}))
        assert sorted(tablet.scanner().read_all_tuples()) == [(key, "kept") for key in range(4)]


def test_a_tablet_as_of_the_time_of_its_last_flushed_write_lacks_that_write(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "source", people_schema(), maintenance="manual", segment_size="16KiB",
                       compression="none") as tablet:
        for _ in range(4):
            tablet.upsert((1, "x" * 10_000))
        tablet.upsert((1, "kept"))
        tablet.insert((2, "left out"))
        at = tablet.log.get(tablet.log.last.index).timestamp
        tablet.flush()
        tablet.log.gc()
        assert tablet.log.first_index > 1       # Otherwise the log alone would be replayed.
    rebuild(tmp_path / "source", tmp_path / "out", at=at)
    with Tablet.open(tmp_path / "out", maintenance="manual") as tablet:
        assert tablet.scanner().read_all_tuples() == [(1, "kept")]


def test_a_tablet_from_the_history_of_rowsets_refuses_earlier_snapshots(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "source", people_schema(), maintenance="manual", segment_size="16KiB",
                       compression="none") as tablet:
        times = []
        for _ in range(4):
            tablet.upsert((1, "x" * 10_000))
            times.append(tablet.now())
        tablet.flush()
        assert tablet.log.gc().segments
    rebuild(tmp_path / "source", tmp_path / "out", at=times[2])
    with Tablet.open(tmp_path / "out", maintenance="manual") as tablet, pytest.raises(InvalidArgument, match="history"):
        tablet.scanner().set_snapshot(times[0]).read_all_tuples()


def test_tablets_with_metadata_keep_their_partitions_and_stay_one_table(tmp_path: Path) -> None:
    source = GOLDEN / "s06_partitioned" / "t1"
    assert run(source, "--rebuild", tmp_path / "out", "--new-identity").exit_code == 0
    old, new = superblocks(source), superblocks(tmp_path / "out")
    assert {(one.table_name, one.partition) for one in new} == {(one.table_name, one.partition) for one in old}
    [table_id] = {one.table_id for one in new}
    assert table_id != old[0].table_id and not {one.tablet_id for one in new} & {one.tablet_id for one in old}


def test_pending_operations_of_segments_alone_are_named_and_added_on_request(tmp_path: Path) -> None:
    segments = segments_of("s14_replicate_without_commit/crashed", tmp_path)
    text = run(segments, "--rebuild", tmp_path / "without", "--exclude-pending").output
    assert ": 49 rows" in text and "--include-pending adds them" in text
    assert ": 50 rows" in run(segments, "--rebuild", tmp_path / "with", "--include-pending").output


def test_segments_that_do_not_go_back_to_the_first_operation_are_refused(tmp_path: Path) -> None:
    done = run(segments_of("s16_log_gc/t1", tmp_path), "--rebuild", tmp_path / "out")
    assert done.exit_code == 1 and "does not go back to operation 1" in done.output
    assert not (tmp_path / "out").exists()


@pytest.fixture
def east_of_utc() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1")
        time.tzset()
        yield
    time.tzset()


def three_inserts(directory: Path) -> tuple[Path, list[int]]:
    """Return a log and the timestamps of its operations."""
    log, timestamps = CraftedLog(timestamp=IN_2026), []
    for key in range(3):
        timestamps.append(log.timestamp)
        log.applied([(RowOp.INSERT, {0: int64(key), 1: b"kept"})])
    return log.save(directory), timestamps


@pytest.mark.usefixtures("east_of_utc")
@pytest.mark.parametrize("text", ["2026-11-23 14:59:24", "2026-11-23", "1795399200", "1795399200412000", "20261123",
                                  "2026-11-23+02:00"])
def test_an_ambiguous_time_is_refused_for_a_rebuild_and_draws_a_warning_otherwise(text: str, tmp_path: Path) -> None:
    source, _ = three_inserts(tmp_path)
    done = run(source, "--at", text, "--rebuild", tmp_path / "out")
    assert done.exit_code == 2 and f"--at {text} is read as" in done.stderr and not (tmp_path / "out").exists()
    for done in (run(source, "--at", text), CliRunner().invoke(export, ["--at", text, "none"])):
        assert f"warning: --at {text} is read as" in done.stderr
    assert run(source, "--at", text).exit_code == 0


@pytest.mark.usefixtures("east_of_utc")
def test_the_report_gives_the_time_used_and_that_of_the_last_operation(tmp_path: Path) -> None:
    source, (_, at, last) = three_inserts(tmp_path)
    done = run(source, "--at", at, "--rebuild", tmp_path / "out")
    assert f"as of {time_text(at)} (hybrid time {at}); the last operation is at {time_text(last)}" in done.stdout
    done = run(source, "--at", last + 1, "--report", "json")
    report = json.loads(done.stdout)
    assert (report["at"], report["last_timestamp"], report["rows"], done.stderr) == (last + 1, last, 3, "")
    assert f"in the log is at {time_text(last)}" in run(source, "--rebuild", tmp_path / "all").stdout


@pytest.mark.parametrize("is_late", [False, True])
def test_a_time_outside_the_log_is_refused_for_a_rebuild_and_draws_a_warning_otherwise(is_late: bool,
                                                                                       tmp_path: Path) -> None:
    source, (first, _, last) = three_inserts(tmp_path)
    at, cause = (last + 2, f"the log ends at {time_text(last)}") if is_late else (first, "did not exist")
    done = run(source, "--at", at)
    assert done.exit_code == 0 and cause in done.stderr
    done = run(source, "--at", at, "--rebuild", tmp_path / "out")
    assert done.exit_code == 1 and cause in done.stdout and not (tmp_path / "out").exists()
    done = run(source, "--at", at, "--rebuild", tmp_path / "out", "--allow-short-log")
    assert cause in done.stdout and (done.exit_code == 0) == (tmp_path / "out").exists() == is_late
