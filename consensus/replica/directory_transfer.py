"""Transfers a snapshot that is a directory, as a series of the messages that carry a snapshot file. So every transport
can carry it, and it has no limit on its size. Runs in the event loop; an executor does the file I/O.

    leader                              follower
    the snapshot file           ->
                                <-      SnapshotIncomplete, with the bytes that it has of the concatenated files
    a part, for each 4 MiB      ->      "kudupart" | 16 the directory's name | u64 offset, little-endian | the bytes
    the snapshot file           ->      It verifies and syncs the files, and installs the snapshot.

- The follower says where to continue, so the leader remembers nothing between two attempts.
- A follower receives one directory at a time. It discards that for another snapshot, and at a restart.
- A complete directory is neither discarded nor received again: the snapshot file may name it even if writing that file
  has failed.
"""
import struct
from collections.abc import Awaitable, Callable
from typing import Final

from consensus.replica.manifest import Manifest
from consensus.replica.snapshot_directories import SnapshotDirectories
from kudu_storage.common.background.blocking import to_the_end
from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadFrame, RemoteError, SnapshotIncomplete

PART_BYTES: Final = 4 * MIB
_MAGIC: Final = b"kudupart"
_PART: Final = struct.Struct("<8s16sQ")


def is_part(message: bytes) -> bool:
    return len(message) >= _PART.size and message.startswith(_MAGIC)


async def send_directory(file: bytes, manifest: Manifest, directories: SnapshotDirectories,
                         send: Callable[[bytes], Awaitable[None]], go_on: Callable[[], bool]) -> bool:
    """Return True once the peer has the snapshot, or False if `go_on` says to stop after a part."""
    def part_at(offset: int) -> bytes:
        return _PART.pack(_MAGIC, manifest.name.encode(), offset) + directories.read(manifest, offset, PART_BYTES)

    try:
        await send(file)
        return True
    except (SnapshotIncomplete, RemoteError) as error:
        incomplete = error.original if isinstance(error, RemoteError) else error
        if not isinstance(incomplete, SnapshotIncomplete):
            raise
    for offset in range(incomplete.offset or 0, manifest.size_bytes, PART_BYTES):
        await send(await to_the_end(part_at, offset))
        if not go_on():
            return False
    await send(file)
    return True


class IncomingDirectory:
    """The directory that a follower is receiving. One call at a time."""

    def __init__(self, directories: SnapshotDirectories) -> None:
        self._directories = directories
        self._manifest: Manifest | None = None
        self._completed: Manifest | None = None
        self._received_bytes = 0

    async def add(self, part: bytes) -> None:
        """Store a part. Raises BadFrame or DiskError."""
        _, name, offset = _PART.unpack_from(part)
        data, manifest = memoryview(part)[_PART.size:], self._manifest
        if manifest is None or name != manifest.name.encode() or offset != self._received_bytes \
                or offset + len(data) > manifest.size_bytes:
            raise BadFrame("this part does not continue the snapshot that the replica is receiving")
        await to_the_end(self._directories.write, manifest, offset, data)
        self._received_bytes += len(data)

    async def complete(self, manifest: Manifest) -> None:
        """Make the directory durable, and hand it to the caller. Raises SnapshotIncomplete, CorruptionError or
        DiskError."""
        if manifest == self._completed:
            return
        if manifest != self._manifest:
            await self.discard()
            await to_the_end(self._directories.prepare, manifest)
            self._manifest, self._received_bytes = manifest, 0
        if self._received_bytes < manifest.size_bytes:
            raise SnapshotIncomplete("the replica lacks files of the snapshot", offset=self._received_bytes)
        try:
            await to_the_end(self._directories.verify, manifest)
            await to_the_end(self._directories.sync, manifest)
        except BaseException:
            await self.discard()
            raise
        self._manifest, self._completed = None, manifest

    async def discard(self) -> None:
        manifest, self._manifest = self._manifest, None
        if manifest is not None:
            await to_the_end(self._directories.remove, manifest.name)
