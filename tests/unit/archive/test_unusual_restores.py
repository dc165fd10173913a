"""Restores that are ahead of the archive or begin a branch, further repositories, and what else a directory holds."""
import os
import shutil
from pathlib import Path

import pytest
from support.models.backed_up_service import Service, moment

from kudu_storage import archive
from kudu_storage.errors import DirectoryOutdated
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.rebuilds.continued_log import ContinuedLog

LASTING = {"restore_if_missing": True}
NAMED = {**LASTING, "archive_name": "shop"}


@pytest.fixture(autouse=True)
def repository(own_directory):
    os.mkdir("safe")


@pytest.mark.parametrize("source", ["backup", "surviving directory"])
def test_a_restore_that_is_ahead_of_the_archive_goes_on(service, source):
    service.days(1)
    with service.open() as store:
        service.add(store, 2)
        store.flush()
        if source == "backup":
            service.back_up()
        shutil.copytree("shop", "killed")
        shutil.copytree("safe", "safe-then")
    service.lose()
    shutil.rmtree("safe")
    os.rename("safe-then", "safe")
    service.restored("shop", surviving=source != "backup" and "killed")
    service.write(3)
    assert service.restored() == [1, 2, 3] and not service.problems()


def test_a_start_that_begins_a_branch_gives_up_no_later_write():
    old, new = Service("log", "old"), Service("log", "new")
    with old.open(**NAMED) as former:
        old.add(former, 1)
        former.flush_archive()
        former.truncate_after(0)
        with new.open(**NAMED) as log:
            old.add(former, 2)
            with pytest.raises(DirectoryOutdated, match="open it again"):
                new.add(log, 3)
    new.write(3, **NAMED)
    assert new.restored() == [2, 3]


def test_a_start_archives_what_was_written_to_it_without_the_option(service):
    service.write(1, **LASTING)
    service.lose()
    service.write(**LASTING)
    service.write(2, archive=None)
    service.write(**LASTING)
    assert service.restored() == [1, 2]


def test_catching_up_deletes_no_other_file(service):
    service.write(1, **NAMED)
    service.at("other").write(2, **NAMED)
    Path("shop/notes.txt").write_text("mine")
    with pytest.raises(DirectoryOutdated, match=r"move notes\.txt out"):
        service.open(**NAMED)
    os.rename("shop/notes.txt", "notes.txt")
    service.write(3, **NAMED)
    assert service.restored() == [1, 2, 3]


def test_a_further_repository_follows_the_first(service):
    offsite = Service(service.kind, location="offsite")
    service.write(1, **LASTING)
    before = moment()
    service.lose()
    with service.open(**LASTING) as store:
        offsite.back_up()
        service.add(store, 2)
    service.lose()
    service.restored("shop", at=before, allow_short_log=True)
    service.write(3)
    offsite.back_up()
    service.write(4)
    assert (service.restored(), offsite.restored()) == ([1, 3, 4], [1, 3])
    assert not service.problems() and not offsite.problems()


def test_a_drill_that_only_reads_leaves_the_name_to_the_running_service():
    service = Service("log")
    service.days(1)
    with service.open(archive_name="shop") as log:
        service.add(log, 2)
        assert service.restored("drill", surviving=True) == [1, 2]
        service.at("drill").write(archive_name="shop")
        service.add(log, 3)
    assert service.restored() == [1, 2, 3] and not service.problems()


@pytest.mark.slow
def test_a_running_table_can_be_restored_right_after_a_write():
    service = Service("tablet")
    service.days(0)
    with service.open() as table:
        for number in range(1, 4):
            service.add(table, number)
            assert service.restored(surviving=True) == [*range(number + 1)]


def test_a_restore_has_no_hole_if_the_running_table_writes_after_the_replay(monkeypatch):
    def write_first(self, *arguments, real=ContinuedLog.write):
        table.delete(1)
        table.now()
        table.log.flush()
        service.add(table, 3)
        return real(self, *arguments)

    (service := Service("tablet")).days(1)
    with service.open() as table:
        service.add(table, 2)
        table.flush()
        monkeypatch.setattr(ContinuedLog, "write", write_first)
        assert service.restored(surviving=True) in ([1, 2], [2], [2, 3])


def test_a_new_table_outlasts_its_container_without_a_row():
    service = Service("tablet")
    for name in "orders", "items":
        service.write(table_name=name, **LASTING)
        service.lose()
    assert {result.table_name for result in archive.restore("safe", "shop", "out").results} == {"orders", "items"}


def test_two_restores_share_no_block_id():
    """A repair takes a block of a backup for a copy of the block with its id."""
    def block_ids(out):
        service.restored(out)
        [path] = Path(out, "tablet-meta").iterdir()
        return {one.block_id for one in live_references(read_superblock(path).message)}

    (service := Service("tablet")).days(1)
    first = block_ids("first")
    assert first and first.isdisjoint(block_ids("second"))
