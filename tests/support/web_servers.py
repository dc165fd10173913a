"""Runs the programs in examples/ under their web servers, and puts them under load."""
import contextlib
import ctypes
import http.client
import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from support.ports import reserve_port
from support.waiting import WAIT_S, wait_until

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
NO_RESPONSE = (ConnectionError, http.client.HTTPException)
_PR_SET_PDEATHSIG = 1
_prctl = ctypes.CDLL(None).prctl


class WebServer:
    """A server that runs in `directory`. "{host}" and "{port}" in its arguments stand for its address.

    `enter` is a command that runs the server in the network namespace of `host`.
    """

    def __init__(self, directory: Path, name: str, arguments: list[str], *, host: str = "127.0.0.1",
                 enter: Iterable[str] = (), **environment: str) -> None:
        self.host, self.port = host, reserve_port()
        self._command = [*enter, sys.executable, "-m",
                         *(one.replace("{host}", host).replace("{port}", str(self.port)) for one in arguments)]
        self._environment = {**os.environ, **environment, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        self._directory, self._output = directory, directory / f"{name}.log"
        self._first_output_byte = 0         # of the latest start
        self._killed: set[int] = set()
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self._output.open("ab") as output:
            self._first_output_byte = output.tell()
            self.process = subprocess.Popen(
                self._command, cwd=self._directory, env=self._environment, stdout=output, stderr=output,
                process_group=0, preexec_fn=lambda: _prctl(_PR_SET_PDEATHSIG, signal.SIGTERM))     # if pytest is killed

    def kill(self) -> None:
        """Send SIGKILL to the server and its workers, and wait until they have ended."""
        if self.process is not None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.wait()

    def wait(self) -> int:
        """Wait until the server and its workers have ended, and return its exit status."""
        status = self.process.wait(WAIT_S)
        wait_until(lambda: not self.pids(), "the workers to end")
        self.process = None
        return status

    def pids(self) -> set[int]:
        """Return the server's processes, including those that have outlived their parent."""
        found = set()
        for path in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                state, _, group = (path / "stat").read_text().rpartition(")")[2].split()[:3]
                # A process keeps its files until its last thread has ended, which need not be its first.
                if int(group) == self.process.pid and (state != "Z" or len(os.listdir(path / "task")) > 1):
                    found.add(int(path.name))
        return found

    def workers(self, count: int) -> list[int]:
        """Wait until the server has `count` workers that have installed their signal handlers, and return them.

        Until then, gunicorn's workers lose a SIGTERM, and uvicorn is slow to notice that one has died.
        """
        handled = signal.SIGABRT if "gunicorn" in self._command else signal.SIGTERM

        def is_worker(pid: int) -> bool:
            caught = Path(f"/proc/{pid}/status").read_text().partition("SigCgt:")[2].split()[0]
            return bool(int(caught, 16) & 1 << (handled - 1))

        def find() -> list[int] | None:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                found = sorted(filter(is_worker, self.pids() - {self.process.pid}))
                return found if len(found) == count else None
            return None

        return wait_until(find, f"{count} workers")

    def lock_holder(self, path: Path) -> int:
        """Wait until one of the server's processes has locked a file, and return it."""
        def find() -> int | None:
            for pid in self.pids():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):       # It is ending.
                    for fd in os.listdir(f"/proc/{pid}/fd"):
                        with contextlib.suppress(FileNotFoundError):
                            # The lock of an open file description has -1 for its process.
                            if path.samefile(f"/proc/{pid}/fd/{fd}") \
                                    and re.search(f" WRITE ({pid}|-1) ", Path(f"/proc/{pid}/fdinfo/{fd}").read_text()):
                                return pid
            return None

        return wait_until(find, f"a lock on {path}")

    def kill_one(self, pid: int) -> None:
        assert "Traceback" not in self.output(), self.output()
        self._killed.add(pid)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: pid not in self.pids(), f"process {pid} to end")

    def reload(self, count: int) -> None:
        """Send SIGHUP, and wait until the `count` workers have been replaced."""
        old = set(self.workers(count))
        self.process.send_signal(signal.SIGHUP)
        for left in reversed(range(count)):
            wait_until(lambda left=left: len(old & self.pids()) <= left, "an old worker to end")

    def stop(self, count: int) -> None:
        """Shut the server and its `count` workers down, and check that they have printed no exception."""
        self.workers(count)
        self.process.terminate()
        assert self.wait() in (0, -signal.SIGTERM) and "Traceback" not in self.output(), self.output()

    def output(self) -> str:
        return self._output.read_bytes()[self._first_output_byte:].decode()

    def connect(self) -> contextlib.closing[http.client.HTTPConnection]:
        return contextlib.closing(http.client.HTTPConnection(self.host, self.port, timeout=WAIT_S))

    def request(self, method: str, path: str, body: bytes | None = None) -> tuple[int, Any]:
        """Return the response's status and JSON body. Raises one of NO_RESPONSE."""
        process = self.process
        with self.connect() as connection:
            connection.request(method, path, body, {"Content-Type": "application/json"})
            return self.response(connection, process)

    def response(self, connection: http.client.HTTPConnection,
                 process: subprocess.Popen[bytes] | None = None) -> tuple[int, Any]:
        """`process` is the server's process from before the request."""
        response = connection.getresponse()
        if response.status == 500 and process is not None and process.pid in self._killed:
            # A gevent worker that loses its master exits without draining, so its last requests can get LogClosed.
            raise ConnectionAbortedError
        assert response.status != 500, self.output()
        if not (body := response.read()):       # The server died within the header, so there is no Content-Length.
            raise http.client.IncompleteRead(body)
        return response.status, json.loads(body)

    def get(self, path: str) -> Any:
        """Wait for a response with status 200, and return its body."""
        def ask() -> Any:
            assert self.process.poll() is None, self.output()
            with contextlib.suppress(*NO_RESPONSE):
                status, body = self.request("GET", path)
                return body if status == 200 else None
            return None

        return wait_until(ask, f"a response to {path}")

    def __enter__(self) -> WebServer:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()


def uvicorn(module: str, *options: str) -> list[str]:
    return ["uvicorn", f"{module}:app", "--app-dir", str(EXAMPLES), "--no-access-log", "--host", "{host}",
            "--port", "{port}", *options]


@contextlib.contextmanager
def running_clients(step: Callable[[int], object], clients: Iterable[int]) -> Iterator[Callable[..., None]]:
    """Call step(client) repeatedly in a thread for each client. Yields a wait_until() that raises their errors."""
    stopping = threading.Event()

    def run(client: int) -> None:
        while not stopping.is_set():
            step(client)

    def wait(condition: Callable[[], bool], what: str) -> None:
        wait_until(lambda: not [thread.result() for thread in threads if thread.done()] and condition(), what)

    clients = list(clients)
    with ThreadPoolExecutor(len(clients)) as pool:
        threads = [pool.submit(run, client) for client in clients]
        try:
            yield wait
        finally:
            stopping.set()
    for thread in threads:
        thread.result()
