"""A log remembers its archive."""
import contextlib
import errno
import os
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.sharing import people_schema

from kudu_storage import Log, Tablet, rebuild
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.cli.wal import wal
from kudu_storage.errors import DiskError, InvalidArgument, KuduStorageError
from kudu_storage.fs.files.layout import ARCHIVE_RECORD
from kudu_storage.wal.archive import recorder
from kudu_storage.wal.archive.log_origin import parse_origin
from kudu_storage.wal.archive.stores import DirectoryStore

ID = "ab" * 16
RECORD, TIMELINE = Path("log", ARCHIVE_RECORD), Path("archive", ID)


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def open_log(archive="archive", path="log", **options):
    return Log.open(path, create=True, tablet_id=ID, segment_size="16KiB", archive=archive, **options)


@pytest.fixture(params=[{}, pytest.param({"key": b"k" * 32, "durability": "os"}, marks=pytest.mark.slow),
                        pytest.param({"shared": True}, marks=pytest.mark.real_time)],
                ids=["plain", "encrypted", "shared"])
def opened(request):
    """The log has archived its three segments."""
    with open_log(**request.param) as log:
        write(log, 3)
    return lambda *arguments: open_log(*arguments, **request.param)


def write(log, segment_count):
    for _ in range(segment_count):
        log.append(os.urandom(9000)).wait()


def numbers(directory):
    return sorted({int(path.name[4:]) for path in Path(directory).rglob("wal-*")})


def error_of(log):
    return log.stats()["archive"]["last_error"]


@contextlib.contextmanager
def as_an_earlier_release():
    """It neither reads nor changes the record."""
    RECORD.rename("record")
    yield
    os.rename("record", RECORD)


def test_an_opening_without_the_option_warns_and_keeps_what_is_not_archived(opened, caplog):
    with opened(None) as log:
        write(log, 3)
        assert "reset_archive" in caplog.text and os.path.abspath("archive") in error_of(log)
        assert log.stats()["archive"]["pending_segments"] == 2 and log.gc().segments in (2, 3)
        with pytest.raises(InvalidArgument, match="without an archive"):
            log.flush_archive()
    opened().close()
    assert numbers(TIMELINE) == [1, 2, 3, 4, 5, 6]


def test_a_reset_ends_archiving(opened, caplog):
    with opened(None) as log:
        write(log, 3)
        log.reset_archive()
        assert "archive" not in log.stats() and log.gc().segments == 5
    caplog.clear()
    opened(None).close()
    assert not caplog.text


def test_a_truncation_without_the_option_voids_the_record(opened):
    with opened(None) as log:
        log.truncate_after(1)
        write(log, 4)
        assert log.gc().segments == 0
    with opened() as log:
        log.flush_archive()
    assert numbers(f"{TIMELINE}.2") == numbers("log")


@pytest.mark.parametrize("location", ["archive", "link"])
def test_an_emptied_archive_gets_nothing_until_a_reset(opened, location, caplog):
    shutil.rmtree("archive")
    os.mkdir("archive")
    os.symlink("archive", "link")
    with opened(location) as log:
        write(log, 2)
        with pytest.raises(DiskError, match="reset_archive"):
            log.flush_archive()
        assert error_of(log) and log.gc().segments == 0 and not os.listdir(location)
        assert "wal-000000003" in caplog.text
        log.reset_archive()
        assert error_of(log) is None and numbers(location) == [1, 2, 3, 4, 5] and log.gc().segments == 4


def test_another_location_is_a_new_archive(opened, caplog):
    with opened("other") as log:
        write(log, 2)
        log.flush_archive()
        assert error_of(log) is None and numbers("other") == [1, 2, 3, 4, 5] and log.gc().segments == 4
    assert "from now on, and no longer to" in caplog.text and numbers("archive") == [1, 2, 3]


def test_a_moved_archive_is_recognized_and_its_stale_copy_catches_up(opened, caplog):
    shutil.copytree("archive", "moved")
    with opened("moved") as log:
        write(log, 1)
    assert numbers("moved") == [1, 2, 3, 4] and not caplog.text
    with opened() as log:
        log.flush_archive()
    assert numbers("archive") == [1, 2, 3, 4] and "from now on" in caplog.text


def test_lost_segments_are_copied_again_and_expired_ones_are_not(opened):
    (TIMELINE / "expired").write_text("wal-000000002\n")
    for number in 1, 3:
        (TIMELINE / f"wal-{number:09}").unlink()
    with opened() as log:
        log.flush_archive()
    assert numbers("archive") == [2, 3]


@pytest.mark.parametrize("earlier_archives", [[None], ["archive", None], [None, "archive"]], ids=str)
def test_a_gap_is_an_error_until_a_reset_while_archiving_goes_on(opened, earlier_archives):
    for archive in earlier_archives:
        with as_an_earlier_release(), opened(archive) as log:
            write(log, 3)
            log.gc()
    for _ in range(2):
        with opened() as log:
            write(log, 2)
            with pytest.raises(DiskError, match=f"begins with wal-00000000{7 if earlier_archives[0] else 4}"):
                log.flush_archive()
            assert "gap" in error_of(log) and log.gc().segments == 0 and numbers("archive")[-1] == numbers("log")[-1]
    with opened() as log:
        assert "forgot the archive" in CliRunner().invoke(wal, ["reset_archive", "log"]).output
        log.flush_archive()
        assert error_of(log) is None and log.gc().segments


def test_the_segments_of_a_copy_hide_no_gap():
    with open_log() as log:
        write(log, 1)
    with open_log(path=shutil.copytree("log", "copy")) as log:
        write(log, 4)
    with as_an_earlier_release(), open_log(None) as log:
        write(log, 3)
        log.gc()
    with open_log() as log, pytest.raises(DiskError, match="begins with wal-000000002"):
        log.flush_archive()


@pytest.mark.real_time
@pytest.mark.parametrize("turn_of", [0, 1])
def test_closing_archives_the_rest_while_a_worker_that_has_finished_is_still_there(turn_of, caplog):
    with open_log(shared=True) as first, open_log(shared=True) as second:
        worker, last = (second, first) if turn_of else (first, second)
        worker.append(b"x").wait()
        worker._backend.writable().archive.finish()
        assert numbers("archive") == []
        last.close()
        assert numbers("archive") == [1] and not caplog.text


def test_what_an_earlier_release_has_archived_is_no_gap(opened):
    with as_an_earlier_release(), opened() as log:
        write(log, 3)
        log.flush_archive()
        log.truncate_after(5)
        write(log, 3)
        log.flush_archive()
        assert log.gc().segments > 5
    (TIMELINE / "wal-000000003").unlink()
    with opened() as log:
        log.flush_archive()
        assert error_of(log) is None


def test_an_archive_that_has_never_worked_is_remembered_and_can_be_corrected():
    Path("typo").touch()
    for archive, collected in ("typo", 0), (None, 0), ("archive", 5):
        with open_log(archive) as log:
            write(log, 2)
            with contextlib.suppress(KuduStorageError):
                log.flush_archive()
            assert log.gc().segments == collected


def test_a_corrupt_record_keeps_all_segments_until_the_archive_is_given(opened):
    RECORD.write_bytes(RECORD.read_bytes().replace(b": 3,", b": 2,"))
    with opened(None) as log:
        assert log.gc().segments == 0 and "cannot be read" in error_of(log)
    opened().close()
    with opened(None) as log:
        assert log.gc().segments == 2


@pytest.mark.parametrize("is_collected", [False, True], ids=["kept", "collected"])
@pytest.mark.parametrize("is_reopened", [False, True], ids=["open", "reopened"])
def test_an_archive_whose_segments_all_precede_a_backup_may_be_pruned(is_collected, is_reopened):
    with contextlib.ExitStack() as stack:
        log = stack.enter_context(open_log())
        write(log, 3)
        log.flush_archive()
        log.append(b"in the active segment").wait()
        log.backup("backup")
        if is_collected:
            assert log.gc().segments
        if is_reopened:
            log.close()
        for segment in list(TIMELINE.glob("wal-*")):
            if segment.name < max(Path("backup").glob("wal-*")).name:
                segment.unlink()
        if is_reopened:
            log = stack.enter_context(open_log())
        write(log, 1)
        log.flush_archive()
    (result,) = rebuild("backup", "rebuilt", archive="archive")
    assert result.count == 5


@pytest.mark.parametrize("has_caught_up_before", [False, True])
def test_an_archive_may_be_pruned_while_it_is_behind(has_caught_up_before, monkeypatch):
    add = DirectoryStore.add

    def add_two_segments(store, directory, name, *arguments):
        if name > "wal-000000002":
            raise OSError(errno.EIO, "Input/output error")
        return add(store, directory, name, *arguments)

    with open_log("archive" if has_caught_up_before else None) as log:
        write(log, 1)
    with open_log(None) as log:
        write(log, 3)
        log.backup("backup")
    with monkeypatch.context() as patch:
        patch.setattr(DirectoryStore, "add", add_two_segments)
        with open_log() as log, pytest.raises(DiskError):
            log.flush_archive()
    for number in 1, 2:
        (TIMELINE / f"wal-{number:09}").unlink()
    with open_log() as log:
        write(log, 1)
        log.flush_archive()
    (result,) = rebuild("backup", "rebuilt", archive="archive")
    assert result.count == 5


def test_a_record_without_space_stops_neither_archiving_nor_its_check(monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(recorder, "write_record", fail)
    with open_log() as log:
        write(log, 3)
        log.flush_archive()
        assert log.gc().segments == 2
        shutil.rmtree("archive")
        write(log, 1)
        with pytest.raises(DiskError, match="not mounted"):
            log.flush_archive()


def test_a_copy_and_a_repaired_log_remember_the_archive_and_a_backup_or_a_reader_does_not(caplog):
    with open_log() as log:
        write(log, 2)
        log.backup("backup")
    Log.open("log", read_only=True).close()
    Log.open("backup").close()
    assert not caplog.text and CliRunner().invoke(wal, ["repair", "log", "--out", "repaired"]).exit_code == 0
    for path in shutil.copytree("log", "copy"), "repaired":
        with open_log(None, path) as log:
            assert error_of(log)
        with open_log(path=path) as log:
            write(log, 1)
            log.flush_archive()


def test_opening_lists_no_timeline(opened, monkeypatch):
    listed, names = set(), DirectoryStore.names
    monkeypatch.setattr(DirectoryStore, "names", lambda store, path: listed.add(path) or names(store, path))
    with opened() as log:
        write(log, 1)
    assert listed == {""} and numbers("archive")[-1] == 4


@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=pytest.mark.real_time)])
def test_a_tablet_remembers_its_archive_and_the_archive_names_it(shared):
    for key, archive in enumerate(["archive", None, None, None]):
        with Tablet.open("shop", create=people_schema(), table_name="people", archive=archive, shared=shared) as tablet:
            tablet.insert({"id": key})
            tablet.flush()
            tablet.log.gc()
    assert numbers("shop")[0] == numbers("archive")[-1] + 1
    assert parse_origin(Path("archive", tablet.tablet_id, "origin").read_bytes()).table_name == "people"
    with Tablet.open("shop", shared=shared) as tablet:
        assert error_of(tablet.log)
        if shared:
            with Tablet.open("shop", shared=True) as guest:
                guest.log.reset_archive()
        else:
            assert CliRunner().invoke(wal, ["reset_archive", "shop"]).exit_code == 0
        tablet.log.gc()
    assert numbers("shop")[0] > numbers("archive")[-1] + 1


# -- the archive's files -----------------------------------------------------------------------------------------------
@pytest.mark.parametrize("private", ["home", "home/log"])
def test_the_archive_of_a_private_log_is_private(private):
    os.makedirs("home/log")
    os.chmod(private, 0o700)
    with open_log(path="home/log", key=b"k" * 32) as log:
        write(log, 1)
    assert {path.stat().st_mode & 0o077 for path in Path("archive").rglob("*")
            if path.name != "kudu-storage.backups"} == {0}      # Other services share that one.


@pytest.mark.as_root
@pytest.mark.real_time
def test_what_root_archives_belongs_to_the_owner_of_the_log():
    os.mkdir("log")
    os.chown("log", 61001, 61001)
    with open_log("far/archive") as log:
        write(log, 1)
    assert {path.stat().st_uid for path in (RECORD, Path("far"), *Path("far").rglob("*"))} == {61001}


@pytest.mark.parametrize("has_links", [True, False])
def test_a_file_that_another_machine_adds_meanwhile_is_not_replaced(has_links):
    def content():
        Path("first").write_bytes(b"theirs")
        return [b"ours"]

    store = DirectoryStore(os.getcwd(), disk := RecordingDisk())
    if not has_links:
        disk.fail("link", 1, errno.EPERM, onwards=True)
    assert not store.add("", "first", ".new", content) and store.add("", "second", ".new", lambda: [b"ours"])
    assert {path.name: path.read_bytes() for path in Path().iterdir()} == {"first": b"theirs", "second": b"ours"}
