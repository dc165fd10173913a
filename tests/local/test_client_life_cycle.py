"""A client through the events of an ordinary program: close(), exit, forks, signals, patched globals, old age."""
import asyncio
import itertools
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from support.interrupts import interrupted, line_count
from support.waiting import wait_until

import kudu_storage.client as kudu
from kudu_servers.local import LocalCluster
from kudu_servers.local.tables import create_table
from kudu_storage import Tablet
from kudu_storage.client import aio
from kudu_storage.common.background import threads
from kudu_storage.errors import CalledWithin, WrongLoop

NEVER_MS = 3_600_000
OPEN = {
    "client": """
import kudu_storage.client as kudu
client = kudu.connect(sys.argv[1])
table = client.table(sys.argv[2])
manual = client.new_session(timeout_ms=60_000)
background = client.new_session("background", 60_000, mutation_buffer_flush_interval=3_600_000)
""",
    "embedded": """
from kudu_storage import Tablet
table = Tablet.open(sys.argv[3])
manual, background = table.new_session(), table.new_session("background", flush_interval=3600)
"""}
AT_EXIT = """
import atexit, sys
@atexit.register
def finish():
    manual.flush()
    background.apply(table.new_insert((3,)))
exec(OPEN)
manual.apply(table.new_insert((1,)))
background.apply(table.new_insert((2,)))
"""
UNFLUSHED = """
import multiprocessing, sys
from contextlib import suppress
def in_worker(work):
    def opened():
        exec(OPEN, globals())
        work()
    owner.close()
    worker = multiprocessing.get_context("fork").Process(target=opened)
    worker.start()
    worker.join()
    return worker.exitcode
exec(OPEN)
owner = globals().get("client", table)
unclosed = open(f"{sys.argv[3]}.txt", "w")
unclosed.write("buffered")
manual.apply(table.new_insert((1,)))
background.apply(table.new_insert((2,)))
"""
FAILED_TASK = """
import sys
from concurrent.futures import ThreadPoolExecutor
exec(OPEN)
def task():
    session = globals().get("client", table).new_session()
    session.apply(table.new_delete((1,)))
    raise OSError
with ThreadPoolExecutor() as pool:
    failed = pool.submit(task)
table.insert((1,))
"""
CLOSED_LAST = """
import sys
exec(OPEN)
def suspended(client, table):
    with client, table.scanner().open():
        yield
generator = suspended(client, table)
next(generator)
"""
WORKER = """
import multiprocessing, sys, threading
def late():
    threading.main_thread().join()
    background.apply(table.new_insert((3,)))
def work():
    exec(OPEN, globals())
    background.apply(table.new_insert((1,)))
    background.apply(table.new_insert((2,)))
    threading.Thread(target=late).start()
worker = multiprocessing.get_context("fork").Process(target=work)
worker.start()
worker.join()
"""
THREADS_OF_A_FORK = """
import os, sys, threading
exec(OPEN)
sys.setswitchinterval(1e-6)
def request(key):
    together.wait()
    background.apply(table.new_insert((key,)))
    background.flush()
for child in range(5):
    if not os.fork():
        together = threading.Barrier(6)
        threads = [threading.Thread(target=request, args=(6 * child + key,)) for key in range(6)]
        [thread.start() for thread in threads]
        [thread.join() for thread in threads]
        os._exit(0)
    os.wait()
"""
GREENLETS = """
import sys
import kudu_storage.client.client       # as a web server that loads its application before it patches
from gevent import monkey
monkey.patch_all()
import asyncio, gevent
sys.argv[1] = sys.argv[1].replace("127.0.0.1", "localhost")     # resolving a name switches greenlets
exec(OPEN)
def request(key):
    own = kudu.connect(sys.argv[1])
    own.new_session("sync", 60_000).apply(table.new_insert((key,)))
    background.apply(table.new_insert((key + 4,)))
    background.flush()
gevent.joinall([gevent.spawn(request, key) for key in range(4)], raise_error=True)
with gevent.Timeout(0.001, False):
    client.run(asyncio.Event().wait())
async def within_a_loop():
    return table.count()
assert asyncio.run(within_a_loop()) == 8
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(1, client_options={"admin_timeout_ms": 60_000}) as found:
        yield found


@pytest.fixture
def table(cluster: LocalCluster) -> Iterator[kudu.Table]:
    with cluster.connect() as client:
        yield create_table(client, "t", {"id": "int64 key"})
        client.delete_table("t")


def keys_of(table: kudu.Table | Tablet) -> list[int]:
    return sorted(key for key, in table.scanner().read_all_tuples())


def run_program(text: str, table: kudu.Table, kind: str = "client", directory: Path | str = "") -> str:
    """Returns its standard error."""
    return subprocess.run([sys.executable, "-c", f"OPEN = {OPEN[kind]!r}\n{text}", *table.client.master_addrs,
                           table.name, directory], stderr=subprocess.PIPE, text=True, timeout=120).stderr


def sockets() -> set[str]:
    """Those that this process has open."""
    links = (os.path.realpath(f"/proc/self/fd/{number}") for number in os.listdir("/proc/self/fd"))
    return {link for link in links if "socket:" in link}


# -- close() -----------------------------------------------------------------------------------------------------------
def test_close_flushes_and_frees_all_sockets_and_the_client_works_on(cluster: LocalCluster, table: kudu.Table) -> None:
    keys_of(table)
    before = sockets()
    with cluster.connect() as client:
        sessions = [client.new_session(mode, 60_000, mutation_buffer_flush_interval=NEVER_MS)
                    for mode in ("manual", "background")]
        for key, session in enumerate(sessions):
            session.apply(table.new_insert((key,)))
    assert sockets() <= before and keys_of(table) == [0, 1]
    scanner = client.table("t").scanner().open()
    client.close()
    assert sorted(scanner.read_all_tuples()) == [(0,), (1,)]


def test_close_in_a_finally_clause_neither_writes_half_a_batch_nor_hides_the_exception(table: kudu.Table) -> None:
    client = table.client
    manual = client.new_session(timeout_ms=60_000)
    background = client.new_session("background", 60_000, mutation_buffer_flush_interval=NEVER_MS)
    with pytest.raises(ZeroDivisionError), closing(client):
        manual.apply(table.new_insert((1,)))
        background.apply(table.new_insert((2,)))
        background.apply(table.new_insert((2,)))
        raise ZeroDivisionError
    assert keys_of(table) == [2]
    manual.flush()
    assert keys_of(table) == [1, 2]


def test_finalizers_may_close_a_client_and_its_scanners_while_the_interpreter_shuts_down(table: kudu.Table) -> None:
    assert run_program(CLOSED_LAST, table) == ""


def test_close_raises_for_a_refused_row_once_and_writes_the_other_sessions(table: kudu.Table) -> None:
    sessions = [table.client.new_session("background", 60_000) for _ in range(3)]
    for key in (0, 0, 1, 2, 2):
        sessions[key].apply(table.new_insert((key,)))
    with pytest.raises(kudu.KuduBadStatus, match="key already present"):
        table.client.close()
    table.client.close()
    assert keys_of(table) == [0, 1, 2]


def test_an_exception_leaves_manual_sessions_unflushed(cluster: LocalCluster, table: kudu.Table) -> None:
    with pytest.raises(ZeroDivisionError), cluster.connect() as client:
        manual = client.new_session()
        manual.apply(table.new_insert((1,)))
        client.new_session("background", 60_000).apply(table.new_insert((2,)))
        _ = 1 / 0
    assert keys_of(table) == [2]
    manual.flush()
    assert keys_of(table) == [1, 2]


# -- processes ---------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("kind", OPEN)
@pytest.mark.parametrize("program", [AT_EXIT, WORKER], ids=["atexit", "worker"])
def test_rows_are_written_when_a_process_ends(program: str, kind: str, table: kudu.Table, tmp_path: Path) -> None:
    Tablet.create(tmp_path / "t", table.schema).close()
    said = run_program(program, table, kind, tmp_path / "t")
    with Tablet.open(tmp_path / "t") as tablet:
        assert keys_of(table if kind == "client" else tablet) == [1, 2, 3], said
    assert not said


@pytest.mark.parametrize("kind", OPEN)
@pytest.mark.parametrize(("ending", "status", "keys"), [
    ("pass", 120, [2]), ("sys.exit()", 120, [2]), ("owner.close()", 0, [1, 2]),
    ("with manual: sys.exit(0)", 0, [1, 2]),
    ("with owner: sys.exit(0)", 0, [1, 2]), ("del manual", 120, [2]),
    ("cycle = [owner, table, manual]; cycle.append(cycle); globals().clear(); __import__('gc').collect()", 120, [2]),
    ("1 / 0", 1, [2]), ("with owner: sys.exit(3)", 3, [2]), ("with suppress(OSError), owner: raise OSError", 0, [2]),
    ("manual.discard()", 0, [2]),
    ("manual.flush(); background.apply(table.new_insert((2,)))", 120, [1, 2]),
    ("del manual; owner.close()", 1, [2]), ("manual.discard(); del manual; owner.close()", 0, [2]),
    ("sys.exit(in_worker(lambda: manual.apply(table.new_insert((3,)))))", 120, [1, 2]),
    ("sys.exit(in_worker(lambda: [background.apply(table.new_insert((3,))) for _ in 'ab']))", 120, [1, 2, 3])])
def test_a_program_that_never_flushes_writes_its_rows_or_fails(ending: str, status: int, keys: list[int], kind: str,
                                                               table: kudu.Table, tmp_path: Path) -> None:
    Tablet.create(tmp_path / "t", table.schema).close()
    ended = subprocess.run([sys.executable, "-c", f"OPEN = {OPEN[kind]!r}\n{UNFLUSHED}{ending}",
                            *table.client.master_addrs, table.name, tmp_path / "t"],
                           stderr=subprocess.PIPE, text=True, timeout=120)
    with Tablet.open(tmp_path / "t") as tablet:
        assert (ended.returncode, keys_of(table if kind == "client" else tablet)) == (status, keys), ended.stderr
    assert status != 120 or "rejected" in ended.stderr or "not written" in ended.stderr
    assert (tmp_path / "t.txt").read_text() == "buffered"


@pytest.mark.parametrize("kind", OPEN)
def test_the_session_of_a_failed_task_undoes_no_later_write_at_exit(kind: str, table: kudu.Table,
                                                                    tmp_path: Path) -> None:
    Tablet.create(tmp_path / "t", table.schema).close()
    ended = subprocess.run([sys.executable, "-c", f"OPEN = {OPEN[kind]!r}\n{FAILED_TASK}",
                            *table.client.master_addrs, table.name, tmp_path / "t"],
                           stderr=subprocess.PIPE, text=True, timeout=120)
    with Tablet.open(tmp_path / "t") as tablet:
        assert (ended.returncode, keys_of(table if kind == "client" else tablet)) == (120, [1]), ended.stderr
    assert "not written" in ended.stderr


def test_an_atomic_session_is_never_flushed_for_the_program(table: kudu.Table) -> None:
    program = "import sys; exec(OPEN); atomic = client.new_session(atomic=True); atomic.apply(table.new_insert((1,)))"
    for ending in "", "; del atomic":
        assert "never flushed" in run_program(program + ending, table)
    assert keys_of(table) == []


def test_threads_of_a_forked_child_share_its_client_and_session(table: kudu.Table) -> None:
    assert not run_program(THREADS_OF_A_FORK, table)
    assert keys_of(table) == list(range(30))


# -- signal handlers and finalizers ------------------------------------------------------------------------------------
@pytest.fixture
def handled_signal() -> Iterator[int]:
    before = signal.getsignal(signal.SIGUSR1)
    yield signal.SIGUSR1
    signal.signal(signal.SIGUSR1, before)


def test_a_handler_may_wait_for_a_thread_that_uses_the_client(table: kudu.Table, handled_signal: int) -> None:
    counts: list[int] = []

    def handler(*_: object) -> None:
        thread = threading.Thread(target=lambda: counts.append(table.count()), daemon=True)
        thread.start()
        thread.join(60)
        assert counts == [0]

    async def work() -> str:
        signal.raise_signal(handled_signal)
        while not counts:
            await asyncio.sleep(0.001)
        return "done"

    signal.signal(handled_signal, handler)
    assert table.client.run(work()) == "done"


@pytest.mark.parametrize("mode", ["manual", "background"])
def test_a_handler_may_flush_the_session_that_its_thread_is_in(mode: str, table: kudu.Table,
                                                               handled_signal: int) -> None:
    session = table.client.new_session(mode, 60_000, mutation_buffer_watermark=0, mutation_buffer_max_num=1)
    keys = itertools.count()

    def write(*_: object) -> None:
        session.apply(table.new_insert((next(keys),)))
        session.flush()

    signal.signal(handled_signal, write)
    write()
    count = line_count(write)
    for line in (*range(1, 150, 2), *range(150, count, 41)):
        interrupted(write, line, handled_signal)
    assert keys_of(table) == list(range(next(keys)))


def test_a_call_from_within_the_loop_is_refused(table: kudu.Table) -> None:
    async def as_a_finalizer_would() -> None:
        table.count()

    with pytest.raises(CalledWithin):
        table.client.run(as_a_finalizer_would())
    assert table.count() == 0


# -- patched globals ---------------------------------------------------------------------------------------------------
def test_greenlets_use_their_own_clients_and_a_shared_one(table: kudu.Table) -> None:
    pytest.importorskip("gevent")
    assert not run_program(GREENLETS, table)
    assert keys_of(table) == list(range(8))


def test_an_embedded_session_is_usable_while_its_timer_starts(table: kudu.Table, tmp_path: Path) -> None:
    """Under gevent, starting a thread lets other greenlets run."""
    with Tablet.create(tmp_path / "t", table.schema) as tablet:
        session = tablet.new_session("background")
        with mock.patch.object(threads.Timer, "start", lambda _: session.flush()):
            session.apply(tablet.new_insert((1,)))
        assert keys_of(tablet) == [1]


def test_an_asyncio_client_names_the_wrong_loop_and_can_be_started_again(cluster: LocalCluster,
                                                                         table: kudu.Table) -> None:
    client = aio.connect(cluster.master_addresses)

    async def first() -> Any:
        opened = await (await client.start()).table("t")
        return opened, aiter(opened.scanner())

    async def second() -> None:
        for call in (client.list_tables, client.start, opened.to_arrow, lambda: opened.insert((1,)), batches.__anext__):
            with pytest.raises(WrongLoop, match="another event loop"):
                await call()
        await client.close()
        async with client:
            await opened.insert((1,))

    opened, batches = asyncio.run(first())
    asyncio.run(second())
    assert keys_of(table) == [1]


# -- old age -----------------------------------------------------------------------------------------------------------
def test_an_expired_token_is_replaced_by_whichever_call_meets_it() -> None:
    with LocalCluster(1, flags={"rpc_encryption": "required"},
                      master_flags={"authn_token_validity_seconds": 2}) as cluster:
        clients = [cluster.connect(admin_timeout_ms=60_000) for _ in range(2)]
        table = create_table(clients[1], "t", {"id": "int64 key"})
        expired_at = time.time() + 3
        clients[0].close()
        wait_until(lambda: time.time() > expired_at or None, "the tokens to expire")
        assert clients[0].list_tables() == ["t"]
        assert len(table.scan_token_builder().set_read_mode("snapshot").build()) == 1
