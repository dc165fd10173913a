"""The supervisor's loop: it serves its owner's requests, records which servers have exited, and cleans up."""
import contextlib
import json
import os
import resource
import selectors
import signal
import socket
from pathlib import Path
from typing import Final

from kudu_servers.local.supervisor import PACKET_BYTES_MAX, PRIVATE, child, remove_temporary
from kudu_servers.local.supervisor.relay import Relay

# How often the supervisor checks that its owner is alive. An exit is noticed at once unless a fork of the owner holds
# its socket.
_POLL_S: Final = 1.0


class Servers:
    """The supervisor's children, by name. The owner calls the public methods."""

    def __init__(self, selector: selectors.BaseSelector) -> None:
        self._pids: dict[str, int] = {}     # not yet reaped, so no other process can have one of them
        self._codes: dict[str, int] = {}
        self._relay = Relay(selector, self._pids)

    def start(self, name: str, command: list[str], environment: dict[str, str], log: str | None, port: int,
              bound_port: int) -> int:
        """Returns the pid. Where the two ports differ, the first is relayed to the second."""
        self.kill(name)
        if port != bound_port:
            subnets = [flag for flag in command if flag.replace("-", "_").startswith("__trusted_subnets")]
            self._relay.open(name, port, bound_port, is_private=subnets[-1:] == [PRIVATE])
        supervisor = os.getpid()
        signal.pthread_sigmask(signal.SIG_BLOCK, child.SIGNALS)     # a signal to the fork must not wake the supervisor
        try:
            self._pids[name] = os.fork() or child.become(supervisor, name, command, environment, log)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, child.SIGNALS)
        self._codes.pop(name, None)
        return self._pids[name]

    def send(self, name: str, number: int) -> None:
        """Send a signal. After SIGSTOP, wait until the server has stopped."""
        if name in self._pids:
            os.kill(self._pids[name], number)
            if number == signal.SIGSTOP:
                os.waitid(os.P_PID, self._pids[name], os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def kill(self, name: str) -> None:
        """Kill a server, and wait until its directories and port are free."""
        self._relay.close(name)
        if name in self._pids:
            self.send(name, signal.SIGKILL)
            self._reap(name, 0)

    def kill_all(self) -> None:
        for name in self._pids:
            self.send(name, signal.SIGKILL)
        for name in list(self._pids):
            self._reap(name, 0)

    def ended(self) -> dict[str, int]:
        """Exit codes of the servers that do not run; a signal's number is negative."""
        for name in list(self._pids):
            self._reap(name, os.WNOHANG)
        return self._codes

    def partition(self, sides: dict[str, int]) -> None:
        self._relay.partition(sides)

    def _reap(self, name: str, options: int) -> None:
        pid, status = os.waitpid(self._pids[name], options)
        if pid:
            del self._pids[name]
            self._codes[name] = os.waitstatus_to_exitcode(status)
            self._relay.close(name)


def main(owner: int, temporary: str | None, preload: bool) -> None:
    """Standard input is the owner's socket."""
    requests, selector = socket.socket(fileno=0), selectors.DefaultSelector()
    signals, wakeup = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(wakeup)
    for number in child.SIGNALS:
        signal.signal(number, lambda *_: None)
    with contextlib.suppress(OSError, ValueError):      # a relayed connection takes two files
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    servers = Servers(selector)
    selector.register(requests, selectors.EVENT_READ, lambda _: _serve_request(requests, servers))
    selector.register(signals, selectors.EVENT_READ, lambda _: _take_signals(signals, servers))
    try:
        if preload:
            child.preload()
        with contextlib.suppress(EOFError, ConnectionError):
            while os.getppid() == owner:
                for key, events in selector.select(_POLL_S):
                    key.data(events)
    finally:
        servers.kill_all()
        if temporary is not None:
            remove_temporary(Path(temporary))
    os._exit(0)     # the owner waits, and need not wait for modules to be taken apart


def _serve_request(requests: socket.socket, servers: Servers) -> None:
    packet = requests.recv(PACKET_BYTES_MAX)
    if not packet:
        raise EOFError
    number, verb, arguments = json.loads(packet)
    try:
        response = [number, getattr(servers, verb)(**arguments), None]
    except OSError as error:
        response = [number, None, f"cannot {verb} {arguments.get('name', 'the servers')}: {error}"]
    requests.send(json.dumps(response).encode())


def _take_signals(signals: int, servers: Servers) -> None:
    if set(os.read(signals, 4096)) != {signal.SIGCHLD}:
        raise EOFError
    servers.ended()
