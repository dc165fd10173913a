"""A power cut after each file call of a server that formats its directories."""
import pytest
from support.files.crash_disk import CrashedDirectory, each_state, fates

from kudu_servers.base.directories import open_directories
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.file_system import format_file_system
from kudu_storage.fs.roots import server_roots


def roots_in(path):
    return server_roots(path / "wal", f"{path}/a,{path}/b")


def test_a_server_starts_after_a_crash_in_its_first_format(tmp_path):
    disk, seen = RecordingDisk(), set()
    format_file_system(roots_in(tmp_path), disk=disk)
    calls = disk.calls()

    def check(path, digest, _):
        if digest not in seen:
            seen.add(digest)
            _, tenant = open_directories(roots_in(path), "log", "077", None)
            with tenant:
                assert [directory.failure for directory in tenant.directories] == [None, None]
            assert all((path / root / "instance").exists() for root in ("wal", "a", "b"))

    for count in range(len(calls) + 1):
        each_state(CrashedDirectory(tmp_path, calls[:count]), fates(count, 0), check)


@pytest.mark.parametrize("name", ["wals/tablet", "tablet-meta/tablet", "data/container.data", "other/file", "data"])
def test_a_root_that_holds_anything_else_is_not_formatted(name, tmp_path):
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text("precious")
    with pytest.raises(InvalidArgument, match="not empty"):
        format_file_system(server_roots(tmp_path))
    assert (tmp_path / name).read_text() == "precious"
