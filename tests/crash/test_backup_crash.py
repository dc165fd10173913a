"""A power cut after each file call of a backup leaves the previous backup or the new one, and the next run succeeds."""
import errno
import os

import pytest
from support.files.backups import append, filled_log, payloads_in, people, rows_in, upsert
from support.files.crash_disk import CrashedDirectory, each_state, fates
from support.files.encryption import KEY, contents

from kudu_storage._native.testing import RecordingDisk
from kudu_storage.fs.roots import server_roots
from kudu_storage.recovery.backup.file_system import back_up_tablets
from kudu_storage.wal.backup.plain_log import back_up_log

STAGING = ".out.kudu-storage.staging"


class OfLog:
    def __init__(self, path):
        self.opened = filled_log(path, 4)

    def change(self):
        append(self.opened, 1)

    def back_up(self, out, disk=None, progress=None):
        back_up_log(self.opened.path, out, progress, disk)

    read = staticmethod(payloads_in)


class OfTablet:
    def __init__(self, path):
        self.opened = people(path, key=KEY)
        self.opened.flush()

    def change(self):
        """Some blocks stay, some die and some are new."""
        self.opened.maintenance.merge([rowset["id"] for rowset in self.opened.stats()["layout"]][:2])
        upsert(self.opened, range(5), "changed")

    def back_up(self, out, disk=None, progress=None):
        back_up_tablets(server_roots(self.opened.path), [self.opened.tablet_id], out, progress, disk)

    @staticmethod
    def read(path):
        return rows_in(path, key=KEY, read_only=False, maintenance="manual")


class Cancelled(Exception):
    pass


def cancel(_):
    raise Cancelled


@pytest.mark.parametrize("part", range(4))
@pytest.mark.parametrize("run", ["first", "repeated", "repeated without exchange"])
@pytest.mark.parametrize("kind", [OfLog, pytest.param(OfTablet, marks=pytest.mark.slow)])
def test_a_power_cut_leaves_the_old_or_the_new_backup(kind, run, part, tmp_path):
    root, disk, source = tmp_path / "backups", RecordingDisk(), kind(tmp_path / "source")
    root.mkdir()
    with source.opened:
        old = None
        if run != "first":
            source.back_up(root / "out")
            source.back_up(tmp_path / "old")
            old = source.read(tmp_path / "old")
            source.change()
        if run.endswith("exchange"):
            disk.fail("exchange", 1, errno.EINVAL)
        start = contents(root)
        source.back_up(root / "out", disk)
        new, calls, seen = source.read(root / "out"), disk.calls(), {}
        assert new != old and (run == "first" or disk.attempts("link"))
        assert bool(disk.attempts("punch_hole")) == (kind is OfTablet and run != "first")

        def check(path, _, fate):
            if not (path / "out").exists() and old is not None:
                assert run.endswith("exchange") and (path / STAGING / "old").exists()
                with pytest.raises(Cancelled):
                    source.back_up(path / "out", progress=cancel)
            if not (path / "out").exists():
                assert old is None and count < len(calls)
                return
            files = frozenset(contents(path / "out").items())
            if files not in seen:
                seen[files] = source.read(path / "out")
            assert seen[files] in ([new] if count == len(calls) else [old, new])

        def run_again(path, _, fate):
            source.back_up(path / "out")
            assert os.listdir(path) == ["out"]

        for count in [*range(part, len(calls), 4), len(calls)]:
            crashed = CrashedDirectory(root, calls[:count], start)
            each_state(crashed, fates(count, 2), check)
            each_state(crashed, iter([*fates(count, 1)][count // 4 % 5:][:1]), run_again)
