"""Logs that have more segments than the process may open files."""
import os
from pathlib import Path

import pytest
from support.commands import run_ours, succeeds
from support.files.descriptors import spare_descriptors
from support.files.encryption import KEY, filled_tablet, write_rows

from kudu_storage import Log, Tablet
from kudu_storage.errors import NotFound
from kudu_storage.tablet.bootstrap.log.found import find_log
from kudu_storage.wal.reader import list_segments, open_segment

SPARE = 24
PAYLOADS = [bytes([number]) * 17_000 for number in range(2 * SPARE)]


def write_log(path: Path, **options: object) -> None:
    with Log.open(path, create=True, compression="none", segment_size="16KiB", durability="os", **options) as log:
        for payload in PAYLOADS:
            log.append(payload).wait()
    assert len(list_segments(path)) >= len(PAYLOADS)


@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
def test_a_log_is_opened_read_and_truncated(key: bytes | None, tmp_path: Path) -> None:
    write_log(tmp_path, key=key)
    with spare_descriptors(SPARE):
        with Log.open(tmp_path, key=key) as log:
            assert [entry.payload for entry in log.read()] == PAYLOADS
            log.truncate_after(len(PAYLOADS) - 2)
            log.append(b"last").wait()
        with Log.open(tmp_path, key=key, read_only=True) as log:
            assert [entry.payload for entry in log.read()] == [*PAYLOADS[:-2], b"last"]


@pytest.mark.parametrize("command", ["verify", "stat", "repair"])
def test_the_log_commands_find_no_problem(command: str, tmp_path: Path) -> None:
    write_log(tmp_path / "log")
    options = [f"--out={tmp_path}/copy"] if command == "repair" else []
    with spare_descriptors(SPARE):
        ended = run_ours("wal", command, str(tmp_path / "log"), *options)
    assert (ended.returncode, ended.stderr) == (0, "")


@pytest.mark.slow
def test_a_tablet_is_replayed_and_bootstrapped(tmp_path: Path) -> None:
    with filled_tablet(root := tmp_path / "tablet", segment_size="16KiB") as tablet:
        for _ in range(2 * SPARE):
            write_rows(tablet, range(200))
        checksum = tablet.checksum()
    assert len(list(root.glob("wals/*/wal-*"))) > 2 * SPARE
    with spare_descriptors(2 * SPARE):
        assert "200 rows, checksum" in succeeds("replay", str(root))
        with Tablet.open(root, maintenance="manual") as tablet:
            assert tablet.checksum() == checksum


def test_a_replay_outlasts_log_gc_if_all_segments_fit_under_the_limit(tmp_path: Path) -> None:
    write_log(tmp_path)
    files = list_segments(tmp_path)
    with spare_descriptors(len(files) + SPARE), find_log(tmp_path) as found:
        for file in files:
            os.unlink(file.path)
        batch_count = 0
        for segment in found.segments:
            with segment.readable() as opened:
                batch_count += sum(map(len, opened.scan()))
    assert batch_count == len(PAYLOADS)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_released_segment_is_not_mistaken_for_another_file(is_replaced: bool, tmp_path: Path) -> None:
    write_log(tmp_path)
    first, second, *_ = list_segments(tmp_path)
    with spare_descriptors(1), open_segment(first.path) as segment:
        segment.release_if_scarce()
        os.unlink(first.path)
        if is_replaced:
            os.rename(second.path, first.path)
        with pytest.raises(NotFound, match="while the log was being read"), segment.readable():
            pass
