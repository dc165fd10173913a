"""A call of a session that threads share succeeds only if its operations are written."""
import asyncio
import contextlib
import errno
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.waiting import WAIT_S, wait_until

from kudu_storage import Tablet, schema_of
from kudu_storage._native.testing import RecordingDisk
from kudu_storage.errors import InvalidArgument, NoSpace, OutcomeUnknown, RowErrors
from kudu_storage.tablet.writes.session import Session

SCHEMA = schema_of({"id": "int64 key"})
each_flush = pytest.mark.parametrize("flush", [Session.flush, lambda session: asyncio.run(session.flush_async())],
                                     ids=["blocking", "asyncio"])


@pytest.fixture(params=["tablet", "guest"])
def tablet(request, tmp_path):
    with Tablet.create(tmp_path, SCHEMA, shared=request.param == "guest", durability="os") as owner, \
            Tablet.open(tmp_path, shared=True, durability="os") if request.param == "guest" else owner as opened:
        yield opened


@contextlib.contextmanager
def stopped_before_completing(monkeypatch, thread, call, *arguments):
    """Run a call in a thread until it is about to complete a batch. Yields its future."""
    def complete_later(session, sent):
        if not has_arrived.is_set():
            has_arrived.set()
            may_go_on.wait(WAIT_S)
        complete(session, sent)

    complete, has_arrived, may_go_on = Session._complete, threading.Event(), threading.Event()
    monkeypatch.setattr(Session, "_complete", complete_later)
    future = thread.submit(call, *arguments)
    try:
        assert has_arrived.wait(WAIT_S)
        yield future
    finally:
        may_go_on.set()


def test_a_rejected_row_is_raised_in_the_thread_that_applied_it(tablet, monkeypatch):
    tablet.insert((1,))
    session = tablet.new_session("sync")
    with ThreadPoolExecutor(1) as thread, \
            stopped_before_completing(monkeypatch, thread, session.apply, tablet.new_insert((1,))) as duplicate:
        session.apply(tablet.new_insert((2,)))
    assert isinstance(duplicate.exception(), RowErrors) and tablet.count() == 2
    assert len(session.get_pending_errors()[0]) == 1


@each_flush
def test_a_full_disk_fails_each_flush_that_waits_for_the_batch(tmp_path, monkeypatch, flush):
    disk = RecordingDisk()
    with Tablet.create(tmp_path, SCHEMA, disk=disk, maintenance="manual") as tablet:
        tablet.insert((1,))
        tablet.log.flush()
        session = tablet.new_session()
        session.apply(tablet.new_insert((2,)))
        disk.fail("write", 1, errno.ENOSPC, onwards=True)
        with ThreadPoolExecutor(1) as thread, stopped_before_completing(monkeypatch, thread, flush, session) as first, \
                pytest.raises(NoSpace):
            session.flush()
        assert isinstance(first.exception(), NoSpace) and not tablet.contains(2)
        disk.fail("write", 0, 0)
        session.flush()
        assert tablet.contains(2)


def leave_by_an_exception(session):
    with contextlib.suppress(ZeroDivisionError), session:
        raise ZeroDivisionError


@each_flush
@pytest.mark.parametrize(("tablet", "drop"), [("tablet", leave_by_an_exception), ("guest", leave_by_an_exception),
                                              ("tablet", Session.discard)], indirect=["tablet"])
def test_a_flush_fails_if_another_thread_drops_its_operations(tablet, flush, drop):
    session = tablet.new_session()
    session.apply(tablet.new_insert((1,)))
    with ThreadPoolExecutor(1) as thread, tablet.transaction() as transaction:
        transaction.get(1)
        flushing = thread.submit(flush, session)
        wait_until(lambda: bool(session._sealed or session._sent))
        drop(session)
    assert isinstance(flushing.exception(), OutcomeUnknown)


def test_a_closed_session_takes_no_operation_for_a_batch_that_was_begun(tablet):
    """Another thread's apply() may be between its check that the session is open and adding its operation."""
    session, operation = tablet.new_session(), tablet.new_insert((1,))
    session._begin(operation.schema)
    session.close()
    assert not session._gathered.add(operation.schema, operation.kind, operation.values)
    with pytest.raises(InvalidArgument, match="closed"):
        session._begin(operation.schema)
