"""A superblock that is older than its log: every reader gives the right rows, or says that it cannot."""
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.effort import tries
from support.models.recovery_model import Life, rows_in
from support.waiting import wait_until

from kudu_storage import Tablet, backup_directory, rebuild, schema_of
from kudu_storage._native.base import Disk
from kudu_storage.cli.replay import replay as command
from kudu_storage.cli.scrub import scrub
from kudu_storage.common.protos import pb
from kudu_storage.errors import Contradiction, CorruptionError, OutdatedSuperblock, ViewOutdated
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.files.layout import find_tablets
from kudu_storage.fs.files.pb_container import read_single, write_single
from kudu_storage.recovery.rebuilds.rebuild import digest_of, rebuild_checked
from kudu_storage.replay import replay, replay_files
from kudu_storage.tablet.bootstrap import log_replay
from kudu_storage.tablet.bootstrap.log.generation import Generation, generation_file
from kudu_storage.wal.retention import RetentionPolicy

KEEP = RetentionPolicy(segments_min=1000, segments_max=1000)


def with_later_log(life: Life, copy: Path) -> Path:
    shutil.copytree(life.live / "wals", copy / "wals", dirs_exist_ok=True)
    return copy


def write(tablet: Tablet, kind: str, *keys: int, text: str = "first") -> None:
    session = tablet.new_session()
    for key in keys:
        session.apply(getattr(tablet, f"new_{kind}")({"id": key} if kind == "delete" else {"id": key, "text": text}))
    session.flush()


def texts(path: Path, **options) -> dict[int, str]:
    return {key: row["text"] for key, row in rows_in(path, None, **options).items()}


@pytest.mark.parametrize("seed", range(tries(24)))
def test_a_copy_with_its_later_segments_has_the_later_rows(tmp_path: Path, seed: int) -> None:
    life = Life.begin(tmp_path, seed * 2)
    with life.open(archive=None) as tablet:
        life.run(tablet, life.random.randrange(40))
    copy = shutil.copytree(life.live, tmp_path / "copy")
    with life.open(archive=None, retention=KEEP) as tablet:
        life.run(tablet, 40)
    with_later_log(life, copy)
    assert rows_in(copy, None, read_only=True) == life.rows
    rebuild(copy, tmp_path / "rebuilt")
    assert rows_in(tmp_path / "rebuilt", None) == life.rows
    if replay(copy, data_dirs=[copy]).report.has_older_superblock:
        with pytest.raises(OutdatedSuperblock, match="--rebuild"):
            Tablet.open(copy)
    else:
        assert rows_in(copy, None) == life.rows


@pytest.mark.parametrize("seed", range(tries(24)))
def test_restored_data_files_beside_a_collected_log_give_the_right_rows_or_none(tmp_path: Path, seed: int) -> None:
    life = Life.begin(tmp_path, seed * 2)
    with life.open(archive=None) as tablet:
        life.run(tablet, life.random.randrange(30))
    copy = shutil.copytree(life.live, tmp_path / "copy", ignore=shutil.ignore_patterns("wals"))
    with life.open(archive=None) as tablet:
        life.run(tablet, life.random.randrange(30))
    with_later_log(life, copy)
    for read_only in (True, False):
        try:
            assert rows_in(copy, None, read_only=read_only) == life.rows
        except CorruptionError:
            assert not read_only or replay(copy, data_dirs=[copy]).report.problems


@pytest.mark.parametrize("without", ["older term", "hidden files"])
def test_inserts_that_were_flushed_and_collected_since_the_copy_are_missed(tmp_path: Path, without: str) -> None:
    """Either the term or the superblock's generation is evidence enough."""
    life = Life.begin(tmp_path, 0)
    with life.open(archive=None) as tablet:
        write(tablet, "insert", 0)
        tablet.flush()
        copy = shutil.copytree(life.live, tmp_path / "copy", ignore=shutil.ignore_patterns("wals"))
    for key in 1, 2:        # Both go into the MemRowSet that follows the copy's, so no id gives the gap away.
        with life.open(archive=None) as tablet:
            write(tablet, "insert", key)
    with life.open(archive=None) as tablet:
        tablet.flush()
        tablet.log.gc()
    with_later_log(life, copy)
    if without == "older term":
        shutil.copytree(life.live / "consensus-meta", copy / "consensus-meta", dirs_exist_ok=True)
    else:
        for path in copy.glob("wals/*/.kudu-storage.*"):
            path.unlink()
    done = CliRunner().invoke(command, [str(copy), "--rebuild", str(tmp_path / "rebuilt")])
    assert done.exit_code == 1 and "not rebuilt" in done.output and "older than the log" in done.output
    with pytest.raises(OutdatedSuperblock, match="operations between them are missing"):
        Tablet.open(copy)


def test_a_log_that_lost_only_operations_without_effect_is_no_problem(tmp_path: Path) -> None:
    life = Life.begin(tmp_path, 0)
    with life.open(archive=None) as tablet:
        write(tablet, "insert", 0)
        tablet.flush()
    for _ in range(3):
        with life.open(archive=None) as tablet:
            write(tablet, "insert_ignore", 0)
            tablet.stats()
            tablet.log.gc()
            first_index = tablet.log.first_index
    assert first_index > 5 and texts(life.live) == {0: "first"}


def test_a_rowset_that_is_later_although_its_id_is_lower_than_a_listed_one(tmp_path: Path, monkeypatch) -> None:
    life = Life.begin(tmp_path, 0)
    with life.open(archive=None, retention=KEEP) as tablet:
        for keys in (1, 3), (2, 4):
            write(tablet, "insert", *keys)
            tablet.flush()
        metadata = tablet.maintenance._metadata
        commit = metadata.commit

        def flush_first(*arguments, **options):
            monkeypatch.undo()
            write(tablet, "insert", 9)
            tablet.maintenance.flush_memory()
            shutil.copytree(life.live, tmp_path / "copy")
            return commit(*arguments, **options)

        monkeypatch.setattr(metadata, "commit", flush_first)
        tablet.maintenance.merge([0, 1])
        write(tablet, "delete", 1)
        write(tablet, "update", 2, text="second")
    assert texts(with_later_log(life, tmp_path / "copy"), read_only=True) == {2: "second", 3: "first", 4: "first",
                                                                              9: "first"}


def test_a_rebuild_keeps_what_later_alterations_have_set(tmp_path: Path) -> None:
    life = Life.begin(tmp_path, 0)
    copy = shutil.copytree(life.live, tmp_path / "copy")
    with life.open(archive=None, retention=KEEP) as tablet:
        alterer = tablet.new_table_alterer()
        alterer.add_column("version", "int64", nullable=False, default=0)
        alterer.set_version_column("version").rename("renamed").alter()
    for new_identity in False, True:
        rebuild(with_later_log(life, copy), tmp_path / str(new_identity), new_identity=new_identity)
        with Tablet.open(tmp_path / str(new_identity)) as rebuilt:
            assert (rebuilt.table_name, rebuilt.version_column) == ("renamed", "version")


def test_a_rebuild_is_checked_against_the_log_alone(tmp_path: Path) -> None:
    life = Life.begin(tmp_path, 0)
    other = shutil.copytree(life.live, tmp_path / "other")
    for path, text in (life.live, "first"), (other, "other"):
        with life.open(path, archive=None) as tablet:
            write(tablet, "insert", 1, text=text)
            tablet.flush()
    [files] = find_tablets(with_later_log(life, other))
    with open_block_manager([other], read_only=True) as blocks:
        expected = digest_of(replay_files(files, blocks=blocks))
        with pytest.raises(Contradiction, match="the log alone gives"):
            rebuild_checked(files, tmp_path / "rebuilt", expected, blocks=blocks)


def test_a_replay_beside_a_writer_reads_again_what_was_replaced(tmp_path: Path) -> None:
    life = Life.begin(tmp_path, 0)
    with life.open(archive=None) as tablet, open_block_manager([life.live], read_only=True) as blocks:
        steps = iter(range(3))

        def step(*_):
            if (key := next(steps, None)) is not None:
                write(tablet, "insert", key, 100 - key)
                write(tablet, "delete", *([key - 1] if key else []))
                tablet.flush()
                tablet.compact()
                tablet.log.gc()

        step()      # after the block manager was opened
        result = replay_files(find_tablets(life.live)[0], blocks=blocks, progress=step)
        assert result.report.problems == []
        assert [key for key, _ in result.tablet.rows()] in ([0, 100], [1, 99, 100], [2, 98, 99, 100])


def test_a_flush_after_each_opening_of_the_block_manager_is_not_called_corruption(tmp_path: Path, monkeypatch) -> None:
    life, keys = Life.begin(tmp_path, 0), []
    with life.open(archive=None) as tablet:
        def open_and_flush(*arguments, **options):
            blocks = open_block_manager(*arguments, **options)
            keys.append(len(keys))
            write(tablet, "insert", keys[-1])
            tablet.flush()
            return blocks

        monkeypatch.setattr(log_replay, "open_block_manager", open_and_flush)
        result = replay(life.live, data_dirs=[life.live])
        assert result.report.problems == [] and [key for key, _ in result.tablet.rows()] in (keys, keys[:-1])


@pytest.mark.parametrize("new_identity", [False, True])
def test_a_rebuild_begins_again_if_a_compaction_deletes_its_blocks(tmp_path: Path, new_identity: bool) -> None:
    life = Life.begin(tmp_path, 0)
    with life.open(archive=None) as tablet:
        for keys in (1, 3), (2, 4):
            write(tablet, "insert", *keys)
            tablet.flush()
        tablet.log.gc()
        steps = [tablet.compact]
        [done] = rebuild(life.live, tmp_path / "new", new_identity=new_identity,
                         progress=lambda progress: progress.step == "writing" and steps and steps.pop()())
    assert (done.count, steps, sorted(rows_in(tmp_path / "new", None))) == (4, [], [1, 2, 3, 4])


def test_rows_that_are_read_after_their_files_were_replaced_are_not_called_corrupt(tmp_path: Path) -> None:
    life = Life.begin(tmp_path, 0)
    with life.open(archive=None) as tablet:
        for keys in (1, 3), (2, 4):
            write(tablet, "insert", *keys)
            tablet.flush()
        with open_block_manager([life.live], read_only=True) as blocks:
            result = replay_files(find_tablets(life.live)[0], blocks=blocks, with_checksum=False)
            tablet.compact()
            with pytest.raises(ViewOutdated):
                list(result.tablet.rows())


def test_a_new_tablets_superblock_is_refused_beside_the_end_of_its_first_memrowset(tmp_path: Path) -> None:
    live = tmp_path / "live"
    Tablet.create(live, schema_of({"id": "int64 key", "text": "string"})).close()
    copy = shutil.copytree(live, tmp_path / "copy", ignore=shutil.ignore_patterns("wals"))
    with Tablet.open(live, segment_size="16KiB", compression="none") as tablet:
        for key in range(20):
            write(tablet, "insert", key, text="x" * 5000)
        tablet.flush()
        wait_until(lambda: tablet.log.first_index > 1, "log GC")
    shutil.copytree(live / "wals", copy / "wals")
    for read_only in True, False:
        with pytest.raises(CorruptionError, match="older than the log"):
            Tablet.open(copy, read_only=read_only)


def drop_extras(root: Path) -> None:
    """Rewrite the superblock as Kudu does."""
    [path] = root.glob("tablet-meta/*")
    superblock = read_single(path, pb.TabletSuperBlockPB)
    superblock.DiscardUnknownFields()
    write_single(path, superblock)


@pytest.mark.parametrize("has_extras", [False, True])
@pytest.mark.parametrize(("flushed_count", "step"), [(0, "flush"), (1, "flush"), (20, "flush"), (20, "compact")])
def test_only_an_older_superblock_is_refused_after_kudu_has_dropped_the_extras(
        tmp_path: Path, flushed_count: int, step: str, has_extras: bool) -> None:
    live = tmp_path / "live"
    with Tablet.create(live, schema_of({"id": "int64 key", "text": "string"})) as tablet:
        for first in range(4):
            write(tablet, "insert", *range(first, flushed_count, 4))
            tablet.flush()
    copy = shutil.copytree(live, tmp_path / "copy", ignore=shutil.ignore_patterns("wals", "consensus-meta"))
    if not has_extras:
        drop_extras(copy)
    for text in "second", "x" * 5000:
        drop_extras(live)
        with Tablet.open(live, segment_size="16KiB", compression="none") as tablet:
            for key in range(20):
                write(tablet, "upsert", key, text=text)
            tablet.flush()
            getattr(tablet, step)()
            tablet.log.gc()
    for name in "wals", "consensus-meta":
        shutil.copytree(live / name, copy / name)
    drop_extras(live)
    for read_only in True, False:
        with pytest.raises(CorruptionError, match="older than the log"):
            Tablet.open(copy, read_only=read_only)
        assert texts(live, read_only=read_only) == dict.fromkeys(range(20), "x" * 5000)


@pytest.mark.parametrize(("earlier", "later"), [
    ((0, {0: 5}), (1, {1: -1})), ((0, {0: -1, 1: 3}), (0, {0: 0, 1: 3})),
    ((2, {0: 1, 1: 1, 4: 0}), (2, {3: -1, 4: 0})), ((1, {0: 0, 1: 0}), (1, {0: 0})),
], ids=["flush", "delta flush", "compaction beside a flush", "deleted rowset"])
def test_the_flushed_stores_order_superblocks(earlier, later) -> None:
    earlier, later = (pb.TabletSuperBlockPB(last_durable_mrs_id=mrs_id, rowsets=[
        pb.RowSetDataPB(id=rowset_id, last_durable_dms_id=dms_id) for rowset_id, dms_id in dms_ids.items()])
        for mrs_id, dms_ids in (earlier, later))
    assert Generation.of_superblock(later).is_after(earlier)
    assert not Generation.of_superblock(earlier).is_after(later) and not Generation.of_superblock(later).is_after(later)


def test_stores_are_recorded_again_after_a_release_that_wrote_only_the_generation(tmp_path: Path) -> None:
    with Tablet.create(tmp_path, schema_of({"id": "int64 key", "text": "string"})) as tablet:
        write(tablet, "insert", 1)
        tablet.flush()
    [log] = tmp_path.glob("wals/*/")
    recorded = Generation.of_file(generation_file(log))
    generation_file(log).write(recorded.number, Disk())
    assert recorded.stores and not generation_file(log).details
    Tablet.open(tmp_path).close()
    assert generation_file(log).details == recorded.stores


def test_a_lost_write_of_the_superblock_is_found_by_a_scrub_and_replaces_no_backup(tmp_path: Path) -> None:
    with Tablet.create(live := tmp_path / "live", schema_of({"id": "int64 key", "text": "string"}),
                       retention=KEEP) as tablet:
        [path] = live.glob("tablet-meta/*")
        older = path.read_bytes()
        write(tablet, "insert", 1)
        tablet.flush()
        tablet.backup(tmp_path / "backup")
    path.write_bytes(older)
    result = CliRunner().invoke(scrub, [str(live)])
    assert result.exit_code == 1 and "older than" in result.output
    with pytest.raises(OutdatedSuperblock, match="previous backup is kept"):
        backup_directory(live, tmp_path / "backup")
