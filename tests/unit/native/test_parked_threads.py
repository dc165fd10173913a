"""A child that was forked without Python's hooks can start threads, although its parent's were waiting for locks."""
from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.real_time

PROGRAM = """
import ctypes, gc, os, signal, sys, threading
from pathlib import Path
from kudu_storage import Log

def is_asleep(thread):
    return Path(f"/proc/self/task/{thread.native_id}/stat").read_text().rpartition(") ")[2][0] == "S"

def start_waiters():
    locks = [threading.Lock() for _ in range(64)]
    threads = [threading.Thread(target=lock.acquire, daemon=True) for lock in locks]
    for lock, thread in zip(locks, threads):
        lock.acquire()
        thread.start()
    return locks, threads

def wait_for_each_bucket():
    for lock in [threading.Lock() for _ in range(2000)]:
        lock.acquire()
        assert not lock.acquire(timeout=1e-6)

sys.setswitchinterval(1000)     # A new thread keeps the GIL until it waits for its lock.
_, parents_threads = start_waiters()
while not all(map(is_asleep, parents_threads)):
    pass
if not ctypes.PyDLL(None).fork():
    signal.alarm(60)            # A corrupt table can also hang it.
    for _ in range(3):
        locks, threads = start_waiters()
        wait_for_each_bucket()
        gc.collect()
        for lock, thread in zip(locks, threads):
            lock.release()
            thread.join()
    os._exit(7)
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_new_threads_may_reuse_the_stacks_of_the_parents_waiters() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], text=True, capture_output=True, check=True)
    assert done.stdout == "7\n", done.stderr
