"""A power cut behind every file call of a copy, and file calls that fail: what is left is no replica or the whole one,
and the next attempt makes it whole.

Every call is cut behind at full effort (effort.py).
"""
import errno
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.effort import some
from support.files.copies import filled, rows_checksum
from support.files.crash_disk import CrashedDirectory, Fate, each_state, fates

from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.tablet_files import block, segment
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.file_system import check_file_system, format_file_system
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.tablet.replica.copy import copied_files
from kudu_storage.tablet.replica.copy.copied_files import CopiedFiles
from kudu_storage.tablet.replica.copy.held_files import HeldFiles, StoppedReplica

if TYPE_CHECKING:
    from support.plugins.crash_counts import Counts

pytestmark = pytest.mark.also_encrypted

SOURCE = "f" * 32


class Original:
    """A stopped replica, and how it is copied without a network: in pieces, what is here already compared and kept."""

    def __init__(self, root: Path) -> None:
        with filled(root, rounds=2) as tablet:
            self.tablet_id, self.checksum = tablet.tablet_id, tablet.checksum()
        self.held: HeldFiles = StoppedReplica(server_roots(root), self.tablet_id).hold_files("a test")

    def copy(self, roots: ServerRoots, disk: RecordingDisk | None = None) -> int:
        """How many files were kept."""
        target = CopiedFiles.open(roots, self.tablet_id, disk=disk)
        try:
            return self._copy(target)
        finally:
            target.close()

    def _copy(self, target: CopiedFiles) -> int:
        kept = 0
        target.begin(SOURCE, self.held.superblock, self.held.sequences, self.held.consensus.current_term)
        for file in (*map(segment, self.held.sequences),
                     *(block(reference.block_id) for reference in live_references(self.held.superblock))):
            opened = self.held.open(file)
            length = target.length_of(file)
            if length is not None:
                assert length == opened.length and target.read_end(file, length) == opened.read()
                kept += 1
                continue
            incoming = target.create(file, opened.length)
            for offset in range(0, opened.length, 10_000):
                incoming.append(opened.read(offset, min(10_000, opened.length - offset)))
            incoming.end()
            incoming.abort()        # as who was cancelled while it ended; it is whole all the same
        target.finish(self.held.consensus.current_term, self.held.consensus.committed_config)
        return kept


@pytest.fixture
def original(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Original:
    monkeypatch.setattr(copied_files, "_COMMIT_BLOCKS", 6)
    return Original(tmp_path / "a")


def check_whole(roots: ServerRoots, original: Original, orphans_max: int = 0) -> None:
    assert rows_checksum(roots, original.tablet_id) == original.checksum
    report = check_file_system(roots)
    assert not report.missing and not report.has_fatal_errors and len(report.orphaned) <= orphans_max


@pytest.mark.slow
def test_a_power_cut_leaves_no_replica_or_the_whole_one(original: Original, tmp_path: Path, counts: Counts) -> None:
    root, disk = tmp_path / "b", RecordingDisk()
    root.mkdir()
    format_file_system(server_roots(root), disk=disk)
    first_call = len(disk)
    original.copy(server_roots(root), disk)
    calls = disk.calls()
    seen: set[bytes] = set()
    ready, resumed = [], []

    def check(path: Path, digest: bytes, fate: Fate) -> None:
        counts.tried += 1
        if digest in seen:
            return
        seen.add(digest)
        counts.states.add(digest)
        roots = server_roots(path)
        superblock = path / "tablet-meta" / original.tablet_id
        if superblock.exists() and read_superblock(superblock).is_ready:
            ready.append(fate)
            check_whole(roots, original)
        else:
            resumed.append(original.copy(roots))
            # Blocks that were durable a moment before anybody knew of them; `fs check --repair` finds them.
            check_whole(roots, original, orphans_max=copied_files._COMMIT_BLOCKS)

    for made in (*some(range(first_call, len(calls)), 20), len(calls)):
        try:
            each_state(CrashedDirectory(root, calls[:made]), fates(made, 2), check)
        except BaseException as error:
            error.add_note(f"power cut behind call {made} ({calls[made - 1][:6]})")
            raise
    assert ready and resumed and max(resumed) > 10


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EIO])
def test_file_calls_that_fail_end_the_copy_and_the_next_one_makes_it_whole(error: int, original: Original,
                                                                          tmp_path: Path, counts: Counts) -> None:
    trial = RecordingDisk()
    roots = server_roots(tmp_path / "trial")
    format_file_system(roots)
    original.copy(roots, trial)
    for kind in ("write", "sync", "rename", "open", "sync_dir", "allocate"):
        for attempt in some(range(trial.attempts(kind)), 4):
            counts.faults += 1
            roots = server_roots(tmp_path / f"{kind}{attempt}")
            format_file_system(roots)
            disk = RecordingDisk()
            disk.fail(kind, attempt, error)
            try:
                original.copy(roots, disk)
            except KuduStorageError as problem:
                assert isinstance(problem, OSError), (kind, attempt, problem)
                original.copy(roots)
            check_whole(roots, original)
