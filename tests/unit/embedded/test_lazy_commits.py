"""A COMMIT waits for the next operation, and no reader of the tablet's files can tell by the rows."""
import contextlib
import errno
import functools
import shutil

import pytest
from click.testing import CliRunner
from support.files.crash_disk import CrashedDirectory, each_state, fates
from support.waiting import wait_until

import kudu_storage
from kudu_storage import Tablet, archive, schema_of
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.changes import Upserted
from kudu_storage.cli.main import root
from kudu_storage.common.background import threads
from kudu_storage.errors import NoSpace, RowErrors
from kudu_storage.replay import replay
from kudu_storage.tablet.backends import log_sink

SCHEMA = schema_of({"id": "int64 key", "n": "int64"})
BEFORE = [(1, 1), (2, 2)]
AFTER = [*BEFORE, (3, 3)]


@pytest.fixture
def disk():
    return RecordingDisk()


@pytest.fixture
def create(tmp_path, disk, monkeypatch):
    """Returns a function that creates a tablet whose timer never ends, unless it is given a delay."""
    def create(delay_s=3600, **options):
        monkeypatch.setattr(log_sink, "COMMIT_DELAY_S", delay_s)
        (tmp_path / "t").mkdir()
        return Tablet.create(tmp_path / "t", SCHEMA, disk=disk, maintenance="manual", **options)

    return create


@pytest.fixture(params=["waits", "is written"])
def write(request):
    """Returns a function that writes AFTER, and returns a time at which the rows were BEFORE.

    The last operation has a row that is rejected, which only a COMMIT records.
    """
    def write(tablet):
        tablet.insert((1, 1))
        tablet.flush()
        tablet.insert((2, 2))
        before = tablet.now()
        with pytest.raises(RowErrors):
            tablet.insert_many([(1, -1), (3, 3)])
        if request.param == "is written":
            tablet.log.flush()
        assert is_waiting(tablet) == (request.param == "waits")
        return before

    return write


def is_waiting(tablet):
    return tablet.log.writer.state["queued_bytes"] > 0


def rows_in(path, at=None, **options):
    with Tablet.open(path, **options) as tablet:
        scanner = tablet.scanner() if at is None else tablet.scanner().set_snapshot(at)
        return sorted(scanner.read_all_tuples())


def has_all_commits(path):
    return not replay(path).report.pending


# -- when it is written ------------------------------------------------------------------------------------------------
@pytest.mark.simulated
def test_a_writer_that_pauses_syncs_once_for_each_write(create):
    with create(log_sink.COMMIT_DELAY_S) as tablet:
        tablet.insert((-1, 0))
        before = tablet.log.stats()["syncs"]
        for key in range(50):
            threads.sleep(0.9 * log_sink.COMMIT_DELAY_S)
            tablet.insert((key, 0))
        assert tablet.log.stats()["syncs"] - before == 50


@pytest.mark.parametrize("durability", ["fsync", "os", "interval:10ms"])
def test_an_idle_writers_commit_is_written_each_time(create, durability):
    with create(0.01, durability=durability) as tablet:
        for key in range(3):
            tablet.insert((key, 0))
            wait_until(lambda: not is_waiting(tablet))
            assert has_all_commits(tablet.path)


def test_without_a_thread_for_the_timer_a_commit_does_not_wait(create, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threads, "start_thread", refuse)
    with create() as tablet:
        tablet.insert((1, 1))
        wait_until(lambda: not is_waiting(tablet))
        assert has_all_commits(tablet.path)


def test_many_tablets_take_few_threads(tmp_path, monkeypatch):
    monkeypatch.setattr(log_sink, "COMMIT_DELAY_S", 3600)
    with contextlib.ExitStack() as stack:
        tablets = [stack.enter_context(Tablet.create(tmp_path / str(number), SCHEMA, maintenance="manual"))
                   for number in range(10)]
        for tablet in tablets:
            tablet.insert((1, 1))
        wait_until(lambda: sum(map(is_waiting, tablets)) <= 8)
    wait_until(lambda: not threads._timing)


@pytest.mark.parametrize("call", [Tablet.flush, Tablet.close, lambda tablet: tablet.log.flush()])
def test_flushing_and_closing_write_it(create, write, call):
    with create() as tablet:
        write(tablet)
        call(tablet)
        assert has_all_commits(tablet.path)
    assert rows_in(tablet.path) == AFTER


def test_a_dropped_tablet_writes_it_and_ends_its_timer(create, write, tmp_path):
    running = set(threads._running)
    write(create())
    wait_until(lambda: threads._running.keys() <= running)
    assert has_all_commits(tmp_path / "t") and rows_in(tmp_path / "t") == AFTER


def test_a_write_above_the_queues_limit_does_not_wait_for_the_timer(create):
    with create(queue_size="64KiB") as tablet:
        tablet.insert((-1, 0))
        assert tablet.insert_many((key, 0) for key in range(9000)) == 9000


# -- a full disk -------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("call", [Tablet.flush, Tablet.close, lambda tablet: tablet.upsert((3, 3)),
                                  lambda tablet: tablet._backend.sink._hurry_commits()])
def test_a_commit_that_is_lost_with_the_next_operation_is_written_again(create, write, disk, call):
    with create() as tablet:
        write(tablet)
        disk.fail("write", 1, errno.ENOSPC, partial=9)
        with pytest.raises(NoSpace):
            tablet.insert((4, 4))
        call(tablet)
        if not tablet.closed:
            tablet.log.flush()
        assert has_all_commits(tablet.path)
    assert rows_in(tablet.path) == AFTER


def test_no_superblock_relies_on_a_commit_that_has_no_space(create, disk):
    with create() as tablet:
        tablet.insert_many(AFTER)
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        with pytest.raises(NoSpace):
            tablet._backend.leader.sync_log()
        disk.fail("write", 0, 0)
        tablet.flush()
        assert has_all_commits(tablet.path)
    assert rows_in(tablet.path) == AFTER


def test_a_disk_that_stays_full_fails_neither_a_backup_nor_closing(create, write, disk, tmp_path):
    with create() as tablet:
        write(tablet)
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        tablet.backup(tmp_path / "backup")
    assert rows_in(tablet.path) == rows_in(tmp_path / "backup") == AFTER


# -- crashes -----------------------------------------------------------------------------------------------------------
def test_a_power_loss_or_a_kill_keeps_the_rows_and_their_history(create, write, disk):
    def check(before, path, *_):
        for options in ({"read_only": True}, {}, {}):       # The second opening for writing finds the new COMMIT.
            assert (rows_in(path, **options), rows_in(path, before, **options)) == (AFTER, BEFORE)
        assert has_all_commits(path)

    with create() as tablet:
        before = write(tablet)
        each_state(CrashedDirectory(tablet.path, disk.calls()), fates(1, 2), functools.partial(check, before))


@pytest.mark.parametrize("new_identity", [False, True])
def test_a_rebuild_after_a_kill_has_the_rows_of_each_time(create, write, tmp_path, new_identity):
    with create() as tablet:
        before = write(tablet)
        after = tablet.now()
        shutil.copytree(tablet.path, tmp_path / "killed")
    for at, rows in ((None, AFTER), (before, BEFORE), (after, AFTER)):
        [result] = kudu_storage.rebuild(tmp_path / "killed", tmp_path / f"at-{at}", at=at, new_identity=new_identity,
                                        allow_short_log=at == after)
        assert (result.count, rows_in(result.path)) == (len(rows), rows)


def test_a_rebuild_after_a_kill_has_the_last_alteration(create, write, tmp_path):
    with create() as tablet:
        write(tablet)
        alterer = tablet.new_table_alterer()
        alterer.add_column("added", "int8", default=7)
        alterer.alter()
        shutil.copytree(tablet.path, tmp_path / "killed")
    [result] = kudu_storage.rebuild(tmp_path / "killed", tmp_path / "rebuilt")
    assert rows_in(result.path) == [(*row, 7) for row in AFTER]


def test_a_comparison_after_a_kill_has_the_last_write(create, write, tmp_path):
    with create() as tablet:
        write(tablet)
        killed = shutil.copytree(tablet.path, tmp_path / "killed")
    done = CliRunner().invoke(root, ["local_replica", "compare", str(killed), str(tmp_path / "t")])
    assert done.exit_code == 0 and f"the same {len(AFTER)} rows" in done.output


@pytest.mark.parametrize("options", [[], ["--include-pending"]])
def test_a_replay_says_that_it_omits_a_write_whose_commit_is_in_a_lost_segment(create, tmp_path, options):
    with create() as tablet:
        tablet.insert((1, 1))
        tablet.flush()
        tablet.insert((2, 2))
        tablet.log.writer.roll(tablet.log.writer.segment_progress[0] + 1)       # as archive_timeout does
        assert is_waiting(tablet)
        tablet.insert((3, 3))
    max(tmp_path.glob("t/wals/*/wal-*")).unlink()
    done = CliRunner().invoke(root, ["replay", str(tmp_path / "t"), *options])
    assert done.exit_code == 1 and "  1 rows" in done.output
    assert "the rows omit 1 pending operation, which may have been acknowledged\n" in done.output


@pytest.mark.parametrize("kills", [1, 2])
def test_a_rebuild_from_the_segments_alone_has_the_last_write(create, write, tmp_path, kills):
    with create() as tablet:
        write(tablet)
        killed = shutil.copytree(tablet.path, tmp_path / "killed")
    if kills == 2:      # That opening first commits what it finds.
        with Tablet.open(killed, maintenance="manual") as tablet:        # Log GC would remove the first segment.
            tablet.delete(3)
            killed = shutil.copytree(killed, tmp_path / "killed again")
    segments = shutil.copytree(next((killed / "wals").iterdir()), tmp_path / "segments")
    [result] = kudu_storage.rebuild(segments, tmp_path / "rebuilt")
    assert rows_in(result.path) == (AFTER if kills == 1 else BEFORE)


# -- readers of a tablet that is open ----------------------------------------------------------------------------------
def test_a_view_and_change_streams_have_the_last_write(create, write):
    with create() as tablet, Tablet.open(tablet.path, read_only=True) as view:
        write(tablet)
        view.refresh()
        assert sorted(view.scanner().read_all_tuples()) == AFTER
        for source in (tablet, view):
            with source.changes(follow=False) as stream:
                assert sorted(row for event in stream if isinstance(event, Upserted)
                              for row in event.rows.to_rows()) == AFTER


def test_a_backup_has_the_last_write(create, write, tmp_path):
    with create() as tablet:
        write(tablet)
        kudu_storage.backup_directory(tablet.path, tmp_path / "of the files")
        tablet.backup(tmp_path / "of the tablet")
    assert has_all_commits(tmp_path / "of the tablet")
    assert rows_in(tmp_path / "of the files") == rows_in(tmp_path / "of the tablet") == AFTER


@pytest.mark.parametrize("has_backup", [True, False])
@pytest.mark.parametrize("source", ["flush_archive()", "a segment that was closed first", "the surviving directory"])
def test_a_restore_from_the_archive_has_the_rows_of_each_time(create, write, tmp_path, source, has_backup):
    with create(archive=tmp_path / "archive") as tablet:
        archive.backup(tablet.path, tmp_path / "archive") if has_backup else tablet.log.flush_archive()
        before = write(tablet)
        if source == "flush_archive()":
            tablet.log.flush_archive()
            assert not is_waiting(tablet)
        elif source == "a segment that was closed first":       # as by `archive_timeout`
            assert tablet.log._backend.archive.catch_up(60, rolls=True) is None
        for at, rows in ((None, AFTER), (before, BEFORE)):
            report = archive.restore(tmp_path / "archive", "t", tmp_path / f"at-{at}", at=at, accept_loss=False,
                                     surviving=source == "the surviving directory")
            assert not report.losses and rows_in(tmp_path / f"at-{at}") == rows
