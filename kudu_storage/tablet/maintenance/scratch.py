"""Disk space for the UNDO deltas of a row whose history is too long for memory (_native/deltas/row_history.pyx).

A chunk is a block that no superblock ever lists, so after a crash it is deleted like any unfinished output.
Does blocking I/O. Not thread-safe.
"""
import zlib
from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

from kudu_storage.common.limits import MIB
from kudu_storage.errors import DiskError
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.tablet.maintenance import cancellation

CHUNK_BYTES: Final = 4 * MIB


class ScratchChunk(NamedTuple):
    block_id: int
    sizes: list[int]
    checksums: list[int]


class Scratch:
    """The scratch space of one flush or compaction, in its tablet's data directories. It is free until used."""

    def __init__(self, blocks: BlockManager, group: Sequence[str]) -> None:
        self.chunk_bytes = CHUNK_BYTES
        self._blocks, self._group = blocks, group
        self._block_ids: list[int] = []
        self._untaken_count = 0

    def put(self, parts: Sequence[bytes]) -> ScratchChunk:
        """Write byte strings, to be taken once. Raises NoSpace, DirectoryFailed or DiskError."""
        cancellation.check()
        with self._blocks.transaction(self._blocks.renewed_group(self._group)) as transaction:
            block = transaction.create_block()
            for part in parts:
                block.append(part)
            self._block_ids += transaction.commit()
        self._untaken_count += 1
        return ScratchChunk(block.id, list(map(len, parts)), list(map(zlib.crc32, parts)))

    def take(self, chunk: ScratchChunk) -> list[bytes]:
        """Read a chunk's byte strings. Raises DirectoryFailed or DiskError."""
        with self._blocks.open_block(chunk.block_id) as block:
            parts = [block.read(first, end - first) for first, end in pairwise([0, *accumulate(chunk.sizes)])]
        if list(map(zlib.crc32, parts)) != chunk.checksums:     # no CorruptionError: the tablet's own blocks are intact
            raise DiskError("the checksum of a temporary block does not match", path=block.path, offset=block.offset)
        self._untaken_count -= 1
        if not self._untaken_count:
            self.close()
        return parts

    def close(self) -> None:
        """Delete all chunks, now or once a shortage has passed. Never raises."""
        block_ids, self._block_ids = self._block_ids, []
        if block_ids:
            self._blocks.discard_blocks(block_ids)
