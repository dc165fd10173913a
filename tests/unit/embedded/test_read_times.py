"""What was read stays as it was read, whatever the machine's clock does while the tablet is closed."""
import os
import shutil
import time
from pathlib import Path

import pytest

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import InvalidArgument
from kudu_storage.replay import replay
from kudu_storage.tablet.replica.lifecycle.read_times import AHEAD, FILE, ReadTimes


def schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    return builder.build()


def insert(tablet: Tablet, number: int) -> None:
    session = tablet.new_session()
    session.apply(tablet.new_insert({"id": number}))
    session.flush()


def shift_clock(monkeypatch: pytest.MonkeyPatch, seconds: int) -> None:
    real = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: real() + seconds * 10**9)


@pytest.mark.parametrize("is_killed", [False, True], ids=["closed", "killed"])
@pytest.mark.parametrize("reads", ["now", "snapshot"])
def test_writes_after_a_restart_get_timestamps_above_earlier_reads(reads: str, is_killed: bool, tmp_path: Path,
                                                                   monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "t"
    tablet = Tablet.create(path, schema(), maintenance="manual")
    insert(tablet, 1)
    if reads == "now":
        mark = tablet.now()
    else:
        mark = time.time_ns() // 1000 << 12
        assert tablet.count(at=mark) == 1
    if is_killed:
        shutil.copytree(path, tmp_path / "copy")
        path = tmp_path / "copy"
    tablet.close()
    shift_clock(monkeypatch, -3600)
    with Tablet.open(path, maintenance="manual") as tablet:
        insert(tablet, 2)
        assert [row[0] for row in tablet.scanner().set_diff(mark).open().read_all_tuples()] == [2]
        assert [row[0] for row in tablet.scanner().set_snapshot(mark).open().read_all_tuples()] == [1]


def test_the_read_time_bound_is_written_once_a_second_and_is_exact_after_close(tmp_path: Path) -> None:
    disk = RecordingDisk()
    times = ReadTimes(str(tmp_path), disk)
    for time_ in range(1000, 1000 + AHEAD, AHEAD // 100):
        times.promise(time_)
        assert times.bound >= time_
    assert disk.attempts("write") == 1
    assert ReadTimes(str(tmp_path)).bound == 1000 + AHEAD       # as after a crash
    times.close()
    assert ReadTimes(str(tmp_path)).bound == time_


def test_a_record_torn_by_a_power_loss_falls_back_to_the_previous_one(tmp_path: Path) -> None:
    times = ReadTimes(str(tmp_path))
    times.promise(1000)
    times.promise(1000 + 2 * AHEAD)
    data = bytearray((tmp_path / FILE).read_bytes())
    assert len(data) == 512 + 28
    data[8] ^= 1                                                # the second record is the one at the beginning
    (tmp_path / FILE).write_bytes(data)
    assert ReadTimes(str(tmp_path)).bound == 1000 + AHEAD


@pytest.mark.parametrize("known_by", ["operation", "superblock"])
def test_history_dropped_before_the_clock_went_back_is_not_read(known_by: str, tmp_path: Path,
                                                                monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "t"
    tablet = Tablet.create(path, schema(), maintenance="manual", history_seconds=10)
    insert(tablet, 1)
    before = tablet.now()
    insert(tablet, 2)
    tablet.flush()
    with monkeypatch.context() as patch:
        shift_clock(patch, 3600)
        if known_by == "operation":
            insert(tablet, 3)
            tablet.flush()
        tablet.compact()
        tablet.close()
    if known_by == "superblock":
        at = time.time() + 3600
        os.utime(next((path / "tablet-meta").iterdir()), (at, at))
    with Tablet.open(path, maintenance="manual") as tablet, pytest.raises(InvalidArgument, match="history mark"):
        tablet.count(at=before)
    with pytest.raises(InvalidArgument, match="history mark"):
        replay(path, at=before, data_dirs=[path])


@pytest.mark.parametrize("is_reopened", [False, True])
def test_the_history_of_an_existing_table_can_be_changed(is_reopened, tmp_path, monkeypatch, caplog):
    def is_readable_after(seconds, at):
        shift_clock(monkeypatch, seconds)
        insert(tablet, tablet.count())
        tablet.flush()
        tablet.compact()
        try:
            return tablet.count(at=at) > 0
        except InvalidArgument:
            return False

    Tablet.create(tmp_path, schema(), history_seconds=10).close()
    tablet = Tablet.open(tmp_path, create=schema(), history_seconds=3600, maintenance="manual")
    assert "history_seconds=3600 has no effect" in caplog.text and "set_history_seconds()" in caplog.text
    insert(tablet, 0)
    expired = tablet.now()
    assert not is_readable_after(60, expired)

    tablet.set_history_seconds(3600)
    kept = tablet.now()
    if is_reopened:
        tablet.close()
        caplog.clear()
        tablet = Tablet.open(tmp_path, history_seconds=3600, maintenance="manual")
        assert not caplog.text
    assert is_readable_after(600, kept)
    tablet.set_history_seconds(10)
    assert not is_readable_after(60, kept)
    with pytest.raises(InvalidArgument):
        tablet.set_history_seconds(-2)
    tablet.close()
