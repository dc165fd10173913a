"""A program's subclass of Log sees the calls that one public method makes of another."""
from __future__ import annotations

import asyncio
import weakref

import pytest

from kudu_storage import Log
from kudu_storage.errors import Collected


class Recording(Log):
    def __init__(self, backend) -> None:
        self.used: set[str] = set()
        super().__init__(backend)

    def __getattribute__(self, name: str):
        if not name.startswith("_") and hasattr(Log, name):
            self.used.add(name)
        return super().__getattribute__(name)


def consume(log: Log) -> None:
    with log.consumer("mail") as consumer:
        consumer.commit(next(consumer))


@pytest.mark.parametrize(("call", "expected"), [
    (lambda log: log.truncate_after(1), "truncate_after flush first_index"),
    (lambda log: log.stats(), "stats durable first_index consumers"),
    (lambda log: list(log.payload_blocks()), "payload_blocks read first_index"),
    (lambda log: asyncio.run(log.aappend(b"x")), "aappend aappend_many"),
    (lambda log: asyncio.run(log.alast()), "alast last"),
    (lambda log: asyncio.run(log.aclose()), "aclose close"),
    (consume, "consumer tail get first_index"),
    (repr, "first_index"),
])
def test_public_methods_call_each_other_through_the_subclass(tmp_path, call, expected):
    with Recording.open(tmp_path, create=True, durability="os") as log:
        log.append_many([b"a", b"b"]).wait()
        log.used.clear()
        call(log)
        assert log.used == set(expected.split())


def test_reads_respect_an_overridden_first_index_in_a_segment_that_was_read_before(tmp_path):
    class Trimmed(Log):
        first_index = 2

    with Trimmed.open(tmp_path, create=True, cache_size=0) as log:
        for payload in b"a", b"b", b"c":
            log.append(payload).wait()
        assert list(log.payloads()) == [b"b", b"c"]
        for read in log.get, log.read, lambda index: next(log.tail(index)):
            with pytest.raises(Collected):
                read(1)


def test_automatic_gc_uses_the_method_of_the_subclass(tmp_path):
    with Recording.open(tmp_path, create=True, auto_gc=True) as log:
        assert "gc" in log.used


@pytest.mark.parametrize("reader_of", [Log.read, Log.tail])
def test_a_reader_keeps_its_log_alive_and_nothing_else_does(tmp_path, reader_of):
    log = Recording.open(tmp_path, create=True)
    log.append(b"a").wait()
    reader, reference = reader_of(log), weakref.ref(log)
    del log
    assert reference() is not None and bytes(next(reader)) == b"a"
    del reader
    assert reference() is None
    Log.open(tmp_path).close()
