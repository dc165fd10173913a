"""The Unix socket in a shared directory, and the connections to it. A forked child does not keep them open."""
from __future__ import annotations

import _socket
import contextlib
import os
import socket
from collections.abc import Iterator

from kudu_storage.common.linux import O_PATH
from kudu_storage.errors import DiskError
from kudu_storage.fs.files.layout import OWNER_SOCKET_NAME
from kudu_storage.fs.files.rights import Rights
from kudu_storage.process.parent_sockets import own_socket


class Socket(_socket.socket):
    """Unlike `socket.socket`, it is never gevent's. Unlike its base class, it can be referenced weakly."""


def listen(directory: str, rights: Rights) -> Socket:
    """Replace the directory's socket. The caller holds the owner's lock. Raises OSError."""
    listener = _new_socket()
    try:
        with _address_in(directory) as address:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(address)
            listener.bind(address)
            rights.admit_writers(address)
        listener.listen(socket.SOMAXCONN)
        listener.setblocking(False)
    except BaseException:
        listener.close()
        raise
    return listener


def accept(listener: Socket) -> Socket:
    """Raises BlockingIOError if no connection waits, or OSError."""
    accepted = own_socket(lambda: Socket(socket.AF_UNIX, fileno=listener._accept()[0]))    # type: ignore[attr-defined]
    accepted.settimeout(None)
    return accepted


def connect(directory: str) -> Socket | None:
    """Return a connection to the directory's owner, or None if none listens. Raises DiskError or OSError."""
    connection = _new_socket()
    try:
        if os.statvfs(directory).f_flag & os.ST_RDONLY:     # The kernel would let it connect.
            raise PermissionError
        connection.setblocking(False)       # The backlog of a stopped owner may be full.
        with _address_in(directory) as address:
            connection.connect(address)
        connection.setblocking(True)
    except BaseException as error:
        connection.close()
        if isinstance(error, PermissionError):
            raise DiskError("only users who may write to the directory can open it with shared=True", path=directory,
                            advice="read_only=True") from error
        if isinstance(error, FileNotFoundError | ConnectionError | BlockingIOError):
            return None
        raise
    return connection


def _new_socket() -> Socket:
    made = own_socket(lambda: Socket(socket.AF_UNIX))
    made.settimeout(None)       # The program may have set a default.
    return made


@contextlib.contextmanager
def _address_in(directory: str) -> Iterator[str]:
    """Yield a short path of the socket, because an address has at most 107 bytes."""
    fd = os.open(directory, O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{fd}/{OWNER_SOCKET_NAME}"
    finally:
        os.close(fd)
