"""The tools read a log that is written meanwhile: a healthy one has no corruption, a corrupt one has."""
import io
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import BadChecksum
from kudu_storage.replay import replay
from kudu_storage.wal.reader import open_segment
from kudu_storage.wal.tools.export import export
from kudu_storage.wal.tools.grep import grep
from kudu_storage.wal.tools.log_dump import dump_log
from kudu_storage.wal.tools.repair import repair
from kudu_storage.wal.tools.stat import stat
from kudu_storage.wal.tools.verify import verify


@pytest.fixture
def log(tmp_path: Path) -> Iterator[Log]:
    with Log.open(tmp_path / "log", create=True, durability="os", compression="none", segment_size="64KiB",
                  disk=RecordingDisk()) as opened:
        opened.append(bytes(100)).wait()
        yield opened


def first_segment(log: Log) -> Path:
    return Path(log.path) / "wal-000000001"


def scanned(log: Log, meanwhile: Callable[[], Any]) -> int:
    """Batches found by a scan that read further than there were entries, before `meanwhile`."""
    with open_segment(first_segment(log)) as segment:
        scanner = segment.scanner()
        count = len(scanner.next_chunk(64) or ())
        meanwhile()
        while (chunk := scanner.next_chunk(64)) is not None:
            count += len(chunk)
        error = segment.error_of(scanner)
        if error is not None:
            raise error
        return count


def test_entries_written_during_a_scan_are_not_reported_as_corruption(log: Log) -> None:
    assert scanned(log, lambda: [log.append(b"%d" % i).wait() for i in range(5)]) == 6


def test_corruption_before_the_growing_tail_is_reported(log: Log) -> None:
    def corrupt() -> None:
        for i in range(5):
            log.append(b"%d" % i * 40).wait()
        data = first_segment(log).read_bytes()
        with first_segment(log).open("rb+") as file:
            file.seek(data.index(b"2" * 40) + 7)
            file.write(b"x")

    with pytest.raises(BadChecksum):
        scanned(log, corrupt)
    problem, = verify(log.path).problems
    assert problem.kind == "bad_checksum"


def test_a_segment_closed_while_it_is_read_counts_as_closed(log: Log) -> None:
    with open_segment(first_segment(log)) as segment:
        assert not segment.closed and not segment.look_again()
        log.append_many([b"more"] * 3).wait()
        log.close()
        assert segment.look_again() and segment.closed and segment.footer.num_entries == 4
        assert sum(len(chunk) for chunk in segment.scan()) == 2


def test_segments_collected_while_a_log_is_verified_are_no_problem(log: Log) -> None:
    for _ in range(40):
        log.append(bytes(8000)).wait()
    seen: list[int | None] = []

    def collect(segment: Any) -> None:
        seen.append(segment.sequence)
        if segment.sequence == 1:
            log.gc()

    report = verify(log.path, collect)
    assert not (Path(log.path) / "wal-000000002").exists()
    assert report.ok and [s.sequence for s in report.segments] == seen == list(range(1, len(seen) + 1))


@pytest.mark.real_time
def test_every_tool_finds_a_busy_log_intact(log: Log, tmp_path: Path) -> None:
    stop = threading.Event()

    def write() -> None:
        count = 0
        while not stop.is_set():
            log.append_many([os.urandom(300)] * 20).wait()
            count += 1
            if count % 50 == 0:
                log.gc()

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for turn in range(5):
            assert verify(log.path).problems == ()
            assert {s.status for s in stat(log.path).segments} <= {"ok", "zero_tail", "blank", "torn_tail"}
            assert sum(1 for _ in grep(log.path)) > 0
            assert export(log.path, io.BytesIO()).plain_entries > 0
            assert dump_log(log.path, io.BytesIO(), print_entries="id") == []
            assert {p.kind for p in replay(log.path).report.problems} <= {"flushed_rowsets", "no_table"}
            copy = tmp_path / str(turn)
            repair(log.path, copy)
            assert verify(copy).problems == ()
    finally:
        stop.set()
        writer.join()
