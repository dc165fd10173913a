"""Operations that sessions took and nobody flushed: written when the tablet is closed, or told with their number."""
import asyncio
import contextlib
import errno
import gc
import logging
from pathlib import Path

import pytest
from support.waiting import until

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import NoSpace, RowErrors, RowsNotWritten, WaitTimeout
from kudu_storage.tablet.writes.session import Session


def schema() -> kudu.Schema:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    return builder.build()


def rows_of(path: Path) -> int:
    with Tablet.open(path) as tablet:
        return tablet.count()


@pytest.mark.parametrize("mode", ["manual", "background"])
def test_closing_a_tablet_flushes_its_sessions(mode: str, tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", schema()) as tablet:
        sessions = [tablet.new_session(mode) for _ in range(2)]
        for number in range(200):
            sessions[number % 2].apply(tablet.new_insert({"id": number}))
    assert rows_of(tmp_path / "t") == 200


def test_a_session_dropped_in_the_background_is_flushed_too(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", schema()) as tablet:
        tablet.new_session("background").apply(tablet.new_insert({"id": 1}))
    assert rows_of(tmp_path / "t") == 1


def test_refused_rows_are_raised_when_the_tablet_is_closed(tmp_path: Path) -> None:
    tablet = Tablet.create(tmp_path / "t", schema())
    session = tablet.new_session("background")
    for number in (1, 1, 1, 2):
        session.apply(tablet.new_insert({"id": number}))
    with pytest.raises(RowErrors) as caught:
        tablet.close()
    assert caught.value.count == 2 and tablet.closed
    assert rows_of(tmp_path / "t") == 2


def test_close_reports_how_many_operations_hit_a_full_disk(tmp_path: Path) -> None:
    disk = RecordingDisk()
    tablet = Tablet.create(tmp_path / "t", schema(), disk=disk, maintenance="manual")
    session = tablet.new_session()
    for number in range(30):
        session.apply(tablet.new_insert({"id": number}))
    disk.fail("write", 1, errno.ENOSPC, onwards=True)
    with pytest.raises(RowsNotWritten, match="30 row operations") as caught:
        tablet.close()
    assert caught.value.count == 30 and tablet.closed
    assert rows_of(tmp_path / "t") == 0


@pytest.mark.parametrize("is_rejected", [False, True])
def test_closing_reports_the_outcome_of_a_batch_whose_last_flush_timed_out(tmp_path: Path, is_rejected: bool,
                                                                           monkeypatch: pytest.MonkeyPatch) -> None:
    def time_out(*_: object) -> None:
        raise WaitTimeout("the disk is slow")

    tablet = Tablet.create(tmp_path / "t", schema())
    tablet.insert({"id": 1})
    session = tablet.new_session()
    session.apply(tablet.new_insert({"id": 1 if is_rejected else 2}))
    monkeypatch.setattr(Session, "_wait_and_complete", time_out)
    with pytest.raises(RowErrors) if is_rejected else contextlib.nullcontext():
        tablet.close()
    assert rows_of(tmp_path / "t") == (1 if is_rejected else 2)


def test_a_with_block_left_by_an_exception_reports_unflushed_operations(tmp_path: Path,
                                                                        caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING), pytest.raises(ZeroDivisionError), \
            Tablet.create(tmp_path / "t", schema()) as tablet:
        manual, background = tablet.new_session(), tablet.new_session("background")
        for number in range(3):
            manual.apply(tablet.new_insert({"id": number}))
            background.apply(tablet.new_insert({"id": 10 + number}))
        _ = 1 / 0
    assert "3 row operations" in caplog.text and "ZeroDivisionError" in caplog.text
    assert rows_of(tmp_path / "t") == 3


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_manual_session_that_a_handled_error_has_left_writes_nothing_and_fails_the_close(tmp_path: Path,
                                                                                          is_shared: bool) -> None:
    def fail_halfway() -> None:
        (session := tablet.new_session()).apply(tablet.new_insert({"id": 1}))
        raise KeyError(session)

    tablet = Tablet.open(tmp_path / "t", create=schema(), shared=is_shared)
    with contextlib.suppress(KeyError):
        fail_halfway()
    gc.collect()
    with pytest.raises(RowsNotWritten, match=r"1 row operations.*garbage collected.*discard"):
        tablet.close()
    assert rows_of(tmp_path / "t") == 0


@pytest.mark.parametrize("mode", ["manual", "sync"])
def test_a_session_that_is_dropped_after_its_failure_was_raised_writes_nothing(tmp_path: Path, mode: str) -> None:
    disk = RecordingDisk()
    with Tablet.create(tmp_path / "t", schema(), disk=disk, maintenance="manual") as tablet:
        tablet.insert({"id": 0})
        tablet.log.flush()
        session = tablet.new_session(mode)
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        with contextlib.suppress(NoSpace):
            session.apply(tablet.new_insert({"id": 1}))
            session.flush()
        disk.fail("write", 0, 0)
        del session
        gc.collect()
    assert rows_of(tmp_path / "t") == 1


def with_a_refused_row(tablet: Tablet) -> Session:
    """A session whose refused row was reported in the background, and that no call was told of."""
    session = tablet.new_session("background")
    for number in (1, 1):
        session.apply(tablet.new_insert({"id": number}))
    session._flush_in_background()
    assert not session.has_pending_operations()
    return session


def test_rows_refused_in_the_background_are_raised_at_the_end(tmp_path: Path) -> None:
    tablet = Tablet.create(tmp_path / "t", schema())
    session = with_a_refused_row(tablet)
    with pytest.raises(RowErrors):
        session.close()
    tablet.new_session("sync").apply(tablet.new_delete({"id": 1}))
    kept = with_a_refused_row(tablet)
    with pytest.raises(RowErrors) as caught:
        tablet.close()
    assert caught.value.count == 1 and len(kept.get_pending_errors()[0]) == 1


def test_background_row_errors_are_reported_when_the_session_is_dropped(tmp_path: Path,
                                                                        caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(RowErrors), Tablet.create(tmp_path / "t", schema()) as tablet:
        tablet.new_session("sync").apply(tablet.new_insert({"id": 1}))
        tablet.new_session("background").apply(tablet.new_insert({"id": 1}))
        asyncio.run(until(lambda: "1 row operations were rejected" in caplog.text))
    assert "garbage collected" in caplog.text


def test_a_session_that_is_dropped_after_a_cancelled_flush_reports_its_rows(tmp_path: Path) -> None:
    async def cancel_flush(session: Session) -> None:
        disk.hold("sync")
        flush = asyncio.create_task(session.flush_async())
        await until(lambda: disk.waiting)
        flush.cancel()
        await asyncio.wait([flush])
        disk.release()
        await until(lambda: tablet.log.durable.index > durable_index)

    disk = RecordingDisk()
    with pytest.raises(RowErrors), Tablet.create(tmp_path / "t", schema(), disk=disk) as tablet:
        tablet.insert({"id": 1})
        durable_index, session = tablet.log.durable.index, tablet.new_session()
        session.apply(tablet.new_insert({"id": 1}))
        asyncio.run(cancel_flush(session))
        del session
        gc.collect()


@pytest.mark.parametrize("ends", ["session", "tablet"])
def test_rows_refused_before_an_exception_are_reported(ends: str, tmp_path: Path,
                                                       caplog: pytest.LogCaptureFixture) -> None:
    with Tablet.create(tmp_path / "t", schema()) as tablet, caplog.at_level(logging.WARNING):
        session = with_a_refused_row(tablet)
        (session if ends == "session" else tablet).__exit__(ZeroDivisionError, None, None)
        assert "1 row operations were rejected" in caplog.text and "ZeroDivisionError" in caplog.text


def test_operations_retried_after_a_full_disk_do_not_overwrite_later_ones(tmp_path: Path) -> None:
    disk = RecordingDisk()
    with Tablet.create(tmp_path / "t", schema(), disk=disk, maintenance="manual") as tablet:
        session = tablet.new_session()
        session.apply(tablet.new_upsert({"id": 1}))
        session.flush()
        tablet.log.flush()          # else the COMMIT, which the pool's thread writes, may take the fault
        disk.fail("write", 1, errno.ENOSPC)
        session.apply(tablet.new_delete({"id": 1}))
        session._seal()
        session._send_one()
        with pytest.raises(NoSpace):
            session._sent[0].operation.token.wait(60)
        session.apply(tablet.new_insert({"id": 1}))
        session.flush()
        assert tablet.count() == 1


def test_a_late_timer_flushes_nothing_in_the_manual_mode(tmp_path: Path) -> None:
    with Tablet.create(tmp_path / "t", schema()) as tablet:
        session = tablet.new_session("background", flush_interval=3600)
        session.apply(tablet.new_insert({"id": 1}))
        session.flush()
        session.set_flush_mode("manual")
        session.apply(tablet.new_insert({"id": 2}))
        session._flush_in_background()
        assert session.discard() == 1 and tablet.count() == 1
