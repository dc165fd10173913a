"""Sockets that a forked child does not keep open.

A child's copy of a socket would keep a port in use after its parent has closed it, and would hide the parent's death
from its peers. The child's descriptors stay valid, because their owners may still close them.
"""
import _socket
import _thread
import contextlib
import os
from collections.abc import Callable

from kudu_storage.common.process.forks import PerProcess, after_fork_in_child
from kudu_storage.common.process.weak_members import WeakMembers

_sockets: PerProcess[WeakMembers[_socket.socket]] = PerProcess(WeakMembers)
_forking = PerProcess(_thread.RLock)        # No thread forks between the creation of a socket and its entry.


def keep_from_children(sock: _socket.socket) -> None:
    """Let each child of a later fork find an unconnected socket in this one's place."""
    _sockets.get().add(sock)


def own_socket[Socket: _socket.socket](create: Callable[[], Socket]) -> Socket:
    """Create a socket that is kept from children, even from one that another thread forks meanwhile."""
    with _forking.get():
        keep_from_children(made := create())
    return made


def _replace_in_child() -> None:
    for inherited in _sockets.inherited():
        for sock in inherited:
            inherited.discard(sock)
            if sock.fileno() >= 0:
                with contextlib.suppress(OSError), contextlib.closing(_socket.socket(_socket.AF_UNIX)) as unconnected:
                    os.dup2(unconnected.fileno(), sock.fileno(), inheritable=False)


os.register_at_fork(before=lambda: _forking.get().acquire(), after_in_parent=lambda: _forking.get().release())
after_fork_in_child(_replace_in_child)
