
from kudu_storage._native.base.cipher import FileCipher
from kudu_storage._native.cfile.block_cache import BlockCache
from kudu_storage.schema.types import ColumnType

ENCODINGS: dict[int, str]
COMPRESSIONS: dict[int, str]

class MeteredBlockCache(BlockCache):
    """A block cache whose stats() also have `inserts`, `hits_caching` and `misses_caching`."""

def bytes_read() -> int:
    """Bytes that this process has read from column files."""

def thread_reads() -> tuple[int, int]:
    """Bytes of blocks that the calling thread found in a cache so far, and of those that it read from files."""

def set_thread_caching(on: bool) -> None:
    """Whether blocks that the calling thread reads are put into the cache, as they are at first."""

def set_thread_allowance(size_bytes: int) -> None:
    """Keep the calling thread from waiting for blocks, or with 0 let it wait again.

    It may then fetch less than `size_bytes` of blocks, from the block cache or the kernel's page cache. Any other fetch
    raises BlockingIOError. Opening a file still waits.
    """

def thread_has_allowance() -> bool: ...

class CFileReader:
    """One column file, read-only; safe to share between threads (each takes a cursor of its own)."""

    name: str | None
    type: ColumnType
    metadata: dict[str, bytes]
    def __init__(self, fd: int, offset: int, length: int, *, name: str | None = None, owner: object = None,
                 cache: BlockCache | None = None, file_id: int | None = None,
                 cipher: FileCipher | None = None) -> None:
        """Open the file that is `length` bytes at `offset` of `fd`; `owner` is kept alive, and with it the descriptor.

        Where the owner has a method `failed`, as blocks have, it says what a failed read is to raise.

        `file_id` names the file in the cache (a new number if None). Raises ForeignFile, Truncated, BadChecksum,
        BadFormat, LimitExceeded, NewerVersion, or Unsupported (arrays).
        """
    def prepare_rows(self) -> int: ...
    def prepare_keys(self) -> int: ...
    @property
    def num_values(self) -> int: ...
    @property
    def is_nullable(self) -> bool: ...
    @property
    def encoding(self) -> str: ...
    @property
    def compression(self) -> str: ...
    @property
    def has_value_index(self) -> bool: ...
    @property
    def has_positional_index(self) -> bool: ...
    @property
    def block_cache_id(self) -> int: ...
    @property
    def block_count(self) -> int: ...
    def block_rows(self) -> list[int]: ...
    def verify(self) -> None: ...
    def block_pointers(self) -> list[tuple[int, int]]: ...
    def index_keys(self) -> list[bytes]: ...
    def dictionary_values(self) -> list[bytes]: ...
