"""Sockets that a forked child does not keep open.

A child's copy of a socket would keep a port in use after its parent has closed it, and would hide the parent's death
from its peers. The child's descriptors stay valid, because their owners may still close them.
"""
from __future__ import annotations

import contextlib
import os
import socket

from kudu_storage.process.weak_members import WeakMembers

_sockets: WeakMembers[socket.socket] = WeakMembers()


def keep_from_children(sock: socket.socket) -> None:
    """Let each child of a later fork find an unconnected socket in this one's place."""
    _sockets.add(sock)


def _replace_in_child() -> None:
    for sock in _sockets:
        _sockets.discard(sock)
        if sock.fileno() >= 0:
            with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as unconnected:
                os.dup2(unconnected.fileno(), sock.fileno(), inheritable=False)


os.register_at_fork(after_in_child=_replace_in_child)
