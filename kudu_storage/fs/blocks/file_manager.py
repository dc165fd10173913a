"""The file block manager: one file for each block, as Kudu uses where holes cannot be punched.

    DATA/xx/yy/zz/NNNNNNNNNNNNNNNN      bits 40-47, 32-39 and 24-31 of the id in hexadecimal; the id in decimal

- The top 16 bits of an id are the directory's index in the list of all uuids. The rest is random.
- A block is written under a temporary name and renamed once its bytes are durable. Kudu writes under the final name, so
  unlike us it may find partial blocks after a crash.
- When `commit` returns, the names are durable too, including those of new directories.

There is no list of blocks other than the directories themselves.
"""
import contextlib
import errno
import os
import random
from collections.abc import Buffer, Iterable, Iterator, Sequence

from kudu_storage._native.base import StepLock, uninterrupted
from kudu_storage.errors import (
    DirectoryFailed,
    DiskError,
    InvalidArgument,
    NoSuchBlock,
)
from kudu_storage.fs.blocks.block_ids import block_name
from kudu_storage.fs.blocks.directories import DataDirectories, DataDirectory
from kudu_storage.fs.blocks.manager import BlockState, BlockTransaction, ReadableBlock, WritableBlock
from kudu_storage.fs.blocks.open_files import open_data_file
from kudu_storage.fs.blocks.report import FsReport
from kudu_storage.fs.blocks.store import BlockStore
from kudu_storage.fs.files.encryption import FileCipher, content_offset, new_file
from kudu_storage.fs.files.layout import TEMPORARY_INFIX
from kudu_storage.fs.files.write_throttle import PacedFile

_RANDOM_BITS = 48


def block_path(directory: DataDirectory, block_id: int) -> str:
    """Return the path of a block's file in its data directory."""
    parts = (f"{block_id >> shift & 0xFF:02x}" for shift in (40, 32, 24))
    return os.path.join(directory.path, *parts, block_name(block_id))


class FileWritableBlock:
    """A block that is being written to a file of its own. Not thread-safe."""

    def __init__(self, manager: FileBlockManager, directory: DataDirectory, block_id: int, fd: int,
                 temporary: str) -> None:
        self._manager = manager
        self.directory = directory
        self._id = block_id
        self.fd = fd
        self.temporary = temporary
        self.path = block_path(directory, block_id)
        self._paced = PacedFile(manager.directories.disk, temporary)
        self._length = 0
        self._state: BlockState = "open"
        header, self._cipher = new_file(directory.key)
        self._write(memoryview(header), 0, None)

    @property
    def id(self) -> int:
        return self._id

    @property
    def bytes_appended(self) -> int:
        return self._length

    def append(self, data: Buffer) -> None:
        if self._state != "open":
            raise InvalidArgument(f"block {block_name(self._id)} is {self._state}")
        view = memoryview(data).cast("B")
        self._write(view, content_offset(self._cipher) + self._length, self._cipher)
        self._length += len(view)

    def _write(self, view: memoryview, offset: int, cipher: FileCipher | None) -> None:
        try:
            self._paced.write(self.fd, view, offset, cipher)
        except DiskError as error:
            self.abort()
            raise self.directory.classify(error) from error

    def finish(self) -> None:
        if self._state == "open":
            self._state = "finished"
        elif self._state != "finished":
            raise InvalidArgument(f"block {block_name(self._id)} is {self._state}")

    def abort(self) -> None:
        if self._state in ("aborted", "committed"):
            return
        self._state = "aborted"
        disk = self._manager.directories.disk
        self.close()
        for path in (self.temporary, self.path):    # the second one if a commit failed half-way
            with contextlib.suppress(DiskError):
                disk.unlink(path)

    def committed(self) -> None:
        self._state = "committed"

    def close(self) -> None:
        """Close the file."""
        fd, self.fd = self.fd, -1
        if fd >= 0:
            with contextlib.suppress(DiskError):
                self._manager.directories.disk.close(fd)


class FileBlockManager(BlockStore):
    """A block store with one file for each block. BlockManager documents its methods."""

    def __init__(self, directories: DataDirectories) -> None:
        super().__init__(directories)
        self.report = FsReport(data_dirs=[str(directory.path) for directory in directories.all])
        self._random = random.SystemRandom()
        self._lock = StepLock("a block manager operation")
        # Directories below `data` whose names we synced. A killed process may have created others.
        # Replaced under _lock, read by all.
        self._durable_directories: frozenset[str] = frozenset()

    @classmethod
    def open(cls, directories: DataDirectories) -> FileBlockManager:
        """Create the manager. It opens no file, but if writable it cleans up what a crash left."""
        manager = cls(directories)
        if not directories.read_only:
            for directory in directories.healthy():
                manager._clean(directory)
        return manager

    def _clean(self, directory: DataDirectory) -> None:
        """Remove blocks that were being written."""
        disk = self.directories.disk
        try:
            for path, _, names in os.walk(directory.path, onerror=_raise):
                for name in names:
                    if TEMPORARY_INFIX in name:
                        disk.unlink(os.path.join(path, name))
        except OSError as error:
            directory.classify(error)      # notes a failed directory; what else went wrong only costs space

    # -- BlockManager --------------------------------------------------------------------------------------------------
    def create_block(self, group: Sequence[str] | None = None) -> FileWritableBlock:
        self._check_writable()
        return self.directories.place(group, self._create_in)

    def _create_in(self, directory: DataDirectory) -> FileWritableBlock:
        directory.check_place()
        while True:
            block_id = directory.index << _RANDOM_BITS | self._random.getrandbits(_RANDOM_BITS)
            path = block_path(directory, block_id)
            if not block_id or os.path.exists(path):
                continue
            temporary = f"{path}{TEMPORARY_INFIX}.{os.urandom(3).hex()}"
            try:
                self._make_directories(os.path.dirname(path))
                fd = self.directories.disk.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL)
            except DiskError as error:
                raise directory.classify(error) from error
            return FileWritableBlock(self, directory, block_id, fd, temporary)

    def _make_directories(self, directory: str) -> None:
        missing = []
        while not os.path.isdir(directory):
            missing.append(directory)
            directory = os.path.dirname(directory)
        for path in reversed(missing):
            try:
                self.directories.disk.make_dir(path)
            except DiskError as error:
                if error.errno != errno.EEXIST:     # another thread was faster
                    raise

    def transaction(self, group: Sequence[str] | None = None) -> BlockTransaction:
        return BlockTransaction(self, group)

    def commit(self, blocks: Iterable[WritableBlock]) -> None:
        self._check_writable()
        wanted = [_own(block) for block in blocks]
        try:
            for block in wanted:
                block.finish()
                self._classified(block.directory, "sync", block.fd, block.temporary)
                block.close()
            self._note((block.directory, "", block.id, 0) for block in wanted)
            for block in wanted:
                self._classified(block.directory, "rename", block.temporary, block.path)
            self._sync_directories(wanted)
        except BaseException:
            for block in wanted:
                block.abort()
            self.note_named(block.id for block in wanted)       # none of them is there
            raise
        for block in wanted:
            block.committed()
        with uninterrupted, self._lock:
            self._count_created(wanted)

    def _sync_directories(self, blocks: list[FileWritableBlock]) -> None:
        """Sync the names of the blocks, and of parent directories that are not known to be durable yet."""
        wanted: dict[str, DataDirectory] = {}
        new: set[str] = set()
        for block in blocks:
            path, top = os.path.dirname(block.path), str(block.directory.path)
            wanted[path] = block.directory
            while path != top and path not in self._durable_directories:
                new.add(path)
                path = os.path.dirname(path)
                wanted[path] = block.directory
        for path, directory in wanted.items():
            self._classified(directory, "sync_dir", path)
        with uninterrupted, self._lock:
            self._durable_directories = self._durable_directories | new

    def open_block(self, block_id: int) -> ReadableBlock:
        self._check_open()
        directory = self._directory_of(block_id)
        directory.check()
        path = block_path(directory, block_id)
        try:
            fd, cipher = open_data_file(path, directory.key)
        except FileNotFoundError:
            raise NoSuchBlock(f"block {block_name(block_id)} was not found", path=path,
                              advice="kudu-storage fs check") from None
        except OSError as error:
            raise directory.classify(error) from error
        start = content_offset(cipher)
        return ReadableBlock(block_id, fd, start, os.fstat(fd).st_size - start, path, lambda: os.close(fd),
                             directory.classify, cipher)

    def delete_blocks(self, block_ids: Iterable[int]) -> tuple[int, ...]:
        self._check_writable()
        deleted: list[int] = []
        directories: dict[str, DataDirectory] = {}
        for block_id in dict.fromkeys(block_ids):
            if block_id in self._kept:
                continue
            try:
                directory = self._directory_of(block_id)
            except NoSuchBlock:
                continue
            directory.check()
            path = block_path(directory, block_id)
            try:
                self.directories.disk.unlink(path)
            except DiskError as error:
                if error.errno == errno.ENOENT:
                    continue
                raise directory.classify(error) from error
            directories[os.path.dirname(path)] = directory
            deleted.append(block_id)
        for root, directory in directories.items():
            self._classified(directory, "sync_dir", root)
        self.note_named(deleted)
        return tuple(deleted)

    def live_blocks(self) -> dict[int, int]:
        found: dict[int, int] = {}
        for directory in self.directories.healthy():
            try:
                found.update(_blocks_in(directory))
            except OSError as error:
                trouble = directory.classify(error)
                if not isinstance(trouble, DirectoryFailed):
                    raise trouble from error
        return found

    def notify_block_id(self, block_id: int) -> None:
        """Do nothing: ids are drawn at random from 2**48, which Kudu relies on too."""

    def find_path(self, block_id: int) -> str | None:
        try:
            path = block_path(self._directory_of(block_id), block_id)
        except NoSuchBlock:
            return None
        return path if os.path.exists(path) else None

    def check_outside(self) -> None:
        super().check_outside()
        self._lock.check()

    def rewrite_corrupt_records(self) -> None:
        """Do nothing: this block manager has no records."""

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self.directories.close()

    # -- small ones ----------------------------------------------------------------------------------------------------
    def _is_at(self, block_id: int, container: str, offset: int) -> bool:
        return self.find_path(block_id) is not None     # its number has 48 random bits: it is not given out again

    def _check_directory_of(self, block_id: int) -> None:
        with contextlib.suppress(NoSuchBlock):
            self._directory_of(block_id).check()

    def _directory_of(self, block_id: int) -> DataDirectory:
        index = block_id >> _RANDOM_BITS
        for directory in self.directories.all:
            if directory.index == index:
                return directory
        raise NoSuchBlock(f"block {block_name(block_id)} belongs to data directory {index}, which is not among the "
                          "specified directories",
                          path=str(self.directories.all[0].path),
                          advice="list all directories that the server has in --fs_data_dirs")

    def _classified(self, directory: DataDirectory, call: str, *arguments: object) -> None:
        directory.check()
        try:
            getattr(self.directories.disk, call)(*arguments)
        except DiskError as error:
            raise directory.classify(error) from error


def _own(block: WritableBlock) -> FileWritableBlock:
    if not isinstance(block, FileWritableBlock):
        raise InvalidArgument("the block belongs to another block manager")
    return block


def _blocks_in(directory: DataDirectory) -> Iterator[tuple[int, int]]:
    """Yield the (id, length) of each block file that is at the right path for its id. Raises OSError."""
    for path, _, names in os.walk(directory.path, onerror=_raise):
        for name in names:
            if name.isdecimal() and name.isascii() and int(name) < 1 << 64 \
                    and block_path(directory, int(name)) == os.path.join(path, name):
                yield int(name), max(os.stat(os.path.join(path, name)).st_size - content_offset(directory.key), 0)


def _raise(error: OSError) -> None:
    raise error
