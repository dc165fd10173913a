"""Deploys: which directory may write under a name, and how it hands that over."""
import os
import shutil
import time

import pytest
from support.models.backed_up_service import SCHEMA, Service, log_of, run_advised
from support.waiting import wait_until

from kudu_storage import Log, Tablet, archive, schema_of
from kudu_storage.errors import DirectoryOutdated, DiskError
from kudu_storage.recovery.repository.stored import turns
from kudu_storage.recovery.repository.turn import Turn

NAMED = {"restore_if_missing": True, "archive_name": "shop"}        # Other paths stand for other machines.
SHARING = pytest.mark.parametrize("shared", [False, pytest.param(True, marks=pytest.mark.real_time)])


@pytest.fixture(autouse=True)
def repository(own_directory, monkeypatch):
    os.mkdir("safe")
    monkeypatch.setattr(turns, "RESPONSE_S", 2.0)


@pytest.fixture
def old(service):
    return service.at("old/shop")


@pytest.fixture
def new(service):
    return service.at("new/shop")


def stored_bytes() -> int:
    return sum(path.stat().st_size for path in Service("log").files())


def test_a_start_without_a_write_displaces_nobody_and_stores_nothing(old, new):
    with old.open(**NAMED) as serving:
        old.add(serving, 1)
        new.write(**NAMED)
        assert new.numbers() == [1]     # It has asked for the writes that were not archived yet.
        old.add(serving, 2)
    before = stored_bytes()
    for _ in range(2):
        new.lose()
        new.write(**NAMED)
    assert new.numbers() == [1, 2] and stored_bytes() == before and not new.problems()


@SHARING
def test_the_first_write_takes_over_and_the_predecessor_takes_no_more(old, new, shared):
    with old.open(shared=shared, **NAMED) as former:
        old.add(former, 1)
        with new.open(shared=shared, **NAMED) as successor:
            new.add(successor, 2)
            with pytest.raises(DirectoryOutdated, match="does not continue 'shop'"):
                old.add(former, 90)
            new.add(successor, 3)
    assert (old.numbers(), new.restored()) == ([1], [1, 2, 3]) and not new.problems()
    assert len(new.files("records/*")) == len(new.files("owner")) == 1


@SHARING
def test_a_first_write_is_refused_if_the_service_has_gone_on_and_the_next_opening_catches_up(old, new, shared):
    with old.open(shared=shared, **NAMED) as serving:
        old.add(serving, 1)
        with new.open(shared=shared, **NAMED) as stale:
            old.add(serving, 2)
            with pytest.raises(DirectoryOutdated):
                new.add(stale, 90)
            old.add(serving, 3)
    new.write(4, **NAMED)
    assert new.numbers() == new.restored() == [1, 2, 3, 4] and not new.problems()


def test_a_directory_that_is_open_elsewhere_is_not_replaced_by_a_restore():
    old, new = Service("tablet", "old/shop"), Service("tablet", "new/shop")
    old.write(1, **NAMED)
    with new.open(**NAMED):
        old.write(2, **NAMED)
        with pytest.raises(DirectoryOutdated, match="close the directory in all processes"):
            new.open(table_name="other", **NAMED)


def test_a_holder_that_does_not_respond_goes_to_a_side_branch_and_fails_the_check(old, new, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Turn, "_respond", lambda *_: None)
        former = old.open(**NAMED)
    with former:
        old.add(former, 1)
        log_of(former).flush_archive()
        old.add(former, 90)
        new.write(2, **NAMED)
        with pytest.raises(DirectoryOutdated):
            log_of(former).flush_archive()
        with pytest.raises(DirectoryOutdated):
            old.add(former, 91)
        assert "does not continue" in log_of(former).stats()["archive"]["last_error"]
    new.lose()
    new.write(3, **NAMED)
    assert new.numbers() == [1, 2, 3] and [one.state for one in archive.list_backups("safe")] == ["current", "forked"]
    archive.expire("safe", keep=1)
    problem = new.problems()
    assert old.at(run_advised(problem)[4]).numbers() == [1, 90]
    run_advised(problem.partition("restores it")[2])
    assert new.restored() == [1, 2, 3] and not new.problems()


def test_a_side_branch_can_be_chosen(old, new):
    with old.open(archive_name="shop") as former:       # Without restore_if_missing it is not asked.
        old.add(former, 1)
        log_of(former).flush_archive()
        old.add(former, 2)
        new.write(90, **NAMED)
    with new.open(**NAMED) as other:
        new.add(other, 91)
        archive.choose("safe", next(one.branch for one in archive.list_backups("safe") if one.state == "forked"))
        with pytest.raises(DirectoryOutdated):
            new.add(other, 92)
    old.write(3, archive_name="shop")
    assert old.restored() == [1, 2, 3] and not old.problems()


def test_a_restore_takes_no_write_while_its_repository_is_away(service):
    service.write(1, **NAMED)
    service.lose()
    with service.open(**NAMED) as store:
        os.rename("safe", "unmounted")
        with pytest.raises(OSError, match="mount its disk"):
            service.add(store, 90)
        os.rename("unmounted", "safe")
        service.add(store, 2)
    assert service.restored() == [1, 2]


def test_a_store_that_refuses_the_turn_fails_the_write(service, monkeypatch):
    def refuse(*_, **__):
        raise DiskError("the quota is exceeded")

    service.write(1, **NAMED)
    service.lose()
    with service.open(**NAMED) as store:
        with monkeypatch.context() as patch, pytest.raises(DiskError, match="quota"):
            patch.setattr(turns.Turns, "take", refuse)
            service.add(store, 90)
        service.add(store, 2)
    assert service.numbers() == [1, 2]


@pytest.mark.slow
def test_a_start_fetches_no_more_after_many_deploys(service):
    for number in range(20):
        service.write(number, **NAMED)
        service.lose()
    [branch] = archive.list_backups("safe")
    assert len(branch.automatic_backups) == 3 and len(service.files("turns/*")) == 3
    assert service.restored() == [*range(20)] and not service.problems()


# -- consumers ---------------------------------------------------------------------------------------------------------
def delivered(store, name="mail") -> list[int]:
    found = []
    with log_of(store).consumer(name, timeout=0) as consumer:
        for entry in consumer:
            found.append(entry.index)
            consumer.commit()
    return found


@SHARING
def test_no_deploy_delivers_a_committed_entry_again(service, shared):
    indexes = []
    for number in range(3):
        for writes in True, False:      # A deploy may only commit.
            with service.open(shared=shared, **NAMED) as store:
                if writes:
                    service.add(store, number)
                    log_of(store).consumer("mail").close()
                else:
                    indexes += delivered(store)
            service.lose()
    assert indexes == [*range(1, len(indexes) + 1)] and len(indexes) >= 3


def test_an_outdated_directory_delivers_nothing():
    old, new = Service("log", "old/shop"), Service("log", "new/shop")
    with old.open(**NAMED) as serving:
        old.add(serving, 1)
        with new.open(**NAMED) as stale:
            assert delivered(serving) == [1]
            with pytest.raises(DirectoryOutdated, match="consumers are behind"):
                delivered(stale)


def test_positions_are_archived_in_time_and_never_beyond_the_entries():
    with Log.open("shop", create=True, archive="safe", archive_timeout=0.2) as log:
        log.append(b"1").wait()
        log.flush_archive()
        assert delivered(log) == [1]
        wait_until(lambda: any(b'"mail": 2' in path.read_bytes() for path in Service("log").files("consumers")), "them")
    with Log.open("shop", archive="safe", archive_timeout=None) as log:
        log.append(b"2").wait()
        assert delivered(log) == [2]
        log._backend.archive._store_positions()
        shutil.copytree("safe", "killed")
        log.drop_consumer("mail")
    for location, positions in ("killed", {"mail": 2}), ("safe", {}):
        archive.restore(location, "shop", f"from-{location}", surviving=False)
        with Log.open(f"from-{location}") as log:
            assert {name: lag.position for name, lag in log.consumers().items()} == positions


# -- a restored tablet -------------------------------------------------------------------------------------------------
def test_a_column_that_a_later_life_adds_has_no_values_of_a_dropped_one():
    with Tablet.open("shop", create=schema_of({"id": "int64 key", "secret": "int64"}), archive="safe", **NAMED) as shop:
        shop.insert((1, 7))
        shop.flush()
        archive.backup("shop", "safe")
        alterer = shop.new_table_alterer()
        alterer.drop_column("secret")
        alterer.alter()
        for number in 2, 3:
            shop.log.flush_archive()
            shop.insert((number,))
    for life in range(2):
        shutil.rmtree("shop")
        with Tablet.open("shop", archive="safe", **NAMED) as shop:
            shop.add_missing_columns({"later": "int64"}).insert((4 + life,))
            assert shop.get(1)["later"] is None


@pytest.mark.slow
@pytest.mark.parametrize("key", [None, bytes(range(32))], ids=["plain", "encrypted"])
def test_rows_stay_right_through_lives_that_flush_compact_and_are_killed(key):
    schema, rows = schema_of({"id": "int64 key", "n": "int64"}), {}
    for life in range(10):
        with Tablet.open("shop", create=schema, archive="safe", key=key, **NAMED) as shop:
            assert dict(shop.to_rows()) == rows
            for step in range(3):
                shop.upsert_many([(number, rows.get(number, 0) + 1) for number in range(life, life + 4 + step)])
                shop.delete_where(shop["id"] == life + step)
                (shop.flush, shop.compact, time.time)[(life + step) % 3]()
            shop.increment(life + 3, {"n": 100})
            rows = dict(shop.to_rows())
            if life % 4 == 1:
                archive.backup("shop", "safe", key=key)
            # The last write's COMMIT is delayed, so this segment ends with a pending operation.
            shop.log._backend.archive.catch_up(10, rolls=True)
            shutil.copytree("safe", "killed")
        shutil.rmtree("shop")
        shutil.rmtree("safe" if life % 2 else "killed")
        if life % 2:
            os.rename("killed", "safe")
    [report] = archive.check("safe", key=key)
    assert (report.problems, report.count, len(Service("tablet").files("owner"))) == ((), len(rows), 1)


def test_a_table_that_a_later_life_creates_comes_back():
    for number, name in enumerate("aba"):
        with Tablet.open("shop", create=SCHEMA, table_name=name, archive="safe", **NAMED) as table:
            table.insert((number,))
        shutil.rmtree("shop")
    archive.restore("safe", "shop", "shop")
    assert [Service("tablet").numbers(table_name=name) for name in "ab"] == [[0, 2], [1]]
