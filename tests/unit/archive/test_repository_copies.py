"""Clones, copies and empty directories that use a service's name never take its backups or its past."""
import os
import shutil

import pytest
from support.models.backed_up_service import Service, moment

from kudu_storage import archive, rebuild
from kudu_storage.errors import DirectoryOutdated, MissingOperations

pytestmark = pytest.mark.slow


def copied(service: Service, path: str) -> Service:
    shutil.copytree(service.path, path)
    return service.at(path)


def move_to_new_disk(service: Service) -> None:
    copied(service, "moving")
    service.lose()
    os.rename("moving", service.path)


def test_an_old_snapshot_does_not_displace_newer_backups(service):
    service.days(1)
    clone = copied(service, "clone")
    service.days(2, 3, 4, 5, 6)
    archive.expire("safe", keep=1)
    for _ in "as it was", "with more writes":
        with pytest.raises(DirectoryOutdated, match="does not continue"):
            clone.back_up(name="shop")
        clone.write(*range(90, 99) if clone.numbers() == [1] else (), archive=None)
    assert service.restored() == [1, 2, 3, 4, 5, 6] and not service.problems()


@pytest.mark.parametrize("event", ["moved", "restored"])
def test_a_start_without_the_disk_is_refused(service, event):
    service.days(1)
    if event == "moved":
        move_to_new_disk(service)
    else:
        service.lose()
        service.restored("shop", take_over=True)
    service.write(2)
    os.rename("shop", "unmounted")
    with pytest.raises(DirectoryOutdated, match="does not have that service's data"):
        service.write(90)
    assert service.restored() == [1, 2] and not service.problems()


def test_a_rename_does_not_revive_a_replaced_directory(service):
    service.days(1)
    service.lose()
    service.restored("shop")
    service.days(2)
    os.rename("shop", "renamed")
    service.at("renamed").back_up(name="shop")
    assert service.restored() == [1, 2]


def test_an_earlier_time_follows_the_chain_of_copies(service):
    service.days(1)
    second = copied(service, "second")
    with second.open(archive_name="shop") as store:
        second.add(store, 2)
        unarchived = moment()
    archived = moment()
    third = copied(second, "third")
    third.write(3, archive_name="shop")
    assert service.restored(at=unarchived) == service.restored(at=archived) == [1, 2]
    assert service.restored() == [1, 2, 3] and not service.problems()


def test_a_rebuild_follows_a_complete_copy_in_the_same_place(service):
    with service.open() as store:
        service.add(store, 1)
        store.backup("backup")
    for number in (2, 3):
        move_to_new_disk(service)
        service.write(number)
    rebuild("backup", "out", archive="safe")
    assert service.at("out").numbers() == [1, 2, 3]


def test_a_time_whose_truncated_entries_have_expired_is_refused():
    service = Service("log")
    service.days(1, 2)
    before = moment()
    service.days(3, 4)
    with service.open() as log:
        log.truncate_after(1)
    service.days(5, 6, 7, 8)
    archive.expire("safe", keep=1)
    with pytest.raises(MissingOperations, match="truncated"):
        service.restored(at=before)


def test_a_time_before_log_gc_has_the_collected_entries():
    service = Service("log")
    service.days(1)
    for number in (2, 3):
        service.write(number)
    before = moment()
    with service.open() as log:
        log.flush_archive()
        log.gc()
    service.back_up()
    assert service.numbers() == [3] and service.restored(at=before) == [1, 2, 3]


def test_a_truncation_is_not_taken_for_a_clone_without_the_key():
    service = Service("log", key=bytes(range(32)))
    service.days(1, 2, 3)
    with service.open() as log:
        log.truncate_after(1)
    service.days(4, 5, 6, 7)
    [report] = archive.expire("safe", keep=1)
    assert (len(report.kept), report.problems) == (1, ())
    assert service.restored() == [1, 4, 5, 6, 7]


def test_a_restore_of_an_earlier_time_does_not_stand_for_the_time_before_it_was_made(service):
    service.days(1)
    too_early = moment()
    service.write(2)
    stopped = moment()
    service.lose()
    service.restored("shop", at=too_early)
    service.write(3)
    assert service.restored(at=stopped, allow_short_log=True) == [1, 2]


def test_a_log_that_was_moved_twice_without_a_write_is_no_fork():
    service = Service("log")
    service.days(1)
    for _ in range(2):
        move_to_new_disk(service)
        service.write()
    assert service.restored() == [1]
