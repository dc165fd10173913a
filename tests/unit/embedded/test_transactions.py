"""A transaction beside other threads, other calls of its own thread, close() and a change of the owner."""
import asyncio
import contextlib
import gc
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.effort import tries
from support.sharing import responses_lost
from support.tablet.accounts import balances, new_accounts, transfer
from support.waiting import WAIT_S, wait_until

from kudu_storage import Tablet
from kudu_storage.changes import Upserted
from kudu_storage.errors import (
    CalledWithin,
    InvalidArgument,
    RowErrors,
    RowExists,
    TabletClosed,
    TransactionAborted,
    WaitTimeout,
)


@pytest.fixture(params=["unshared", "guest"])
def tablet(request, tmp_path):
    shared = request.param == "guest"
    with new_accounts(tmp_path, shared=shared) as owner, Tablet.open(tmp_path, shared=True) if shared else owner as one:
        yield one


@pytest.fixture
def pool():
    with ThreadPoolExecutor(6) as executor:
        yield executor


def test_a_change_stream_has_a_transaction_only_after_its_commit(tablet):
    def changed():
        return sorted(row[:2] for event in tablet.changes(since=checkpoint, follow=False)
                      if isinstance(event, Upserted) for row in event.rows.tuples())

    *_, checkpoint = tablet.changes(follow=False)
    with tablet.transaction() as t:
        t.update((1, -5))
        assert changed() == []
        t.update((2, 5))
    assert changed() == [(1, -5), (2, 5)]


@pytest.mark.parametrize("is_in_cycle", [False, True])
def test_a_transaction_that_is_dropped_in_its_block_is_aborted(tablet, is_in_cycle):
    t = tablet.transaction().__enter__()
    t.update((1, 9))
    t.cycle = t if is_in_cycle else None
    with pytest.warns(ResourceWarning, match="wrote nothing"):
        del t
        gc.collect()
    transfer(tablet)
    assert balances(tablet) == [-1, 1]


def test_a_transaction_can_be_collected_during_another_write(tmp_path):
    with new_accounts(tmp_path) as tablet:
        t = tablet.transaction().__enter__()
        with pytest.warns(ResourceWarning, match="wrote nothing"), tablet._backend.leader._order:
            del t
        assert tablet.increment(1, {"n": 1}) == {"n": 1}


def test_a_new_thread_is_not_taken_for_the_ended_one_that_began_a_transaction(tablet):
    with contextlib.ExitStack() as block:
        with ThreadPoolExecutor(1) as first:
            first.submit(block.enter_context, tablet.transaction()).result()
        with ThreadPoolExecutor(1) as second, pytest.raises(WaitTimeout):
            second.submit(block.enter_context, tablet.transaction(timeout=0.01)).result()


def test_no_change_is_lost_between_threads_and_readers_see_no_part(tablet, pool):
    def swap():
        session, n = tablet.new_session("sync"), 0
        while True:
            try:
                session.apply(tablet.new_update((3, n + 1), expect={"n": n}))
                return n + 1
            except RowErrors as rejected:
                n = rejected.errors[0].current["n"]

    def add():
        transfer(tablet)
        assert sum(balances(tablet)[:2]) == 0
        with tablet.transaction() as t:
            t.upsert((3, n := t.get(3)["n"] + 1))
        return n

    count = tries(10)
    tablet.new_session("sync").apply(tablet.new_insert((3, 0)))
    futures = [pool.submit(way) for way in [swap, add, lambda: tablet.increment(3, {"n": 1})["n"]] * count]
    tablet.flush()
    tablet.set_history_seconds(60)
    assert sorted(future.result(WAIT_S) for future in futures) == list(range(1, 3 * count + 1))
    assert balances(tablet) == [-count, count, 3 * count]


def test_calls_beside_a_transaction_are_refused_in_its_thread_and_wait_in_others(tablet, pool):
    session = tablet.new_session()
    session.apply(tablet.new_insert((3, 3)))
    with tablet.transaction() as t:
        for call in (session.flush, tablet.flush, tablet.compact, tablet.new_table_alterer().rename("other").alter,
                     lambda: transfer(tablet), lambda: tablet.increment(1, {"n": 1}),
                     lambda: asyncio.run(session.flush_async()), lambda: tablet.delete_where(tablet["id"] > 0)):
            with pytest.raises(CalledWithin):
                call()
        with pytest.raises(WaitTimeout, match="transaction"):
            pool.submit(tablet.transaction(timeout=0).__enter__).result(WAIT_S)
        later = pool.submit(tablet.increment, 1, {"n": 1})
        pool.submit(tablet.flush).result(WAIT_S)
        t.update((1, 10), expect={"n": 0})
        t.delete(2)
    session.flush()
    assert (later.result(WAIT_S), balances(tablet)) == ({"n": 11}, [11, 3])
    for call in t.__enter__, lambda: t.get(1), lambda: tablet.transaction().insert((4, 4)):
        with pytest.raises(InvalidArgument, match="with block"):
            call()


def test_an_error_that_is_caught_still_aborts(tablet):
    for row in (1, 0), (4, "text"), {"other": 1}, (4, 0, "x" * 70_000):
        with pytest.raises(TransactionAborted), tablet.transaction() as t:
            t.insert((3, 3))
            with pytest.raises((RowExists, InvalidArgument)):
                t.insert(row)
    assert balances(tablet) == [0, 0]


@pytest.mark.slow
def test_the_size_is_limited(tablet):
    def write(count):
        with tablet.transaction() as t:
            for key in range(count):
                t.upsert((key, count, "x" * 65_000))

    write(256)
    with pytest.raises(InvalidArgument, match="16 MiB"):
        write(260)
    assert balances(tablet) == [256] * 256


def test_a_scan_reaches_its_limit_although_the_transaction_has_deleted_the_first_row(tablet):
    with tablet.transaction() as t:
        t.delete(1)
        assert t.scan(columns="id", limit=1).as_tuples() == [(2,)]


def test_closing_aborts_the_transaction_and_flushes_the_sessions(tablet, tmp_path):
    session = tablet.new_session()
    session.apply(tablet.new_insert((3, 3)))
    with pytest.raises(TabletClosed), tablet.transaction() as t:
        t.delete(1)
        tablet.close()
    with Tablet.open(tmp_path, shared=True) as again:
        assert balances(again) == [0, 0, 3]


def test_a_loop_of_transactions_lets_a_waiting_writer_in(tmp_path, pool):
    def is_written():
        with tablet.transaction() as t:
            wait_until(lambda: t.get(1)["n"] or tablet._backend.leader._quiet.ended)
            return t.get(1)["n"]

    with new_accounts(tmp_path) as tablet:
        with tablet.transaction():
            pool.submit(tablet.increment, 1, {"n": 1})
        assert any(is_written() for _ in range(1000))


def test_closing_wakes_a_transaction_that_waits(tmp_path, pool):
    with new_accounts(tmp_path) as tablet, contextlib.suppress(TabletClosed), tablet.transaction():
        waiting = pool.submit(transfer, tablet)
        wait_until(lambda: tablet._backend.leader._quiet.ended)
        pool.submit(tablet.close).result(WAIT_S)
        assert isinstance(waiting.exception(WAIT_S), TabletClosed)


def test_a_change_of_the_owner_aborts_an_open_transaction(tmp_path):
    with new_accounts(tmp_path, shared=True) as owner, Tablet.open(tmp_path, shared=True) as guest:
        with pytest.raises(TransactionAborted), guest.transaction() as t:
            t.delete(1)
            owner.close()
        transfer(guest)
        assert balances(guest) == [-1, 1]


def test_the_next_owner_finds_the_verdicts_of_a_response_that_was_lost(tmp_path, monkeypatch, pool):
    with new_accounts(tmp_path, shared=True) as owner, Tablet.open(tmp_path, shared=True) as guest:
        session = guest.new_session()
        for n in 5, 6:
            session.apply(guest.new_update((1, n), expect={"n": 0}))
        with responses_lost(monkeypatch) as was_lost:
            flushed = pool.submit(session.flush)
            assert was_lost.wait(WAIT_S)
            owner.increment(1, {"n": 100})
            owner.flush()
            owner.close()
        assert [error.current for error in flushed.exception(WAIT_S).errors] == [{"n": 5}]
        assert balances(guest) == [105, 0]
