"""Partitions without root: each server advertises a port of the supervisor, which passes bytes on or holds them back.

- Between servers on different sides nothing moves, not even the end of a connection. It all arrives after the
  partition, as TCP delivers it over a repaired network.
- /proc tells which server a connection comes from, so real servers and TLS work too. Any other caller is a client.
- The port of a server that has ended refuses connections, as the server's own would.
- A server takes each relayed connection for one of its own user. So the relay refuses other users in its place.
"""
import contextlib
import os
import socket
import sys
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from selectors import EVENT_READ, EVENT_WRITE, BaseSelector
from typing import Final

from kudu_servers.local.supervisor import HOST
from kudu_storage.errors import Unsupported
lazy from kudu_storage.rpc.core.codes import RpcCode
lazy from kudu_storage.rpc.core.framing import NEGOTIATE_CALL_ID, encode_error
lazy from kudu_storage.rpc.local_users import LocalUsers

_CHUNK_BYTES: Final = 120 * 1024        # below the size from which malloc maps memory for each call
_HOST_IN_PROC: Final = f"{int.from_bytes(socket.inet_aton(HOST), sys.byteorder):08X}"


class _Link:
    """One connection. Side 0 is the caller's, side 1 the server's; a side is read once its last bytes are passed on."""

    def __init__(self, selector: BaseSelector, links: set[_Link], server: str, ports: tuple[int, int],
                 ends: tuple[socket.socket, socket.socket]) -> None:
        self.server, self.ports = server, ports
        self.caller = ""        # a server's name, once a partition has asked for it
        self._selector, self._links, self._ends = selector, links, ends
        self._unsent, self._awaited = [b"", b""], [0, 0]
        self._is_held = True
        links.add(self)

    def hold(self, is_held: bool) -> None:
        self._is_held = is_held
        self._watch()

    def _watch(self) -> None:
        for side, end in enumerate(self._ends):
            wanted = 0 if self._is_held else ((EVENT_WRITE if self._unsent[side] else 0)
                                              | (0 if self._unsent[1 - side] else EVENT_READ))
            if wanted != self._awaited[side]:
                if self._awaited[side]:
                    self._selector.unregister(end)
                if wanted:
                    self._selector.register(end, wanted, partial(self._move, side))
                self._awaited[side] = wanted

    def _move(self, side: int, events: int) -> None:
        events &= self._awaited[side]       # an earlier event of the same round may have held or closed it
        try:
            if events & EVENT_WRITE:
                self._send(side)
            if events & EVENT_READ:
                self._unsent[1 - side] = self._ends[side].recv(_CHUNK_BYTES)
                if not self._unsent[1 - side]:
                    raise ConnectionError
                self._send(1 - side)
        except BlockingIOError:
            pass
        except OSError:
            self.hold(True)
            self._links.remove(self)
            for end in self._ends:
                end.close()
        self._watch()

    def _send(self, side: int) -> None:
        self._unsent[side] = self._unsent[side][self._ends[side].send(self._unsent[side]):]


class Relay:
    """Relays the servers' connections. `pids` maps the running servers' names to their pids, and is kept current."""

    def __init__(self, selector: BaseSelector, pids: Mapping[str, int]) -> None:
        self._selector, self._pids = selector, pids
        self._listeners: dict[str, socket.socket] = {}
        self._links: set[_Link] = set()
        self._sides: Mapping[str, int] = {}

    def open(self, server: str, port: int, bound_port: int, *, is_private: bool) -> None:
        listener = self._listeners[server] = socket.create_server((HOST, port), backlog=socket.SOMAXCONN)
        listener.setblocking(False)
        self._selector.register(listener, EVENT_READ,
                                lambda _: self._accept(listener, server, port, bound_port, is_private))

    def close(self, server: str) -> None:
        if listener := self._listeners.pop(server, None):
            self._selector.unregister(listener)
            listener.close()

    def partition(self, sides: Mapping[str, int]) -> None:
        """Assign servers to the sides of a partition. A server on no side reaches all others."""
        self._sides = sides
        self._apply_partition(self._links)

    def _accept(self, listener: socket.socket, server: str, port: int, bound_port: int, is_private: bool) -> None:
        try:
            near, (_, caller_port) = listener.accept()
            if is_private and _refuses(near):
                return
            ends = near, socket.socket()
        except (OSError, Unsupported):      # the caller has gone, or the listener was closed earlier in this round
            return
        for end in ends:
            end.setblocking(False)
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        ends[1].connect_ex((HOST, bound_port))      # a refusal shows at the first read
        self._apply_partition({_Link(self._selector, self._links, server, (caller_port, port), ends)})

    def _apply_partition(self, links: set[_Link]) -> None:
        sides = self._sides
        callers = _connections(self._pids) if any(link.server in sides for link in links) else {}
        for link in links:
            link.caller = link.caller or callers.get(link.ports, "")
            link.hold(link.server in sides and link.caller in sides and sides[link.server] != sides[link.caller])


def _refuses(caller: socket.socket) -> bool:
    """Send another user the server's error, and close the connection."""
    with contextlib.closing(LocalUsers()) as users:
        refusal = users.refusal_of(caller)
    if refusal is not None:
        with caller:
            caller.sendmsg(encode_error(NEGOTIATE_CALL_ID, RpcCode.FATAL_UNAUTHORIZED, f"Not authorized: {refusal}"))
    return refusal is not None


def _connections(pids: Mapping[str, int]) -> dict[tuple[int, int], str]:
    """The server that holds a connection, by its own port and the one that it called."""
    owners = {}
    for name, pid in pids.items():
        with contextlib.suppress(OSError):          # the server has just ended
            for entry in Path(f"/proc/{pid}/fd").iterdir():
                with contextlib.suppress(OSError):  # the file was just closed
                    owners[os.readlink(entry)] = name
    found = {}
    for _ in range(2):      # one reading can skip a line while other connections end
        for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
            _, local, remote, _, _, _, _, _, _, inode, *_ = line.split()
            if remote.startswith(_HOST_IN_PROC) and (owner := owners.get(f"socket:[{inode}]")):
                found[int(local[-4:], 16), int(remote[-4:], 16)] = owner
    return found
