"""Faults of stored files, and waiting for the scrub that must find them."""
import os
import time

from support.waiting import wait_until

FAST = {"scrub": 0.05, "scrub_rate": "1GiB"}


def flip(path, offset=None):
    """Flip a bit in place, by default in the middle. A second call undoes it."""
    with open(path, "r+b") as file:
        at = os.path.getsize(path) // 2 if offset is None else offset
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ 1]), at)


def make_unreadable(path):
    """Opening succeeds, and reading fails, also for root."""
    os.unlink(path)
    os.mkdir(path)


def halve(path):
    os.truncate(path, os.path.getsize(path) // 2)


def problems_of(store):
    """The problems after a pass that has begun since this call."""
    for _ in range(2):
        now = time.time()
        wait_until(lambda now=now: (store.stats()["scrub"]["last_pass"] or 0) > now, "a pass")
    return store.stats()["scrub"]["problems"]
