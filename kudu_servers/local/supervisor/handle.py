"""The owner's end of a supervisor. Thread-safe."""
import gc
import itertools
import json
import math
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import weakref
from pathlib import Path
from typing import Any, Final, NoReturn

from kudu_servers.local.supervisor import PACKET_BYTES_MAX, remove_temporary
from kudu_storage.common.process import own_process
from kudu_storage.errors import InvalidArgument, ServerFailed

type _Given = tuple[int, str | None, bool]        # the arguments of process.main()
_RESPONSE_TIMEOUT_S: Final = 120.0
_POLL_S: Final = 0.005
# `consensus` is imported from where the owner has it: by now the owner's path may lead to another package of that name.
_PROGRAM: Final = ("import json, sys; root, path, *given = json.loads(sys.argv[1]); "
                   "sys.path[:] = [*path, root]; import kudu_storage.errors; sys.path[:] = [root, *path]; "
                   "import consensus, kudu_servers; sys.path[:] = path; "
                   "from kudu_servers.local.supervisor.process import main; main(*given)")


class Supervisor:
    """Starts the process and does not wait for it. A supervisor that is dropped is closed.

    Args:
        temporary: a directory to remove on exit.
        preload: import our servers before the first is asked for.
    """

    def __init__(self, temporary: Path | None, *, preload: bool) -> None:
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        given = os.getpid(), None if temporary is None else str(temporary), preload
        may_fork = own_process.is_claimed() and len(os.listdir("/proc/self/task")) == 1
        with theirs:
            process = _Fork(theirs, given) if may_fork else _spawn(theirs, given)
        self.pid, self.owner = process.pid, os.getpid()
        self.close = weakref.finalize(self, _end, self.owner, process, self._socket, temporary)
        self._socket.settimeout(_RESPONSE_TIMEOUT_S)
        self._lock, self._numbers = threading.Lock(), itertools.count()

    def ask(self, verb: str, **arguments: object) -> Any:
        """Call this method of process.Servers. Raises ServerFailed."""
        with self._lock:
            number = next(self._numbers)
            request = json.dumps([number, verb, arguments]).encode()
            if len(request) > PACKET_BYTES_MAX:
                raise InvalidArgument(f"a server's flags must not exceed {PACKET_BYTES_MAX} bytes", advice="--flagfile")
            try:
                self._socket.send(request)
                result, trouble = self._read_response(number)
            except OSError as error:
                raise ServerFailed(f"process {self.pid}, which runs the servers, does not respond: {error}") from error
        if trouble:
            raise ServerFailed(trouble)
        return result

    def _read_response(self, number: int) -> tuple[Any, str | None]:
        while packet := self._socket.recv(PACKET_BYTES_MAX):
            reply_number, result, trouble = json.loads(packet)
            if reply_number == number:  # an earlier request may have been interrupted before it read its response
                return result, trouble
        raise ConnectionError("the supervisor process has exited")


def _spawn(requests: socket.socket, given: _Given) -> subprocess.Popen[bytes]:
    settings = json.dumps(
        [str(Path(__file__).parents[3]), [os.path.abspath(directory) for directory in sys.path], *given])
    return subprocess.Popen([sys.executable, "-P", "-c", _PROGRAM, settings], stdin=requests.fileno(),
                            stdout=subprocess.DEVNULL, start_new_session=True)


class _Fork:
    """A supervisor that begins with the modules of our own command, and is waited for like a Popen."""

    def __init__(self, requests: socket.socket, given: _Given) -> None:
        self._code: int | None = None
        self.pid = os.fork() or self._become_supervisor(requests, given)

    @staticmethod
    def _become_supervisor(requests: socket.socket, given: _Given) -> NoReturn:
        try:
            os.setsid()
            gc.freeze()     # the owner's garbage must not close descriptors whose numbers are in use again
            from kudu_servers.local.supervisor import child, process

            os.dup2(requests.fileno(), 0)
            os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
            child.close_inherited()
            process.main(*given)
        except Exception:
            sys.excepthook(*sys.exc_info())
        finally:
            os._exit(1)     # returning would run the owner's code

    def wait(self, timeout: float = math.inf) -> int:
        end = time.monotonic() + timeout
        while self._code is None:
            try:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
            except ChildProcessError:       # the command was started with SIGCHLD ignored
                pid, status = self.pid, 0
            if pid:
                self._code = os.waitstatus_to_exitcode(status)
            elif time.monotonic() > end:
                raise subprocess.TimeoutExpired("the cluster's supervisor process", timeout)
            else:
                time.sleep(_POLL_S)
        return self._code

    def kill(self) -> None:
        os.kill(self.pid, signal.SIGKILL)


def _end(owner: int, process: subprocess.Popen[bytes] | _Fork, requests: socket.socket, temporary: Path | None) -> None:
    with requests:
        if os.getpid() != owner:        # a fork of the owner is ending
            return
        requests.shutdown(socket.SHUT_RDWR)     # close() would not do while a fork of the owner holds a copy
    try:
        process.wait(_RESPONSE_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
    if process.wait() and temporary is not None:
        remove_temporary(temporary)
