"""examples/outbox.py under gunicorn, with load, reloads and SIGKILL. Each acknowledged message must arrive once."""
import contextlib
import itertools
import os
import random
import re
import shlex
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest
from support.waiting import wait_until
from support.web_servers import EXAMPLES, NO_RESPONSE, WebServer, running_clients

from kudu_storage import Log
from kudu_storage.wal.consumer_positions import consumer_path

pytestmark = pytest.mark.real_time

WORKERS = 4
CLIENTS = range(6)
MESSAGES_PER_STEP = 20
PENDING_MAX = 20
# The first messages are large and incompressible, so that they fill a segment for log GC to remove.
LARGE_COUNT, LARGE_BYTES = 12, 1_000_000


def gunicorn(directory: Path, *options: str, **environment: str) -> WebServer:
    pytest.importorskip("gunicorn")
    if "gevent" in options:
        pytest.importorskip("gevent")
    return WebServer(directory, "gunicorn", [
        "gunicorn", "outbox:app", "--pythonpath", str(EXAMPLES), "--config", str(EXAMPLES / "gunicorn.conf.py"),
        "--workers", str(WORKERS), "--bind", "127.0.0.1:{port}", "--no-control-socket", *options], **environment)


def delivered(directory: Path) -> dict[int, bytes]:
    with contextlib.closing(sqlite3.connect(directory / "data/inbox.db")) as inbox:
        messages = inbox.execute("select log_index, body from messages order by log_index").fetchall()
    assert len(dict(messages)) == len(messages), "messages are repeated"
    return dict(messages)


def wait_for_delivery(server: WebServer) -> None:
    wait_until(lambda: server.get("/")["pending"] == 0, "all messages to be delivered")


class Load:
    """Clients that send distinct messages, and never send one again."""

    def __init__(self, server: WebServer) -> None:
        self._server = server
        self._numbers = itertools.count()
        self.sent: set[bytes] = set()
        self.acknowledged: list[tuple[int, bytes]] = []

    def step(self, client: int) -> None:
        number = next(self._numbers)
        message = b"%d " % number + random.Random(number).randbytes(LARGE_BYTES if number < LARGE_COUNT else 100)
        self.sent.add(message)
        try:
            status, body = self._server.request("POST", "/", message)
        except ConnectionRefusedError:
            wait_until(self._has_room, "the server to start")
        except NO_RESPONSE:
            pass
        else:
            assert status == 202, body
            self.acknowledged.append((body["index"], message))
            wait_until(self._has_room, "delivery to catch up")

    def _has_room(self) -> bool:
        with contextlib.suppress(*NO_RESPONSE):
            return self._server.request("GET", "/")[1]["pending"] < PENDING_MAX
        return False


@pytest.mark.parametrize("options", ["", "--preload", "-k gevent", "-k gevent --preload"])
def test_each_message_is_delivered_once_although_workers_are_killed(tmp_path: Path, options: str) -> None:
    directory = tmp_path / "data/outbox"
    turn = Path(consumer_path(str(directory), "delivery"))
    choices = random.Random(options)
    faults = ["master", "consumer", "consumer", "any", "any", "any", "any", "reload", "reload"]
    choices.shuffle(faults)

    def wait_for_messages() -> None:
        count = len(load.acknowledged) + MESSAGES_PER_STEP
        wait(lambda: len(load.acknowledged) >= count, "messages to be acknowledged")

    with gunicorn(tmp_path, *options.split()) as server:
        server.get("/")
        load = Load(server)
        with running_clients(load.step, CLIENTS) as wait:
            wait_for_messages()
            for fault in faults:
                print("fault:", fault)
                if fault == "reload":
                    server.reload(WORKERS)
                elif fault == "any":
                    server.kill_one(choices.choice(server.workers(WORKERS)))
                elif fault == "consumer":
                    server.kill_one(server.lock_holder(turn))
                else:       # With --preload, it has the log open too. Its workers go on, and then exit.
                    workers = server.workers(WORKERS)
                    server.kill_one(server.process.pid)
                    count = len(load.acknowledged) + MESSAGES_PER_STEP
                    wait(lambda: not server.pids() or len(load.acknowledged) >= count, "messages")    # noqa: B023
                    for pid in workers:     # A sync worker misses its master's end while requests are waiting.
                        with contextlib.suppress(ProcessLookupError):
                            os.kill(pid, signal.SIGTERM)
                    server.wait()
                    server.start()
                wait_for_messages()
        wait_for_delivery(server)
        with Log.open(directory, shared=True) as log:
            wait_until(lambda: log.first_index > 1, "log GC")
        server.stop(WORKERS)

    inbox = delivered(tmp_path)
    with Log.open(directory) as log:
        assert list(inbox) == list(range(1, log.last.index + 1))
    assert not [index for index, message in load.acknowledged if inbox.get(index) != message], "messages are lost"
    assert len(set(inbox.values())) == len(inbox), "messages are repeated"
    assert set(inbox.values()) <= load.sent


def test_a_lost_disk_is_restored_from_a_backup_under_load_as_the_guide_says(tmp_path: Path) -> None:
    guide = (EXAMPLES.parent / "docs/web_servers.md").read_text().partition("To [recover it]")[2]
    export, back_up, restore = (shlex.split(line, comments=True)
                                for line in re.search(r"```console\n(.*?)```", guide, re.DOTALL)[1].splitlines())

    def run(command: list[str]) -> str:
        return subprocess.run([sys.executable, "-m", "kudu_storage", *command[1:]], cwd=tmp_path, check=True,
                              capture_output=True, text=True).stdout

    def wait_for_messages() -> None:
        count = len(load.acknowledged) + MESSAGES_PER_STEP
        wait(lambda: len(load.acknowledged) >= count, "messages to be acknowledged")

    with gunicorn(tmp_path, **dict([export[1].split("=")])) as server:
        server.get("/")
        load = Load(server)
        with running_clients(load.step, CLIENTS) as wait:
            for _ in range(2):
                run(back_up)
                wait_for_messages()
            with Log.open(tmp_path / "data/outbox", shared=True) as log:
                archived = list(load.acknowledged)
                log.flush_archive(60)       # as archive_timeout does within a minute
            wait_for_messages()
        wait_for_delivery(server)
        server.kill()
        before = delivered(tmp_path)
        shutil.rmtree(tmp_path / "data/outbox")
        assert "the consumer delivery continues at entry" in run(restore)
        with Log.open(tmp_path / "data/outbox", read_only=True) as log:
            restored = {entry.index: bytes(entry) for entry in log.read()}
        assert max(index for index, _ in archived) <= max(restored) < max(before)
        assert restored.items() <= before.items()

        server.start()
        wait_for_delivery(server)
        assert server.request("POST", "/", b"after the restore") == (202, {"index": max(restored) + 1})
        wait_for_delivery(server)
        server.stop(WORKERS)
    with contextlib.closing(sqlite3.connect(tmp_path / "data/inbox.db")) as inbox:
        bodies = [body for body, in inbox.execute("select body from messages")]
    assert sorted(bodies) == sorted([*before.values(), b"after the restore"])
    run([*back_up[:-1], "safe/restored"])


def test_a_message_that_was_sent_but_not_committed_is_not_repeated(tmp_path: Path) -> None:
    """A random kill seldom falls between those two steps."""
    with gunicorn(tmp_path) as server:
        server.get("/")
        server.request("POST", "/", b"first")
        wait_for_delivery(server)
        server.stop(WORKERS)
        with Log.open(tmp_path / "data/outbox") as log:
            log.drop_consumer("delivery")
            log.append(b"second").wait()
        server.start()
        wait_for_delivery(server)
        server.stop(WORKERS)
    assert delivered(tmp_path) == {1: b"first", 2: b"second"}


def test_delivery_continues_when_the_recipient_is_available_again(tmp_path: Path) -> None:
    (obstacle := tmp_path / "data/inbox.db").mkdir(parents=True)
    with gunicorn(tmp_path) as server:
        server.get("/")
        assert server.request("POST", "/", b"first") == (202, {"index": 1})
        wait_until(lambda: server.output().count("cannot deliver") > WORKERS, "a worker to try again")
        assert server.get("/") == {"pending": 1}
        obstacle.rmdir()
        wait_for_delivery(server)
    assert delivered(tmp_path) == {1: b"first"}


def test_a_message_that_is_empty_or_cut_short_is_refused(tmp_path: Path) -> None:
    with gunicorn(tmp_path) as server:
        server.get("/")
        assert server.request("POST", "/", b"")[0] == 400
        with server.connect() as connection:
            connection.request("POST", "/", b"half", {"Content-Length": "8"})
            connection.sock.shutdown(socket.SHUT_WR)
            assert server.response(connection)[0] == 400
        assert server.request("POST", "/", b"first") == (202, {"index": 1})
