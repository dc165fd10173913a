"""Resolves a host name and connects a socket to it.

- The name is resolved for every connection, and again every RESOLVE_AGAIN_S while no address has responded: the host
  may have come back at another address.
- An address that does not respond delays the next one by only NEXT_ADDRESS_S. The first to accept is used.
- At most one lookup is in flight, in a thread of its own. A slow DNS server therefore does not occupy the loop's
  executor, and a lookup that outlasts one connection attempt serves the next.
May not touch: files. Runs on the event loop.
"""
import asyncio
import socket
from contextlib import suppress
from typing import Any, Final

from kudu_storage.common.background.blocking import in_daemon_thread
from kudu_storage.common.background.tasks import shielded, start_task

RESOLVE_AGAIN_S: Final = 1.0
NEXT_ADDRESS_S: Final = 0.25        # RFC 8305's connection attempt delay


class Dialer:
    """Opens sockets to one host and port."""

    def __init__(self, loop: asyncio.AbstractEventLoop, host: str, port: int) -> None:
        self.host, self.port = host, port
        self.addresses: frozenset[str] = frozenset()    # IP addresses from the last successful lookup
        self._loop = loop
        self._lookup: asyncio.Future[list[Any] | Exception] | None = None

    async def connect(self) -> tuple[socket.socket, str]:
        """Return a connected, non-blocking socket and the address that it is connected to. There is no timeout.

        Raises the error of the lookup (OSError, UnicodeError), or that of the last address if all of them failed.
        """
        waiting = await self._resolve()
        tried = list(waiting)
        attempts: dict[asyncio.Task[None], tuple[socket.socket, str]] = {}
        error = OSError(f"{self.host} has no address")
        resolve_at = self._loop.time() + RESOLVE_AGAIN_S
        try:
            while waiting or attempts:
                if waiting:
                    family, kind, protocol, _, address = waiting.pop(0)
                    try:
                        sock = socket.socket(family, kind, protocol)
                    except OSError as failed:       # for example an IPv6 address on a machine without IPv6
                        error = failed
                        continue
                    sock.setblocking(False)
                    attempts[start_task(self._loop.sock_connect(sock, address), self._loop)] = sock, str(address[0])
                done, _ = await asyncio.wait(attempts, timeout=NEXT_ADDRESS_S, return_when=asyncio.FIRST_COMPLETED)
                for attempt in done:
                    try:
                        attempt.result()
                    except OSError as failed:
                        attempts.pop(attempt)[0].close()
                        error = failed
                    else:
                        self._lookup = None         # its result would be stale by the next connection
                        return attempts.pop(attempt)
                if self._loop.time() >= resolve_at and self._start_lookup().done():
                    resolve_at = self._loop.time() + RESOLVE_AGAIN_S
                    with suppress(OSError):         # the addresses that are being tried may still respond
                        added = [entry for entry in await self._resolve() if entry not in tried]
                        waiting += added
                        tried += added
            raise error
        finally:
            for attempt, (sock, _) in attempts.items():
                self._abandon(attempt, sock)

    def _abandon(self, attempt: asyncio.Task[None], sock: socket.socket) -> None:
        """Close the socket only after the loop has stopped watching its descriptor, whose number will be reused."""
        def close(_: object) -> None:
            sock.close()
            if not attempt.cancelled():
                attempt.exception()     # or asyncio would log it

        attempt.cancel()
        attempt.add_done_callback(close)

    async def _resolve(self) -> list[Any]:
        """The result of the lookup in flight, or of a new one, in the form of getaddrinfo()."""
        found = await shielded(self._start_lookup())
        self._lookup = None
        if isinstance(found, Exception):
            raise found
        self.addresses = frozenset(str(address[0]) for *_, address in found)
        return list(found)

    def _start_lookup(self) -> asyncio.Future[list[Any] | Exception]:
        if self._lookup is not None:
            return self._lookup
        lookup = self._lookup = self._loop.create_future()
        found = self._look_up(socket.AI_NUMERICHOST)

        def look_up_name() -> None:
            nonlocal found
            found = self._look_up(0)

        if isinstance(found, socket.gaierror):      # the host is a name, not an IP address
            try:
                in_daemon_thread(self._loop, look_up_name, lambda: lookup.set_result(found))
                return lookup
            except RuntimeError:                    # the interpreter is exiting and starts no more threads
                look_up_name()
        lookup.set_result(found)
        return lookup

    def _look_up(self, flags: int) -> list[Any] | Exception:
        try:
            return socket.getaddrinfo(self.host, self.port, type=socket.SOCK_STREAM, flags=flags)
        except Exception as error:      # raised by _resolve(), on the loop's thread
            return error
