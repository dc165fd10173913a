"""What log GC keeps and what it frees. A second opening of a shared log is a participant, as another process is."""
import contextlib
import errno
import math
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.waiting import wait_until

from kudu_storage import Log, RetentionPolicy
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.opid import OpId
from kudu_storage.errors import Collected, DiskError, WaitTimeout
from kudu_storage.wal.log_index import SLOTS_PER_CHUNK, read_slots
from kudu_storage.wal.shared.layout import Cell, Lock

CHUNK = "index.000000000"
both_kinds = pytest.mark.parametrize("shared", [False, True])


def opened(path, **options):
    return Log.open(path, create=True, segment_size="16KiB", compression="none", durability="os", **options)


def fill(log, count=6):
    """Each entry gets a segment."""
    for _ in range(count):
        log.append(bytes(10_000)).wait()


def fill_index(log):
    for count in 20_000, 1000:
        log.append_many([b"x"] * count).wait()


def held_bytes(directory):
    """The space of the directory's removed files that this process has open."""
    total = 0
    for link in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):
            if link.readlink().parent == directory and not (found := link.stat()).st_nlink:
                total += found.st_blocks * 512
    return total


# -- retention ---------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize("policy", [RetentionPolicy(seconds_min="12h"), RetentionPolicy(seconds_min=math.inf),
                                    RetentionPolicy(10**30, 10**30)])
def test_a_policy_binds_all_processes_for_as_long_as_its_own_lives(policy, is_first, tmp_path):
    with opened(tmp_path, shared=True, retention=policy if is_first else None) as first, \
            opened(tmp_path, shared=True, retention=None if is_first else policy) as second:
        service, viewer = (first, second) if is_first else (second, first)
        fill(viewer)
        assert not viewer.gc_plan().remove and not viewer.gc().segments and not service.gc().segments
        service.close()
        assert viewer.gc().segments == 5


def test_each_limit_is_the_strictest_of_any_process(tmp_path):
    policies = [None, RetentionPolicy(2), RetentionPolicy(4, seconds_min=1e-9), RetentionPolicy(3, seconds_min=3600)]
    with contextlib.ExitStack() as stack:
        logs = [stack.enter_context(opened(tmp_path, shared=True, retention=policy)) for policy in policies]
        fill(logs[0])
        assert "less than 3600 s ago" in logs[0].gc().blocked_by
        for kept in 4, 2, 1:
            logs.pop().close()
            assert len(logs[0].gc().kept) == kept


@pytest.mark.simulated
def test_only_a_stricter_process_waits_for_a_log_gc_in_progress(tmp_path):
    with opened(tmp_path, shared=True) as log, log._backend.writable()._files.locks.holding(Lock.RETENTION):
        opened(tmp_path, shared=True).close()
        with ThreadPoolExecutor(1) as thread, pytest.raises(WaitTimeout, match="removing segments"):
            thread.submit(opened, tmp_path, shared=True, retention=RetentionPolicy(4), timeout=2).result()


# -- the first index ---------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("first_sequence", [1, 3])
@pytest.mark.parametrize("holder", ["consumer", "reset", "anchor", "earlier anchor"])
def test_what_can_be_read_after_a_killed_log_gc_can_be_retained(holder, first_sequence, tmp_path):
    with opened(tmp_path, shared=True) as log, opened(tmp_path, shared=True) as other:
        fill(log)
        log.consumer("old", from_index=7).close()
        if holder == "earlier anchor":
            log.anchor(first_sequence, "audit")
        page = other._backend.writable()._page
        page.store(Cell.ANCHOR_FLOOR, 6), page.store(Cell.FIRST_SEQUENCE, first_sequence)
        if holder == "consumer":
            log.consumer("new").close()
        elif holder == "reset":
            log.reset_consumer("old", log.first_index)
        elif holder == "anchor":
            log.anchor(log.first_index, "audit")
        assert holder != "anchor" or page.load(Cell.ANCHOR_FLOOR) == first_sequence
        assert other.gc().segments == first_sequence - 1
        assert len(list(log.read())) == len(list(tmp_path.glob("wal-*"))) == 7 - first_sequence


@pytest.mark.parametrize("then", ["gc", "truncation"])
@pytest.mark.parametrize(("call", "number"), [("unlink", errno.EIO), ("sync_dir", errno.EMFILE)])
def test_a_failed_log_gc_leaves_one_first_index_and_is_finished_later(call, number, then, tmp_path):
    with opened(tmp_path, disk=(disk := RecordingDisk())) as log:
        fill(log)
        disk.fail(call, 2, number)
        with pytest.raises(DiskError):
            log.gc()
        with pytest.raises(Collected):
            log.get(log.first_index - 1)
        log.anchor(log.first_index, "audit")
        log.append(b"x").wait()
        log.gc() if then == "gc" else log.truncate_after(6)
        assert next(log.consumer("mail")).index == 6 and len(list(tmp_path.glob("wal-*"))) == 1


# -- space -------------------------------------------------------------------------------------------------------------
def test_a_log_of_one_entry_is_small_also_without_holes(tmp_path):
    with opened(tmp_path) as log:
        log.append(b"x")
    assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 16 << 10


@both_kinds
def test_the_index_keeps_only_the_slots_of_retained_entries(shared, tmp_path):
    with opened(tmp_path, shared=shared) as log:
        fill_index(log)
    full = (tmp_path / CHUNK).read_bytes()
    for removed in 1, 0:        # The second time, it is as an earlier release has left it.
        (tmp_path / CHUNK).write_bytes(full)
        with opened(tmp_path, shared=shared) as log:
            assert log.gc().segments == removed and (tmp_path / CHUNK).stat().st_blocks * 512 < 64 << 10
            assert any(read_slots(tmp_path, 20_001, 20_001))


def test_the_index_shrinks_on_a_file_system_that_cannot_punch_holes(tmp_path):
    with opened(tmp_path, disk=(disk := RecordingDisk()), cache_size=0) as log:
        fill_index(log)
        disk.fail("punch_hole", 1, errno.EOPNOTSUPP)
        assert log.gc().segments and not (tmp_path / CHUNK).stat().st_size and bytes(log.get(20_500)) == b"x"


def test_a_chunk_is_freed_although_a_read_only_log_has_it_open(tmp_path):
    with opened(tmp_path, begin=OpId(1, SLOTS_PER_CHUNK - 20_000)) as log:
        fill_index(log)
    with opened(tmp_path) as log, Log.open(tmp_path, read_only=True) as view:
        view.get(view.first_index)
        assert log.gc().segments and held_bytes(tmp_path) < 16 << 10


@pytest.mark.parametrize("call", ["get", "append"])
def test_an_idle_process_lets_go_of_removed_segments(call, tmp_path):
    with opened(tmp_path, shared=True) as log, opened(tmp_path, shared=True) as idle:
        fill(log)
        idle.get(2) if call == "get" else fill(idle, 1)
        fill(log)
        log.gc()
        wait_until(lambda: not held_bytes(tmp_path))
        assert idle.append(b"x").wait().last == log.last


@pytest.mark.real_kernel
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_a_forked_child_keeps_no_segment_of_its_parents_lookups(tmp_path):
    with opened(tmp_path) as log:
        fill(log)
        log.get(1)
        (tmp_path / "wal-000000001").unlink()
        if not (pid := os.fork()):
            os._exit(bool(held_bytes(tmp_path)))
        assert os.waitpid(pid, 0)[1] == 0 and held_bytes(tmp_path)
