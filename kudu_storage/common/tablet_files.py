"""The files that a tablet copy transfers, and their identifiers. Pure."""
from enum import Enum
from typing import NamedTuple


class FileKind(Enum):
    """The kind of a tablet's file, which also determines what its number means."""

    BLOCK = "block"                 # of a rowset; its block id
    SEGMENT = "log segment"         # its sequence number
    SUPERBLOCK = "superblock"       # 0


class FileId(NamedTuple):
    """One file of one tablet."""

    kind: FileKind
    number: int = 0

    def __str__(self) -> str:
        return f"{self.kind.value} {self.number}" if self.number else self.kind.value


SUPERBLOCK = FileId(FileKind.SUPERBLOCK)
# The result tracker's file. Kudu's RPCs have no file kind for it, so it travels as segment 0, which no log has.
WRITE_RESULTS = FileId(FileKind.SEGMENT, 0)


def block(block_id: int) -> FileId:
    return FileId(FileKind.BLOCK, block_id)


def segment(sequence: int) -> FileId:
    return FileId(FileKind.SEGMENT, sequence)
