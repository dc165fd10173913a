"""`kudu-storage replay FOLDER` finds what belongs to a tablet, or names the directories that have it."""
import json
import shutil
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import kudu_storage.client as kudu
from kudu_storage import Log, Tablet
from kudu_storage.cli.replay import replay
from kudu_storage.errors import NotFound
from kudu_storage.replay import replay as replay_directory


def flushed(root: Path, **place: Any) -> Path:
    """A tablet whose log does not have its rows any more."""
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).primary_key()
    with Tablet.create(root, builder.build(), maintenance="manual", **place) as tablet:
        for key in range(3):
            session = tablet.new_session()
            session.apply(tablet.new_insert({"id": key}))
            session.flush()
            tablet.flush()
    with Tablet.open(root, maintenance="manual", **place) as tablet:
        session = tablet.new_session()
        session.apply(tablet.new_insert({"id": 3}))
        session.flush()
        tablet.flush()
        assert tablet.log.gc().segments
    return root


def run(*arguments: object) -> tuple[int, dict[str, Any]]:
    result = CliRunner().invoke(replay, [*map(str, arguments), "--report", "json", "--quiet"])
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result.exit_code, json.loads(result.stdout)


@pytest.mark.parametrize("below", ["", "wals"])
def test_flushed_rows_are_found_in_the_given_directory(below: str, tmp_path: Path) -> None:
    root, out = flushed(tmp_path / "t"), tmp_path / "rows.csv"
    code, report = run(root / below, "--out", out)
    assert (code, report["rows"], report["problems"]) == (0, 4, [])
    assert out.read_text().split() == ["id", "0", "1", "2", "3"]


def test_data_directories_inside_the_given_directory_are_found(tmp_path: Path) -> None:
    """Those of other servers are passed over."""
    root = tmp_path / "t"
    flushed(tmp_path / "other")
    flushed(root, fs_data_dirs=[root.with_name("disk1"), root.with_name("disk2")])
    for name in ("disk1", "disk2", "other"):
        shutil.move(tmp_path / name, root / name)
    assert run(root)[1]["rows"] == 4


def test_unavailable_flushed_rows_are_reported(tmp_path: Path) -> None:
    root = flushed(tmp_path / "t")
    shutil.move(root / "data", tmp_path / "away")
    out = tmp_path / "rows.csv"
    result = CliRunner().invoke(replay, [str(root), "--out", str(out)])
    assert result.exit_code == 1 and "--fs_data_dirs" in result.stdout
    assert f"{out} lacks flushed rows" in result.stderr
    shutil.move(tmp_path / "away", root / "data")
    for file in (root / "data").glob("*.data"):
        file.write_bytes(bytes(file.stat().st_size))
    code, report = run(root)
    assert code == 1 and [p["kind"] for p in report["problems"]] == ["foreign_file", "flushed_rowsets"]
    assert run(root, "--log-only")[1]["problems"] == report["problems"][1:]


def test_a_parent_of_tablets_or_replicas_lists_their_directories(tmp_path: Path) -> None:
    for name in ("first", "second"):
        (tmp_path / "group" / name / "wals").mkdir(parents=True)
    with pytest.raises(NotFound, match=r"only Raft replicas.*group/first, .*group/second.*RaftReplica"):
        CliRunner().invoke(replay, [str(tmp_path / "group")], catch_exceptions=False)
    flushed(tmp_path / "servers" / "one")
    with pytest.raises(NotFound, match=r"subdirectories have some: .*servers/one; try: name one of them"):
        CliRunner().invoke(replay, [str(tmp_path / "servers")], catch_exceptions=False)


def test_a_log_without_a_table_is_identified_as_such(tmp_path: Path) -> None:
    with Log.open(tmp_path / "log", create=True) as log:
        log.append(b"a program's own").wait()
    report = replay_directory(tmp_path / "log").report
    assert [p.kind for p in report.problems] == ["no_table"]
