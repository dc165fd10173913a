"""The scan service on embedded tablets behind a socket, and a caller that talks to it or to a real tablet server."""
import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, replace
from typing import Any

from support.tablet.scanned_table import COLUMNAR, DELETED, PADDED

from consensus.transport.codes import AppStatus, TabletError, TabletRefusal
from kudu_servers.tablet_replica.counts import ScanCounts
from kudu_servers.tserver.scans import ScanOptions, ScanService
from kudu_storage import Tablet
from kudu_storage._native.base import HybridClock
from kudu_storage._native.rows import decode_columnar, decode_rowwise
from kudu_storage.errors import RemoteError
from kudu_storage.rpc import (
    Answer,
    CallOptions,
    ConnectionOptions,
    Proxy,
    RpcCode,
    Server,
    Service,
    ServiceRegistry,
    connect,
)
from kudu_storage.rpc.proxy import typed_method
from kudu_storage.schema import types
from kudu_storage.schema.schema import ColumnSchema, Schema

SERVICE = "kudu.tserver.TabletServerService"


class EmbeddedReadable:
    """An embedded tablet as tserver.scans.ports.Readable. While `in_step` is clear it lags as a follower can."""

    has_caught_up, oldest_read_time = True, 0

    def __init__(self, tablet: Tablet) -> None:
        self.tablet_id, self.rows = tablet.tablet_id, tablet._backend.rows
        self.clean_time = self.rows.applied_timestamp + 1
        self.scan_counts, self.marks = ScanCounts(), (b"",)
        self.failures: list[BaseException] = []
        self.fail = self.failures.append
        self.in_step, self.waited_for = asyncio.Event(), asyncio.Event()
        self.in_step.set()

    async def until_clean(self, timestamp: int, timeout_s: float) -> None:
        self.waited_for.set()
        try:
            async with asyncio.timeout(timeout_s):
                await self.in_step.wait()
        except TimeoutError:
            raise TabletRefusal(TabletError.THROTTLED, AppStatus.SERVICE_UNAVAILABLE, "it lags") from None
        self.clean_time = max(self.clean_time, timestamp)


@dataclass
class Scanned:
    """All that a scan gave."""

    rows: list[tuple[Any, ...]] = field(default_factory=list)
    responses: list[Any] = field(default_factory=list)


class Caller:
    """Requests are messages, or dicts of their fields."""

    def __init__(self, proxy: Proxy) -> None:
        self.proxy = proxy

    async def _call(self, method: str, request: Any, timeout_s: float = 60) -> Answer:
        message = typed_method(SERVICE, method).request_type(**request) if isinstance(request, dict) else request
        return await self.proxy.call(method, message, CallOptions(timeout_s=timeout_s))

    async def ask(self, method: str, request: Any) -> Any:
        """The response, which must be no error."""
        response = (await self._call(method, request)).message
        assert not response.HasField("error"), response.error
        return response

    async def verdict(self, method: str, request: Any, timeout_s: float = 60) -> str:
        """OK, the code of a call that failed, or both codes of the response's error."""
        try:
            response = (await self._call(method, request, timeout_s)).message
        except RemoteError as error:
            return RpcCode(error.code).name
        if not response.HasField("error"):
            return "OK"
        return f"{TabletError(response.error.code).name} {AppStatus(response.error.status.code).name}"

    async def scan(self, request: Any, opened: Any = None) -> Scanned:
        """To its end. opened: the first response, if the request was sent already; the rest is read then."""
        asked, found = request.new_scan_request, Scanned()
        if opened is not None:
            request = following(request, opened)
        while True:
            response, sidecars = await self._call("Scan", request)
            assert not response.HasField("error"), response.error
            found.responses.append(response)
            found.rows += _rows_of(asked, response, sidecars)
            if not response.has_more_results:
                return found
            request = following(request, response)

    async def checksum(self, asked: Any, batch_size_bytes: int | None = None) -> tuple[int, int]:
        """The number of rows of a NewScanRequestPB, and their sum."""
        first = response = await self.ask("Checksum", {"new_request": asked, "batch_size_bytes": batch_size_bytes})
        counts = [first.rows_checksummed]
        while response.has_more_results:
            response = await self.ask("Checksum", {
                "continue_request": {"scanner_id": first.scanner_id, "previous_checksum": response.checksum},
                "call_seq_id": len(counts), "batch_size_bytes": batch_size_bytes})
            counts.append(response.rows_checksummed)
        return sum(counts), response.checksum


def following(request: Any, response: Any) -> Any:
    """The next ScanRequestPB."""
    return type(request)(scanner_id=response.scanner_id or request.scanner_id, call_seq_id=request.call_seq_id + 1,
                         batch_size_bytes=request.batch_size_bytes or None)


def _rows_of(asked: Any, response: Any, sidecars: tuple[memoryview, ...]) -> list[tuple[Any, ...]]:
    count = response.data.num_rows + response.columnar_data.num_rows
    if not count:
        return []
    schema = Schema(tuple(ColumnSchema(column.name, types.BY_NAME["BOOL"]) if column.type == DELETED["type"]
                          else replace(ColumnSchema.from_pb(column), is_key=False)
                          for column in asked.projected_columns))
    if not asked.row_format_flags & COLUMNAR:
        return decode_rowwise(schema, count, *sidecars, pad_unixtime=bool(asked.row_format_flags & PADDED)).to_tuples()
    parts = [tuple(sidecars[getattr(column, part)] if column.HasField(part) else None
                   for part in ("data_sidecar", "varlen_data_sidecar", "non_null_bitmap_sidecar"))
             for column in response.columnar_data.columns]
    return decode_columnar(schema, count, parts).to_tuples()


@contextlib.asynccontextmanager
async def calling(address: str, user: str = "reader") -> AsyncIterator[Caller]:
    host, _, port = address.partition(":")
    connection = await connect(host, int(port), ConnectionOptions(user=user))
    try:
        yield Caller(Proxy(connection, SERVICE))
    finally:
        await connection.close()


@dataclass
class Served:
    service: ScanService
    tablets: dict[str, EmbeddedReadable]
    address: str


@contextlib.asynccontextmanager
async def serving(*tablets: Tablet, memory: Any = None, **options: int) -> AsyncIterator[tuple[Served, Caller]]:
    """An exception that a handler did not mean to raise fails the test."""
    def running(tablet_id: str) -> EmbeddedReadable:
        if tablet_id not in readable:
            raise TabletRefusal(TabletError.TABLET_NOT_FOUND, AppStatus.NOT_FOUND, "no such tablet")
        return readable[tablet_id]

    bugs: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: bugs.append(context))
    readable = {tablet.tablet_id: EmbeddedReadable(tablet) for tablet in tablets}
    options.setdefault("scanner_time_budget_ms", 60_000)        # else a slow machine makes shorter responses
    service = ScanService(running, HybridClock(), ScanOptions(**options), memory)
    server = Server(ServiceRegistry([Service(SERVICE, service.handlers())]))
    address = "{}:{}".format(*await server.start("127.0.0.1"))
    try:
        async with calling(address) as caller:
            yield Served(service, readable, address), caller
    finally:
        await server.stop()
        await service.close()
        if bugs:
            raise AssertionError(bugs) from bugs[0].get("exception")
    assert (service.active_count, service.memory_bytes) == (0, 0)
