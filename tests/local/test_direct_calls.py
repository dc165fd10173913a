"""Lookups and small writes whose first attempt is sent without a task."""
import asyncio
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from support.interrupts import interrupted, line_count
from support.servers.both_engines import ENGINES, new_cluster
from support.tablet.scanned_table import every_type, key_of, record
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage.client import shared_loop
from kudu_storage.client.cluster import lookups
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.proxy import Proxy

pytestmark = pytest.mark.simulated_servers
PAIRS = {"id": "int64 key", "text": "string"}


@pytest.fixture(scope="module", params=ENGINES)
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with new_cluster(request.param, 1) as started:
        yield started


@pytest.fixture
def table(cluster: LocalCluster, request: pytest.FixtureRequest) -> Iterator[kudu.Table]:
    """A table with one row, whose client has a connection to its server, and knows the feature flags there."""
    with cluster.connect() as client:
        made = create_table(client, request.node.name, PAIRS, replicas=1)
        client.new_session("sync").apply(made.new_insert((1, "one")))
        assert made.get(1)
        yield made


@pytest.fixture
def sent(table: kudu.Table, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The Scan and Write RPCs that the table's client sends."""
    seen, start_call, call = [], Channel.start_call, Proxy.call

    def note(channel: Channel, name: str) -> None:
        if name in ("Scan", "Write") and table.client.cluster.servers.is_current(channel):
            seen.append(name)

    monkeypatch.setattr(Channel, "start_call", lambda self, method, *more, **named: (
        note(self, method.name) or start_call(self, method, *more, **named)))
    monkeypatch.setattr(Proxy, "call", lambda self, name, *more: note(self.caller, name) or call(self, name, *more))
    return seen


def started_tasks(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    started, start_task = [], shared_loop._DirectJob.start_task
    monkeypatch.setattr(shared_loop._DirectJob, "start_task", lambda job: started.append(job) or start_task(job))
    return started


def test_rows_of_every_type_are_written_and_read_without_a_task(cluster: LocalCluster,
                                                                monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_loop, "DIRECT_S", 600)
    monkeypatch.setattr(lookups, "MAP_FRESH_S", 600)        # On Kudu, a task asks the master that often.
    with cluster.connect() as client:
        table, session = create_table(client, "types", every_type(), buckets=2, replicas=1), client.new_session("sync")
        session.apply(table.new_insert(record(0)))
        assert table.get(key_of(0))     # Kudu refuses a connection's first one, because of its feature flag.
        started = started_tasks(monkeypatch)
        for row in range(1, 6):
            session.apply(table.new_insert(record(row)))
            assert table.get(key_of(row)).as_dict() == record(row)
        assert table.get(key_of(6)) is None
        with pytest.raises(kudu.KuduBadStatus):
            session.apply(table.new_insert(record(1)))
        assert not started and not session.has_pending_operations() and not client.cluster.request_ids._open
        assert [error.code for error in session.get_pending_errors()[0]] == [6]
        assert session.get_write_op_metrics()["successful_inserts"] == 6


def test_a_slow_attempt_is_adopted_and_not_sent_again(cluster: LocalCluster, table: kudu.Table, sent: list[str],
                                                      monkeypatch: pytest.MonkeyPatch) -> None:
    started, session = started_tasks(monkeypatch), table.client.new_session("sync", timeout_ms=60_000)
    with ThreadPoolExecutor(2) as pool:
        cluster.pause(*cluster.tservers)
        try:
            found, written = pool.submit(table.get, 1), pool.submit(session.apply, table.new_insert((2, "two")))
            wait_until(lambda: len(sent) == 2 and len(set(started)) == 2 and not table.client._loop._direct.jobs,
                       "both tasks")
        finally:
            cluster.resume(*cluster.tservers)
        assert (found.result(), written.result()) == ((1, "one"), None)
    assert sorted(sent) == ["Scan", "Write"] and table.get(2) == (2, "two")


def test_an_error_in_the_first_response_is_raised_without_another_attempt(table: kudu.Table, sent: list[str]) -> None:
    session = table.client.new_session("sync")
    table.client.new_table_alterer(table).drop_column("text").alter()
    table.count()       # caches the tablets again
    sent.clear()
    with pytest.raises(kudu.KuduInvalidArgument, match="not present in the current schema"):
        table.get(1)
    with pytest.raises(kudu.KuduBadStatus):
        session.apply(table.new_insert((2, "two")))
    assert sent == ["Scan", "Write"] and len(session.get_pending_errors()[0]) == 1


@pytest.mark.slow
def test_a_connection_that_was_closed_during_a_pause_is_not_used(cluster: LocalCluster, table: kudu.Table,
                                                                 sent: list[str]) -> None:
    assert table.get(1)
    cluster.restart(*cluster.tservers)
    sent.clear()
    assert table.get(1) == (1, "one")
    refused_count = len(table.client.cluster.leader_checks.lacking)      # Kudu's server refuses the feature flag again.
    assert sent == ["Scan"] * (1 + refused_count)


def test_closing_the_loop_ends_a_write_that_has_no_task(cluster: LocalCluster, table: kudu.Table, sent: list[str],
                                                        monkeypatch: pytest.MonkeyPatch) -> None:
    def write() -> None:
        with pytest.raises(asyncio.CancelledError):
            session.apply(table.new_insert((2, "two")))

    monkeypatch.setattr(shared_loop._DirectJob, "start_task", lambda _: None)
    session, writer = table.client.new_session("sync"), threading.Thread(target=write)
    cluster.pause(*cluster.tservers)
    try:
        writer.start()
        wait_until(lambda: bool(sent), "the write")
        table.client._finalizer()
        writer.join()
    finally:
        cluster.resume(*cluster.tservers)
    assert "may or may not have been written" in session.get_pending_errors()[0][0].message
    assert not session.has_pending_operations()


@pytest.mark.real_time
@pytest.mark.parametrize("method", ["Scan", "Write"])
def test_ctrl_c_ends_a_call_that_has_no_task(cluster: LocalCluster, table: kudu.Table, sent: list[str],
                                             monkeypatch: pytest.MonkeyPatch, method: str) -> None:
    def press() -> None:
        wait_until(lambda: bool(sent), "the RPC")
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    session = table.client.new_session("sync", timeout_ms=600_000)
    with monkeypatch.context() as patch, ThreadPoolExecutor(1) as pool:
        patch.setattr(shared_loop._DirectJob, "start_task", lambda _: None)
        cluster.pause(*cluster.tservers)
        try:
            pool.submit(press)
            with pytest.raises(KeyboardInterrupt):
                table.get(1, timeout=600) if method == "Scan" else session.apply(table.new_insert((2, "two")))
        finally:
            cluster.resume(*cluster.tservers)
    assert sent == [method] and not table.client._loop._direct.jobs and not table.client.cluster.request_ids._open
    if method == "Write":
        assert "may or may not have been written" in session.get_pending_errors()[0][0].message
    assert table.get(3) is None         # the late response is not taken for this one's
    session.apply(table.new_insert((3, "three")))
    assert table.get(3) == (3, "three") and not session.has_pending_operations()


@pytest.mark.slow
def test_ctrl_c_at_any_line_of_a_lookup_leaves_the_client_usable(table: kudu.Table) -> None:
    def look_up() -> None:
        assert table.get(1) == (1, "one")

    look_up()
    for line in range(1, line_count(look_up) + 1):
        interrupted(look_up, line)
        assert not table.client._loop._direct.jobs and table.get(2) is None, line


def test_a_timer_that_fires_during_a_flush_sends_nothing_afterwards(table: kudu.Table, monkeypatch) -> None:
    fired, may_go_on, send_late = [], threading.Event(), kudu.Session._send_late
    monkeypatch.setattr(kudu.Session, "_send_late", lambda session: (
        fired.append(threading.current_thread()), may_go_on.wait(), send_late(session)))
    session = table.client.new_session("background", mutation_buffer_flush_interval=1)
    session.apply(table.new_insert((2, "flushed")))
    wait_until(lambda: bool(fired))
    session.flush()
    session.set_flush_mode("manual")
    session.apply(table.new_insert((3, "discarded")))
    may_go_on.set()
    fired[0].join()
    assert session.discard() == 1 and not session.has_pending_operations()
