"""A tablet's writes, encoded in the log's own memory: the same bytes as what RowBatch.replicate() gives."""
import contextlib
import errno
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from kudu_storage import Log
from kudu_storage._native.rows import RowBatch
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.opid import OpId
from kudu_storage.errors import BadFormat, InternalError, InvalidArgument, LogBackpressure, LogClosed, NoSpace
from kudu_storage.schema import types
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import ColumnSchema, Schema

SCHEMA = Schema((ColumnSchema("key", types.BY_NAME["INT64"], is_key=True),
                 ColumnSchema("value", types.BY_NAME["STRING"], nullable=True)))
TABLET, SCHEMA_BYTES = b"0123456789abcdef" * 2, b"a serialised schema"
LONG = 5000                 # rows that are copied without the interpreter's lock


def rows(count: int) -> RowBatch:
    batch = RowBatch(SCHEMA)
    for key in range(count):
        batch.add(int(RowOp.INSERT), (key, None if key % 7 == 3 else f"value {key}" * 3))
    return batch


def open_log(path: Path, **options: Any) -> Log:
    return Log.open(path, create=True, **{"compression": "none", "durability": "os", **options})


def append(log: Log, batch: RowBatch, index: int, term: int = 1) -> Any:
    return batch.append_to(log.writer, TABLET, SCHEMA_BYTES, term, index, 1000 + index)


@pytest.mark.parametrize("compression", ["none", "lz4", "zlib"])
@pytest.mark.parametrize("count", [0, 1, 50, LONG])
def test_a_write_encoded_in_place_has_the_same_bytes_as_a_copied_one(count: int, compression: str,
                                                                     tmp_path: Path) -> None:
    batch = rows(count)
    with open_log(tmp_path / "log", compression=compression, cache_size=0) as log:
        token = append(log, batch, 1)
        log.append_replicate(batch.replicate(TABLET, SCHEMA_BYTES, 1, 2, 1001))
        log.flush()
        assert (token.first, token.last) == (OpId(1, 1), OpId(1, 1))
        first, second = (bytes(*log.read_batches(index, index, 1 << 30)) for index in (1, 2))
        assert [(entry.index, entry.term, entry.timestamp) for entry in log.read()] == [(1, 1, 1001), (2, 1, 1001)]
    assert len(first) >= batch.size_bytes
    # They differ in the operation's index alone.
    assert [(a, b) for a, b in zip(first, second, strict=True) if a != b] == [(1, 2)]


@pytest.mark.parametrize("index", [0, 1, 3, 2**62])
def test_a_write_with_an_unexpected_index_is_not_queued(index: int, tmp_path: Path) -> None:
    with open_log(tmp_path / "log") as log:
        assert append(log, rows(1), 1) is not None
        assert append(log, rows(1), index) is None
        assert log.last == OpId(1, 1)
        assert append(log, rows(1), 2).wait().last == OpId(1, 2)


def test_writes_of_several_threads_get_an_index_each(tmp_path: Path) -> None:
    batches, each = [rows(LONG) for _ in range(4)], 20

    def write(log: Log, batch: RowBatch) -> list[int]:
        mine: list[int] = []
        while len(mine) < each:
            try:
                token = append(log, batch, log.last.index + 1)
            except LogBackpressure:
                log.flush()
                continue
            if token is not None:
                mine.append(token.last_index)
        return mine

    with open_log(tmp_path / "log") as log, ThreadPoolExecutor(len(batches)) as pool:
        indexes = sorted(index for part in pool.map(lambda batch: write(log, batch), batches) for index in part)
        log.flush()
        assert indexes == [entry.index for entry in log.read()] == list(range(1, len(batches) * each + 1))


def test_a_write_of_a_former_term_is_refused(tmp_path: Path) -> None:
    with open_log(tmp_path / "log") as log:
        log.term = 5
        with pytest.raises(BadFormat, match="an entry of term 4 comes after one of term 5"):
            append(log, rows(1), 1, term=4)
        assert append(log, rows(1), 1, term=6).wait().last == OpId(6, 1)
        assert log.term == 6


def test_later_entries_have_later_timestamps_than_a_write(tmp_path: Path) -> None:
    with open_log(tmp_path / "log") as log:
        coming = (1 << 63) + 5
        rows(1).append_to(log.writer, TABLET, SCHEMA_BYTES, 1, 1, coming)
        log.append(b"after it").wait()
        assert log.get(2).timestamp == coming + 1


def test_a_write_that_exceeds_the_queue_changes_nothing(tmp_path: Path) -> None:
    disk = RecordingDisk()
    with open_log(tmp_path / "log", queue_size="64KiB", durability="fsync", disk=disk) as log:
        disk.hold("sync")
        try:
            first = append(log, rows(LONG), 1)          # one batch is taken whatever its size
            with pytest.raises(LogBackpressure):
                append(log, rows(1), 2)
            assert log.last == OpId(1, 1)
        finally:
            disk.release()
        first.wait()
        assert append(log, rows(1), 2).wait().last == OpId(1, 2)


def test_a_write_to_a_closed_log_is_refused(tmp_path: Path) -> None:
    with open_log(tmp_path / "log") as log:
        pass
    with pytest.raises(LogClosed):
        append(log, rows(1), 1)


def test_a_write_above_the_limit_of_a_batch_is_refused(tmp_path: Path) -> None:
    with open_log(tmp_path / "log") as log, pytest.raises(InvalidArgument, match="above the limit"):
        rows(1).append_to(log.writer, TABLET, bytes(257 << 20), 1, 1, 1)


def test_writes_that_depend_on_one_that_hit_a_full_disk_are_refused(tmp_path: Path) -> None:
    disk = RecordingDisk()
    with open_log(tmp_path / "log", disk=disk) as log:
        append(log, rows(1), 1).wait()
        disk.fail("write", 1, errno.ENOSPC)
        lost = append(log, rows(1), 2)
        with pytest.raises(NoSpace):
            lost.wait()
        assert log.last == OpId(1, 1)
        for _ in range(2):                          # there is space again
            with pytest.raises(NoSpace):
                rows(1).append_to(log.writer, TABLET, SCHEMA_BYTES, 1, 2, 1002, lost)
        assert log.last == OpId(1, 1)
        again = append(log, rows(1), 2)
        assert rows(1).append_to(log.writer, TABLET, SCHEMA_BYTES, 1, 3, 1003, again).wait().last == OpId(1, 3)


@pytest.mark.slow
@pytest.mark.parametrize("compression", ["none", "zlib"])
def test_a_term_raised_during_a_write_is_kept(compression: str, tmp_path: Path) -> None:
    """While an entry is copied or compressed, another thread may go on."""
    batch, payload = rows(100_000), os.urandom(2 << 20)
    with open_log(tmp_path / "log", compression=compression, queue_size="256MiB") as log, ThreadPoolExecutor(1) as pool:
        for term in range(2, 12):
            raised = pool.submit(setattr, log, "term", term)
            if compression == "none":
                with contextlib.suppress(BadFormat):
                    append(log, batch, log.last.index + 1, term=log.term)
            else:
                log.append(payload)
            raised.result()
            assert log.term == term
            assert log.append(b"").wait().last.term == term


@pytest.mark.slow
def test_a_batch_cannot_change_while_it_is_copied(tmp_path: Path) -> None:
    batch = rows(200_000)
    with open_log(tmp_path / "log", queue_size="256MiB") as log, ThreadPoolExecutor(1) as pool:
        for index in range(1, 6):
            count = batch.count
            added = pool.submit(batch.add, int(RowOp.INSERT), (10**6 + index, "one more"))
            append(log, batch, index)
            refused = added.exception() is not None
            assert not refused or isinstance(added.exception(), InternalError)
            assert batch.count == count + (not refused)
        log.flush()
