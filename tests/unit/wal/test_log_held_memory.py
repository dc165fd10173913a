"""What the log cache and the entries that a program keeps really hold, as malloc counts it."""
import asyncio
import ctypes
import gc
import itertools
import random
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest
from support.allocated import IS_REPORTED, allocated_bytes

from kudu_storage import Log
from kudu_storage._native.wal import drop_kept_batches

pytestmark = pytest.mark.skipif(not IS_REPORTED, reason="counting what is allocated takes mallinfo2(), of glibc 2.33")
KIB, MIB = 1 << 10, 1 << 20
STRIDE, COUNT = 500, 10_000


def held_bytes() -> int:
    gc.collect()
    drop_kept_batches()
    return allocated_bytes()


@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=pytest.mark.real_kernel)])
@pytest.mark.parametrize(("compression", "payload"), [
    ("snappy", random.Random(1).randbytes(8000)), ("zlib", random.Random(1).randbytes(8000)),
    ("snappy", random.Random(1).randbytes(4000).hex().encode()), ("lz4", random.Random(1).randbytes(8000)),
    ("snappy", b"small"), ("none", b"small")], ids=lambda value: value if isinstance(value, str) else len(value))
def test_the_cache_holds_what_it_counts(tmp_path: Path, compression: str, payload: bytes, shared: bool) -> None:
    def fill(count: int) -> None:
        for _ in range(count // 16):
            for _ in range(16):
                log.append(payload)
            log.flush()

    with Log.open(tmp_path, create=True, durability="os", compression=compression, cache_size="2MiB",
                  shared=shared) as log:
        fill(16)
        log.get(log.last.index)     # Without a reader the cache stays small.
        before = held_bytes() - log.stats()["cache_bytes"]
        fill(1800 * KIB // (len(payload) + 300))
        counted = log.stats()["cache_bytes"]
        assert counted > MIB
        assert held_bytes() - before < 1.2 * counted


def payload_of(index: int) -> bytes:
    return b"%0100d" % index


def some(entries: Iterable[Any]) -> list[Any]:
    return list(itertools.islice(entries, 0, COUNT, STRIDE))


def from_tail(log: Log) -> list[Any]:
    return some(log.tail(1, timeout=0))


def from_async_tail(log: Log) -> list[Any]:
    async def read() -> list[Any]:
        return [entry async for entry in log.tail(1, timeout=0) if entry.index % STRIDE == 1]

    return asyncio.run(read())


def from_consumer(log: Log) -> list[Any]:
    with log.consumer("reader") as consumer:
        return some(consumer)


def from_view(log: Log) -> list[Any]:
    with Log.open(log.path, read_only=True) as view:
        return some(view.read())


WAYS: dict[str, Callable[[Log], list[Any]]] = {
    "read": lambda log: some(log.read()),
    "list": lambda log: some(list(log.read())),
    "first": lambda log: [next(log.read(index)) for index in range(1, COUNT, STRIDE)],
    "get": lambda log: [log.get(index) for index in range(1, COUNT, STRIDE)],
    "payload": lambda log: some(entry.payload for entry in log.read()),
    "tail": from_tail, "async tail": from_async_tail, "consumer": from_consumer, "view": from_view}


@pytest.mark.parametrize("cache_size", [0, "16MiB"])
@pytest.mark.parametrize("way", WAYS)
def test_kept_entries_do_not_hold_their_neighbours(tmp_path: Path, way: str, cache_size: int | str) -> None:
    with Log.open(tmp_path, create=True, durability="os", cache_size=cache_size) as log:
        for first in range(1, COUNT, STRIDE):
            log.append_many([payload_of(index) for index in range(first, first + STRIDE)]).wait()
            log.get(first)
        kept = WAYS[way](log)
    assert [bytes(entry) for entry in kept] == [payload_of(index) for index in range(1, COUNT, STRIDE)]
    before = held_bytes()
    kept.clear()
    assert before - held_bytes() < 128 * KIB


@pytest.mark.parametrize("size", [100, 20 * KIB])
def test_a_payload_does_not_move_once_its_address_is_known(tmp_path: Path, size: int) -> None:
    def address(entry: Any) -> int:
        view = (ctypes.c_void_p * 16)()         # a Py_buffer, which begins with the address
        ctypes.pythonapi.PyObject_GetBuffer(ctypes.py_object(entry), view, 0)
        ctypes.pythonapi.PyBuffer_Release(view)
        return int(view[0])

    with Log.open(tmp_path, create=True, durability="os") as log:
        log.append_many([bytes(size)] * 10).wait()
        kept = [(entry, address(entry)) for entry in log.read()]
    assert all(address(entry) == first for entry, first in kept)
