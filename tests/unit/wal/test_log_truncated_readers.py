"""Readers of a log that is cut behind what they have read: nothing that was removed is given, and they are told."""
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from consensus.transport._native import prepare_ops
from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.protos import message_class
from kudu_storage.errors import NotYetWritten

READERS: dict[str, Callable[[Log], Iterator[Any]]] = {
    "read": lambda log: log.read(), "payloads": lambda log: log.payloads(),
    "tail": lambda log: iter(log.tail(1, timeout=0))}


@pytest.fixture(params=["cache", "one segment", "many segments"])
def log(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Log]:
    """Ten entries, in the cache or on the disk only."""
    size = 8000 if request.param == "many segments" else 10
    options: dict[str, Any] = {} if request.param == "cache" else {"cache_size": 0}
    with Log.open(tmp_path / "log", create=True, durability="os", compression="none", segment_size="16KiB",
                  disk=RecordingDisk(), **options) as opened:
        for i in range(1, 11):
            opened.append(b"%0*d" % (size, i)).wait()
        yield opened


def number(entry: Any) -> int:
    return int(bytes(entry)[-9:])


@pytest.mark.parametrize("reader", READERS)
def test_a_reader_of_truncated_entries_raises_not_yet_written(log: Log, reader: str) -> None:
    entries = READERS[reader](log)
    assert [number(next(entries)) for _ in range(5)] == [1, 2, 3, 4, 5]
    log.truncate_after(2)
    with pytest.raises(NotYetWritten):
        next(entries)


@pytest.mark.parametrize("reader", ["read", "payloads"])
def test_a_reader_before_a_truncation_returns_the_remaining_entries_then_raises(log: Log, reader: str) -> None:
    entries = READERS[reader](log)
    assert number(next(entries)) == 1
    log.truncate_after(3)
    assert [number(next(entries)) for _ in range(2)] == [2, 3]
    with pytest.raises(NotYetWritten, match="while it was read"):
        next(entries)


@pytest.mark.parametrize("reader", READERS)
def test_a_reader_before_a_truncation_continues_with_new_entries(log: Log, reader: str) -> None:
    entries = READERS[reader](log)
    assert number(next(entries)) == 1
    log.truncate_after(2)
    log.append_many([b"30", b"40"]).wait()
    assert [number(next(entries)) for _ in range(3)] == [2, 30, 40]


def test_an_exhausted_reader_is_not_affected_by_a_truncation(log: Log) -> None:
    entries = log.read()
    assert [number(next(entries)) for _ in range(10)] == list(range(1, 11))
    log.truncate_after(2)
    assert list(entries) == []


def test_get_of_a_truncated_entry_raises_not_yet_written(log: Log) -> None:
    assert number(log.get(7)) == 7
    log.truncate_after(6)
    with pytest.raises(NotYetWritten):
        log.get(7)
    assert number(log.get(6)) == 6


def test_replaced_operations_are_not_returned_from_the_read_ahead_buffer(tmp_path: Path) -> None:
    with Log.open(tmp_path, create=True, durability="os", disk=RecordingDisk()) as log:
        log.append_many([b"%d" % i for i in range(1, 11)]).wait()
        [seventh] = log.read_batches(7, 7, 1000)
        entries, before = log.payloads(), log.payloads()
        assert [next(entries) for _ in range(8)][-1] == b"8"
        assert next(before) == b"1"
        log.append_entries(bytes(seventh), replace=True).wait()
        with pytest.raises(NotYetWritten):
            next(entries)
        assert [next(before) for _ in range(6)][-1] == b"7"
        with pytest.raises(NotYetWritten):
            next(before)


def test_an_entry_rewritten_during_a_lookup_is_not_reported_as_collected(tmp_path: Path,
                                                                         monkeypatch: pytest.MonkeyPatch) -> None:
    with Log.open(tmp_path, create=True, durability="os", cache_size=0) as log:
        log.append_many([b"1", b"2"]).wait()
        log.truncate_after(1)

        def locate(index: int, view: object) -> None:
            log.append(b"again").wait()         # after the look that did not find it

        monkeypatch.setattr(log._backend.writable().reading, "locate", locate)
        with pytest.raises(NotYetWritten, match="written again"):
            log._backend.writable().reading.source(log._backend.writable().view)(2, 2, 1)


def test_writes_beside_replaced_ones_are_passed_on_as_they_were_logged(tmp_path: Path) -> None:
    def write(term: int, index: int) -> Any:
        return message_class("kudu.consensus.ReplicateMsg")(
            id={"term": term, "index": index}, timestamp=index, op_type="WRITE_OP", write_request={"tablet_id": b"t"},
            request_id={"client_id": "c", "seq_no": index, "first_incomplete_seq_no": 0, "attempt_no": term})

    kept = [write(1, 1), write(2, 2), write(2, 3)]
    with Log.open(tmp_path, create=True, durability="os") as log:
        log.append_replicate(kept[0], write(1, 2)).wait()
        log.append_replicate(*kept[1:], replace=True).wait()
    with Log.open(tmp_path) as log:
        batch = message_class("kudu.log.LogEntryBatchPB").FromString(b"".join(log.read_batches(1, 3, 1000)))
        assert [entry.replicate for entry in batch.entry] == kept
        sent = b"".join(piece for piece, _ in log.prepare_batches(1, 3, 1000, prepare_ops))
        assert list(message_class("kudu.consensus.ConsensusRequestPB").FromString(sent).ops) == kept


def test_get_finds_entries_of_another_size_after_a_truncation(log: Log) -> None:
    assert [number(log.get(index)) for index in range(1, 11)] == list(range(1, 11))
    log.truncate_after(3)
    for i in range(104, 111):
        log.append(b"%03000d" % i).wait()
    assert [number(log.get(index)) for index in range(1, 11)] == [1, 2, 3, *range(104, 111)]
