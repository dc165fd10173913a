"""A tablet's blocks, their records and its metadata, as items of a scrub.

Files are opened by name, because the block manager's descriptors outlast a deleted file. So a failed read does not fail
the data directory either.
"""
import os
import sys
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from kudu_storage.common.protos import pb
from kudu_storage.errors import NoSuchBlock, OutdatedSuperblock
from kudu_storage.fs.block_references import live_references
from kudu_storage.fs.blocks import BlockManager
from kudu_storage.fs.blocks.block_ids import block_name
from kudu_storage.fs.blocks.container import DATA_SUFFIX, METADATA_SUFFIX
from kudu_storage.fs.blocks.open_files import open_data_file
from kudu_storage.fs.blocks.records import fold, survivors
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files.encryption import cipher_of, content_offset, decrypted
from kudu_storage.fs.files.pb_container import parse_container
from kudu_storage.fs.superblock import read_superblock
from kudu_storage.tablet.bootstrap.log.generation import Generation
from kudu_storage.tablet.cfile.block_source import BlockSource, open_column_file
from kudu_storage.wal.scrub.items import Item, Listing, file_item
from kudu_storage.wal.scrub.reader import DiskReader
lazy from kudu_storage.tablet.stores.metadata import TabletMetadata

_RECORD_BYTES_MAX: Final = 64


def tablet_listing(metadata: TabletMetadata, blocks: BlockManager, cmeta_path: str | os.PathLike[str]) -> Listing:
    """Return the listing of an open tablet, which does not keep the tablet alive."""
    metadata, blocks = weakref.proxy(metadata), weakref.proxy(blocks)
    return lambda: (superblock_item(metadata.path, lambda: Generation.of_superblock(metadata.message)),
                    file_item("consensus metadata", cmeta_path, read_consensus_metadata),
                    *BlockItems(lambda: metadata.message, blocks).of(metadata.message))


def superblock_item(path: str | os.PathLike[str], latest: Callable[[], Generation]) -> Item:
    """`latest` describes the last superblock that is known to have been written."""
    def read(name: str) -> None:
        written, stored = latest(), read_superblock(name)       # In this order, because the tablet may be in use.
        if stored.is_ready and written.is_after(stored.message):
            raise OutdatedSuperblock("the tablet metadata is older than the last one that was written", path=name)

    return file_item("superblock", path, read)


class BlockItems:
    """`superblock` returns the tablet's current one, which is the same object until it changes."""

    def __init__(self, superblock: Callable[[], pb.TabletSuperBlockPB], blocks: BlockManager) -> None:
        self._superblock, self._blocks = superblock, blocks
        self._key = blocks.directories.all[0].key
        self._seen: pb.TabletSuperBlockPB | None = None
        self._live: set[int] = set()

    def of(self, superblock: pb.TabletSuperBlockPB) -> Iterator[Item]:
        by_container: dict[str, list[int]] = defaultdict(list)
        for reference in live_references(superblock):
            block_id = reference.block_id
            yield Item(f"block {block_id:020d}", partial(self._verify_block, block_id),
                       partial(self._needed, [block_id]))
            if (path := self._blocks.find_path(block_id)) is not None and path.endswith(DATA_SUFFIX):
                by_container[path.removesuffix(DATA_SUFFIX) + METADATA_SUFFIX].append(block_id)
        for path, block_ids in by_container.items():
            yield Item(f"container {os.path.basename(path)}", partial(self._verify_records, path, block_ids),
                       partial(self._needed, block_ids))

    def _needed(self, block_ids: list[int]) -> set[int] | None:
        if (superblock := self._superblock()) is not self._seen:
            self._seen, self._live = superblock, {reference.block_id for reference in live_references(superblock)}
        return self._live.intersection(block_ids) or None

    def _verify_block(self, block_id: int, reader: DiskReader) -> None:
        block = self._blocks.open_block(block_id)
        block.close()
        reader.reload(block.path, 0, content_offset(self._key))
        reader.reload(block.path, block.offset, block.length)
        fd, cipher = open_data_file(block.path, self._key)
        try:
            name = f"block {block_name(block_id)} in {block.path}"
            open_column_file(BlockSource(fd, block.offset, block.length, name, cipher=cipher)).verify()
        finally:
            os.close(fd)

    def _verify_records(self, path: str, block_ids: list[int], reader: DiskReader) -> None:
        """Check that a restart would find the blocks. The container's other records are other tablets' concern."""
        reader.reload(path)
        with open(path, "rb") as file:
            stored = file.read()
        cipher = cipher_of(stored, path, self._key)
        data = decrypted(stored, cipher)
        lost = {block_id for block_id in self._needed(block_ids) or () if not _has_record(data, block_id, path)}
        if lost:
            records = survivors(parse_container(data, path, tolerant=True, start=content_offset(cipher)), data)
            lost -= fold(records, lambda: sys.maxsize, path).live.keys()
        if lost:
            raise NoSuchBlock(f"the record of block {block_name(min(lost))} is corrupt or missing", path=path)


def _has_record(data: bytes, block_id: int, path: str) -> bool:
    """Look only around the id's first occurrence, because thousands of tablets may share the container."""
    at = data.find(pb.BlockIdPB(id=block_id).SerializeToString())
    around = data[max(at - _RECORD_BYTES_MAX, 0):at + _RECORD_BYTES_MAX]
    return block_id in fold(survivors(None, around), lambda: sys.maxsize, path).live
