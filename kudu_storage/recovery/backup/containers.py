"""The log block containers of a backup, in which blocks keep their ids (docs/formats/blocks.md).

- A data file is written once, by the backup that creates it. Later backups share it by a hard link, each with a
  metadata file of its own, so nothing of the previous backup changes and no keystream is used twice.
- A block that the backup does not need has a DELETE record. Its space is freed after the previous backup is gone, and
  only if no other copy has a link to the file.
- A data file that is mostly dead space is not shared again, so backups stay bounded where no holes can be punched.
"""
import contextlib
import os
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Final
from uuid import uuid4

from kudu_storage.common.limits import KIB, MIB
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.blocks import ReadableBlock
from kudu_storage.fs.blocks.container import DATA_SUFFIX, METADATA_SUFFIX
from kudu_storage.fs.blocks.directories import DATA
from kudu_storage.fs.blocks.records import TYPE, Extent, align_up, create_record, delete_record, fold, gaps
from kudu_storage.fs.files.encryption import FileCipher, content_offset, new_file, read_cipher
from kudu_storage.fs.files.pb_container import container_bytes, read_container, record_bytes
from kudu_storage.fs.files.permissions import Permissions
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.wal.backup.destination import Destination
from kudu_storage.wal.backup.transfer import Transfer

_CONTAINER_BYTES: Final = 256 * MIB
_CONTAINER_BLOCKS: Final = 5000
_DEAD_BYTES_IGNORED: Final = 64 * KIB


@dataclass(slots=True, eq=False)
class _Container:
    """`blocks` are those with a CREATE among `records` and no DELETE."""

    name: str
    records: list[bytes] = field(default_factory=list)
    blocks: dict[int, Extent] = field(default_factory=dict)
    end: int = 0
    is_shared: bool = False


class BackupContainers:
    """The blocks of a backup that is being built. Use it in a `with` block.

    Args:
        block_size: That of the backup's file system.
    """

    def __init__(self, destination: Destination, transfer: Transfer, block_size: int, *, can_reuse: bool) -> None:
        self._destination, self._transfer, self._block_size = destination, transfer, block_size
        self._staged = destination.staged
        self._directory = os.path.join(self._staged.new, DATA)
        self._header = Extent(0, content_offset(destination.key))
        self._previous = {block_id: container for container in (self._reusable() if can_reuse else ())
                          for block_id in container.blocks}
        self._containers: dict[_Container, Permissions] = {}     # each with the model for its permissions
        self._places: dict[int, _Container] = {}    # of the blocks that count
        self._writing = contextlib.ExitStack()
        self._open: tuple[_Container, int, FileCipher | None] | None = None

    def __enter__(self) -> BackupContainers:
        return self

    def __exit__(self, *error: object) -> None:
        self._writing.__exit__(*error)      # type: ignore[arg-type]

    def __contains__(self, block_id: int) -> bool:
        return block_id in self._places

    def length_of(self, block_id: int) -> int:
        return self._places[block_id].blocks[block_id].length

    @property
    def reused_bytes(self) -> int:
        return sum(self.length_of(block_id) for block_id, container in self._places.items() if container.is_shared)

    # -- adding blocks -------------------------------------------------------------------------------------------------
    def add(self, block: ReadableBlock) -> None:
        """Copy a block, or share it with the previous backup."""
        self._places[block.id] = self._share(block) or self._copy(block)

    def forget(self, block_id: int) -> None:
        """Stop counting a block, whose bytes may be wrong."""
        self._places.pop(block_id, None)

    def _share(self, block: ReadableBlock) -> _Container | None:
        """Compare the bytes, because another history of the source reuses ids, and a backup's files can decay."""
        container = self._previous.pop(block.id, None)
        if container is None or container.blocks[block.id].length != block.length:
            return None
        old = os.path.join(self._destination.path, DATA, container.name + DATA_SUFFIX)
        with contextlib.ExitStack() as stack:
            try:
                fd = stack.enter_context(open(old, "rb")).fileno()
                cipher = read_cipher(fd, old)
            except (OSError, KuduStorageError):
                return None
            if content_offset(cipher) != self._header.length or not self._transfer.is_equal(
                    block.read, block.length, fd, cipher, container.blocks[block.id].offset):
                return None
        if container not in self._containers:
            model = Permissions.of(block.fd)
            if not self._staged.link(old, self._path(container, DATA_SUFFIX), model):
                for block_id in container.blocks:
                    self._previous.pop(block_id, None)
                return None
            self._containers[container] = model
        return container

    def _copy(self, block: ReadableBlock) -> _Container:
        container, fd, cipher = self._container_for(block)
        extent = Extent(align_up(container.end, self._block_size), block.length)
        container.end = extent.end
        self._transfer.copy(block.read, block.length, fd, cipher, extent.offset, self._path(container, DATA_SUFFIX))
        container.blocks[block.id] = extent
        container.records.append(create_record(block.id, extent, _now_us()))
        return container

    def _container_for(self, block: ReadableBlock) -> tuple[_Container, int, FileCipher | None]:
        if self._open is not None:
            container = self._open[0]
            if container.end < _CONTAINER_BYTES and len(container.blocks) < _CONTAINER_BLOCKS \
                    and block.id not in container.blocks:
                return self._open
        self._writing.close()
        header, cipher = new_file(self._destination.key)
        container = _Container(uuid4().hex, end=len(header))
        path = self._path(container, DATA_SUFFIX)
        self._containers[container] = model = Permissions.of(block.fd)
        fd = self._writing.enter_context(self._staged.new_file(path, model))
        self._staged.disk.write(fd, header, 0, path)
        self._open = container, fd, cipher
        return self._open

    def _path(self, container: _Container, suffix: str) -> str:
        return os.path.join(self._directory, container.name + suffix)

    # -- finishing -----------------------------------------------------------------------------------------------------
    def finish(self, needed: Collection[int]) -> None:
        """Write the metadata, by which only these blocks are live."""
        self._writing.close()
        self._places = {block_id: self._places[block_id] for block_id in needed}
        for container, model in list(self._containers.items()):
            for block_id in [key for key in container.blocks if self._places.get(key) is not container]:
                del container.blocks[block_id]
                container.records.append(delete_record(block_id, _now_us()))
            if container.blocks:
                self._destination.write(self._path(container, METADATA_SUFFIX),
                                        container_bytes(TYPE, []) + b"".join(container.records), model)
            else:
                self._staged.disk.unlink(self._path(container, DATA_SUFFIX))
                del self._containers[container]

    def free_dead_space(self) -> None:
        """Punch holes into the published backup. A failure only wastes space."""
        disk = self._staged.disk
        for container in self._containers:
            path = os.path.join(self._destination.path, DATA, container.name + DATA_SUFFIX)
            with contextlib.suppress(OSError):
                found = os.stat(path)
                if found.st_nlink > 1 or found.st_blocks * 512 <= self._live_bytes(container):
                    continue
                fd = disk.open(path, os.O_WRONLY)
                try:
                    for offset, size in gaps((self._header, *container.blocks.values()),
                                             align_up(found.st_size, self._block_size), self._block_size):
                        disk.punch_hole(fd, offset, size, path)
                        self._transfer.throttle.step()
                finally:
                    disk.close(fd)

    def _live_bytes(self, container: _Container) -> int:
        return sum(align_up(extent.length, self._block_size) for extent in (self._header, *container.blocks.values()))

    # -- the previous backup -------------------------------------------------------------------------------------------
    def _reusable(self) -> Iterator[_Container]:
        directory = os.path.join(self._destination.path, DATA)
        for name in sorted(os.listdir(directory)) if is_dir(directory) else ():
            if name.endswith(METADATA_SUFFIX):
                with contextlib.suppress(OSError, KuduStorageError):    # Its blocks are copied again.
                    yield from self._load(os.path.join(directory, name.removesuffix(METADATA_SUFFIX)))

    def _load(self, path: str) -> Iterator[_Container]:
        """Yield the container at this path, unless it cannot be shared."""
        stored, data = read_container(path + METADATA_SUFFIX), os.stat(path + DATA_SUFFIX)
        folded = fold(stored.records, lambda: data.st_size, stored.path)
        container = _Container(os.path.basename(path), [record_bytes(body) for body in stored.records], folded.live,
                               is_shared=True)
        is_aligned = not any(extent.offset % self._block_size for extent in folded.live.values())
        if stored.type_name == TYPE and not folded.malformed and is_aligned \
                and data.st_blocks * 512 <= 2 * self._live_bytes(container) + _DEAD_BYTES_IGNORED:
            yield container


def _now_us() -> int:
    return time.time_ns() // 1000
