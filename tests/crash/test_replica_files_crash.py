"""A power cut behind each file call of a tablet server that creates, tombstones or deletes a replica."""
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from support.effort import some
from support.files.copies import filled, rows_checksum
from support.files.crash_disk import CrashedDirectory, Fate, each_state, fates

from kudu_servers.tablet_manager.files import ReplicaFiles, Stored
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.opid import OpId
from kudu_storage.errors import DiskError
from kudu_storage.fs.file_system import check_file_system
from kudu_storage.fs.roots import server_roots
from kudu_storage.fs.superblock import READY
from kudu_storage.fs.tenancy import open_tenant
from kudu_storage.tablet.replica.copy.copied_files import CopiedFiles
from kudu_storage.tablet.replica.copy.rules import DELETED, TOMBSTONED, emptied

NEW, LAST = "e" * 32, OpId(3, 77)


def restarted(root: Path) -> dict[str, Stored]:
    with open_tenant(server_roots(root)) as tenant:
        files = ReplicaFiles(server_roots(root), tenant.blocks)
        for tablet_id, stored in files.find_all().items():
            if stored.data_state != READY:
                files.finish_removal(tablet_id, stored)
        return files.find_all()


def outcomes(root: Path, step: Callable[[ReplicaFiles], object], judge: Callable[[Path], str]) -> tuple[set[str], ...]:
    """What `judge` says of the states that a cut in the step leaves, and of those behind its end."""
    start = {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*")
             if path.is_file() and not path.name.startswith("index.")}
    disk = RecordingDisk()
    with open_tenant(server_roots(root), disk=disk) as tenant:
        step(ReplicaFiles(server_roots(root), tenant.blocks, disk=disk))
        calls = disk.calls()
    judged: dict[bytes, str] = {}
    latest: set[str] = set()

    def check(path: Path, digest: bytes, _: Fate) -> None:
        if digest not in judged:
            judged[digest] = judge(path)
        latest.add(judged[digest])

    for made in (0, *some(range(len(calls)), 12), len(calls)):
        latest.clear()
        each_state(CrashedDirectory(root, calls[:made], start), fates(made, 1), check)
    return set(judged.values()), latest


@pytest.mark.parametrize("state", [TOMBSTONED, DELETED])
def test_a_replica_stays_intact_or_is_removed_entirely(state: str, tmp_path: Path) -> None:
    with filled(tmp_path, rounds=1) as tablet:
        tablet_id, checksum = tablet.tablet_id, tablet.checksum()

    def judge(path: Path) -> str:
        stored = restarted(path).get(tablet_id)
        assert not check_file_system(server_roots(path)).orphaned
        if stored is None:
            assert not list(path.rglob(f"{tablet_id}*"))
            return DELETED
        if stored.data_state == READY:
            assert rows_checksum(server_roots(path), tablet_id) == checksum
        else:
            assert stored.last == LAST and stored.consensus.voted_for and stored.log_bytes is None
        return str(stored.data_state)

    assert outcomes(tmp_path, lambda files: files.remove(tablet_id, state, LAST), judge) == ({READY, state}, {state})


@pytest.mark.parametrize("state", [TOMBSTONED, DELETED])
def test_the_journal_of_an_unfinished_copy_is_removed_with_its_replica(state: str, tmp_path: Path) -> None:
    filled(tmp_path, rounds=1).close()
    (other,) = restarted(tmp_path).values()
    other.superblock.tablet_id = NEW.encode()
    with closing(CopiedFiles.open(server_roots(tmp_path), NEW)) as copy:
        copy.begin("5" * 32, other.superblock, [1], 1)
    (journal,) = tmp_path.rglob("*.copy")
    with open_tenant(server_roots(tmp_path)) as tenant:
        ReplicaFiles(server_roots(tmp_path), tenant.blocks).remove(NEW, state, None)
    assert not journal.exists()


def test_a_wal_that_cannot_be_listed_is_a_disk_error(tmp_path: Path) -> None:
    filled(tmp_path, rounds=1).close()
    with open_tenant(server_roots(tmp_path)) as tenant:
        (tmp_path / "wals" / NEW).touch()
        with pytest.raises(DiskError, match="cannot list the WAL"):
            ReplicaFiles(server_roots(tmp_path), tenant.blocks).read(NEW).require_read()


def test_a_new_replica_is_complete_or_absent(tmp_path: Path) -> None:
    filled(tmp_path, rounds=1).close()
    (other,) = restarted(tmp_path).values()
    superblock, config = emptied(other.superblock, READY, None), other.consensus.committed_config
    superblock.tablet_id = NEW.encode()
    del superblock.orphaned_blocks[:]

    def judge(path: Path) -> str:
        stored = restarted(path).get(NEW)
        return f"{len(list(path.rglob(NEW + '*')))} files" if stored is None else str(stored.error or "whole")

    assert outcomes(tmp_path, lambda files: files.create(NEW, superblock, config), judge) == (
        {"0 files", "whole"}, {"whole"})
