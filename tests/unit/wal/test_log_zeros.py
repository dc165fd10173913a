"""Zeros ahead of the entries: only for small groups, never over an entry, harmless when there is no space."""
import errno
import os
import random
import time

import pytest
from support.wal.fast_logs import pretend_cores

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage._native.wal import LogWriter
from kudu_storage.errors import LogPoisoned, NoSpace
from kudu_storage.wal.segment_header import OPAQUE_SCHEMA, SegmentHeader, schema_fields

KIB = 1024
SMALL_GROUPS_MIN = 16


def zero_writes(disk):
    return [size for kind, *_, size, data in disk.calls() if kind == "write" and size and data == bytes(size)]


def payloads_in(path):
    with Log.open(path) as log:
        return list(log.payloads())


@pytest.mark.parametrize("durability", ["fsync", "os", "interval:1s"])
@pytest.mark.parametrize(("sizes", "has_zeros"), [
    ([8 * KIB], True), ([1, 31 * KIB, 4096 - 50], True), ([4 * KIB] * 45 + [200 * KIB], True),
    ([40 * KIB], False), ([40 * KIB, 10], False)])
def test_zero_fill_is_only_for_small_groups_and_overwrites_no_entry(durability, sizes, has_zeros, tmp_path):
    disk, dice = RecordingDisk(), random.Random(1)
    payloads = [dice.randbytes(size) for size in (sizes * 100)[:100]]
    with Log.open(tmp_path, create=True, disk=disk, durability=durability) as log:
        for payload in payloads:
            log.append(payload).wait()
    assert bool(zero_writes(disk)) == has_zeros
    assert sum(zero_writes(disk)) <= sum(map(len, payloads)) + 128 * KIB
    assert durability == "fsync" or set(zero_writes(disk)) <= {128 * KIB}
    assert payloads_in(tmp_path) == payloads


@pytest.mark.parametrize("zero_ahead", [True, False])
def test_an_option_turns_the_zeros_off_also_after_a_truncation(zero_ahead, tmp_path):
    with Log.open(tmp_path, create=True, disk=(disk := RecordingDisk()), zero_ahead=zero_ahead) as log:
        for _ in range(2):
            for _ in range(2 * SMALL_GROUPS_MIN):
                log.append(b"small").wait()
            log.truncate_after(1)
    assert any(size > 16 * KIB for size in zero_writes(disk)) == zero_ahead


@pytest.mark.parametrize("durability", ["fsync", "os"])
def test_zeros_stay_within_segments_and_behind_each_piece_of_a_group(durability, tmp_path):
    """A group is written in pieces of 512 KiB before compression, and these shrink to a few KiB."""
    dice = random.Random(1)
    with Log.open(tmp_path, create=True, durability=durability, compression="lz4", segment_size="300KiB") as log:
        log.writer.write_by_hand()
        heads = [dice.randbytes(dice.randrange(12 * KIB)) for _ in range(120)]
        for number, head in enumerate(heads):
            log.append(head + b"x" * (512 * KIB))
            if number % 2:
                log.flush()
        assert all(path.stat().st_size <= 301 * KIB for path in tmp_path.glob("wal-*"))
    with Log.open(tmp_path) as log:
        assert [payload[:-512 * KIB] for payload in log.payloads()] == heads


@pytest.mark.parametrize(("durability", "sizes", "is_zeroed"), [
    ("fsync", [64 * KIB] * 4, True), ("fsync", [256 * KIB], False), ("os", [64 * KIB] * 4, False),
    ("fsync", [64 * KIB] * 13, False)])     # The last leaves too little time before the roll.
def test_the_next_segment_is_zeroed_for_a_log_that_waits_for_syncs(durability, sizes, is_zeroed, tmp_path, monkeypatch):
    pretend_cores(monkeypatch, 1)       # test_log_fast_segments.py has the log without syncs that has a spare core.
    disk, dice = RecordingDisk(), random.Random(1)
    payloads = [dice.randbytes(size) for size in sizes]
    with Log.open(tmp_path, create=True, disk=disk, durability=durability, segment_size="1MiB") as log:
        for payload in payloads:
            log.append(payload).wait()
        assert log.writer.prepare()
        assert len(zero_writes(disk)) == 8 * is_zeroed
        while not log.writer.state["segments_made_ahead"]:
            payloads.append(dice.randbytes(64 * KIB))
            log.append(payloads[-1]).wait()
        for _ in range(2 * SMALL_GROUPS_MIN * is_zeroed):
            payloads.append(b"small")
            log.append(b"small").wait()
        assert len(zero_writes(disk)) == 8 * is_zeroed
    assert payloads_in(tmp_path) == payloads


@pytest.mark.simulated
def test_the_next_segment_is_zeroed_in_step_with_the_log_and_in_time(tmp_path):
    disk, payload, write_counts = RecordingDisk(), b"x" * (64 * KIB), []
    with Log.open(tmp_path, create=True, disk=disk, compression="none", segment_size="2MiB") as log:
        while len(log.segments()) < 3:
            before = disk.attempts("write")
            log.append(payload).wait()
            time.sleep(0.01)        # of simulated time, in which the pool does all that it is allowed to
            write_counts.append(disk.attempts("write") - before)
        assert log.writer.state["segments_made_ahead"] == 1
    assert len(zero_writes(disk)) == 16 and max(write_counts) == 6      # the entry, a header and 512 KiB of zeros


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EIO])
def test_a_failure_to_zero_the_next_segment_fails_no_append(error, tmp_path):
    disk = RecordingDisk()
    with Log.open(tmp_path, create=True, disk=disk, segment_size="1MiB") as log:
        log.append(b"early").wait()
        disk.fail("write", 3, error)
        assert not log.writer.prepare() and not list(tmp_path.glob(".kudutmp.newsegment*"))
        log.append(b"late").wait()
    assert payloads_in(tmp_path) == [b"early", b"late"]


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
