"""Backups of tablets: their contents, their consistency beside a writer, and what a repeated one copies."""
import errno
import os
import random
import shutil
import threading

import pytest
from support.files.backups import flip_bit, once, people, rows, rows_in, upsert
from support.files.encryption import (
    KEY,
    OTHER_KEY,
    contents,
    files_with_marker,
    filled_tablet,
    forget_keys,
    reused_keystreams,
    write_rows,
)
from support.wal.stored_faults import drop_manifests

from kudu_storage import Tablet, backup_directory
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import (
    CorruptionError,
    DirectoryLocked,
    InvalidArgument,
    NotFound,
    OutdatedSuperblock,
    TabletClosed,
    Unsupported,
    WaitTimeout,
)
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.file_system import check_file_system, format_file_system
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import ClusterKey
from kudu_storage.fs.roots import server_roots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.recovery.backup import pinned_tablet, verification
from kudu_storage.recovery.backup.file_system import back_up_tablets
from kudu_storage.tablet.replica.key_rotation import rotate_key
from kudu_storage.wal.manifest import MANIFEST_NAME
from kudu_storage.wal.reader import open_segment


@pytest.fixture
def tablet(tmp_path):
    with people(tmp_path / "data") as opened:
        yield opened


@pytest.fixture
def out(tmp_path):
    return tmp_path / "out"


def require_same(out, tablet, **options):
    """The backup has the tablet's rows, also when opened for writing, and no missing or orphaned block."""
    report = check_file_system(server_roots(out))
    assert not (report.missing or report.orphaned or report.damaged)
    assert rows_in(out, **options) == rows(tablet) == rows_in(out, read_only=False, maintenance="manual", **options)


def blocks_of(root, tablet):
    """Return the kind, file, offset and length of each block."""
    superblock = read_superblock(root / "tablet-meta" / tablet.tablet_id).message
    found = []
    with open_block_manager([root], read_only=True) as blocks:
        for reference in live_references(superblock):
            with blocks.open_block(reference.block_id) as block:
                found.append((reference.kind, root / "data" / os.path.basename(block.path), block.offset, block.length))
    return found


def test_the_backup_opens_as_it_is_with_the_same_identity_and_history(tablet, out, tmp_path):
    earlier, before = tablet.now(), rows(tablet)
    upsert(tablet, range(5), "later")
    seen = []
    result = tablet.backup(out, progress=seen.append)
    assert result.tablets == {tablet.tablet_id: result.last} and result.last == tablet.log.last
    for phase in ("copying", "verifying"):
        assert [now for now in seen if now.phase == phase][-1][1:] == (result.copied_bytes,) * 2
    for name in ("instance", f"tablet-meta/{tablet.tablet_id}", f"consensus-meta/{tablet.tablet_id}"):
        assert (out / name).read_bytes() == (tmp_path / "data" / name).read_bytes()
    assert (out / "wals" / tablet.tablet_id / ".kudu-storage.read-times").exists()
    require_same(out, tablet)
    with Tablet.open(out) as restored:
        assert sorted(restored.scanner().set_snapshot(earlier).read_all_tuples()) == before


@pytest.mark.slow
def test_every_kind_of_tablet_backs_up_the_current_files_of_all_its_directories(out, tmp_path):
    places = {"fs_data_dirs": [tmp_path / "a", tmp_path / "b"], "fs_metadata_dir": tmp_path / "meta", "key": KEY}
    with people(tmp_path / "data", shared=True, **places) as owner, \
            Tablet.open(tmp_path / "data", shared=True, **places) as guest, \
            Tablet.open(tmp_path / "data", read_only=True, **places) as view:
        for number, opened in enumerate((owner, guest, view)):
            upsert(guest, [number], "new")
            opened.backup(out)
            require_same(out, owner, key=KEY)
            with pytest.raises(Unsupported, match=r"tablet\.backup\(\)"):
                opened.log.backup(tmp_path / "log")
        with pytest.raises(InvalidArgument, match="in its source"):
            guest.backup(tmp_path / "b" / "out")
    for opened in (owner, guest, view):
        with pytest.raises(TabletClosed):
            opened.backup(out)


def test_blocks_of_the_file_block_manager_go_into_containers(out, tmp_path):
    format_file_system(server_roots(tmp_path / "data"), block_manager="file")
    with people(tmp_path / "data") as tablet:
        tablet.backup(out)
        assert tablet.backup(out).copied_bytes == 0
        require_same(out, tablet)
    with Tablet.open(out) as restored:
        restored.flush()


@pytest.mark.parametrize("after_bytes", [0, 1, 1500])
def test_a_compaction_during_the_copy_leads_to_the_newer_superblock(after_bytes, tablet, out):
    def rewrite():
        upsert(tablet, range(200), "rewritten")
        tablet.flush()
        tablet.compact()
        tablet.log.gc()

    tablet.backup(out, progress=once(rewrite, after_bytes=after_bytes))
    require_same(out, tablet)


def test_a_flush_between_the_superblock_and_the_logs_end_is_noticed(tablet, out, monkeypatch):
    pin, flushes = pinned_tablet.pinned_log, [tablet.flush]

    def flush_and_pin(directory):
        if flushes:
            flushes.pop()()
            upsert(tablet, range(150, 160), "into a rowset that the first superblock lacks")
        return pin(directory)

    monkeypatch.setattr(pinned_tablet, "pinned_log", flush_and_pin)
    tablet.backup(out)
    require_same(out, tablet)


@pytest.mark.slow
def test_a_writer_that_always_wins_leads_to_an_error_and_no_backup(tablet, out, tmp_path):
    def rewrite(_):
        upsert(tablet, [1], "again")
        tablet.flush()
        tablet.compact()

    with pytest.raises(WaitTimeout, match="20 times"):
        tablet.backup(out, progress=rewrite)
    assert os.listdir(tmp_path) == ["data"]


@pytest.mark.slow
def test_a_backup_beside_flushes_and_compactions_is_one_state_with_all_acknowledged_writes(tablet, out):
    states = [rows(tablet)]

    def write():
        rng = random.Random(1)
        for number in range(24):
            upsert(tablet, rng.sample(range(300), 20), f"write {number}")
            states.append(rows(tablet))
            rng.choice([tablet.flush, tablet.flush, tablet.compact, tablet.log.gc])()

    writer = threading.Thread(target=write)
    writer.start()
    taken = []
    for _ in range(6):
        acknowledged = len(states) - 1
        tablet.backup(out)
        taken.append((acknowledged, rows_in(out, read_only=False, maintenance="manual")))
    writer.join()
    assert all(found in states[acknowledged:] for acknowledged, found in taken)


@pytest.mark.slow
@pytest.mark.parametrize("missing", [None, *(pytest.param(call, marks=pytest.mark.slow)
                                             for call in ("punch_hole", "link", "exchange"))])
def test_repeated_backups_copy_what_is_new_and_do_not_grow(missing, tablet, out, tmp_path):
    disk, rng = RecordingDisk(), random.Random(2)
    if missing is not None:
        disk.fail(missing, 1, errno.EOPNOTSUPP, onwards=True)

    def back_up():
        return back_up_tablets(server_roots(tablet.path), [tablet.tablet_id], out, disk=disk)

    upsert(tablet, range(1000, 1020), rng.randbytes(1000).hex())
    tablet.flush()
    for _ in range(4):
        for key in range(10):
            upsert(tablet, [key], rng.randbytes(10_000).hex())
        tablet.flush()
        tablet.set_history_seconds(0)
        tablet.compact()
        back_up()
    taken = sum(path.stat().st_blocks * 512 for path in out.glob("data/*.data"))
    assert taken < 2 * sum(length + 4096 for *_, length in blocks_of(out, tablet))
    back_up()       # Without holes, it may copy the live blocks of a file that is mostly dead.
    assert (back_up().copied_bytes == 0) == (missing != "link")
    assert sorted(os.listdir(tmp_path)) == ["data", "out"]
    require_same(out, tablet)


@pytest.mark.parametrize("is_linked", [False, True])
def test_dead_space_is_freed_unless_another_copy_shares_the_file(is_linked, tablet, out, tmp_path):
    tablet.flush()
    tablet.backup(out)
    [container], before = out.glob("data/*.data"), rows(tablet)
    taken = container.stat().st_blocks
    if is_linked:
        shutil.copytree(out, tmp_path / "kept", copy_function=os.link)
    tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]][:2])
    assert tablet.backup(out).reused_bytes
    assert (container.stat().st_blocks == taken) == is_linked
    assert not is_linked or rows_in(tmp_path / "kept") == before
    require_same(out, tablet)


@pytest.mark.slow
def test_corruption_in_any_kind_of_block_is_refused_in_the_source_and_repaired_in_the_backup(tablet, out, tmp_path):
    tablet.backup(out)
    before = contents(out)
    by_kind = {kind: place for kind, *place in blocks_of(tmp_path / "data", tablet)}
    assert by_kind.keys() == {"column", "redo", "undo", "bloom"}
    for path, offset, length in by_kind.values():
        for at in (offset + 20, offset + length // 2):
            flip_bit(path, at)
            with pytest.raises(CorruptionError, match=f"of tablet {tablet.tablet_id}"):
                tablet.backup(out)
            flip_bit(path, at)
    assert contents(out) == before
    _, path, offset, length = blocks_of(out, tablet)[0]
    flip_bit(path, offset + 20)
    assert tablet.backup(out).copied_bytes == length
    for pattern in ("data/*.metadata", "data/block_manager_instance", "instance", "tablet-meta/*"):
        flip_bit(next(out.glob(pattern)), 100)
        tablet.backup(out)
    require_same(out, tablet)


def test_a_long_log_is_verified_without_its_rows(tablet, out, monkeypatch):
    monkeypatch.setattr(verification, "OPENED_LOG_BYTES_MAX", 0)
    monkeypatch.setattr(verification, "take_rows", None)
    tablet.backup(out)
    alterer = tablet.new_table_alterer()
    alterer.alter_column("name", rename_to="label")
    alterer.alter()
    upsert(tablet, range(5), "altered")
    tablet.backup(out)
    require_same(out, tablet)


@pytest.mark.parametrize("opened_bytes_max", [0, 1 << 20])
def test_a_source_that_would_not_open_is_refused(opened_bytes_max, out, tmp_path, monkeypatch):
    monkeypatch.setattr(verification, "OPENED_LOG_BYTES_MAX", opened_bytes_max)
    with people(tmp_path / "data", compression="none") as tablet:
        superblock = tmp_path / "data" / "tablet-meta" / tablet.tablet_id
        older = superblock.read_bytes()
        for number in range(4):
            upsert(tablet, range(1000), f"{number:70}")
            tablet.flush()
        assert tablet.log.gc()
    superblock.write_bytes(older)
    with pytest.raises(OutdatedSuperblock):
        backup_directory(tmp_path / "data", out)


def test_a_backup_that_is_in_use_is_not_replaced(tablet, out):
    tablet.backup(out)
    with Tablet.open(out) as restored:
        restored.flush()
        restored.compact()
        restored.log.gc()
        with pytest.raises(DirectoryLocked, match="previous backup is open"):
            tablet.backup(out)
    tablet.backup(out)
    with Tablet.open(out) as restored:
        upsert(restored, [1], "only here")
        restored.flush()
        restored.log.gc()
    with pytest.raises(InvalidArgument, match="written to since"):
        tablet.backup(out)


def test_the_no_op_that_commits_a_pending_write_does_not_count_as_use(tmp_path, out):
    people(tmp_path / "data").close()
    with open_segment(max((tmp_path / "data").glob("wals/*/wal-*"))) as segment:
        *_, chunk = segment.scan()
        os.truncate(segment.path, chunk.refs()[-1][0])      # The last COMMIT is lost.
    drop_manifests(tmp_path / "data")
    last = backup_directory(tmp_path / "data", out).last
    with Tablet.open(out) as restored:
        assert restored.log.last.index == last.index + 1
    assert backup_directory(tmp_path / "data", out).last == last


def test_a_table_that_was_created_in_the_backup_is_not_lost(tablet, out):
    tablet.backup(out)
    people(out, table_name="new").close()
    with pytest.raises(InvalidArgument, match="was created in the previous backup"):
        backup_directory(tablet.path, out)


def test_several_tablets_are_backed_up_together_and_none_is_dropped_silently(tablet, out, tmp_path):
    source = tmp_path / "data"
    with people(source, table_name="other") as other:
        upsert(other, [7], "other")
        assert backup_directory(source, out, tables=["other"]).tablets.keys() == {other.tablet_id}
        assert len(backup_directory(source, out).tablets) == 2
        assert rows_in(out, table_name="other") == rows(other) and rows_in(out, table_name="table") == rows(tablet)
    with pytest.raises(InvalidArgument, match=f"also holds tablet {other.tablet_id}"):
        tablet.backup(out)
    with pytest.raises(NotFound, match="one of other, table"):
        backup_directory(source, out, tables=["third"])
    (source / "tablet-meta" / other.tablet_id).unlink()
    with pytest.raises(NotFound, match="tablet metadata is missing"):
        backup_directory(source, out)
    shutil.rmtree(source / "wals" / other.tablet_id)
    assert backup_directory(source, out).dropped_tablets == (other.tablet_id,)
    require_same(out, tablet)


def test_a_servers_files_beside_the_log_are_copied_and_others_are_not(tablet, out, tmp_path):
    assert set(pinned_tablet.SERVER_FILES) == {kinds.LOG_START.name, kinds.LOSSES.name, kinds.LOST_TAIL.name,
                                               kinds.WRITE_RESULTS.name}
    for name in (*pinned_tablet.SERVER_FILES, ".kudu-storage.other"):
        (tmp_path / "data" / "wals" / tablet.tablet_id / name).write_text(name)
    tablet.backup(out)
    assert {path.name for path in out.glob("wals/*/.*")} == {*pinned_tablet.SERVER_FILES, MANIFEST_NAME}


@pytest.mark.slow
def test_an_encrypted_tablet_stays_encrypted_across_a_key_rotation(out, tmp_path):
    source, disk = tmp_path / "data", RecordingDisk()
    with filled_tablet(source, key=KEY) as tablet:
        for first in (100, 200):
            write_rows(tablet, range(first, first + 50))
            tablet.flush()
            result = back_up_tablets(server_roots(source), [tablet.tablet_id], out, disk=disk,
                                     progress=lambda _: files_with_marker(tmp_path) and pytest.fail("plaintext"))
        expected = rows(tablet)
    assert result.reused_bytes and not reused_keystreams(disk)
    headers = [data[:64] for data in contents(tmp_path).values() if data.startswith(b"kuduenc")]
    assert len(set(headers)) == len(headers)
    rotate_key(server_roots(source), ClusterKey(KEY), ClusterKey(OTHER_KEY))
    forget_keys()
    assert backup_directory(source, out, key=OTHER_KEY).reused_bytes == 0
    forget_keys()
    assert rows_in(out, key=OTHER_KEY) == expected and not files_with_marker(out)
    rotate_key(server_roots(out), ClusterKey(OTHER_KEY), ClusterKey(KEY))
    assert rows_in(out, key=KEY) == expected
