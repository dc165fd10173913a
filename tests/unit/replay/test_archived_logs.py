"""Rebuilds from an archive: logs of plain entries, several histories, keys, and the command's options."""
import json
import os
import shutil
from datetime import datetime
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.files.encryption import KEY, MARKER, OTHER_KEY, files_with_marker, forget_keys, key_file
from support.models.recovery_model import Life, rows_in

import kudu_storage.client as kudu
from kudu_storage import Log, Tablet, backup_directory, rebuild
from kudu_storage.cli.replay import replay as command
from kudu_storage.errors import (
    BadChecksum,
    Contradiction,
    DiskError,
    InvalidArgument,
    MissingKey,
    MissingOperations,
    MissingSegment,
    NotFound,
    Truncated,
    WrongKey,
)
from kudu_storage.fs.files.key_providers import ClusterKey
from kudu_storage.fs.roots import server_roots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.tablet.replica.key_rotation import rotate_key


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)


def run(*arguments: object) -> Result:
    return CliRunner().invoke(command, [*map(str, arguments), "--quiet"])


def append(*payloads: bytes, path: str = "log", backup: str | None = None, **options) -> list[int]:
    """Write one segment, and return the timestamps. The backup has its first entry."""
    with Log.open(path, create=True, archive="archive", compression="none", **options) as log:
        indexes = []
        for payload in payloads:
            indexes.append(log.append(payload).wait().last.index)
            if backup is not None and len(indexes) == 1:
                log.backup(backup)
        return [log.get(index).timestamp for index in indexes]


def payloads(path: str, **options) -> list[bytes]:
    with Log.open(path, **options) as log:
        return list(log.payloads())


def archived(sequence: int) -> Path:
    return next(Path("archive").glob(f"*/wal-{sequence:09d}"))


@pytest.fixture
def times() -> list[int]:
    return [*append(b"a", b"b", backup="backup"), *append(b"c", b"d"), *append(b"e")]


def test_a_log_is_rebuilt_as_of_each_time(times: list[int]) -> None:
    entries = [b"a", b"b", b"c", b"d", b"e"]
    for at in times[1:]:
        [done] = rebuild("backup", str(at), archive="archive", at=at)
        assert payloads(str(at)) == [entry for entry, time in zip(entries, times, strict=True) if time < at]
        assert done.count == len(payloads(str(at)))
    rebuild("backup", "all", archive="archive")
    assert payloads("all") == entries
    with pytest.raises(MissingOperations, match="no entry before"):
        rebuild("backup", "none", archive="archive", at=times[0])
    with pytest.raises(MissingOperations, match="--allow-short-log"):
        rebuild("backup", "none", archive="archive", at=times[-1] + 2)
    assert not [name for name in os.listdir() if "none" in name]
    assert rebuild("backup", "short", archive="archive", at=times[-1] + 2, allow_short_log=True)[0].count == 5


def test_the_backup_of_a_log_without_entries_is_continued_from_its_first_segment() -> None:
    with Log.open("log", create=True, key=KEY, archive="archive") as log:
        log.consumer("mail").close()
        log.backup("backup")
    append(b"a", key=KEY)
    rebuild("backup", "new", archive="archive", key=KEY)
    with Log.open("new", key=KEY) as log:
        assert (list(log.payloads()), log.consumers()["mail"].lag) == ([b"a"], 1)


def test_consumers_continue_at_their_position_in_the_backup_or_at_the_end(times: list[int]) -> None:
    with Log.open("log", archive="archive") as log, log.consumer("mail", timeout=0) as mail:
        list(mail)
        mail.commit()
        log.backup("backup")
    append(b"f")
    assert "the consumer mail continues at entry 6" in run("backup", "--archive", "archive", "--rebuild", "all").output
    assert "the consumer mail continues at entry 3" in run("backup", "--at", times[2], "--rebuild", "early").output


@pytest.mark.parametrize("sequence", [1, 2, 3])
@pytest.mark.parametrize(("spoil", "error"), [
    (Path.unlink, MissingSegment),
    (lambda path: os.truncate(path, path.stat().st_size - 30), Truncated),
    (lambda path: path.write_bytes(path.read_bytes().replace(b"\n\x01b", b"\n\x01x").replace(b"\n\x01d", b"\n\x01x")
                                   .replace(b"\n\x01e", b"\n\x01x")), BadChecksum)])
@pytest.mark.usefixtures("times")
def test_a_spoilt_segment_is_refused_by_name(sequence: int, spoil, error: type[Exception]) -> None:
    spoil(path := archived(sequence))
    with pytest.raises((error, *([] if error is not BadChecksum else BadChecksum.__bases__)), match=path.name):
        rebuild("backup", "new", archive="archive")
    assert sorted(os.listdir()) == ["archive", "backup", "log"]


def test_what_precedes_a_gap_can_be_rebuilt(times: list[int]) -> None:
    archived(3).unlink()
    assert rebuild("backup", "before", archive="archive", at=times[2])[0].count == 2
    assert rebuild("backup", "short", archive="archive", allow_short_log=True)[0].count == 4


@pytest.mark.usefixtures("times")
def test_a_restored_log_begins_a_history_of_its_own() -> None:
    shutil.copytree("backup", "restored")
    append(b"x", b"y", path="restored", backup="later")
    first, second = sorted(Path("archive").glob("?" * 32 + "*"))
    for source, archive, expected in (("backup", first, b"abcde"), ("backup", second, b"axy"),
                                      ("later", "archive", b"axy")):
        rebuild(source, out := f"{source}-{expected.decode()}", archive=archive)
        assert b"".join(payloads(out)) == expected
    with pytest.raises(Contradiction, match="another history"):
        rebuild("later", "new", archive=first)


def test_a_last_segment_that_branches_off_exactly_where_the_one_before_ends_is_refused() -> None:
    append(b"a", backup="backup")
    shutil.copytree("log", "other")
    append(b"b")
    with Log.open("other") as other:
        other.append(b"x").wait()
    shutil.copy("other/wal-000000002", archived(2))
    with pytest.raises(Contradiction, match="wal-000000002"):
        rebuild("backup", "new", archive="archive")


@pytest.mark.usefixtures("times")
def test_an_archive_of_other_logs_is_not_taken_for_an_empty_one() -> None:
    with Log.open("other", create=True, archive="elsewhere") as other:
        other.append(b"x").wait()
    for archive in "elsewhere", "missing":
        with pytest.raises(NotFound):
            rebuild("backup", "new", archive=archive)
    with pytest.raises(Contradiction, match="another tablet or log"):
        rebuild("backup", "new", archive=next(Path("elsewhere").glob("[0-9a-f]*")))


def test_a_rotated_key_needs_the_old_one_too_and_the_result_has_the_new_one() -> None:
    append(MARKER.encode(), b"b", backup="backup", key=KEY)
    rotate_key(server_roots("log"), ClusterKey(KEY), ClusterKey(OTHER_KEY))
    append(MARKER.encode(), key=OTHER_KEY)
    for keys, error in ({}, MissingKey), ({"key": KEY}, WrongKey), ({"key": OTHER_KEY}, WrongKey):
        forget_keys()
        with pytest.raises(error, match="old_keys" if keys else "no key"):
            rebuild("backup", "new", archive="archive", **keys)
    forget_keys()
    done = run("backup", "--archive", "archive", "--rebuild", "new", "--encryption_key_file",
               key_file(Path("new.key"), OTHER_KEY), "--old_encryption_key_file", key_file(Path("old.key"), KEY))
    assert done.exit_code == 0, done.output
    forget_keys()
    assert payloads("new", key=OTHER_KEY) == [MARKER.encode(), b"b", MARKER.encode()]
    assert files_with_marker(Path.cwd()) == []


def test_the_archive_of_an_encrypted_tablet_is_enough_if_it_begins_with_the_tablet(tmp_path: Path) -> None:
    life = Life.begin(tmp_path, 1)
    with life.open() as tablet:
        life.run(tablet, 10)
    forget_keys()
    rebuild(next(life.archive.glob("[0-9a-f]*")), "new", key=life.key)
    forget_keys()
    assert rows_in("new", life.key) == life.rows


def test_the_command_reads_and_rebuilds_a_backup_with_its_archive(tmp_path: Path) -> None:
    life = Life.begin(tmp_path, 0)
    with life.open() as tablet:
        life.back_up(tablet)
        life.run(tablet, 20)
    arguments = (life.backups[0], "--archive", life.archive)
    done = run(*arguments, "--format", "jsonl")
    assert {row["id"]: row for row in map(json.loads, done.stdout.splitlines())} == life.rows
    assert run(*arguments, "--rebuild", "new").exit_code == 0 and rows_in("new", None) == life.rows
    archived(2).unlink()
    for done in run(*arguments), run(*arguments, "--rebuild", "other"):
        assert done.exit_code == 1 and "wal-000000002: this segment is missing" in done.output
    assert not Path("other").exists()


def test_progress_is_reported_and_can_cancel(tmp_path: Path) -> None:
    life = Life.begin(tmp_path, 0)
    with life.open() as tablet:
        life.write(tablet)
    steps = []
    rebuild(life.live, "new", progress=steps.append)
    assert {step.step for step in steps} == {"replaying", "writing"}
    with pytest.raises(ZeroDivisionError):
        rebuild(life.live, "cancelled", progress=lambda step: step.step == "writing" and 1 / 0)
    assert not list(Path("cancelled").glob("tablet-meta/*"))


@pytest.mark.parametrize("arguments", [
    {"at": datetime(2026, 1, 1)}, {"at": "2026-01-01"}, {"at": -1}, {"allow_short_log": True}, {"old_keys": [KEY]},
    {"key": KEY, "old_keys": KEY}, {"key": KEY}, {"table_name": "t"}, {"archive": "ftp://host/path"}, {"out": "log"},
    {"out": None}])
@pytest.mark.usefixtures("times")
def test_arguments_that_cannot_take_effect_are_refused(arguments: dict) -> None:
    with pytest.raises(InvalidArgument):
        rebuild(**{"source": "backup", "out": "new", **arguments})
    assert not Path("new").exists()


def test_segments_that_were_never_archived_are_a_gap_and_not_another_history(caplog) -> None:
    append(b"a", backup="backup")
    for payload in b"b", b"c":
        with Log.open("log") as log:
            log.append(payload).wait()
    with Log.open("log") as log:
        log.reset_archive()
        assert log.gc().segments == 2
    append(b"d")
    assert "take a new backup" in caplog.text
    with pytest.raises(MissingSegment, match="wal-000000002: it was not archived"):
        rebuild("backup", "new", archive="archive")
    assert rebuild("backup", "new", archive="archive", allow_short_log=True)[0].count == 1


def table(name: str, *keys: int, directory: str = "shop") -> list[int]:
    """Add rows to an archived table, and return all of its keys."""
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    with Tablet.open(directory, create=builder.build(), table_name=name, archive="archive") as tablet:
        for key in keys:
            tablet.new_session("sync").apply(tablet.new_insert({"id": key}))
            tablet.flush()
        return [key for key, in tablet.scanner().ordered().read_all_tuples()]


@pytest.mark.parametrize("quiet", [0, 1])
def test_the_tables_of_a_backup_are_rebuilt_together_or_not_at_all(quiet: int) -> None:
    table("a", 1), table("b", 1)
    backup_directory("shop", "backup")
    by_id = [read_superblock(path).table_name for path in sorted(Path("shop/tablet-meta").iterdir())]
    table(by_id[1 - quiet], 2)
    with Tablet.open("shop", table_name=by_id[1 - quiet], archive="archive") as busy:
        at = busy.log.get(busy.log.last.index).timestamp + 1
    with pytest.raises(MissingOperations):
        rebuild("backup", "new", archive="archive", at=at)
    done = run("backup", "--archive", "archive", "--rebuild", "new", "--at", at)
    assert done.exit_code == 1 and "no tablet is kept" in done.stderr
    assert not [*Path("new").glob("tablet-meta/*"), *Path("new").glob("wals/*")]
    assert run("backup", "--archive", "archive", "--rebuild", "new", "--at", at, "--allow-short-log").exit_code == 0
    assert (table(by_id[quiet], directory="new"), table(by_id[1 - quiet], directory="new")) == ([1], [1, 2])


def test_a_table_that_was_created_after_the_backup_is_named_and_can_be_added() -> None:
    table("orders", 1)
    backup_directory("shop", "backup")
    [before] = Path("archive").glob("?" * 32 + "*")
    assert "backup lacks" not in run("backup", "--archive", "archive", "--rebuild", "first").output
    table("refunds", 2)
    [later] = set(Path("archive").glob("?" * 32 + "*")) - {before}
    assert later.name in rebuild("backup", "other", archive="archive")[0].notes[-1]
    assert later.name in run("backup", "--archive", "archive", "--rebuild", "new").stderr
    assert run(later, "--rebuild", "new", "--table-name", "refunds").exit_code == 0
    assert (table("orders", directory="new"), table("refunds", directory="new")) == ([1], [2])


@pytest.mark.parametrize("later_keys", [(), (7, 8, 9)])
def test_an_older_copy_does_not_replace_a_backup_with_writes_that_it_lacks(later_keys: tuple[int, ...]) -> None:
    table("orders", 1)
    backup_directory("shop", "monday")
    table("orders", 2)
    backup_directory("shop", "tuesday")
    table("orders", *later_keys, directory="monday")
    with pytest.raises(InvalidArgument, match="the source lacks operation"):
        backup_directory("monday", "tuesday")
    assert table("orders", directory="tuesday") == [1, 2]


def test_an_archive_that_is_unmounted_holds_the_log_until_it_is_back() -> None:
    with Log.open("log", create=True, archive="archive") as log:
        log.append(b"a").wait()
        log.flush_archive()
        os.rename("archive", "disk")
        os.mkdir("archive")
        log.append(b"b").wait()
        with pytest.raises(DiskError, match="not mounted"):
            log.flush_archive()
        assert os.listdir("archive") == [] and log.stats()["archive"]["pending_bytes"]
        os.rename("disk", "archive")
        log.append(b"c").wait()
        log.flush_archive()
    assert [archived(sequence).parent for sequence in (1, 2, 3)] == [*Path("archive").glob("?" * 32 + "*")] * 3
