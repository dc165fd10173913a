"""The Unix socket in a shared directory: who may connect to it, and what a fork does to it.

A forked child closes its copies of these sockets, which would otherwise hide its parent's death from the other end.
"""
from __future__ import annotations

import _thread
import contextlib
import os
import socket
import stat
from collections.abc import Iterator

from kudu_storage.errors import DiskError
from kudu_storage.fs.files.layout import OWNER_SOCKET_NAME
from kudu_storage.process.forks import after_fork_in_child
from kudu_storage.process.weak_members import WeakMembers
from kudu_storage.shared.threads import PROGRAM_THREADS, Socket, Threads

_sockets: WeakMembers[Socket] = WeakMembers()
_forking = _thread.RLock()      # No thread forks between the creation of a socket and its entry in `_sockets`.


def listen(directory: str, threads: Threads) -> Socket:
    """Replace the directory's socket. The caller holds the owner's lock. Raises OSError."""
    listener = _new_socket(threads)
    try:
        with _address_in(directory) as address:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(address)
            listener.bind(address)
            _admit_writers(address, os.stat(directory))
        listener.listen(socket.SOMAXCONN)
        listener.setblocking(False)
    except BaseException:
        listener.close()
        raise
    return listener


def accept(listener: Socket, threads: Threads) -> Socket:
    """Raises BlockingIOError if no connection waits, or OSError."""
    with _forking:
        accepted = threads.new_socket(listener._accept()[0])      # type: ignore[attr-defined]
        _sockets.add(accepted)
    accepted.settimeout(None)
    return accepted


def connect(directory: str) -> Socket | None:
    """Return a connection to the directory's owner, or None if none listens. Raises DiskError or OSError."""
    connection = _new_socket(PROGRAM_THREADS)
    try:
        with _address_in(directory) as address:
            connection.connect(address)
    except BaseException as error:
        connection.close()
        if isinstance(error, PermissionError):
            raise DiskError("only users who may write to the directory can open it with shared=True", path=directory,
                            advice="read_only=True") from error
        if isinstance(error, FileNotFoundError | ConnectionError | BlockingIOError):
            return None
        raise
    return connection


def _new_socket(threads: Threads) -> Socket:
    with _forking:
        made = threads.new_socket()
        _sockets.add(made)
    made.settimeout(None)       # The program may have set a default.
    return made


@contextlib.contextmanager
def _address_in(directory: str) -> Iterator[str]:
    """Yield a short path of the socket, because an address has at most 107 bytes."""
    fd = os.open(directory, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{fd}/{OWNER_SOCKET_NAME}"
    finally:
        os.close(fd)


def _admit_writers(address: str, directory: os.stat_result) -> None:
    """Give the socket the directory's write permissions, because connecting needs that permission."""
    mode = stat.S_IWUSR | directory.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    try:
        os.chown(address, directory.st_uid if os.geteuid() == 0 else -1, directory.st_gid, follow_symlinks=False)
    except OSError:
        if not mode & stat.S_IWOTH:
            mode &= ~stat.S_IWGRP       # The socket has another group than the directory.
    fd = os.open(address, os.O_PATH | os.O_NOFOLLOW)
    try:
        os.chmod(f"/proc/self/fd/{fd}", mode)       # chmod() of the name would follow a link put in its place.
    finally:
        os.close(fd)


def _close_in_child() -> None:
    global _forking
    _forking = _thread.RLock()
    for inherited in _sockets:
        _sockets.discard(inherited)
        if inherited.fileno() >= 0:
            os.close(inherited.detach())


os.register_at_fork(before=lambda: _forking.acquire(), after_in_parent=lambda: _forking.release())
after_fork_in_child(_close_in_child)
