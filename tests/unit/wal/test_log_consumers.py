"""Consumers continue where they committed, retain their entries, and take turns. Producers can wait for room."""
import asyncio
import errno
import gc
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import weakref

import pytest
from click.testing import CliRunner
from support.waiting import in_loop, until, wait_until

from kudu_storage import Log
from kudu_storage._native.base import Disk
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.cli.wal import wal
from kudu_storage.errors import (
    Collected,
    DiskError,
    InvalidArgument,
    LogBackpressure,
    LogClosed,
    LogLocked,
    NotFound,
    NotYetWritten,
    ReadOnly,
    WrongType,
)
from kudu_storage.wal.manifest import MANIFEST_NAME
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.tools.repair import repair

SMALL = {"create": True, "segment_size": "16KiB", "compression": "none"}
FILE = ".kudu-storage.consumer.mail"


def fill(log, count, size=1000):
    for _ in range(count):
        log.append(b"x" * size).wait()


def indexes(consumer):
    return [entry.index for entry in consumer]


def commit_up_to(log, index):
    with log.consumer("mail", timeout=0) as consumer:
        consumer.commit(next(entry for entry in consumer if entry.index == index))


def test_a_consumer_continues_after_its_commit_and_retains_the_rest_across_a_restart(tmp_path):
    with Log.open(tmp_path, **SMALL) as log:
        log.consumer("mail")
        fill(log, 100)
        assert "consumer mail" in log.gc().blocked_by and log.first_index == 1
        with log.consumer("mail", timeout=0) as consumer:
            entries = list(consumer)
            consumer.commit(entries[49])
            consumer.commit(entries[9])
            assert indexes(consumer) == []
            fill(log, 1)
            assert indexes(consumer) == [101]
    with Log.open(tmp_path, **SMALL) as log:
        log.gc()
        assert 1 < log.first_index <= 51
        assert log.stats()["consumers"] == {"mail": {"position": 51, "lag": 51}}
        assert indexes(log.consumer("mail", from_index=90, timeout=0)) == list(range(51, 102))
        assert indexes(log.consumer("new", from_index=100, timeout=0)) == [100, 101]
        log.drop_consumer("mail")
        log.gc()
        assert 51 < log.first_index <= 100
    with Log.open(tmp_path) as log:
        assert log.consumers() == {"new": (100, 2)}


@in_loop
async def test_readers_of_one_name_take_turns(tmp_path):
    with Log.open(tmp_path, create=True) as log:
        fill(log, 3)
        first, second = log.consumer("mail"), log.consumer("mail")
        assert (await anext(first)).index == 1
        waiting = asyncio.ensure_future(anext(second))
        assert indexes(log.consumer("mail", timeout=0.3)) == []
        with pytest.raises(LogLocked, match="being read"):
            log.drop_consumer("mail")
        await first.acommit()
        assert (await anext(first)).index == 2 and not waiting.done()
        first.close()
        assert (await waiting).index == 2
        with pytest.raises(InvalidArgument, match="closed"):
            first.commit()
        third = asyncio.ensure_future(anext(log.consumer("mail"), None))
        await asyncio.sleep(0)
    assert await third is None
    with pytest.raises(LogClosed):
        second.commit()


def test_a_truncation_moves_consumers_back_and_refuses_commits_of_what_it_removed(tmp_path):
    with Log.open(tmp_path, create=True) as log, log.consumer("mail", timeout=0) as consumer:
        fill(log, 10)
        entries = list(consumer)
        consumer.commit(entries[7])
        log.truncate_after(5)
        fill(log, 10)
        with pytest.raises(NotYetWritten):
            consumer.commit()
        with pytest.raises(NotYetWritten):
            next(consumer)
        assert indexes(consumer) == list(range(6, 16))


def test_log_gc_keeps_the_entries_of_a_consumer_that_a_truncation_has_moved_back(tmp_path):
    with Log.open(tmp_path, **SMALL) as log:
        fill(log, 8, 10_000)
        commit_up_to(log, 8)
        log.truncate_after(2)
        fill(log, 8, 10_000)
        log.gc()
        with log.consumer("mail", timeout=0) as consumer:
            assert indexes(consumer) == list(range(3, 11))


def test_a_failed_commit_can_be_repeated_and_does_not_outlive_a_truncation(tmp_path):
    disk = RecordingDisk()
    with Log.open(tmp_path, create=True, disk=disk) as log, log.consumer("mail", timeout=0) as consumer:
        fill(log, 10)
        entries = list(consumer)
        disk.fail("write", 1, errno.ENOSPC)
        with pytest.raises(DiskError, match="No space"):
            consumer.commit(entries[1])
        consumer.commit(entries[1])
        disk.fail("sync", 1, errno.EIO)
        with pytest.raises(DiskError):
            consumer.commit()
        log.truncate_after(5)
        fill(log, 10)
    with Log.open(tmp_path) as log:
        assert log.consumers()["mail"].position == 3


@pytest.mark.parametrize("shared", [False, True])
def test_a_consumer_and_a_follower_can_begin_after_entries_that_are_not_acknowledged_yet(tmp_path, shared):
    with Log.open(tmp_path, create=True, shared=shared) as log:
        for number in range(20):
            log.append(b"earlier")
            following = log.tail(log.last.index + 1, timeout=0)
            assert list(following) == []
            log.append(b"earlier")
            with log.consumer(f"c{number}", from_index=log.last.index + 1, timeout=0) as consumer:
                log.append(b"later").wait()
                assert [bytes(entry) for entry in consumer] == [b"later"]
        with pytest.raises(NotYetWritten):
            log.consumer("ahead", from_index=log.last.index + 2)


def test_a_consumer_that_is_ahead_of_a_lost_tail_skips_no_later_entry(tmp_path):
    with Log.open(tmp_path / "a", create=True, durability="os") as log:
        fill(log, 5)
        shutil.copytree(tmp_path / "a", tmp_path / "b")
        fill(log, 5)
        commit_up_to(log, 10)
    shutil.copy(tmp_path / "a" / FILE, tmp_path / "b")
    with Log.open(tmp_path / "b") as log:
        fill(log, 10)
    with Log.open(tmp_path / "b") as log:
        assert indexes(log.consumer("mail", timeout=0)) == list(range(6, 16))


def test_a_corrupt_position_repeats_entries_and_skips_none(tmp_path):
    with Log.open(tmp_path, create=True) as log:
        fill(log, 9)
        commit_up_to(log, 3)
        commit_up_to(log, 6)
    intact, found = (tmp_path / FILE).read_bytes(), set()
    for data in b"", b"\xff" * 600, intact[:520], b"\xff" + intact[1:]:
        (tmp_path / FILE).write_bytes(data)
        with Log.open(tmp_path) as log:
            found.add(log.consumers()["mail"].position)
    assert found == {1, 4, 7}


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("is_repeated", [False, True])
@pytest.mark.parametrize("offset", [0, 512])
def test_a_corrupt_record_does_not_bring_back_the_position_from_before_a_truncation(tmp_path, offset, is_repeated,
                                                                                    shared):
    with Log.open(tmp_path, create=True) as log:
        fill(log, 9)
        commit_up_to(log, 6)
    if is_repeated:     # The first attempt has crashed when only one of the two records was lowered.
        NumberFile(str(tmp_path / FILE)).write(3, Disk(), sync=False)
    with Log.open(tmp_path, shared=shared) as log:
        log.truncate_after(2)
        fill(log, 9)
    with open(tmp_path / ".kudu-storage.consumer.mail", "r+b") as file:
        os.pwrite(file.fileno(), b"\xff", offset)
    with Log.open(tmp_path) as log:
        assert log.consumers()["mail"].position == 3


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("lose", [os.unlink, lambda path: os.truncate(path, 0)])
def test_a_consumer_that_has_lost_its_position_misses_no_entry(tmp_path, caplog, shared, lose):
    with Log.open(tmp_path, shared=shared, **SMALL) as log:
        fill(log, 61)
        commit_up_to(log, 3)
        log.truncate_after(60)
    lose(tmp_path / FILE)
    with Log.open(tmp_path, shared=shared, **SMALL) as log:
        log.gc()
        with log.consumer("mail", from_index=61, timeout=0) as mail:
            assert indexes(mail) == list(range(1, 61))
    wait_until(lambda: "begins at the first retained entry" in caplog.text)


@pytest.mark.parametrize("shared", [False, True])
def test_a_consumer_without_its_file_can_be_dropped(tmp_path, shared):
    with Log.open(tmp_path, shared=shared, **SMALL) as log:
        for name in "mail", "other":
            log.consumer(name).close()
        os.unlink(tmp_path / FILE)
        log.drop_consumer("mail")
    with Log.open(tmp_path, shared=shared) as log:
        assert list(log.consumers()) == ["other"]


@pytest.mark.parametrize("is_joined", [False, True])
def test_a_new_manifest_of_a_shared_log_names_its_consumers(tmp_path, is_joined):
    with Log.open(tmp_path, shared=True, **SMALL) as first:
        first.consumer("mail").close()
        if not is_joined:
            first.close()
        os.unlink(tmp_path / MANIFEST_NAME)
        with Log.open(tmp_path, shared=True, **SMALL) as log:
            os.unlink(tmp_path / FILE)
            assert list(log.consumers()) == ["mail"]


def test_a_backup_and_a_copy_of_hard_links_know_a_consumer_without_its_file(tmp_path):
    with Log.open(tmp_path / "log", **SMALL) as log:
        fill(log, 1)
        log.consumer("mail").close()
        log.backup(tmp_path / "backup")
    shutil.copytree(tmp_path / "log", tmp_path / "links", copy_function=os.link)
    for copy in "backup", "links":
        os.unlink(tmp_path / copy / FILE)
        with Log.open(tmp_path / copy) as log:
            assert list(log.consumers()) == ["mail"]


@pytest.mark.parametrize("shared", [False, True])
def test_one_reader_goes_on_if_the_file_is_lost_while_the_log_is_open(tmp_path, shared):
    with Log.open(tmp_path, shared=shared, **SMALL) as log:
        fill(log, 4)
        with log.consumer("mail", timeout=0) as first, log.consumer("mail", timeout=0) as second:
            next(first)
            os.unlink(tmp_path / FILE)
            first.commit()
            assert indexes(second) == [] and next(first).index == 2
            os.unlink(tmp_path / FILE)
            assert next(second).index == (1 if shared else 2)
            first.commit()
            assert indexes(first) == []
            second.close()
            assert indexes(first) == [3, 4]


def test_a_commit_is_synced_before_it_returns(tmp_path):
    disk = RecordingDisk()
    with Log.open(tmp_path, create=True, disk=disk, durability="os") as log:
        fill(log, 1)
        before = len(disk)
        commit_up_to(log, 1)
        kinds = [call[0] for call in disk.calls()[before:] if call[0] in ("write", "sync", "sync_dir")]
        # The manifest and the format file need no sync.
        assert kinds == ["write", "sync", "sync_dir", "write", "write", "write", "write", "sync"]


def test_other_programs_see_the_lag_and_a_repair_keeps_the_position(tmp_path):
    with Log.open(tmp_path / "log", create=True) as log:
        fill(log, 5)
        commit_up_to(log, 2)
        view = Log.open(log.path, read_only=True)
        assert view.stats()["consumers"] == log.stats()["consumers"] == {"mail": {"position": 3, "lag": 3}}
        with pytest.raises(ReadOnly):
            view.consumer("mail")
        assert "mail: next index 3, 3 entries behind" in CliRunner().invoke(wal, ["stat", log.path]).output
        report = CliRunner().invoke(wal, ["stat", log.path, "--report", "json"]).output
        assert json.loads(report)["consumers"] == log.stats()["consumers"]
    repair(tmp_path / "log", tmp_path / "repaired")
    with Log.open(tmp_path / "repaired") as log:
        assert log.consumers() == {"mail": (3, 3)}


def test_wrong_arguments_are_refused_and_store_nothing(tmp_path):
    with Log.open(tmp_path, create=True) as log:
        fill(log, 2)
        for name in "", "../x", "a b", "é", "x" * 33, "x\n", b"x":
            with pytest.raises(InvalidArgument):
                log.consumer(name)
        with pytest.raises(NotYetWritten):
            log.consumer("mail", from_index=4)
        with pytest.raises(NotFound, match="no consumer named 'mail'"):
            log.drop_consumer("mail")
        consumer = log.consumer("mail")
        consumer.commit()
        with pytest.raises(InvalidArgument, match="has not returned entry 2"):
            consumer.commit(log.get(2))
        with pytest.raises(WrongType):
            consumer.commit(2)
        log.drop_consumer("mail")
        with pytest.raises(NotFound, match="dropped"):
            next(consumer)
        assert log.consumers() == {}
    for options in {"when_full": "block"}, {"auto_gc": "yes"}, {"auto_gc": True, "read_only": True}:
        with pytest.raises(InvalidArgument):
            Log.open(tmp_path, **options)


@pytest.mark.real_kernel
def test_a_killed_reader_is_followed_from_its_last_commit(tmp_path):
    program = """
import os, sys
from kudu_storage import Log
log = Log.open(sys.argv[1], create=True)
log.append_many([b"x"] * 9).wait()
consumer = log.consumer("mail")
for entry in consumer:
    if entry.index == 5:
        os.kill(os.getpid(), 9)
    consumer.commit()
"""
    assert subprocess.run([sys.executable, "-c", program, tmp_path]).returncode == -signal.SIGKILL
    with Log.open(tmp_path) as log:
        assert indexes(log.consumer("mail", timeout=0)) == [5, 6, 7, 8, 9]


@pytest.mark.real_kernel
def test_a_forked_child_neither_keeps_the_turn_nor_commits(tmp_path):
    with Log.open(tmp_path, create=True) as log:
        fill(log, 2)
        consumer = log.consumer("mail", timeout=0)
        next(consumer)
        if (pid := os.fork()) == 0:
            try:
                consumer.commit()
            except LogClosed:
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(pid, 0)[1] == 0
        assert indexes(log.consumer("mail", timeout=0)) == [] and log.consumers()["mail"].position == 1


def test_automatic_gc_follows_the_consumer_survives_errors_and_ends_with_its_log(tmp_path, caplog):
    disk = RecordingDisk()
    log = Log.open(tmp_path, auto_gc=True, disk=disk, **SMALL)
    log.consumer("mail")
    fill(log, 100)
    disk.fail("unlink", 1, errno.EIO)
    commit_up_to(log, 50)
    wait_until(lambda: log.first_index > 30 and "automatic log GC failed" in caplog.text)     # Another thread logs it.
    assert log.first_index <= 51 and caplog.text.count("automatic log GC failed") == 1
    caplog.clear()
    gone, log = weakref.ref(log), None
    wait_until(lambda: gc.collect() >= 0 and gone() is None)
    wait_until(lambda: not any("log GC" in thread.name for thread in threading.enumerate()))


@pytest.mark.parametrize("append", [lambda log, data: log.append(data), lambda log, data: log.append_many([data])])
def test_a_producer_can_wait_for_room(append, tmp_path):
    disk = RecordingDisk()
    with Log.open(tmp_path, create=True, queue_size="4KiB", when_full="wait", disk=disk) as log:
        fill(log, 1)
        disk.hold("write")
        producer = threading.Thread(target=lambda: [append(log, bytes([number]) * 1000) for number in range(50)])
        producer.start()
        wait_until(lambda: bool(disk.waiting))
        assert producer.is_alive() and log.last.index < 20
        disk.release()
        producer.join()
        log.flush()
        assert [payload[0] for payload in log.payloads(2)] == list(range(50))


@in_loop
async def test_tasks_wait_for_room_without_blocking_their_loop(tmp_path):
    disk = RecordingDisk()
    with Log.open(tmp_path, create=True, queue_size="4KiB", disk=disk) as log:
        fill(log, 1)
        disk.hold("write")
        tasks = [asyncio.ensure_future(log.aappend(bytes([number]) * 1000)) for number in range(50)]
        await until(lambda: disk.waiting)
        with pytest.raises(LogBackpressure):
            for _ in range(10):
                log.append(b"\xff" * 1000)
        disk.release()
        tokens = await asyncio.gather(*tasks)
        assert [bytes(log.get(token.last.index))[0] for token in tokens] == list(range(50))


def test_a_consumer_that_is_not_being_read_can_be_reset(tmp_path):
    with Log.open(tmp_path, **SMALL) as log:
        fill(log, 60)
        commit_up_to(log, 50)
        with log.consumer("mail", timeout=0) as reading:
            next(reading)
            with pytest.raises(LogLocked):
                log.reset_consumer("mail", 2)
        log.reset_consumer("mail", 2)
        assert "consumer mail" in log.gc().blocked_by and log.first_index == 1
        with pytest.raises(NotFound):
            log.reset_consumer("other", 2)
    with Log.open(tmp_path, **SMALL) as log:
        assert log.consumers()["mail"] == (2, 59)
        log.reset_consumer("mail", 61)
        log.gc()
        with pytest.raises(Collected):
            log.reset_consumer("mail", 2)
        assert log.consumers()["mail"] == (61, 0)
