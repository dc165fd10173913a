"""Which directory serves a name: after moves, swaps and copies."""
import os
import re
import shlex
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.models.backed_up_service import Service, moment, run_advised

from kudu_storage import archive
from kudu_storage.cli.main import root
from kudu_storage.errors import CorruptionError, DirectoryOutdated, DiskError, InvalidArgument
from kudu_storage.recovery.repository import access, turn
from kudu_storage.recovery.repository.stored.files import Repository

pytestmark = pytest.mark.slow
GUIDE = Path(__file__).resolve().parents[3] / "docs/recovery.md"


def states():
    return [(branch.name, branch.state) for branch in archive.list_backups("safe")]


@pytest.mark.parametrize("way", ["option", "command"])
def test_a_move_to_another_disk_is_refused_until_the_service_is_named(service, way):
    service.days(1)
    moved, between = service.at(shutil.copytree("shop", "big/shop")), moment()
    service.lose()
    with pytest.raises(DirectoryOutdated, match=r"belongs to .*/shop; try: if this is that service, archive_name="):
        moved.open()
    moved.write(2, archive_name="shop") if way == "option" else moved.back_up(take_over=True)
    moved.write(3)
    assert states() == [("shop", "current")] and not moved.back_up().warnings and not service.problems()
    assert (service.restored(), service.restored(at=between)) == (moved.numbers(), [1])


@pytest.mark.parametrize("made_by", ["restore", "cp"])
def test_a_new_container_needs_no_choice(service, made_by, on_host):
    service.days(1)
    os.rename("shop", "volume")
    on_host("another")
    service.restored("shop") if made_by == "restore" else shutil.copytree("volume", "shop")
    service.write(2)
    assert service.restored() == [1, 2] and not service.problems()


@pytest.mark.parametrize("made_by", ["restore", "cp"])
@pytest.mark.parametrize("path", ["staging", "other/shop"])
def test_a_staging_copy_that_is_refreshed_fails_no_check_and_can_be_deleted(service, made_by, path):
    staging = service.at(path)
    service.days(1)
    for number in 2, 3:
        shutil.rmtree(path, ignore_errors=True)
        service.restored(path) if made_by == "restore" else shutil.copytree("shop", path)
        if number > 2 or path != "staging":
            assert not staging.back_up(name="staging", take_over=True).warnings
        staging.write(90)
        assert not service.problems(max_age="1h") and service.restored(name="staging") == staging.numbers()
        assert not staging.back_up().warnings
        service.days(number)
        assert not archive.expire("safe", keep=1)[0].problems and not service.problems(max_age="1h")
    assert service.restored(name="staging") == [1, 2, 90]
    with pytest.raises(InvalidArgument, match="still archives") as refused:
        archive.delete("safe", "staging")
    run_advised(str(refused.value))
    files, planned = service.files(), archive.delete("safe", "staging", dry_run=True)
    assert service.files() == files and archive.delete("safe", "staging") == planned and planned.segment_count
    service.write(4)
    assert states() == [("shop", "current")] and service.restored() == [1, 2, 3, 4] and not service.problems()


def test_a_copy_outlives_the_name_that_it_was_made_from(service):
    service.days(1)
    shutil.copytree("shop", "store")
    service.at("store").days(2)
    service.lose()
    archive.delete("safe", "shop")
    service.at("store").write(3)
    assert states() == [("store", "current")] and service.restored(name="store") == [1, 2, 3] and not service.problems()


def test_a_new_store_is_restored_by_its_directory_without_a_backup(service):
    with service.open() as store:
        service.add(store, 1)
        first = moment()
    for number in 2, 3:
        service.lose()
        service.restored("shop", take_over=True)
        service.write(number)
    assert (service.restored(), service.restored(at=first), service.problems()) == ([1, 2, 3], [1], "")


def test_a_takeover_whose_backup_fails_takes_no_write(service, monkeypatch):
    def fail(*_, **__):
        raise DiskError("there is no space for the copy")

    service.days(1)
    before = moment()
    service.write(90)
    service.lose()
    service.restored("shop", at=before)
    with monkeypatch.context() as patch:
        patch.setattr(turn, "store_backup", fail)
        with service.open() as store, pytest.raises(DiskError, match="no space"):
            service.add(store, 91)
    assert service.restored() == [1, 90]
    service.write(2)
    assert service.restored() == [1, 2] and not service.problems()


def test_an_encrypted_restore_goes_on_or_gets_a_name_of_its_own(service):
    service = Service(service.kind, key=bytes(range(32)))
    service.days(1)
    service.restored("staging")
    service.lose()
    service.restored("shop")
    service.at("staging").write(90)
    service.write(2)
    assert (service.restored(), service.restored(name="staging")) == ([1, 2], [1, 90])


@pytest.mark.parametrize("is_opened_first", [True, False])
@pytest.mark.parametrize("path", ["shop", "new/shop"])
def test_a_successor_stays_in_its_name_when_it_is_backed_up_under_another(service, path, is_opened_first):
    service.days(1)
    service.lose()
    service.restored(path, take_over=True)
    service.at(path).write(2) if is_opened_first else service.at(path).back_up(name="once")
    service.at(path).back_up(name="once") if is_opened_first else service.at(path).write(2)
    service.at(path).write(3)
    service.at(path).lose()
    archive.expire("safe", keep=1)
    assert service.restored() == service.restored(name="once") == [1, 2, 3] and not service.problems()


@pytest.mark.parametrize("is_opened_first", [True, False])
@pytest.mark.parametrize("path", ["shop", "new/data"])
def test_a_successor_has_each_name_of_its_predecessor(service, path, is_opened_first):
    service.days(1)
    service.back_up(name="before-migration")
    service.lose()
    service.restored(path, name="before-migration", take_over=path != "shop")
    if not is_opened_first:
        service.at(path).back_up(name="before-migration")
    service.at(path).write(2)
    service.at(path).lose()
    archive.expire("safe", keep=1)
    assert service.restored() == service.restored(name="before-migration") == [1, 2] and not service.problems()


@pytest.mark.parametrize("idle_count", [0, 2])
def test_each_start_without_a_disk_finds_a_service_that_has_two_names(service, idle_count):
    service.write(1)
    for name in "weekly", "daily":
        service.back_up(name=name)
    for numbers in (2,), *[()] * idle_count, (3,):
        service.lose()
        service.write(*numbers, restore_if_missing=True)
    service.lose()
    assert service.restored(name="weekly") == service.restored(name="daily") == [1, 2, 3] and not service.problems()


def test_expiry_keeps_what_another_name_still_counts(service):
    service.days(1)
    service.back_up(name="second")
    shutil.copytree("shop", "moved")
    service.lose()
    os.rename("moved", "shop")
    service.write(2)
    service.lose()
    service.restored("shop")
    service.back_up(name="second")
    archive.expire("safe", keep=1)
    service.lose()
    assert service.restored() == service.restored(name="second") == [1, 2]


@pytest.mark.parametrize("options", [{}, {"restore_if_missing": True}], ids=["plain", "restoring"])
@pytest.mark.parametrize("exists", [False, True])
def test_two_services_do_not_meet_under_one_name(service, options, exists):
    os.mkdir("safe")
    acme, globex = service.at("tenants/acme/db"), service.at("tenants/globex/db")
    acme.write(1, **options)
    if exists:
        globex.write(7, archive=None)
    with pytest.raises(DirectoryOutdated, match=r"the name 'db' belongs to .*/acme/db") as refused:
        globex.open(**options)
    assert os.path.exists(globex.path) == exists
    name = run_advised(str(refused.value))[-1] if exists else "globex"
    globex.write(8, **options, **{} if exists else {"archive_name": name})
    acme.write(2, **options)
    assert (service.restored(name="db"), service.restored(name=name)) == ([1, 2], globex.numbers())
    assert globex.back_up().name == name and not service.problems()


def test_a_service_that_starts_without_its_disk_is_refused_with_its_restore(service):
    service.write(1)
    service.lose()
    with pytest.raises(DirectoryOutdated, match="does not have that service's data") as refused:
        service.open()
    run_advised(str(refused.value))
    service.write(2)
    assert service.restored() == [1, 2]


def test_automatic_backups_displace_none_that_were_asked_for(service):
    asked = service.days(1)
    for number in 2, 3:
        service.lose()
        service.restored("shop", at=moment(), allow_short_log=True)
        asked += service.days(number)
    branches = archive.list_backups("safe")
    assert [one.id for branch in branches for one in branch.backups] == asked
    assert [len(branch.automatic_backups) for branch in branches] == [0, 1, 1]
    for keep in 3, 2, 1:
        assert archive.expire("safe", keep=keep)[0].kept == tuple(asked[-keep:])
    assert len(service.files("records/*")) == len(service.files("owner")) == len(service.files("timelines/*")) == 1
    assert service.restored() == service.numbers() and not service.problems()


@pytest.mark.parametrize("key", [None, bytes(range(32))])
@pytest.mark.parametrize("is_backed_up_again", [False, True])
def test_a_log_that_was_emptied_comes_back_empty_with_its_consumers(key, is_backed_up_again):
    service = Service("log", key=key)
    with service.open() as log:
        service.add(log, 1)
        log.consumer("mail").close()
    service.days(2)
    with service.open() as log:
        log.truncate_after(0)
    if is_backed_up_again:
        service.back_up()
    assert not service.problems()
    for numbers in [], [], [3]:
        service.lose()
        with service.open(restore_if_missing=True) as log:
            assert list(log.consumers()) == ["mail"]
            for number in numbers:
                service.add(log, number)
        assert service.numbers() == service.restored() == numbers and not service.problems()


def test_a_log_that_was_emptied_has_the_later_entries_that_only_its_backup_has():
    service = Service("log")
    with service.open() as log:
        service.add(log, 1)
        log.flush_archive()
        log.truncate_after(0)
    service.back_up()
    intact = service.files("packs/*")
    service.write(2, archive=None)
    service.back_up()
    assert service.restored() == [2]
    for pack in set(service.files("packs/*")).difference(intact):
        pack.unlink()
    with pytest.raises(CorruptionError):
        service.restored()


def test_a_copy_of_a_service_without_backups_is_no_fork(service):
    service.write(1)
    service.at(shutil.copytree("shop", "staging")).days(90)
    service.write(2)
    assert (service.restored(), service.restored(name="staging")) == ([1, 2], [1, 90])


def test_expiry_frees_a_store_that_refuses_each_write(service, monkeypatch):
    def refuse(*_):
        raise DiskError("the quota is exceeded")

    service.days(1, 2)
    service.lose()
    service.restored("shop")
    service.days(3, 4)
    segments = service.files("wal-*")
    with monkeypatch.context() as patch, pytest.raises(DiskError, match="quota"):
        patch.setattr(Repository, "write", refuse)
        archive.expire("safe", keep=1)
    assert len(service.files("records/*")) == 1 and len(service.files("wal-*")) < len(segments)
    assert service.restored() == [1, 2, 3, 4] and not service.problems()
    archive.expire("safe", keep=1)
    assert states() == [("shop", "current")]


# -- the guide's cron lines after one fault or slip --------------------------------------------------------------------
def forget_the_option(service):
    service.write(2, archive=None)


def unmount_the_archive(service):
    os.rename("safe/archive", "unmounted")
    service.write(2)
    os.rename("unmounted", "safe/archive")


def name_another_archive(service):
    service.write(2, archive="elsewhere")


def lose_the_newest_segment(service):
    service.write(2)
    service.files("wal-*")[-1].unlink()


@pytest.mark.parametrize("is_on_its_host", [True, False])
@pytest.mark.parametrize("event", [forget_the_option, unmount_the_archive, name_another_archive,
                                   lose_the_newest_segment])
def test_the_nightly_commands_fail_until_the_service_archives_again(service, event, is_on_its_host, on_host):
    def night():
        lines = re.search(r"```sh\n(kudu-storage archive backup.*?)```", GUIDE.read_text(), re.DOTALL)[1].splitlines()
        results = []
        for line in lines:
            on_host("service" if is_on_its_host or "check" not in line else "another")
            results.append(CliRunner().invoke(root, shlex.split(line)[1:], catch_exceptions=False))
        on_host("service")
        return [result.output for result in results if result.exit_code or result.output]

    service, now = Service(service.kind, location="safe/archive"), access.now
    on_host("service")
    service.write(1)
    assert not night()
    event(service)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(access, "now", lambda: now() + (600_000_000 << 12))      # ten minutes later
        assert night()
    service.write(3)
    assert not service.problems(latest=True, max_lag="5min") and service.restored() == [1, 2, 3]
