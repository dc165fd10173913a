"""Nodes in real processes: takeovers, forks, gunicorn, gevent, `node run`, and the end of the main thread."""
import contextlib
import os
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from support.commands import run_ours
from support.servers.nodes import SCHEMA
from support.waiting import WAIT_S, wait_until
from support.web_servers import WebServer

from kudu_servers import Node
from kudu_storage.errors import InvalidArgument

pytestmark = pytest.mark.real_time
PROLOGUE = """
import os, sys, threading
from kudu_servers import Node
from kudu_storage import schema_of
SCHEMA = schema_of({"id": "int64 key", "value": "string"})
"""


@contextlib.contextmanager
def running(directory, *arguments):
    with subprocess.Popen([sys.executable, *arguments], cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                          text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def output_of(directory, program):
    done = subprocess.run([sys.executable, "-c", PROLOGUE + textwrap.dedent(program)], cwd=directory, text=True,
                          capture_output=True, timeout=WAIT_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.split()


def serves(node):
    return bool(node._home.replicas.readable)


def takes_large_cell(table):
    with contextlib.suppress(InvalidArgument):
        return table.upsert((0, "x" * 100_000)) is None


def test_a_process_takes_over_from_one_that_is_killed(tmp_path):
    program = "Node.open('node').table('t', create=SCHEMA).insert((1, 'first')); print(flush=True); sys.stdin.read()"
    with running(tmp_path, "-c", PROLOGUE + program) as first:
        first.stdout.readline()
        with Node.open(tmp_path / "node") as node:
            table = node.table("t")
            assert not serves(node)
            first.kill()
            table.insert((2, "second"))
            assert table.get(1) == (1, "first") and wait_until(lambda: serves(node))


def test_node_run_takes_the_directory_from_the_program_and_gives_it_back(tmp_path):
    command = "node", "run", str(tmp_path / "node")
    assert "give --me and --peers" in run_ours(*command).stderr
    with Node.open(tmp_path / "node") as node:
        table = node.table("t", create=SCHEMA)
        wait_until(lambda: serves(node))
        with running(tmp_path, "-m", "kudu_storage", *command) as dedicated:
            wait_until(lambda: not serves(node))
            table.insert((1, "dedicated"))
            with Node.open(tmp_path / "node", flags={"max_cell_size_bytes": 1 << 20}):      # a deploy
                wait_until(lambda: takes_large_cell(table))
            second = subprocess.run([sys.executable, "-m", "kudu_storage", *command], capture_output=True, text=True,
                                    timeout=WAIT_S, check=False)
            assert second.returncode == 2 and "another `kudu-storage node run`" in second.stderr
            dedicated.send_signal(signal.SIGTERM)
            assert dedicated.wait(WAIT_S) == 0
        assert table.get(1) == (1, "dedicated") and wait_until(lambda: serves(node))


def test_a_child_uses_its_parents_table_and_takes_over_when_the_parent_ends(tmp_path):
    assert output_of(tmp_path, """
        import warnings; warnings.simplefilter("ignore")
        table = Node.open("node").table("t", create=SCHEMA, consistency="local")
        table.insert((1, "parent"))
        used, tell = os.pipe()
        ended, _ = os.pipe()
        if os.fork():
            os.read(used, 1)
            sys.exit()
        os.close(_)
        print(table.get(1)[1], flush=True)
        os.write(tell, b"x")
        os.read(ended, 1)
        table.insert((2, "child"))
        print(table.get(2)[1])
    """) == ["parent", "child"]


def test_threads_and_atexit_functions_use_the_node_after_the_main_thread_has_ended(tmp_path):
    assert output_of(tmp_path, """
        import atexit
        atexit.register(lambda: print(node.table("late").insert((2, "atexit")) or "written"))
        node = Node.open("node")

        def work():
            threading.main_thread().join()
            node.table("late", create=SCHEMA).insert((1, "thread"))

        threading.Thread(target=work).start()
    """) == ["written"]
    with Node.open(tmp_path / "node") as node:
        assert node.table("late").count() == 2


def test_the_end_of_the_program_stops_the_servers_before_it_closes_their_logs(tmp_path):
    assert output_of(tmp_path, """
        from kudu_storage.common.process.process_end import Finalizer
        node = Node.open("node")
        node.table("t", create=SCHEMA)
        node.ready()
        newer_than_the_logs = Finalizer(node, lambda: print(len(node._home.replicas.readable)))
    """) == ["0"]


def test_a_program_under_gevent_names_the_command_that_serves_it(tmp_path):
    pytest.importorskip("gevent")
    program = "from gevent import monkey; monkey.patch_all()" + PROLOGUE + textwrap.dedent("""
        node = Node.open("node")
        print(node.status().problems[0], flush=True)
        table = node.table("t", create=SCHEMA)
        table.insert((1, "gevent"))
        print(table.get(1, consistency="local")[1])""")
    with running(tmp_path, "-c", program) as client:
        command = client.stdout.readline().split("`")[1].split()
        with running(tmp_path, "-m", "kudu_storage", *command[1:]):
            assert client.stdout.readline() == "gevent\n" and client.wait(WAIT_S) == 0


@pytest.mark.parametrize("preload", [(), ("--preload",)])
def test_gunicorns_master_starts_nothing_and_its_workers_serve_without_a_request(tmp_path, preload):
    pytest.importorskip("gunicorn")
    (tmp_path / "service.py").write_text(PROLOGUE + textwrap.dedent("""
        node = Node.open("node")
        table = node.table("t", create=SCHEMA)

        def app(environ, start_response):
            table.upsert((os.getpid(), "written"))
            start_response("200 OK", [])
            return [b"%d" % table.get(os.getpid(), consistency="local")[0]]"""))
    arguments = ["gunicorn", "service:app", "--chdir", str(tmp_path), "--bind", "127.0.0.1:{port}", "--workers", "2"]
    with WebServer(tmp_path, "gunicorn", [*arguments, *preload]) as server:
        workers = server.workers(2)
        wait_until(lambda: run_ours("node", "status", str(tmp_path / "node")).returncode == 0)
        assert not any(tmp_path / "node" in Path(os.readlink(fd)).parents
                       for fd in Path(f"/proc/{server.process.pid}/fd").iterdir())
        assert server.get("/") in workers
        for worker in workers:
            server.kill_one(worker)
        assert server.get("/") not in workers
        server.stop(2)
