"""No task waits for ever, or blocks its event loop, while another process holds a shared log or owns a tablet."""
import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pyarrow
import pytest
from support.sharing import owner_stopped, people_schema
from support.waiting import WAIT_S, in_loop, wait_until

from kudu_storage import AsyncTablet, Log, Tablet
from kudu_storage._native import wal as native_wal
from kudu_storage.embedded.shared.owner import DirectoryOwner
from kudu_storage.embedded.shared.tablet_service import TabletService
from kudu_storage.errors import DiskError, LogClosed, RequestWithdrawn, TabletClosed, WaitTimeout
from kudu_storage.fs.files.layout import OWNER_SOCKET_NAME
from kudu_storage.wal import stopped_waits
from kudu_storage.wal.log import joined
from kudu_storage.wal.shared.layout import Lock

simulated = pytest.mark.simulated


@pytest.fixture
def log(tmp_path):
    with Log.open(tmp_path, create=True, shared=True, queue_size="64KiB") as opened:
        opened.append(b"first").wait()
        yield opened


@contextlib.contextmanager
def rewriting(log):
    """Another participant is within a truncation."""
    with Log.open(log.path, shared=True) as other:
        with other._backend.writable()._files.recovered(Lock.POSITIONS):
            other._backend.writable()._page.begin_rewrite()
            yield
        other._backend.writable()._files.recover()


@pytest.fixture
def impatient(monkeypatch):
    for module in joined, native_wal:
        monkeypatch.setattr(module, "SILENT_S", 0.3)


def stored(log):
    with Log.open(log.path, shared=True) as again:
        return list(again.payloads())


@pytest.fixture
def guest(tmp_path):
    with Tablet.create(tmp_path, people_schema(), shared=True), Tablet.open(tmp_path, shared=True) as tablet:
        tablet.insert((1, "first"))
        yield tablet


# -- logs --------------------------------------------------------------------------------------------------------------
@simulated
@in_loop
async def test_readers_wait_for_a_truncation_without_the_loop_or_its_executor(log):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    with rewriting(log):
        began, follower = time.monotonic(), log.tail(1)
        waiting = asyncio.gather(*(anext(log.tail(1)) for _ in range(3)))
        for call in anext(follower), log.aconsumer("mail"):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(call, 0.1)
        await asyncio.to_thread(int)
        assert time.monotonic() - began < 0.5
        with pytest.raises(WaitTimeout, match="process"):
            await anext(log.tail(1, timeout=0.1))
    assert [bytes(entry) for entry in (*await waiting, await anext(follower))] == [b"first"] * 4
    assert not log.consumers()


@simulated
@in_loop
async def test_appends_time_out_and_say_whether_they_are_queued(log, impatient):
    with rewriting(log):
        with pytest.raises(WaitTimeout, match="may still be acknowledged"):
            await log.aappend(bytes(60_000), timeout="100ms")
        with pytest.raises(RequestWithdrawn):
            await log.aappend(bytes(60_000), timeout=0.1)
        with pytest.raises(RequestWithdrawn):
            log.append(bytes(60_000), timeout=0.1)
        with pytest.raises(RequestWithdrawn):
            log.append_many([bytes(60_000)], timeout=0)
        with pytest.raises(WaitTimeout):
            await log.alast(timeout=0.1)
        assert log.last.index == 1      # Its task has given the second entry up.
    assert (await log.alast()).index == 2


@in_loop
async def test_ids_count_the_queued_entries_in_an_event_loop_too(log):
    assert log.append(b"second").last_index == 2
    log.append(b"third")
    assert log.last.index == 3


@simulated
@pytest.mark.parametrize("close", [lambda log: log.close(timeout=0.1), lambda log: asyncio.run(log.aclose(timeout=0.1)),
                                   lambda log: asyncio.run(asyncio.wait_for(log.aclose(), 0.1))])
def test_a_close_that_is_given_up_fails_the_queued_entries(log, close):
    with rewriting(log):
        token = log.append(b"dropped")
        with pytest.raises(TimeoutError):
            close(log)
    with pytest.raises(RequestWithdrawn):
        token.wait()
    with pytest.raises(LogClosed):
        log.append(b"late")
    assert stored(log) == [b"first"]


@simulated
@in_loop
async def test_a_block_does_not_wait_for_entries_that_were_given_up(log, impatient):
    with rewriting(log), pytest.raises(RequestWithdrawn):
        async with log:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(log.append(b"dropped"), 0.1)
    assert stored(log) == [b"first"]


@simulated
@in_loop
async def test_closing_waits_for_entries_that_were_not_given_up(log, impatient):
    with rewriting(log):
        log.append(b"wanted")
        with pytest.raises(WaitTimeout):
            await log.aappend(b"given up", timeout=0.1)
        await asyncio.wait([closing := asyncio.create_task(log.aclose())], timeout=3)
    await closing
    assert stored(log) == [b"first", b"wanted", b"given up"]


@simulated
@in_loop
async def test_a_slow_process_costs_neither_an_id_nor_a_cancelled_entry(log):
    def hold():
        with rewriting(log):
            holds.release()
            threading.Event().wait(2.5)

    holds = threading.Semaphore(0)
    with ThreadPoolExecutor(1) as thread:
        async with log:
            thread.submit(hold), holds.acquire()
            log.append(b"second")
            assert (log.last.index, log.first_index) == (2, 1)
            thread.submit(hold), holds.acquire()
            with pytest.raises(WaitTimeout):
                await log.aappend(b"third", timeout=0.1)
    assert stored(log) == [b"first", b"second", b"third"]


@simulated
@in_loop
async def test_closing_waits_for_a_token_that_is_awaited_again(log, impatient):
    with rewriting(log):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(token := log.append(b"second"), 0.1)
        await asyncio.wait([both := asyncio.gather(token, log.aclose())], timeout=1)
    await both
    assert stored(log) == [b"first", b"second"]


@simulated
@pytest.mark.parametrize("kind", ["log", "guest"])
@in_loop
async def test_reports_and_new_consumers_do_not_wait_for_a_stopped_process(request, monkeypatch, kind):
    log = request.getfixturevalue("log") if kind == "log" else request.getfixturevalue("guest").log
    monkeypatch.setattr(stopped_waits, "is_stopped", lambda pid: True)
    with rewriting(log) if kind == "log" else owner_stopped(monkeypatch):
        began = time.monotonic()
        properties = [lambda: log.first_index] if kind == "log" else [lambda: log.durable, lambda: log.term]
        for report in log.stats, log.consumers, *properties:
            with pytest.raises(WaitTimeout, match="stopped"):
                report()
        with pytest.raises(WaitTimeout, match="aconsumer"):
            log.consumer("mail")
        storing = asyncio.create_task(log.aconsumer("mail"))
        await asyncio.wait([storing], timeout=0.5)
        assert not storing.done() and time.monotonic() - began < 3
    with await storing as consumer:
        assert "mail" in log.consumers() and (await anext(consumer)).index == 1


HOLDER = """
import os, signal, sys
from kudu_storage import Log
with Log.open(sys.argv[1], shared=True) as log, log._backend.writable()._files.recovered():
    os.kill(os.getpid(), signal.SIGSTOP)
"""
IMPATIENT = """
import asyncio, sys
from kudu_storage import Log
log = Log.open(sys.argv[1], shared=True)
async def main():
    token = log.append(b"dropped")
    for source in token, log:
        try:
            source.last
        except TimeoutError as error:
            print(error.advice)
    await asyncio.wait([asyncio.ensure_future(token)], timeout=0.01)
asyncio.run(main())
"""


@pytest.mark.real_time
def test_a_program_reads_properties_and_ends_while_the_locks_holder_is_stopped(log):
    with subprocess.Popen([sys.executable, "-c", HOLDER, log.path]) as holder:
        try:
            os.waitpid(holder.pid, os.WUNTRACED)
            ended = subprocess.run([sys.executable, "-c", IMPATIENT, log.path], capture_output=True, text=True,
                                   timeout=WAIT_S, check=True)
        finally:
            holder.send_signal(signal.SIGCONT)
    assert ended.stdout == "await the token first\nawait log.alast()\n" and "closed without" in ended.stderr
    assert stored(log) == [b"first"]


# -- tablets -----------------------------------------------------------------------------------------------------------
async def follow(table):
    async with table.changes() as stream:
        await anext(stream)


CALLS = {
    "get": lambda table: table.get(1),
    "scan": lambda table: table.to_dicts(),
    "row": lambda table: table.upsert((1, "late")),
    "frame": lambda table: table.upsert_arrow(pyarrow.table({"id": [1]})),
    "predicate": lambda table: table.delete_where(table["id"] == 1),
    "transaction": lambda table: table.transaction().__aenter__(),
    "changes": follow,
    "open": lambda table: AsyncTablet.open(table.blocking.path, shared=True),
    "last": lambda table: table.blocking.log.alast(),
}


@simulated
@pytest.mark.parametrize("name", CALLS)
def test_a_cancelled_call_leaves_no_thread_that_the_program_would_wait_for(guest, monkeypatch, name):
    async def main():
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(CALLS[name](table), 0.2)

    def have_ended():
        return all(thread.daemon or thread in before for thread in threading.enumerate())

    table, before, began = AsyncTablet(guest), threading.enumerate(), time.monotonic()
    with owner_stopped(monkeypatch):
        asyncio.run(main())
        for executor in table._threads.get().writers, table._threads.get()._readers:      # as at exit
            executor.shutdown(wait=False)
        wait_until(have_ended, deadline_s=2)
        assert 0.2 <= time.monotonic() - began < 2
    guest.upsert((1, "later"), timeout=WAIT_S)
    assert guest.get(1) == (1, "later")


@simulated
@in_loop
async def test_a_guest_reads_the_logs_end_and_closes_while_its_owner_is_stopped(guest, monkeypatch):
    table, last = AsyncTablet(guest), await guest.log.alast()
    with owner_stopped(monkeypatch):
        assert (guest.log.first_index, guest.log.last) == (1, last)
        writing = table.upsert((1, "late"))
        with pytest.raises(WaitTimeout):
            await table.close(timeout=0.1)
        with pytest.raises(TabletClosed):
            await writing


@simulated
def test_an_open_fails_if_the_owner_listens_out_of_its_reach(guest, monkeypatch):
    monkeypatch.chdir(guest.path)
    with socket.socket(socket.AF_UNIX) as unconnected:      # A sandbox with its own kernel sees only the file.
        unconnected.bind("other")
        os.replace("other", OWNER_SOCKET_NAME)
    with pytest.raises(DiskError, match="cannot use its socket: Connection refused"):
        Tablet.open(guest.path, shared=True)


@simulated
def test_an_open_waits_for_an_owner_that_is_still_opening_the_files(tmp_path):
    Tablet.create(tmp_path, people_schema()).close()
    with contextlib.closing(DirectoryOwner.elect(str(tmp_path), TabletService)), pytest.raises(WaitTimeout):
        Tablet.open(tmp_path, shared=True, timeout=8)
