"""One container of the log block manager: its two files, and the order in which they are written.

    NAME.data        blocks, each aligned to a file system block, preallocated in steps
    NAME.metadata    an append-only protobuf container of BlockRecordPB

- A container's metadata header is complete and durable before any data is written.
- A CREATE record is appended after the data is durable, and counts once it is durable itself.
- Each append to the metadata is one write and one sync. After a failure the file is truncated and synced before
  anything else is done. If that fails too, the directory has failed.
- Space is freed after the DELETE record is durable. Bytes that a record ever covered are never written again.
- The data file is removed before the metadata file, with a directory sync in between, so no data exists without
  records.
- A rewritten metadata file is durably renamed before a record is appended to it.
- If records are corrupt, `corruption` is set. The intact ones still locate their blocks, but neither file is written
  until a check finds that no tablet is missing a block and rewrites the metadata.
- An encrypted file is not appended to after it was loaded or truncated. If that is the data file, the container counts
  as full. The metadata is rewritten under a new key before its next record.
- While `may_lack_records` is set, bytes that no record covers may be a needed block. The container then accepts no
  blocks, is neither truncated nor removed, and frees only the blocks that are deleted by id.
- One writer at a time syncs the data, and none after a failure. Linux reports that only once, so a second sync would
  succeed without the lost pages.

`lock` guards the metadata and the counters. Only the writer that reserved the container writes beyond `next_offset`.
"""
import contextlib
import errno
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from kudu_storage._native.base import Disk, StepLock
from kudu_storage.errors import DiskError, InternalError, KuduStorageError
from kudu_storage.fs.blocks.directories import DataDirectory
from kudu_storage.fs.blocks.records import TYPE, Extent, FoldedRecords, align_up, compacted
from kudu_storage.fs.files.encryption import FileCipher, apply_cipher, content_offset, encrypted, new_file
from kudu_storage.fs.files.pb_container import container_bytes
from kudu_storage.fs.files.replacement import replacing
from kudu_storage.fs.files.write_throttle import PacedFile

DATA_SUFFIX: Final = ".data"
METADATA_SUFFIX: Final = ".metadata"
_CANNOT_ALLOCATE: Final = frozenset({errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL})
_STEPS_FREE_MIN: Final = 8      # space is preallocated only on a disk with room for so many steps
_CANNOT_PUNCH: Final = frozenset({errno.EOPNOTSUPP, errno.ENOSYS})


@dataclass(slots=True, eq=False)
class Container:
    """The state and file operations of one container. Its directory classifies errors as NoSpace or DirectoryFailed."""

    directory: DataDirectory
    name: str
    disk: "(Disk)" = field(repr=False)
    next_offset: int = 0            # where the next block starts
    data_end: int = 0               # size of the data file: what is preallocated
    metadata_end: int = 0
    record_count: int = 0
    live: dict[int, Extent] = field(default_factory=dict, repr=False)
    id_max: int = 0                 # highest id ever recorded here
    id_max_extent: Extent | None = None
    timestamp_us_max: int = 0
    corruption: KuduStorageError | None = None  # why not all of its records are known
    may_lack_records: bool = False  # Bytes that no record covers may be a needed block.
    has_torn_tail: bool = False     # bytes follow `metadata_end`, and are cut before the next append
    reserved: bool = False          # a writer is at work behind next_offset; guarded by the manager's lock
    is_retired: bool = False        # it accepts no more blocks
    lock: Any = field(default_factory=lambda: StepLock("a block manager operation"), repr=False)
    path: str = field(init=False)   # without a suffix, as Kudu's messages name it
    _paced: PacedFile = field(init=False, repr=False)
    # For appending. Each is None if the file is not encrypted, or may not be appended to.
    _data_cipher: FileCipher | None = field(default=None, init=False, repr=False)
    _records_cipher: FileCipher | None = field(default=None, init=False, repr=False)
    _has_durable_name: bool = field(default=True, init=False, repr=False)
    _unpunched: list[tuple[int, int]] = field(default_factory=list, init=False, repr=False)

    def __post_init__(self) -> None:
        self.path = str(self.directory.path / self.name)
        self._paced = PacedFile(self.disk, self.data_path)

    @property
    def data_path(self) -> str:
        return self.path + DATA_SUFFIX

    @property
    def metadata_path(self) -> str:
        return self.path + METADATA_SUFFIX

    @property
    def header(self) -> Extent:
        """The encryption header's place in the data file. It is empty if the file is not encrypted."""
        return Extent(0, content_offset(self.directory.key))

    @property
    def knows_all_blocks(self) -> bool:
        """Whether the space that no live block covers may be freed or used."""
        return self.corruption is None and not self.may_lack_records

    @property
    def live_bytes(self) -> int:
        return sum(extent.length for extent in self.live.values())

    @property
    def live_bytes_aligned(self) -> int:
        size = self.directory.block_size
        return sum(align_up(extent.end, size) - extent.offset // size * size
                   for extent in (self.header, *self.live.values()) if extent.length)

    def take(self, folded: FoldedRecords) -> None:
        """Initialize the state from the metadata's records."""
        self.live, self.record_count = folded.live, folded.record_count
        self.next_offset = align_up(max(folded.end, self.header.end), self.directory.block_size)
        self.id_max, self.id_max_extent = folded.id_max, folded.id_max_extent
        self.timestamp_us_max = folded.timestamp_us_max

    def records_id(self, id_max: int) -> bool:
        """Return whether it records the highest of all block ids, which is 0 while there has been no block."""
        return 0 < self.id_max == id_max

    def check(self) -> None:
        """Verify that the counters agree with the live blocks."""
        if any(align_up(extent.end, self.directory.block_size) > self.next_offset for extent in self.live.values()):
            raise InternalError(f"a live block extends past the container's next write offset, {self.next_offset}",
                                path=self.path)
        if self.record_count < len(self.live) or (self.live and max(self.live) > self.id_max):
            raise InternalError("the container's record count or highest block id is too low for its live blocks",
                                path=self.path)

    # -- data ----------------------------------------------------------------------------------------------------------
    def open_data(self) -> int:
        """Open a descriptor for writing blocks. Raises NoSpace, DirectoryFailed, DiskError."""
        return self._classified(self.disk.open, self.data_path, os.O_RDWR)  # type: ignore[no-any-return]

    def write_data(self, fd: int, data: memoryview, offset: int, size: int, step: int) -> None:
        """Write bytes at an offset that the caller owns, in preallocated space if possible."""
        if self._data_cipher is None and self.directory.key is not None:
            raise InternalError("an encrypted container cannot take blocks after it was retired", path=self.path)
        # On a nearly full disk, a flush must not fail for want of space that it does not need.
        if step and offset + size > self.data_end and self.directory.usable_bytes() > _STEPS_FREE_MIN * step:
            end = align_up(offset + size, step)
            try:
                self.disk.allocate(fd, self.data_end, end - self.data_end, self.data_path)
            except DiskError as error:
                if error.errno not in _CANNOT_ALLOCATE:
                    raise self.directory.classify(error) from error
            else:
                self.data_end = end
        self._classified(self._paced.write, fd, data, offset, self._data_cipher)
        self.data_end = max(self.data_end, offset + size)

    def sync_data(self) -> None:
        """Make all data that was written durable. The caller does not hold the lock."""
        with self.lock:
            self.directory.check()
            fd = self.open_data()
            try:
                self._classified(self.disk.sync, fd, self.data_path)
            finally:
                self.close_file(fd)

    def cut_data(self, end: int) -> None:
        """Free the space allocated beyond `end`. A failure is harmless, because only space is at stake."""
        self.retire_if_encrypted()
        with contextlib.suppress(KuduStorageError):
            fd = self.open_data()
            try:
                self._classified(self.disk.truncate, fd, end)
                self.data_end = end
            finally:
                self.close_file(fd)

    def retire_if_encrypted(self) -> None:
        """Accept no more blocks if the keystream after the last one may have been used."""
        self.is_retired, self._data_cipher = self.directory.key is not None, None

    def punch(self, ranges: Iterable[tuple[int, int]], *, paced: bool = False) -> bool:
        """Punch holes at (offset, size) ranges of entire blocks. Returns False if that is unsupported or failed.

        `paced` means that the caller has time to yield the disk to write-ahead logs. Holes that failed for lack of
        file descriptors or space are punched with the next ones.
        """
        holes = list(ranges)
        with contextlib.suppress(IndexError):       # other threads take from it too
            while True:
                holes.append(self._unpunched.pop())
        try:
            fd = self.open_data()
            try:
                for offset, size in holes:
                    if paced:
                        self._paced.punch_hole(fd, offset, size)
                    else:
                        self.disk.punch_hole(fd, offset, size, self.data_path)
            finally:
                self.close_file(fd)
        except DiskError as error:
            if error.errno not in _CANNOT_PUNCH:
                self._unpunched.extend(holes)
                self.directory.classify(error)
            return False
        return True

    @property
    def has_unpunched_holes(self) -> bool:
        return bool(self._unpunched)

    def allocated_bytes(self) -> int:
        """Return the disk space that the data file occupies. Raises DirectoryFailed or DiskError."""
        try:
            return os.stat(self.data_path).st_blocks * 512
        except OSError as error:
            raise self.directory.classify(error) from error

    # -- metadata ------------------------------------------------------------------------------------------------------
    @contextlib.contextmanager
    def open_records(self, *, to_append: bool = True) -> Iterator[int]:
        """Open the metadata file for an entire change.

        One descriptor is used throughout: if descriptors ran out after an append, it could be neither synced nor
        undone.
        """
        if to_append and self._records_cipher is None and self.directory.key is not None:
            self.compact(self.timestamp_us_max)     # An encrypted file is appended to only under a new key.
        self._sync_name()
        fd = self._classified(self.disk.open, self.metadata_path, os.O_RDWR)
        try:
            if to_append and self.has_torn_tail:
                self.cut_records(fd)
            yield fd
        finally:
            self.close_file(fd)

    def append_records(self, fd: int, data: bytes) -> None:
        """Append records without syncing them. The caller holds the lock.

        Raises NoSpace, DirectoryFailed or DiskError, and then none of them is in the file.
        """
        try:
            self.disk.write(fd, apply_cipher(self._records_cipher, data, self.metadata_end), self.metadata_end,
                            self.metadata_path)
        except DiskError as error:
            self.cut_records(fd)
            raise self.directory.classify(error) from error

    def cut_records(self, fd: int) -> None:
        """Durably undo append_records(), so that the blocks' space may be reused. The caller holds the lock."""
        self._records_cipher = None
        try:
            self.disk.truncate(fd, self.metadata_end)
            self.disk.sync(fd, self.metadata_path)
        except DiskError as error:
            error.errno = errno.EIO     # whatever the system said: what is on the disk is not known any more
            raise self.directory.classify(error) from error
        self.has_torn_tail = False

    def sync_records(self, fd: int) -> None:
        """Sync the records. The caller holds the lock. A failure fails the directory."""
        self._classified(self.disk.sync, fd, self.metadata_path)

    def add_live(self, blocks: dict[int, Extent], metadata_bytes: int) -> None:
        """Count blocks whose CREATE records are durable. The caller holds the lock."""
        self.metadata_end += metadata_bytes
        self.record_count += len(blocks)
        self.live.update(blocks)
        highest = max(blocks)
        if highest >= self.id_max:
            self.id_max, self.id_max_extent = highest, blocks[highest]

    def drop_live(self, block_ids: Iterable[int], metadata_bytes: int) -> list[Extent]:
        """Drop blocks whose DELETE records are durable, and return their extents. The caller holds the lock."""
        self.metadata_end += metadata_bytes
        extents = [self.live.pop(block_id) for block_id in block_ids]
        self.record_count += len(extents)
        return extents

    def next_timestamp(self, now_us: int) -> int:
        """Return the next append's time: now, but later than the previous one. The caller holds the lock."""
        self.timestamp_us_max = max(now_us, self.timestamp_us_max + 1)
        return self.timestamp_us_max

    def compact(self, now_us: int) -> None:
        """Rewrite the metadata with only the needed records. The caller holds the lock, and nothing is appended
        meanwhile.

        Raises NoSpace, DirectoryFailed or DiskError. The container stays usable, unless the directory failed.
        """
        bodies = compacted(self.live, self.id_max, self.id_max_extent, self.next_timestamp(now_us))
        size = self._replace_metadata(container_bytes(TYPE, bodies))
        self.metadata_end, self.record_count, self._has_durable_name = size, len(bodies), False
        self._sync_name()

    def _sync_name(self) -> None:
        """Make the rename of rewritten metadata durable. It is tried again if descriptors had run out."""
        if not self._has_durable_name:
            self._classified(self.disk.sync_dir, str(self.directory.path))
            self._has_durable_name = True

    def _replace_metadata(self, content: bytes) -> int:
        data, cipher = encrypted(content, self.directory.key)
        try:
            with replacing(self.metadata_path, self.disk) as fd:
                self.disk.write(fd, data, 0, self.metadata_path)
        except DiskError as error:
            raise self.directory.classify(error) from error
        self._records_cipher, self.has_torn_tail = cipher, False
        return len(data)

    # -- names ---------------------------------------------------------------------------------------------------------
    def create_files(self) -> None:
        """Create both files. Raises NoSpace, DirectoryFailed or DiskError, and then leaves nothing behind."""
        self.close_file(self._classified(self.disk.open, self.data_path, os.O_RDWR | os.O_CREAT | os.O_EXCL))
        try:
            if self.directory.key is not None:
                self._write_header()
            self.metadata_end = self._replace_metadata(container_bytes(TYPE, []))
            self._classified(self.disk.sync_dir, str(self.directory.path))
        except KuduStorageError:
            with contextlib.suppress(DiskError):
                self.disk.unlink(self.metadata_path)
            with contextlib.suppress(DiskError):
                self.disk.unlink(self.data_path)
            raise

    def _write_header(self) -> None:
        """Kudu does not start on a container whose metadata is there without the data file's header."""
        header, self._data_cipher = new_file(self.directory.key)
        fd = self.open_data()
        try:
            self._classified(self.disk.write, fd, header, 0, self.data_path)
            self._classified(self.disk.sync, fd, self.data_path)
        finally:
            self.close_file(fd)
        self.data_end, self.next_offset = len(header), align_up(len(header), self.directory.block_size)

    def remove_files(self) -> None:
        """Remove a container without live blocks. Missing files are ignored."""
        self._unlink(self.data_path)
        self._classified(self.disk.sync_dir, str(self.directory.path))
        self._unlink(self.metadata_path)

    def _unlink(self, path: str) -> None:
        try:
            self.disk.unlink(path)
        except DiskError as error:
            if error.errno != errno.ENOENT:
                raise self.directory.classify(error) from error

    def close_file(self, fd: int) -> None:
        """Close a descriptor and ignore errors, which a sync has already reported."""
        if fd >= 0:
            with contextlib.suppress(DiskError):
                self.disk.close(fd)

    def _classified(self, call: Any, *arguments: Any) -> Any:
        try:
            return call(*arguments)
        except DiskError as error:
            raise self.directory.classify(error) from error
