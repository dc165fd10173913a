"""Tells the user at the other end of a TCP connection within this machine, by Linux's sock_diag(7).

- A socket is looked up by its two addresses, so the cost does not depend on the machine's other connections.
- Only a connected socket that a process still holds has a user. Linux reports one that was closed as root's, and
  responds with a listener on the same port if the socket is gone.
"""
import os
import socket
import struct
from contextlib import suppress
from typing import Final

from kudu_storage.errors import AuthenticationRefused, Unsupported
from kudu_storage.rpc.link import os_text

_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, _TCP_LISTEN = 4, 20, 1, 10
_ALL_STATES = _NO_COOKIE = 0xFFFFFFFF
_REQUEST: Final = struct.Struct("=IHH8x BB2xI 36s4xII")     # nlmsghdr, inet_diag_req_v2 and its inet_diag_sockid
_ADDRESSES: Final = struct.Struct("!HH16s16s")              # the socket's port, its peer's, and their hosts
_RESPONSE: Final = struct.Struct("=4xH10x xB62xII")         # nlmsg_type, idiag_state, idiag_uid and idiag_inode
_RESPONSE_BYTES_MAX: Final = 1024
_OPEN_UP: Final = "insecure=True (for a cluster, --trusted_subnets=127.0.0.0/8), which admits all users of this machine"


class LocalUsers:
    """Admits this process's user and root, who can both read its files anyway. Raises Unsupported."""

    def __init__(self) -> None:
        try:
            self._kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK,
                                         _NETLINK_SOCK_DIAG)
        except OSError as error:
            raise Unsupported("the server cannot tell the users of its clients, because it cannot open a netlink "
                              f"socket: {os_text(error)}", advice=f"mutual TLS, or {_OPEN_UP}") from error

    def close(self) -> None:
        self._kernel.close()

    def refusal_of(self, accepted: socket.socket) -> AuthenticationRefused | None:
        """Return the error for the client of an accepted socket, or None if it is admitted. Does not block."""
        own, user = os.geteuid(), self._user_of(accepted)
        if user in (own, 0):
            return None
        client = "the kernel does not tell the client's user" if user is None else f"the client runs as user {user}"
        return AuthenticationRefused(
            f"without authentication, this server admits only its own user ({own}) and root, but {client}",
            advice=f"run the client as user {own}; or start the server with mutual TLS, or with {_OPEN_UP}")

    def _user_of(self, accepted: socket.socket) -> int | None:
        with suppress(OSError, struct.error):       # The response for an unknown socket is a short error message.
            ends = accepted.getpeername(), accepted.getsockname()
            addresses = _ADDRESSES.pack(*(end[1] for end in ends),
                                        *(socket.inet_pton(accepted.family, end[0].partition("%")[0]) for end in ends))
            self._kernel.send(_REQUEST.pack(_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, accepted.family,
                                            socket.IPPROTO_TCP, _ALL_STATES, addresses, _NO_COOKIE, _NO_COOKIE))
            kind, state, user, inode = _RESPONSE.unpack_from(self._kernel.recv(_RESPONSE_BYTES_MAX))
            if kind == _SOCK_DIAG_BY_FAMILY and state != _TCP_LISTEN and inode:     # A process holds it.
                return int(user)
        return None
