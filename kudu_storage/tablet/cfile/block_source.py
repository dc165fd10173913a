"""The location of a block's bytes: a range of an open file, as block stores provide it."""
from dataclasses import dataclass, field

from kudu_storage._native.base import FileCipher
from kudu_storage._native.stores import BlockCache, CFileReader
lazy from kudu_storage.fs.blocks.manager import ReadableBlock


@dataclass(frozen=True, slots=True)
class BlockSource:
    """`length_bytes` at `offset` of `fd`. `owner` keeps the descriptor open for as long as a reader lives."""

    fd: int
    offset: int
    length_bytes: int
    path: str | None = None
    owner: object = field(default=None, repr=False)
    cache_id: int | None = None     # unique in the process; None: each reader has blocks of its own in the cache
    cipher: FileCipher | None = field(default=None, repr=False)

    @classmethod
    def of(cls, block: ReadableBlock, name: str | None = None) -> BlockSource:
        """Return the location of an open block. In errors, `name` replaces the path of its file."""
        return cls(block.fd, block.offset, block.length, name or block.path, block, cipher=block.cipher)


def open_column_file(source: BlockSource, *, cache: BlockCache | None = None) -> CFileReader:
    """Open a reader of the column file in `source`. Raises as CFileReader does."""
    return CFileReader(source.fd, source.offset, source.length_bytes, name=source.path, owner=source.owner, cache=cache,
                       file_id=source.cache_id, cipher=source.cipher)
