"""One process of a shared log stands still or meets a failure at some step, and the others go on."""
import contextlib
import errno
import itertools
import json
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from click.testing import CliRunner
from support.waiting import WAIT_S, wait_until

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.cli.fs import fs
from kudu_storage.errors import DiskError, LogBackpressure, LogPoisoned, MissingSegment, NoSpace, WaitTimeout
from kudu_storage.wal.shared import files
from kudu_storage.wal.tools.verify import verify

pytestmark = pytest.mark.simulated
CALLS = ("open", "write", "sync", "allocate", "truncate", "rename", "unlink", "sync_dir")


@pytest.fixture
def opened(tmp_path, monkeypatch):
    """Opens the log with a disk of its own, which becomes its attribute `disk`."""
    def open_log(name="log", **options):
        disk = RecordingDisk()
        with monkeypatch.context() as patch:
            patch.setattr(files, "InheritingDisk", lambda *_: disk)
            log = Log.open(tmp_path / name, create=True, shared=True, segment_size="16KiB", compression="none",
                           **options)
        log.disk = disk
        stack.callback(close, log)
        return log

    def close(log):
        log.disk.release()
        with contextlib.suppress(DiskError):
            log.close()

    with contextlib.ExitStack() as stack:
        yield open_log


@contextlib.contextmanager
def standing_still(log, call, act):
    log.disk.hold(call)
    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(act)
        try:
            wait_until(lambda: log.disk.waiting > 0)
            yield done
        finally:
            log.disk.release()


# -- a process that stands still ---------------------------------------------------------------------------------------
def test_a_process_that_stands_still_in_its_sync_delays_no_other(opened):
    first, second = opened(), opened()
    first.append(b"1").wait()
    with standing_still(first, "sync", lambda: first.append(b"2").wait()):
        assert list(second.payloads()) == [b"1"]
        began = time.monotonic()
        assert second.append(b"3").wait().last.index == 3 and time.monotonic() - began < 0.05
        assert list(second.payloads()) == [b"1", b"2", b"3"]


def test_an_entry_whose_writer_never_syncs_it_becomes_durable(opened):
    first, second = opened(), opened()
    first.append(b"1").wait()
    with standing_still(first, "sync", lambda: first.append(b"2").wait()):
        assert bytes(next(second.tail(2, timeout=3))) == b"2"
    with standing_still(first, "sync", lambda: first.append(b"3").wait()):
        second.flush(0.1)
        assert bytes(second.get(second.last.index)) == b"3"


@pytest.mark.parametrize("remove", ["log GC", "recovery"])
def test_an_append_is_acknowledged_although_its_file_went_during_its_sync(opened, remove):
    first, second = opened(key=bytes(32)), opened(key=bytes(32))
    first.append(b"1").wait()
    with standing_still(first, "sync", lambda: first.append(bytes(10_000)).wait()) as waiting:
        if remove == "log GC":
            assert second.append(bytes(10_000)).wait() and second.gc().segments == 1
        else:
            second.append(b"3").wait(), second.truncate_after(2)
    assert waiting.result().last.index == 2 and first.flush() is None


def test_a_process_that_stands_still_in_its_write_holds_up_only_appends_and_is_named(opened, caplog):
    first, second, pid = opened(), opened(queue_size="16KiB"), os.getpid()
    for _ in range(3):
        first.append(bytes(10_000)).wait()
    with standing_still(first, "write", lambda: first.append(b"4").wait()):
        token, began = second.append(bytes(10_000)), time.monotonic()
        with pytest.raises(LogBackpressure):
            second.append(bytes(10_000))
        for wait in token.wait, second.flush:
            with pytest.raises(WaitTimeout):
                wait(0.2)
        assert time.monotonic() - began < 0.45
        third = opened()
        with third.consumer("mail", timeout=0) as mail, third.anchor(2, "audit"):
            assert len(list(mail)) == 3 and mail.commit() is None and third.gc().segments == 1
        words = f"process {pid}, which is writing the log"
        wait_until(lambda: words in caplog.text)
        assert third.stats()["sharing"] == {"processes": [pid], "writing": pid}
        assert words in CliRunner().invoke(fs, ["owner", first.path]).stdout
        shown = CliRunner().invoke(fs, ["owner", first.path, "--format=json"])
        assert json.loads(shown.stdout)["locks"] == {"tail": pid}
    assert token.wait(WAIT_S).last.index == 5


def test_timeouts_hold_while_a_process_stands_still_in_a_truncation(opened):
    first, second = opened(), opened()
    first.append_many([b"1", b"2"]).wait()
    with standing_still(first, "rename", lambda: first.truncate_after(1)):
        for call in lambda: next(second.tail(timeout=3)), lambda: second.consumer("mail", timeout=3):
            began = time.monotonic()
            with pytest.raises(WaitTimeout, match="which is removing segments"):
                call()
            assert 3 <= time.monotonic() - began < 3.1
    assert list(second.payloads()) == [b"1"]


def test_opening_ends_after_its_timeout_while_the_first_process_recovers(opened, tmp_path, monkeypatch):
    with Log.open(tmp_path / "log", create=True) as log:
        log.append(b"1")
    log.disk = RecordingDisk()
    monkeypatch.setattr(files, "InheritingDisk", lambda *_: log.disk)
    with standing_still(log, "sync", lambda: Log.open(log.path, shared=True).close()), \
            pytest.raises(WaitTimeout, match="which is opening the log"):
        Log.open(log.path, shared=True, timeout=2)


# -- failures ----------------------------------------------------------------------------------------------------------
def test_a_failed_sync_fails_the_appends_of_all_processes_that_wait_for_it(opened):
    first, second = opened(), opened()
    first.append(b"1").wait(), second.append(b"2").wait()
    first.disk.fail("sync", 1, errno.EIO)
    with standing_still(second, "sync", lambda: second.append(b"3").wait()) as waiting, pytest.raises(LogPoisoned):
        first.append(b"4").wait()
    assert isinstance(waiting.exception(), LogPoisoned)
    assert second.append(b"5").wait().last.index == 5 and first.flush() is None


@pytest.mark.parametrize("durability", ["fsync", "os", "interval:1s"])
def test_a_possible_loss_of_acknowledged_entries_is_raised_once_in_each_process(opened, durability):
    logs = [opened(durability=durability) for _ in range(2)]
    logs[0].append(b"1").wait()
    logs[0]._backend.writable().writer.poison(errno.EIO)
    for log in logs:
        log.append(b"more").wait()
        with contextlib.nullcontext() if durability == "fsync" else pytest.raises(LogPoisoned, match="may be lost"):
            log.flush()
        log.sync()


def test_an_append_that_no_caller_waits_for_is_reported_by_flush(opened):
    log = opened()
    log.append(b"1").wait()
    log.disk.fail("write", 1, errno.EIO)
    log.append(b"2")
    assert log.last.index == 1
    with pytest.raises(LogPoisoned, match="after index 1 may or may not be in the log"):
        log.flush()
    assert log.append(b"3").wait().last.index == 2 and log.flush() is None


def test_a_process_that_joins_sees_an_entry_that_was_written_but_not_published(opened):
    first = opened(zero_ahead=False)
    first.append(b"1").wait()
    first.disk.fail("write", 1, errno.EIO, partial=1 << 20)
    with pytest.raises(LogPoisoned):
        first.append(b"2").wait()
    second = opened()
    assert list(second.payloads()) == [b"1", b"2"] and second.append(b"3").wait().last.index == 3


def test_appends_fail_while_recovery_does_and_succeed_afterwards(opened, caplog):
    log = opened()
    log.append(b"1").wait()
    log._backend.writable().writer.poison(errno.EIO)
    log.disk.fail("write", 1, errno.ENOSPC, onwards=True)
    for _ in range(2):
        with pytest.raises(NoSpace):
            log.append(b"refused").wait()
    wait_until(lambda: caplog.text.count("could not be recovered") == 1)
    log.disk.fail("write", 0, 0)
    assert log.append(b"2").wait().last.index == 2


@pytest.mark.parametrize("has_written", [False, True])
def test_a_log_whose_open_segment_was_deleted_gives_no_index_twice(opened, tmp_path, has_written):
    first, second = opened(), opened()
    for log in first, second if has_written else first:
        log.append(bytes(10_000)).wait()
    (tmp_path / "log/wal-000000002").unlink()
    with pytest.raises(LogPoisoned):
        second.append(b"x").wait()
    with pytest.raises(LogPoisoned, match="is corrupt"):
        first.append(b"y").wait()
    with pytest.raises(MissingSegment, match="operation 2"):
        list(first.read())


def entries_of(log):
    return [int(payload) for payload in log.payloads()]


@pytest.mark.parametrize("key", [None, bytes(32)])
@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC])
@pytest.mark.parametrize("call", [name for name in CALLS if name != "unlink"])
def test_the_others_go_on_whichever_step_of_an_append_fails(opened, call, error, key):
    for attempt in itertools.count(1):
        first, second = opened(str(attempt), key=key), opened(str(attempt), key=key)
        second.append(b"%6000d" % 0).wait()
        first.disk.fail(call, attempt, error, partial=100)
        before, acknowledged, refused = first.disk.attempts(call), [0], set()
        for number, log in enumerate([first, first, second, first, first, second], 1):
            try:
                log.append(b"%6000d" % number).wait()
                acknowledged.append(number)
            except (NoSpace, LogPoisoned) as failure:
                assert log is first
                refused |= {number} if isinstance(failure, NoSpace) else set()
        found = entries_of(second)
        assert found == sorted(set(found)) and set(acknowledged) <= set(found) and not refused & set(found)
        if first.disk.attempts(call) < before + attempt:
            break
        first.disk.fail(call, 0, 0)
        first.close(), second.close()
        with Log.open(first.path, key=key) as log:
            assert entries_of(log) == found
            assert not verify(log.path).problems
    assert attempt > 1


@pytest.mark.parametrize("call", [name for name in CALLS if name != "allocate"])
def test_the_others_go_on_wherever_a_truncation_ends(opened, call):
    for attempt in itertools.count(1):
        first, second = opened(str(attempt)), opened(str(attempt))
        for number in range(1, 8):
            second.append(b"%6000d" % number).wait()
        follower, mail = second.tail(timeout=0), second.consumer("mail", from_index=8)
        assert int(bytes(next(follower))) == 1
        first.disk.fail(call, attempt, errno.EIO, onwards=True)     # as if the process had died
        with contextlib.suppress(LogPoisoned):
            first.truncate_after(3)
            break
        kept = second.append(b"99").wait().last.index - 1
        assert 3 <= kept <= 7 and [int(bytes(entry)) for entry in follower] == [*range(2, kept + 1), 99]
        assert second.consumers()[mail.name].position <= kept + 1
        first.disk.fail(call, 0, 0)
        first.close(), second.close()
    assert attempt > 1 and entries_of(second) == [1, 2, 3]


def test_the_next_log_gc_removes_what_a_failed_one_has_left(opened, tmp_path):
    first, second = opened(), opened()
    for _ in range(4):
        first.append(bytes(10_000)).wait()
    first.disk.fail("unlink", 2, errno.EIO)
    with pytest.raises(DiskError):
        first.gc()
    assert second.first_index == 4 and second.gc().segments == 2 and len(list(tmp_path.glob("log/wal-*"))) == 1


# -- the archive -------------------------------------------------------------------------------------------------------
def test_log_gc_keeps_what_another_process_has_not_archived_since_a_truncation(opened, tmp_path):
    first = opened(archive=tmp_path / "archive")
    for number in range(4):
        first.append(b"%10000d" % number).wait()
    first.flush_archive()       # From now on it has the turn.
    second = opened()
    first.disk.hold("rename")
    second.truncate_after(1)
    for number in range(3):
        second.append(b"%10000d" % -number).wait()
    wait_until(lambda: first.disk.waiting > 0)
    assert "archive" in second.gc().blocked_by and second.first_index <= 2
    first.disk.release()
    second.flush_archive(WAIT_S)
    assert second.gc().segments and len(list((tmp_path / "archive").glob("[0-9a-f]*"))) == 2


def test_the_last_process_to_close_archives_the_log_although_another_has_truncated_it(opened, tmp_path, caplog):
    first = opened(archive=tmp_path / "archive")
    for number in range(4):
        first.append(b"%10000d" % number).wait()
    first.flush_archive()
    second = opened()
    first.truncate_after(3)
    first.append(b"x").wait()
    first.close(), second.close()
    assert "not archived" not in caplog.text
    newest = max((tmp_path / "archive").glob("[0-9a-f]*"))
    assert max(newest.glob("wal-*")).name == max((tmp_path / "log").glob("wal-*")).name


def test_another_process_takes_over_from_an_archiver_that_fails(opened, tmp_path):
    first = opened(archive=tmp_path / "archive")
    first.append(b"1").wait()
    first.flush_archive()
    second = opened()
    first.disk.fail("open", 1, errno.EACCES, onwards=True)
    second.append(b"2").wait()
    second.flush_archive(WAIT_S)
    wait_until(lambda: first.stats()["archive"]["last_error"] is None)
    assert first.stats()["archive"]["last_archived_segment"] == 2


def test_an_append_names_the_cause_of_a_failed_recovery(opened, monkeypatch):
    def recover(*_):
        raise DiskError("cannot list the segments") from OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    log = opened()
    log.append(b"x").wait()
    monkeypatch.setattr(files, "recover", recover)
    log._backend.writable()._files.page.begin_rewrite()
    with pytest.raises(NoSpace, match="Too many open files"):
        log.append(b"y").wait()
    monkeypatch.undo()
    assert log.append(b"z").wait().last.index == 2
