"""The archive of a log's closed segments."""
import _thread
import errno
import os
import shutil
import subprocess
import sys
import threading
import time

import pytest
from support.sharing import is_owner, people_schema
from support.waiting import wait_until

from kudu_storage import Log, Tablet, rebuild
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import DiskError, InvalidArgument, LogPoisoned, NoSpace, WaitTimeout
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.server_keys import read_wrapped_key
from kudu_storage.fs.roots import server_roots
from kudu_storage.tablet.replica.key_rotation import rotate_key
from kudu_storage.wal.archive import archiver, log_archive
from kudu_storage.wal.archive.layout import key_name, parse_timeline, timeline_name
from kudu_storage.wal.archive.stores import DirectoryStore

ID = "ab" * 16
KEY = b"k" * 32
KEYED = pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])


@pytest.fixture
def opened(tmp_path):
    def open_log(name="log", **options):
        return Log.open(tmp_path / name, **{"create": True, "tablet_id": ID, "segment_size": "16KiB",
                                            "archive": tmp_path / "archive", **options})

    return open_log


def segments_in(directory):
    return {path.name: path.read_bytes() for path in sorted(directory.glob("wal-*"))}


def archived(tmp_path):
    """Return the sequence numbers in each timeline."""
    return {parse_timeline(path.name)[1]: [int(name[4:]) for name in segments_in(path)]
            for path in (tmp_path / "archive").glob(f"{ID}*")}


def add_segments(log, count):
    for _ in range(count):
        log.append(os.urandom(20))
        log.flush_archive()


@pytest.fixture
def hanging_store(monkeypatch):
    """Makes copies into a directory named "archive" wait for the returned event. The other one tells that one waits."""
    released, entered, add = threading.Event(), threading.Event(), DirectoryStore.add

    def add_late(store, *arguments):
        if store._root.endswith("archive") and arguments[1].startswith("wal-"):
            entered.set()
            released.wait()
        return add(store, *arguments)

    monkeypatch.setattr(DirectoryStore, "add", add_late)
    monkeypatch.setattr(log_archive, "PATIENCE_S", 0.2)
    yield released, entered
    released.set()


def test_timeline_names_are_parsed_as_they_are_made():
    assert [parse_timeline(timeline_name(ID, number)) for number in (1, 2, 10)] == [(ID, 1), (ID, 2), (ID, 10)]
    assert not any(map(parse_timeline, (f"{ID}.1", f"{ID}.02", f".{ID}", "a/b", "")))


@KEYED
def test_segments_are_copied_without_log_gc_and_close_adds_the_last(tmp_path, opened, key):
    with opened(key=key) as log:
        for _ in range(4):
            log.append(os.urandom(9000)).wait()
        wait_until(lambda: log.stats()["archive"]["last_archived_segment"] == 3)
    assert segments_in(tmp_path / "archive" / ID) == segments_in(tmp_path / "log")
    assert archived(tmp_path) == {1: [1, 2, 3, 4]}


def test_the_timeout_closes_a_quiet_segment_and_an_idle_log_makes_none(tmp_path, opened):
    with opened(archive_timeout=0.05) as log:
        for number in (1, 2):
            began = time.monotonic()
            log.append(b"quiet").wait()
            wait_until(lambda number=number: log.stats()["archive"]["last_archived_segment"] == number)
            assert time.monotonic() - began >= 0.05
            log.flush_archive()
        assert list(log.payloads()) == [b"quiet"] * 2 and bytes(log.get(2)) == b"quiet"
    assert archived(tmp_path) == {1: [1, 2]}


@pytest.mark.parametrize("durability", ["fsync", "os", "interval:5ms"])
def test_segments_are_closed_beside_appenders_and_a_reader(tmp_path, opened, durability):
    def append(log):
        for _ in range(100):
            log.append(b"x").wait()

    with opened(durability=durability) as log:
        threads, follower = [threading.Thread(target=append, args=(log,)) for _ in range(3)], log.tail(1)
        for thread in threads:
            thread.start()
        for index in range(1, 301):
            assert next(follower).index == index
            if index % 30 == 0:
                log.flush_archive()
        for thread in threads:
            thread.join()
    with Log.open(tmp_path / "archive" / ID, read_only=True) as copy:
        assert [entry.index for entry in copy.read()] == list(range(1, 301))


def test_a_failing_archive_holds_the_log_says_so_and_recovers(tmp_path, opened, caplog):
    (tmp_path / "archive").touch()
    with opened() as log:
        for _ in range(3):
            log.append(b"x").wait()
            with pytest.raises(DiskError, match="Not a directory"):
                log.flush_archive()
            log.append_commit(b"\x08\x03\x12\x04\x08\x01\x10\x01").wait()     # a segment of only a COMMIT
            with pytest.raises(DiskError):
                log.flush_archive()
        log.append(b"last").wait()
        result, stats = log.gc(), log.stats()["archive"]
        assert result.segments == 0 and "archive" in result.blocked_by and "Not a directory" in result.blocked_by
        assert stats["pending_segments"] == 6 and "Not a directory" in stats["last_error"]
        assert stats["last_success"] is None and caplog.text.count("will be retried") == 1
        (tmp_path / "archive").unlink()
        wait_until(lambda: not (now := log.stats()["archive"])["pending_segments"] and not now["last_error"])
        assert log.gc().segments == 6
    assert archived(tmp_path) == {1: list(range(1, 8))}


def test_a_store_that_hangs_ends_no_wait_late_and_holds_up_no_other(tmp_path, opened, hanging_store, caplog):
    logs = [opened(f"log{number}", tablet_id=f"{number:032}") for number in range(5)]
    for log in logs:
        log.append(b"x")
        with pytest.raises(WaitTimeout):
            log.flush_archive(0.01)
    with opened("other", archive=tmp_path / "elsewhere") as other:
        add_segments(other, 1)
    for log in logs:
        log.close()
    assert caplog.text.count("which the next open archives") == 5
    hanging_store[0].set()
    with opened("log4", tablet_id=f"{4:032}") as log:
        log.flush_archive()
    assert segments_in(tmp_path / "archive" / f"{4:032}") == segments_in(tmp_path / "log4")


def test_without_threads_callers_do_the_work(tmp_path, opened, monkeypatch, caplog):
    def refuse(*_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(archiver, "_archiver", archiver.Archiver())
    monkeypatch.setattr(_thread, "start_new_thread", refuse)
    with opened() as log:
        add_segments(log, 2)
        log.append(b"last")
    assert archived(tmp_path) == {1: [1, 2, 3]} and "no thread can be started" in caplog.text


# -- timelines ---------------------------------------------------------------------------------------------------------
@KEYED
def test_a_restored_copy_gets_a_timeline_and_each_copy_finds_its_own_again(tmp_path, opened, key):
    with opened(key=key) as log:
        add_segments(log, 2)
    shutil.copytree(tmp_path / "log", tmp_path / "copy")
    for name in ("log", "copy", "log", "copy"):
        with opened(name, key=key) as log:
            add_segments(log, 1)
    assert archived(tmp_path) == {1: [1, 2, 3, 4], 2: [1, 2, 3, 4]}
    for name, timeline in (("log", ID), ("copy", f"{ID}.2")):
        assert segments_in(tmp_path / name) == segments_in(tmp_path / "archive" / timeline)


def test_two_open_copies_part_at_their_first_different_segment(tmp_path, opened):
    with opened() as log:
        add_segments(log, 1)
    shutil.copytree(tmp_path / "log", tmp_path / "copy")
    with opened() as log, opened("copy") as copy:
        copy.flush_archive()
        add_segments(log, 1)
        add_segments(copy, 1)
    for name, timeline in (("log", ID), ("copy", f"{ID}.2")):
        assert segments_in(tmp_path / name) == segments_in(tmp_path / "archive" / timeline)


@KEYED
def test_only_a_truncation_of_archived_entries_begins_a_timeline(tmp_path, opened, key):
    with opened(key=key) as log:
        add_segments(log, 3)
        log.append_many([b"kept", b"cut"]).wait()
        log.truncate_after(4)
        log.flush_archive()
        before = segments_in(tmp_path / "archive" / ID)
        log.truncate_after(2)
        add_segments(log, 1)
    assert archived(tmp_path) == {1: [1, 2, 3, 4], 2: [1, 2, 3]} and segments_in(tmp_path / "archive" / ID) == before


def test_a_copy_in_flight_during_a_truncation_does_not_count(tmp_path, opened, hanging_store):
    released, entered = hanging_store
    with opened() as log:
        log.append_many([b"kept", b"cut"]).wait()
        with pytest.raises(WaitTimeout):
            log.flush_archive(0)
        entered.wait()
        log.truncate_after(1)
        released.set()
        log.flush_archive()
    assert segments_in(tmp_path / "archive" / f"{ID}.2") == segments_in(tmp_path / "log")


def test_a_pruned_archive_is_not_taken_for_an_empty_one(tmp_path, opened):
    with opened() as log:
        add_segments(log, 5)
    for name in list(segments_in(tmp_path / "archive" / ID))[:4]:
        (tmp_path / "archive" / ID / name).unlink()
    with opened("new") as log:
        add_segments(log, 1)
    assert archived(tmp_path) == {1: [5], 2: [1]}
    shutil.rmtree(tmp_path / "archive" / ID)
    with opened("new") as log:
        add_segments(log, 1)
    assert archived(tmp_path) == {2: [1, 2]}


@pytest.mark.parametrize(("key", "new_key"), [(None, None), (KEY, KEY), (KEY, b"n" * 32)])
@pytest.mark.parametrize("collects", [False, True])
def test_a_kill_and_a_key_rotation_continue_the_timeline(tmp_path, opened, key, new_key, collects):
    with opened(key=key) as log:
        add_segments(log, 2)
        log.append(b"unsealed").wait()
        assert not collects or log.gc().segments == 2
        shutil.copytree(tmp_path / "log", tmp_path / "killed")
    (tmp_path / "archive" / ID / "wal-000000003").unlink()
    for path in list((tmp_path / "log").iterdir()):     # The directory stays, because a copy would begin a timeline.
        path.unlink()
    shutil.copytree(tmp_path / "killed", tmp_path / "log", dirs_exist_ok=True)
    if new_key != key:
        rotate_key(server_roots(tmp_path / "log"), provider_of(key), provider_of(new_key))
    with opened(key=new_key) as log:
        add_segments(log, 1)
    assert archived(tmp_path) == {1: [1, 2, 3, 4]}
    files = list((tmp_path / "archive" / ID / "keys").glob("*"))
    assert len(files) == len({key, new_key} - {None})
    assert all(key_name(read_wrapped_key(str(path))) == path.name for path in files)


# -- failing disks -----------------------------------------------------------------------------------------------------
@KEYED
def test_a_segment_without_space_for_its_footer_stays_the_same_segment(tmp_path, opened, key):
    disk = RecordingDisk()
    with opened(key=key, disk=disk) as log:
        log.append(b"one").wait()
        disk.fail("write", 1, errno.ENOSPC)
        if key is None:     # An encrypted segment ends without a footer instead.
            with pytest.raises(NoSpace):
                log.flush_archive()
        log.flush_archive()
        log.append(b"two").wait()
        disk.fail("write", 1, errno.ENOSPC)
    assert not (tmp_path / "archive" / ID / "wal-000000002").read_bytes()[:-4].endswith(b"closedls")
    with opened(key=key) as log:
        add_segments(log, 1)
    assert archived(tmp_path) == {1: [1, 2, 3]}


def test_a_full_archive_keeps_no_partial_file(tmp_path, opened):
    disk = RecordingDisk()
    with opened(disk=disk) as log:
        log.append(b"one").wait()
        log.writer.roll(1)
        disk.fail("write", 1, errno.ENOSPC, partial=10)
        wait_until(lambda: log.stats()["archive"]["last_success"])
        assert any(status == -errno.ENOSPC for _, _, status, *_ in disk.calls())
    assert sorted(os.listdir(tmp_path / "archive" / ID)) == ["latest", "origin", "owner", "wal-000000001"]
    assert segments_in(tmp_path / "archive" / ID) == segments_in(tmp_path / "log")


def test_the_segment_of_a_failed_sync_is_left_to_recovery(tmp_path, opened):
    disk = RecordingDisk()
    log = opened(disk=disk)
    add_segments(log, 1)
    log.append(b"acknowledged").wait()
    disk.fail("sync", 1, errno.EIO)
    for fails in (log.append(b"unknown").wait, log.flush_archive, log.close):
        with pytest.raises(LogPoisoned):
            fails()
    assert archived(tmp_path) == {1: [1]}
    opened().close()
    assert archived(tmp_path) == {1: [1, 2]}


# -- options -----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("options", [
    {"archive_timeout": "60s"}, {"archive_timeout": None}, {"archive": ""}, {"archive": 7}, {"archive": "a\0"},
    {"archive": "ftp://user:hidden@host/a"}, {"archive": "s3://user:hid/den@bucket"},
    *({"archive": "a", "archive_timeout": bad} for bad in (0, -1, True, "soon", float("nan")))], ids=str)
def test_invalid_options_are_refused_before_anything_is_made(tmp_path, monkeypatch, options):
    monkeypatch.chdir(tmp_path)
    for attempt in (lambda: Log.open("log", create=True, **options),
                    lambda: Tablet.open("tablet", create=people_schema(), **options)):
        with pytest.raises(InvalidArgument) as refused:
            attempt()
        assert "hid" not in str(refused.value) and not os.listdir()


def test_an_archive_that_could_have_no_effect_is_refused(tmp_path, opened):
    with Tablet.create(tmp_path / "t", people_schema()) as tablet, pytest.raises(InvalidArgument, match="without an"):
        tablet.log.flush_archive()
    for kind, path in ((Tablet, tmp_path / "t"), (Log, tablet.log.path)):
        with pytest.raises(InvalidArgument, match="read_only"):
            kind.open(path, read_only=True, archive=tmp_path / "archive")
    with pytest.raises(InvalidArgument, match="its own archive"):
        Tablet.open(tmp_path / "t", archive=tmp_path / "t" / "wals")
    with pytest.raises(InvalidArgument, match="cannot name a directory"):
        opened(tablet_id="../up")


# -- processes ---------------------------------------------------------------------------------------------------------
@pytest.mark.real_time
@pytest.mark.parametrize("kind", [Log, Tablet])
def test_a_guest_adopts_the_owners_archive_and_keeps_it_after_a_takeover(tmp_path, monkeypatch, kind):
    def open_shared(**options):
        return kind.open(tmp_path / "shared", create=True if kind is Log else people_schema(), shared=True, **options)

    def write(number):
        if kind is Log:
            guest.append(b"x").wait()
        else:
            with guest.new_session() as session:
                session.apply(guest.new_insert({"id": number}))
        log.flush_archive()
        timeline = tmp_path / "archive" / log.stats()["archive"]["timeline"]
        assert segments_in(timeline) == segments_in(tmp_path / log.path)

    monkeypatch.chdir(tmp_path)
    with open_shared(archive="archive") as owner, open_shared() as guest:
        monkeypatch.chdir("/")
        for options in ({"archive": tmp_path / "other"}, {"archive": tmp_path / "archive", "archive_timeout": 5}):
            with pytest.raises(InvalidArgument, match="another process shares"):
                open_shared(**options)
        log = guest if kind is Log else guest.log
        write(1)
        owner.close()
        write(2)
        assert is_owner(guest) or kind is Log


LEFT_OPEN = """
import os, sys
if sys.argv[2] == "gevent":
    from gevent import monkey
    monkey.patch_all()
from kudu_storage import Log
Log.open(sys.argv[1] + "/plain", create=True).close()
assert not [name for name in sys.modules if ".archive" in name or "object_stores" in name]
log = Log.open(sys.argv[1] + "/log", create=True, archive=sys.argv[1] + "/archive")
log.append(b"first")
log.flush_archive()
if not os.fork():
    with Log.open(sys.argv[1] + "/child", create=True, archive=sys.argv[1] + "/archive") as own:
        own.append(b"of the child")
    sys.exit()
os.wait()
log.append(b"last")
"""


@pytest.mark.slow
@pytest.mark.real_kernel
@pytest.mark.parametrize("threads", ["system", pytest.param("gevent", marks=pytest.mark.slow)])
def test_a_forked_child_archives_its_own_log_and_exit_archives_an_open_one(tmp_path, threads):
    if threads == "gevent":
        pytest.importorskip("gevent")
    done = subprocess.run([sys.executable, "-W", "ignore::DeprecationWarning", "-c", LEFT_OPEN, tmp_path, threads],
                          capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
    assert sorted(map(segments_in, (tmp_path / "archive").glob("[0-9a-f]*")), key=len) == [
        segments_in(tmp_path / "child"), segments_in(tmp_path / "log")]


WORKERS = """
import multiprocessing, sys
from kudu_storage import Log, Tablet, schema_of

def work(number, barrier):
    global store
    if sys.argv[1] == "tablet":
        store = Tablet.open("store", create=schema_of({"id": "int64 key"}), shared=True, archive="archive")
    else:
        store = Log.open("store", create=True, shared=barrier.parties > 1, archive="archive")
    barrier.wait()
    for key in range(30 * number + 1):
        store.insert({"id": 1000 * number + key}) if sys.argv[1] == "tablet" else store.append(b"x")
    if sys.argv[1] == "closing" and number % 2:
        store.close()

context = multiprocessing.get_context("fork")
barrier = context.Barrier(int(sys.argv[2]))
for number in range(barrier.parties):
    context.Process(target=work, args=(number, barrier)).start()
"""


@pytest.mark.real_time
@pytest.mark.parametrize(("kind", "count"), [("log", 1), ("log", 4), ("closing", 4), ("tablet", 4)])
def test_the_last_worker_archives_the_rest(tmp_path, kind, count):
    done = subprocess.run([sys.executable, "-c", WORKERS, kind, str(count)], cwd=tmp_path, capture_output=True,
                          text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
    [timeline] = (tmp_path / "archive").glob("[0-9a-f]*")
    assert rebuild(timeline, tmp_path / "new")[0].count == sum(30 * number + 1 for number in range(count))
