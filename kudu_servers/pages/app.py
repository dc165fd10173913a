"""The ASGI app: routes, formats, headers and limits. It runs in any asyncio loop, and changes nothing in the server.

Each page serves one request at a time, so a page that hangs on a disk takes only one thread and the others still work.
"""
import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib.resources import files
from typing import Final

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from consensus.transport.addresses import join_address
from kudu_servers.base.generic import printable
from kudu_servers.base.server import VERSION
from kudu_servers.base.web_login import WebLogin
from kudu_servers.pages import scrape
from kudu_servers.pages.renderer import as_html, as_json, prepared
from kudu_servers.pages.site import Page, Sections, Site, deferred_collection
from kudu_storage.common.version import __version__
from kudu_storage.errors import InvalidArgument, KuduStorageError, NotFound

WAITING_MAX: Final = 16         # requests for one page
QUERY_BYTES_MAX: Final = 4096
_JSON: Final = "application/json"
_PROMETHEUS: Final = "text/plain; version=0.0.4"
_HEADERS: Final = {
    "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff", "X-Frame-Options": "DENY",
    "Content-Security-Policy": "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; "
                               "img-src data:; form-action 'self'; base-uri 'none'"}
_ASSETS: Final = {"pages.css": "text/css", "overview.js": "text/javascript", "uPlot.min.css": "text/css",
                  "uPlot.iife.min.js": "text/javascript"}
# These need no password: probes of a server's state, and the certificate with which a client begins.
_PUBLIC: Final = ("healthz", "readyz", "ipki-ca-cert", "ipki-ca-cert-pem", "ipki-ca-cert-der")
_CHALLENGE: Final = {**_HEADERS, "WWW-Authenticate": 'Basic realm="kudu-storage"'}


def make_app(site: Site, pages: Sequence[Page], measure: scrape.Measure, why_not_ready: Callable[[], str | None],
             texts: Mapping[str, Callable[[], str | bytes | Sections]] | None = None) -> Starlette:
    """Build the app. `texts` are further paths, served as plain text, binary data or JSON."""
    plain: dict[str, Callable[[], str | bytes | Sections]] = {
        "healthz": lambda: site.ask(lambda: "OK"),
        "version": lambda: {"version_info": {"build_id": VERSION, "version_string": __version__}}, **(texts or {})}
    renderers: dict[str, Callable[[Request], Response]] = {
        **{page.path: partial(_page, site, pages, page) for page in pages},
        **{path: partial(_text, text) for path, text in plain.items()},
        "readyz": lambda _: _readiness(site.ask(why_not_ready)),
        **dict.fromkeys(("metrics", "jsonmetricz"), partial(_metrics, measure)),
        "metrics_prometheus": lambda request: _response(
            scrape.as_prometheus(measure, request.query_params), _PROMETHEUS),
        **{name: partial(_asset, name) for name in _ASSETS}}
    return Starlette(routes=[
        Route(f"/{path}", _SerializedHandler(render, None if path in _PUBLIC else site.base.web_login).serve)
        for path, render in renderers.items()])


class _SerializedHandler:
    def __init__(self, render: Callable[[Request], Response], login: WebLogin | None) -> None:
        self._render, self._login = render, login
        self._turn = asyncio.Lock()
        self._count = 0

    async def serve(self, request: Request) -> Response:
        if self._login is not None and not self._login.admits(request.headers.get("authorization", "")):
            return Response("this page requires the administrators' password\n", 401, _CHALLENGE, "text/plain")
        if len(request.scope["query_string"]) > QUERY_BYTES_MAX:
            return _response(f"the query string is longer than {QUERY_BYTES_MAX} bytes\n", status=414)
        if self._count >= WAITING_MAX:
            return _response(f"{WAITING_MAX} requests are already waiting for this page\n", status=503)
        self._count += 1
        try:
            async with self._turn:
                with deferred_collection:
                    return await run_in_threadpool(self._render, request)
        except KuduStorageError as error:
            return _response(f"{error}\n", status=_status_of(error))
        finally:
            self._count -= 1


def _response(body: str | bytes, media_type: str = "text/plain", status: int = 200) -> Response:
    return Response(body, status, _HEADERS, media_type)


def _readiness(reason: str | None) -> Response:
    return _response("OK") if reason is None else _response(f"Not ready: {printable(reason)}\n", status=503)


def _status_of(error: KuduStorageError) -> int:
    return 404 if isinstance(error, NotFound) else 400 if isinstance(error, InvalidArgument) else 503


def _asset(name: str, _: Request) -> Response:
    return _response((files("kudu_servers.pages") / "assets" / name).read_bytes(), _ASSETS[name])


def _text(text: Callable[[], str | bytes | Sections], _: Request) -> Response:
    body = text()
    if isinstance(body, dict):
        return _response(as_json(body), _JSON)
    return _response(body, "text/plain" if isinstance(body, str) else "application/octet-stream")


def _page(site: Site, pages: Sequence[Page], page: Page, request: Request) -> Response:
    query, status = dict(request.query_params), 200
    if page.raw is not None and "raw" in query:
        return _response(page.raw())
    form = query.get("format", "json" if request.headers.get("accept", "").startswith(_JSON) else "html")
    try:
        if form not in ("html", "json"):
            raise InvalidArgument(f"format must be html or json, not {form!r:.80}")
        sections = page.make(query)
    except KuduStorageError as error:
        sections, status = {"problem": {"error": error.detail, "try": error.advice}}, _status_of(error)
    sections = prepared(sections, query.get("q", ""), site.hides_rows)
    if form == "json":
        return _response(as_json(sections), _JSON, status)
    tabs = [other for other in pages if other.is_of_tablet] if page.is_of_tablet and query.get("id") else []
    return _response(as_html(
        page.template if status == 200 else "page.html", sections, {other.path for other in pages},
        server=f"{site.kind} {join_address(*site.base.advertised[0])}",
        title=page.title, path=page.path, notes=page.notes, query=query, tabs=tabs,
        menu=[other for other in pages if other.is_listed]), "text/html", status)


def _metrics(measure: scrape.Measure, request: Request) -> Response:
    """Kudu has JSON at /metrics, which is also where Prometheus looks unless it is told otherwise. No scrape job that
    was written for Kudu comes here, so Prometheus is spared the many series under Kudu's names."""
    query, accept = request.query_params, request.headers.get("accept", "")
    if "version=0.0.4" in accept or "openmetrics" in accept:
        return _response(scrape.as_prometheus(measure, {"names": "own", **query}), _PROMETHEUS)
    return _response(scrape.as_json(measure, query), _JSON)
