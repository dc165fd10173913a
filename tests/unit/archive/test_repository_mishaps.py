"""A repository with a discarded key, one bad copy of a segment, a reused table name, a wrong clock, or a full disk."""
import errno
import os
import re
import subprocess
import sys
from datetime import datetime
from pathlib import Path

import click
import pytest
from support.models.backed_up_service import Service, flip, moment

from kudu_storage import Log, archive, rebuild
from kudu_storage.cli.hybrid_time import TimeAsGiven
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.errors import CorruptionError, InvalidArgument, MissingOperations, MissingSegment
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.stored.files import Repository

pytestmark = pytest.mark.slow
both_kinds = pytest.mark.parametrize("kind", ["log", "tablet"])

# It runs in another process, because a process remembers the keys that it has used.
ROTATING = """
import sys
from support.models.backed_up_service import Service
from kudu_storage.fs.files.key_providers import ClusterKey
from kudu_storage.fs.roots import server_roots
from kudu_storage.tablet.replica.key_rotation import rotate_key
Service(sys.argv[1], key=bytes(range(1, 33))).days(1, 2)
rotate_key(server_roots("shop"), ClusterKey(bytes(range(1, 33))), ClusterKey(bytes(range(32))))
"""


@both_kinds
def test_a_backup_right_after_a_rotation_needs_no_old_key(kind):
    subprocess.run([sys.executable, "-c", ROTATING, kind], check=True, timeout=60,
                   env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)})
    shop = Service(kind, key=bytes(range(32)))
    shop.back_up()
    assert "key that was not given" in shop.problems()
    archive.expire("safe", keep=1)
    assert shop.restored() == shop.restored(surviving=True) == [1, 2] and not shop.problems()
    shop.write(3)
    assert shop.restored() == shop.restored(surviving=True) == [1, 2, 3] and not shop.problems()


@both_kinds
@pytest.mark.parametrize("offset", [0, None, -60, -1])
def test_a_corrupt_segment_that_the_backup_has_blocks_nothing(kind, offset):
    shop = Service(kind)
    shop.days(1)
    last = shop.files("wal-*")[-1]
    shop.write(2)
    flip(last, offset)
    assert shop.restored() == [1, 2]


@both_kinds
@pytest.mark.parametrize("place", ["shop", "safe"])
def test_one_intact_copy_of_the_last_segment_is_enough(kind, place):
    shop = Service(kind)
    shop.days(1)
    shop.write(2)
    flip(max(Path(place).rglob("wal-*")), 0)
    assert shop.restored(surviving=True) == [1, 2]


@both_kinds
@pytest.mark.parametrize("is_busy", [False, True])
def test_a_gap_right_after_a_backup_leaves_that_backup_restorable(kind, is_busy, monkeypatch):
    shop, early = Service(kind), access.now()
    with shop.open() as store, monkeypatch.context() as patch:
        shop.add(store, 1)
        if is_busy:     # The backup then has a write from after its start.
            patch.setattr(access, "now", lambda: early)
        taken = shop.back_up().backup.time
        shop.add(store, 2)
    lost = shop.files("wal-*")[-1]
    shop.write(3)
    lost.unlink()
    with pytest.raises(MissingSegment) as refused:
        shop.restored(allow_short_log=True)
    advised = datetime.fromisoformat(str(refused.value).partition("--at ")[2].split()[0])
    assert shop.restored(at=advised, allow_short_log=is_busy) == [1]
    assert is_busy or advised == taken == archive.list_backups("safe")[0].logs[0].spans[0][1]


@both_kinds
@pytest.mark.parametrize("has_passed", [False, True])
def test_a_backup_whose_clock_was_ahead_hides_no_missing_writes(kind, has_passed, monkeypatch):
    shop, now = Service(kind), access.now
    monkeypatch.setattr(access, "now", lambda: now() + from_micros(3600 * 10**6))
    shop.days(1)
    if not has_passed:
        monkeypatch.setattr(access, "now", now)
    shop.write(2)
    lost = shop.files("wal-*")[-1]
    shop.write(3)
    shop.write(4, archive=None)
    with pytest.raises(MissingOperations):
        shop.restored(at=moment())
    lost.unlink()
    with pytest.raises(MissingSegment):
        shop.restored(at=moment())


@pytest.mark.parametrize("later", [(), (8,), (8, 9)])
def test_an_unarchived_truncation_is_neither_current_nor_quiet(later):
    shop = Service("log")
    shop.days(1)
    shop.write(2, 3)
    with shop.open(archive=None) as log:
        log.truncate_after(1)
    shop.write(*later, archive=None)
    assert "lacks the writes" in shop.problems(max_lag=1e-6) and not shop.problems(max_lag="1h")
    at = moment()
    shop.back_up()
    with pytest.raises(MissingOperations):
        shop.restored(at=at)
    shop.write()
    assert shop.restored(at=at) == [1, *later] and not shop.problems(max_lag=1e-6)


@pytest.mark.parametrize("kept", [[1], [1, 2]], ids=["at the end of a segment", "within a segment"])
def test_the_archive_does_not_undo_a_truncation_that_only_the_backup_has_seen(kept):
    shop = Service("log")
    shop.write(1)
    shop.write(2, 3)
    with shop.open(archive=None) as log:
        log.truncate_after(len(kept))
    shop.back_up()
    assert shop.restored() == kept
    shop.write(9)
    assert shop.restored() == [*kept, 9]


def test_unreadable_segments_do_not_make_a_truncated_timeline_the_end_of_the_log():
    shop = Service("log")
    shop.write(1, 2, 3, 4)
    with shop.open() as log:
        log.truncate_after(1)
    shop.write(5)
    shop.back_up()
    shop.write(6)
    shop.lose()
    first, *later = sorted(Path("safe").glob("*.2/wal-*"))
    first.unlink()      # as if it had expired
    for segment in later:
        segment.write_bytes(b"\xff" * segment.stat().st_size)
    with pytest.raises(CorruptionError):
        shop.restored()


@pytest.mark.parametrize("kept", [0, 1])
def test_the_lag_includes_writes_with_indexes_that_the_backup_has(kept):
    shop = Service("log")
    shop.days(1, 2, 3)
    with shop.open() as log:
        log.truncate_after(kept)
    assert "lacks the writes" not in shop.problems(max_lag=1e-6)
    shop.write(9, archive=None)
    assert "lacks the writes" in shop.problems(max_lag=1e-6)


def test_minutes_without_a_colon_are_doubted():
    times = ["14-15", "14:59:24.5Z", "145924,5Z", "14:59-05", "14-05:00"]
    assert [time for time in times if TimeAsGiven().convert(f"2026-11-23 {time}", None, None).doubt()] == times[:1]
    for time in "14.59Z", "14:59.24Z":
        with pytest.raises(click.BadParameter, match="a time such as"):
            TimeAsGiven().convert(f"2026-11-23 {time}", None, None)


def test_a_new_table_may_have_the_former_name_of_another():
    shop = Service("tablet")
    shop.days(1)
    with shop.open() as table:
        table.new_table_alterer().rename("old").alter()
    shop.write(2, table_name="table")
    archive.restore("safe", "shop", "out")
    assert [shop.at("out").numbers(table_name=name) for name in ("old", "table")] == [[1], [2]]


def test_expiry_frees_a_full_disk(monkeypatch):
    shop, write = Service("log"), Repository.write
    shop.days(1, 2, 3)
    shop.lose()
    shop.restored("shop")
    shop.days(4, 5)
    segments = shop.files("wal-*")

    def write_if_space(self, path, data):
        if (data or not path.parent.exists()) and shop.files("wal-*") == segments:
            raise OSError(errno.ENOSPC, "No space left on device")
        write(self, path, data)

    monkeypatch.setattr(Repository, "write", write_if_space)
    assert len(archive.expire("safe", keep=1)[0].deleted) == 4 and len(shop.files("expired")) == 1
    assert shop.restored() == [1, 2, 3, 4, 5] and not shop.problems()


def test_a_surviving_directory_is_not_passed_over_because_its_container_has_another_name(service, monkeypatch):
    service.days(1)
    service.write(2, archive=None)
    system = os.uname()
    monkeypatch.setattr(os, "uname", lambda: os.uname_result((system[0], "another", *system[2:])))
    assert [service.restored(surviving=surviving) for surviving in (True, "shop", False)] == [[1, 2], [1, 2], [1]]


@pytest.mark.parametrize("fault", [flip, os.unlink])
def test_a_table_is_not_restored_beside_its_original_without_metadata(fault):
    service = Service("tablet")
    service.days(1)
    fault(next(Path("shop/tablet-meta").iterdir()))
    with pytest.raises(InvalidArgument, match="still holds"):
        archive.restore("safe", "shop", "shop")
    os.rename("shop", "broken")
    assert service.restored("shop", surviving="broken") == [1]


def test_a_restore_that_replaces_the_service_remembers_the_archive_and_a_drill_does_not(service):
    service.days(1)
    service.lose()
    for path, keeps_segments in ("drill", False), ("shop", True):
        service.restored(path)
        with service.at(path).open(archive=None) as store:
            assert ("archive" in (store if service.kind == "log" else store.log).stats()) == keeps_segments


def test_a_surviving_log_supplies_the_consumers_that_were_created_or_moved_back_after_the_backup():
    service = Service("log")
    service.write(1, 2, 3)
    with service.open() as log:
        for name in "ahead", "back":
            log.consumer(name, from_index=2).close()
        service.back_up()
        log.reset_consumer("ahead", 4)
        log.reset_consumer("back", 1)
        log.consumer("new", from_index=3).close()
    archive.restore("safe", "shop", "out")
    with Log.open("out") as log:
        assert {name: lag.position for name, lag in log.consumers().items()} == {"ahead": 4, "back": 1, "new": 3}


def test_a_consumer_from_after_a_truncation_does_not_skip_the_entries_that_a_restore_brings_back():
    service = Service("log")
    service.days(1, 2, 3)
    before = moment()
    with service.open() as log:
        log.truncate_after(1)
        log.append_many([b"8", b"9"]).wait()
        log.consumer("new", from_index=4).close()
    archive.restore("safe", "shop", "out", at=before, allow_short_log=True)
    with Log.open("out") as log:
        assert (log.last.index, log.consumers()["new"].position) == (3, 2)


def test_a_restore_and_a_rebuild_of_a_tablet_keep_or_name_its_consumers():
    service = Service("tablet")
    service.write(1)
    with service.open() as tablet:
        tablet.log.consumer("old").close()
        service.back_up()
        tablet.log.consumer("new").close()
    archive.restore("safe", "shop", "restored")
    with service.at("restored").open(archive=None) as tablet:
        assert sorted(tablet.log.consumers()) == ["new", "old"]
    [result] = rebuild("shop", "rebuilt")
    assert re.findall(r"lacks the consumer (\w+)", "\n".join(result.notes)) == ["new", "old"]


def test_writes_that_the_log_has_lost_before_it_archived_them_count_as_lag(service):
    service.days(1)
    service.write(2, archive=None)
    max(Path("shop").rglob("wal-*")).unlink()
    assert "lacks the writes" in service.problems(max_lag=1e-6)
