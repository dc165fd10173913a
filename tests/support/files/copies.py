"""Copies of tablets for tests: a source whose calls can be spoiled, a target, and what came there."""
import asyncio
import contextlib
import inspect
import random
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from support.models.tablet_model import Model, model_schema, random_operation, write_batch

from kudu_servers.tablet_copy import (
    CopyOptions,
    CopyProgress,
    CopyReport,
    SourceOptions,
    TabletCopyService,
    copy_tablet,
)
from kudu_servers.tablet_copy.remote import Patience
from kudu_storage import Tablet
from kudu_storage.fs.blocks import open_block_manager
from kudu_storage.fs.file_system import format_file_system
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.rpc import Server, Service, ServiceRegistry
from kudu_storage.rpc.services import LATER, Request
from kudu_storage.tablet.bootstrap.log_replay import replay_files

SOURCE = "f" * 32
OPTIONS: dict[str, Any] = {"segment_size": "64KiB", "rowset_size": 6000, "maintenance": "manual"}
# Small pieces, so that small files have several; no pause, so that no test waits.
QUICK = CopyOptions(piece_bytes=4096, patience=Patience(pause_s=0.0001))
# (method, request): called before the service sees it; True: it is taken care of.
Spoil = Callable[[str, Request], bool]


class Writer:
    """Random operations on one tablet, and what its rows are then."""

    def __init__(self, seed: int = 1) -> None:
        self.rng, self.model = random.Random(seed), Model()

    def write(self, tablet: Tablet, batches: int) -> None:
        for _ in range(batches):
            write_batch(tablet, self.model, [random_operation(self.rng) for _ in range(40)])


def filled(root: Path, writer: Writer | None = None, rounds: int = 3) -> Tablet:
    """A tablet with flushed rowsets, deltas in files and in memory, and rows that are in the log only."""
    writer = writer or Writer()
    tablet = Tablet.create(root, model_schema(), **OPTIONS)
    for _ in range(rounds):
        writer.write(tablet, 4)
        tablet.flush()
    writer.write(tablet, 2)
    return tablet


class SpoiledSource:
    """A server of copies. `calls` counts what came, by method; `change` alters their responses."""

    def __init__(self, tablets: Mapping[str, Any], options: SourceOptions | None = None) -> None:
        self.service = TabletCopyService(tablets.get, SOURCE, options)
        self.spoil: Spoil = lambda method, request: False
        self.change: Callable[[str, bytes], bytes] | None = None
        self.calls: dict[str, int] = {}
        self.address = ""
        plain = self.service.service()
        self.registry = ServiceRegistry([Service(plain.name, {
            name: self._spoiled(name, handler) for name, handler in plain.methods.items()})])

    def _spoiled(self, name: str, handler: Callable[[Request], Any]) -> Callable[[Request], Any]:
        def call(request: Request) -> Any:
            self.calls[name] = self.calls.get(name, 0) + 1
            if self.spoil(name, request):
                return LATER
            response = handler(request)
            return response if self.change is None else self._changed(name, response)
        return call

    async def _changed(self, name: str, response: Any) -> bytes:
        found = await response if inspect.isawaitable(response) else response
        assert self.change is not None
        return self.change(name, found if isinstance(found, bytes) else b"".join(found))

    async def forget_sessions(self) -> None:
        """As a server that was started again."""
        for session in list(self.service._sessions.values()):
            await self.service._drop(session)


@asynccontextmanager
async def serving(*tablets: Any, options: SourceOptions | None = None) -> AsyncIterator[SpoiledSource]:
    source = SpoiledSource({tablet.tablet_id: tablet for tablet in tablets}, options)
    server = Server(source.registry)
    host, port = await server.start()
    source.address = f"{host}:{port}"
    try:
        yield source
    finally:
        await source.service.close()
        await server.stop(0)


def new_target(directory: Path) -> ServerRoots:
    roots = server_roots(directory)
    format_file_system(roots)
    return roots


def rows_checksum(roots: ServerRoots, tablet_id: str) -> int:
    """Of a copy, by replaying it; there must be nothing wrong with it."""
    with open_block_manager(roots.data_roots, read_only=True) as blocks:
        report = replay_files(roots.tablet(tablet_id), blocks=blocks).report
    assert report.problems == []
    return int(report.checksum or 0)


async def copy_until(tablet_id: str, address: str, roots: ServerRoots, files: int | None,
                     options: CopyOptions = QUICK) -> CopyReport | None:
    """Copy so many files, then end as a cancelled program does; None: all."""
    def stop(progress: CopyProgress) -> None:
        if files is not None and progress.files_done >= files and not task.cancelling():
            task.cancel()

    task = asyncio.ensure_future(copy_tablet(tablet_id, address, roots, options=options, progress=stop))
    await asyncio.wait([task])
    if files is None:
        return task.result()
    assert task.cancelled(), "the copy ended too early for this test"
    return None


class Relay:
    """Between a client and a server. `cuts`: connections that it has ended."""

    def __init__(self, target: str, bytes_max: int) -> None:
        self._target, self._bytes_max = target, bytes_max
        self.address, self.cuts = "", 0

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        host, _, port = self._target.rpartition(":")
        far_reader, far_writer = await asyncio.open_connection(host, int(port))
        there = asyncio.ensure_future(self._pump(reader, far_writer, 1 << 62))
        try:
            await self._pump(far_reader, writer, self._bytes_max)
        finally:
            there.cancel()
            for end in (writer, far_writer):
                end.transport.abort()

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, left: int) -> None:
        while data := await reader.read(min(left, 4096)):
            writer.write(data)
            await writer.drain()
            left -= len(data)
            if not left:
                self.cuts += 1
                return


@asynccontextmanager
async def cutting(target: str, bytes_max: int) -> AsyncIterator[Relay]:
    """A relay that cuts each connection when the server has sent so many bytes."""
    relay = Relay(target, bytes_max)

    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            await relay.carry(reader, writer)

    server = await asyncio.start_server(carry, "127.0.0.1", 0)
    relay.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        yield relay
    finally:
        server.close()
