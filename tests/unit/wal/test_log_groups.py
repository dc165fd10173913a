"""What is queued while the disk is at work is written together: piece by piece, and all of it or nothing."""
import errno
import os
import shutil
import time
from pathlib import Path

import pytest

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import LogPoisoned, NoSpace

ENTRY_BYTES = 600 << 10
DEADLINE_S = 60


def hold_up(log: Log, disk: RecordingDisk) -> None:
    """An entry whose sync waits: what comes now is the next group."""
    log.append(b"first").wait()
    disk.hold("sync", calls=1)
    log.append(b"held up")
    deadline = time.monotonic() + DEADLINE_S
    while disk.waiting != 1:
        assert time.monotonic() < deadline, "nobody writes"
        os.sched_yield()


def test_a_large_group_is_written_in_pieces_and_synced_once(tmp_path: Path) -> None:
    disk = RecordingDisk()
    with Log.open(tmp_path, create=True, queue_size="16MiB", disk=disk) as log:
        hold_up(log, disk)
        payloads = [os.urandom(ENTRY_BYTES) for _ in range(4)]
        tokens = [log.append(payload) for payload in payloads]
        mark = len(disk)
        disk.release()
        tokens[-1].wait()
        kinds = [call[0] for call in disk.calls()[mark:]]
        assert kinds[:kinds.index("sync", 1)].count("write") == 4
        assert list(log.payloads(3)) == payloads
    with Log.open(tmp_path) as log:
        assert list(log.payloads(3)) == payloads


@pytest.mark.parametrize("piece", range(1, 5))
def test_a_group_commit_that_hits_a_full_disk_leaves_nothing(piece: int, tmp_path: Path) -> None:
    disk = RecordingDisk()
    with Log.open(tmp_path / "log", create=True, queue_size="16MiB", disk=disk) as log:
        hold_up(log, disk)
        tokens = [log.append(os.urandom(ENTRY_BYTES)) for _ in range(4)]
        disk.fail("write", piece, errno.ENOSPC, partial=1000)
        disk.release()
        for token in tokens:
            with pytest.raises(NoSpace):
                token.wait()
        # Else a power cut could bring back entries whose waiters were told that they are not there.
        calls = [(kind, status < 0) for kind, _, status, *_ in disk.calls() if kind in ("write", "truncate", "sync")]
        assert calls[calls.index(("write", True)):][:3] == [("write", True), ("truncate", False), ("sync", False)]
        shutil.copytree(tmp_path / "log", tmp_path / "killed")
        log.append(b"there is space again").wait()
        assert list(log.payloads()) == [b"first", b"held up", b"there is space again"]
    with Log.open(tmp_path / "log") as log:
        assert list(log.payloads()) == [b"first", b"held up", b"there is space again"]
    with Log.open(tmp_path / "killed") as log:
        assert list(log.payloads()) == [b"first", b"held up"]


@pytest.mark.parametrize(("call", "number"), [("write", 1), ("write", 2), ("write", 4), ("sync", 1)])
def test_a_group_commit_that_hits_a_disk_error_acknowledges_nothing(call: str, number: int, tmp_path: Path) -> None:
    disk = RecordingDisk()
    log = Log.open(tmp_path, create=True, queue_size="16MiB", disk=disk)
    hold_up(log, disk)
    payloads = [os.urandom(ENTRY_BYTES) for _ in range(4)]
    tokens = [log.append(payload) for payload in payloads]
    disk.fail(call, number + (call == "sync"), errno.EIO)       # the sync that is held up is the first one
    disk.release()
    for token in tokens:
        with pytest.raises(LogPoisoned):
            token.wait()
    assert log.durable.index == 2
    with pytest.raises(LogPoisoned):
        log.close()
    with Log.open(tmp_path) as log:
        found = list(log.payloads())
        assert found[:2] == [b"first", b"held up"] and found[2:] == payloads[:len(found) - 2]
