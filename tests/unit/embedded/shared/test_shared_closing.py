"""Closing a guest reports each operation of its sessions that the owner has not confirmed."""
import asyncio
import contextlib
import gc
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.sharing import owner_stopped, people_schema
from support.waiting import WAIT_S, wait_until

from kudu_storage import Tablet
from kudu_storage.errors import LogPoisoned, OutcomeUnknown, RowsNotWritten, TabletClosed, WaitTimeout
from kudu_storage.tablet.writes.session import Session
from kudu_storage.tablet.writes.sole_leader import SoleLeader

IN_DOUBT = "1 row operations .* may or may not have been written"


@pytest.fixture
def guest(tmp_path):
    with Tablet.create(tmp_path, people_schema(), shared=True), Tablet.open(tmp_path, shared=True) as tablet:
        yield tablet


def session_with_a_row(tablet, mode="manual", timeout=0.05):
    session = tablet.new_session(mode, timeout=timeout, flush_interval=WAIT_S)
    session.apply(tablet.new_upsert((1, "unconfirmed")))
    return session


@pytest.mark.parametrize("mode", ["manual", "background"])
@pytest.mark.parametrize("has_timed_out", [False, True])
def test_closing_raises_if_the_owner_does_not_respond(guest, monkeypatch, mode, has_timed_out):
    session = session_with_a_row(guest, mode)
    with owner_stopped(monkeypatch):
        if has_timed_out:
            with pytest.raises(WaitTimeout):
                session.flush()
        with pytest.raises(OutcomeUnknown, match=IN_DOUBT) as caught:
            guest.close()
    assert guest.closed and isinstance(caught.value.__cause__, WaitTimeout)


def test_unsent_operations_are_counted_apart_from_those_in_doubt(guest, monkeypatch):
    session = session_with_a_row(guest)
    with owner_stopped(monkeypatch):
        with pytest.raises(WaitTimeout):
            session.flush()
        for key in 2, 3:
            session.apply(guest.new_upsert((key, "unsent")))
        with pytest.raises(RowsNotWritten, match=IN_DOUBT) as caught:
            guest.close()
    assert caught.value.count == 2


def test_closing_raises_nothing_for_operations_that_were_discarded(guest, monkeypatch, caplog):
    session = session_with_a_row(guest)
    with owner_stopped(monkeypatch):
        with pytest.raises(WaitTimeout):
            session.flush()
        session.discard()
        guest.close()
    assert "row operations" not in caplog.text


def test_discarding_spares_a_batch_that_was_sent_and_not_given_up(guest, monkeypatch):
    session = session_with_a_row(guest)
    with ThreadPoolExecutor(1) as thread, owner_stopped(monkeypatch):
        flushing = thread.submit(session.flush, WAIT_S)
        wait_until(lambda: bool(session._sent))
        assert session.discard() == 0
        with pytest.raises(OutcomeUnknown, match=IN_DOUBT):
            guest.close()
    assert isinstance(flushing.exception(), TabletClosed | OutcomeUnknown)


def test_a_write_in_the_mode_sync_raises_its_own_error_if_the_guest_is_closed(guest, monkeypatch):
    session = guest.new_session("sync")
    operation = guest.new_upsert((1, "unconfirmed"))
    with ThreadPoolExecutor(1) as thread, owner_stopped(monkeypatch):
        writing = thread.submit(session.apply, operation)
        wait_until(lambda: bool(session._sent))
        session.set_timeout_ms(20)
        guest.close()
    assert isinstance(writing.exception(), TabletClosed | OutcomeUnknown)


def test_a_session_that_is_dropped_after_a_timeout_logs_its_operations_in_doubt(guest, monkeypatch, caplog):
    session = session_with_a_row(guest)
    with owner_stopped(monkeypatch):
        with contextlib.suppress(WaitTimeout):
            session.flush()
        del session
        gc.collect()
        assert "may or may not have been written: the session was garbage collected" in caplog.text


@pytest.mark.parametrize("block", ["session", "tablet"])
def test_a_block_that_an_exception_leaves_logs_the_operations_in_doubt(guest, monkeypatch, caplog, block):
    session = session_with_a_row(guest, "background")
    with owner_stopped(monkeypatch), pytest.raises(ZeroDivisionError), session if block == "session" else guest:
        raise ZeroDivisionError
    assert "1 row operations of a session may or may not have been written" in caplog.text


@pytest.fixture(params=[LogPoisoned, OutcomeUnknown])
def failure(request, guest, monkeypatch):
    """The class of error with which the owner responds to each write, after it has begun it."""
    def fail(*_):
        raise request.param("the write may be in the log")

    monkeypatch.setattr(SoleLeader, "wait", fail)
    return request.param


@pytest.mark.parametrize("is_sent_in_background", [False, True])
def test_closing_raises_an_error_of_the_owner_that_no_call_has_raised(guest, failure, is_sent_in_background):
    session = session_with_a_row(guest, "background", WAIT_S)
    if is_sent_in_background:
        session._stop_timer()
        session._flush_in_background()
    with pytest.raises(failure):
        guest.close()
    assert guest.closed


@pytest.mark.parametrize("flush", [Session.flush, Session.close, lambda session: asyncio.run(session.flush_async())],
                         ids=["flush", "close", "flush_async"])
@pytest.mark.parametrize("mode", ["manual", "background"])
def test_closing_does_not_repeat_an_error_of_the_owner(guest, failure, mode, flush):
    session = session_with_a_row(guest, mode, WAIT_S)
    with pytest.raises(failure):
        flush(session)
    guest.close()
    assert guest.closed


OWNER = """
import sys
from kudu_storage import Tablet, schema_of
with Tablet.open(sys.argv[1], create=schema_of({"id": "int64 key"}), shared=True):
    print(flush=True)
    sys.stdin.read()
"""
ENDING_GUEST = """
import contextlib, sys
from kudu_storage import Tablet
tablet = Tablet.open(sys.argv[1], shared=True)
session = tablet.new_session(timeout=0.05)
session.apply(tablet.new_upsert((1,)))
print(flush=True)
sys.stdin.read()
with contextlib.suppress(TimeoutError):
    session.flush()
"""


@pytest.mark.slow
def test_a_program_that_ends_while_the_owner_is_stopped_logs_the_operations_in_doubt(tmp_path):
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", OWNER, tmp_path], **pipes) as owner:
        try:
            owner.stdout.readline()
            with subprocess.Popen([sys.executable, "-c", ENDING_GUEST, tmp_path], text=True, **pipes) as guest:
                guest.stdout.readline()
                owner.send_signal(signal.SIGSTOP)
                os.waitpid(owner.pid, os.WUNTRACED)
                _, logged = guest.communicate(timeout=WAIT_S)
        finally:
            owner.kill()
    assert "1 row operations of a session may or may not have been written" in logged
