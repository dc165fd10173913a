"""Batches that nobody waits for: they wait for company, and are written when somebody says so."""
import os
import random
import select
import time
from pathlib import Path

import pytest

from kudu_storage import Log
from kudu_storage._native.base import pool_threads
from kudu_storage._native.wal import encode_commits

DEADLINE_S = 30.0


def commit_of(index: int) -> bytes:
    return encode_commits([(1, index, index, 0, 10, None)])


def test_a_lazy_batch_is_written_with_the_next_batch(tmp_path: Path) -> None:
    with Log.open(tmp_path / "log", create=True) as log:
        log.append(b"operation").wait()
        groups = log.stats()["groups"]
        lazy = log.writer.append_entries(commit_of(1), lazy=True)
        assert not lazy.done
        log.append(b"next").wait()
        assert lazy.done and log.stats()["groups"] == groups + 1


@pytest.mark.real_time
def test_a_lazy_batch_is_written_on_request(tmp_path: Path) -> None:
    fd = os.eventfd(0)
    try:
        with Log.open(tmp_path / "log", create=True) as log:
            log.append(b"operation").wait()
            log.writer.set_async(fd, None)
            lazy = log.writer.append_entries(commit_of(1), lazy=True)
            assert not log.writer.arm(lazy)
            log.writer.hurry()
            assert select.select([fd], [], [], DEADLINE_S)[0] and lazy.done
            log.writer.set_async(-1, None)
    finally:
        os.close(fd)


def test_close_writes_lazy_batches(tmp_path: Path) -> None:
    with Log.open(tmp_path / "log", create=True) as log:
        log.append(b"operation").wait()
        lazy = log.writer.append_entries(commit_of(1), lazy=True)
    assert lazy.done


def test_small_writes_run_inline_and_large_ones_go_to_the_pool(tmp_path: Path) -> None:
    with Log.open(tmp_path / "log", create=True, durability="os", compression="none") as log:
        assert log.writer.leave_alone()
        first = log.append(b"first")
        assert not log.writer.write_here() and not first.done       # a segment must be made
        first.wait()
        deadline = time.monotonic() + DEADLINE_S
        while not log.writer.write_here():          # until the pool has let go of the log
            assert time.monotonic() < deadline
        second = log.append(b"second")
        assert not second.done and log.writer.write_here() and second.done
        large = log.append(bytes(1 << 20))
        assert not log.writer.write_here() and not large.done
        large.wait()
        assert [bytes(entry) for entry in log.read()][:2] == [b"first", b"second"]


@pytest.mark.real_time
def test_a_log_that_must_sync_never_writes_inline(tmp_path: Path) -> None:
    with Log.open(tmp_path / "log", create=True) as log:
        log.append(b"first").wait()
        assert not log.writer.leave_alone()
        deadline = time.monotonic() + DEADLINE_S
        while len(set(pool_threads())) != 1:        # until the pool has let go of the log
            assert time.monotonic() < deadline
        lazy = log.writer.append_entries(commit_of(1), lazy=True)
        assert not log.writer.write_here() and not lazy.done


def test_incompressible_data_is_stored_raw_and_compression_resumes(tmp_path: Path) -> None:
    noise = [random.Random(size).randbytes(size) for size in range(5000, 5600)]     # each remainder by 255
    with Log.open(tmp_path, create=True, durability="os") as log:
        for payload in noise:
            log.append(payload).wait()
        before = log.writer.state["bytes_written"]
        for _ in range(100):
            log.append(bytes(5000)).wait()
        assert log.writer.state["bytes_written"] - before < 10 * 5000
    with Log.open(tmp_path) as log:
        assert [bytes(entry.payload) for entry in log.read(from_index=1)] == noise + [bytes(5000)] * 100
