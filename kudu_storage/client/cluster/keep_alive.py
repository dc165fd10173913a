"""Periodic ScannerKeepAlive RPCs for one scanner on a tablet server. Runs on one loop's thread."""
import asyncio
from contextlib import suppress
from typing import Final

from kudu_storage.client.cluster.servers import TABLET_SERVER, Servers
from kudu_storage.errors import RpcError
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.connection import Call, Reply
from kudu_storage.rpc.proxy import typed_method

# A client cannot learn a server's --scanner_ttl_ms, so the interval is below any value that is used in practice. Only
# scanners whose reader has paused cost an RPC.
KEEP_ALIVE_INTERVAL_S: Final = 0.5


class KeepAlive:
    """Keeps a scanner from expiring until stop() is called, the server reports it gone, or the client is closed.

    Failures are not reported here: the next Scan RPC meets them too.
    """

    def __init__(self, servers: Servers, channel: Channel, scanner_id: bytes) -> None:
        self._servers, self._channel, self._scanner_id = servers, channel, scanner_id
        self._call: Call | None = None
        self._is_stopped = False
        self._schedule()

    @property
    def is_active(self) -> bool:
        """Whether keep-alives are still being sent. Any thread may call it."""
        return not self._is_stopped and self._servers.is_current(self._channel)

    def stop(self) -> None:
        self._is_stopped = True
        self._timer.cancel()
        self._cancel_call()

    def _cancel_call(self) -> None:
        if self._call is not None:
            self._call.cancel()

    def _schedule(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(KEEP_ALIVE_INTERVAL_S, self._send)

    def _send(self) -> None:
        if not self.is_active:
            return
        self._cancel_call()             # at most one RPC is in flight to a server that does not respond
        typed = typed_method(TABLET_SERVER, "ScannerKeepAlive")
        request = typed.request_type(scanner_id=self._scanner_id).SerializeToString()
        with suppress(RpcError):
            self._call = self._channel.start_call(typed.method, request, self._on_response)
        self._schedule()

    def _on_response(self, outcome: Reply | RpcError) -> None:
        self._call = None
        if not isinstance(outcome, RpcError) and outcome.message:       # a successful response has no fields
            self.stop()
