"""The dense index: chunks of real servers, ours against a model of them, cuts, and all that can be wrong."""
import contextlib
import errno
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.fixtures import fixtures_root
from support.wal import wal_format as spec
from support.wal.index_model import Slots, put_slot, slots_of, write_index

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import message_class
from kudu_storage.errors import DiskError, InvalidArgument, NotFound
from kudu_storage.wal.log_index import (
    SLOT_BYTES,
    SLOTS_PER_CHUNK,
    chunk_name,
    clear_above,
    list_chunks,
    read_slots,
    remove_below,
)
from kudu_storage.wal.reader import Segment, list_segments, open_segment

REPLAY = Path(__file__).resolve().parents[2] / "golden" / "replay"


# -- logs to index -----------------------------------------------------------------------------------------------------
def replicate(term: int, index: int) -> Any:
    entry: Any = message_class("kudu.log.LogEntryPB")(type=1)
    entry.replicate.id.term, entry.replicate.id.index = term, index
    entry.replicate.timestamp, entry.replicate.op_type = 4096, 1
    return entry


def commit(term: int, index: int) -> Any:
    entry: Any = message_class("kudu.log.LogEntryPB")(type=2)
    entry.commit.op_type = 1
    entry.commit.commited_op_id.term, entry.commit.commited_op_id.index = term, index
    return entry


def header(sequence: int) -> Any:
    made: Any = message_class("kudu.log.LogSegmentHeaderPB")(tablet_id=b"t", sequence_number=sequence)
    made.schema.SetInParent()
    return made


def write_log(directory: Path, segments: list[list[list[Any]]], *, codec: spec.Codec = spec.Codec.LZ4) -> Slots:
    """Segments of batches of entries, numbered from 1, all but the last one closed; the slots they must give."""
    for sequence, batches in enumerate(segments, start=1):
        footer = spec.footer_of(batches) if sequence < len(segments) else None
        data = spec.build_segment(header(sequence), batches, codec, footer=footer)
        (directory / f"wal-{sequence:09d}").write_bytes(data)
    return slots_of(directory)


@contextlib.contextmanager
def opened(directory: Path) -> Iterator[list[Segment]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(open_segment(file.path)) for file in list_segments(directory)]


def chunk_slots(path: Path) -> Slots:
    """All used slots of a chunk, without the reader. Chunks are sparse: only what has data is read."""
    number, found = int(path.name.split(".")[1]), {}
    with open(path, "rb") as file:
        size, at = os.fstat(file.fileno()).st_size, 0
        while at < size:
            try:
                at = os.lseek(file.fileno(), at, os.SEEK_DATA)
            except OSError:
                break
            end = os.lseek(file.fileno(), at, os.SEEK_HOLE)
            first = at // SLOT_BYTES
            data = os.pread(file.fileno(), end - first * SLOT_BYTES, first * SLOT_BYTES)
            for slot in range(len(data) // SLOT_BYTES):
                fields = struct.unpack_from("<qQQ", data, slot * SLOT_BYTES)
                if any(fields):
                    found[number * SLOTS_PER_CHUNK + first + slot] = fields
            at = end
    return found


def all_slots(directory: Path) -> Slots:
    found: Slots = {}
    for path in sorted(directory.glob("index.*")):
        found.update(chunk_slots(path))
    return found


def ops(*ids: tuple[int, int]) -> list[list[Any]]:
    """Batches of one REPLICATE each."""
    return [[replicate(*op)] for op in ids]


# -- chunks of real servers --------------------------------------------------------------------------------------------
def real_directories() -> list[Path]:
    stored = fixtures_root()
    roots = [REPLAY, *([stored / "kudu-fixtures"] if stored else [])]
    return sorted(path.parent for root in roots for path in root.glob("*/*/wals/*/index.000000000")
                  if path.parts[-5] != "damaged")


def case_name(directory: Path) -> str:
    return "/".join((directory.parts[-4], directory.parts[-3], directory.name[:4]))


@pytest.mark.parametrize("directory", real_directories(), ids=case_name)
def test_the_model_gives_the_index_that_kudu_wrote(directory: Path) -> None:
    """Slot by slot, for operations that the segments still hold: of the stored chunks only the unused end is cut off.

    A server's chunk can have two kinds of slots beyond ours: those of operations whose segments were collected (a chunk
    is removed only as a whole; s16 has some), and, where a log ends below operations that were replaced, those above
    its end, which nobody clears (no stored log ends so).
    """
    ours, theirs = slots_of(directory), chunk_slots(directory / "index.000000000")
    first_kept = min(ours)
    collected = {index: slot for index, slot in theirs.items() if index < first_kept}
    assert ours == {index: slot for index, slot in theirs.items() if index >= first_kept}
    first_segment = min(file.sequence or 0 for file in list_segments(directory))
    assert all(sequence < first_segment for _, sequence, _ in collected.values())
    assert bool(collected) == ("s16" in str(directory))


def test_the_reader_finds_every_slot_of_a_real_chunk_and_the_batch_it_names() -> None:
    (directory,) = (REPLAY / "r03_replaced_ops" / "t1" / "wals").iterdir()
    known = chunk_slots(directory / "index.000000000")
    with opened(directory) as segments:
        for index, (term, sequence, offset) in known.items():
            assert read_slots(directory, index, index) == struct.pack("<qQQ", term, sequence, offset)
            (batch,) = segments[0].batch_at(offset)
            entries = message_class("kudu.log.LogEntryBatchPB").FromString(batch).entry  # type: ignore[attr-defined]
            assert (term, index) in [(e.replicate.id.term, e.replicate.id.index) for e in entries]


@pytest.mark.parametrize("before", [0, SLOTS_PER_CHUNK - 20])
def test_the_writer_fills_the_index_as_the_model_does(tmp_path: Path, before: int) -> None:
    with Log.open(tmp_path, create=True, begin=OpId(1, before) if before else None, segment_size="16KiB",
                  compression="none") as log:
        for count in range(1, 10):
            log.append_many([bytes(1000)] * count).wait()
    assert all_slots(tmp_path) == slots_of(tmp_path) and len(all_slots(tmp_path)) == 45


# -- reading what is not right -----------------------------------------------------------------------------------------
def test_missing_short_or_unreadable_chunks_give_fewer_slots(tmp_path: Path) -> None:
    (tmp_path / chunk_name(0)).write_bytes(b"x" * (6 * SLOT_BYTES))
    (tmp_path / chunk_name(1)).mkdir()
    assert read_slots(tmp_path, 5, 9) == b"x" * SLOT_BYTES
    assert [read_slots(tmp_path, i, i) for i in (6, SLOTS_PER_CHUNK, 2 * SLOTS_PER_CHUNK, (1 << 63) - 1)] == [b""] * 4


def test_a_seek_crosses_from_one_chunk_to_the_next_without_a_scan(tmp_path: Path) -> None:
    with Log.open(tmp_path, create=True, begin=OpId(1, SLOTS_PER_CHUNK - 5), compression="none") as log:
        for number in range(9):
            log.append(b"entry %d" % number).wait()
        log.writer.roll(1)
        path = tmp_path / "wal-000000001"
        path.write_bytes(path.read_bytes().replace(b"entry 6", b"corrupt"))     # A scan would fail here.
        assert bytes(log.get(log.last.index)) == b"entry 8"


def test_negative_indexes_are_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument):
        clear_above(tmp_path, -1)


@pytest.mark.parametrize("name", ["index.00000000", "index.0000000000", "index.000000000.kudutmp.x", "index.00000000a",
                                  "xindex.000000000", "index.000000000 "])
def test_only_the_names_that_kudu_gives_are_chunks(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_bytes(b"")
    (tmp_path / "index.1234567890").write_bytes(b"")
    assert list_chunks(tmp_path) == [1234567890]


# -- cutting -----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("index", [0, 1, 4, 5, 6])
def test_truncation_clears_the_slots_above_it_and_keeps_those_below(tmp_path: Path, index: int) -> None:
    expected = write_log(tmp_path, [ops(*[(1, n) for n in range(1, 6)])])
    write_index(tmp_path)
    clear_above(tmp_path, index)
    assert all_slots(tmp_path) == {i: slot for i, slot in expected.items() if i <= index}
    assert (tmp_path / chunk_name(0)).stat().st_size == (min(index, 5) + 1) * SLOT_BYTES


@pytest.mark.parametrize("below", [2, 1, 0, -1])
def test_truncation_removes_the_chunks_entirely_above_it(tmp_path: Path, below: int) -> None:
    edge = SLOTS_PER_CHUNK
    expected = write_log(tmp_path, [[[replicate(1, edge + n) for n in range(-2, 3)], [replicate(1, 3 * edge)]]])
    write_index(tmp_path)
    assert list_chunks(tmp_path) == [0, 1, 3]
    index = edge - below
    clear_above(tmp_path, index)
    assert all_slots(tmp_path) == {i: slot for i, slot in expected.items() if i <= index}
    assert set(list_chunks(tmp_path)) <= {0, 1}


def test_truncation_does_not_extend_a_chunk(tmp_path: Path) -> None:
    put_slot(tmp_path / chunk_name(0), 5, (1, 1, 99))
    clear_above(tmp_path, 100)
    assert all_slots(tmp_path) == {5: (1, 1, 99)}
    assert (tmp_path / chunk_name(0)).stat().st_size == 6 * SLOT_BYTES


def test_a_reader_sees_a_truncation_immediately(tmp_path: Path) -> None:
    write_log(tmp_path, [ops((1, 1), (1, 2))])
    write_index(tmp_path)
    assert any(read_slots(tmp_path, 2, 2))
    clear_above(tmp_path, 1)
    assert any(read_slots(tmp_path, 1, 1)) and not any(read_slots(tmp_path, 2, 2))


def test_gc_removes_only_chunks_entirely_below_the_retained_index(tmp_path: Path) -> None:
    for chunk in (0, 1, 2):
        put_slot(tmp_path / chunk_name(chunk), 5, (1, 1, 99))
    assert remove_below(tmp_path, SLOTS_PER_CHUNK - 1) == []
    assert remove_below(tmp_path, 2 * SLOTS_PER_CHUNK - 1) == ["index.000000000"]
    assert list_chunks(tmp_path) == [1, 2]


def calls_of(disk: RecordingDisk) -> list[tuple[str, str]]:
    """(kind, name of the file or directory)."""
    names: dict[int, str] = {}
    found = []
    for kind, fd, status, _, _, _, data in disk.calls():
        if kind == "open" and status >= 0:
            names[status] = os.path.basename(data.decode())
        found.append((kind, names[fd] if fd in names else os.path.basename(data.partition(b"\0")[0].decode())))
    return found


def test_truncation_uses_the_injected_disk(tmp_path: Path) -> None:
    for chunk in (0, 1, 2):
        put_slot(tmp_path / chunk_name(chunk), 5, (1, 1, 99))
    disk = RecordingDisk()
    clear_above(tmp_path, 3, disk)
    assert calls_of(disk) == [
        ("unlink", chunk_name(2)), ("unlink", chunk_name(1)), ("open", chunk_name(0)), ("truncate", chunk_name(0)),
        ("sync", chunk_name(0)), ("close", chunk_name(0)), ("sync_dir", tmp_path.name)]
    assert list_chunks(tmp_path) == [0]


def test_removing_chunks_uses_the_injected_disk(tmp_path: Path) -> None:
    for chunk in (0, 1):
        put_slot(tmp_path / chunk_name(chunk), 5, (1, 1, 99))
    disk = RecordingDisk()
    disk.fail("unlink", 1, errno.EIO)
    with pytest.raises(DiskError, match=chunk_name(0)):
        remove_below(tmp_path, SLOTS_PER_CHUNK, disk)
    assert remove_below(tmp_path, SLOTS_PER_CHUNK, disk) == [chunk_name(0)]
    assert calls_of(disk)[-1] == ("unlink", chunk_name(0))
    assert list_chunks(tmp_path) == [1]


@pytest.mark.parametrize("call", ["open", "truncate", "sync", "sync_dir", "unlink"])
def test_a_failed_truncation_raises(call: str, tmp_path: Path) -> None:
    for chunk in (0, 1):
        put_slot(tmp_path / chunk_name(chunk), 5, (1, 1, 99))
    disk = RecordingDisk()
    disk.fail(call, 1, errno.EIO)
    with pytest.raises(DiskError) as caught:
        clear_above(tmp_path, 3, disk)
    assert caught.value.errno == errno.EIO
    clear_above(tmp_path, 3, disk)
    assert all_slots(tmp_path) == {}


def test_a_log_truncates_and_collects_its_index_through_its_injected_disk(tmp_path: Path) -> None:
    first = 2 * SLOTS_PER_CHUNK - 10
    disk = RecordingDisk()
    write_log(tmp_path, [[[replicate(1, first)]], [[replicate(1, first + 1)]]])
    put_slot(tmp_path / chunk_name(0), 5, (1, 1, 99))
    options: dict[str, Any] = {"disk": disk, "segment_size": "16KiB", "compression": "none"}
    with Log.open(tmp_path, **options) as log:
        for _ in range(40):
            log.append(bytes(1000)).wait()
        log.truncate_after(log.last.index - 1)
        assert ("sync", chunk_name(2)) in calls_of(disk)
        log.gc()
        assert ("unlink", chunk_name(0)) in calls_of(disk)
        assert 0 not in list_chunks(tmp_path)


def test_a_missing_directory_is_named_in_the_error(tmp_path: Path) -> None:
    nowhere = tmp_path / "nowhere"
    for call in (lambda: clear_above(nowhere, 1), lambda: remove_below(nowhere, 1), lambda: list_chunks(nowhere)):
        with pytest.raises(NotFound, match="nowhere"):
            call()
