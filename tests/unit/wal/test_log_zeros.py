"""Zeros ahead of the entries: only for small synced groups, never over an entry, harmless when there is no space."""
from __future__ import annotations

import errno
import os
import random
import time

import pytest

from kudu_storage import Log
from kudu_storage._native.testing.recording_disk import RecordingDisk
from kudu_storage._native.wal.writer import LogWriter
from kudu_storage.errors import LogPoisoned, NoSpace
from kudu_storage.wal.segment_header import OPAQUE_SCHEMA, SegmentHeader, schema_fields

KIB = 1024
SMALL_GROUPS_MIN = 16


def zero_writes(disk):
    return [size for kind, *_, size, data in disk.calls() if kind == "write" and size and data == bytes(size)]


def payloads_in(path):
    with Log.open(path) as log:
        return list(log.payloads())


@pytest.mark.parametrize(("durability", "sizes", "has_zeros"), [
    ("fsync", [8 * KIB], True), ("fsync", [1, 31 * KIB, 4096 - 50], True), ("fsync", [KIB] * 20 + [200 * KIB], True),
    ("fsync", [40 * KIB], False), ("fsync", [40 * KIB, 10], False), ("os", [8 * KIB], False),
    ("interval:1s", [8 * KIB], False)])
def test_zero_fill_is_only_for_small_synced_groups_and_overwrites_no_entry(durability, sizes, has_zeros, tmp_path):
    disk, dice = RecordingDisk(), random.Random(1)
    payloads = [dice.randbytes(size) for size in (sizes * 100)[:100]]
    with Log.open(tmp_path, create=True, disk=disk, durability=durability, segment_size="300KiB") as log:
        for payload in payloads:
            log.append(payload).wait()
        assert all(path.stat().st_size <= 301 * KIB for path in tmp_path.glob("wal-*"))
    assert bool(zero_writes(disk)) == has_zeros
    assert sum(zero_writes(disk)) <= sum(map(len, payloads)) + 128 * KIB
    assert payloads_in(tmp_path) == payloads


def about_to_write_zeros(path, error):
    disk = RecordingDisk()
    log = Log.open(path, create=True, disk=disk)
    for _ in range(SMALL_GROUPS_MIN - 1):
        log.append(b"early").wait()
    disk.fail("write", 1, error)
    return log


def test_a_full_disk_during_zero_fill_fails_no_append(tmp_path):
    with about_to_write_zeros(tmp_path, errno.ENOSPC) as log:
        log.append(b"late").wait()
    assert payloads_in(tmp_path) == [b"early"] * (SMALL_GROUPS_MIN - 1) + [b"late"]


def test_a_disk_error_during_zero_fill_poisons_the_log(tmp_path):
    with pytest.raises(LogPoisoned, match="a write failed"), about_to_write_zeros(tmp_path, errno.EIO) as log:
        log.append(b"late").wait()
    assert payloads_in(tmp_path) == [b"early"] * (SMALL_GROUPS_MIN - 1)


def test_zero_fill_truncated_by_a_full_disk_is_written_again(tmp_path):
    disk = RecordingDisk()
    with Log.open(tmp_path, create=True, disk=disk) as log:
        for _ in range(SMALL_GROUPS_MIN):
            log.append(b"early").wait()
        assert len(zero_writes(disk)) == 1
        disk.fail("write", 1, errno.ENOSPC)
        with pytest.raises(NoSpace):
            log.append(b"refused").wait()
        log.append(b"late").wait()
        assert len(zero_writes(disk)) == 2
    assert payloads_in(tmp_path) == [b"early"] * SMALL_GROUPS_MIN + [b"late"]


@pytest.mark.slow
def test_zero_fill_truncated_by_an_idle_log_is_written_again(tmp_path):
    disk, dice = RecordingDisk(), random.Random(1)
    before, after = SegmentHeader(b"a" * 32, 1, schema_fields(OPAQUE_SCHEMA, 0)).parts()
    writer = LogWriter(str(tmp_path), header_before=before, header_after=after, idle_s=0.2, disk=disk)
    for size in [130 * KIB] + [10] * SMALL_GROUPS_MIN:      # zeros up to 256 KiB
        writer.append_many([dice.randbytes(size)]).wait()
    deadline = time.monotonic() + 60
    while (tmp_path / "wal-000000001").stat().st_size > 200 * KIB:
        assert time.monotonic() < deadline, "the idle log keeps its space"
        os.sched_yield()
    earlier = len(zero_writes(disk))
    for _ in range(10):                                     # past the cut, and not as far as 256 KiB
        writer.append_many([dice.randbytes(8 * KIB)]).wait()
    writer.close()
    assert len(zero_writes(disk)) > earlier
