"""Reads the state of a running server from inside its process. This needs no network, and costs far less than RPCs."""
import asyncio
import json
import sys
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import TYPE_CHECKING, Any

from kudu_servers.base.process import run_until_signal
from sim.cluster.processes import ProcessEnded

if TYPE_CHECKING:
    from sim.cluster.cluster import Server

_TIMEOUT_S = 5.0


def probe[T](server: Server, function: Callable[..., T], *arguments: Any) -> T | None:
    """Call a module's function on the server's event loop, with its `Master` or `TabletServer` and the arguments.

    Returns None if the server is down, paused, starting or stopping.
    """
    return _call(server, _call_on_loop, function, arguments)


def get_page(server: Server, path: str, query: str = "") -> Any:
    """A web page as JSON, straight from the server's ASGI app. Returns None as probe() does, and for an HTTP error."""
    text = get_text(server, path, f"format=json&{query}")
    return text and json.loads(text)


def get_text(server: Server, path: str, query: str = "") -> str | None:
    """Like get_page(), but the page's text in the format that the query asks for."""
    return _call(server, _get_text, path, query)


def _call[T](server: Server, function: Callable[..., T], *arguments: Any) -> T | None:
    if not server.is_running or server.process.is_paused:
        return None
    try:
        return server.process.call(function, *arguments)
    except ProcessEnded:
        return None


def _running_server() -> Any:
    stack = traceback.walk_stack(sys._current_frames()[threading.main_thread().ident])
    server = next((frame.f_locals["server"] for frame, _ in stack if frame.f_code is run_until_signal.__code__), None)
    if server is None or server._starting is None or not server._starting.done() or server._stopping is not None:
        return None
    return server


def _get_text(path: str, query: str) -> str | None:
    async def send(message: dict[str, Any]) -> None:
        sent.update(message)

    if (server := _running_server()) is None:
        return None
    sent: dict[str, Any] = {}
    asyncio.run(server.pages()({"type": "http", "method": "GET", "path": f"/{path}", "headers": [],
                                "query_string": query.encode()}, None, send))
    return sent["body"].decode() if sent["status"] == 200 else None


def _call_on_loop[T](function: Callable[..., T], arguments: tuple[Any, ...]) -> T | None:
    if (server := _running_server()) is None:
        return None
    result: Future[T | None] = Future()

    def call() -> None:
        try:
            result.set_result(None if server._stopping is not None else function(server, *arguments))
        except Exception as error:
            result.set_exception(error)

    try:
        server._base.loop.call_soon_threadsafe(call)
    except RuntimeError:        # the loop has been closed meanwhile
        return None
    return result.result() if wait([result], _TIMEOUT_S).done else None
