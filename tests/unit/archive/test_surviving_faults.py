"""A restore from a surviving directory that has a fault of its own."""
import builtins
import contextlib
import errno
import functools
import io
import itertools
import math
import os
import shutil
from pathlib import Path

import pytest

from kudu_storage import Log, Tablet, archive, schema_of
from kudu_storage.errors import CorruptionError, KuduStorageError, MissingKey
from kudu_storage.fs.files.layout import LOG_INSTANCE


def test_a_corrupt_unarchived_segment_points_to_all_that_is_archived():
    with Log.open("shop", create=True, archive="safe") as log:
        log.append(b"backed up").wait()
        archive.backup("shop", "safe")
        log.append(b"archived").wait()
        log.flush_archive()
        log.append(os.urandom(4000)).wait()
        with max(Path("shop").glob("wal-*")).open("r+b") as segment:
            intact = os.pread(segment.fileno(), 16, 1000)
            os.pwrite(segment.fileno(), bytes(16), 1000)
            with pytest.raises(CorruptionError, match="--repository-only"):
                archive.restore("safe", "shop", "out")
            assert archive.restore("safe", "shop", "out", surviving=False).results[0].count == 2
            os.pwrite(segment.fileno(), intact, 1000)


def test_an_unreadable_position_blocks_no_restore():
    with Log.open("shop", create=True, archive="safe") as log:
        log.append(b"paid").wait()
        archive.backup("shop", "safe")
    os.mkdir("shop/.kudu-storage.consumer.mail")
    archive.restore("safe", "shop", "out")
    with Log.open("out") as log:
        assert log.consumers()["mail"].position == 1


def test_a_table_that_has_lost_all_its_segments_is_a_loss():
    for name in "kept", "lost":
        with Tablet.open("shop", create=schema_of({"id": "int64 key"}), table_name=name, archive="safe") as table:
            tablet_id = table.tablet_id
    archive.backup("shop", "safe")
    for segment in Path("shop/wals", tablet_id).glob("wal-*"):
        segment.unlink()
    (warning,) = archive.restore("safe", "shop", "out", accept_loss=True).losses
    assert f"has lost the log of tablet {tablet_id}" in warning


def test_a_log_that_has_lost_all_its_segments_is_a_loss():
    with Log.open("shop", create=True, archive="safe") as log:
        log.append(b"paid").wait()
    archive.backup("shop", "safe")
    for segment in Path("shop").glob("wal-*"):
        segment.unlink()
    (warning,) = archive.restore("safe", "shop", "out", accept_loss=True).losses
    assert "has lost its log" in warning


def test_a_directory_that_has_lost_the_logs_of_all_tables_is_a_loss():
    with Tablet.open("shop", create=schema_of({"id": "int64 key"}), archive="safe") as table:
        archive.backup("shop", "safe")
    shutil.rmtree(f"shop/wals/{table.tablet_id}")
    (warning,) = archive.restore("safe", "shop", "out", accept_loss=True).losses
    assert "has lost its log" in warning


def write_one(is_table, **options):
    if is_table:
        with Tablet.open("shop", create=schema_of({"id": "int64 key"}), **options) as table:
            table.insert({"id": len(options)})
    else:
        with Log.open("shop", create=True, **options) as log:
            log.append(b"paid").wait()


def write_around_a_backup(is_table):
    """Only the original has the second of two writes."""
    write_one(is_table, archive="safe")
    archive.backup("shop", "safe")
    write_one(is_table)


def remove(path):
    shutil.rmtree(path) if path.is_dir() else path.unlink()


def unmount(path):
    remove(path)
    path.symlink_to("unmounted")


def empty(path):
    for file in [path, *path.rglob("*")]:
        if file.is_file():
            file.write_bytes(b"")


def copy_back(path):
    moved = path.rename(f"moved-{path.name}")
    shutil.copytree(moved, path) if moved.is_dir() else shutil.copy(moved, path)


@pytest.mark.parametrize("fault", [remove, unmount, empty, copy_back])
@pytest.mark.parametrize("is_table", [False, True], ids=["log", "table"])
def test_no_restore_silently_goes_without_what_is_left_of_the_original(tmp_path, monkeypatch, is_table, fault):
    patterns = ["shop/wals", "shop/wals/*", "shop/wals/*/wal-*", "shop/tablet-meta"] if is_table else ["shop/wal-*"]
    for number, pattern in enumerate(patterns + ["shop"] * (fault in (empty, copy_back))):
        (tmp_path / str(number)).mkdir()
        monkeypatch.chdir(tmp_path / str(number))
        write_around_a_backup(is_table)
        fault(max(Path().glob(pattern)))
        with contextlib.suppress(KuduStorageError):
            report = archive.restore("safe", "shop", "out")
            assert report.warnings or report.results[0].count == 2, pattern


@pytest.mark.parametrize("is_table", [False, True], ids=["log", "table"])
def test_a_new_disk_at_the_path_of_the_original_gives_no_warning(is_table):
    write_around_a_backup(is_table)
    shutil.rmtree("shop")
    os.makedirs("shop/lost+found")
    assert not archive.restore("safe", "shop", "out").warnings


def test_a_table_that_is_in_no_backup_and_has_lost_its_log_is_a_loss():
    write_around_a_backup(is_table=True)
    with Tablet.open("shop", create=schema_of({"id": "int64 key"}), table_name="new") as table:
        tablet_id = table.tablet_id
    shutil.rmtree(f"shop/wals/{tablet_id}")
    (warning,) = archive.restore("safe", "shop", "out", accept_loss=True).losses
    assert f"tablet {tablet_id} is left out" in warning


def failing_from(patch, root, first, end):
    """Fail these of Python's accesses to the paths in `root`. Returns the counter of the accesses."""
    numbers = itertools.count()

    def failing(function, path=".", *arguments, **options):
        if not isinstance(path, int) and Path(os.path.abspath(os.fsdecode(path))).is_relative_to(root) \
                and first <= next(numbers) < end:
            raise OSError(errno.EIO, "Input/output error", path)
        return function(path, *arguments, **options)

    for module, name in (os, "stat"), (os, "listdir"), (os, "scandir"), (os, "open"), (io, "open"), (builtins, "open"):
        patch.setattr(module, name, functools.partial(failing, getattr(module, name)))
    return numbers


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, math.inf], ids=["once", "for good"])
@pytest.mark.parametrize("is_table", [False, True], ids=["log", "table"])
def test_no_restore_silently_goes_without_an_original_whose_disk_fails(monkeypatch, is_table, count):
    write_around_a_backup(is_table)
    for first in itertools.count():
        with monkeypatch.context() as patch, contextlib.suppress(KuduStorageError):
            numbers = failing_from(patch, Path("shop").absolute(), first, first + count)
            report = archive.restore("safe", "shop", f"out-{first}")
            assert report.warnings or report.results[0].count == 2, first
        if next(numbers) <= first:
            break
    assert first > 3 and report.results[0].count == 2


@pytest.mark.parametrize("part", [slice(0, 8), slice(1000, 1008), slice(1000, None)], ids=["header", "entry", "end"])
def test_an_intact_original_stands_in_for_a_corrupt_archived_segment(part):
    with Log.open("shop", create=True, archive="safe") as log:
        for number in range(3):
            log.append(os.urandom(4000)).wait()
            log.flush_archive()
            if not number:
                archive.backup("shop", "safe")
        log.append(b"not archived").wait()
        (segment,) = Path("safe").glob("*/wal-000000002")
        data = bytearray(segment.read_bytes())
        data[part] = b"corrupt!"
        segment.unlink()
        segment.write_bytes(data)
        report = archive.restore("safe", "shop", "out")
    assert report.results[0].count == 4
    assert f"{segment} is corrupt" in report.warnings[0]


def test_a_directory_that_has_lost_its_key_points_to_the_repository():
    key = bytes(range(32))
    with Log.open("first", create=True, archive="safe", key=key) as log:
        log.append(b"paid").wait()
    archive.backup("first", "safe", key=key)
    os.rename("first", "moved")     # This process remembers the key under the former path.
    os.unlink(f"moved/{LOG_INSTANCE}")
    with pytest.raises(MissingKey, match="--repository-only"):
        archive.restore("safe", "first", "out", key=key, surviving="moved")
