"""Every wait for an owner ends or says why it goes on, and a call that was given up stays given up."""
import asyncio
import contextlib
import json
import logging
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pyarrow as pa
import pytest
from click.testing import CliRunner
from support.sharing import owner_stopped, people_schema, responses_lost
from support.waiting import WAIT_S, wait_until

from kudu_storage import Log, Tablet
from kudu_storage.cli.fs import fs
from kudu_storage.embedded.shared.messages import NUMBERS
from kudu_storage.errors import InvalidArgument, OutcomeUnknown, WaitTimeout
from kudu_storage.tablet.backends.local import LocalTabletBackend

pytestmark = pytest.mark.simulated


@pytest.fixture
def owner(tmp_path):
    with Tablet.create(tmp_path, people_schema(), shared=True) as tablet:
        tablet.insert_arrow(pa.table({"id": [1], "name": ["first"]}))
        yield tablet


@pytest.fixture
def guest(tmp_path, owner):
    with Tablet.open(tmp_path, shared=True) as tablet:
        yield tablet


@contextlib.contextmanager
def transaction_open(tablet):
    def hold():
        with tablet.transaction():
            has_begun.set()
            may_end.wait()

    has_begun, may_end = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as thread:
        thread.submit(hold)
        assert has_begun.wait(WAIT_S)
        try:
            yield
        finally:
            may_end.set()


def real_pid():
    """The simulated kernel replaces getpid(), but not what the real one says of locks and sockets."""
    return int(os.readlink("/proc/self"))


def session_with(tablet, name, timeout=None):
    session = tablet.new_session(timeout=timeout)
    session.apply(tablet.new_upsert((1, name)))
    return session


async def cancel_flush(session):
    await asyncio.wait_for(session.flush_async(), 0.01)


def add_column(tablet, timeout):
    alterer = tablet.new_table_alterer()
    alterer.add_column("age", "int32")
    alterer.alter(timeout)


# -- withdrawal --------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("give_up", [lambda session: session.flush(0.01), lambda one: asyncio.run(cancel_flush(one))])
def test_a_write_that_was_given_up_does_not_replace_a_later_one_until_it_is_flushed_again(owner, guest, give_up):
    with transaction_open(owner):
        abandoned = [session_with(guest, "abandoned") for _ in range(20)]
        for session in abandoned:
            with pytest.raises(TimeoutError):
                give_up(session)
        kept = abandoned.pop()
        for session in abandoned:
            session.discard()
        guest.contains(1)       # The owner has read the withdrawals.
    session_with(guest, "later").flush()
    for session in abandoned:
        session.close()
    assert guest.get(1) == (1, "later")
    kept.flush()
    assert guest.get(1) == (1, "abandoned")


def test_calls_that_were_given_up_are_not_sent_to_the_next_owner(owner, guest, monkeypatch):
    with owner_stopped(monkeypatch):
        with pytest.raises(WaitTimeout), guest.transaction(timeout=0.5):
            pass
        with pytest.raises(WaitTimeout):
            guest.upsert_arrow(pa.table({"id": [1], "name": ["abandoned"]}), timeout=0.5)
        monkeypatch.undo()
        owner.close()
        with guest.transaction(timeout=WAIT_S) as transaction:
            assert transaction.get(1) == (1, "first")


@pytest.mark.parametrize("is_in_log", [False, True])
def test_the_next_owner_only_looks_up_a_write_that_was_announced_and_given_up(owner, guest, monkeypatch, is_in_log):
    session = guest.new_session()
    session.apply(guest.new_insert((2, "once")))
    with responses_lost(monkeypatch) as was_lost:
        with pytest.raises(WaitTimeout):
            session.flush(1)
        assert was_lost.wait(WAIT_S)
        if not is_in_log:       # as if the owner had died after the announcement
            owner.new_session("sync").apply(owner.new_delete({"id": 2}))
            session._sent[0].operation.call.announcement = NUMBERS.pack(1, 99, 0)
        owner.close()
        wait_until(lambda: session._sent[0].operation.settled, "the response of the next owner")
        assert guest.contains(2) == is_in_log
    session.flush()
    assert guest.get(2) == (2, "once")


def test_a_response_that_cannot_be_read_fails_its_call_and_no_later_one(owner, guest, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(wait_until(lambda: guest._backend._membership.link._receiver), "_handle", None)
        with pytest.raises((OutcomeUnknown, TypeError)):
            guest.log.drop_consumer("missing")
    wait_until(lambda: not guest._backend._membership.link._has_thread)
    assert guest.get(1) == (1, "first")


# -- timeouts ----------------------------------------------------------------------------------------------------------
CALLS = {
    "alter": add_column,
    "apply_arrow": lambda tablet, limit: tablet.upsert_arrow(pa.table({"id": [1]}), timeout=limit),
    "changes": lambda tablet, limit: next(tablet.changes(timeout=limit)),
    "consumer": lambda tablet, limit: list(tablet.log.consumer("mail", timeout=limit)),
    "expire_rows": lambda tablet, limit: tablet.expire_rows(timeout=limit),
    "flush": lambda tablet, limit: session_with(tablet, "x", limit).flush(),
    "flush of the log": lambda tablet, limit: tablet.log.flush(limit),
    "open": lambda tablet, limit: Tablet.open(tablet.path, shared=True, timeout=limit),
    "scanner": lambda tablet, limit: tablet.scanner(limit).count(),
    "set_history_seconds": lambda tablet, limit: tablet.set_history_seconds(1, timeout=limit),
    "tail": lambda tablet, limit: list(tablet.log.tail(timeout=limit)),
    "tail in a loop": lambda tablet, limit: asyncio.run(anext_of(tablet.log.tail(timeout=limit))),
    "transaction": lambda tablet, limit: tablet.transaction(timeout=limit).__enter__(),
}


async def anext_of(follower):
    return await anext(follower)


@pytest.mark.parametrize("name", [*CALLS, "delete_where"])
def test_a_timeout_ends_a_call_while_the_owner_is_stopped(guest, monkeypatch, name):
    where = guest["id"] == 1
    call = CALLS.get(name, lambda tablet, limit: tablet.delete_where(where, timeout=limit))
    with owner_stopped(monkeypatch):
        began = time.monotonic()
        with pytest.raises(WaitTimeout, match=f"process {real_pid()}, which does not respond"):
            call(guest, 3)
        assert 3 <= time.monotonic() - began < 4


def test_a_lookup_is_not_confused_by_the_late_response_to_an_earlier_one(owner, guest, monkeypatch):
    def get_slowly(tablet, *arguments):
        time.sleep(pauses.pop() if pauses else 0)
        return get(tablet, *arguments)

    owner.insert_arrow(pa.table({"id": [2], "name": ["second"]}))
    get, pauses = LocalTabletBackend.get, [0, 0.011, 0.02, 0, 0.009] * 10
    monkeypatch.setattr(LocalTabletBackend, "get", get_slowly)
    assert [guest.get(number % 3) for number in range(60)] == [None, (1, "first"), (2, "second")] * 20


def test_an_owner_that_responds_decides_what_a_timeout_covers(owner, guest, monkeypatch):
    alter = LocalTabletBackend.alter
    monkeypatch.setattr(LocalTabletBackend, "alter",
                        lambda *arguments, **options: time.sleep(10) or alter(*arguments, **options))
    add_column(guest, 0.1)
    assert "age" in guest.schema.names


def test_a_timeout_names_the_transaction_that_it_waited_for(owner, guest):
    with transaction_open(owner), pytest.raises(WaitTimeout, match="for a transaction that process"):
        guest.upsert_arrow(pa.table({"id": [1]}), timeout=3)


def test_a_timeout_of_open_needs_shared(tmp_path):
    for open_it in Log.open, Tablet.open:
        with pytest.raises(InvalidArgument, match="no effect without shared=True"):
            open_it(tmp_path, timeout=1)


# -- long waits --------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("role", ["owner", "guest"])
def test_a_long_wait_names_the_transaction_as_do_stats_and_the_command(owner, guest, role, request, caplog):
    tablet, words = request.getfixturevalue(role), f"a transaction that process {real_pid()} has had open for"
    with ThreadPoolExecutor(1) as thread, transaction_open(guest):
        thread.submit(session_with(tablet, "waits").flush)
        wait_until(lambda: words in caplog.text)
        assert tablet.stats()["sharing"]["transaction"]["seconds"] >= 5
        assert words in CliRunner().invoke(fs, ["owner", owner.path]).stdout
    shown = CliRunner().invoke(fs, ["owner", owner.path, "--format=json"])
    assert (shown.exit_code, json.loads(shown.stdout)["owner"]) == (0, real_pid())


def test_a_long_wait_names_a_silent_owner_as_does_the_command(owner, guest, monkeypatch, caplog):
    words = f"process {real_pid()}, which does not respond"
    with ThreadPoolExecutor(1) as thread, owner_stopped(monkeypatch):
        found = thread.submit(guest.get, 1)
        wait_until(lambda: words in caplog.text)
        shown = CliRunner().invoke(fs, ["owner", owner.path])
        assert shown.exit_code == 1 and words in shown.stdout
    assert found.result() == (1, "first")
    guest.close(), owner.close()
    assert "No process" in CliRunner().invoke(fs, ["owner", owner.path]).stdout


def test_a_logging_handler_may_use_the_tablet_that_the_record_is_about(tmp_path):
    class Spool(logging.Handler):
        def emit(self, record):
            try:
                guest.count()
            except Exception as error:
                errors.append(error)

    path, errors, handler = tmp_path / "table", [], Spool()
    with Tablet.create(path, people_schema(), shared=True) as owner, Tablet.open(path, shared=True) as guest:
        logging.getLogger("kudu_storage.embedded.shared.link").addHandler(handler)
        try:
            path.rename(tmp_path / "away")
            owner.close()
            wait_until(lambda: bool(errors))
        finally:
            logging.getLogger("kudu_storage.embedded.shared.link").removeHandler(handler)
        (tmp_path / "away").rename(path)
        assert guest.count() == 0
