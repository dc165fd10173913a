"""The Unix socket in a shared directory, and the connections to it. A forked child does not keep them open."""
import _socket
import contextlib
import errno
import os
import socket
from collections.abc import Iterator
from typing import Final

from kudu_storage.common.linux import O_PATH
from kudu_storage.common.process.parent_sockets import own_socket
from kudu_storage.errors import DiskError
from kudu_storage.fs.files.layout import OWNER_SOCKET_NAME
from kudu_storage.fs.files.rights import Rights

_ADDRESS_BYTES_MAX: Final = 107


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
    try:
        return connect_or_raise(directory)
    except (FileNotFoundError, ConnectionError, BlockingIOError):
        return None


def connect_or_raise(directory: str) -> Socket:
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
        if isinstance(error, PermissionError) and error.errno == errno.EPERM:
            raise DiskError("this process may not connect to Unix sockets, which shared=True needs", path=directory,
                            advice="allow them in its sandbox, or pass read_only=True") from error
        if isinstance(error, PermissionError):
            raise DiskError("only users who may write to the directory can open it with shared=True", path=directory,
                            advice="read_only=True") from error
        raise
    return connection


def _new_socket() -> Socket:
    made = own_socket(lambda: Socket(socket.AF_UNIX))
    made.settimeout(None)       # The program may have set a default.
    return made


@contextlib.contextmanager
def _address_in(directory: str) -> Iterator[str]:
    """Yield a short path of the socket. A sandbox may lack /proc."""
    fd = os.open(directory, O_PATH | os.O_DIRECTORY)
    try:
        address = os.path.join(short if os.path.isdir(short := f"/proc/self/fd/{fd}") else directory, OWNER_SOCKET_NAME)
        if len(os.fsencode(address)) > _ADDRESS_BYTES_MAX:
            raise OSError(errno.ENAMETOOLONG, "its path is too long for a socket, and /proc is not mounted")
        yield address
    finally:
        os.close(fd)
