"""No fault makes a keystream encrypt two plaintexts, and a key rotation survives a power loss after each file call."""
import contextlib
import errno
import itertools
import os
import shutil
from pathlib import Path

import pytest
from support.files.crash_disk import CrashedDirectory, Fate, each_state, fates
from support.files.encryption import KEY, OTHER_KEY, contents, filled_tablet, reused_keystreams

from kudu_storage import Log, Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import KuduStorageError, MissingKey, NoSpace
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.blocks.options import BlockOptions
from kudu_storage.fs.file_system import format_file_system
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import ClusterKey, DefaultProvider
from kudu_storage.fs.roots import server_roots
from kudu_storage.tablet.replica.key_rotation import rotate_key
from kudu_storage.wal.tools.verify import verify


@pytest.mark.slow
@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EIO])
def test_a_log_uses_no_keystream_twice_whichever_write_fails(error: int, tmp_path: Path) -> None:
    for attempt in itertools.count(1):
        path, disk, acknowledged = tmp_path / str(attempt), RecordingDisk(), []
        Log.open(path, create=True, key=KEY).close()
        disk.fail("write", attempt, error, partial=20)
        for _ in range(2):
            with contextlib.suppress(NoSpace if error == errno.ENOSPC else KuduStorageError), \
                    Log.open(path, key=KEY, disk=disk, segment_size="16KiB", cache_size=0) as log:
                for payload in (os.urandom(6000) for _ in range(4)):
                    with contextlib.suppress(NoSpace):
                        log.append(payload).wait()
                        acknowledged.append(payload)
                assert [entry.payload for entry in log.read()] == acknowledged
        if disk.attempts("write") < attempt:
            break
        with Log.open(path, key=KEY, disk=disk) as log:
            assert [entry.payload for entry in log.read()] == acknowledged
        assert not reused_keystreams(disk) and not verify(path).problems
        assert len(acknowledged) >= (7 if error == errno.ENOSPC else 4)
    assert attempt > 16


def test_a_torn_log_opens_on_a_full_disk_and_gets_its_footer_later(tmp_path: Path) -> None:
    path, disk = tmp_path / "crashed", RecordingDisk()
    with Log.open(tmp_path / "log", create=True, key=KEY) as log:
        log.append(b"one").wait()
        shutil.copytree(log.path, path)
    assert [segment.status for segment in verify(path).segments] == ["zero_tail"]
    disk.fail("write", 1, errno.ENOSPC)
    with Log.open(path, key=KEY, disk=disk) as log:
        log.append(b"two").wait()
        assert [entry.payload for entry in log.read()] == [b"one", b"two"]
    assert [segment.footer for segment in verify(path).segments] == [False, True]
    Log.open(path, key=KEY).close()
    assert not verify(path).problems


@pytest.mark.slow
@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EIO])
def test_containers_use_no_keystream_twice_whichever_write_fails(error: int, tmp_path: Path) -> None:
    for attempt in itertools.count(1):
        root, disk, kept = tmp_path / str(attempt), RecordingDisk(), {}
        format_file_system(server_roots(root), key=DefaultProvider().generate())
        disk.fail("write", attempt, error, partial=10)
        for _ in range(2):
            with open_block_manager([root], disk=disk, options=BlockOptions(preallocate_bytes=0)) as blocks:
                for fate in ("keep", "abort", "keep", "delete", "keep", "crash"):
                    with contextlib.suppress(KuduStorageError):
                        block, data = blocks.create_block(), os.urandom(5000)
                        block.append(data)
                        block.finish()
                        if fate == "abort":
                            block.abort()
                        elif fate != "crash":
                            blocks.commit([block])
                            kept[block.id] = data
                        if fate == "delete":
                            del kept[oldest := min(kept)]
                            blocks.delete_blocks([oldest])
        with open_block_manager([root]) as blocks:
            assert kept and {block_id: blocks.open_block(block_id).read() for block_id in kept} == kept
        assert not reused_keystreams(disk)
        if disk.attempts("write") < attempt:
            break
    assert attempt > 20


@pytest.mark.slow
def test_a_rotation_is_finished_by_running_it_again(tmp_path: Path) -> None:
    def rotate(path: Path, disk: RecordingDisk | None = None) -> None:
        rotate_key(server_roots(path / "wal", [path / "a"]), ClusterKey(KEY), ClusterKey(OTHER_KEY), disk=disk)

    def checksum(path: Path, key: bytes) -> int:
        with Tablet.open(path / "wal", fs_data_dirs=[path / "a"], key=key, read_only=True) as tablet:
            return tablet.checksum()

    def check(path: Path, digest: bytes, _: Fate) -> None:
        if digest in seen:
            return
        seen.add(digest)
        for key in (KEY, OTHER_KEY):
            with contextlib.suppress(MissingKey):
                assert checksum(path, key) == expected
        rotate(path)
        assert checksum(path, OTHER_KEY) == expected and not list(path.glob(f"*/{kinds.KEY_ROTATION.name}"))

    filled_tablet(tmp_path / "wal", fs_data_dirs=[tmp_path / "a"], key=KEY).close()
    Tablet.open(tmp_path / "wal", fs_data_dirs=[tmp_path / "a"], key=KEY).close()       # It frees preallocated space.
    start, expected, disk, seen = contents(tmp_path), checksum(tmp_path, KEY), RecordingDisk(), set()
    rotate(tmp_path, disk)
    calls = disk.calls()
    for count in range(len(calls) + 1):
        each_state(CrashedDirectory(tmp_path, calls[:count], start), fates(count, 2), check)
    assert len(seen) > 20
    for attempt in range(1, disk.attempts("write")):        # Even a header that is torn within its sector is repaired.
        failing = RecordingDisk()
        failing.fail("write", attempt, errno.EIO, partial=15)
        with pytest.raises(OSError, match="Input/output"):
            rotate(tmp_path, failing)
        rotate(tmp_path)
        assert checksum(tmp_path, OTHER_KEY) == expected
