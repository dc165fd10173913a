"""Logs without syncs that are fast enough to have their next segment filled with zeros."""
from collections.abc import Callable

import pytest
from support.waiting import wait_until

from kudu_storage import Log
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.wal.log import local

_TRIES = 20


def pretend_cores(monkeypatch: pytest.MonkeyPatch, count: float) -> None:
    monkeypatch.setattr(local, "usable_cores", lambda: count)


def fill_segment(log: Log, append: Callable[[], object]) -> None:
    """Append until a new segment has begun."""
    sequence = log.writer.state["sequence"]
    while log.writer.state["sequence"] == sequence:
        append()


def zeros_for_next_segment(log: Log, disk: RecordingDisk, append: Callable[[], object]) -> int:
    """Fill the active segment, have the one after the next made, and return how many bytes of zeros that one got."""
    fill_segment(log, append)
    append()
    while log.writer.state["offset"] <= 64 << 10:       # Until then, the log does not count as busy.
        append()
    wait_until(log.writer.prepare)
    calls = disk.calls()
    opened = max(at for at, (kind, *_, data) in enumerate(calls) if kind == "open" and data.endswith(b"segmentahead"))
    return sum(size for kind, fd, *_, size, data in calls[opened:]
               if kind == "write" and fd == calls[opened][1] and data == bytes(size))


def enter_filled_segment(log: Log, disk: RecordingDisk, append: Callable[[], object]) -> None:
    """Append until the active segment is one that was filled ahead. If the machine stalls, that takes several tries."""
    assert any(zeros_for_next_segment(log, disk, append) for _ in range(_TRIES))
    made_count = log.writer.state["segments_made_ahead"]
    fill_segment(log, append)
    assert log.writer.state["segments_made_ahead"] == made_count + 1
