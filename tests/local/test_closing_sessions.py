"""Closing writes no failed session's operations over rows that were written after them."""
import contextlib
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.waiting import WAIT_S

from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage import Tablet, schema_of
from kudu_storage.embedded.shared.call import GuestCall
from kudu_storage.errors import KuduStorageError, RowsNotWritten, WaitTimeout
from kudu_storage.tablet.writes.session import Session

pytestmark = pytest.mark.simulated_servers
COLUMNS = {"id": "int64 key", "a": "string", "b": "string"}
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as started:
        yield started


@pytest.fixture(params=["tablet", "guest", pytest.param("cluster", marks=pytest.mark.slow)])
def opened(request, tmp_path):
    """A function that returns a block with the table. Its end closes the tablet or the client."""
    options = {"create": schema_of(COLUMNS), "durability": "os", "shared": request.param == "guest"}
    if request.param != "cluster":
        with Tablet.open(tmp_path, **options) if options["shared"] else contextlib.nullcontext():
            yield lambda: Tablet.open(tmp_path, **options)
        return
    cluster, name = request.getfixturevalue("cluster"), f"t{next(NUMBERS)}"

    @contextlib.contextmanager
    def open_table():
        with cluster.connect() as client:
            yield client.table(name)

    with cluster.connect() as client:
        create_table(client, name, COLUMNS, replicas=1)
    yield open_table


on_tablets = pytest.mark.parametrize("opened", ["tablet", "guest"], indirect=True)


def fail(table, session):
    """Let a flush time out behind a transaction."""
    session.set_timeout_ms(20)
    with ThreadPoolExecutor(1) as other, table.transaction() as transaction:
        transaction.get(1)
        assert isinstance(other.submit(session.flush).exception(), WaitTimeout)
    session.set_timeout_ms(WAIT_S * 1000)


def reject(table, session):
    with pytest.raises(KuduStorageError):
        session.apply(table.new_upsert({"id": 9, "a": "x" * (65 << 20)}))


def overtaken_session(table, then=lambda table, session: None):
    table.insert_many([(key, "first", None) for key in range(1, 6)])
    session = table.new_session()
    for key in (1, 2, 3, 4, 6):
        session.apply(table.new_upsert({"id": key, "a": "old"}))
    session.apply(table.new_delete({"id": 5}))
    session.apply(table.new_update({"id": 4, "b": "old"}, expect={"a": "old"}))
    then(table, session)
    table.upsert_many([{"id": 1, "a": "new"}, {"id": 2, "b": "new"}, {"id": 5, "b": "new"}, {"id": 6, "a": "new"}])
    table.delete(3)
    return session


KEPT = [(1, "new", None), (2, "old", "new"), (4, "old", "old"), (5, "first", "new"), (6, "new", None)]
REPLACED = [(1, "old", None), (2, "old", "new"), (3, "old", None), (4, "old", "old"), (6, "old", None)]


def rows_of(table):
    return sorted(map(tuple, table.to_rows()))


@on_tablets
def test_closing_a_failed_session_keeps_newer_rows(opened, caplog):
    with opened() as table:
        overtaken_session(table, fail).close()
        assert rows_of(table) == KEPT
    assert "operations on 4 rows" in caplog.text


@on_tablets
def test_closing_a_failed_session_writes_its_other_operations_on_a_changed_row(opened):
    with opened() as table:
        table.insert((1, "first", "first"))
        session = table.new_session()
        for name in "ab":
            session.apply(table.new_update({"id": 1, name: "old"}))
        fail(table, session)
        table.update({"id": 1, "b": "new"})
        session.close()
        assert rows_of(table) == [(1, "old", "new")]


def test_closing_a_healthy_session_during_an_exception_writes_all_operations(opened):
    with opened() as table:
        with pytest.raises(ZeroDivisionError), contextlib.closing(overtaken_session(table)):
            raise ZeroDivisionError
        assert rows_of(table) == REPLACED


@pytest.mark.parametrize("has_failed", [False, True])
@on_tablets
def test_closing_the_owner_keeps_newer_rows_only_from_a_failed_session(opened, has_failed):
    with opened() as table:
        _session = overtaken_session(table, fail) if has_failed else overtaken_session(table)
    with opened() as table:
        assert rows_of(table) == (KEPT if has_failed else REPLACED)


@on_tablets
def test_a_flush_of_a_failed_session_writes_all_operations(opened):
    with opened() as table:
        overtaken_session(table, fail).flush()
        assert rows_of(table) == REPLACED


def test_closing_a_session_that_has_not_failed_writes_all_operations(opened):
    with opened() as table:
        overtaken_session(table).close()
        assert rows_of(table) == REPLACED


def test_a_rejected_operation_is_no_failure(opened):
    with opened() as table:
        overtaken_session(table, reject).close()
        assert rows_of(table) == REPLACED


@on_tablets
@pytest.mark.parametrize("is_written_first", [False, True])
def test_operations_that_another_session_took_before_the_failure_are_not_newer(opened, is_written_first):
    with opened() as table:
        table.insert((2, "first", None))
        first, second = table.new_session(), table.new_session()
        first.apply(table.new_delete({"id": 2}))
        for key in 1, 3:
            first.apply(table.new_insert((key, "first", None)))
        for key in 1, 2, 3:
            second.apply(table.new_upsert((key, "second", "second")))
        if is_written_first:
            first.flush()
        fail(table, second)
        first.close()
        table.update({"id": 3, "a": "new"})
        second.close()
        assert rows_of(table) == [(1, "second", "second"), (2, "second", "second"), (3, "new", None)]


def test_an_earlier_write_and_another_sessions_closing_are_not_newer(opened, caplog):
    with opened() as table:
        first, second = table.new_session(), table.new_session()
        table.insert((1, "first", "first"))
        first.apply(table.new_upsert({"id": 1, "a": "later"}))
        second.apply(table.new_upsert({"id": 1, "a": "later", "b": "later"}))
    with opened() as table:
        assert rows_of(table) == [(1, "later", "later")] and "dropped" not in caplog.text


@on_tablets
@pytest.mark.parametrize("mode", ["manual", "sync"])
def test_a_write_that_has_timed_out_replaces_no_later_one_at_closing(opened, mode):
    with opened() as table, ThreadPoolExecutor(1) as other:
        session = table.new_session(mode, timeout=0.05)
        with table.transaction() as transaction:
            transaction.get(1)
            writing = other.submit(lambda: (session.apply(table.new_upsert((1, "old"))), session.flush()))
            assert isinstance(writing.exception(), WaitTimeout)
        table.upsert((1, "new"))
        session.set_timeout_ms(WAIT_S * 1000)
        session.close()
        assert table.get(1)["a"] == "new"


@on_tablets
def test_closing_keeps_newer_rows_after_a_flush_that_has_sent_some_batches(opened, monkeypatch):
    def send_only_one(session):
        if session._sent:
            raise WaitTimeout("the log is slow")
        send(session)

    send = Session._send_one
    with opened() as table:
        session = table.new_session()
        for key, names in (1, "a"), (1, "b"), (2, "ab"):
            session.apply(table.new_upsert({"id": key, **dict.fromkeys(names, "old")}))
            if key == 1 and names == "a":
                session.pending_batches()       # It ends the first batch.
        with monkeypatch.context() as patch, pytest.raises(WaitTimeout):
            patch.setattr(Session, "_send_one", send_only_one)
            session.flush()
        table.upsert((2, "new", "new"))
        session.close()
        assert rows_of(table) == [(1, "old", "old"), (2, "new", "new")]


@pytest.mark.parametrize("opened", ["guest"], indirect=True)
def test_closing_waits_until_it_knows_that_a_batch_is_withdrawn(opened, monkeypatch):
    """The owner's response to the withdrawal arrives only once the guest waits for it."""
    finish, wait, held, awaited = GuestCall.finish, GuestCall.wait, {}, set()

    def finish_late(call, *outcome):
        if call.is_withdrawn and call not in awaited:
            held[call] = outcome
        else:
            finish(call, *outcome)

    def wait_for_it(call, timeout=None):
        if call.is_withdrawn:
            awaited.add(call)
            if call in held:
                finish(call, *held.pop(call))
        wait(call, timeout)

    monkeypatch.setattr(GuestCall, "finish", finish_late)
    monkeypatch.setattr(GuestCall, "wait", wait_for_it)
    with opened() as table:
        session = table.new_session()
        session.apply(table.new_upsert((1, "old", None)))
        fail(table, session)
        table.upsert((1, "new", None))
        session.close()
        assert rows_of(table) == [(1, "new", None)]


@on_tablets
def test_closing_the_tablet_writes_nothing_of_a_failed_session_if_it_cannot_find_the_newer_rows(opened, monkeypatch):
    def time_out(*_):
        raise WaitTimeout("the rows were not read in time")

    with pytest.raises(RowsNotWritten, match=r"7 .* not read in time"), opened() as table:
        _session = overtaken_session(table, fail)
        written = rows_of(table)
        monkeypatch.setattr("kudu_storage.tablet.writes.session.without_newer_rows", time_out)
    with opened() as table:
        assert rows_of(table) == written
