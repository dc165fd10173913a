"""Backups into a repository, and what a restore picks."""
import os
import re
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.files.encryption import forget_keys
from support.models.backed_up_service import Service, flip, moment, run_advised

from kudu_storage import Tablet, archive, schema_of
from kudu_storage.cli.main import root
from kudu_storage.errors import CorruptionError, InvalidArgument, MissingKey, MissingOperations, NotFound

KEY = bytes(range(32))
slow = pytest.mark.slow


def command(*arguments):
    return CliRunner().invoke(root, arguments, catch_exceptions=False)


def states():
    return [branch.state for branch in archive.list_backups("safe", "shop")]


def test_a_restore_needs_only_the_location_and_the_name(service):
    service.days(1)
    service.write(2)
    service.lose()
    assert service.restored() == [1, 2] and not os.listdir("tmp")


@slow
def test_each_time_of_a_listed_span_is_restored(service):
    times = []
    for number in range(4):
        service.write(number)
        times.append(moment())
        if number != 1:
            service.back_up()
    assert [service.restored(at=time) for time in times] == [[0], [0, 1], [0, 1, 2], [0, 1, 2, 3]]
    [span] = archive.list_backups("safe")[0].logs[0].spans
    assert (service.restored(at=span.first), service.restored(at=span.last)) == ([0], [0, 1, 2, 3])
    with pytest.raises(MissingOperations, match="allow-short-log"):
        service.restored(at=moment())
    assert service.restored(at=moment(), surviving=True) == [0, 1, 2, 3]


@slow
def test_backups_without_archived_segments_restore_their_own_times(service):
    service.write(1, archive=None)
    service.back_up()
    service.write(2, archive=None)
    between = moment()
    service.write(3, archive=None)
    service.back_up()
    spans = archive.list_backups("safe")[0].logs[0].spans
    assert [service.restored(at=span.last) for span in spans] == [[1], [1, 2, 3]]
    with pytest.raises(MissingOperations):
        service.restored(at=between)
    assert "no archived segments" in archive.check("safe")[0].warnings[0]


@slow
@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
def test_a_backup_stores_only_new_blocks_and_those_that_have_become_corrupt(key):
    shop = Service("tablet", key=key)
    with Tablet.open("shop", create=schema_of({"id": "int64 key", "v": "binary"}), archive="safe", key=key,
                     maintenance="manual") as tablet:       # A compaction would make all blocks new.
        for number in range(20):
            tablet.insert({"id": number, "v": os.urandom(50_000)})
        tablet.flush()
        tablet.log.flush_archive(60)
        first = shop.back_up().backup
        tablet.insert({"id": 20, "v": b""})
        tablet.flush()
        assert shop.back_up().backup.new_bytes < 50_000 < 1_000_000 < first.new_bytes
        flip(shop.files(f"{first.id}.0")[0])
        assert shop.back_up().backup.new_bytes > 1_000_000
    assert not shop.problems(latest=True) and shop.problems().count("cannot be restored") == 2


@slow
def test_a_surviving_log_adds_what_was_not_archived(service):
    service.days(1)
    with service.open() as store:
        service.add(store, 2)
        shutil.copytree("shop", "crashed")
        assert service.restored() == [1]
        assert service.restored(surviving=True) == service.restored(surviving="crashed") == [1, 2]
        assert "lacks the writes" in service.problems(max_lag=1e-6) and not service.problems(max_lag="1h")
    assert not service.problems(max_lag=1e-6) and "newest backup is" in service.problems(max_age=1e-6)


@slow
def test_a_backup_from_before_the_first_write_is_continued(service):
    service.at("other").write(7)
    service.write()
    service.back_up()
    assert service.restored() == [] and not service.problems()
    service.write(1)
    assert service.restored() == [1] and not service.problems()


@slow
def test_the_same_cron_line_works_after_each_restore(service):
    service.days(1)
    before = moment()
    service.days(2)
    mistaken = moment()
    service.days(3)
    service.lose()
    assert service.restored("shop", at=before) == [1]
    service.write(4)
    assert not service.back_up().warnings and states() == ["ended", "current"]
    assert service.restored(at=mistaken) == [1, 2] and not service.problems()
    for number in (5, 6):
        service.lose()
        service.restored("shop")
        service.days(number)
        assert not archive.expire("safe", keep=1)[0].problems and not service.problems(max_age="1h")
        assert [branch.state for branch in archive.list_backups("safe")] == ["current"]
    assert service.restored() == [1, 4, 5, 6]
    with pytest.raises(MissingOperations, match="has expired"):
        service.restored(at=mistaken)


@slow
def test_a_mount_point_that_was_emptied_is_restored_in_place(service):
    def empty():
        for path in Path("shop").iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    service.days(1)
    before = moment()
    service.days(2)
    empty()
    if service.kind == "log":
        service.write(9, archive=None)
        with pytest.raises(InvalidArgument, match="does not have that service's data"):
            service.back_up()
        empty()
    os.mkdir("shop/lost+found")
    assert service.restored("shop", at=before, surviving=True) == [1]
    service.days(3)
    assert states() == ["ended", "current"] and service.restored(surviving=True) == [1, 3] and not service.problems()


@slow
def test_writes_between_a_restore_and_its_first_backup_are_not_passed_over(service):
    service.days(1)
    service.lose()
    service.restored("shop")
    service.write(2)
    archive.expire("safe", keep=1)
    assert service.restored() == [1, 2] and not service.problems()


@slow
@pytest.mark.parametrize("made_by", ["restore", "cp"])
def test_a_drill_is_never_taken_for_the_service(service, made_by):
    service.write(1)
    before, [own], drill = moment(), service.days(2), service.at("drill/shop")
    service.restored(drill.path) if made_by == "restore" else shutil.copytree("shop", drill.path)
    with pytest.raises(InvalidArgument, match="belongs to") as refusal:
        drill.open()
    name = run_advised(str(refusal.value))[-1]
    drill.days(8, 9)
    assert own in archive.expire("safe", name="shop", keep=1)[0].kept
    assert service.restored(name=name) == [1, 2, 8, 9] and service.restored(at=before) == [1]
    service.days(3)
    assert service.restored() == [1, 2, 3] and not service.problems()


@slow
def test_a_drill_with_its_own_name_disturbs_nothing(service):
    service.days(1)
    service.restored("drill")
    service.at("drill").days(7, 8, 9)
    service.write(2)
    archive.expire("safe", keep=1)
    assert service.restored() == [1, 2] and service.restored(name="drill") == [1, 7, 8, 9] and not service.problems()


@slow
def test_a_restore_elsewhere_takes_over_on_request(service):
    service.days(1)
    service.restored("new/shop", take_over=True)
    assert service.restored() == [1]
    service.at("new/shop").write(2)
    assert service.restored() == [1, 2]
    service.at("new/shop").days(3)
    assert states() == ["current"] and service.restored() == [1, 2, 3]


@slow
def test_two_services_cannot_share_a_name_and_any_name_works(service):
    service.days(1)
    other, name = service.at("b/shop"), "../a b/\n\x1b\udcff" + "ü" * 300
    other.write(2, archive=None)
    for attempt in other.open, other.back_up:
        with pytest.raises(InvalidArgument, match="belongs to"):
            attempt()
    other.back_up(name=name)
    assert service.restored(name=name) == [2] and service.restored() == [1]
    assert "../a b/\\n\\x1b\\udcff" in command("archive", "list", "safe").output


@slow
def test_tables_that_were_created_renamed_or_dropped_are_restored():
    shop = Service("tablet")
    shop.write(1, table_name="orders")
    early = moment()
    shop.back_up()
    shop.write(2, table_name="items")
    with shop.open(table_name="orders") as orders:
        orders.new_table_alterer().rename("sales").alter()
    archive.expire("safe", keep=1)

    def tables(name, out, **options):
        results = archive.restore("safe", name, out, surviving=False, **options).results
        return {one.table_name: shop.at(out).numbers(table_name=one.table_name) for one in results}

    assert tables("shop", "a") == {"sales": [1], "items": [2]}
    assert tables("shop", "b", at=early) == {"orders": [1]} and tables("items", "b") == {"items": [2]}
    shop.back_up()
    before_drop = moment()
    [dropped] = (log.tablet_id for log in archive.list_backups("safe")[0].logs if log.table_name == "items")
    shutil.copytree("shop", "drill")
    assert "brings it back" in command("local_replica", "delete", dropped, "--fs_wal_dir", "drill").output
    assert tables("shop", "after-drill") == {"sales": [1], "items": [2]}
    assert command("local_replica", "delete", dropped, "--fs_wal_dir", "shop", "--clean_unsafe").exit_code == 0
    assert "was deleted" in archive.restore("safe", "shop", "surviving").warnings[0]
    assert tables("shop", "dropped") == {"sales": [1]} and tables("items", "named") == {"items": [2]}
    assert tables("shop", "before", at=before_drop, allow_short_log=True) == {"sales": [1], "items": [2]}
    shop.back_up()
    assert tables("shop", "c") == {"sales": [1]} and tables("items", "d") == {"items": [2]} and not shop.problems()
    archive.expire("safe", keep=1)
    assert [log.table_name for branch in archive.list_backups("safe") for log in branch.logs] == ["sales"]
    with pytest.raises(MissingOperations, match="was dropped"):
        tables("shop", "e", at=before_drop)
    assert tables("sales", "e", at=before_drop) == {"sales": [1]}


@slow
def test_a_truncation_is_followed_and_the_time_before_it_is_kept():
    shop = Service("log")
    shop.days(1, 2, 3, 4)
    before = moment()
    shop.back_up()
    with shop.open() as log:
        log.truncate_after(1)
        shop.add(log, 5)
    archive.expire("safe", keep=2)
    assert shop.restored() == [1, 5] and not shop.problems()
    shop.back_up()
    assert shop.restored(at=before) == [1, 2, 3, 4]


@slow
def test_a_corrupt_backup_gives_way_only_if_nothing_is_lost(service):
    service.days(1)
    with service.open() as store:
        service.add(store, 2)
        flip(service.files(f"{service.back_up().backup.id}.*")[0])
        with pytest.raises(MissingOperations, match="is corrupt, and the archive ends"):
            service.restored("none")
        assert not os.path.exists("none") and service.restored(allow_short_log=True) == [1]
    assert service.restored() == [1, 2] and "cannot be restored" in service.problems(latest=True)


@slow
@pytest.mark.parametrize("fault", ["flipped", "missing"])
def test_the_check_notices_a_fault_in_any_file_that_a_time_needs(service, fault):
    service.days(1)
    backed_up = len(service.files("wal-*"))
    service.days(2)
    service.write(3)
    records = service.files("records/*") if fault == "flipped" else []
    for path in (*service.files("wal-*")[backed_up:], *service.files("packs/*"), *records):
        data = path.read_bytes()
        if fault == "missing":
            path.unlink()
        else:
            flip(path, -60 if path.name.startswith("wal-") else None)
        assert command("archive", "check", "safe").exit_code == 1, path
        path.write_bytes(data)
    assert command("archive", "check", "safe").exit_code == 0


@slow
def test_a_timeline_that_has_lost_its_owner_or_all_its_files_is_not_passed_over(service):
    service.write(1, archive=None)
    service.back_up()
    service.lose()
    service.restored("shop")
    service.days(2)
    archive.expire("safe", keep=1)
    service.write(3)
    [owner] = service.files("owner")
    flip(owner)
    assert service.restored() == [1, 2, 3]
    shutil.rmtree(owner.parent)
    assert "are missing" in service.problems() and service.restored(allow_short_log=True) == [1, 2]


@slow
def test_the_backup_of_private_files_in_an_open_directory_is_private(service):
    service.write(1, archive=None)
    for path in Path("shop").rglob("wal-*"):
        path.chmod(0o600)
    service.back_up()
    assert {path.stat().st_mode & 0o077 for path in service.files()} == {0}


@slow
def test_a_location_that_is_not_mounted_passes_no_check_and_gets_no_backup(service):
    service.days(1)
    os.rename("safe", "unmounted")
    assert command("archive", "check", "safe").exit_code == 1
    os.mkdir("safe")
    assert command("archive", "check", "safe").exit_code == 1
    with pytest.raises(NotFound, match="mount its disk"):
        service.back_up()
    assert not os.listdir("safe") and "archives to" in archive.backup("shop", "elsewhere").warnings[0]


@slow
def test_an_archive_without_backups_or_owners_is_listed_restored_and_adopted(service):
    for number in range(4):
        service.write(number)
    for path in (*service.files("owner"), *service.files("origin")):       # as release 0.5.0 wrote it
        path.unlink()
    [branch] = archive.list_backups("safe")
    assert service.restored(name=branch.name) == [0, 1, 2, 3] and branch.logs[0].spans
    with pytest.raises(NotFound, match="no backup"):
        archive.expire("safe", keep=1)
    service.back_up()
    assert archive.expire("safe", keep=1)[0].segment_count
    service.write(4)
    assert service.restored() == [0, 1, 2, 3, 4] and not service.problems()


@slow
def test_an_encrypted_repository_needs_keys_only_to_restore(service):
    old, new = replace(service, key=KEY), replace(service, key=KEY[::-1])
    old.days(1)
    old.lose()
    old.restored("shop")
    old.days(2, 123456789)
    assert not [path for path in service.files() if re.search(b"123456789|kudulogf", path.read_bytes())]
    for name, key in (("old.key", old.key), ("new.key", new.key)):
        Path(name).write_text(key.hex())
        Path(name).chmod(0o600)
    done = command("fs", "rotate_key", "--fs_wal_dir", "shop", "--encryption_key_file", "old.key",
                   "--new_encryption_key_file", "new.key")
    assert done.exit_code == 0, done.output
    new.write(123456790)
    forget_keys()
    assert len(archive.expire("safe", keep=1)[0].deleted) == 2 and archive.list_backups("safe")[0].logs[0].spans
    with pytest.raises(MissingKey, match="old_keys"):
        new.restored()
    with pytest.raises((MissingKey, CorruptionError)):
        old.restored()
    assert new.restored(old_keys=[KEY]) == [1, 2, 123456789, 123456790]
    new.back_up()
    forget_keys()
    assert "key that was not given" in new.problems()
    archive.expire("safe", keep=1)
    assert not new.problems()


@slow
@pytest.mark.as_root
def test_what_root_stores_and_restores_is_private_to_the_service(service):
    service.write(1, archive=None)
    os.chmod("shop", 0o700)
    for path in (Path("shop"), *Path("shop").rglob("*")):
        os.chown(path, 61001, 61001)
    service.back_up()
    service.restored("out")
    assert {path.stat().st_uid for name in ("safe", "out") for path in Path(name).rglob("*")} == {61001}
    assert not [path for path in (Path("out"), *service.files()) if path.stat().st_mode & 0o077]
