"""The hidden file beside a tablet's log that describes its latest superblock (superblock_age.py).

Its number is the superblock's generation. Kudu drops that from a superblock, so the file's details are the ids of the
flushed stores, which Kudu keeps: the last MemRowSet, then each rowset and its last DeltaMemStore; i64, little-endian.
"""
import os
import struct
from itertools import chain
from typing import NamedTuple, Self

from kudu_storage.common.protos import pb
from kudu_storage.fs.files import kinds
from kudu_storage.tablet.stores.superblock_extras import extras_of
from kudu_storage.wal.number_file import NumberFile


def generation_file(log_directory: str | os.PathLike[str]) -> NumberFile:
    """Read the file. Raises OSError."""
    return NumberFile(kinds.GENERATION.path(log_directory))


class Generation(NamedTuple):
    """The contents of the file. `stores` is empty if they are not recorded, as by release 0.5."""

    number: int = 0
    stores: bytes = b""

    @classmethod
    def of_file(cls, file: NumberFile) -> Self:
        return cls(file.number, file.details)

    @classmethod
    def of_superblock(cls, superblock: pb.TabletSuperBlockPB) -> Self:
        return cls(extras_of(superblock).generation, _FlushedStores.of(superblock).encode())

    def is_after(self, superblock: pb.TabletSuperBlockPB) -> bool:
        """Whether the superblock is known to be older than the one that this describes."""
        extras = extras_of(superblock)
        if extras.ListFields() and self.number > extras.generation:
            return True
        return bool(self.stores) and _FlushedStores.decode(self.stores).are_after(_FlushedStores.of(superblock))


class _FlushedStores(NamedTuple):
    mrs_id: int
    dms_ids: dict[int, int]     # by rowset id

    @classmethod
    def of(cls, superblock: pb.TabletSuperBlockPB) -> Self:
        return cls(superblock.last_durable_mrs_id,
                   {rowset.id: rowset.last_durable_dms_id for rowset in superblock.rowsets})

    @classmethod
    def decode(cls, data: bytes) -> Self:
        mrs_id, *ids = struct.unpack(f"<{len(data) // 8}q", data)
        return cls(mrs_id, dict(zip(ids[::2], ids[1::2], strict=True)))

    def encode(self) -> bytes:
        ids = [self.mrs_id, *chain.from_iterable(self.dms_ids.items())]
        return struct.pack(f"<{len(ids)}q", *ids)

    def are_after(self, other: _FlushedStores) -> bool:
        if self.mrs_id != other.mrs_id:
            return self.mrs_id > other.mrs_id
        if any(dms_id > other.dms_ids.get(rowset_id, dms_id) for rowset_id, dms_id in self.dms_ids.items()):
            return True
        # Only a compaction adds rowsets without a flush, and its outputs have higher ids than its inputs. A superblock
        # that merely lacks rowsets is not older: they may have been deleted, also by Kudu's `tmeta delete_rowsets`.
        inputs, outputs = other.dms_ids.keys() - self.dms_ids.keys(), self.dms_ids.keys() - other.dms_ids.keys()
        return bool(inputs) and (not outputs or max(outputs) > max(inputs))
