"""Backups of a plain log."""
import asyncio
import os
import shutil
import threading

import pytest
from support.files.backups import append, filled_log, flip_bit, once, payloads_in
from support.files.descriptors import spare_descriptors
from support.files.encryption import KEY, MARKER, OTHER_KEY, contents, files_with_marker, forget_keys

from kudu_storage import Log, backup_directory
from kudu_storage.errors import CorruptionError, InvalidArgument, LogClosed, LogLocked, MissingKey
from kudu_storage.fs.files.key_providers import ClusterKey
from kudu_storage.fs.roots import server_roots
from kudu_storage.tablet.replica.key_rotation import rotate_key
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.short_runs import ANCHORED_NAME


@pytest.fixture
def log(tmp_path):
    with filled_log(tmp_path / "log") as opened:
        yield opened


@pytest.fixture
def out(tmp_path):
    return tmp_path / "out"


def test_the_segments_are_the_sources_and_the_last_is_a_prefix(log, out, tmp_path):
    result = log.backup(out)
    assert (result.path, result.last, result.reused_bytes) == (str(out), log.last, 0)
    assert result.timestamp == log.get(log.last.index).timestamp
    *closed, last = sorted(out.glob("wal-*"))
    assert closed and all(path.read_bytes() == (tmp_path / "log" / path.name).read_bytes() for path in closed)
    assert last.read_bytes() == (tmp_path / "log" / last.name).read_bytes()[:log.segments()[-1].bytes]
    assert result.copied_bytes == sum(path.stat().st_size for path in (*closed, last))
    assert payloads_in(out, read_only=False) == list(log.payloads())
    assert sorted(os.listdir(tmp_path)) == ["log", "out"]


def test_a_repeated_backup_copies_only_new_segments_and_drops_collected_ones(log, out):
    first = log.backup(out)
    assert log.backup(out).copied_bytes == 0
    append(log, 1)
    second = log.backup(out)
    assert 0 < second.copied_bytes < first.copied_bytes / 2 < second.reused_bytes
    log.gc()
    log.backup(out)
    assert log.first_index > 1 and payloads_in(out) == list(log.payloads())


def test_an_empty_log_is_backed_up_but_never_replaces_a_backup_with_entries(out, tmp_path):
    with Log.open(tmp_path / "log", create=True) as log, Log.open(tmp_path / "new", create=True) as new:
        assert log.backup(out).time is None and payloads_in(out, read_only=False) == []
        append(log, 1)
        log.backup(out)
        with pytest.raises(InvalidArgument, match="another log"):
            new.backup(out)


def test_every_kind_of_log_backs_up_the_current_files(out, tmp_path):
    with filled_log(tmp_path / "log", 1, shared=True, key=KEY) as owner, \
            Log.open(tmp_path / "log", shared=True, key=KEY) as guest, \
            Log.open(tmp_path / "log", read_only=True, key=KEY) as view:
        for opened in (owner, guest, view):
            append(guest, 1)
            assert opened.backup(out).last == owner.last
        assert asyncio.run(guest.abackup(out)).copied_bytes == 0
    for opened in (owner, guest, view):
        with pytest.raises(LogClosed):
            opened.backup(out)


@pytest.mark.parametrize("change", [lambda log: log.gc(), lambda log: (log.truncate_after(4), append(log, 9, b"x"))])
def test_log_gc_and_truncation_do_not_reach_pinned_segments(change, log, out):
    before = list(log.payloads())
    log.backup(out, progress=once(lambda: change(log)))
    assert payloads_in(out) == before != list(log.payloads())
    log.backup(out)
    assert payloads_in(out) == list(log.payloads())


def test_segments_of_the_same_name_and_size_are_not_taken_for_equal(log, out):
    log.backup(out)
    log.truncate_after(1)
    append(log, 11, b"x")
    log.backup(out)
    assert payloads_in(out) == list(log.payloads())


def test_more_segments_than_descriptors_are_copied_although_log_gc_removes_some(out, tmp_path):
    with filled_log(tmp_path / "log", 120) as log:
        log.anchor(20, "test")
        with spare_descriptors(16):
            log.backup(out, progress=once(log.gc, after_bytes=1))
        assert log.first_index > 1 and len(log.segments()) > 16 and payloads_in(out) == list(log.payloads())


def test_a_backup_beside_a_writer_has_all_that_was_acknowledged(log, out):
    def write():
        for _ in range(30):
            append(log, 2)
            log.gc()

    writer = threading.Thread(target=write)
    writer.start()
    for _ in range(8):
        acknowledged = log.durable.index
        last = log.backup(out).last.index
        numbers = [int(payload.rstrip(b".")) for payload in payloads_in(out)]
        assert last >= acknowledged and numbers == list(range(numbers[0], last + 1))
    writer.join()


def test_a_consumer_continues_no_later_than_it_was(log, out):
    consumer = log.consumer("mailer")
    entries = [next(consumer) for _ in range(12)]
    consumer.commit(entries[4])
    position = log.consumers()["mailer"].position
    log.backup(out, progress=once(lambda: (append(log, 3), consumer.commit(entries[-1]))))
    with Log.open(out) as restored:
        assert restored.consumers()["mailer"].position == position


def test_log_gc_at_the_opening_of_a_backup_keeps_what_the_program_had_anchored(out, tmp_path):
    with filled_log(tmp_path / "log", 4, auto_gc=True) as log:
        log.anchor(3, "program")
        log.backup(out)
    assert NumberFile(str(out / ANCHORED_NAME)).number == 3


def test_a_corrupt_source_does_not_replace_a_good_backup(log, out, tmp_path):
    log.backup(out)
    before = contents(out)
    flip_bit(tmp_path / "log" / "wal-000000001", 5000)
    with pytest.raises(CorruptionError, match="log/wal-000000001"):
        log.backup(out)
    assert contents(out) == before and sorted(os.listdir(tmp_path)) == ["log", "out"]


@pytest.mark.parametrize(("position", "offset"), [(0, 5000), (-1, 70), (-1, 1000), (-1, 45_000)])
def test_the_next_backup_repairs_decay(position, offset, log, out):
    log.backup(out)
    flip_bit(sorted(out.glob("wal-*"))[position], offset)
    assert log.backup(out).copied_bytes and payloads_in(out) == list(log.payloads())


@pytest.mark.parametrize("use", [lambda log: append(log, 1), lambda log: (log.truncate_after(11), append(log, 1))])
def test_a_backup_that_is_in_use_is_not_replaced(use, log, out):
    log.backup(out)
    with Log.open(out), pytest.raises(LogLocked, match="open for writing"):
        log.backup(out)
    log.backup(out)
    with Log.open(out) as restored:
        use(restored)
    with pytest.raises(InvalidArgument, match="written to since"):
        log.backup(out)


def test_an_encrypted_log_stays_encrypted_across_a_key_rotation(out, tmp_path):
    source = tmp_path / "log"
    with Log.open(source, create=True, key=KEY, compression="none") as log:
        log.append(MARKER.encode()).wait()
    backup_directory(source, out, key=KEY)
    assert backup_directory(source, out, key=KEY).copied_bytes == 0 and not files_with_marker(out)
    rotate_key(server_roots(source), ClusterKey(KEY), ClusterKey(OTHER_KEY))
    forget_keys()
    with pytest.raises(MissingKey):
        backup_directory(source, out)
    assert backup_directory(source, out, key=OTHER_KEY).reused_bytes == 0
    forget_keys()
    assert payloads_in(out, key=OTHER_KEY) == [MARKER.encode()]


def test_an_older_copy_that_has_grown_past_the_backup_does_not_replace_it(tmp_path):
    filled_log(tmp_path / "log", 2).close()
    shutil.copytree(tmp_path / "log", tmp_path / "older")
    with filled_log(tmp_path / "log", 2) as log:
        log.backup(tmp_path / "backup")
    with filled_log(tmp_path / "older", 3) as older, pytest.raises(InvalidArgument, match="lacks operation"):
        older.backup(tmp_path / "backup")
    assert payloads_in(tmp_path / "backup") == payloads_in(tmp_path / "log")
