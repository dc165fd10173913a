"""A repository after an interrupted truncation, a truncation of unarchived entries, and two backups at once."""
import itertools
import secrets
from pathlib import Path

import pytest
from support.models.backed_up_service import moment

from kudu_storage import Log, archive, rebuild
from kudu_storage.errors import DiskError, KuduStorageError, MissingOperations, MissingSegment
from kudu_storage.recovery.repository import storing
from kudu_storage.wal import log_truncation
from kudu_storage.wal.archive.history import continuation

pytestmark = pytest.mark.slow


def restored(out="out", **options):
    archive.restore("safe", "events", out, surviving=False, **options)
    with Log.open(out) as log:
        return b"".join(log.payloads())


@pytest.mark.parametrize(("segment_count", "left"), [(0, b"abcd"), (1, b"abc"), (2, b"ab"), (3, b"a")])
def test_an_interrupted_truncation_makes_no_fork(monkeypatch, segment_count, left):
    def rest_of(*arguments, counter=itertools.count(), real=log_truncation._rest_of):       # noqa: B008
        if next(counter) == segment_count:
            raise DiskError("the disk has failed")
        return real(*arguments)

    monkeypatch.setattr(log_truncation, "_rest_of", rest_of)
    with pytest.raises(KuduStorageError), Log.open("events", create=True, archive="safe") as log:
        for payload in b"a", b"b", b"c", b"d":
            log.append(payload)
            log.flush_archive()
        archive.backup("events", "safe")
        log.truncate_after(1)
    with Log.open("events", archive="safe") as log:
        log.append(b"x")
    assert restored() == left + b"x"


@pytest.mark.parametrize("kept_index", [1, 2])
def test_a_time_is_not_restored_without_entries_that_were_truncated_before_they_were_archived(kept_index):
    with Log.open("events", create=True, archive="safe") as log:
        log.append_many([b"a", b"b"]).wait()
        archive.backup("events", "safe")
        before = moment()
        log.flush_archive()
        log.append(b"c").wait()
        after = moment()
        log.truncate_after(kept_index)
        log.append(b"x")
    with pytest.raises(MissingOperations):
        archive.restore("safe", "events", "refused", at=after)
    assert restored(at=after, allow_short_log=True) == restored("earlier", at=before, allow_short_log=True) == b"ab"
    assert "which a truncation removed" in " ".join(rebuild("events", "own", at=after)[0].notes)


@pytest.mark.parametrize(("copied_count", "short_log"), [(0, b"abcd"), (1, b"abcd"), (2, b"abcd"), (3, b"abc")])
def test_a_short_log_has_the_archived_entries_that_a_new_timeline_still_lacks(copied_count, short_log):
    with Log.open("events", create=True, archive="safe") as log:
        for payload in b"a", b"b", b"c", b"d":
            log.append(payload)
            log.flush_archive()
            if payload == b"a":
                archive.backup("events", "safe")
        log.truncate_after(3)
        log.append(b"x")
    for segment in sorted(Path("safe").glob("*.2/wal-*"))[copied_count:]:
        segment.unlink()
    with pytest.raises(MissingSegment):
        restored()
    assert restored(allow_short_log=True) == short_log


def test_a_restore_begins_again_if_log_gc_removes_a_segment_of_the_running_service(monkeypatch):
    def after_log_gc(*arguments, real=continuation.continuation_of):
        monkeypatch.setattr(continuation, "continuation_of", real)
        log.flush_archive()
        log.append(b"c").wait()
        assert log.gc().segments
        return real(*arguments)

    with Log.open("events", create=True, archive="safe") as log:
        log.append(b"a").wait()
        archive.backup("events", "safe")
        log.append(b"b").wait()
        monkeypatch.setattr(continuation, "continuation_of", after_log_gc)
        assert archive.restore("safe", "events", "out").results[0].count == 3


def test_of_two_backups_at_once_the_one_that_began_last_is_restored(monkeypatch):
    def overtake(*arguments, real=storing._describe):
        monkeypatch.setattr(storing, "_describe", real)
        log.append(b"b").wait()
        archive.backup("events", "safe")
        return real(*arguments)

    falling = itertools.count(0xffff, -1)
    monkeypatch.setattr(secrets, "token_hex", lambda size: f"{next(falling):0{2 * size}x}")
    monkeypatch.setattr(storing, "_describe", overtake)
    with Log.open("events", create=True) as log:
        log.append(b"a").wait()
        archive.backup("events", "safe")
    assert restored() == b"ab"
