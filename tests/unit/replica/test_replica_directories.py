"""Directories of replicas, made while others make the same."""
import os
from pathlib import Path

import pytest

from consensus.member.metadata import make_directory
from kudu_storage._native.base import Disk
from kudu_storage.errors import DiskError


class Overtaken(Disk):
    """Somebody else makes each directory just before, or (`as_file`) a file of that name."""

    as_file = False

    def make_dir(self, path: str) -> None:
        if self.as_file:
            Path(path).touch()
        else:
            os.mkdir(path)
        super().make_dir(path)


def test_a_directory_created_concurrently_by_another_replica_is_accepted(tmp_path: Path) -> None:
    make_directory(str(tmp_path / "data" / "a" / "wals"), Overtaken())
    assert (tmp_path / "data" / "a" / "wals").is_dir()


def test_a_file_in_place_of_the_directory_is_refused(tmp_path: Path) -> None:
    disk = Overtaken()
    disk.as_file = True
    with pytest.raises(DiskError, match="File exists"):
        make_directory(str(tmp_path / "data"), disk)
