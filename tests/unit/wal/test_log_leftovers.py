"""Files below the manifest's start that do not connect to the log are left out, and set aside by recovery."""
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from support.commands import run_ours

from kudu_storage import Log, Tablet, schema_of
from kudu_storage.errors import CorruptionError
from kudu_storage.replay import replay
from kudu_storage.wal.manifest import MANIFEST_NAME
from kudu_storage.wal.survey import survey_log
from kudu_storage.wal.tools.offline_log import OfflineLog
from kudu_storage.wal.tools.verify import verify

TABLET_ID = "a" * 32


def segment(directory: Path, sequence: int) -> Path:
    return directory / f"wal-{sequence:09d}"


def write(path: Path, durability: str = "fsync") -> Path:
    """Write five segments of two entries, collect the first three, and return a copy from before that."""
    with Log.open(path, create=True, segment_size="16KiB", compression="none", tablet_id=TABLET_ID,
                  durability=durability) as log:
        for _ in range(10):
            log.append(bytes(7000)).wait()
        earlier = shutil.copytree(path, path.with_suffix(".earlier"), ignore=shutil.ignore_patterns("index.*"))
        with log.anchor(7, "test"):
            assert log.gc().segments == 3
    return earlier


def put_back(log: Path, earlier: Path) -> None:
    for sequence in 1, 2, 3:
        shutil.copy(segment(earlier, sequence), log)


def cut_after_first_entry(path: Path) -> None:
    with survey_log(path.parent) as survey:
        [chunk] = survey.members[1].scan()
    os.truncate(path, chunk.refs()[1][0])


FAULTS: dict[str, Callable[[Path], object]] = {
    "gap": Path.unlink,
    "empty": lambda path: os.truncate(path, 0),
    "partial": lambda path: os.truncate(path, 9000),
    "partial at an entry": cut_after_first_entry,
    "overwritten": lambda path: path.write_bytes(b"x" * 9000),
    "other history": lambda path: shutil.copy(segment(write(path.parent.with_name("other")), 2), path),
}


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("fault", FAULTS)
def test_all_readers_go_on_without_leftovers(fault: str, shared: bool, tmp_path: Path) -> None:
    put_back(path := tmp_path / "log", write(path, "os" if shared else "fsync"))
    FAULTS[fault](segment(path, 2))
    leftovers = {file.name: file.read_bytes() for file in (segment(path, 1), segment(path, 2)) if file.exists()}
    with survey_log(path) as survey:
        assert [file.verdict for file in survey.files] == ["leftover"] * len(leftovers) + ["member"] * 3
        assert not survey.problems and "wal-000000001" in survey.warnings[0]
    assert verify(path).ok
    with OfflineLog(path) as followed:
        assert len(list(followed.entries())) == 6
        followed.refresh()
        assert not followed.problems
    with Log.open(path, read_only=True) as view:
        assert [entry.index for entry in view.read()] == list(range(5, 11))
        view.backup(tmp_path / "backup")
    with Log.open(path, shared=shared) as log:
        assert [entry.index for entry in log.read()] == list(range(5, 11))
    assert {file.name: file.read_bytes() for file in (path / "set-aside/log/1").iterdir()} == leftovers
    with survey_log(path) as survey:
        assert len(survey.files) == 3 and not survey.warnings


@pytest.mark.parametrize("command", ["verify", "stat", "export", "repair"])
def test_the_log_commands_go_on_without_leftovers(command: str, tmp_path: Path) -> None:
    put_back(path := tmp_path / "log", write(path))
    FAULTS["overwritten"](segment(path, 3))
    ended = run_ours("wal", command, str(path), *[f"--out={tmp_path}/out"] * (command == "repair"))
    assert ended.returncode == 0, ended.stderr
    if command == "repair":
        with Log.open(tmp_path / "out") as log:
            assert (log.first_index, log.last.index) == (7, 10)


def test_earlier_segments_that_connect_are_members(tmp_path: Path) -> None:
    put_back(path := tmp_path / "log", write(path))
    with Log.open(path) as log:
        assert len(list(log.read())) == 10
    assert not (path / "set-aside").exists()


@pytest.mark.parametrize("durability", ["fsync", "os"])
def test_the_manifest_of_another_log_costs_no_segment(durability: str, tmp_path: Path) -> None:
    put_back(path := tmp_path / "log", write(path, durability))
    segment(path, 2).unlink()
    write(tmp_path / "other", durability)
    shutil.copy(tmp_path / "other" / MANIFEST_NAME, path)
    with pytest.raises(CorruptionError):
        Log.open(path)
    assert segment(path, 1).exists()


def test_nothing_is_left_over_if_the_first_retained_segment_is_missing(tmp_path: Path) -> None:
    put_back(path := tmp_path / "log", write(path))
    segment(path, 4).unlink()
    with survey_log(path) as survey:
        assert survey.problems and {file.verdict for file in survey.files} == {"member"}


def test_a_tablet_that_was_copied_twice_is_replayed_and_opened(tmp_path: Path) -> None:
    live, copy = tmp_path / "live", tmp_path / "copy"
    for keys in range(9), range(9, 18):
        with Tablet.open(live, create=schema_of({"id": "int64 key", "text": "string"}), segment_size="16KiB",
                         compression="none", maintenance="manual") as tablet:
            for key in keys:
                tablet.insert((key, "x" * 7000))
            tablet.flush()
            tablet.log.gc()
        shutil.copytree(live, copy, dirs_exist_ok=True)
    report = replay(copy, data_dirs=[copy]).report
    assert (report.rows, list(report.problems)) == (18, [])
    with Tablet.open(copy) as tablet:
        assert tablet.count() == 18
    assert list(copy.glob("set-aside/*.repair/1/wals/*/wal-*"))
