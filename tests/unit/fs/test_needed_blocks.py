"""Beside corrupt or unreadable files, neither opening nor a repair frees a block that a tablet may need."""
import errno
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.commands import run_ours
from support.files.block_store import BlockScript, content, data_roots

from kudu_storage import Tablet, schema_of
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import DirectoryFailed, KuduStorageError
from kudu_storage.fs.blocks import BlockOptions, open_block_manager
from kudu_storage.fs.file_system import check_file_system, format_file_system
from kudu_storage.fs.roots import server_roots

OPTIONS = {"maintenance": "manual", "durability": "os"}


def flush_row(root, key, **options):
    with Tablet.open(root, create=schema_of({"id": "int64 key", "item": "string"}), **OPTIONS, **options) as tablet:
        tablet.insert({"id": key, "item": "bolt"})
        tablet.flush()


def files_of(root):
    return {path: path.read_bytes() for path in root.glob("data/*data")}


def add_orphan(*roots):
    with open_block_manager(roots) as manager, manager.transaction() as transaction:
        transaction.create_block().append(b"orphan")
        transaction.commit()


@pytest.fixture
def root(tmp_path):
    flush_row(tmp_path / "t", 1)
    return tmp_path / "t"


@pytest.mark.parametrize("beside", ["nothing", "a corrupt container", "a corrupt superblock", "no superblock"])
def test_no_container_changes_while_records_may_be_lost(root, beside):
    [metadata], [superblock] = root.glob("data/*.metadata"), root.glob("tablet-meta/*")
    intact = {path: path.read_bytes() for path in (metadata, superblock)}
    os.truncate(metadata, len(intact[metadata]) - 100)
    if beside == "a corrupt container":
        (root / "data/other.data").write_bytes(b"its metadata is missing")
    elif beside == "a corrupt superblock":
        os.truncate(superblock, 100)
    elif beside == "no superblock":
        superblock.unlink()
    before = files_of(root)
    with pytest.raises(KuduStorageError):
        Tablet.open(root, **OPTIONS)
    assert run_ours("fs", "check", str(root), "--repair").returncode == 1
    assert files_of(root) == before
    for path, data in intact.items():
        path.write_bytes(data)
    with Tablet.open(root, **OPTIONS) as tablet:
        assert tablet.to_dicts() == [{"id": 1, "item": "bolt"}]


@pytest.mark.also_encrypted
def test_a_full_container_that_may_lack_records_outlasts_its_known_blocks(tmp_path):
    script = BlockScript(*data_roots(tmp_path))
    known, lost = script.create(100, 100)
    script.manager.close()
    [metadata] = script.root.glob("data/*.metadata")
    intact = metadata.read_bytes()
    os.truncate(metadata, len(intact) - 1)
    full = BlockOptions(container_records_max=1)
    with open_block_manager([script.root], options=full, needed=lambda: [lost]) as blocks:
        blocks.commit([blocks.create_block()])
        assert blocks.delete_blocks([known]) == (known,)
    with open_block_manager([script.root], read_only=True) as blocks:
        assert not blocks.report.partial and not blocks.report.has_fatal_errors
    metadata.write_bytes(intact)
    with open_block_manager([script.root], read_only=True) as blocks, blocks.open_block(lost) as block:
        assert block.read() == content(lost, 100)


def test_a_repair_keeps_the_blocks_of_a_superblock_that_an_older_one_has_replaced(root):
    [superblock] = root.glob("tablet-meta/*")
    older = superblock.read_bytes()
    flush_row(root, 2)
    superblock.write_bytes(older)
    done = run_ours("fs", "check", str(root), "--repair")
    assert done.returncode == 1 and "is older than its log" in done.stderr
    assert check_file_system(server_roots(root)).orphaned


def test_blocks_are_kept_for_an_unreadable_superblock_in_another_root(root, tmp_path):
    flush_row(root, 2)
    for name in "tablet-meta", "consensus-meta":
        shutil.copytree(root / name, tmp_path / "old" / name)
    flush_row(root, 3)
    [superblock] = root.glob("tablet-meta/*")
    intact = superblock.read_bytes()
    os.truncate(superblock, 100)
    assert check_file_system(server_roots(root, "", tmp_path / "old"), repair=True).doubts
    with Tablet.open(root, fs_metadata_dir=tmp_path / "old", **OPTIONS) as tablet:
        tablet.maintenance.merge([rowset["id"] for rowset in tablet.stats()["layout"]])
    superblock.write_bytes(intact)
    assert check_file_system(server_roots(root)).missing == []


@pytest.mark.not_as_root
def test_a_repair_keeps_blocks_beside_a_root_that_it_cannot_access(tmp_path):
    roots = server_roots(tmp_path / "a", [tmp_path / "a", tmp_path / "b"])
    format_file_system(roots)
    add_orphan(tmp_path / "a")
    (tmp_path / "b").chmod(0)
    try:
        report = check_file_system(roots, repair=True)
    finally:
        (tmp_path / "b").chmod(0o700)
    assert "Permission denied" in report.doubts[0] and not report.orphaned[0].repaired


@pytest.mark.not_as_root
@pytest.mark.parametrize(("kind", "pattern"), [("log", "data/*.data"), ("file", "data/*/*/*/*")])
def test_a_check_fails_beside_an_unreadable_data_file(tmp_path, kind, pattern):
    format_file_system(server_roots(root := tmp_path / "t"), block_manager=kind)
    flush_row(root, 1)
    (path := next(root.glob(pattern))).chmod(0)
    done = run_ours("fs", "check", str(root))
    assert done.returncode == 1 and "1 unreadable data files" in done.stderr and path.name in done.stderr


# -- failed syncs ------------------------------------------------------------------------------------------------------
def test_deletions_whose_sync_failed_are_not_left_in_the_page_cache(tmp_path):
    script = BlockScript(*data_roots(tmp_path))
    ids = script.create(100)
    before = files_of(script.root)
    script.disk.fail("sync", 1, errno.EIO)
    with script.manager, pytest.raises(DirectoryFailed):
        script.manager.delete_blocks(ids)
    assert files_of(script.root) == before


@pytest.mark.simulated
def test_a_failed_sync_fails_the_blocks_of_all_writers_in_its_container(tmp_path):
    script = BlockScript(*data_roots(tmp_path))
    with script.manager as manager:
        blocks = [manager.create_block(), manager.create_block()]
        for block in blocks:
            block.append(b"only in the page cache")
            block.finish()
        script.disk.fail("sync", 1, errno.EIO)
        script.disk.hold("sync")
        with ThreadPoolExecutor(2) as pool:
            commits = [pool.submit(manager.commit, [block]) for block in blocks]
            time.sleep(0.1)     # Simulated time passes once both threads wait.
            script.disk.release()
        assert all(isinstance(commit.exception(), DirectoryFailed) for commit in commits)


def test_opening_makes_the_name_of_the_superblock_durable(root):
    disk = RecordingDisk()
    Tablet.open(root, disk=disk, **OPTIONS).close()
    assert [call for call in disk.calls() if call[0] == "sync_dir" and b"tablet-meta" in call[-1]]
