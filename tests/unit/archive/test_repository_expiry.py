"""What `expire` keeps: by its policy, beside other work, and when it is killed."""
import itertools
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from support.models.backed_up_service import Service, flip

from kudu_storage import archive
from kudu_storage.errors import InvalidArgument, WaitTimeout
from kudu_storage.recovery.repository.retention import Retention
from kudu_storage.recovery.repository.stored.files import Repository
from kudu_storage.recovery.repository.stored.packs import PackChecks
from kudu_storage.wal import reader

slow = pytest.mark.slow


@pytest.mark.parametrize(("retention", "days", "kept"), [
    (Retention(2), [9, 8, 7], 2), (Retention(4), [9, 8, 7], None), (Retention(1, 2), [9, 8, 7, 6, 5], 3),
    (Retention(1, 2.5), [9, 8, 7, 6, 5], 4), (Retention(4, 1), [9, 8, 7, 6, 5], 4), (Retention(1, 2), [21, 14, 7], 2),
    (Retention(1, 2), [900, 8, 7, 6, 5], 4), (Retention(1, 2), [9, -900, 7, 6, 5, 4], 5), (Retention(1, 2), [9], None)])
def test_the_policy_keeps_its_span_although_a_clock_was_wrong(retention, days, kept):
    assert retention.kept_count(days) == kept


@pytest.mark.parametrize("policy", [{}, {"keep": 0}, {"keep": 1.5}, {"keep_within": "0s"}, {"keep_within": "soon"}])
def test_a_policy_that_keeps_nothing_is_refused(policy):
    with pytest.raises(InvalidArgument):
        archive.expire("safe", **policy)


def before_each_change(monkeypatch, action):
    """Call a function before each write or deletion in a repository, except for those that it makes itself."""
    running = []
    for name in ("write", "delete"):
        def change(self, path, *data, original=getattr(Repository, name)):  # noqa: B008
            if not running:
                running.append(path)
                action(path)
                running.clear()
            original(self, path, *data)
        monkeypatch.setattr(Repository, name, change)


@slow
def test_a_dry_run_says_what_a_run_does_beside_the_archiver(service):
    ids = service.days(1, 2, 3, 4, 5)
    files, [planned] = service.files(), archive.expire("safe", keep=2, dry_run=True)
    assert service.files() == files and planned.deleted == tuple(ids[:3]) and planned.segment_count
    with service.open() as store:
        assert archive.expire("safe", keep=2) == [planned]
        service.add(store, 6)
    service.write(7)
    assert not service.files("wal-000000001") and not service.problems() and service.restored() == [*range(1, 8)]


@slow
@pytest.mark.parametrize("part", ["packs", "records"])
def test_a_corrupt_newest_backup_does_not_count(service, part):
    ids = service.days(1, 2, 3)
    flip(service.files(f"{part}/{ids[2]}*")[0])
    [report] = archive.expire("safe", keep=1)
    assert report.deleted == (ids[0],) and "corrupt" in report.problems[0]
    assert service.restored(allow_short_log=True) == [1, 2, 3]
    service.days(4)
    archive.expire("safe", keep=1)
    assert not service.problems()


@slow
def test_an_expiry_that_is_killed_at_any_step_loses_nothing_and_is_finished_by_the_next(service, monkeypatch):
    service.days(1, 2)
    service.lose()
    service.restored("shop")
    service.days(3, 4, 5)
    states = []
    with monkeypatch.context() as patch:
        before_each_change(patch, lambda _: states.append(shutil.copytree("safe", f"killed-{len(states)}")))
        archive.expire("safe", keep=1)
    assert len(states) > 10
    for state in states:
        killed = replace(service, location=state)
        assert [(report.count, report.problems) for report in archive.check(state)] == [(5, ())], state
        archive.expire(state, keep=1)
        assert [path.parts[1:] for path in killed.files()] == [path.parts[1:] for path in service.files()], state


@slow
def test_a_backup_survives_newer_backups_and_an_expiry_before_each_of_its_steps(service, monkeypatch):
    service.days(1)

    def overtake(path):
        if not service.files(f"records/{path.name}"):
            service.days(len(service.numbers()) + 1)
            archive.expire("safe", keep=1)

    with monkeypatch.context() as patch:
        before_each_change(patch, overtake)
        own = service.back_up().backup.id
    assert service.files(f"records/{own}") and not service.problems()


@slow
def test_a_backup_whose_claim_was_taken_for_stale_fails_and_leaves_nothing(service, monkeypatch):
    service.days(1)
    files = service.files()

    def expire_a_day_later(path):
        if path.parent.name == "records":
            for claim in service.files("claims/*"):
                os.utime(claim, (0, 0))
            archive.expire("safe", keep=5)

    before_each_change(monkeypatch, expire_a_day_later)
    with pytest.raises(WaitTimeout, match="abandoned"):
        service.back_up()
    assert service.files() == files


@slow
def test_a_restore_keeps_its_backup_and_segments_from_expiring(service):
    ids = service.days(1)

    def meanwhile(_):
        if len(ids) == 1:
            ids.extend(service.days(2, 3, 4, 5))
            assert archive.expire("safe", keep=1)[0].kept == (ids[0], ids[-1])

    assert service.restored(progress=meanwhile) == [1, 2, 3, 4, 5]
    assert archive.expire("safe", keep=1)[0].deleted == (ids[0],)


@slow
def test_a_restore_begins_again_if_its_backup_expires_before_it_is_claimed(service, monkeypatch):
    ids = service.days(1)

    def overtake(_):
        if len(ids) == 1:
            ids.extend(service.days(2, 3))
            assert archive.expire("safe", keep=1)[0].kept == (ids[-1],)

    before_each_change(monkeypatch, overtake)
    assert service.restored() == [1, 2, 3]


@slow
def test_a_backup_that_another_expiry_deletes_is_not_reported_as_corrupt(service, monkeypatch):
    service.days(1, 2, 3)
    with monkeypatch.context() as patch:
        def overtaken(*arguments):
            patch.undo()
            assert archive.expire("safe", keep=1)[0].deleted
            return PackChecks.trouble(*arguments)

        patch.setattr(PackChecks, "trouble", overtaken)
        assert not archive.expire("safe", keep=2)[0].problems
    assert not service.problems()


@slow
@pytest.mark.parametrize("succeeds", [
    lambda _: not archive.expire("safe", keep=9)[0].problems, lambda _: archive.list_backups("safe"),
    lambda service: not service.problems(), lambda service: service.restored() == [1, 4, 5, 6, 7],
], ids=["expire", "list", "check", "restore"])
def test_segments_may_expire_before_each_one_that_a_command_reads(monkeypatch, succeeds):
    def open_file(path, real=reader._open_file):
        if "safe/" in path and next(opened) == step:
            archive.expire("safe", keep=1)
        return real(path)

    service = Service("log")
    service.days(1, 2, 3)
    with service.open() as log:
        log.truncate_after(1)
    service.days(4, 5, 6, 7)
    shutil.copytree("safe", "whole")
    monkeypatch.setattr(reader, "_open_file", open_file)
    for step in itertools.count():
        opened = itertools.count()
        assert succeeds(service), step
        if next(opened) <= step:
            break
        shutil.rmtree("safe")
        shutil.copytree("whole", "safe")
    assert step


@slow
def test_a_second_name_of_the_directory_keeps_its_segments(service):
    service.write(1)
    service.back_up(name="monthly")
    service.days(2, 3, 4, 5)
    assert not archive.expire("safe", "shop", keep=1)[0].segment_count
    assert service.restored(name="monthly") == [1, 2, 3, 4, 5]


@pytest.mark.real_time
def test_what_a_killed_backup_has_left_is_removed(service, monkeypatch):
    service.days(1)
    files = service.files()
    if not (pid := os.fork()):
        try:
            before_each_change(monkeypatch, lambda path: path.parent.name == "records" and os._exit(0))
            service.back_up()
        finally:
            os._exit(1)
    assert os.waitpid(pid, 0)[1] == 0 and service.files() != files and os.listdir("tmp")
    archive.expire("safe", keep=1)
    assert service.files() == files and not list(Path("tmp").iterdir())
