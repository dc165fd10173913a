"""The network between processes on one machine, in the hands of a test: TCP relays that can hold bytes back, or be cut.

Each replica is told addresses of its own for the others: those of the relays. What is held back arrives later, as TCP
does it; a connection that is made meanwhile stands, and hears nothing.
"""
import asyncio
from collections.abc import Iterable, Mapping
from typing import cast


class _End(asyncio.Protocol):
    """One of a relay's two connections; what it receives goes to `other`."""

    def __init__(self, cable: Cable, is_caller: bool) -> None:
        self.cable = cable
        self.is_caller = is_caller
        self.other: _End | None = None
        self.transport: asyncio.Transport | None = None
        self._full = False          # the other end does not take more

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.cable.ends.add(self)
        if self.is_caller:
            self.transport.pause_reading()
            self.cable.connect(self)
        else:
            self.flow()

    def data_received(self, data: bytes) -> None:
        assert self.other is not None and self.other.transport is not None
        self.other.transport.write(data)

    def flow(self) -> None:
        """Read if the bytes may go on."""
        if self.transport is None or self.transport.is_closing():
            return
        held = self.cable.holds_calls if self.is_caller else self.cable.holds_responses
        if self.other is None or self.other.transport is None or self._full or held:
            self.transport.pause_reading()
        else:
            self.transport.resume_reading()

    def pause_writing(self) -> None:
        self._notify_other(True)

    def resume_writing(self) -> None:
        self._notify_other(False)

    def _notify_other(self, full: bool) -> None:
        if self.other is not None:
            self.other._full = full
            self.other.flow()

    def connection_lost(self, error: Exception | None) -> None:
        self.cable.ends.discard(self)
        if self.other is not None and self.other.transport is not None:
            self.other.transport.abort()


class Cable:
    """The connections that one replica makes to another."""

    def __init__(self, target: str) -> None:
        self.holds_calls = False
        self.holds_responses = False
        self.ends: set[_End] = set()
        self._host, _, port = target.rpartition(":")
        self._port = int(port)
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self) -> str:
        """The address to call instead of the target's."""
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: _End(self, True), "127.0.0.1", 0)
        return f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def connect(self, caller: _End) -> None:
        task = asyncio.create_task(self._connect(caller))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _connect(self, caller: _End) -> None:
        end = _End(self, False)
        end.other = caller
        try:
            await asyncio.get_running_loop().create_connection(lambda: end, self._host, self._port)
        except OSError:
            assert caller.transport is not None
            caller.transport.abort()
            return
        caller.other = end
        caller.flow()

    def flow(self) -> None:
        for end in self.ends:
            end.flow()

    def cut(self) -> None:
        """Reset all connections."""
        for end in list(self.ends):
            assert end.transport is not None
            end.transport.abort()

    def close(self) -> None:
        self._server.close()
        for task in self._tasks:
            task.cancel()
        self.cut()


class Cables:
    """All of a group's."""

    def __init__(self, addresses: Mapping[str, str]) -> None:
        self.addresses = dict(addresses)
        self._cables = {(a, b): Cable(addresses[b]) for a in addresses for b in addresses if a != b}

    async def start(self) -> dict[str, dict[str, str]]:
        """What each replica is to be told: its own address, and those of the relays to the others."""
        reported = {name: {name: address} for name, address in self.addresses.items()}
        for (a, b), cable in self._cables.items():
            reported[a][b] = await cable.start()
        return {name: {peer: reported[name][peer] for peer in self.addresses} for name in reported}

    def cut(self, a: str, b: str) -> None:
        """Reset the connections between these two."""
        self._cables[a, b].cut()
        self._cables[b, a].cut()

    def hold(self, ways: Iterable[tuple[str, str]], held: bool = True) -> None:
        """Let no byte pass from the first to the second of each pair, or let them pass again."""
        for a, b in ways:
            self._cables[a, b].holds_calls = held
            self._cables[b, a].holds_responses = held
            self._cables[a, b].flow()
            self._cables[b, a].flow()

    def close(self) -> None:
        for cable in self._cables.values():
            cable.close()
