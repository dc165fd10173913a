"""What bootstrap finds when a tablet's rows are partly in its rowsets and partly in its log."""
import errno
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.files.backups import rows, upsert
from support.files.crash_disk import CrashedDirectory, Fate
from support.sharing import people_schema

from kudu_storage import Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import NoSpace
from kudu_storage.tablet.maintenance.rowset_rewrite import Rewrite

OPTIONS = {"maintenance": "manual", "segment_size": "16KiB", "compression": "none"}


def test_a_flushed_row_that_was_deleted_can_be_inserted_after_reopening(tmp_path):
    with Tablet.create(tmp_path, people_schema(), **OPTIONS) as tablet:
        upsert(tablet, [1, 2], "old")
        tablet.flush()
        tablet.delete(1)
    with Tablet.open(tmp_path, **OPTIONS) as tablet:
        tablet.insert((1, "new"))
        assert rows(tablet) == [(1, "new"), (2, "old 2")]


def test_a_new_column_is_replayed_after_log_gc_has_removed_its_alteration(tmp_path):
    with Tablet.create(tmp_path, people_schema(), **OPTIONS) as tablet:
        alterer = tablet.new_table_alterer()
        alterer.add_column("age", "int32")
        alterer.alter()
        altered_index = tablet.log.last.index
        for age in range(4):
            tablet.upsert((1, "x" * 10_000, age))
        tablet.flush()
        tablet.upsert((1, "one", 40))
        tablet.log.gc()
        assert tablet.log.first_index > altered_index
    with Tablet.open(tmp_path, **OPTIONS) as tablet:
        assert rows(tablet) == [(1, "one", 40)]


def test_a_power_loss_after_the_flush_of_a_transactions_insert_keeps_its_update(tmp_path):
    path, after, disk = tmp_path / "tablet", tmp_path / "after", RecordingDisk()
    path.mkdir()
    with Tablet.create(path, people_schema(), disk=disk, durability="os", **OPTIONS) as tablet:
        tablet.insert((1, "old"))
        tablet.flush()
        with tablet.transaction() as t:
            t.update((1, "updated"))
            t.insert((2, "inserted"))
        tablet.maintenance.flush_memory()
        crashed = CrashedDirectory(path, disk.calls())
    after.mkdir()
    crashed.materialise(Fate("new", "lost"), after)
    with Tablet.open(after, **OPTIONS) as tablet:
        assert rows(tablet) == [(1, "updated"), (2, "inserted")]


def test_a_flush_keeps_the_updates_from_before_and_after_a_failed_one(tmp_path):
    disk = RecordingDisk()
    with Tablet.create(tmp_path, people_schema(), disk=disk, **OPTIONS) as tablet:
        upsert(tablet, [1, 2], "old")
        tablet.flush()
        tablet.update((1, "before"))
        tablet.log.flush()
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        with pytest.raises(NoSpace):
            tablet.flush()
        disk.fail("write", 0, 0)
        tablet.update((2, "after"))
        tablet.flush()
    with Tablet.open(tmp_path, **OPTIONS) as tablet:
        assert rows(tablet) == [(1, "before"), (2, "after")]


def test_a_flush_keeps_an_update_that_follows_a_concurrent_compaction(tmp_path, monkeypatch):
    def compact_and_update():
        assert tablet.maintenance.merge([0, 1])
        tablet.update((3, "updated"))

    def finish_late(rewrite, write):
        monkeypatch.undo()
        rewrite.finish(write)
        with ThreadPoolExecutor(1) as pool:
            pool.submit(compact_and_update).result()

    with Tablet.create(tmp_path, people_schema(), **OPTIONS) as tablet:
        for key in 1, 2:
            tablet.insert((key, "old"))
            tablet.flush()
        tablet.insert((3, "old"))
        monkeypatch.setattr(Rewrite, "finish", finish_late)
        tablet.flush()
    with Tablet.open(tmp_path, **OPTIONS) as tablet:
        assert rows(tablet) == [(1, "old"), (2, "old"), (3, "updated")]
