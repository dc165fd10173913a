"""The common base of the log and file block managers: data directories, closing and read-only checks."""
import contextlib
import os
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable, Sequence
from types import TracebackType
from typing import Any, Self

from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.fs.blocks.directories import DataDirectories, DataDirectory
from kudu_storage.fs.blocks.manager import WritableBlock
from kudu_storage.fs.blocks.unfinished import UnfinishedBlocks


class BlockStore(ABC):
    """The base of both block managers; BlockManager documents its methods. The subclass sets `_closed` under its own
    lock.
    """

    def __init__(self, directories: DataDirectories) -> None:
        self.directories = directories
        self._closed = False
        self._created_count = self._created_bytes = 0       # under the subclass's lock
        # Both are set once, before blocks are made or deleted.
        self._notes: dict[DataDirectory, UnfinishedBlocks] = {}
        self._kept: frozenset[int] = frozenset()
        self._discarded: deque[tuple[int, ...]] = deque()       # still to be deleted; any thread appends and pops

    @property
    def read_only(self) -> bool:
        return self.directories.read_only

    def create_group(self, size: int = 3) -> tuple[str, ...]:
        return self.directories.create_group(size)

    def check_group(self, group: Sequence[str]) -> None:
        self.directories.check_group(group)

    def renewed_group(self, group: Sequence[str]) -> tuple[str, ...]:
        return self.directories.renewed_group(group)

    def describe_directories(self, group: Sequence[str]) -> list[dict[str, Any]]:
        return self.directories.describe(group)

    def check_blocks(self, block_ids: Iterable[int]) -> None:
        if len(self.directories.healthy()) < len(self.directories.all):
            for block_id in block_ids:
                self._check_directory_of(block_id)

    @abstractmethod
    def _check_directory_of(self, block_id: int) -> None:
        """Raise DirectoryFailed if the block is, or may be, in a failed directory."""

    @abstractmethod
    def delete_blocks(self, block_ids: Iterable[int]) -> tuple[int, ...]:
        """See BlockManager."""

    def discard_blocks(self, block_ids: Iterable[int] = ()) -> None:
        batches = [tuple(block_ids)]
        with contextlib.suppress(IndexError):
            while True:
                batches.append(self._discarded.popleft())
        for batch in filter(None, batches):
            try:
                self.delete_blocks(batch)
            except KuduStorageError as error:
                if is_shortage(error):
                    self._discarded.append(batch)

    def retry_deletions(self) -> None:
        self.discard_blocks()

    def metrics(self) -> dict[str, int]:
        return {"block_manager_total_blocks_created": self._created_count,
                "block_manager_total_bytes_written": self._created_bytes}

    def _count_created(self, blocks: Sequence[WritableBlock]) -> None:
        self._created_count += len(blocks)
        self._created_bytes += sum(block.bytes_appended for block in blocks)

    def keep_blocks(self, block_ids: Iterable[int]) -> None:
        self._kept = frozenset(block_ids)

    def note_unfinished(self, metadata_root: str | os.PathLike[str]) -> tuple[int, ...]:
        self._notes = {directory: UnfinishedBlocks(directory, self.directories.disk, metadata_root)
                       for directory in self.directories.healthy()}
        return tuple(block_id for notes in self._notes.values() for block_id, made in notes.left().items()
                     if self._is_at(block_id, made.container, made.offset))

    def note_named(self, block_ids: Iterable[int]) -> None:
        if self._notes:
            ids = tuple(block_ids)
            for notes in self._notes.values():
                notes.forget(ids)

    def _note(self, blocks: Iterable[tuple[DataDirectory, str, int, int]]) -> None:
        """Journal new blocks, each given as (directory, container, id, offset), with one sync for each directory.

        Raises NoSpace, DirectoryFailed, DiskError.
        """
        if not self._notes:
            return
        by_directory: dict[DataDirectory, dict[str, list[tuple[int, int]]]] = {}
        for directory, container, block_id, offset in blocks:
            by_directory.setdefault(directory, {}).setdefault(container, []).append((block_id, offset))
        for directory, made in by_directory.items():
            self._notes[directory].note(made)

    @abstractmethod
    def _is_at(self, block_id: int, container: str, offset: int) -> bool:
        """Whether this block exists at this container and offset, and so is the one that was journaled."""

    def check_outside(self) -> None:
        for notes in self._notes.values():
            notes.check_outside()

    @abstractmethod
    def rewrite_corrupt_records(self) -> None:
        """See BlockManager."""

    @abstractmethod
    def close(self) -> None:
        """See BlockManager."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
                 ) -> None:
        self.close()

    def _check_open(self) -> None:
        if self._closed:
            raise InvalidArgument("the block manager is closed")

    def _check_writable(self) -> None:
        self._check_open()
        if self.read_only:
            raise InvalidArgument("the block manager was opened read-only")
