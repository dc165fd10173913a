"""Which paths a backup accepts, what it leaves when it fails, and the command."""
import errno
import os
import stat
import sys

import pytest
from support.commands import run_ours, succeeds
from support.files.backups import append, filled_log, once, payloads_in, people, rows, rows_in, upsert
from support.files.encryption import KEY, contents, forget_keys, key_file

from kudu_storage import backup_directory
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.cli import progress
from kudu_storage.errors import DirectoryLocked, DiskError, InvalidArgument, NotFound, Unsupported, WrongType
from kudu_storage.fs.roots import server_roots
from kudu_storage.recovery.backup.file_system import back_up_tablets
from kudu_storage.wal.backup.throttle import Throttle


@pytest.fixture
def log(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with filled_log(tmp_path / "app" / "log", 2) as opened:
        yield opened


@pytest.mark.parametrize(("path", "words"), [
    ("", "is empty"), ("s3://bucket/path", "local directory"), ("host:/backups", "local directory"),
    ("app/log", "in its source"), ("link/inner", "in its source"), ("app", "holds its source"),
    ("notes", "neither empty nor a backup"), ("notes/file", "is a file")])
def test_a_path_that_is_not_the_backups_is_refused_and_left_alone(path, words, log, tmp_path):
    (tmp_path / "notes").mkdir()
    (tmp_path / "notes" / "file").write_text("precious")
    (tmp_path / "link").symlink_to("app/log")
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(InvalidArgument, match=words):
        log.backup(path)
    assert sorted(tmp_path.rglob("*")) == before


def test_a_mount_point_and_the_working_directory_are_refused(log, tmp_path, monkeypatch):
    (tmp_path / "out").mkdir()
    with monkeypatch.context() as patch, pytest.raises(InvalidArgument, match="mount point"):
        patch.setattr(os.path, "ismount", str(tmp_path / "out").__eq__)
        log.backup("out")
    monkeypatch.chdir("out")
    with pytest.raises(InvalidArgument, match="working directory"):
        log.backup(".")


def test_links_relative_paths_and_missing_parents_work(log, tmp_path):
    (tmp_path / "link").symlink_to("deep/er/out")
    for path in ("link", "deep/er/out/", "link/", b"./deep/er/../er/out"):
        assert log.backup(path).path == str(tmp_path / "deep/er/out")
    assert (tmp_path / "link").is_symlink() and payloads_in(tmp_path / "link") == list(log.payloads())


def test_the_backup_of_another_source_and_files_of_the_user_are_not_lost(log, tmp_path):
    log.backup("out")
    with filled_log(tmp_path / "other", 1) as other, people(tmp_path / "a") as a, people(tmp_path / "b") as b:
        a.backup("tablets")
        for source, path in ((other, "out"), (a, "out"), (log, "tablets"), (b, "tablets")):
            with pytest.raises(InvalidArgument, match="holds a backup of"):
                source.backup(path)
    with pytest.raises(InvalidArgument, match="also holds 'notes'"):
        log.backup("out", progress=once((tmp_path / "out" / "notes").touch))
    with pytest.raises(DiskError):
        log.backup("new", progress=once(lambda: os.makedirs("new/made meanwhile")))
    assert os.listdir("new") == ["made meanwhile"]


def test_a_second_backup_to_the_same_path_is_refused(log):
    def second():
        with pytest.raises(DirectoryLocked, match="in progress"):
            log.backup("out")
        log.backup("elsewhere")

    log.backup("out", progress=once(second))
    assert sorted(os.listdir()) == ["app", "elsewhere", "out"]


def test_an_exception_from_the_progress_function_cancels_the_backup(log):
    with pytest.raises(SystemExit):
        log.backup("out", progress=once(sys.exit, "verifying"))
    with pytest.raises(WrongType):
        log.backup("out", progress=True)
    assert os.listdir() == ["app"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["write", "open", "sync", "sync_dir", "make_dir", "exchange", "unlink", "remove_dir"])
def test_a_failing_call_leaves_a_complete_backup_and_no_descriptor(kind, tmp_path):
    with people(tmp_path / "data") as tablet:
        for attempt in range(1, 100):
            tablet.backup(tmp_path / "out")
            assert sorted(os.listdir(tmp_path)) == ["data", "out"]
            old = rows(tablet)
            upsert(tablet, [0], str(attempt))
            disk, descriptors = RecordingDisk(), len(os.listdir("/proc/self/fd"))
            disk.fail(kind, attempt, errno.ENOSPC)
            try:
                back_up_tablets(server_roots(tablet.path), [tablet.tablet_id], tmp_path / "out", disk=disk)
            except DiskError:
                assert rows_in(tmp_path / "out") in (old, rows(tablet))
            else:
                assert rows_in(tmp_path / "out") == rows(tablet)
            assert len(os.listdir("/proc/self/fd")) <= descriptors
            if disk.attempts(kind) < attempt:
                break


def test_no_mode_is_looser_than_the_sources(tmp_path):
    mask = os.umask(0o077)
    try:
        with people(tmp_path / "data") as tablet, filled_log(tmp_path / "log", 1) as log:
            tablet.now()
            log.consumer("one")
    finally:
        os.umask(mask)
    for name in ("data", "log"):
        backup_directory(tmp_path / name, tmp_path / f"{name}.out")
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.rglob("*")} == {0o600, 0o700}


def test_what_is_neither_a_log_nor_tablets_is_refused(log, tmp_path):
    for name in ("wals/one", "snapshots", "consensus-meta"):
        (tmp_path / "replica" / name).mkdir(parents=True)
    with pytest.raises(Unsupported, match="RaftReplica"):
        backup_directory("replica", "out")
    for source in ("app", "missing"):
        with pytest.raises(NotFound):
            backup_directory(source, "out")
    for options in ({"tables": ["table"]}, {"fs_data_dirs": "app"}, {"key": KEY}):
        with pytest.raises(InvalidArgument):
            backup_directory(log.path, "out", **options)
    assert sorted(os.listdir()) == ["app", "replica"]


def test_the_throttle_rests_only_while_the_source_is_written(log):
    now_s, rests = [0.0], []
    throttle = Throttle([log.path], lambda: now_s[0], rests.append)

    def rests_after(work_s):
        rests.clear()
        now_s[0] += work_s
        throttle.step()
        return list(rests)

    assert rests_after(0.0625) == []
    append(log, 4)
    assert rests_after(0.0625) == [0.1875]
    throttle.hurry()
    assert rests_after(0.0625) == [0.09375]
    assert rests_after(1) == []


@pytest.mark.slow
def test_the_command_tells_a_log_from_tablets(log, tmp_path, monkeypatch):
    assert "verified the log up to operation 1.2" in succeeds("backup", "app/log", "log.out")
    key = f"--encryption_key_file={key_file(tmp_path / 'key', KEY)}"
    with people(tmp_path / "data", key=KEY) as tablet:
        expected = rows(tablet)
    forget_keys()
    assert "no key was given" in run_ours("backup", "data", "out").stderr
    monkeypatch.setattr(progress, "_LINE_EVERY_S", 0)
    done = run_ours("backup", "data", "out", "--table=table", key)
    assert "verified 1 tablet" in done.stdout and "copying: 100%" in done.stderr and "verifying: 100%" in done.stderr
    before = contents(tmp_path / "out")
    assert run_ours("backup", "app/log", "out").returncode == 2 and contents(tmp_path / "out") == before
    done = run_ours("backup", "data", "out", "--quiet", key)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    assert rows_in(tmp_path / "out", key=KEY) == expected
