"""A channel replaces a connection that has gone silent and resolves its host name again, but keeps healthy calls."""
import asyncio
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support import virtual_time
from support.rpc.rpc_pair import ECHO, SERVICE, service
from support.waiting import until

from consensus.transport.routes import Route
from kudu_storage.client.cluster.addresses import Address
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.masters import Masters
from kudu_storage.client.cluster.servers import Servers
from kudu_storage.errors import CallTimeout, ConnectionLost, HostUnknown, NegotiationFailed
from kudu_storage.rpc import Channel, ConnectionOptions, Method, Server, ServiceRegistry, dialer, link, liveness

HOST = "server.test"
SLOW = Method(SERVICE, "Slow")
PATIENCE_S = 60.0
OPTIONS = ConnectionOptions(user="tester", silence_s=0.04, connect_s=PATIENCE_S)


class Dns:
    """Resolves HOST to `addresses`, while `responds` is set."""

    def __init__(self) -> None:
        self.addresses = ["127.0.0.1"]
        self.lookup_count = 0
        self.responds = threading.Event()
        self.responds.set()
        self._real = socket.getaddrinfo

    def getaddrinfo(self, host: str, port: int, *args: Any, **options: Any) -> list[Any]:
        if host != HOST or options.get("flags") == socket.AI_NUMERICHOST:
            return self._real(host, port, *args, **options)
        addresses = self.addresses
        self.lookup_count += 1
        assert self.responds.wait(PATIENCE_S)
        if not addresses:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, port)) for address in addresses]


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> Dns:
    made = Dns()
    monkeypatch.setattr(socket, "getaddrinfo", made.getaddrinfo)
    monkeypatch.setattr(liveness, "CHECK_EVERY_S", 0.01)
    monkeypatch.setattr(dialer, "NEXT_ADDRESS_S", 0.01)
    monkeypatch.setattr(dialer, "RESOLVE_AGAIN_S", 0.01)
    return made


class Relay:
    """A server behind a TCP relay that can hold back the bytes of its present connections, or of all."""

    def __init__(self) -> None:
        self.port = 0
        self.flowing: list[asyncio.Event] = []      # one for each connection that was accepted
        self.holds_new = False
        self.sent_bytes = 0
        self.release_slow = asyncio.Event()
        self.server = Server(ServiceRegistry([service({"Slow": self._slow})]))

    async def _slow(self, _: object) -> bytes:
        await self.release_slow.wait()
        return b"done"

    def hold(self, *, new_too: bool) -> None:
        self.holds_new = new_too
        for flowing in self.flowing:
            flowing.clear()

    def resume(self) -> None:
        self.holds_new = False
        for flowing in self.flowing:
            flowing.set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        flowing = asyncio.Event()
        self.flowing.append(flowing)
        if not self.holds_new:
            flowing.set()
        near, far = socket.socketpair()
        self.server.adopt(far)
        from_server, to_server = await asyncio.open_connection(sock=near)

        async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            try:
                while data := await source.read(1 << 16):
                    self.sent_bytes += len(data) * (source is reader)
                    await flowing.wait()
                    target.write(data)
            finally:
                target.close()

        with suppress(asyncio.CancelledError):
            await asyncio.gather(copy(reader, to_server), copy(from_server, writer), return_exceptions=True)


@asynccontextmanager
async def relay_at(host: str = "127.0.0.1", port: int = 0) -> AsyncIterator[Relay]:
    relay = Relay()
    listener = await asyncio.start_server(relay.serve, host, port)
    relay.port = listener.sockets[0].getsockname()[1]
    try:
        yield relay
    finally:
        listener.close()
        await relay.server.stop(0)


@asynccontextmanager
async def channel_to(port: int, **changes: Any) -> AsyncIterator[Channel]:
    channel = Channel(HOST, port, replace(OPTIONS, **changes))
    try:
        yield channel
    finally:
        await channel.close()


@contextmanager
def unresponsive_address(host: str, port: int) -> Iterator[None]:
    """The kernel ignores connection requests while a listening socket's queue is full."""
    with socket.socket() as listening:
        listening.bind((host, port))
        listening.listen(0)
        with socket.create_connection((host, port)):
            yield


async def echo(channel: Channel, timeout_s: float | None = None) -> None:
    assert (await channel.call(ECHO, b"m", timeout_s=timeout_s)).message == b"m"


def run(main: Awaitable[None]) -> None:
    reported: list[dict[str, Any]] = []

    async def watched() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context))
        await asyncio.wait_for(main, PATIENCE_S)

    asyncio.run(watched())
    assert not reported


def test_a_call_on_a_silent_connection_fails_and_the_next_one_succeeds(dns: Dns) -> None:
    async def main() -> None:
        async with relay_at() as relay, channel_to(relay.port) as channel:
            await echo(channel)
            relay.hold(new_too=False)
            with pytest.raises(ConnectionLost, match="responds on a new connection") as lost:
                await echo(channel)
            assert lost.value.maybe_sent
            await echo(channel)

    run(main())


@pytest.mark.parametrize("size_bytes", [1, 6 << 20])
def test_a_connection_is_replaced_although_its_calls_time_out_first(dns: Dns, size_bytes: int) -> None:
    async def main() -> None:
        async with relay_at() as relay, channel_to(relay.port) as channel:
            await echo(channel)
            silent = channel.connection
            relay.hold(new_too=False)
            with pytest.raises(CallTimeout):
                await channel.call(ECHO, bytes(size_bytes), timeout_s=0.001)
            while channel.connection is silent:
                with suppress(CallTimeout):
                    await echo(channel, timeout_s=0.001)
            await echo(channel)

    run(main())


@pytest.mark.real_time
@pytest.mark.parametrize("is_listening", [True, False])
def test_a_silent_connection_to_a_hosts_former_address_is_dropped(dns: Dns, is_listening: bool) -> None:
    async def main() -> None:
        async with relay_at() as old, relay_at("127.0.0.2", old.port), channel_to(old.port) as channel:
            await echo(channel)
            old.hold(new_too=True)
            dns.addresses = ["127.0.0.2" if is_listening else "127.0.0.3"]
            with pytest.raises(ConnectionLost, match="no longer resolves to that address"):
                await echo(channel)
            if is_listening:
                await echo(channel)

    run(main())


def test_a_paused_server_loses_no_call(dns: Dns) -> None:
    async def main() -> None:
        async with relay_at() as relay, channel_to(relay.port) as channel:
            await echo(channel)
            relay.hold(new_too=True)
            slow = asyncio.ensure_future(channel.call(SLOW, b""))
            await until(lambda: len(relay.flowing) > 1)     # the channel has found it silent
            later = asyncio.ensure_future(echo(channel))
            relay.resume()
            await later
            relay.release_slow.set()
            assert (await slow).message == b"done"

    run(main())


def test_a_server_with_a_slow_handler_responds_to_probes_and_keeps_its_connection(dns: Dns) -> None:
    async def main() -> None:
        async with relay_at() as relay, channel_to(relay.port) as channel:
            await echo(channel)
            connection, sent_bytes = channel.connection, relay.sent_bytes
            slow = asyncio.ensure_future(channel.call(SLOW, b""))
            await until(lambda: relay.sent_bytes > sent_bytes + 10 * len(liveness.PROBE.encoded))
            relay.release_slow.set()
            assert (await slow).message == b"done"
            assert channel.connection is connection

    run(main())


def test_a_connection_that_recovers_while_its_replacement_is_being_opened_is_kept(dns: Dns) -> None:
    async def main() -> None:
        async with relay_at() as relay, channel_to(relay.port) as channel:
            await echo(channel)
            old = channel.connection
            assert old is not None
            relay.hold(new_too=True)
            slow, count = asyncio.ensure_future(channel.call(SLOW, b"")), len(relay.flowing)
            await until(lambda: len(relay.flowing) > count)
            replacement, received_at = channel._replacement, old.last_received_at
            relay.flowing[0].set()
            await until(lambda: old.last_received_at > received_at)
            relay.flowing[0].clear()        # the slow call keeps it waiting for bytes, but only from now on
            await until(lambda: channel._watches[old].silent_s)
            relay.flowing[count].set()
            await until(lambda: channel._replacement is not replacement)
            assert channel.connection is old
            relay.resume()
            relay.release_slow.set()
            await slow

    run(main())


def test_closing_a_channel_ends_a_connection_that_it_does_not_use(dns: Dns) -> None:
    async def main() -> None:
        async with relay_at() as relay, channel_to(relay.port) as channel:
            await echo(channel)
            relay.hold(new_too=True)
            unneeded = channel._open()      # like a replacement that has come too late
            await channel.close()
            assert unneeded.state.name == "CLOSED"

    run(main())


@pytest.mark.real_time
def test_a_call_survives_the_replacement_of_a_connection_that_recovers(dns: Dns) -> None:
    async def main() -> None:
        async with relay_at() as relay, channel_to(relay.port) as channel:
            await echo(channel)
            old = channel.connection
            assert old is not None
            relay.hold(new_too=False)
            slow = asyncio.ensure_future(channel.call(SLOW, b""))
            await until(lambda: channel.connection is not old or slow.done())
            relay.resume()
            await echo(channel)
            relay.release_slow.set()
            assert (await slow).message == b"done"
            await old.closed()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(liveness.SilenceWatch, "silent_s", property(lambda _: PATIENCE_S))    # a long outage
        run(main())


@pytest.mark.real_time
def test_an_address_that_does_not_respond_does_not_hide_the_next(dns: Dns) -> None:
    async def main() -> None:
        dns.addresses = ["127.0.0.2", "127.0.0.1"]
        async with relay_at() as relay, channel_to(relay.port) as channel:
            with unresponsive_address("127.0.0.2", relay.port):
                await echo(channel)

    run(main())


@pytest.mark.real_time
def test_the_name_is_resolved_again_while_connecting(dns: Dns) -> None:
    async def main() -> None:
        dns.addresses = ["127.0.0.2"]
        async with relay_at() as relay, channel_to(relay.port) as channel:
            with unresponsive_address("127.0.0.2", relay.port):
                call = asyncio.ensure_future(echo(channel))
                await until(lambda: dns.lookup_count)
                dns.addresses = ["127.0.0.1"]
                await call

    run(main())


def test_only_a_name_that_has_never_resolved_is_unknown(dns: Dns) -> None:
    async def main() -> None:
        async with relay_at() as relay, channel_to(relay.port) as known, channel_to(relay.port) as fresh:
            await echo(known)
            assert known.connection is not None
            await known.connection.close()
            dns.addresses = []
            for channel, expected in ((fresh, HostUnknown), (known, ConnectionLost)):
                with pytest.raises(ConnectionLost, match="not known"):
                    await echo(channel)
                assert channel.connection is not None and type(channel.connection.error) is expected

    run(main())


def test_a_lookup_that_outlasts_a_connection_attempt_serves_the_next(dns: Dns) -> None:
    async def main() -> None:
        dns.responds.clear()
        async with relay_at() as relay, channel_to(relay.port, connect_s=0.01) as channel:
            with pytest.raises(NegotiationFailed, match="took longer"):
                await echo(channel)
            await until(lambda: dns.lookup_count)
            dns.addresses = []      # any later lookup fails
            dns.responds.set()
            channel.options = OPTIONS
            while not relay.flowing:
                with suppress(NegotiationFailed):
                    await echo(channel)
                await asyncio.sleep(0.005)

    run(main())


def test_a_server_drops_a_client_whose_machine_acknowledges_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    class Remote(link.SocketLink):
        """Loopback connections are not checked."""

        is_local = property(lambda _: False, lambda *_: None)   # type: ignore[assignment]

    async def main() -> None:
        server = Server(ServiceRegistry([service()]))
        channel = Channel(*await server.start())
        await echo(channel)
        (accepted,) = server.connections
        assert channel.connection is not None and not channel.connection.unreachable_s
        monkeypatch.setattr(Remote, "unreachable_s", link.UNREACHABLE_S)
        await until(lambda: not server.connections)
        assert isinstance(accepted.error, TimeoutError)
        await channel.close()
        await server.stop()

    monkeypatch.setattr("kudu_storage.rpc.server.SocketLink", Remote)
    monkeypatch.setattr(link, "_UNREACHABLE_CHECK_S", 0.01)
    run(main())


def test_a_leaders_dead_connection_does_not_hide_the_end_of_its_latest() -> None:
    class Connection:
        def __init__(self) -> None:
            self.end_callbacks: list[Callable[[Exception | None], None]] = []

    class Call:
        def __init__(self, connection: Connection) -> None:
            self.request = SimpleNamespace(peer=connection)

    reported: list[tuple[str, bool]] = []
    unused: Any = None
    route = Route("tablet", unused, unused, lambda *change: reported.append(change), None)
    dead, latest = Connection(), Connection()
    for connection in (dead, latest):
        call: Any = Call(connection)
        route.take(call, "leader")
    for connection in (latest, dead):
        (ended,) = connection.end_callbacks
        ended(None)
        assert reported == [("leader", True), ("leader", False)]


def test_the_search_for_the_leader_master_does_not_wait_for_a_silent_one(monkeypatch: pytest.MonkeyPatch) -> None:
    silent, elected = Address("silent", 1), Address("elected", 1)
    leader: Any = object()
    responses = [leader, None, None]

    async def ask(_: Masters, address: Address) -> Any:
        return await asyncio.Future() if address == silent else responses.pop()

    async def main() -> None:
        assert await Masters([silent, elected], Servers(OPTIONS), 10.0).leader(Deadline(PATIENCE_S)) is leader

    monkeypatch.setattr(Masters, "_ask", ask)
    virtual_time.run(main())
