"""The option `restore_if_missing`."""
import asyncio
import glob
import os
import shutil
import threading
from dataclasses import replace

import pytest
from support.models.backed_up_service import SCHEMA, Service, log_of, moment, run_advised

from kudu_storage import AsyncTablet, Log, Tablet, archive, schema_of
from kudu_storage.errors import DirectoryOutdated, InvalidArgument, NotFound, WrongType

slow = pytest.mark.slow
LASTING = {"restore_if_missing": True}
NAMED = {**LASTING, "archive_name": "shop"}     # Other paths stand for other machines.


@pytest.fixture(autouse=True)
def repository(own_directory):
    os.mkdir("safe")


def test_a_missing_directory_is_restored(service):
    service.write(1, **LASTING)
    service.lose()
    service.write(2, **LASTING)
    assert service.numbers() == service.restored() == [1, 2]


@slow
@pytest.mark.parametrize("key", [None, bytes(range(32))], ids=["plain", "encrypted"])
def test_each_life_has_its_own_times_and_the_old_ones_expire(service, key, on_host, caplog):
    service, times = replace(service, key=key), []
    for life in range(4):
        on_host(f"container-{life}")
        with service.open(**LASTING) as store:
            service.add(store, life)
            times.append(moment())
        service.lose()
    assert [service.restored(at=time) for time in times] == [[0], [0, 1], [0, 1, 2], [0, 1, 2, 3]]
    service.write(4, **LASTING)
    service.days(5)
    assert len(archive.expire("safe", keep=1, key=key)[0].kept) == len(archive.list_backups("safe")) == 1
    assert service.restored() == [*range(6)] and not service.problems() and not caplog.text
    assert len(service.files("choices/*")) == 1 and len(service.files("turns/*")) == 3


@slow
@pytest.mark.parametrize("has_backup", [False, True])
@pytest.mark.parametrize("is_adopted", [False, True])
def test_a_service_that_began_without_the_option_is_restored(service, has_backup, is_adopted):
    service.days(1) if has_backup else service.write(1)
    service.write(2, **LASTING if is_adopted else {})
    for number in 3, 4:
        service.lose()
        service.write(number, **LASTING)
    assert service.numbers() == service.restored() == [1, 2, 3, 4] and not service.problems()


@slow
def test_a_service_whose_backups_have_another_name_is_found_by_its_directory(service):
    for number in range(3):
        release = service
        release.write(number, **LASTING if number else {})
        assert not release.back_up(name="orders").warnings
        release.lose()
    archive.expire("safe", keep=1)
    assert [branch.name for branch in archive.list_backups("safe")] == ["orders"]
    assert service.restored(name="orders") == [0, 1, 2]


@slow
def test_a_backup_with_a_second_name_takes_nothing_from_the_service(service):
    service.write(**LASTING)
    service.lose()
    service.write(1, **LASTING)
    assert not service.back_up(name="once").warnings
    archive.delete("safe", "once")
    service.lose()
    service.write(2, **LASTING)
    assert service.numbers() == [1, 2]


@slow
def test_a_later_encrypted_table_keeps_its_name():
    service = Service("tablet", key=bytes(range(32)))
    for number in 1, 2:
        for name in "ab":
            service.write(number, table_name=name, **LASTING)
        service.lose()
    service.write(table_name="b", **LASTING)
    assert service.numbers(table_name="b") == [1, 2]


@slow
@pytest.mark.parametrize("has_more", [False, True])
@pytest.mark.parametrize("made_by", ["an earlier life", "a restore", "cp"])
def test_an_outdated_directory_catches_up_unless_it_has_writes_that_the_repository_lacks(service, made_by, has_more):
    old = service.at("old/shop")
    (old if made_by == "an earlier life" else service).write(1, **NAMED)
    if made_by != "an earlier life":
        service.restored(old.path) if made_by == "a restore" else shutil.copytree("shop", old.path)
    if has_more:
        old.write(90, archive=None)
    for number in 2, 3:
        shutil.rmtree("shop", ignore_errors=True)
        service.write(number, **NAMED)
    if has_more:
        with pytest.raises(DirectoryOutdated, match="does not continue 'shop'") as refused:
            old.open(**NAMED)
        assert service.restored(name=run_advised(str(refused.value))[-1]) == old.numbers() == [1, 90]
        old.lose()
    old.write(4, **NAMED)
    assert old.numbers() == service.restored() == [1, 2, 3, 4] and not service.problems()


@slow
def test_a_complete_copy_goes_on(service):
    service.write(1, **LASTING)
    moved = service.at(shutil.copytree("shop", "big/shop"))
    moved.write(2, **NAMED)
    assert not service.problems(max_age="1h") and not moved.back_up().warnings and service.restored() == [1, 2]


@slow
@pytest.mark.parametrize("goes_on", [False, True])
def test_a_restore_from_before_the_last_deploy_is_swapped_in(service, goes_on):
    with service.open(**LASTING) as store:
        service.add(store, 1)
        before = moment()
    service.lose()
    with service.open(**LASTING) as store:
        service.add(store, 90)
        mistaken = moment()
        service.restored("shop.new", at=before)
        if goes_on:
            service.add(store, 91)
    service.lose()
    os.rename("shop.new", "shop")
    service.write(2, **LASTING)
    assert (service.restored(), service.restored(at=mistaken)) == ([1, 2], [1, 90])


@slow
def test_a_copy_of_an_empty_store_goes_on(service):
    service.write(**LASTING)
    service.at(shutil.copytree("shop", "big/shop")).write(1, **NAMED)
    assert service.restored() == [1]


@slow
def test_a_return_to_an_earlier_archive_is_backed_up(service):
    os.mkdir("other")
    for number, location in enumerate(["safe", "other", "other", "safe"]):
        with service.open(archive=location, **LASTING) as store:
            service.add(store, number)
            store.flush()
            log_of(store).flush_archive()
            log_of(store).gc()
    assert service.restored()[-1] == 3


@slow
def test_all_tables_come_back_with_their_configuration_also_if_they_are_empty():
    versioned = schema_of({"id": "int64 key", "version": "int64 not null"})
    with Tablet.open("shop", create=versioned, table_name="a", version_column="version", archive="safe", **LASTING), \
            Tablet.open("shop", create=SCHEMA, table_name="b", archive="safe", **LASTING) as second:
        second.insert({"id": 1})
    shutil.rmtree("shop")
    with Tablet.open("shop", table_name="a", archive="safe", **LASTING) as first:
        assert first.version_column == "version"
    assert Service("tablet").numbers(table_name="b") == [1]


@slow
def test_an_emptied_mount_point_is_restored(service):
    service.write(1, **LASTING)
    for path in glob.glob("shop/*"):
        shutil.rmtree(path) if os.path.isdir(path) else os.unlink(path)
    os.mkdir("shop/lost+found")
    service.write(2, **LASTING)
    assert service.numbers() == [1, 2]


def test_an_archive_that_is_not_there_is_no_empty_start(service):
    service.write(1, **LASTING)
    os.rename("safe", "unmounted")
    service.write(2, **LASTING)     # A directory that exists needs no archive.
    service.lose()
    with pytest.raises(NotFound, match="mount its disk"):
        service.open(**LASTING)
    assert not os.path.exists("shop")


@slow
@pytest.mark.real_time
def test_of_several_workers_one_restores(service):
    def work(number):
        service.write(number, shared=True, **LASTING)

    service.write(0, **LASTING)
    service.lose()
    workers = [threading.Thread(target=work, args=(number,)) for number in (1, 2, 3)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    assert sorted(service.numbers()) == sorted(service.restored()) == [0, 1, 2, 3]
    assert len(archive.list_backups("safe")) == 1


@slow
def test_a_directory_with_other_files_is_no_empty_start(service):
    service.write(1, **LASTING)
    service.lose()
    os.makedirs("shop/notes")
    with pytest.raises(InvalidArgument, match="does not have that service's data"):
        service.open(**LASTING)


@slow
def test_the_asyncio_tablet_has_the_option():
    async def count():
        async with AsyncTablet.open("shop", archive="safe", **LASTING) as table:
            return len(await table.scan().to_tuples())

    Service("tablet").write(1)
    shutil.rmtree("shop")
    assert asyncio.run(count()) == 1


@pytest.mark.parametrize("kind", [Log, Tablet])
def test_the_option_takes_effect_or_is_refused(kind):
    for options in {}, {"archive": "safe", "read_only": True}:
        with pytest.raises(InvalidArgument):
            kind.open("shop", **LASTING, **options)
    with pytest.raises(WrongType):
        kind.open("shop", archive="safe", restore_if_missing="yes")
    with pytest.raises(NotFound):
        kind.open("shop", archive="safe", **LASTING)
    with pytest.raises(InvalidArgument, match="one directory"):
        Tablet.open("shop", archive="safe", fs_data_dirs="other", **LASTING)
    assert not os.path.exists("shop")
