"""The owner's end of a keeper. Thread-safe."""
from __future__ import annotations

import itertools
import json
import os
import shutil
import socket
import subprocess
import sys
import threading
import weakref
from pathlib import Path
from typing import Any, Final

from consensus.local.keeper import PACKET_BYTES_MAX
from kudu_storage.errors import InvalidArgument, ServerFailed

_ANSWER_S: Final = 120.0
_PROGRAM: Final = ("import json, sys; sys.path[:], *given = json.loads(sys.argv[1]); "
                   "from consensus.local.keeper.process import main; main(*given)")


class Keeper:
    """Starts the process and does not wait for it. A keeper that is dropped is closed.

    Args:
        temporary: a folder to remove in the end.
        preload: import our servers before the first is asked for.
    """

    def __init__(self, temporary: Path | None, *, preload: bool) -> None:
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        given = [[os.path.abspath(folder) for folder in sys.path], os.getpid(), temporary and str(temporary), preload]
        with theirs:
            process = subprocess.Popen([sys.executable, "-P", "-c", _PROGRAM, json.dumps(given)], stdin=theirs.fileno(),
                                       stdout=subprocess.DEVNULL, start_new_session=True)
        self.pid, self.owner = process.pid, os.getpid()
        self.close = weakref.finalize(self, _end, self.owner, process, self._socket, temporary)
        self._socket.settimeout(_ANSWER_S)
        self._lock, self._numbers = threading.Lock(), itertools.count()

    def ask(self, verb: str, **arguments: object) -> Any:
        """Call this method of process.Servers. Raises ServerFailed."""
        with self._lock:
            number = next(self._numbers)
            request = json.dumps([number, verb, arguments]).encode()
            if len(request) > PACKET_BYTES_MAX:
                raise InvalidArgument(f"a server's flags have at most {PACKET_BYTES_MAX} bytes", advice="--flagfile")
            try:
                self._socket.send(request)
                result, trouble = self._answer(number)
            except OSError as error:
                raise ServerFailed(f"process {self.pid}, which runs the servers, does not answer: {error}") from error
        if trouble:
            raise ServerFailed(trouble)
        return result

    def _answer(self, number: int) -> tuple[Any, str | None]:
        while packet := self._socket.recv(PACKET_BYTES_MAX):
            answered, result, trouble = json.loads(packet)
            if answered == number:      # an earlier one was interrupted before it had read its answer
                return result, trouble
        raise ConnectionError("it has ended")


def _end(owner: int, process: subprocess.Popen[bytes], requests: socket.socket, temporary: Path | None) -> None:
    with requests:
        if os.getpid() != owner:        # a fork of the owner is ending
            return
        requests.shutdown(socket.SHUT_RDWR)     # close() would not do while a fork of the owner holds a copy
    try:
        process.wait(_ANSWER_S)
    except subprocess.TimeoutExpired:
        process.kill()
    if process.wait() and temporary is not None:
        shutil.rmtree(temporary, ignore_errors=True)
