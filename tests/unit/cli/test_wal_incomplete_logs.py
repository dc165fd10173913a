"""No `wal` command passes over a part of a log silently, and none finds fault with a log that is only being written."""
import base64
import csv
import io
import json
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from support.wal import wal_format as spec

import kudu_storage.client as kudu
from consensus.transport.client_wire import REQUEST_HEADER, REQUEST_PREFIX
from kudu_storage import Log, Tablet
from kudu_storage._native.wal import parse_batch
from kudu_storage.cli.wal import wal
from kudu_storage.common.protos import pb
from kudu_storage.wal.reader import open_segment
from kudu_storage.wal.report import Problem
from kudu_storage.wal.retention import RetentionPolicy
from kudu_storage.wal.tools.export import export
from kudu_storage.wal.tools.log_dump import dump_log
from kudu_storage.wal.tools.offline_log import OfflineLog
from kudu_storage.wal.tools.tail import tail
from kudu_storage.wal.tools.verify import verify

OPTIONS: dict[str, Any] = {"durability": "os", "compression": "none", "segment_size": "64KiB"}


def run(*arguments: object) -> Result:
    return CliRunner().invoke(wal, [str(argument) for argument in arguments], catch_exceptions=False)


def rows_of(text: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in text.splitlines()]


def segment(log: Path, sequence: int) -> Path:
    return log / f"wal-{sequence:09d}"


def append_segments(path: Path, count: int, word: str = "entry") -> None:
    """Append segments of three entries each. Each has its own writer."""
    for _ in range(count):
        with Log.open(path, create=True, **OPTIONS) as log:
            for _ in range(3):
                log.append(word.encode()).wait()


@pytest.fixture(scope="module")
def originals(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("logs")
    append_segments(root / "log", 1)
    shutil.copytree(root / "log", root / "fork")
    append_segments(root / "log", 4)
    append_segments(root / "fork", 4, "fork")
    append_segments(root / "other", 6, "other")
    return root


@pytest.fixture
def log(originals: Path, tmp_path: Path) -> Path:
    """Five segments with the indexes 1 to 15."""
    return shutil.copytree(originals / "log", tmp_path / "log")


def cut(path: Path, batches: int, more_bytes: int = 0) -> None:
    data = path.read_bytes()
    parsed = spec.parse_segment(data)
    offsets = [batch.offset for batch in spec.read_batches(data, parsed)[0]] + [parsed.entries_end]
    path.write_bytes(data[:offsets[batches] + more_bytes])


def without(*indexes: int) -> list[int]:
    return [index for index in range(1, 16) if index not in indexes]


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("rb+") as file:
        file.seek(offset, os.SEEK_END if offset < 0 else os.SEEK_SET)
        file.write(data)


# The fault, words of its problem, the indexes that can be read, and the last index of a repaired copy.
FAULTS: dict[str, tuple[Callable[[Path, Path], Any], str, list[int], int]] = {
    "missing": (lambda log, _: segment(log, 3).unlink(), "segment 3 is missing", without(7, 8, 9), 6),
    "cut at an entry": (lambda log, _: cut(segment(log, 3), 2), "no footer", without(9), 8),
    "cut in an entry": (lambda log, _: cut(segment(log, 3), 1, 20), "no footer", without(8, 9), 7),
    "first cut": (lambda log, _: cut(segment(log, 1), 1), "no footer", without(2, 3), 1),
    "only the footer cut": (lambda log, _: cut(segment(log, 3), 3), "no footer", without(), 15),
    "cut in the footer": (lambda log, _: cut(segment(log, 3), 3, 5), "no footer", without(), 15),
    "unreadable footer": (lambda log, _: overwrite(segment(log, 3), -4, b"\xff" * 4), "footer", without(), 15),
    "empty": (lambda log, _: segment(log, 3).write_bytes(b""), "is empty", without(7, 8, 9), 6),
    "zeroed": (lambda log, _: segment(log, 3).write_bytes(bytes(999)), "zeros", without(7, 8, 9), 6),
    "first zeroed": (lambda log, _: segment(log, 1).write_bytes(bytes(999)), "zeros", without(1, 2, 3), 15),
    "last header zeroed": (lambda log, _: overwrite(segment(log, 5), 0, bytes(64)), "zeros", without(13, 14, 15), 12),
    "foreign": (lambda log, _: segment(log, 3).write_text("some notes of mine"), "not a log", without(7, 8, 9), 6),
    "foreign name": (lambda log, _: (log / "wal-notes").write_text("some notes of mine"), "wal-notes", without(), 15),
    "copy": (lambda log, _: shutil.copy(segment(log, 2), log / "wal-000000002.bak"), "both have", without(), 15),
    "copy at the end": (lambda log, _: shutil.copy(segment(log, 2), segment(log, 6)), "both have", without(), 15),
    "renamed": (lambda log, _: segment(log, 2).rename(segment(log, 9)), "is named", without(), 15),
    "other tablet": (lambda log, root: shutil.copy(segment(root / "other", 3), log), "names tablet",
                     without(7, 8, 9), 6),
    "other tablet at the end": (lambda log, root: shutil.copy(segment(root / "other", 6), log), "names tablet",
                                without(), 15),
    "two histories": (lambda log, root: shutil.copy(segment(root / "fork", 4), log), "another history", without(), 9),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_every_command_gives_what_it_can_and_names_the_rest(fault: str, log: Path, originals: Path) -> None:
    apply, words, indexes, repaired_index = FAULTS[fault]
    apply(log, originals)
    out, copy = log.parent / "out.jsonl", log.parent / "copy"
    out.write_text("older")
    results = {name: run(name, log, *more) for name, *more in (
        ["stat", "--report=json"], ["grep"], ["tail", "--no-follow"], ["export", "--out", out],
        ["repair", "--out", copy])}
    for name, result in results.items():
        assert result.exit_code == 1 and words in result.stderr, name
    checked = run("verify", log)
    assert checked.exit_code == 1 and words in checked.stdout
    assert any(words in str(problem) for problem in dump_log(log, io.BytesIO()))

    assert json.loads(results["stat"].stdout)["replicates"] == len(indexes)
    for name in "grep", "tail":
        lines = results[name].stdout.splitlines()
        assert [int(line.partition("@")[0].rpartition(".")[2]) for line in lines] == indexes
    assert out.read_text() == "older" and f"{out}.incomplete" in results["export"].stderr
    assert [row["index"] for row in rows_of(Path(f"{out}.incomplete").read_text())] == indexes

    problems: list[Problem] = []
    waits = iter([True] * 4 + [False])
    assert indexes_of(tail(log, lambda: next(waits), from_start=True, on_problem=problems.append)) == indexes
    assert sorted(map(str, problems)) == sorted(results["tail"].stderr.splitlines())

    assert verify(copy).ok
    with Log.open(copy, **OPTIONS) as repaired:
        assert repaired.append(b"next").wait().last_index == repaired_index + 1
    assert verify(copy).ok


def indexes_of(batches: Iterator[Any]) -> list[int]:
    return [entry["id"].index for new in batches for batch in new for entry in parse_batch(batch)]


@pytest.mark.parametrize("command", ["dump", "verify", "stat", "grep", "export"])
def test_one_segment_without_a_footer_is_a_problem_only_if_another_follows(command: str, log: Path) -> None:
    for sequence, code in (3, 1), (5, 0):
        cut(segment(log, sequence), 1, 20)
        result = run(command, segment(log, sequence))
        assert result.exit_code == code and ("although others follow" in result.output) == bool(code)
    assert ("partly written" in result.stderr) == (command not in ("verify", "stat"))


def test_two_histories_without_writers_are_noticed_by_their_operations(log: Path, originals: Path) -> None:
    data = segment(originals / "fork", 4).read_bytes()
    with open_segment(segment(originals / "fork", 4)) as fourth:
        header = fourth.header
        header.DiscardUnknownFields()
        header.sequence_number = 5
        stored = header.SerializeToString()
        segment(log, 5).write_bytes(b"kudulogf" + len(stored).to_bytes(4, "little") + stored
                                    + data[fourth.first_offset:])
    result = run("repair", log, "--out", log.parent / "copy")
    assert result.exit_code == 1 and "another history" in result.stderr and verify(log.parent / "copy").ok


def test_a_gap_after_the_last_wanted_match_does_not_count(log: Path) -> None:
    segment(log, 3).unlink()
    assert [run("grep", log, "--limit", limit).exit_code for limit in (6, 7)] == [0, 1]


# -- tablets -----------------------------------------------------------------------------------------------------------
@pytest.fixture
def tablet_log(tmp_path: Path) -> Path:
    """Segments 2 to 4 have the rows 0 to 2. Segment 3 adds a column."""
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False).primary_key()
    for key in range(3):
        with Tablet.open(tmp_path / "t", create=builder.build() if key == 0 else None, durability="os",
                         maintenance="manual", retention=RetentionPolicy(segments_min=9)) as tablet:
            if key == 1:
                alterer = tablet.new_table_alterer()
                alterer.add_column("payload", kudu.string)
                alterer.alter()
            session = tablet.new_session()
            session.apply(tablet.new_insert({"id": key, **({"payload": "new"} if key else {})}))
            session.flush()
    return next((tmp_path / "t/wals").iterdir())


def test_rows_after_a_gap_are_read_with_the_schema_of_their_segment(tablet_log: Path) -> None:
    segment(tablet_log, 3).unlink()
    result = run("export", tablet_log)
    assert result.exit_code == 1
    assert [(row["id"], row["payload"]) for row in rows_of(result.stdout)] == [(0, None), (2, "new")]
    assert '"new"' in run("grep", tablet_log, "--key", 2).stdout


def test_a_write_whose_commit_was_cut_off_is_unknown_and_ends_a_repair(tablet_log: Path, tmp_path: Path) -> None:
    cut(segment(tablet_log, 2), -2)
    assert [row["outcome"] for row in rows_of(run("export", tablet_log).stdout)] == ["unknown", "applied", "applied"]
    assert run("repair", tablet_log, "--out", tmp_path / "copy").exit_code == 1
    assert sorted(path.name for path in (tmp_path / "copy").glob("wal-*")) == ["wal-000000001", "wal-000000002"]


def test_a_write_that_cannot_be_decoded_makes_an_export_incomplete(tablet_log: Path, tmp_path: Path) -> None:
    with OfflineLog(tablet_log) as offline:
        write = [e.message.replicate for e in offline.entries() if e.message.replicate.HasField("write_request")][-1]
    write.id.index += 1
    write.write_request.row_operations.rows = b"\x01"
    with Log.open(tablet_log, **OPTIONS) as log:
        log.append_replicate(write).wait()
    result = run("export", tablet_log, "--out", tmp_path / "out.csv")
    assert result.exit_code == 1 and "cannot be exported" in result.stderr
    assert sorted(os.listdir(tmp_path)) == ["out.csv.incomplete", "t"]
    assert (tmp_path / "out.csv.incomplete").read_text().count("INSERT") == 3


def test_a_mixed_log_is_exported_with_its_rows_and_its_entries(tablet_log: Path) -> None:
    append_segments(tablet_log, 1)
    result = run("export", tablet_log)
    assert result.exit_code == 0 and result.stderr == "3 row operations and 3 plain entries\n"
    assert [(row["op"], row["id"], row["payload"], row["payload#entry"]) for row in rows_of(result.stdout)[2:4]] \
        == [("INSERT", 2, "new", None), ("ENTRY", None, None, "entry")]
    assert "3 plain entries were not searched" in run("grep", tablet_log, "--key", 2).stderr


# -- plain entries -----------------------------------------------------------------------------------------------------
def test_plain_entries_are_exported_in_every_format(tmp_path: Path) -> None:
    pa = pytest.importorskip("pyarrow")
    parquet = pytest.importorskip("pyarrow.parquet")
    payloads = ["grüß\n".encode(), b"", b"\x80\x00", b"pay"]
    with Log.open(tmp_path / "log", create=True, **OPTIONS) as log:
        log.append_many([*payloads[:3], REQUEST_HEADER.pack(REQUEST_PREFIX, b"\x01" * 16, 7, 8, 9) + b"pay"]).wait()
    for name in "jsonl", "csv", "arrow", "parquet":
        result = run("export", tmp_path / "log", "--out", tmp_path / f"out.{name}")
        assert (result.exit_code, result.stderr) == (0, "4 plain entries\n")
    rows = rows_of((tmp_path / "out.jsonl").read_text("utf-8"))
    assert [row["request_id"] for row in rows] == [None, None, None, "01" * 16 + ":7"]
    for texts in rows, list(csv.DictReader(io.StringIO((tmp_path / "out.csv").read_text("utf-8")))):
        assert [base64.b64decode(row["payload"]) if row["payload_encoding"] == "base64" else row["payload"].encode()
                for row in texts] == payloads
    for table in pa.ipc.open_file(tmp_path / "out.arrow").read_all(), parquet.read_table(tmp_path / "out.parquet"):
        assert table.column_names[6:] == ["time", "request_id", "payload"]
        assert table["payload"].to_pylist() == payloads
        assert table["time"].cast(pa.int64()).to_pylist() == [row["timestamp"] >> 12 for row in rows]


@pytest.mark.parametrize("term", [1, 2])
def test_replaced_entries_are_marked_and_are_no_problem(term: int, log: Path) -> None:
    with Log.open(log, **OPTIONS) as opened:
        opened.append_replicate(pb.ReplicateMsg(id={"term": term, "index": 14}, timestamp=1, op_type="NO_OP",
                                                noop_request={"payload_for_tests": b"x"}), replace=True).wait()
    result = run("export", log)
    assert result.exit_code == 0
    assert [row["outcome"] for row in rows_of(result.stdout)[12:]] == ["logged", "replaced", "replaced", "logged"]


# -- beside a writer ---------------------------------------------------------------------------------------------------
def fill(log: Log, count: int) -> None:
    for _ in range(count):
        log.append(bytes(20_000)).wait()


def test_an_export_is_complete_although_log_gc_runs_between_its_passes(tmp_path: Path) -> None:
    with Log.open(tmp_path, create=True, **OPTIONS) as log:
        fill(log, 20)

        class Collecting(io.BytesIO):
            def write(self, data: Any) -> int:
                fill(log, 1)
                log.gc()
                return super().write(data)

        assert export(tmp_path, Collecting(), "csv").plain_entries == 20 and not segment(tmp_path, 2).exists()


def test_a_segment_that_is_collected_without_a_descriptor_is_lost_but_not_corrupt(
        log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("resource.getrlimit", lambda _: (2, 2))
    with OfflineLog(log) as offline:
        entries = offline.entries()
        os.unlink(next(entries).segment.path)
        segment(log, 2).unlink()
        assert [entry.message.replicate.id.index for entry in entries] == without(1, 4, 5, 6)
        assert not offline.corruption and [(p.kind, p.segment) for p in offline.problems] == [("collected", 2)]


def follow(path: Path, *steps: Callable[[], Any]) -> tuple[list[int], list[Problem]]:
    """Tail a log from its end, and take one step at each wait."""
    left, problems = list(steps), []

    def wait() -> bool:
        if not left:
            return False
        left.pop(0)()
        return True

    return indexes_of(tail(path, wait, on_problem=problems.append)), problems


def test_tail_follows_a_writer_with_log_gc_and_tells_when_it_falls_behind(tmp_path: Path) -> None:
    with Log.open(tmp_path, create=True, **OPTIONS) as log:
        fill(log, 1)
        assert follow(tmp_path, *[lambda: (fill(log, 2), log.gc())] * 10) == (list(range(2, 22)), [])
        indexes, problems = follow(tmp_path, *[lambda: (fill(log, 31), log.gc())] * 3, lambda: fill(log, 1))
        assert indexes[-1] == 115 and [problem.kind for problem in problems] == ["collected"] * 3


def test_tail_follows_a_log_that_is_opened_again(log: Path) -> None:
    assert follow(log, lambda: append_segments(log, 1), lambda: append_segments(log, 2)) == (list(range(16, 25)), [])


@pytest.mark.parametrize("index", [4, 12, 13])
def test_tail_tells_of_a_truncation_and_continues(index: int, log: Path) -> None:
    with Log.open(log, **OPTIONS) as opened:
        indexes, problems = follow(log, lambda: opened.truncate_after(index), lambda: fill(opened, 2))
    assert indexes == [index + 1, index + 2] and ["truncated" in problem.detail for problem in problems] == [True]


# -- times -------------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("time", ["1798599600", "1798599600000", "1798599600000000", "1798599600000000000", "20261123",
                                  "2001-11-23+02:00"])
def test_a_time_that_may_mean_another_one_is_explained(time: str, log: Path) -> None:
    result = run("grep", log, "--since", time)
    assert result.exit_code == 0 and result.stderr.startswith(f"warning: --since {time} is read as ")


def test_a_range_of_times_may_reach_beyond_hybrid_time(log: Path) -> None:
    for since, until in ("0001-01-01", "9999-12-31"), ("0", "9" * 30), ("1970-01-02T00:00Z", f" {2**64 - 1}"):
        result = run("grep", log, "--since", since, "--until", until)
        assert (result.exit_code, result.stderr, len(result.stdout.splitlines())) == (0, "", 15)
    assert run("grep", log, "--until", "yesterday").exit_code == 2
