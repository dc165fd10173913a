"""Runs one program many times, and loads its libraries once.

The tests call the real `kudu` tool about 2,000 times, and most of a call is the dynamic linker's work on 110 libraries.
fork_server.c stops the program before its main() and forks it from there, so each run is still a process of its own.
"""
import atexit
import contextlib
import functools
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path

REQUEST_BYTES_MAX = 64 << 10
SOURCE = Path(__file__).with_suffix(".c")


class ForkServer:
    """Threads may share it. It begins anew when the program, the environment or the current directory is another."""

    def __init__(self) -> None:
        self._busy = threading.Lock()
        self._parts = contextlib.ExitStack()
        self._started_for: object = None
        self._owner = os.getpid()
        atexit.register(self.stop)

    def run(self, command: Sequence[str], environment: Mapping[str, str],
            timeout_s: float) -> subprocess.CompletedProcess[bytes] | None:
        """As subprocess.run() with captured output. None: the caller must start the program itself."""
        request = b"".join(os.fsencode(word) + b"\0" for word in command)
        if len(request) > REQUEST_BYTES_MAX or "LD_PRELOAD" in environment or os.getpid() != self._owner \
                or not self._busy.acquire(blocking=False):
            return None
        try:
            if self._library is None:
                return None
            self._start(command[0], {**environment, "PYTEST_CURRENT_TEST": "", "LD_PRELOAD": self._library})
            return subprocess.CompletedProcess(command, self._ask(request, timeout_s), *self._take_outputs())
        except BaseException as error:
            self.stop()
            if isinstance(error, TimeoutError):
                raise subprocess.TimeoutExpired(command, timeout_s) from None
            raise
        finally:
            self._busy.release()

    def stop(self) -> None:
        """Also the run that is under way."""
        if os.getpid() == self._owner:
            self._started_for = None
            self._parts.close()

    @functools.cached_property
    def _library(self) -> str | None:
        """None: it cannot be built or loaded here."""
        self._directory = tempfile.TemporaryDirectory()
        path = os.path.join(self._directory.name, "fork_server.so")
        try:
            subprocess.run(["cc", "-shared", "-fPIC", "-o", path, SOURCE, "-ldl"], check=True, capture_output=True)
            # `false` succeeds only if the library has taken the place of its main().
            subprocess.run(["false"], env={"LD_PRELOAD": path}, stdin=subprocess.DEVNULL, check=True)
        except (OSError, subprocess.CalledProcessError):
            return None
        return path

    def _start(self, program: str, environment: Mapping[str, str]) -> None:
        wanted = (program, environment, os.getcwd())
        if wanted == self._started_for:
            return
        self.stop()
        keep = self._parts.enter_context
        self._socket, far = map(keep, socket.socketpair(type=socket.SOCK_SEQPACKET))
        self._outputs = [keep(tempfile.TemporaryFile(buffering=0)) for _ in ("stdout", "stderr")]  # noqa: SIM115
        process = keep(subprocess.Popen([program], env=environment, stdin=far, stdout=self._outputs[0],
                                        stderr=self._outputs[1], process_group=0))
        self._parts.callback(os.killpg, process.pid, signal.SIGKILL)
        far.close()
        self._started_for = wanted

    def _ask(self, request: bytes, timeout_s: float) -> int:
        self._socket.settimeout(timeout_s)
        self._socket.send(request)
        status = self._socket.recv(4)
        assert status, f"the fork server has ended: {self._take_outputs()}"
        return os.waitstatus_to_exitcode(int.from_bytes(status, sys.byteorder))

    def _take_outputs(self) -> list[bytes]:
        texts = []
        for output in self._outputs:
            output.seek(0)
            texts.append(output.readall())
            output.seek(0)
            output.truncate()
        return texts
