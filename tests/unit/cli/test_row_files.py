"""Where the rows of replay, local_replica export and wal export go: a file is what its name says, or is refused."""
import csv
import errno
import io
import json
import os
import resource
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.cli.main import root
from kudu_storage.cli.row_files import row_file
from kudu_storage.errors import DiskError, MissingExtra
from kudu_storage.fs.files import output_file

MOMENT = datetime(2024, 1, 2, 3, 4, 5, 6, UTC)


@pytest.fixture(scope="module")
def tablet(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, str]:
    directory = tmp_path_factory.mktemp("rows") / "t"
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).primary_key()
    for name, kind in (("text", kudu.string), ("day", kudu.date), ("moment", kudu.unixtime_micros)):
        builder.add_column(name, kind)
    with Tablet.create(directory, builder.build(), maintenance="manual") as made:
        session = made.new_session()
        session.apply(made.new_insert({"id": -1, "text": "=1+1", "day": MOMENT.date(), "moment": MOMENT}))
        session.apply(made.new_insert({"id": 2, "text": ""}))
        session.flush()
        return directory, made.tablet_id


@pytest.fixture(params=["replay", "local_replica", "wal"])
def command(request: pytest.FixtureRequest, tablet: tuple[Path, str]) -> list[str]:
    """Each command that writes rows."""
    directory, tablet_id = tablet
    return {"replay": ["replay", str(directory), "--quiet"],
            "local_replica": ["local_replica", "export", tablet_id, str(directory)],
            "wal": ["wal", "export", str(directory / "wals" / tablet_id)]}[request.param]


def run(*arguments: object) -> Result:
    return CliRunner().invoke(root, [str(argument) for argument in arguments])


def rows_of(text: str) -> list[dict[str, str]]:
    """Without the columns that `wal export` has in front."""
    return [{name: row[name] for name in ("id", "text", "day", "moment")}
            for row in csv.DictReader(io.StringIO(text, newline=""))]


def test_csv_is_for_people_and_on_request_for_programs_or_with_a_mark(command: list[str], tmp_path: Path) -> None:
    out = tmp_path / "rows.csv"
    first = {"id": "-1", "text": "'=1+1", "day": "2024-01-02", "moment": "2024-01-02T03:04:05.000006Z"}
    second = {"id": "2", "text": "", "day": "", "moment": ""}
    assert run(*command, "--out", out).exit_code == 0
    assert rows_of(out.read_text()) == [first, second]
    assert run(*command, "--out", out, "--csv-raw", "--csv-bom").exit_code == 0
    assert out.read_bytes().startswith(b"\xef\xbb\xbf")
    assert rows_of(out.read_text("utf-8-sig")) == [{**first, "text": "=1+1"}, second]
    assert os.listdir(tmp_path) == ["rows.csv"]


@pytest.mark.parametrize(("name", "options", "words"), [
    ("rows.xlsx", [], ".xlsx is not a supported format; the formats are: jsonl (.jsonl .ndjson .json), csv (.csv), "
                             "arrow"),
    ("rows.csv.gz", [], ".gz is not a supported format"),
    ("rows.XLSX", ["--format", "csv"], ".xlsx is not a supported format"),
    ("rows.csv", ["--format", "jsonl"], "implies csv, but --format is jsonl"),
    ("rows.jsonl", ["--csv-bom"], "--csv-raw and --csv-bom require --format csv"),
    ("none/rows.csv", [], "file's directory does not exist"),
    ("folder.csv", [], "is a directory")])
def test_an_output_file_that_would_not_match_the_request_is_refused(name: str, options: list[str], words: str,
                                                                    command: list[str], tmp_path: Path) -> None:
    (tmp_path / "folder.csv").mkdir()
    result = run(*command, "--out", tmp_path / name, *options)
    assert result.exit_code == 2 and words in " ".join(result.output.split())
    assert os.listdir(tmp_path) == ["folder.csv"]


def test_a_name_without_a_known_extension_accepts_any_format(command: list[str], tmp_path: Path) -> None:
    for name in ("rows", "rows.txt", "tmp.Xa81Kd", "rows.2024-01-02"):
        assert run(*command, "--format", "csv", "--out", tmp_path / name).exit_code == 0
        assert len(rows_of((tmp_path / name).read_text())) == 2
        assert run(*command, "--out", tmp_path / name).exit_code == 0
        assert (tmp_path / name).read_text().startswith(("{", "id,"))


@pytest.mark.parametrize("ending", ["arrow", "feather", "parquet"])
def test_arrow_and_parquet_files_are_read_by_what_reads_such_files(ending: str, command: list[str],
                                                                   tmp_path: Path) -> None:
    pyarrow = pytest.importorskip("pyarrow")
    parquet = pytest.importorskip("pyarrow.parquet")
    out = tmp_path / f"rows.{ending}"
    assert run(*command, "--out", out).exit_code == 0
    table = parquet.read_table(out) if ending == "parquet" else pyarrow.ipc.open_file(out).read_all()
    assert table.column("text").to_pylist() == ["=1+1", ""]


@pytest.mark.parametrize("place", ["-", "/dev/stdout"])
def test_a_dash_is_standard_output(place: str, command: list[str], tmp_path: Path) -> None:
    result = run(*command, "--format", "jsonl", "--out", place)
    assert [json.loads(line)["id"] for line in result.stdout.splitlines()] == [-1, 2]
    assert not Path("-").exists()


def test_a_full_disk_leaves_no_partial_output_file(command: list[str], tmp_path: Path,
                                                   monkeypatch: pytest.MonkeyPatch) -> None:
    def full(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(output_file.os, "fsync", full)
    (tmp_path / "old.csv").write_bytes(b"older")
    for name in ("old.csv", "new.csv"):
        with pytest.raises(DiskError, match=f"{name}: cannot write the output file: No space left on device"):
            CliRunner().invoke(root, [*command, "--out", str(tmp_path / name)], catch_exceptions=False)
    assert os.listdir(tmp_path) == ["old.csv"] and (tmp_path / "old.csv").read_bytes() == b"older"


@pytest.mark.slow
def test_a_write_that_fails_halfway_ends_the_process_with_1(tablet: tuple[Path, str], tmp_path: Path) -> None:
    """A limit on the size of files fails a write as a full disk does."""
    log = tablet[0] / "wals" / tablet[1]
    python = [sys.executable, "-B"]         # under the limit it would leave truncated .pyc files for other tests
    done = subprocess.run([*python, "-m", "kudu_storage", "wal", "export", log, "--out", tmp_path / "rows.csv"],
                          capture_output=True, text=True, check=False,
                          env={**os.environ, "PYTHONPATH": os.pathsep.join(p for p in sys.path if p)},
                          preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (20, 20)))
    assert done.returncode == 1 and "rows.csv: cannot write the output file: File too large" in done.stderr
    assert os.listdir(tmp_path) == []


def test_the_format_comes_from_the_option_then_the_file_name_then_the_command(tmp_path: Path) -> None:
    def chosen(out: Path | None, form: str | None) -> str:
        return row_file(out, form, "jsonl", csv_raw=False, csv_bom=False).format

    assert [chosen(None, None), chosen(None, "csv"), chosen(tmp_path / "x", None), chosen(tmp_path / "x.CSV", None),
            chosen(tmp_path / "x.json", "jsonl")] == ["jsonl", "csv", "jsonl", "csv", "jsonl"]
    with pytest.raises(click.UsageError, match="the output format is jsonl"):
        row_file(None, None, "jsonl", csv_raw=True, csv_bom=False)


def test_a_missing_package_is_reported_before_any_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(MissingExtra, match=r"pip install 'kudu-storage\[arrow\]'"):
        row_file(tmp_path / "rows.parquet", None, "jsonl", csv_raw=False, csv_bom=False)
