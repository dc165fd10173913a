"""The block manager interface that flushes, compactions and scans use.

- Creating a block is atomic: after a crash it has all its bytes, or does not exist.
- When `commit` returns, its blocks survive a power loss. Only then may their ids go into a superblock.
- When `delete_blocks` returns, the blocks are permanently gone. Only blocks that no superblock needs may be deleted.
- A block's bytes never change, and stay readable for readers that have it open, even after its deletion.
- The log block manager never reuses an id that was ever recorded. Ids in superblocks, live or orphaned, are passed to
  `notify_block_id`, because their records may be gone.

Blocks have no checksums of their own; column files do. Thread-safe, except that a writable block belongs to one thread
at a time. Calls may block on the disk, and release the GIL meanwhile.
"""
import os
from collections.abc import Buffer, Callable, Iterable, Sequence
from types import TracebackType
from typing import Any, Literal, Protocol, Self

from kudu_storage._native.base import finalizer
from kudu_storage.errors import InvalidArgument, KuduStorageError, Truncated
from kudu_storage.fs.blocks.block_ids import block_name
from kudu_storage.fs.files.encryption import FileCipher, read_at
lazy from kudu_storage.fs.blocks.directories import DataDirectories
lazy from kudu_storage.fs.blocks.report import FsReport

BlockState = Literal["open", "finished", "committed", "aborted"]        # of one that is being written


class WritableBlock(Protocol):
    """A block being written. Code that drops it without commit must abort it; BlockTransaction does."""

    @property
    def id(self) -> int: ...

    @property
    def bytes_appended(self) -> int: ...

    def append(self, data: Buffer) -> None:
        """Append bytes. `data` may be reused on return.

        Raises NoSpace or DirectoryFailed, and then the block is aborted.
        """

    def finish(self) -> None:
        """End the block, so that the next one can follow it. This makes nothing durable. Raises as append."""

    def abort(self) -> None:
        """Discard the block. Does nothing if it is committed or aborted. Never raises."""


class ReadableBlock:
    """An open block: `length` bytes at `offset` of the file `path`, which is open as `fd`.

    Native readers may pread from `fd` while the block is open, and pass a failed read's error to `failed`. They
    decrypt with `cipher`, if there is one.
    """

    __slots__ = ("_on_close", "_on_failure", "cipher", "fd", "id", "length", "offset", "path")

    def __init__(self, block_id: int, fd: int, offset: int, length: int, path: str, on_close: Callable[[], None],
                 on_failure: Callable[[OSError], KuduStorageError], cipher: FileCipher | None = None) -> None:
        self.cipher = cipher
        self.id, self.fd, self.offset, self.length, self.path = block_id, fd, offset, length, path
        self._on_close: Callable[[], None] | None = on_close
        self._on_failure = on_failure

    def read(self, offset: int = 0, size: int | None = None) -> bytes:
        """Read bytes of the block, by default all of it.

        Raises InvalidArgument for a range outside it, DirectoryFailed, DiskError, Truncated if the file is too short.
        """
        size = self.length - offset if size is None else size
        if offset < 0 or size < 0 or offset + size > self.length:
            raise InvalidArgument(f"cannot read bytes {offset} to {offset + size} of a block of {self.length} bytes",
                                  path=self.path)
        parts: list[bytes] = []
        at, end = self.offset + offset, self.offset + offset + size
        while at < end:
            try:
                part = read_at(self.fd, self.cipher, end - at, at)
            except OSError as error:
                raise self.failed(error) from error
            if not part:
                raise Truncated(f"the file ends inside block {block_name(self.id)}", path=self.path, offset=at)
            parts.append(part)
            at += len(part)
        return b"".join(parts)

    def failed(self, error: OSError) -> KuduStorageError:
        """Return the error to raise for a failed read. A disk failure also fails the block's directory."""
        return self._on_failure(error)

    def close(self) -> None:
        """Release the file. Idempotent."""
        on_close, self._on_close = self._on_close, None
        if on_close is not None:
            self.fd = -1
            on_close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
                 ) -> None:
        self.close()

    @finalizer
    def __del__(self) -> None:
        self.close()


class BlockOpener(Protocol):
    """What the reader of a rowset needs of a block store."""

    def open_block(self, block_id: int) -> ReadableBlock:
        """Open a block for reading. Raises NoSuchBlock or DirectoryFailed."""


class BlockManager(BlockOpener, Protocol):
    """A block store. Open one with `open_block_manager`."""

    @property
    def read_only(self) -> bool: ...

    @property
    def directories(self) -> DataDirectories: ...

    @property
    def report(self) -> FsReport:
        """What opening found, and repaired."""

    def create_block(self, group: Sequence[str] | None = None) -> WritableBlock:
        """Create a block in a healthy data directory of the group, which lists uuids; None allows any.

        Raises DirectoryFailed if all of the group failed, NoSpace, InvalidArgument for an unknown uuid.
        """

    def commit(self, blocks: Iterable[WritableBlock]) -> None:
        """Make blocks durable together, finishing any that are unfinished.

        Raises NoSpace, DirectoryFailed or DiskError, and then all of them are aborted.
        """

    def transaction(self, group: Sequence[str] | None = None) -> BlockTransaction:
        """Start a set of blocks that are committed or dropped together."""

    def delete_blocks(self, block_ids: Iterable[int]) -> tuple[int, ...]:
        """Permanently delete blocks, and return the ids that existed.

        Unknown ids are skipped, so the call may be repeated. So are blocks in containers with corrupt records, which
        `fs check --repair` deletes. Raises NoSpace, DirectoryFailed or DiskError, after which some may be deleted.
        """

    def discard_blocks(self, block_ids: Iterable[int] = ()) -> None:
        """Delete blocks that no superblock has ever listed. Never raises.

        Those that a shortage keeps from being deleted go with the next call. After any other failure they are found as
        garbage when the file system is next opened.
        """

    def retry_deletions(self) -> None:
        """Free the space that a shortage has kept from being freed. Never raises, and does no I/O if there is none."""

    def live_blocks(self) -> dict[int, int]:
        """Return the length of each durable block in the healthy directories, by id."""

    def metrics(self) -> dict[str, int]:
        """Return what was written since opening, and what is held now, by the names of Kudu's metrics."""

    def keep_blocks(self, block_ids: Iterable[int]) -> None:
        """Exempt these blocks from deletion from now on, because another tablet may need them."""

    def note_unfinished(self, metadata_root: str | os.PathLike[str]) -> tuple[int, ...]:
        """From now on, durably journal each new block before it counts, until a superblock in `metadata_root`
        references it.

        Returns the existing blocks that were journaled for that root earlier. They are garbage unless a superblock now
        references them.
        """

    def note_named(self, block_ids: Iterable[int]) -> None:
        """Remove blocks from the journal, because a durable superblock references them or they are gone. Never raises.
        """

    def notify_block_id(self, block_id: int) -> None:
        """Never assign this id or a lower one. Call it for all ids in a superblock when that is loaded."""

    def find_path(self, block_id: int) -> str | None:
        """Return the file that holds a block, or None if there is no such block."""

    def create_group(self, size: int = 3) -> tuple[str, ...]:
        """Choose healthy data directories for a new tablet; a size of 0 means all. Raises DirectoryFailed if there is
        none.
        """

    def renewed_group(self, group: Sequence[str]) -> tuple[str, ...]:
        """Return the group for a tablet's next blocks, with another directory if all of its own are full or failed.

        Raises DirectoryFailed if all directories failed, InvalidArgument for an unknown uuid.
        """

    def describe_directories(self, group: Sequence[str]) -> list[dict[str, Any]]:
        """Return the uuid, path, free_bytes and failure (a string or None) of each directory, ready for json.dumps."""

    def check_blocks(self, block_ids: Iterable[int]) -> None:
        """Raise DirectoryFailed if one of these blocks is, or may be, in a failed directory.

        Raises NoSuchBlock if one is missing and some records are corrupt.
        """

    def check_group(self, group: Sequence[str]) -> None:
        """Raise DirectoryFailed if a directory of the group has failed, or InvalidArgument for an unknown uuid."""

    def check_outside(self) -> None:
        """Raise CalledWithin if this thread is inside a call of this store, so that a finalizer starts nothing it
        cannot finish.
        """

    def rewrite_corrupt_records(self) -> None:
        """Rewrite corrupt container metadata with the blocks that are known. Whatever else it recorded is permanently
        lost.

        Unreadable files are left as they are. Raises NoSpace, DirectoryFailed, DiskError.
        """

    def close(self) -> None:
        """Release locks and files. Writable blocks that are not committed are lost.

        Open blocks stay readable, unless the next opener of the directories deletes them.
        """


class BlockTransaction:
    """Blocks that become durable together. Leaving the `with` without `commit` drops them all."""

    def __init__(self, manager: BlockManager, group: Sequence[str] | None) -> None:
        self._manager = manager
        self._group = group
        self._blocks: list[WritableBlock] = []

    def create_block(self) -> WritableBlock:
        """Create a block in this transaction. Raises as BlockManager.create_block."""
        block = self._manager.create_block(self._group)
        self._blocks.append(block)
        return block

    def commit(self) -> tuple[int, ...]:
        """Make all blocks durable, and return their ids in order of creation. Raises as BlockManager.commit."""
        blocks, self._blocks = self._blocks, []
        self._manager.commit(blocks)
        return tuple(block.id for block in blocks)

    def abort(self) -> None:
        """Drop all blocks."""
        blocks, self._blocks = self._blocks, []
        for block in reversed(blocks):      # the last one first: what it took of a container is then free again
            block.abort()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
                 ) -> None:
        self.abort()
