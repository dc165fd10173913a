"""A power loss after every file operation of archiving and log GC: no acknowledged entry is lost to both."""
import os

import pytest
from support.effort import tries
from support.files.crash_disk import CrashedDirectory, each_state, fates

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import CorruptionError
from kudu_storage.fs.files.layout import LOG_INSTANCE

ID = "ab" * 16


def entries_in(directory, key):
    with Log.open(directory, read_only=True, key=key) as log:
        return {entry.index: bytes(entry) for entry in log.read()}


@pytest.mark.slow
@pytest.mark.parametrize(("durability", "key"), [
    ("fsync", None), ("os", None), pytest.param("fsync", b"k" * 32, marks=pytest.mark.slow, id="encrypted")])
def test_each_acknowledged_entry_is_in_the_log_or_in_its_one_timeline(tmp_path, durability, key):
    def open_log(root, **options):
        return Log.open(root / "log", create=True, tablet_id=ID, archive=root / "far" / "archive", key=key,
                        archive_name="log", **options)      # Each state is checked in a new directory.

    open_log(tmp_path).close()      # It takes the name's turn, which the recording disk does not see.
    start = {f"{path.relative_to(tmp_path)}{'/' * path.is_dir()}": b"" if path.is_dir() else path.read_bytes()
             for path in sorted(tmp_path.rglob("*"))}
    disk, payloads, promised_at, archived_at, seen = RecordingDisk(), {}, {}, {}, set()
    with open_log(tmp_path, disk=disk, durability=durability) as log:
        for index in range(1, 6):
            payloads[index] = os.urandom(700)
            log.append(payloads[index]).wait()
            if durability == "fsync":
                promised_at[index] = len(disk)
            if index % 2:
                log.gc()
            else:
                log.flush_archive()
                archived_at[index] = len(disk)
    archived_at[5] = len(disk)

    def check(root, digest, fate):
        promised, archived = (max((index for index, at in when.items() if at <= made), default=0)
                              for when in (promised_at, archived_at))
        if (digest, promised, archived) in seen:
            return
        seen.add((digest, promised, archived))
        timeline = root / "far" / "archive" / ID
        present = {path.name: path.read_bytes() for path in timeline.glob("wal-*")}
        assert all(data == (tmp_path / "far" / "archive" / ID / name).read_bytes() for name, data in present.items())
        assert len(present) >= (archived + 1) // 2
        assert key is None or not present or list(timeline.glob("keys/[0-9a-f]*"))
        try:
            log = open_log(root)
        except CorruptionError as error:        # With "os", that can happen to a segment that was never synced.
            assert durability == "os" and os.path.basename(error.path) not in present
            return
        with log:
            last = log.last.index
            log.append(b"after")
        assert list(timeline.parent.glob("[0-9a-f]*")) == [timeline] and last >= max(promised, archived), (made, fate)
        for path in (root / "log").glob(LOG_INSTANCE):
            (timeline / path.name).write_bytes(path.read_bytes())
        assert entries_in(timeline, key) == {**{i: payloads[i] for i in range(1, last + 1)}, last + 1: b"after"}

    calls = disk.calls()
    for made in range(len(calls) + 1):
        each_state(CrashedDirectory(tmp_path, calls[:made], start), fates(made, tries(2)), check)
