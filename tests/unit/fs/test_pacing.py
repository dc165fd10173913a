"""Bulk writes give way to logs that writers wait for, and only to those."""
import errno
import math
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.files.block_store import data_roots

from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.limits import KIB, MIB
from kudu_storage.errors import DirectoryFailed
from kudu_storage.fs.blocks import BlockManager, log_manager, open_block_manager
from kudu_storage.fs.files import write_throttle
from kudu_storage.fs.files.write_throttle import HOLE_SLICE_BYTES, SLICE_BYTES_MAX, SLICE_BYTES_MIN, Pace

DATA = bytes(range(251)) * (3 * MIB // 251)


class Device:
    """A pace whose time passes only in slices and rests."""

    def __init__(self) -> None:
        self.now_s = 100.0
        self.pace = Pace(lambda: self.now_s, self.spend)

    def spend(self, seconds: float) -> None:
        self.now_s += seconds

    def slices(self, count: int, seconds: float) -> float:
        """How long so many slices take with their rests."""
        began_s = self.now_s
        for _ in range(count):
            self.pace.run_slice(lambda: self.spend(seconds))
        return self.now_s - began_s


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> RecordingDisk:
    pace = Device().pace
    monkeypatch.setattr(write_throttle, "_pace_of", lambda device: pace)
    return RecordingDisk()


def put(manager: BlockManager, piece_bytes: int = len(DATA)) -> int:
    with manager.transaction() as transaction:
        block = transaction.create_block()
        for at in range(0, len(DATA), piece_bytes):
            block.append(DATA[at:at + piece_bytes])
        return transaction.commit()[0]


def most_unsynced_bytes(disk: RecordingDisk) -> int:
    most = unsynced = 0
    for kind, *_, size, _ in disk.calls():
        if kind in ("write", "sync"):
            unsynced = unsynced + size if kind == "write" else 0
            most = max(most, unsynced)
    return most


@pytest.mark.parametrize("kind", ["log", "file"])
@pytest.mark.parametrize("piece_bytes", [50 * KIB, len(DATA)])
@pytest.mark.parametrize("awaited", [False, True])
def test_a_block_is_synced_in_slices_only_while_writers_wait(tmp_path: Path, disk: RecordingDisk, kind: str,
                                                             piece_bytes: int, awaited: bool) -> None:
    disk.awaited = awaited
    with open_block_manager(data_roots(tmp_path, kind), disk=disk) as manager, \
            manager.open_block(put(manager, piece_bytes)) as block:
        assert block.read() == DATA
    if awaited:
        assert SLICE_BYTES_MIN <= most_unsynced_bytes(disk) < 2 * SLICE_BYTES_MIN
    else:
        assert most_unsynced_bytes(disk) >= len(DATA)


@pytest.mark.parametrize("kind", ["log", "file"])
def test_a_slice_that_cannot_be_synced_fails_its_block(tmp_path: Path, disk: RecordingDisk, kind: str) -> None:
    """The kernel tells of a lost write once: the final sync would succeed."""
    disk.awaited = True
    with open_block_manager(data_roots(tmp_path, kind), disk=disk) as manager:
        block = manager.create_block()
        block.append(DATA)
        disk.fail("sync", 2, errno.EIO)
        with pytest.raises(DirectoryFailed):
            block.append(DATA)
        assert not manager.live_blocks()


@pytest.mark.parametrize(("awaited", "is_much"), [(False, False), (True, False), (True, True)])
def test_space_is_freed_in_slices_while_writers_wait_unless_it_is_large(tmp_path: Path, disk: RecordingDisk,
                                                                        monkeypatch: pytest.MonkeyPatch, awaited: bool,
                                                                        is_much: bool) -> None:
    if is_much:
        monkeypatch.setattr(log_manager, "_PACED_BYTES_MAX", MIB)
    with open_block_manager(data_roots(tmp_path), disk=disk) as manager:
        before, doomed, behind = put(manager), put(manager), put(manager)
        disk.awaited = awaited
        manager.delete_blocks([doomed])
        for block_id in (before, behind):
            with manager.open_block(block_id) as block:
                assert block.read() == DATA
    step = HOLE_SLICE_BYTES if awaited and not is_much else 3 * MIB
    assert [(offset, size) for kind, *_, offset, size, _ in disk.calls() if kind == "punch_hole"] \
        == [(offset, step) for offset in range(3 * MIB, 6 * MIB, step)]


def test_slices_take_half_of_the_time_and_computation_counts_as_a_pause() -> None:
    device = Device()
    device.slices(10, 0.001)
    assert device.slices(100, 0.001) == pytest.approx(0.2)
    device.spend(0.001)
    assert device.slices(1, 0.001) == pytest.approx(0.001)


def test_slices_grow_on_a_slow_disk_but_not_for_one_stall() -> None:
    device = Device()
    device.slices(10, 0.001)
    device.slices(1, 3.0)
    assert device.pace.slice_bytes == SLICE_BYTES_MIN
    assert device.slices(2, 0.001) == pytest.approx(0.004)
    device.slices(10, 1 / 64)
    assert device.pace.slice_bytes == pytest.approx(MIB)
    assert device.slices(10, 1.0) < 11
    assert device.pace.slice_bytes == SLICE_BYTES_MAX


AWAITED = """
import os, sys
from kudu_storage import Log
from kudu_storage._native.base import awaited_ago_s

device = os.stat(sys.argv[1]).st_dev
for durability, size in (("os", 10), ("interval:1ms", 10), ("fsync", 1 << 20), ("fsync", 10)):
    with Log.open(f"{sys.argv[1]}/{durability}{size}", create=True, durability=durability) as log:
        log.append(os.urandom(size)).wait()
    print(awaited_ago_s(device))
print(awaited_ago_s(device + 1))
"""


@pytest.mark.slow
def test_only_small_synced_writes_throttle_bulk_writes_and_only_on_their_device(tmp_path: Path) -> None:
    """In a process of its own, where no other test has synced a log."""
    reported = subprocess.run([sys.executable, "-c", AWAITED, str(tmp_path)], check=True, capture_output=True,
                              text=True, timeout=120,
                              env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}).stdout
    assert [math.isfinite(float(ago)) for ago in reported.split()] == [False, False, False, True, False]
