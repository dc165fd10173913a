"""A fast log without syncs has its next segment filled with zeros, but only where that can pay."""
import errno
import random
import shutil
import time

import pytest
from support.wal.fast_logs import enter_filled_segment, fill_segment, pretend_cores, zeros_for_next_segment

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import NoSpace

KIB = 1024
SEGMENT_BYTES = 1024 * KIB


class Appender:
    """Appends random payloads to a new log, and remembers them."""

    def __init__(self, path, size=40 * KIB, **options):
        self.disk, self.size, self.payloads, self.dice = RecordingDisk(), size, [], random.Random(1)
        self.log = Log.open(path, create=True, disk=self.disk,
                            **{"durability": "os", "compression": "none", "segment_size": SEGMENT_BYTES, **options})

    def __call__(self):
        self.log.append(payload := self.dice.randbytes(self.size)).wait()
        self.payloads.append(payload)

    def next_zeros(self):
        return zeros_for_next_segment(self.log, self.disk, self)


@pytest.fixture(autouse=True)
def two_cores(monkeypatch):
    pretend_cores(monkeypatch, 2)


@pytest.mark.simulated
@pytest.mark.parametrize(("cores", "options", "is_filled"), [
    (2, {}, True), (2, {"size": 4 * KIB}, True), (1, {}, False), (1.5, {}, False), (2, {"zero_ahead": False}, False),
    (2, {"size": 200 * KIB}, False), (2, {"durability": "interval:10s"}, False)], ids=str)
def test_the_next_segment_is_filled_only_where_it_pays(tmp_path, monkeypatch, cores, options, is_filled):
    pretend_cores(monkeypatch, cores)
    with (append := Appender(tmp_path, **options)).log:
        append()
        zero_bytes = append.next_zeros()
    assert zero_bytes > SEGMENT_BYTES - KIB if is_filled else zero_bytes == 0


@pytest.mark.simulated
@pytest.mark.parametrize("disturb", [Log.sync, lambda log: time.sleep(0.3)], ids=["a sync", "a pause"])
def test_no_zeros_follow_a_segment_in_which_they_could_have_reached_the_disk(tmp_path, disturb):
    with (append := Appender(tmp_path)).log as log:
        append()
        assert append.next_zeros()
        disturb(log)
        assert not append.next_zeros()
        assert append.next_zeros()


@pytest.mark.simulated
def test_the_pool_fills_the_next_segment_at_once_and_syncs_nothing(tmp_path):
    with (append := Appender(tmp_path)).log as log:
        append()
        fill_segment(log, append)
        append()
        mark = len(append.disk)
        time.sleep(0.01)        # of simulated time, in which the pool does all that it is allowed to
        assert log.stats()["segment_ahead"] and log.stats()["offset"] < SEGMENT_BYTES // 4
        assert {kind for kind, *_ in append.disk.calls()[mark:]} <= {"unlink", "open", "allocate", "write"}


@pytest.mark.also_encrypted
@pytest.mark.parametrize("size", [4 * KIB, 40 * KIB])
def test_a_filled_segment_is_read_while_it_is_active_and_after_a_kill(tmp_path, size):
    with (append := Appender(tmp_path / "log", size)).log as log:
        enter_filled_segment(log, append.disk, append)
        for _ in range(5):
            append()
        log.writer.prepare()
        with Log.open(tmp_path / "log", read_only=True) as view:
            assert list(view.payloads()) == append.payloads
        shutil.copytree(tmp_path / "log", tmp_path / "killed")
    for name in ("log", "killed"):
        with Log.open(tmp_path / name) as log:
            assert list(log.payloads()) == append.payloads
        assert not list((tmp_path / name).glob(".kudutmp.newsegment*"))


@pytest.mark.simulated
def test_a_full_disk_in_a_filled_segment_fails_one_append_and_frees_the_next_segment(tmp_path):
    with (append := Appender(tmp_path)).log as log:
        enter_filled_segment(log, append.disk, append)
        time.sleep(0.01)
        assert log.stats()["segment_ahead"]
        append.disk.fail("write", 1, errno.ENOSPC, partial=1000)
        with pytest.raises(NoSpace):
            append()
        assert not list(tmp_path.glob(".kudutmp.newsegment*"))
        fill_segment(log, append)
    with Log.open(tmp_path) as log:
        assert list(log.payloads()) == append.payloads
