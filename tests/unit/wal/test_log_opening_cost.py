"""Opening for writing opens and syncs as many files with many retained segments as with few."""
import os
import random
from pathlib import Path

import pytest

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, MissingSegment
from kudu_storage.wal import reader
from kudu_storage.wal.manifest import MANIFEST_NAME
from kudu_storage.wal.retention import RetentionPolicy

OPTIONS = {"segment_size": "16KiB", "compression": "none", "durability": "os"}


@pytest.fixture
def opened(monkeypatch):
    """The paths of the segments that were opened for reading."""
    paths, open_file = [], reader._open_file
    monkeypatch.setattr(reader, "_open_file", lambda path: paths.append(path) or open_file(path))
    return paths


def write(path: Path, count: int, openings: int = 1, **options) -> None:
    """Write `count` segments of one entry each, and have the manifest record them as synced."""
    for _ in range(openings):
        with Log.open(path, create=True, **OPTIONS, **options) as log:
            for _ in range(count // openings):
                log.append(bytes(9000)).wait()
            log.sync()


def segment(directory: Path, sequence: int) -> Path:
    return directory / f"wal-{sequence:09d}"


@pytest.mark.parametrize("kind", ["plain", "shared", "auto_gc", pytest.param("archive", marks=pytest.mark.slow)])
def test_the_files_that_a_short_run_opens_do_not_grow(kind, opened, tmp_path):
    def cost(count: int) -> int:
        options = {kind: tmp_path / f"archive{count}" if kind == "archive" else True} if kind != "plain" else {}
        write(path := tmp_path / str(count), count, 20, **{k: v for k, v in options.items() if k != "auto_gc"})
        with Log.open(path, **OPTIONS) as log:
            log.consumer("slow").close()
        opened.clear()
        with Log.open(path, **OPTIONS, **options) as log:
            log.append(b"more").wait()
            with log.consumer("slow") as consumer:
                consumer.commit(next(iter(consumer)))
            assert log.get(5).index == 5
        return len(opened)

    # Finding 16 writers takes one more header for each that the newest segments do not show.
    assert cost(160) <= cost(80) + 4 * (2 if kind == "shared" else 1) < 160


def test_opening_and_sync_skip_the_segments_that_are_synced(tmp_path):
    def syncs(count: int) -> int:
        write(path := tmp_path / str(count), count)
        with Log.open(path, disk=(disk := RecordingDisk()), **OPTIONS) as log:
            log.append(b"more").wait()
            log.sync()
        return disk.attempts("sync")

    assert syncs(3) == syncs(50)


@pytest.mark.parametrize("openings", [15, 16])
def test_overdue_log_gc_counts_the_writers_of_skipped_segments(openings, tmp_path):
    write(tmp_path, 6 * openings, openings)
    with Log.open(tmp_path, auto_gc=True, retention=RetentionPolicy(70), **OPTIONS) as log:
        assert len(log.segments()) == (70 if openings == 16 else 90)


def test_a_missing_old_segment_is_refused_and_a_corrupt_one_fails_its_readers(tmp_path):
    write(tmp_path, 50)
    os.truncate(segment(tmp_path, 5), 10)
    with Log.open(tmp_path) as log:
        assert [entry.index for entry in log.read(6)] == list(range(6, 51)) and log.get(4).index == 4
        with pytest.raises(CorruptionError, match="operation 5 cannot be read"):
            list(log.read())
    segment(tmp_path, 5).unlink()
    with pytest.raises(MissingSegment):
        Log.open(tmp_path)


def test_without_a_manifest_all_segments_are_checked(tmp_path):
    write(tmp_path, 50)
    os.truncate(segment(tmp_path, 5), 10)
    (tmp_path / MANIFEST_NAME).unlink()
    with pytest.raises(CorruptionError):
        Log.open(tmp_path)


def test_an_old_segment_of_another_history_is_not_read(tmp_path):
    for name in "log", "other":
        write(tmp_path / name, 50, tablet_id="a" * 32)
    segment(tmp_path / "other", 5).replace(segment(tmp_path / "log", 5))
    with Log.open(tmp_path / "log") as log, pytest.raises(CorruptionError, match="another history"):
        log.get(5)


@pytest.mark.parametrize("index", ["current", "lost", "stale"])
@pytest.mark.parametrize("shared", [False, True])
def test_no_reader_gets_an_operation_that_a_skipped_segment_has_replaced(index, shared, tmp_path):
    luck, terms, term = random.Random(1), [], 1
    with Log.open(tmp_path, create=True, **OPTIONS) as log:
        for step in range(1, 321):
            if step % 40 == 0 and step < 250:
                del terms[-luck.randrange(1, 30):]
                term += 1
            terms.append(term)
            message = pb.ReplicateMsg(id={"term": term, "index": len(terms)}, timestamp=step, op_type=1,
                                      noop_request={"payload_for_tests": bytes(7000)})
            log.append_replicate(message, replace=True).wait()
            if step == 79:
                log.truncate_after(len(terms) - 1)      # It writes the index out.
                del terms[-1]
                stale = (tmp_path / "index.000000000").read_bytes()[:1 << 16]
        log.sync()
    if index != "current":
        (tmp_path / "index.000000000").write_bytes(stale if index == "stale" else b"")
    for wanted in range(1, len(terms) + 1, 9):
        with Log.open(tmp_path, shared=shared, **OPTIONS) as log:
            assert log.get(wanted).term == terms[wanted - 1]
    with Log.open(tmp_path, shared=shared, **OPTIONS) as log:
        assert [entry.term for entry in log.read()] == terms
