"""`repair` in place: what it keeps, what it refuses, and that it can be repeated after a kill at any point."""
import itertools
import os
import shutil

import pytest
from support.commands import run_ours
from support.effort import some
from support.files.way_out import SCHEMA, Store, command_in, value_of
from support.wal.stored_faults import batches_of, overwrite

from kudu_storage import Log, Tablet, archive, repair
from kudu_storage.errors import (
    CheckpointExpired,
    CorruptionError,
    InvalidArgument,
    KuduStorageError,
    LogLocked,
    LossNotAccepted,
    NotFound,
    Unsupported,
)
from kudu_storage.fs import Disk
from kudu_storage.fs.consensus_metadata import Peer, rewrite_config
from kudu_storage.fs.files import kinds
from kudu_storage.fs.roots import server_roots
from kudu_storage.recovery.repair.api import run_repair
from kudu_storage.recovery.repair.request import Request
from kudu_storage.wal.number_file import NumberFile


def files_of(directory):
    return {path: path.read_bytes() for path in directory.rglob("wal-*")}


def log_with_gap(path, sequence, **options):
    """Ten segments of ten entries each, without one of them."""
    for _ in range(10):
        with Log.open(path, create=True, **options) as log:
            log.append_many([b"entry"] * 10).wait()
    (path / f"wal-{sequence:09d}").unlink()
    return path


def indexes_of(path):
    with Log.open(path) as log:
        return [entry.index for entry in log.read()]


def test_a_loss_is_stated_and_changes_nothing_until_it_is_accepted(tmp_path):
    before = files_of(path := log_with_gap(tmp_path / "log", 8))
    with pytest.raises(LossNotAccepted) as refused:
        repair(path)
    assert refused.value.losses == repair(path, dry_run=True).losses == ("operations 71 to 100 of the log",)
    assert run_ours("repair", str(path), "--dry-run", "--accept-loss").returncode == 1
    assert files_of(path) == before

    done = run_ours(*command_in(str(refused.value)))
    assert done.returncode == 0 and "This gives up operations 71 to 100" in done.stdout
    assert indexes_of(path) == list(range(1, 71))
    assert sorted(files_of(path).values()) == sorted(before.values())       # The others are set aside.
    assert repair(path).steps == ()


@pytest.mark.parametrize(("sequence", "position", "keep", "kept"), [
    (3, None, None, range(31, 101)), (8, None, None, range(1, 71)), (8, 85, None, range(81, 101)),
    (8, 20, None, range(1, 71)), (3, None, "oldest", range(1, 21)), (8, None, "newest", range(81, 101))])
def test_a_log_keeps_the_side_of_its_gap_with_more_unread_entries(tmp_path, sequence, position, keep, kept):
    with Log.open(tmp_path, create=True) as log:
        if position is not None:
            log.consumer("reader").close()
    log_with_gap(tmp_path, sequence)
    if position is not None:
        NumberFile(kinds.CONSUMER.path(tmp_path, "reader")).write(position, Disk())
    repair(tmp_path, accept_loss=True, keep=keep)
    assert indexes_of(tmp_path) == list(kept)


@pytest.mark.parametrize("segment_size", ["16KiB", "1MiB"])
@pytest.mark.parametrize(("index", "keep", "kept"), [(10, None, range(11, 101)), (90, None, range(1, 90)),
                                                     (90, "newest", range(91, 101))])
def test_a_log_keeps_all_entries_on_one_side_of_a_bad_batch(tmp_path, segment_size, index, keep, kept):
    with Log.open(tmp_path, create=True, segment_size=segment_size, durability="os") as log:
        for key in range(1, 101):
            log.append(value_of(key)).wait()
        log.sync()
    path, batch = [(path, batch) for path in sorted(tmp_path.glob("wal-*")) for batch in batches_of(path)][index - 1]
    overwrite(path, batch.start + 100, b"corrupt")
    (loss,) = repair(tmp_path, accept_loss=True, keep=keep).losses
    assert loss == f"operations {f'1 to {index}' if index < kept.start else f'{index} to 100'} of the log"
    with Log.open(tmp_path) as log:
        assert [(entry.index, bytes(entry.payload)) for entry in log.read()] == [(key, value_of(key)) for key in kept]


def test_synced_entries_are_not_given_up_for_those_that_a_power_loss_has_kept(tmp_path):
    with Log.open(tmp_path / "log", create=True, durability="os", segment_size="16KiB") as log:
        log.append(b"synced").wait()
        log.sync()
        for key in range(200):
            log.append(value_of(key)).wait()
        shutil.copytree(log.path, tmp_path / "cut")
    (tmp_path / "cut" / "wal-000000002").unlink()
    repair(tmp_path / "cut", accept_loss=True)
    assert indexes_of(tmp_path / "cut")[0] == 1


def test_a_backup_fills_a_gap_without_a_second_copy_of_the_log(tmp_path):
    store = Store(tmp_path)
    first, *others = store.files(kinds.SEGMENT)
    inodes = [path.stat().st_ino for path in others]
    overwrite(first, 4096)
    result = repair(store.path, sources=[store.backup])
    assert result.losses == () and store.content() == store.acknowledged
    assert [path.stat().st_ino for path in others] == inodes
    assert os.listdir(result.set_aside[0]) == [first.name]


@pytest.mark.parametrize("shape", ["log", "tablet"])
def test_a_lost_key_comes_from_a_backup(tmp_path, shape):
    store = Store(tmp_path, shape, "encrypted")
    store.files(kinds.LOG_KEY if store.is_log else kinds.INSTANCE)[0].unlink()
    assert store.run("repair", store.path, "--accept-loss").returncode == 1
    assert store.run("repair", store.path, "--from", store.backup).returncode == 0
    assert store.content() == store.acknowledged


@pytest.mark.parametrize("shape", ["log", "tablet"])
def test_a_repository_follows_a_store_that_has_given_up_its_newest_entries(tmp_path, shape):
    store = Store(tmp_path, shape, "archived")
    archive.backup(store.path, store.archive, name="service")
    for directory in store.log_directory, next(store.archive.glob("*/wal-*")).parent:
        max(directory.glob("wal-*")).unlink()
    assert run_repair(Request(server_roots(store.path)), accept_loss=True).losses       # It reads no backups.
    store.acknowledged = store.content()
    assert store.go_on() == "works"
    archive.restore(store.archive, "service", tmp_path / "restored", surviving=False)
    assert store.content(tmp_path / "restored", archive=None) == store.content()


def test_rows_that_the_stores_repository_has_are_not_given_up(tmp_path):
    store = Store(tmp_path, "tablet", "archived")
    archive.backup(store.path, store.archive, name="service")
    min(store.archive.glob("*/wal-*")).unlink()
    overwrite(store.files(kinds.BLOCKS)[0], 0, b"\xff" * 8192)
    with pytest.raises(CorruptionError) as stopped:
        store.content()
    assert store.run(*command_in(str(stopped.value))[:-1]).returncode == 0
    assert store.content() == store.acknowledged


@pytest.mark.parametrize("has_backup", [False, True])
def test_a_tablet_with_an_empty_superblock_opens_with_what_its_log_and_a_backup_have(tmp_path, has_backup):
    store = Store(tmp_path, "tablet", "archived" if has_backup else "plain")
    if has_backup:
        archive.backup(store.path, store.archive, name="service")
        min(store.archive.glob("*/wal-*")).unlink()
    store.files(kinds.SUPERBLOCK)[0].write_bytes(b"")
    assert bool(repair(store.path, accept_loss=True, table_name="people").losses) != has_backup
    found = store.content(create=None)
    assert found.items() <= store.acknowledged.items() and 159 in found and (found == store.acknowledged) == has_backup


def test_a_readable_row_keeps_a_flushed_write_that_the_log_has_lost(tmp_path):
    with Tablet.open(tmp_path, create=SCHEMA, maintenance="manual", segment_size="16KiB") as table:
        for key in range(1000):
            table.insert((key, value_of(key)))
        table.flush()
        table.log.gc()
    with Tablet.open(tmp_path, maintenance="manual") as table:
        table.update((999, b"later"))
        table.flush()
    max(tmp_path.glob("wals/*/wal-*")).unlink()
    repair(tmp_path, accept_loss=True)
    overwrite(max(tmp_path.glob("data/*.data"), key=lambda path: path.stat().st_blocks), 20_000, b"corrupt")
    assert "with keys from" in repair(tmp_path, accept_loss=True).losses[0]
    with Tablet.open(tmp_path) as table:
        assert table.get(999) == (999, b"later")


def test_a_repair_fails_if_no_tablet_is_left(tmp_path):
    store = Store(tmp_path, "tablet")
    store.files(kinds.SUPERBLOCK)[0].write_bytes(b"")
    shutil.rmtree(store.log_directory)
    done = store.run("repair", store.path, "--accept-loss")
    assert done.returncode == 1 and "no tablet left" in done.stderr


def test_the_blocks_of_another_history_are_not_taken(tmp_path):
    with Tablet.open(tmp_path / "one", create=SCHEMA, maintenance="manual", segment_size="16KiB") as table:
        table.upsert_many([(key, value_of(key)) for key in range(100)])
    shutil.copytree(tmp_path / "one", tmp_path / "other")
    for name in "one", "other":
        with Tablet.open(tmp_path / name, maintenance="manual", segment_size="16KiB") as table:
            table.upsert((0, name.encode()))
            table.flush()
            for key in range(100, 200):
                table.upsert((key, value_of(key)))
            table.flush()
            table.log.gc()
    for path in tmp_path.glob("one/data/*.*data"):
        path.unlink()
    assert repair(tmp_path / "one", sources=[tmp_path / "other"], accept_loss=True).losses
    with Tablet.open(tmp_path / "one") as table:
        assert table.get(0) is None


def test_an_outdated_superblock_costs_no_row_if_the_archive_has_all_operations(tmp_path):
    store = Store(tmp_path, "tablet", "archived")
    (superblock,) = store.files(kinds.SUPERBLOCK)
    shutil.copy(store.earlier / superblock.relative_to(store.path), superblock)
    repair(store.path, accept_loss=True)
    assert store.content(archive=None) == store.acknowledged


def test_a_source_need_not_have_each_tablet_of_a_store(tmp_path):
    store = Store(tmp_path, "tablet", "archived")
    with store.open(table_name="other", archive=None) as other:
        for key in range(100):
            other.insert((key, value_of(key)))
    sorted(store.path.glob(f"wals/{other.tablet_id}/wal-*"))[-2].unlink()
    assert repair(store.path, sources=[store.archive], accept_loss=True).losses
    assert store.content() == store.acknowledged and store.content(table_name="other", archive=None)


@pytest.mark.parametrize("shared", [False, True])
def test_a_consumer_goes_on_after_its_next_entries_were_given_up(tmp_path, shared):
    with Log.open(tmp_path, create=True) as log:
        log.consumer("reader").close()
    repair(log_with_gap(tmp_path, 3), accept_loss=True)
    with Log.open(tmp_path, shared=shared) as log, log.consumer("reader", timeout=0) as reader:
        assert [entry.index for entry in reader] == list(range(log.first_index, 101))


@pytest.mark.parametrize("is_opened_first", [False, True])
def test_a_key_has_one_row_although_its_deletion_is_lost_with_the_log(tmp_path, is_opened_first):
    with Tablet.open(tmp_path / "table", create=SCHEMA, maintenance="manual") as table:
        table.insert_many([(1, b"first"), (2, b"other")])
        table.flush()
    shutil.copytree(tmp_path / "table" / "wals", tmp_path / "earlier")
    with Tablet.open(tmp_path / "table", maintenance="manual") as table:
        table.delete(1)
        table.insert((1, b"second"))
        alterer = table.new_table_alterer()
        alterer.add_column("added", "int32")
        alterer.alter()     # It flushes the new row, but not the deletion.
    shutil.rmtree(tmp_path / "table" / "wals")
    (tmp_path / "earlier").rename(tmp_path / "table" / "wals")
    if is_opened_first:
        with Tablet.open(tmp_path / "table", maintenance="manual") as table:
            assert table.get(1) == (1, b"second", None) and table.count() == 2
            table.delete(1)
            table.insert((1, b"second", None))
    assert bool(repair(tmp_path / "table", accept_loss=True).steps) != is_opened_first
    assert not repair(tmp_path / "table").steps
    with Tablet.open(tmp_path / "table") as table:
        assert table.scan().ordered().read_all_tuples() == [(1, b"second", None), (2, b"other", None)]


@pytest.mark.parametrize("kind", [kinds.SEGMENT, kinds.BLOCKS], ids=lambda kind: kind.name)
def test_a_change_stream_does_not_go_on_over_rows_that_were_given_up(tmp_path, kind):
    store = Store(tmp_path, "tablet")
    with store.open() as table, table.changes(follow=False) as stream:
        *_, checkpoint = stream
    for path in store.files(kind):
        overwrite(path, 0, b"\xff" * 8192)
    repair(store.path, accept_loss=True)
    with store.open() as table, pytest.raises(CheckpointExpired):
        list(table.changes(since=checkpoint, follow=False))


class Killed(BaseException):
    pass


class DyingDisk(Disk):
    """Its process is killed before a chosen change of a name, so that no later change happens either."""

    left = 0

    def _count(self):
        self.left -= 1
        if self.left < 0:
            raise Killed


def _counted(name):
    def call(self, *arguments):
        self._count()
        return getattr(Disk, name)(self, *arguments)
    return call


for _name in "rename", "unlink", "link", "make_dir", "remove_dir":
    setattr(DyingDisk, _name, _counted(_name))


@pytest.mark.parametrize(("shape", "kind", "place", "has_source"), [
    ("log", kinds.SEGMENT, 0, True), ("log", kinds.SEGMENT, 1, False), ("log", kinds.SEGMENT, -2, False),
    ("tablet", kinds.SEGMENT, 0, False), ("tablet", kinds.SEGMENT, -2, False), ("tablet", kinds.BLOCKS, 0, False),
    ("young tablet", kinds.BLOCKS, 0, False), ("young tablet", kinds.SUPERBLOCK, 0, False)],
    ids=lambda value: getattr(value, "name", str(value)))
def test_a_repair_that_is_killed_ends_with_the_same_data_when_it_is_repeated(tmp_path, shape, kind, place, has_source):
    store = Store(tmp_path, shape)
    request = Request(server_roots(store.path), (str(store.backup),) * has_source,
                      table_name=None if store.is_log else "people")

    def struck(changes):
        store.reset()
        path = store.files(kind)[place]
        overwrite(path, min(path.stat().st_size // 2, 4096), b"\xff" * 8192)
        disk = DyingDisk()
        disk.left = changes
        run_repair(request, accept_loss=True, disk=disk)
        return changes - disk.left

    count, expected = struck(10_000), store.content()
    for changes in some(range(count), 12):
        with pytest.raises(Killed):
            struck(changes)
        run_repair(request, accept_loss=True)
        assert store.content() == expected, changes


def test_the_command_for_a_tablet_names_its_separate_directories(tmp_path):
    places = {"fs_data_dirs": [tmp_path / "one", tmp_path / "two"], "fs_metadata_dir": tmp_path / "meta"}
    with Tablet.open(tmp_path / "wal", create=SCHEMA, **places) as table:
        table.insert((1, b"flushed"))
        table.flush()
    for lost in "two/data/block_manager_instance", "meta/consensus-meta/*", "wal/instance":
        next(tmp_path.glob(lost)).write_bytes(b"garbage" * 100)
        with pytest.raises(KuduStorageError) as stopped:
            Tablet.open(tmp_path / "wal", **places)
        assert run_ours(*command_in(str(stopped.value))).returncode == 0
        with Tablet.open(tmp_path / "wal", **places) as table:
            assert table.count() == 1
    for forgotten in places:        # That is no reason to give up rows.
        with pytest.raises((NotFound, InvalidArgument)):
            repair(tmp_path / "wal", accept_loss=True, **{**places, forgotten: ""})


@pytest.mark.parametrize("lost", ["data", "tablet-meta"])
def test_a_lost_directory_is_made_again_only_on_request(tmp_path, lost):
    store = Store(tmp_path, "young tablet")
    shutil.rmtree(store.path / lost)
    with pytest.raises(NotFound, match="--recreate-missing"):
        repair(store.path, accept_loss=True)
    with pytest.raises(KuduStorageError) as stopped:
        store.open()
    assert store.run(*command_in(str(stopped.value))).returncode == 0
    assert store.content(table_name=None, create=None) == store.acknowledged


def test_a_tablet_whose_log_directory_is_lost_goes_on_with_its_flushed_rows(tmp_path):
    store = Store(tmp_path, "tablet")
    shutil.rmtree(store.log_directory)
    assert store.go_on() == "lost" and len(store.content()) > 60


def test_a_tablet_without_metadata_goes_on_under_another_name_beside_the_others(tmp_path):
    store = Store(tmp_path, "tablet")
    (superblock,) = store.files(kinds.SUPERBLOCK)
    with store.open(table_name="other") as other:
        other.insert((1, b"kept"))
    superblock.write_bytes(b"garbage")
    with pytest.raises(CorruptionError, match="restore"):
        store.open(table_name="other")
    assert "that the log does not determine" in repair(store.path, accept_loss=True).losses[0]
    assert store.content(table_name="table").items() < store.acknowledged.items()
    assert store.content(table_name="other") == {1: b"kept"}


def test_a_replica_that_may_have_peers_is_not_changed(tmp_path):
    store = Store(tmp_path, "tablet")
    (path,) = store.files(kinds.CONSENSUS_METADATA)
    rewrite_config(path, [Peer(name * 32, "VOTER") for name in "abc"])
    store.files(kinds.SEGMENT)[-1].unlink()
    with pytest.raises(Unsupported, match="peers"):
        repair(store.path, accept_loss=True)
    store.reset()
    path.unlink()
    (store.path / kinds.CLOCK_BOUND.name).touch()       # A server has run here.
    with pytest.raises(Unsupported, match="peers"):
        repair(store.path, accept_loss=True)
    assert not path.exists()


@pytest.mark.parametrize(("shape", "configuration"), [*itertools.product(["log", "tablet"], ["plain", "shared"])])
def test_an_open_store_is_refused(tmp_path, shape, configuration):
    store = Store(tmp_path, shape, configuration)
    with store.open(), pytest.raises((LogLocked, OSError), match="open for writing"):
        repair(store.path)


def test_arguments_that_cannot_take_effect_are_refused(tmp_path):
    log, table = Store(tmp_path / "log"), Store(tmp_path / "table", "tablet")
    for path, options in [(log.path, {"table_name": "t"}), (log.path, {"keep": "all"}), (log.path, {"sources": [""]}),
                          (table.path, {"keep": "oldest"}), (table.log_directory, {}), (log.path, {"key": bytes(32)})]:
        with pytest.raises(InvalidArgument):
            repair(path, **options)
    with pytest.raises(NotFound):
        repair(tmp_path)


def test_replay_does_not_succeed_on_a_tablet_whose_only_segment_has_zeros(tmp_path):
    store = Store(tmp_path, "tablet")
    for path in *store.files(kinds.SEGMENT), *store.files(kinds.MANIFEST):
        path.unlink()
    (store.log_directory / "wal-000000009").write_bytes(bytes(1 << 16))
    done = store.run("replay", store.path, "--out", tmp_path / "rows.csv")
    assert done.returncode == 1 and "no_log" in done.stdout


def test_a_sync_after_a_segment_was_closed_covers_its_entries(tmp_path):
    with Log.open(tmp_path / "log", create=True, durability="os", archive=tmp_path / "archive") as log:
        log.append(value_of(1)).wait()
        log.flush_archive()
        log.sync()
    os.truncate(tmp_path / "log" / "wal-000000001", 300)
    with pytest.raises(CorruptionError, match="which loses no data"):      # The archive has the entry.
        Log.open(tmp_path / "log")
