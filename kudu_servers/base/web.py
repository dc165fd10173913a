"""The web server's port. Until the first request it is only a listening socket.

    open(): bound  ->  serve(): watched by the loop  --first connection-->  a thread loads the pages and serves them

The thread has its own event loop, so neither HTTP nor TLS delays Raft.
"""
import asyncio
import importlib.util
import logging
import socket
import threading
from collections.abc import Callable
from typing import Any, Final
lazy import ssl

lazy import uvicorn
lazy from uvicorn.protocols.http.h11_impl import H11Protocol

from consensus.transport.addresses import join_address
from kudu_servers.base.common_flags import addresses_of
from kudu_servers.base.flags import Flags
from kudu_servers.base.reloading import Reloader
from kudu_servers.base.web_certificate import WebCertificate
from kudu_servers.security.expiries import Expiries
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.errors import ConnectionLost, InvalidArgument, MissingExtra

LIBRARIES: Final = ("jinja2", "prometheus_client", "starlette", "uvicorn")
CONNECTIONS_MAX: Final = 256
_GRACE_S: Final = 1
_log = logging.getLogger(__name__)


def _require_libraries() -> None:
    """Raise MissingExtra if a library is missing, without importing any."""
    missing = [name for name in LIBRARIES if importlib.util.find_spec(name) is None]
    if missing:
        raise MissingExtra("web pages and metrics are disabled because these packages are missing: "
                           f"{', '.join(missing)}",
                           advice="pip install 'kudu-storage[pages]'")


class WebPort:
    """The web server's socket and thread. open() sets `bound` and `advertised`, which stay empty on a server without
    pages. `default_port` is used for --webserver_port=-1."""

    def __init__(self, flags: Flags, default_port: int) -> None:
        """Raises InvalidArgument."""
        self.bound: list[tuple[str, int]] = []
        self.advertised: list[tuple[str, int]] = []
        self.is_https = bool(flags["webserver_certificate_file"])
        if self.is_https != bool(flags["webserver_private_key_file"]):
            raise InvalidArgument("--webserver_certificate_file and --webserver_private_key_file must be set together")
        self._flags = flags
        self._host = flags["webserver_interface"].strip("[]") or "127.0.0.1"
        self._port = default_port if flags["webserver_port"] < 0 else flags["webserver_port"]
        self._socket: socket.socket | None = None
        self._tls: ssl.SSLContext | None = None
        self._thread: threading.Thread | None = None
        self._server: Any = None
        self._is_started = self._is_closed = False

    @property
    def url(self) -> str | None:
        return f"http{'s' if self.is_https else ''}://{join_address(*self.advertised[0])}/" if self.advertised else None

    def open(self) -> None:
        """Bind the port. Blocks. Raises ConnectionLost or InvalidArgument."""
        if not self._flags["webserver_enabled"]:
            return
        try:
            _require_libraries()
        except MissingExtra as error:
            _log.log(logging.WARNING if self._flags["webserver_port"] > 0 else logging.INFO, "%s", error)
            return
        try:
            self._socket = socket.create_server((self._host, self._port),
                                                family=socket.AF_INET6 if ":" in self._host else socket.AF_INET)
        except (OSError, TypeError) as error:       # TypeError: a name that cannot be encoded
            raise ConnectionLost(f"the web server cannot listen on {join_address(self._host, self._port)}: {error}",
                                 advice="--webserver_interface with an address of this machine, a free "
                                        "--webserver_port (0 picks one), or --nowebserver_enabled") from error
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.bound = [self._socket.getsockname()[:2]]
        self.advertised = addresses_of(self._flags, "webserver_advertised_addresses", self.bound[0][1])

    async def watch_certificate(self, reloader: Reloader, expiries: Expiries) -> None:
        """Load the certificate, if the port is open for HTTPS. Call it before serve(). Raises InvalidArgument."""
        if self.is_https and self.bound:
            self._tls = await WebCertificate(self._flags, expiries).watch(reloader)

    def serve(self, make_app: Callable[[], Any]) -> None:
        """Wait for the first connection, in the server's loop. `make_app` is then called in another thread."""
        self._is_started = True
        if self._socket is not None:
            asyncio.get_running_loop().add_reader(self._socket, self._wake, self._socket, make_app)
            _log.info("serving web pages at %s", self.url)

    def require_app_possible(self) -> None:
        """Raise MissingExtra or InvalidArgument unless the app can be built now."""
        _require_libraries()
        if not self._is_started:
            raise InvalidArgument("pages() requires a server that has been started",
                                  advice="await server.start() first")

    def _wake(self, listening: socket.socket, make_app: Callable[[], Any]) -> None:
        asyncio.get_running_loop().remove_reader(listening)
        self._thread = threading.Thread(target=self._run, args=(listening, make_app), name="kudu-storage pages",
                                        daemon=True)
        self._thread.start()

    def _run(self, listening: socket.socket, make_app: Callable[[], Any]) -> None:
        try:
            # No option that configures logging: uvicorn's loggers may be a host's too.
            config = uvicorn.Config(make_app(), http=_bounded_protocol(), ws="none", lifespan="off", workers=1,
                                    log_config=None, proxy_headers=False, server_header=False,
                                    timeout_graceful_shutdown=_GRACE_S)
            config.load()
            config.ssl = self._tls
            self._server = uvicorn.Server(config)
            if not self._is_closed:
                asyncio.run(self._server.serve([listening]))
        except Exception:
            _log.exception("the web server has failed; the server continues without web pages and metrics")
        finally:
            listening.close()

    async def close(self) -> None:
        """Stop the web server, and wait until the port is free."""
        listening, self._socket, self._is_closed = self._socket, None, True
        if self._thread is not None:
            if self._server is not None:
                self._server.should_exit = True
            await in_thread(self._thread.join, 3 * _GRACE_S)     # a page may hang in a broken disk
        elif listening is not None:
            asyncio.get_running_loop().remove_reader(listening)
            listening.close()


def _bounded_protocol() -> type[asyncio.Protocol]:
    """Return a protocol that closes the oldest connection beyond the limit. Uvicorn's own limit leaves idle ones open,
    which would lock readers out and use up the file descriptors that logs need."""
    oldest_first: dict[H11Protocol, asyncio.Transport] = {}

    class Bounded(H11Protocol):
        def connection_made(self, transport: Any) -> None:
            super().connection_made(transport)
            oldest_first[self] = transport
            if len(oldest_first) > CONNECTIONS_MAX:
                oldest_first.pop(next(iter(oldest_first))).abort()

        def connection_lost(self, exc: Exception | None) -> None:
            oldest_first.pop(self, None)
            super().connection_lost(exc)

    return Bounded
