"""The log block manager: many blocks in few container files, in Kudu's format (docs/formats/blocks.md).

A block buffers its first bytes in memory, and then reserves a container until it is finished, so that it is contiguous.
Finished blocks become durable together in `commit`; until then they are only bytes after the last recorded block. The
rules of blocks/manager.py hold here.

- A container has one writer at a time: the one that took it out of `_available`, or created it.
- Lock order: a container's before the manager's, and containers by path. The only I/O under the manager's lock is
  opening a file for reading.
- A block in `_blocks` is durable. Any other is deleted or never existed.
- A deleted block's space is freed once no reader has it open.
- The container that alone records the highest id ever used is not removed. If a directory is missing or was not
  specified, its records are unknown, so new ids start far above the known ones. No id is then duplicated when it comes
  back.
- A container with corrupt records accepts no blocks, and none of its blocks is deleted. New ids then also start far
  above the known ones, because a lost record may have had a higher id.
- If a needed block is missing, or it is unknown which are needed, any metadata file may have lost its end, whatever
  else could explain that. Opening then changes no container, and none is reused or removed later, so that the block is
  back once that file is restored.
"""
import contextlib
import time
from collections import deque
from collections.abc import Buffer, Iterable, Sequence
from typing import Final
from uuid import uuid4

from kudu_storage._native.base import Disk, StepLock, may_yield, uninterrupted
from kudu_storage.errors import (
    CorruptionError,
    DirectoryFailed,
    DiskError,
    InternalError,
    InvalidArgument,
    KuduStorageError,
    NoSpace,
    NoSuchBlock,
)
from kudu_storage.fs.blocks.block_ids import block_name
from kudu_storage.fs.blocks.container import Container
from kudu_storage.fs.blocks.container_loader import (
    Loaded,
    cut_torn_records,
    free_space,
    is_full,
    load_directory,
    merge,
    wants_compaction,
)
from kudu_storage.fs.blocks.directories import DataDirectories, DataDirectory
from kudu_storage.fs.blocks.manager import BlockState, BlockTransaction, ReadableBlock, WritableBlock
from kudu_storage.fs.blocks.open_files import OpenFiles
from kudu_storage.fs.blocks.options import BlockOptions
from kudu_storage.fs.blocks.records import Extent, align_up, create_record, delete_record
from kudu_storage.fs.blocks.report import CorruptContainer, FsReport, MalformedRecord
from kudu_storage.fs.blocks.store import BlockStore
lazy from kudu_storage.common.protos import pb
lazy from kudu_storage.fs.blocks.records import CREATE

_IDS_UNKNOWN: Final = 1 << 32       # no directory is so far ahead of the others
# More than a compaction replaces, such as a whole tablet, is freed at once: flushes wait for the container's lock.
_PACED_BYTES_MAX: Final = 256 << 20


class LogWritableBlock:
    """A block of the log block manager that is being written. Not thread-safe."""

    def __init__(self, manager: LogBlockManager, block_id: int, group: Sequence[str] | None) -> None:
        self._manager = manager
        self._id = block_id
        self._group = group
        self._state: BlockState = "open"
        self._length = 0
        self._buffer = bytearray()
        self._container: Container | None = None
        self._fd = -1           # open while the container is reserved
        self._start = 0
        self._written = 0

    @property
    def id(self) -> int:
        return self._id

    @property
    def bytes_appended(self) -> int:
        return self._length

    @property
    def extent(self) -> Extent:
        """The block's extent, once it is finished."""
        return Extent(self._start, self._length)

    @property
    def container(self) -> Container:
        """The block's container, once it has reserved one."""
        if self._container is None:
            raise InternalError("the block has not been assigned to a container yet")
        return self._container

    def append(self, data: Buffer) -> None:
        self._expect_open()
        view = memoryview(data).cast("B")
        if self._container is None and len(self._buffer) + len(view) <= self._manager.options.buffer_bytes:
            self._buffer += view
        else:
            self._write_or_abort(view)
        self._length += len(view)

    def finish(self) -> None:
        if self._state == "finished":
            return
        self._expect_open()
        if self._container is None:
            self._write_or_abort(memoryview(b""))
        container, self._state = self.container, "finished"
        container.close_file(self._fd)
        self._fd = -1
        self._manager.release(container, align_up(self.extent.end, container.directory.block_size))

    def abort(self) -> None:
        state, self._state = self._state, "aborted" if self._state != "committed" else "committed"
        if state == "open" and self._container is not None:
            container = self._container
            container.close_file(self._fd)
            self._fd = -1
            if self._written:
                container.cut_data(self._start)
            self._manager.release(container, container.next_offset)
            self._manager.no_longer_pending(container)
        elif state == "finished":
            self._manager.free_extent(self.container, self.extent)
            self._manager.no_longer_pending(self.container)
        self._buffer = bytearray()

    def committed(self) -> None:
        """Mark the block as durable."""
        self._state = "committed"

    def _expect_open(self) -> None:
        if self._state != "open":
            raise InvalidArgument(f"block {block_name(self._id)} is {self._state}")

    def _write_or_abort(self, view: memoryview) -> None:
        try:
            self._write(view)
        except BaseException:
            self.abort()
            raise

    def _write(self, view: memoryview) -> None:
        if self._container is None:
            self._manager.directories.place(self._group, self._take_place)
        self._write_here(view)

    def _take_place(self, directory: DataDirectory) -> None:
        """Reserve a container in the directory, and write the buffered data to it."""
        container = self._manager.reserve(directory)
        self._container, self._start = container, container.next_offset
        try:
            self._fd = container.open_data()
            self._write_here(memoryview(self._buffer))
        except NoSpace:
            self._leave()
            raise
        self._buffer = bytearray()

    def _leave(self) -> None:
        """Release a container that has run out of space."""
        container, self._container = self.container, None
        container.close_file(self._fd)
        self._fd, self._written = -1, 0
        container.cut_data(container.next_offset)
        self._manager.release(container, container.next_offset)
        self._manager.no_longer_pending(container)

    def _write_here(self, view: memoryview) -> None:
        if not len(view):
            return
        offset = self._start + self._written
        self._written += len(view)
        self.container.write_data(self._fd, view, offset, len(view), self._manager.options.preallocate_bytes)


class LogBlockManager(BlockStore):
    """A block store of containers. BlockManager documents its methods."""

    def __init__(self, directories: DataDirectories, options: BlockOptions) -> None:
        super().__init__(directories)
        self.options = options
        self.report = FsReport()
        self._disk: Disk = directories.disk
        self._lock = StepLock("a block manager operation")
        # All below: read and written under _lock.
        self._blocks: dict[int, tuple[Container, Extent]] = {}
        self._ambiguous: set[int] = set()       # blocks that two containers have
        self._containers: dict[str, Container] = {}
        self._available: dict[str, list[Container]] = {directory.uuid: [] for directory in directories.all}
        self._pending: dict[str, int] = {}      # blocks with a place, neither committed nor aborted, by container
        self._next_id = 1
        self._id_recorded_max = 0
        self._files = OpenFiles(options.idle_files_max)
        self._readers: dict[int, int] = {}                  # how often a block is open
        self._doomed: dict[int, tuple[Container, Extent]] = {}      # deleted while open
        # Appended to by readers, in any thread and also by the garbage collector; emptied under _lock.
        self._closings: deque[tuple[int, str]] = deque()

    # -- opening -------------------------------------------------------------------------------------------------------
    @classmethod
    def open(cls, directories: DataDirectories, options: BlockOptions, needed: Iterable[int] | None = ()
             ) -> LogBlockManager:
        """Load all containers, and repair them unless read-only. Corruption is listed in the report.

        Raises DirectoryFailed if all directories failed, DiskError.
        """
        manager = cls(directories, options)
        loaded = []
        for directory in directories.healthy():
            with contextlib.suppress(DirectoryFailed):      # the others go on
                loaded.append(load_directory(directory, manager._disk, options, read_only=directories.read_only))
        if not loaded:
            directories.all[0].check()
        # Intact containers first: they decide about the blocks that corrupt ones also list.
        found = [(part, container) for part in loaded for container in part.containers]
        for part, container in sorted(found, key=lambda pair: pair[1].corruption is not None):
            part.malformed += manager._adopt(container)
        for part in loaded:
            merge(manager.report, part, options)
        is_incomplete = len(loaded) < directories.count or bool(manager.corrupt_containers())
        # If a needed block is missing, any metadata file may have lost its end.
        lacks_records = needed is None or any(block_id not in manager._blocks for block_id in needed)
        for _, container in found:
            container.may_lack_records = lacks_records
        if is_incomplete or lacks_records:
            manager._next_id += _IDS_UNKNOWN
        if not directories.read_only:
            for part in loaded:
                manager._repair(part, frees_space=not lacks_records)
        manager._offer_containers()
        return manager

    def _repair(self, part: Loaded, *, frees_space: bool) -> None:
        before = list(part.containers)
        with contextlib.suppress(DirectoryFailed):
            try:
                # Names that a killed process made may not be durable yet, and we are going to build on them.
                self._disk.sync_dir(str(part.directory.path))
            except DiskError as error:
                raise part.directory.classify(error) from error
            if frees_space:
                cut_torn_records(part)
                free_space(part, self.options, self._id_recorded_max)
        for container in before:
            if container not in part.containers:
                del self._containers[container.path]

    def _adopt(self, container: Container) -> Iterable[MalformedRecord]:
        """Add a container's blocks to the map.

        A block that is also in another container is a malformed record. If this container's records are corrupt, it
        means instead that the block's DELETE was lost.
        """
        twice: list[MalformedRecord] = []
        involved: list[Container] = []
        for block_id, extent in list(container.live.items()):
            if block_id not in self._blocks:
                self._blocks[block_id] = container, extent
                continue
            del container.live[block_id]
            if container.corruption is None:
                twice.append(MalformedRecord(container.path, _as_message(block_id, extent)))
                self._ambiguous.add(block_id)
                involved += (container, self._blocks[block_id][0])
        for one in involved:
            if one.corruption is None:
                one.corruption = CorruptionError("the container has a block id that another container also has",
                                                 path=one.path)
                self.report.damaged.append(CorruptContainer(one.path, one.corruption))
        self._containers[container.path] = container
        self._id_recorded_max = max(self._id_recorded_max, container.id_max)
        self._next_id = max(self._next_id, self._id_recorded_max + 1)
        return twice

    def _offer_containers(self) -> None:
        for container in self._containers.values():
            if not is_full(container, self.options) and container.knows_all_blocks:
                self._available[container.directory.uuid].append(container)

    def corrupt_containers(self) -> list[Container]:
        """Return the containers with corrupt records."""
        with uninterrupted, self._lock:
            return [container for container in self._containers.values() if container.corruption is not None]

    def rewrite_corrupt_records(self) -> None:
        # An unreadable container may be intact: another user, or a later attempt, may be able to read it.
        repaired = [container for container in self.corrupt_containers()
                    if not isinstance(container.corruption, DiskError)]
        paths = {container.path for container in repaired}
        with uninterrupted, self._lock:
            for block_id in self._ambiguous:        # which of the two was meant cannot be told any more
                container, _ = self._blocks.pop(block_id)
                del container.live[block_id]
            self._ambiguous.clear()
        for container in repaired:
            with container.lock:
                if container.live:
                    container.compact(_now_us())
                    container.corruption = None
                else:
                    container.remove_files()
                    with uninterrupted, self._lock:
                        del self._containers[container.path]
        for entry in (*self.report.damaged, *(self.report.malformed or ())):
            entry.repaired = entry.container in paths

    # -- BlockManager --------------------------------------------------------------------------------------------------
    def create_block(self, group: Sequence[str] | None = None) -> LogWritableBlock:
        self._check_writable()
        self.directories.candidates(group)
        with uninterrupted, self._lock:
            block_id = self._next_id
            self._next_id += 1
        return LogWritableBlock(self, block_id, group)

    def transaction(self, group: Sequence[str] | None = None) -> BlockTransaction:
        return BlockTransaction(self, group)

    def commit(self, blocks: Iterable[WritableBlock]) -> None:
        self._check_writable()
        wanted = [_own(block) for block in blocks]
        try:
            by_container: dict[str, list[LogWritableBlock]] = {}
            for block in wanted:
                block.finish()
                by_container.setdefault(block.container.path, []).append(block)
            parts = [(found[0].container, found) for _, found in sorted(by_container.items())]
            for container, _ in parts:
                container.sync_data()
            self._note((container.directory, container.name, block.id, block.extent.offset)
                       for container, found in parts for block in found)
            with contextlib.ExitStack() as held:
                for container, _ in parts:
                    held.enter_context(container.lock)
                self._record_creation(parts, {container: held.enter_context(container.open_records())
                                              for container, _ in parts})
        except BaseException:
            for block in reversed(wanted):
                block.abort()
            self.note_named(block.id for block in wanted)       # none of them is there
            raise
        with uninterrupted, self._lock:
            self._count_created(wanted)

    def _record_creation(self, parts: list[tuple[Container, list[LogWritableBlock]]], fds: dict[Container, int]
                         ) -> None:
        """Append and sync the CREATE records of all containers, or of none. With their locks held."""
        written: list[tuple[Container, int]] = []
        try:
            for container, blocks in parts:
                stamp = container.next_timestamp(_now_us())
                data = b"".join(create_record(block.id, block.extent, stamp) for block in blocks)
                container.append_records(fds[container], data)
                written.append((container, len(data)))
            for container, _ in written:
                container.sync_records(fds[container])
        except BaseException:
            for container, _ in written:
                with contextlib.suppress(KuduStorageError):     # then its directory has failed
                    container.cut_records(fds[container])
            raise
        with uninterrupted, self._lock:
            for (container, blocks), (_, size) in zip(parts, written, strict=True):
                container.add_live({block.id: block.extent for block in blocks}, size)
                for block in blocks:
                    block.committed()
                    self._blocks[block.id] = container, block.extent
                self._id_recorded_max = max(self._id_recorded_max, container.id_max)
                self._pending[container.path] -= len(blocks)

    def open_block(self, block_id: int) -> ReadableBlock:
        self._drain()
        with uninterrupted, self._lock:
            self._check_open()
            container, extent = self._find(block_id)
            container.directory.check()
            path = container.data_path
            try:
                fd, cipher = self._files.acquire(path, container.directory.key)
            except OSError as error:
                raise container.directory.classify(error) from error
            self._readers[block_id] = self._readers.get(block_id, 0) + 1
        return ReadableBlock(block_id, fd, extent.offset, extent.length, path,
                             lambda: self._close_block(block_id, path), container.directory.classify, cipher)

    def delete_blocks(self, block_ids: Iterable[int]) -> tuple[int, ...]:
        self._check_writable()
        self._drain()
        by_container: dict[str, list[int]] = {}
        containers: dict[str, Container] = {}
        with uninterrupted, self._lock:
            for block_id in dict.fromkeys(block_ids):
                found = self._blocks.get(block_id)
                if found is not None and block_id not in self._kept:
                    containers[found[0].path] = found[0]
                    by_container.setdefault(found[0].path, []).append(block_id)
        deleted: list[int] = []
        trouble: KuduStorageError | None = None
        for path, wanted in sorted(by_container.items()):
            try:
                deleted += self._delete_in(containers[path], wanted)
            except KuduStorageError as error:
                trouble = trouble or error      # what lies elsewhere is deleted all the same
        self.note_named(deleted)
        if trouble is not None:
            raise trouble
        return tuple(deleted)

    def live_blocks(self) -> dict[int, int]:
        with uninterrupted, self._lock:
            return {block_id: extent.length for block_id, (container, extent) in self._blocks.items()
                    if container.directory.failure is None and block_id not in self._ambiguous}

    def metrics(self) -> dict[str, int]:
        with uninterrupted, self._lock:
            return {**super().metrics(), "log_block_manager_blocks_under_management": len(self._blocks),
                    "log_block_manager_containers": len(self._containers), "file_cache_usage": self._files.count}

    def notify_block_id(self, block_id: int) -> None:
        with uninterrupted, self._lock:
            self._next_id = max(self._next_id, block_id + 1)

    def find_path(self, block_id: int) -> str | None:
        with uninterrupted, self._lock:
            found = self._blocks.get(block_id)
        return None if found is None else found[0].data_path

    def check_outside(self) -> None:
        super().check_outside()
        self._lock.check()
        for container in list(self._containers.values()):
            container.lock.check()

    def close(self) -> None:
        self._drain()
        with uninterrupted, self._lock:
            if self._closed:
                return
            self._closed = True
            self._files.close()
        self.directories.close()

    def check(self) -> None:
        """Verify the manager's block map against the containers. For tests."""
        with uninterrupted, self._lock:
            derived = {block_id: (container, extent) for container in self._containers.values()
                       for block_id, extent in container.live.items()}
            if {k: (c, e.offset, e.length) for k, (c, e) in derived.items()} != \
                    {k: (c, e.offset, e.length) for k, (c, e) in self._blocks.items()}:
                raise InternalError("the block map does not match the live blocks of the containers")
            available = [container for found in self._available.values() for container in found]
            if len(set(available)) != len(available) or any(container.reserved for container in available):
                raise InternalError("the list of available containers has a duplicate or reserved container")
            if any(block_id >= self._next_id for block_id in self._blocks):
                raise InternalError("the next block id is not greater than all existing block ids")
            containers = list(self._containers.values())
        for container in containers:
            container.check()

    # -- containers, for writable blocks -------------------------------------------------------------------------------
    def reserve(self, directory: DataDirectory) -> Container:
        """Reserve a container with space for one writer, creating one if necessary.

        Raises NoSpace, DirectoryFailed, DiskError.
        """
        directory.check()
        with uninterrupted, self._lock:
            self._check_open()
            found = self._available[directory.uuid]
            while found:
                container = found.pop()
                if not is_full(container, self.options):
                    container.reserved = True
                    self._pending[container.path] = self._pending.get(container.path, 0) + 1
                    return container
        directory.check_place()
        container = Container(directory, uuid4().hex, self._disk, reserved=True)
        container.create_files()
        with uninterrupted, self._lock:
            self._containers[container.path] = container
            self._pending[container.path] = 1
        return container

    def release(self, container: Container, next_offset: int) -> None:
        """Return a reserved container. Its next writer starts at `next_offset`."""
        with uninterrupted, self._lock:
            container.next_offset = next_offset
            container.reserved = False
            if not is_full(container, self.options):
                self._available[container.directory.uuid].append(container)

    def no_longer_pending(self, container: Container) -> None:
        """Record that one fewer block in the container is waiting to be committed."""
        with uninterrupted, self._lock:
            self._pending[container.path] -= 1
        with container.lock:
            self._tidy(container)

    def free_extent(self, container: Container, extent: Extent) -> None:
        """Free the space of a finished block that has no record and will never be read."""
        size = container.directory.block_size
        end = align_up(extent.end, size)
        with uninterrupted, self._lock:
            last = container.next_offset == end and not container.reserved
            if last:        # nothing lies behind it: the next block may have the place
                container.reserved = True
                found = self._available[container.directory.uuid]
                if container in found:
                    found.remove(container)
        if last:
            container.cut_data(extent.offset)
            self.release(container, extent.offset)
        elif extent.length:
            container.punch([(extent.offset, end - extent.offset)])

    # -- deletion ------------------------------------------------------------------------------------------------------
    def retry_deletions(self) -> None:
        super().retry_deletions()
        self._drain()
        with uninterrupted, self._lock:
            containers = [container for container in self._containers.values() if container.has_unpunched_holes]
        for container in containers:
            with container.lock:        # so that it is not removed meanwhile
                if not self._closed and container.directory.failure is None and container.path in self._containers:
                    container.punch(())

    def _delete_in(self, container: Container, wanted: list[int]) -> list[int]:
        container.directory.check()
        if container.corruption is not None:    # they stay until a check has rewritten the records
            return []
        with container.lock:
            ids = [block_id for block_id in wanted if block_id in container.live]
            if not ids:
                return ids
            stamp = container.next_timestamp(_now_us())
            data = b"".join(delete_record(block_id, stamp) for block_id in ids)
            with container.open_records() as fd:
                container.append_records(fd, data)
                try:
                    container.sync_records(fd)
                except KuduStorageError:        # The next opener would find them in the page cache only.
                    container.cut_records(fd)
                    raise
            free: list[Extent] = []
            with uninterrupted, self._lock:
                for block_id, extent in zip(ids, container.drop_live(ids, len(data)), strict=True):
                    del self._blocks[block_id]
                    if self._readers.get(block_id):
                        self._doomed[block_id] = container, extent
                    else:
                        free.append(extent)
            if not self._tidy(container):
                freed_bytes = sum(extent.length for extent in free)
                # A greenlet would yield in the pauses, and one that then blocks its thread may keep it from resuming.
                container.punch(_holes(container, free), paced=freed_bytes <= _PACED_BYTES_MAX and not may_yield())
        return ids

    def _tidy(self, container: Container) -> bool:
        """Remove a full container without live blocks, or compact the metadata of one with few.

        The caller holds the container's lock. Returns whether the container was removed.
        """
        with uninterrupted, self._lock:
            idle = is_full(container, self.options) and not container.reserved \
                and not self._pending.get(container.path) and container.path in self._containers \
                and container.knows_all_blocks
            dead = idle and not container.live and not container.records_id(self._id_recorded_max)
            if dead:
                del self._containers[container.path]
                self._pending.pop(container.path, None)
                found = self._available[container.directory.uuid]
                if container in found:      # it was full by its records before anyone took it out
                    found.remove(container)
                self._files.forget(container.data_path)
                for block_id in [key for key, (other, _) in self._doomed.items() if other is container]:
                    del self._doomed[block_id]
        # Neither is needed now: what fails here is done when opening, and a directory's failure is kept.
        with contextlib.suppress(KuduStorageError):
            if dead:
                container.remove_files()
            elif idle and wants_compaction(container):
                container.compact(_now_us())
        return dead

    # -- readers -------------------------------------------------------------------------------------------------------
    def _close_block(self, block_id: int, path: str) -> None:
        self._closings.append((block_id, path))
        self._drain()

    def _drain(self) -> None:
        """Process the blocks that readers have closed. Never waits: a finalizer may close one while a lock is held."""
        if not self._closings or self._lock.is_mine:
            return
        free: list[tuple[Container, Extent]] = []
        with uninterrupted:         # readers are not: nothing may come between having the lock and letting go of it
            if not self._lock.acquire(blocking=False):
                return
            try:
                while self._closings:
                    block_id, path = self._closings.popleft()
                    self._files.release(path)
                    self._readers[block_id] -= 1
                    if not self._readers[block_id]:
                        del self._readers[block_id]
                        if block_id in self._doomed:
                            free.append(self._doomed.pop(block_id))
            finally:
                self._lock.release()
        for container, extent in free:
            if not self.read_only and not self._closed:
                container.punch(_holes(container, [extent]))

    # -- small ones ----------------------------------------------------------------------------------------------------
    def _is_at(self, block_id: int, container: str, offset: int) -> bool:
        with uninterrupted, self._lock:
            found = self._blocks.get(block_id)
        return found is not None and found[0].name == container and found[1].offset == offset

    def check_blocks(self, block_ids: Iterable[int]) -> None:
        if not (self.report.damaged or self.report.malformed):
            super().check_blocks(block_ids)     # It lists them only if a directory has failed.
            return
        wanted = tuple(block_ids)
        super().check_blocks(wanted)
        with uninterrupted, self._lock:
            for block_id in wanted:
                self._find(block_id)

    def _check_directory_of(self, block_id: int) -> None:
        with uninterrupted, self._lock, contextlib.suppress(NoSuchBlock):
            container, _ = self._find(block_id)
            container.directory.check()

    def _find(self, block_id: int) -> tuple[Container, Extent]:
        found = self._blocks.get(block_id)
        if found is not None and block_id not in self._ambiguous:
            return found
        failed = next((directory for directory in self.directories.all if directory.failure is not None), None)
        if failed is not None:
            failed.check()      # it may lie there
        corrupt = found[0] if found else \
            next((container for container in self._containers.values() if container.corruption is not None), None)
        if corrupt is not None:
            raise NoSuchBlock(f"block {block_name(block_id)} was not found: the metadata records of this container are "
                              f"corrupt ({corrupt.corruption})", path=corrupt.path,
                              advice="another replica of the tablet; kudu-storage fs check lists the missing blocks")
        raise NoSuchBlock(f"block {block_name(block_id)} was not found", path=str(self.directories.all[0].path),
                          advice="kudu-storage fs check")


def _own(block: WritableBlock) -> LogWritableBlock:
    if not isinstance(block, LogWritableBlock):
        raise InvalidArgument("the block belongs to another block manager")
    return block


def _now_us() -> int:
    return time.time_ns() // 1000


def _holes(container: Container, extents: Iterable[Extent]) -> list[tuple[int, int]]:
    """Return the holes to punch for these extents, merging adjacent ones. Old servers' unaligned blocks allow none."""
    size = container.directory.block_size
    extents = sorted((extent for extent in extents if extent.length), key=lambda extent: extent.offset)
    if any(extent.offset % size for extent in (*extents, *container.live.values())):
        return []
    holes: list[tuple[int, int]] = []
    for extent in extents:
        end = align_up(extent.end, size)
        if holes and sum(holes[-1]) == extent.offset:
            holes[-1] = holes[-1][0], end - holes[-1][0]
        else:
            holes.append((extent.offset, end - extent.offset))
    return holes


def _as_message(block_id: int, extent: Extent) -> object:
    record = pb.BlockRecordPB(op_type=CREATE, timestamp_us=extent.timestamp_us, offset=extent.offset,
                              length=extent.length)
    record.block_id.id = block_id
    return record
