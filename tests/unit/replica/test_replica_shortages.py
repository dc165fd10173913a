"""A member outlasts a shortage of space or descriptors, and leaves no copies of its state behind."""
import errno
import os
import shutil
import stat

import pytest
from support.replicas.disk_machines import OnSqlite
from support.replicas.operated_group import Operated
from support.waiting import in_loop, until

from consensus.member import metadata
from consensus.replica.snapshot_directories import SnapshotDirectories
from kudu_storage.common.disk_errors import disk_error
from kudu_storage.errors import DiskError
from kudu_storage.fs import Disk

pytestmark = pytest.mark.simulated


def failing(number):
    def fail(*_, **__):
        raise disk_error("cannot write", OSError(number, os.strerror(number)), "a file")
    return fail


@in_loop
async def test_failed_backups_do_not_hold_up_the_next(tmp_path, monkeypatch):
    async with Operated(tmp_path, "a", OnSqlite) as group, group.client() as client:
        await client.apropose(b"x")
        with monkeypatch.context() as patch:
            patch.setattr(SnapshotDirectories, "write", failing(errno.ENOSPC))
            for _ in range(5):
                with pytest.raises(DiskError):
                    await client.abackup(tmp_path / "backup")
        await client.abackup(tmp_path / "backup")


@in_loop
async def test_a_vote_waits_for_descriptors(tmp_path, monkeypatch, caplog):
    async with Operated(tmp_path) as group:
        leader = await group.leader()
        await group.level()
        with monkeypatch.context() as patch:
            patch.setattr(metadata, "write_consensus_metadata", failing(errno.EMFILE))
            await group.stop(leader.name)
            await until(lambda: "Too many open files" in caplog.text)
        assert not any(one.failure for one in group.replicas.values())
        await (await group.leader()).propose(b"x")


def test_a_directory_that_was_not_deleted_is_writable_and_goes_with_the_next(tmp_path, monkeypatch):
    directories = SnapshotDirectories(str(tmp_path / "snapshot"), Disk())
    os.mkdir(f"{directories.path_of(name := directories.create())}/read-only", 0o555)
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "rmtree", lambda *_, **__: None)
        directories.remove(name)
    assert min(tmp_path.glob("*/read-only")).stat().st_mode & stat.S_IWUSR
    directories.remove(directories.create())
    assert not os.listdir(tmp_path)
