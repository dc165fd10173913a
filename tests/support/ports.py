"""Ports for servers whose address must be known before they start, or must stay theirs while they are down.

A port that was free a moment ago may be given to a test in another process. A socket that is bound with SO_REUSEADDR
and does not listen prevents that: the kernel chooses other ports, a server with SO_REUSEADDR can listen on this one,
and connections are refused while none does.
The simulated kernel reserves nothing on Linux, so a test that gives such a port to a real process needs `real_time`.
"""
import socket
from collections import deque

HELD_MAX = 128      # far more than the tests of one file use at a time

_held: deque[socket.socket] = deque()


def reserve_port() -> int:
    """A port of 127.0.0.1 that stays reserved until this process has reserved HELD_MAX further ones."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    _held.append(holder)
    while len(_held) > HELD_MAX:
        _held.popleft().close()
    return int(holder.getsockname()[1])


def reserve_node_address() -> str:
    """An address whose port and the next one are reserved."""
    while True:
        port = reserve_port()
        if reserve_port() == port + 1 or _reserve(port + 1):      # The simulated kernel counts upwards.
            return f"127.0.0.1:{port}"


def _reserve(port: int) -> bool:
    holder = socket.socket()
    try:
        holder.bind(("127.0.0.1", port))     # Without SO_REUSEADDR, this fails if another test has reserved it.
    except (OSError, OverflowError):
        holder.close()
        return False
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    _held.append(holder)
    return True


def reserve_address() -> str:
    return f"127.0.0.1:{reserve_port()}"
