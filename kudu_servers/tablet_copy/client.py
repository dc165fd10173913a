"""The tablet copy client: downloads a tablet from any server with Kudu's TabletCopyService into local directories.

    report = await copy_tablet(tablet_id, "host:7050", server_roots("data"))

- A chunk is written only after it is verified. After a lost connection the copy resumes with the next chunk.
- If the source has lost the session, a new one is started. Complete files of the earlier one are kept if the source
  still has files of the same name, length and last bytes: blocks never change, and a closed segment ends with its
  closing time.
- At most `files_at_once` chunks are in memory.
- The log is copied first, so a source that releases segments one by one need not keep them while blocks are copied.
The event loop's thread touches no file. Each copy has a thread for that.
"""
import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import Future
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from kudu_servers.tablet_copy.ports import Target
from kudu_servers.tablet_copy.remote import Begun, Patience, RemoteSource
from kudu_servers.tablet_copy.throttler import Throttler
from kudu_servers.tablet_copy.wire import PIECE_BYTES_MAX, FileChunk
from kudu_storage.common.background.blocking import in_thread, wrap_future
from kudu_storage.common.background.lasting_executor import LastingExecutor
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.common.limits import MIB, PB_RECORD_BYTES_MAX
from kudu_storage.common.protos import pb
from kudu_storage.common.tablet_files import SUPERBLOCK, FileId, FileKind, block, segment
from kudu_storage.errors import CopyRefused, CopySessionLost, InvalidArgument
from kudu_storage.fs import Disk
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.files.pb_container import parse_container
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import TYPE
from kudu_storage.rpc.certificate_files import Tls, check_tls
from kudu_storage.rpc.options import ConnectionOptions
from kudu_storage.tablet.replica.copy.copied_files import CopiedFiles

_log = logging.getLogger(__name__)


class _CanClose(Protocol):
    def close(self) -> None: ...


# How much of an existing file is compared: the footer of a CFile or segment, and the bytes before it.
_END_BYTES: Final = 4096


class CopyProgress(NamedTuple):
    """The progress of a tablet copy.

    Args:
        files_done: The number of files that are complete.
        files_total: The number of files in the tablet.
        files_kept: How many of the complete files were kept from an earlier attempt.
        bytes_fetched: The bytes downloaded by this attempt.
    """

    files_done: int
    files_total: int
    files_kept: int
    bytes_fetched: int


@dataclass(frozen=True, slots=True)
class CopyOptions:
    """Options of a tablet copy client.

    Args:
        files_at_once: The number of files downloaded concurrently.
        piece_bytes: The size of the chunk requested by one RPC.
        sessions_max: The copy fails after this many sessions that made no progress.
        patience: How long to retry a source that cannot be reached.
        keep: Keep downloaded files for the next attempt if the copy fails. If False, tombstone the replica, as Kudu
            does.
        throttler: Limits the rate of the download.
    """

    files_at_once: int = 4
    piece_bytes: int = 1 * MIB
    sessions_max: int = 3
    patience: Patience = field(default_factory=Patience)
    keep: bool = True
    throttler: Throttler | None = None

    def __post_init__(self) -> None:
        if self.files_at_once < 1 or self.sessions_max < 1 or not _END_BYTES <= self.piece_bytes <= PIECE_BYTES_MAX:
            raise InvalidArgument(f"a tablet copy option is out of range: {self}")


@dataclass(frozen=True, slots=True)
class CopyReport:
    """The result of a tablet copy.

    Args:
        tablet_id: The tablet that was copied.
        files: The number of files in the tablet.
        files_kept: How many of them were kept from an earlier attempt.
        bytes_fetched: The bytes downloaded by this attempt.
        sessions: The number of sessions begun on the source.
    """

    tablet_id: str
    files: int
    files_kept: int
    bytes_fetched: int
    sessions: int


async def copy_tablet(tablet_id: str, address: str, roots: ServerRoots, *, options: CopyOptions | None = None,
                      progress: Callable[[CopyProgress], None] | None = None, disk: Disk | None = None,
                      tls: Tls | None = None) -> CopyReport:
    """Copy a tablet from a running server into the directories of a stopped one.

    The copy has the source's Raft config; use `rewrite_raft_config` to make it an independent replica. After any error
    but `ReplicaPresent`, calling this again resumes the copy.

    Args:
        tablet_id: The tablet to copy.
        address: The source server, as "host:port".
        roots: The destination's directories.
        options: Concurrency, chunk size and retries.
        progress: Called with a `CopyProgress` as the copy advances.
        disk: The `kudu_storage.fs.Disk` that all writes go through.
        tls: The certificate of a member or a superuser, for a source that has mutual TLS.

    Raises:
        ReplicaPresent: The destination has a replica already, or a tombstone with a later term.
        CopyRefused: The source rejected the request or sent invalid data.
        RpcError: The source cannot be reached.
        DirectoryLocked: Another process is using the destination's directories.
        NoSpace: The destination's disk is full.
        DiskError: A file cannot be read or written.
        NotFound: The destination's directories do not exist.
        InvalidArgument: The tablet id or the address is invalid.
    """
    options = options or CopyOptions()
    check_tls(tls)
    source = RemoteSource(address, options.patience, None if tls is None else tls.calling(ConnectionOptions()))
    try:
        with DiskThread() as thread:
            async with thread.opened(partial(CopiedFiles.open, roots, tablet_id, disk=disk)) as target:
                return await TabletCopy(tablet_id, source, target, thread, options, progress).run()
    finally:
        await source.close()


class DiskThread:
    """One thread that touches the files of a copy, one call at a time."""

    def __init__(self) -> None:
        self._executor = LastingExecutor(1, "tablet-copy")

    def __enter__(self) -> DiskThread:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Let the thread exit once all queued calls are done."""
        self._executor.shutdown(wait=False)

    async def run[T](self, function: Callable[..., T], *arguments: Any) -> T:
        return await in_thread(function, *arguments, executor=self._executor)

    @asynccontextmanager
    async def opened[Closable: _CanClose](self, function: Callable[[], Closable]) -> AsyncIterator[Closable]:
        """Yield the result of `function` and close it afterwards, even if cancelled meanwhile, since it holds directory
        locks."""
        opening = self._executor.submit(function)
        try:
            yield await shielded(wrap_future(opening))
        finally:
            await shielded(wrap_future(self._executor.submit(_close_opened, opening)))

    def queue(self, function: Callable[[], object]) -> None:
        """Queue a call that raises nothing, without waiting for it."""
        self._executor.submit(function)


def _close_opened[Closable: _CanClose](opening: Future[Closable]) -> None:
    if opening.exception() is None:
        opening.result().close()


class Sessions(Protocol):
    """Where a copy gets its files: a RemoteSource, whose methods these are, or a stopped server's directories."""

    address: str

    async def begin(self, requestor_uuid: str, tablet_id: str) -> Begun: ...

    async def fetch(self, session_id: bytes, file: FileId, offset: int, wanted: int,
                    total: int | None = None) -> FileChunk: ...

    async def end(self, session_id: bytes, error: str | None = None) -> None: ...


class TabletCopy:
    """One attempt to copy a tablet. The methods of `target` may block, so they run only on the thread of `disk`."""

    def __init__(self, tablet_id: str, source: Sessions, target: Target, disk: DiskThread, options: CopyOptions,
                 progress: Callable[[CopyProgress], None] | None = None) -> None:
        self.tablet_id = tablet_id
        self._source, self._target, self._disk, self._options = source, target, disk, options
        self._report_progress = progress or (lambda _: None)
        self._throttler = options.throttler or Throttler()
        self._sessions = 0
        self._bytes = 0
        self._fetched = 0               # complete files, over all sessions
        self._source_uuid = ""
        self._proved: set[FileId] = set()       # blocks that are here, and were fetched or compared by this attempt
        self._done = self._total = self._kept = 0

    async def run(self) -> CopyReport:
        """See copy_tablet(). A failed copy is left as `keep` says."""
        try:
            await self._run()
        except BaseException:
            if not self._options.keep:
                await self._disk.run(self._target.give_up)
            raise
        return CopyReport(self.tablet_id, self._total, self._kept, self._bytes, self._sessions)

    async def _run(self) -> None:
        barren = 0
        while True:
            fetched = self._fetched
            try:
                return await self._session()
            except CopySessionLost as error:
                barren = 0 if self._fetched > fetched else barren + 1
                if barren >= self._options.sessions_max:
                    raise
                _log.warning("tablet %s: the tablet copy session was lost, starting a new one: %s",
                             self.tablet_id, error)

    async def _session(self) -> None:
        begun = await self._source.begin(self._target.server_uuid, self.tablet_id)
        self._sessions += 1
        try:
            superblock = begun.superblock
            if superblock is None:
                superblock = await self._fetch_superblock(begun)
            await self.begin(begun, superblock)
            await self._fetch_all(begun, superblock)
            await self.finish(begun)
        except BaseException as error:
            await self._source.end(begun.session_id, str(error) or type(error).__name__)
            raise
        await self._source.end(begun.session_id)

    async def begin(self, begun: Begun, superblock: pb.TabletSuperBlockPB) -> None:
        """Prepare the destination for a new session's files. A server extends this method and finish()."""
        await self._disk.run(self._target.begin, begun.source_uuid, superblock, begun.sequences, begun.term)

    async def finish(self, begun: Begun) -> None:
        """Turn the downloaded files into a replica. The source retains its log until this returns."""
        await self._disk.run(self._target.finish, begun.term, begun.config)

    async def _fetch_superblock(self, begun: Begun) -> pb.TabletSuperBlockPB:
        """Fetch a superblock that is too large for one message as a file."""
        data = await self._fetch_container(begun, SUPERBLOCK)
        return await self._disk.run(_parse_superblock, data, self._source.address)

    async def _fetch_container(self, begun: Begun, file: FileId) -> bytes:
        """Fetch a protobuf container with one record into memory."""
        parts: list[bytes] = []
        size, total = 0, None
        while total is None or size < total:
            piece = await self._source.fetch(begun.session_id, file, size, self._options.piece_bytes, total)
            if piece.total > PB_RECORD_BYTES_MAX:
                raise CopyRefused(f"the tablet copy source's {file} is too large: {piece.total} bytes")
            parts.append(bytes(piece.data))
            size, total = size + len(piece.data), piece.total
        return b"".join(parts)

    # -- files ---------------------------------------------------------------------------------------------------------
    async def _fetch_all(self, begun: Begun, superblock: pb.TabletSuperBlockPB) -> None:
        # The log goes first, so that the source can release it early.
        files = [*(segment(sequence) for sequence in begun.sequences),
                 *(block(reference.block_id) for reference in live_references(superblock))]
        self._done, self._total, self._kept = 0, len(files), 0
        if begun.source_uuid != self._source_uuid:
            self._source_uuid = begun.source_uuid
            self._proved.clear()
        waiting = iter(files)
        await all_or_none(self._fetch_some(begun.session_id, waiting)
                          for _ in range(min(self._options.files_at_once, len(files))))

    async def _fetch_some(self, session_id: bytes, waiting: Iterator[FileId]) -> None:
        for file in waiting:
            if await self._is_here(session_id, file):
                self._kept += 1
            else:
                await self._fetch(session_id, file)
                self._fetched += 1
            if file.kind is FileKind.BLOCK:         # a segment's number may stand for another one later
                self._proved.add(file)
            self._done += 1
            self._note(0)

    def _note(self, size: int) -> None:
        self._bytes += size
        self._report_progress(CopyProgress(self._done, self._total, self._kept, self._bytes))

    async def _is_here(self, session_id: bytes, file: FileId) -> bool:
        """Return whether an earlier session downloaded this same file."""
        length = await self._disk.run(self._target.length_of, file)
        if not length or file in self._proved:
            return bool(length)
        size = min(length, _END_BYTES)
        try:
            piece = await self._source.fetch(session_id, file, length - size, size)
        except CopySessionLost:
            raise
        except CopyRefused:
            return False            # it is shorter now
        return piece.total == length and piece.data == await self._disk.run(self._target.read_end, file, size)

    async def _fetch(self, session_id: bytes, file: FileId) -> None:
        piece = await self._piece(session_id, file, 0, None)
        incoming = await self._disk.run(self._target.create, file, piece.total)
        try:
            size = 0
            while True:
                await self._disk.run(incoming.append, piece.data)
                size += len(piece.data)
                if size == piece.total:
                    break
                piece = await self._piece(session_id, file, size, piece.total)
            await self._disk.run(incoming.end)
        except BaseException:
            self._disk.queue(incoming.abort)
            raise

    async def _piece(self, session_id: bytes, file: FileId, offset: int, total: int | None) -> FileChunk:
        wanted = self._throttler.chunk_bytes(self._options.piece_bytes)
        piece = await self._source.fetch(session_id, file, offset, wanted, total)
        self._note(len(piece.data))
        await self._throttler.take(len(piece.data))
        return piece


def _parse_superblock(data: bytes, source: str) -> pb.TabletSuperBlockPB:
    container = parse_container(data, f"the superblock of {source}")
    if container.type_name != TYPE or len(container.records) != 1:
        raise CopyRefused("the tablet copy source sent a file that is not a superblock")
    message = pb.TabletSuperBlockPB()
    message.ParseFromString(container.records[0])
    return message


async def all_or_none(work: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run the coroutines concurrently. If one fails, cancel the others and raise its error once they have ended."""
    tasks = [start_task(part) for part in work]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        for task in done:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
