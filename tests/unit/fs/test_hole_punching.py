"""The space of deleted blocks, when it cannot be freed at once."""
import errno
import os

import pytest

from kudu_storage._native.testing import RecordingDisk
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.file_system import format_file_system
from kudu_storage.fs.roots import server_roots

BLOCK_BYTES = 8192


@pytest.fixture
def disk():
    return RecordingDisk()


@pytest.fixture
def manager(tmp_path, disk):
    """It has three blocks."""
    format_file_system(server_roots(tmp_path))
    with open_block_manager([tmp_path], disk=disk) as manager:
        for _ in range(3):
            with manager.transaction() as transaction:
                transaction.create_block().append(b"x" * BLOCK_BYTES)
                transaction.commit()
        yield manager


def data_file(root):
    (data,) = root.glob("data/*.data")
    return data


def stored_count(root):
    return data_file(root).read_bytes().count(b"x") / BLOCK_BYTES


def test_a_hole_that_failed_is_punched_with_the_next_one(tmp_path, disk, manager):
    first, _, last = sorted(manager.live_blocks())
    disk.fail("punch_hole", 1, errno.ENOSPC)
    manager.delete_blocks([first])
    manager.delete_blocks([last])
    assert stored_count(tmp_path) == 1


@pytest.mark.parametrize("call", ["punch_hole", "write"])
def test_a_deletion_that_a_shortage_has_failed_is_retried_without_a_further_one(tmp_path, disk, manager, call):
    disk.fail(call, 1, errno.ENOSPC)
    manager.discard_blocks([min(manager.live_blocks())])
    assert stored_count(tmp_path) == 3
    manager.retry_deletions()
    assert stored_count(tmp_path) == 2


def test_a_sparse_tail_does_not_hide_unpunched_holes_at_startup(tmp_path, disk, manager):
    disk.fail("punch_hole", 1, errno.ENOSPC)
    manager.delete_blocks([min(manager.live_blocks())])
    manager.close()
    for size in (3 * BLOCK_BYTES, 30 * BLOCK_BYTES):        # a power loss kept the new size, but not the new bytes
        os.truncate(data_file(tmp_path), size)
    open_block_manager([tmp_path]).close()
    assert stored_count(tmp_path) == 2
