"""Retrying RPC tasks of the leader master: RPCs to tablet servers, retried until they succeed or the term ends.

- A task runs only once at a time. Starting it again adds one more attempt, and shortens its backoff to a second at
  most. It does not end the backoff, because a failed attempt can itself cause the report that starts the task again.
- Each attempt reads the catalog again, so none carries out a stale decision.
- Nothing depends on a task's survival. A server sends a full report when it registers and when there is a new leader,
  and the remaining work follows from that report.
May not touch: files. Runs on the event loop.
"""
import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

from consensus.transport.codes import TabletError
from kudu_servers.base.generic import printable
from kudu_servers.base.server import ServerBase
from kudu_servers.master.leader.signal import Signal
from kudu_servers.master.state.tservers import TServer, TServers
from kudu_storage.common.background.tasks import start_task
from kudu_storage.common.backoff import backoff_s
from kudu_storage.errors import ConnectionLost, KuduStorageError
from kudu_storage.rpc.channel import Channel
from kudu_storage.rpc.proxy import CallOptions, Proxy, typed_method
from kudu_storage.rpc.services import CallRefused

Attempt = Callable[[], Awaitable[None]]     # raises KuduStorageError to be retried

_CALLS_MAX: Final = 16      # RPCs in flight to one server; a Kudu server queues 50
_PAUSE_S_MIN, _PAUSE_S_MAX = 0.02, 10.0
_PAUSE_S_MAX_WHEN_ASKED: Final = 1.0
_QUIET_FAILURES: Final = 6
_log = logging.getLogger(__name__)


class RetryingTasks:
    """The running tasks, and a channel to each tablet server."""

    def __init__(self, base: ServerBase, tservers: TServers) -> None:
        self._base, self._tservers = base, tservers
        self._running: dict[str, tuple[asyncio.Task[None], Signal]] = {}
        self._next: dict[str, Attempt] = {}
        self._channels: dict[bytes, tuple[TServer, Channel, asyncio.Semaphore]] = {}
        self._is_closed = False

    def start(self, name: str, attempt: Attempt) -> None:
        """Start a task. `name` identifies it, and describes it in the log."""
        if self._is_closed:
            return
        self._next[name] = attempt
        if name in self._running:
            self._running[name][1].notify()
        else:
            asked = Signal()
            self._running[name] = start_task(self._run(name, asked)), asked

    async def _run(self, name: str, asked: Signal) -> None:
        failures = 0
        try:
            while attempt := self._next.pop(name, None):
                try:
                    await attempt()
                except KuduStorageError as error:
                    failures += 1
                    if failures == _QUIET_FAILURES:
                        _log.warning("%s has failed %d times and will be retried: %s", name, failures, error)
                    pause_s = backoff_s(_PAUSE_S_MIN, failures - 1, _PAUSE_S_MAX)
                    await asyncio.sleep(least_s := min(pause_s, _PAUSE_S_MAX_WHEN_ASKED))
                    await asked.until(lambda: name in self._next, pause_s - least_s)
                    self._next.setdefault(name, attempt)
        finally:
            del self._running[name]

    def can_reach(self, uuid: bytes) -> bool:
        """Return whether the server is registered and not presumed dead. If not, a task may end."""
        server = self._tservers.by_uuid.get(uuid)
        if server is not None and self._tservers.is_dead(server):
            server.reported_term = 0
            return False
        return server is not None

    async def call(self, uuid: bytes, service: str, method: str, *harmless: TabletError, **fields: Any) -> Any:
        """Send one RPC and return the response. Raises KuduStorageError for any error except the `harmless` ones."""
        server = self._tservers.by_uuid.get(uuid)
        if server is None:
            raise ConnectionLost(f"tablet server {printable(uuid)} has not registered", maybe_sent=False)
        channel, turns = await self._channel_to(server)
        request_type = typed_method(service, method).request_type
        if "dest_uuid" in request_type.DESCRIPTOR.fields_by_name:
            fields["dest_uuid"] = uuid
        async with turns:
            response, _ = await Proxy(channel, service).call(
                method, request_type(**fields), CallOptions(self._base.flags["master_ts_rpc_timeout_ms"] / 1000))
        if response.HasField("error") and response.error.code not in harmless:
            raise CallRefused(f"{server}: {response.error.status.message!s:.500}")
        return response

    async def _channel_to(self, server: TServer) -> tuple[Channel, asyncio.Semaphore]:
        """Return the channel to a server, and the semaphore that limits its RPCs.

        A server that has registered again gets a new channel, because the old one may be backing off.
        """
        before = self._channels.get(server.uuid)
        if before is None or before[0] is not server:
            channel = Channel(*server.addresses[0], self._base.endpoint.peers.options)
            self._channels[server.uuid] = server, channel, asyncio.Semaphore(_CALLS_MAX)
            if before is not None:
                await before[1].close()
        return self._channels[server.uuid][1:]

    async def close(self) -> None:
        self._is_closed = True
        tasks = [task for task, _ in self._running.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for _, channel, _ in self._channels.values():
            await channel.close()
