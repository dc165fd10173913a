"""Sessions with a real cluster: each operation is written once, in order, or its error is told."""
import asyncio
import gc
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from support.real_kudu.oracle import KuduBinaries, MiniCluster
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_storage.client.client import Partitioning


@pytest.fixture(scope="module")
def cluster(kudu: KuduBinaries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MiniCluster]:
    with MiniCluster(kudu, tmp_path_factory.mktemp("cluster"), tservers=1) as found:
        yield found


@pytest.fixture(scope="module")
def client(cluster: MiniCluster) -> kudu.Client:
    return kudu.connect(cluster.master_address)


@pytest.fixture
def table(client: kudu.Client, request: pytest.FixtureRequest) -> kudu.Table:
    builder = kudu.schema_builder()
    builder.add_column("id", kudu.int64, nullable=False, primary_key=True)
    builder.add_column("a", kudu.int64)
    builder.add_column("b", kudu.int64)
    client.create_table(request.node.name, builder.build(), Partitioning().set_range_partition_columns("id"),
                        n_replicas=1)
    return client.table(request.node.name)


def rows_of(table: kudu.Table) -> list[tuple[Any, ...]]:
    return sorted(table.scanner().read_all_tuples())


def in_a_child(act: Callable[[], object]) -> str:
    """What `act` comes to in the child of a fork."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            signal.alarm(30)
            os.write(writer, repr(act()).encode())
        except BaseException as error:
            os.write(writer, repr(error).encode())
        finally:
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader) as reported:
        found = reported.read()
    os.waitpid(pid, 0)
    return found


def test_a_table_opened_again_after_its_columns_changed_places_does_not_mix_values(client: kudu.Client,
                                                                                  table: kudu.Table) -> None:
    session = client.new_session()
    now = table
    for old, new in (("a", "x"), ("b", "a"), ("x", "b")):
        alterer = client.new_table_alterer(now)
        alterer.alter_column(old, rename_to=new)
        now = alterer.alter()
    assert (table.schema.names, now.schema.names) == (["id", "a", "b"], ["id", "b", "a"])
    session.apply(table.new_insert({"id": 1, "b": 10}))
    session.apply(now.new_insert({"id": 2, "b": 20}))
    session.apply(table.new_update({"id": 2, "a": 5}))
    session.flush()
    assert rows_of(now) == [(1, 10, None), (2, 20, 5)]


def test_an_operation_that_overflows_the_buffer_affects_no_other(client: kudu.Client, table: kudu.Table) -> None:
    session = client.new_session(mutation_buffer_sz=10)
    with pytest.raises(kudu.KuduBadStatus, match="buffer space"):
        session.apply(table.new_insert((1, 1, 1)))
    session.flush()
    session.set_mutation_buffer_space(1000)
    session.apply(table.new_insert((2, 2, 2)))
    session.flush()
    assert rows_of(table) == [(2, 2, 2)]


def test_threads_that_share_a_sync_session_get_their_own_errors(client: kudu.Client, table: kudu.Table) -> None:
    session = client.new_session("sync")
    session.apply(table.new_insert((0, 0, 0)))
    refused: dict[int, int] = {}

    def insert(number: int) -> None:
        refused[number] = 0
        for i in range(50):
            try:
                session.apply(table.new_insert((number * (i + 1 + number * 1000), 0, 0)))
            except kudu.KuduBadStatus:
                refused[number] += 1

    threads = [threading.Thread(target=insert, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert refused == {0: 50, 1: 0, 2: 0, 3: 0}
    assert len(session.get_pending_errors()[0]) == 50


def test_a_flush_that_is_interrupted_says_so_of_its_rows(client: kudu.Client, table: kudu.Table,
                                                         monkeypatch: pytest.MonkeyPatch) -> None:
    async def interrupted(*_: object) -> None:
        asyncio.get_running_loop().call_soon(os.kill, os.getpid(), signal.SIGINT)
        await asyncio.Event().wait()

    session = client.new_session()
    session.apply(table.new_insert((1, 1, 1)))
    with monkeypatch.context() as patch:
        patch.setattr(client.cluster.writer, "write", interrupted)
        with pytest.raises(KeyboardInterrupt):
            session.flush()
    with pytest.raises(kudu.KuduBadStatus):
        session.flush()
    [error], _ = session.get_pending_errors()
    assert error.failed_op().startswith("INSERT int64 id=1") and "interrupted" in repr(error)
    session.apply(table.new_insert((1, 1, 1)))
    session.flush()
    assert rows_of(table) == [(1, 1, 1)]


def test_batches_in_flight_are_written_when_the_program_ends(cluster: MiniCluster, table: kudu.Table) -> None:
    program = """
import sys
import kudu_storage.client as kudu
client = kudu.connect(sys.argv[1])
table = client.table(sys.argv[2])
session = client.new_session("background", 60_000, mutation_buffer_watermark=0, mutation_buffer_max_num=0)
for i in range(200):
    session.apply(table.new_insert((i, i, i)))
"""
    subprocess.run([sys.executable, "-c", program, cluster.master_address, table.name], check=True, timeout=60)
    assert len(rows_of(table)) == 200


@pytest.mark.parametrize("ends", ["fetched", "dropped", "by an exception"])
def test_unreported_background_errors_are_logged(ends: str, client: kudu.Client, table: kudu.Table,
                                                 caplog: pytest.LogCaptureFixture) -> None:
    sessions = [client.new_session("background", mutation_buffer_watermark=0)]
    for _ in range(2):
        sessions[0].apply(table.new_insert((1, 1, 1)))
    wait_until(lambda: not sessions[0].has_pending_operations() or None, "the answers")
    if ends == "fetched":
        assert len(sessions[0].get_pending_errors()[0]) == 1
    if ends == "dropped":
        sessions.clear()
        wait_until(lambda: (gc.collect(), caplog.text or None)[1], "the session's end")
        with pytest.raises(kudu.KuduBadStatus, match="key already present"):
            client.close()
    else:
        sessions[0].__exit__(OSError, OSError(), None)
    assert caplog.text.count("key already present") == (ends != "fetched")


def test_a_fork_does_not_write_its_parents_operations_again(client: kudu.Client, table: kudu.Table) -> None:
    session = client.new_session("background", mutation_buffer_flush_interval=600_000)
    session.apply(table.new_insert((1, 1, 1)))

    def write() -> object:
        session.apply(table.new_insert((2, 2, 2)))
        return session.flush()

    assert in_a_child(write) == "None"
    assert rows_of(table) == [(2, 2, 2)]
    session.flush()
    assert rows_of(table) == [(1, 1, 1), (2, 2, 2)]


def test_a_scanner_stays_with_the_process_that_opened_it(client: kudu.Client, table: kudu.Table) -> None:
    session = client.new_session()
    session.apply(table.new_insert((1, 1, 1)))
    session.flush()
    scanner = table.scanner().open()
    assert "opened before a fork" in in_a_child(scanner.read_all_tuples)
    assert in_a_child(lambda: rows_of(table)) == "[(1, 1, 1)]"
    assert scanner.read_all_tuples() == [(1, 1, 1)]
