"""Files are set aside also if they are on another file system than their root."""
import errno
import os
from pathlib import Path

import pytest

from kudu_storage.fs import Disk
from kudu_storage.fs.set_aside import copies_set_aside, remove_surplus_copies, set_aside

FILES = {"wal-000000001": b"first" + bytes(5000), ".hidden": b"", "below/file": b"second"}


class SplitDisk(Disk):
    """Has a mount point at `wals`, and fails its directory syncs after a number of them."""

    def __init__(self, root, syncs_left=100):
        super().__init__()
        self.mount, self.syncs_left = str(root / "wals"), syncs_left

    def rename(self, source, target):
        if source.startswith(self.mount) != target.startswith(self.mount):
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))
        super().rename(source, target)

    def sync_dir(self, path):
        self.syncs_left -= 1
        if self.syncs_left < 0:
            raise OSError(errno.EIO, os.strerror(errno.EIO))


def fill(log):
    (log / "below").mkdir(parents=True)
    for name, data in FILES.items():
        (log / name).write_bytes(data)


def contents(log):
    return {str(path.relative_to(log)): path.read_bytes() for path in log.rglob("*") if path.is_file()}


@pytest.mark.parametrize("syncs_left", range(12))
def test_a_log_on_another_file_system_is_moved_as_a_whole_or_stays(tmp_path, syncs_left):
    root, log = str(tmp_path), tmp_path / "wals" / "t"
    fill(log)
    try:
        set_aside(root, "t", [str(log)], SplitDisk(tmp_path, syncs_left))
    except OSError as error:
        assert error.errno == errno.EIO
    assert not log.exists() or contents(log) == FILES
    set_aside(root, "t", [str(log)], SplitDisk(tmp_path))
    copies = [contents(Path(copy, "wals", "t")) for copy in copies_set_aside(root, "t")]
    assert copies and all(copy == FILES for copy in copies) and not log.exists()


def test_a_log_that_is_a_symbolic_link_stays_readable_and_within_the_bound(tmp_path):
    root, log = str(tmp_path), tmp_path / "wals" / "t"
    log.parent.mkdir()
    fill(tmp_path / "elsewhere")
    for _ in range(3):
        log.symlink_to("../elsewhere")
        assert contents(Path(set_aside(root, "t", [str(log)], SplitDisk(log)), "wals", "t")) == FILES
    remove_surplus_copies(root, "t", Disk())
    assert len(copies_set_aside(root, "t")) == 2 and contents(tmp_path / "elsewhere") == FILES
