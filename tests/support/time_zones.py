"""Runs a part of a test on a machine in another time zone."""
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock


@contextmanager
def local_zone(name: str) -> Iterator[None]:
    """`name` is a value of TZ, such as "UTC" or "EST5". Child processes inherit it."""
    try:
        with mock.patch.dict(os.environ, TZ=name):
            time.tzset()
            yield
    finally:
        time.tzset()
