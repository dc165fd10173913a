"""A lack of space or of file descriptors refuses a call, leaves nothing behind, and passes."""
import asyncio
import contextlib
import errno
import os
import subprocess
import sys

import pytest
from support.files.descriptors import spare_descriptors

from kudu_storage import Log
from kudu_storage._native.base import Disk
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import DiskError
from kudu_storage.wal.consumer_positions import consumer_path
from kudu_storage.wal.number_file import NumberFile

both_kinds = pytest.mark.parametrize("shared", [False, True])


def filled(path, count=6, **options):
    log = Log.open(path, create=True, segment_size="16KiB", compression="none", durability="os", cache_size=0,
                   **options)
    for _ in range(count):
        log.append(bytes(10_000)).wait()
    return log


# -- space -------------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("call", ["write", "sync", "sync_dir"])
def test_a_refused_consumer_leaves_nothing_behind(call, tmp_path):
    with filled(tmp_path, disk=(disk := RecordingDisk())) as log:
        disk.fail(call, 1, errno.ENOSPC)
        with pytest.raises(DiskError):
            log.consumer("mail")
    with Log.open(tmp_path) as log:
        assert not log.consumers()


@pytest.mark.parametrize(("stored", "position"), [(0, 1), (9, 7)])
def test_a_position_that_opening_cannot_correct_skips_no_entry(stored, position, tmp_path):
    filled(tmp_path).close()
    NumberFile(consumer_path(str(tmp_path), "mail")).write(stored, Disk())
    (disk := RecordingDisk()).fail("write", 1, errno.ENOSPC, onwards=True)
    with Log.open(tmp_path, disk=disk) as log:
        assert log.consumers()["mail"].position == position
        disk.fail("write", 0, 0)
        log.append_many([b"x"] * 5)
    with Log.open(tmp_path) as log:
        assert log.consumers()["mail"].position <= position


# -- descriptors -------------------------------------------------------------------------------------------------------
def commit(log):
    with log.consumer("mail", timeout=0) as mail:
        mail.commit(next(mail))


@both_kinds
@pytest.mark.parametrize("key", [None, bytes(32)], ids=["plain", "encrypted"])
@pytest.mark.parametrize("call", [lambda log: log.gc(), lambda log: log.truncate_after(3), commit],
                         ids=["gc", "truncation", "consumer"])
def test_a_call_without_descriptors_does_not_poison_the_log(call, key, shared, tmp_path):
    with filled(tmp_path, shared=shared, key=key) as log:
        log.segments()
        for count in range(8):
            with spare_descriptors(count), contextlib.suppress(DiskError):
                call(log)
                break
            log.flush()
        assert 0 < count < 7
        assert log.append(b"x").wait() and list(log.payloads())[-1] == b"x"


def test_an_iterator_goes_on_once_there_are_descriptors(tmp_path):
    with filled(tmp_path) as log:
        entries = log.read()
        with spare_descriptors(0), pytest.raises(DiskError):
            next(entries)
        assert len(list(entries)) == 6


@pytest.mark.parametrize("gap_count", [0, 1, 2])
def test_lookups_leave_descriptors_for_appends(gap_count, tmp_path):
    low = [os.open(os.devnull, os.O_RDONLY) for _ in range(gap_count)]
    with filled(tmp_path, 30) as log, spare_descriptors(16):
        for fd in low:
            os.close(fd)
        assert all(log.get(index).index == index for index in range(1, 31))
        assert log.append(bytes(10_000)).wait().last.index == 31


@both_kinds
def test_waiting_tasks_share_a_descriptor(shared, tmp_path):
    async def run():
        before = len(os.listdir("/proc/self/fd"))
        readers = [asyncio.ensure_future(anext(log.tail(2))) for _ in range(50)]
        assert [entry async for entry in log.tail(2, timeout=0.01)] == []
        assert len(os.listdir("/proc/self/fd")) <= before + 1
        readers.pop(0).cancel()
        await log.aappend(b"x")
        assert set(map(bytes, await asyncio.gather(*readers))) == {b"x"}
        await asyncio.gather(*(log.aappend(bytes(4000)) for _ in range(100)))

    with filled(tmp_path, 1, shared=shared, queue_size="16KiB") as log, spare_descriptors(24):
        asyncio.run(run())
        assert log.last.index == 102


@both_kinds
@pytest.mark.real_time
def test_waiting_greenlets_leave_descriptors_for_appends(shared, tmp_path):
    pytest.importorskip("gevent")
    program = f"""if True:
        from gevent import joinall, monkey, spawn
        monkey.patch_all()
        import os, resource
        from kudu_storage import Log
        resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
        with Log.open({str(tmp_path)!r}, create=True, shared={shared}, segment_size="16KiB", queue_size="64KiB",
                      when_full="wait") as log:
            readers = [spawn(lambda: next(log.tail()).index) for _ in range(200)]
            writers = [spawn(lambda: log.append(os.urandom(1000)).wait()) for _ in range(200)]
            joinall(readers + writers, raise_error=True)
            print(log.last.index)
        """
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False,
                          env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))})
    assert done.stdout == "200\n", done.stderr
