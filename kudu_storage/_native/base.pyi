import threading
from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Buffer, Callable, Hashable, Iterable
from types import TracebackType
from typing import Any, Final, Self, final

# -- base/arena.pyx ----------------------------------------------------------------------------------------------------
def make_spare_chunks() -> None:
    """Map 6 MiB for the arenas that grow next, so that the threads which fill them need not wait for the kernel."""

def drop_spare_chunks(size_bytes: int | None = None) -> None:
    """Return spare chunks of at least this size to the kernel, or all of them."""

def recycle_chunks(size_bytes_max: int) -> None:
    """From now on, keep the chunks of freed arenas as spares, up to this size. At first none are kept."""

def spare_chunk_bytes() -> int: ...

def arena_growth_bytes() -> int:
    """Return the size of all arenas that have outgrown their first chunk. All of it is resident."""

# -- base/awaited.pyx --------------------------------------------------------------------------------------------------
def awaited_ago_s(device: int) -> float: ...

# -- base/buffer_pool.pyx ----------------------------------------------------------------------------------------------
def kept_buffer_bytes() -> int:
    """What is kept for later."""

def drop_kept_buffers() -> None:
    """Give everything kept back to the C library."""

def limit_kept_buffers(size_bytes: int) -> None:
    """Keep no more than this from now on, and never more than 64 MiB."""

# -- base/build_info.pyx -----------------------------------------------------------------------------------------------
def build_info() -> dict[str, str | bool | None]: ...

# -- base/cipher.pyx ---------------------------------------------------------------------------------------------------
MAGIC: bytes
HEADER_BYTES: int

class FileCipher:
    """AES-CTR under the key of one file. Raises Unsupported if OpenSSL is not found."""

    def __new__(cls, secret: bytes) -> FileCipher: ...
    def apply(self, data: Buffer, offset: int) -> bytes:
        """Encrypt or decrypt the bytes at `offset` of the file. No offset may be encrypted twice."""

class ServerKey:
    """The key that wraps the key in each file's header. By default, new file keys have its size."""

    def __new__(cls, secret: bytes, file_key_bytes: int = 0) -> ServerKey: ...
    @property
    def file_key_bytes(self) -> int: ...
    def new_file(self) -> tuple[bytes, FileCipher]:
        """Return the header and the cipher of a new file, with a random key."""
    def cipher_of(self, header: bytes, path: str | None = None) -> FileCipher:
        """Return the cipher of the file that starts with `header`. Raises BadFormat, which names `path`."""
    def header_of(self, cipher: FileCipher) -> bytes:
        """Return the header that holds a file's key under this server key."""

def wrap_key(wrapping_key: bytes, secret: bytes) -> bytes:
    """Encrypt a key with AES Key Wrap (RFC 3394)."""

def unwrap_key(wrapping_key: bytes, wrapped: bytes) -> bytes | None:
    """Undo wrap_key(). Returns None if the wrapping key is not the right one."""

# -- base/crc32c.pyx ---------------------------------------------------------------------------------------------------
def crc32c(data: Buffer, crc: int = 0) -> int: ...
def crc32c_engine() -> str: ...
def crc32c_engines() -> tuple[str, ...]: ...
def use_crc32c_engine(name: str) -> str: ...

# -- base/disk.pyx -----------------------------------------------------------------------------------------------------
class Disk:
    """The file system. Its methods raise DiskError; those that may wait for the disk let other threads run."""

    def open(self, path: str, flags: int) -> int: ...
    def close(self, fd: int) -> None: ...
    def pwrite(self, fd: int, data: bytes, offset: int) -> None: ...
    def write(self, fd: int, data: Buffer, offset: int, path: str | None = None) -> None: ...
    def write_behind(self, fd: int, data: Buffer, offset: int, path: str | None = None) -> None: ...
    def is_awaited(self, device: int) -> bool: ...
    def sync(self, fd: int, path: str | None = None) -> None: ...
    def allocate(self, fd: int, offset: int, size: int, path: str | None = None) -> None: ...
    def punch_hole(self, fd: int, offset: int, size: int, path: str | None = None) -> None: ...
    def make_dir(self, path: str) -> None: ...
    def truncate(self, fd: int, size: int) -> None: ...
    def rename(self, source: str, target: str) -> None: ...
    def unlink(self, path: str) -> None: ...
    def sync_dir(self, path: str) -> None: ...
    def link(self, source: str, target: str) -> None: ...
    def exchange(self, one: str, other: str) -> None: ...
    def remove_dir(self, path: str) -> None: ...

# -- base/follow_ups.pyx -----------------------------------------------------------------------------------------------
def follow_up(loop: AbstractEventLoop, callback: Callable[[], object]) -> int:
    """loop.call_soon(), but within a native callback of that loop it is called when that ends."""

def with_follow_ups(loop: AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Call it, and then what it asked for by follow_up(). For a callback of the loop that is written in Python."""

# -- base/guarded_block.pyx --------------------------------------------------------------------------------------------
class GuardedBlock:
    """A subclass has `_require_unused()`, `_begin()`, `_commit()` and an idempotent `_release()`."""

    def __enter__(self) -> Self: ...
    def __exit__(self, kind: object, error: object, trace: object) -> None: ...

# -- base/heap.pyx -----------------------------------------------------------------------------------------------------
def tune_malloc(arena_count: int) -> None:
    """Make all threads share this many heaps, and keep freed memory for reuse until trim_malloc(). Call it before the
    first thread starts."""

def trim_malloc() -> None:
    """Return the free pages of all heaps to the kernel. Other threads cannot allocate from a heap meanwhile."""

def malloc_bytes() -> int:
    """Return the bytes that are allocated and not freed. It takes time in proportion to the number of free blocks."""

def python_growth_bytes() -> int:
    """Return by how much Python's arenas of small objects have grown since the first call, which starts the count."""

# -- base/in_place.pyx -------------------------------------------------------------------------------------------------
def is_on_btrfs(fd: int) -> bool: ...
def write_in_place(fd: int) -> bool:
    """Turn off copy-on-write for a file on btrfs. Returns False if it stays on, as it does unless the file is empty.

    The file must then grow to a whole block, because btrfs keeps a shorter one in its metadata, and always copies that.
    """
def reserve(fd: int, offset: int, size_bytes: int) -> None:
    """Allocate a range if the file system can and has the space. The file's size stays."""

# -- base/inheriting_disk.pyx ------------------------------------------------------------------------------------------
class InheritingDisk(Disk):
    """Its new files get this owner, mode and access control list. Where they cannot, they get fewer rights."""

    def __init__(self, user: int, group: int, mode: int, acl: bytes) -> None: ...

# -- base/lock_file.pyx ------------------------------------------------------------------------------------------------
@final
class LockFile:
    """An open file to be locked: flock() or fcntl() its `fd`. close() releases both kinds of lock.

    Raises OSError when it cannot be opened. In a child of a fork it is closed.
    """

    def __init__(self, path: str, flags: int, mode: int = 0o644) -> None: ...
    @property
    def fd(self) -> int:
        """-1: closed."""
    def close(self) -> None: ...
    def __enter__(self) -> LockFile: ...
    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None: ...

# -- base/payload.pyx --------------------------------------------------------------------------------------------------
def payload_bytes(payload: Buffer) -> bytes:
    """The payload as bytes. Raises WrongType for numbers, also numpy's, text, what is no buffer."""

def payload_list(payloads: Iterable[Buffer]) -> list[Buffer]:
    """The payloads of a batch, not looked at yet. Raises WrongType for one payload, a mapping, what has no items."""

# -- base/uninterrupted.pyx --------------------------------------------------------------------------------------------
class Uninterrupted:
    def __enter__(self) -> None: ...
    def __exit__(self, kind: object = None, error: object = None, trace: object = None) -> None: ...

@final
class NotReentered(Uninterrupted): ...

@final
class Interruptible:
    def __enter__(self) -> None: ...
    def __exit__(self, kind: object = None, error: object = None, trace: object = None) -> None: ...
    def check(self) -> None: ...
    def call_when_due(self, wake: Callable[[], object] | None) -> None: ...

def threads_are_greenlets() -> bool: ...
def finalizer[T](method: Callable[[T], None]) -> Callable[[T], None]: ...

uninterrupted: Uninterrupted
not_reentered: NotReentered
interruptible: Interruptible

# -- base/step_lock.pyx ------------------------------------------------------------------------------------------------
def may_yield() -> bool: ...

@final
class Gate:
    def release(self) -> None: ...
    def wait(self, timeout: float | None) -> bool: ...

@final
class StepLock:
    def __init__(self, what: str, *, held_long: bool = False) -> None: ...
    def acquire(self, blocking: bool = True, timeout: float = -1.0) -> bool: ...
    def release(self) -> None: ...
    @property
    def is_mine(self) -> bool: ...
    def check(self) -> None: ...
    def __enter__(self) -> bool: ...
    def __exit__(self, kind: object, error: object, trace: object) -> None: ...

class StepCondition(threading.Condition):
    def __init__(self) -> None: ...

@final
class StepEvent:
    def is_set(self) -> bool: ...
    def set(self) -> None: ...
    def wait(self, timeout: float | None) -> bool: ...

# -- base/thread_pool.pyx ----------------------------------------------------------------------------------------------
def pool_threads() -> tuple[int, int]: ...

# -- base/timer_wheel.pyx ----------------------------------------------------------------------------------------------
@final
class TimerWheel:
    """Expires keys at their deadlines, at most one tick late and never early. Used on one loop's thread.

    A timer for each RPC or proposal would cost more than the rest of its work. Keys are grouped by their deadline,
    rounded up to a tick, and share one timer. The keys of one tick expire in the order in which they were added.

    Args:
        loop: The event loop that runs the timer.
        time: Reads the clock of the deadlines. None stands for the kernel's monotonic clock.
        ticks_per_s: The resolution. It must be a power of two, so that the time of a tick is exact.
        on_expired: Called with each key that expires, after the key was removed.
    """

    def __init__(self, loop: AbstractEventLoop, time: Callable[[], float] | None, ticks_per_s: float,
                 on_expired: Callable[[Any], object]) -> None: ...
    def __len__(self) -> int: ...
    @property
    def timer(self) -> TimerHandle | None:
        """The loop's timer for the earliest tick, if one is set."""
    def add(self, key: Hashable, deadline: float) -> int:
        """Watch a deadline. Returns its tick, which `discard` needs."""
    def discard(self, key: Hashable, tick: int) -> None:
        """Stop watching a key. The timer stays set, and finds nothing to expire."""
    def clear(self) -> None:
        """Stop watching all keys. The wheel can be used again."""
    def close(self) -> None:
        """Stop for good and release `on_expired`, which usually forms a reference cycle with the wheel's owner."""

# -- encoding/codec.pyx ------------------------------------------------------------------------------------------------
def decompress(data: Buffer, codec: int, size: int) -> bytes: ...
def compress(data: Buffer, codec: int) -> bytes: ...

# -- encoding/fields.pyx -----------------------------------------------------------------------------------------------
def varint_field(number: int, value: int) -> bytes:
    """Encode a field that holds a boolean, or an integer that is not negative."""

def bytes_field(number: int, data: bytes | bytearray | memoryview) -> bytes:
    """Encode a length-delimited field: a string, bytes or a message."""

def field_prefix(number: int, size: int) -> bytes:
    """Encode the tag and the length of a length-delimited field, whose data is sent without being copied."""

# -- encoding/numbers.pyx ----------------------------------------------------------------------------------------------
def double_text(value: float) -> str:
    """The text of a 64-bit number; for tests."""

def float_text(value: float) -> str:
    """The text of a number that a 32-bit float holds exactly; for tests."""

# -- encoding/reals.pyx ------------------------------------------------------------------------------------------------
def double_of(digits: int, exponent: int) -> float:
    """The 64-bit number nearest to digits * 10**exponent; for tests. `digits` has 64 bits at most."""

def float_of(digits: int, exponent: int) -> float:
    """The 32-bit number nearest to it; for tests."""

# -- base/durations.pyx ------------------------------------------------------------------------------------------------
BOUNDS_S: Final[tuple[float, ...]]

@final
class Durations:
    def __init__(self, counts: Iterable[int] | None = None, total_s: float = 0.0) -> None: ...
    @property
    def counts(self) -> list[int]:
        """A copy: one for each bound, then one for all that took longer."""
    @property
    def count(self) -> int: ...
    @property
    def total_s(self) -> float: ...
    def add(self, seconds: float) -> None: ...
    def add_growth(self, before: Durations, now: Durations) -> None:
        """What another one has counted between two of its copies."""
    def copy(self) -> Durations: ...
    def bound_s(self, share: float) -> float | None:
        """The least bound that this share of them kept. None: there are none, or no bound is so high."""

# -- base/hybrid_clock.pyx ---------------------------------------------------------------------------------------------
LEAP_US_MAX: Final[int]
LOOK_US: Final[int]
PACE: Final[float]

def system_us() -> int: ...

class HybridClock:
    expects_references: bool
    def __init__(self, wall_us: Callable[[], int] = ..., *, elapsed_us: Callable[[], int] | None = None) -> None: ...
    @property
    def latest(self) -> int: ...
    def keep_bound(self, before_restart: int, raise_bound: Callable[[int], int] | None) -> None: ...
    def resume(self) -> int: ...
    def is_ahead_of(self, reference_us: int) -> bool: ...
    def is_far_ahead(self, timestamp: int) -> bool: ...
    @property
    def is_unconfirmed(self) -> bool: ...
    def is_held_back(self) -> bool: ...
    def time_us(self) -> int: ...
    def hold_at_latest(self) -> None: ...
    def hold_back(self, reference_us: int) -> None: ...
    def timestamp(self) -> int: ...
    def reading(self) -> int: ...
    def settle(self, timestamp: int) -> bool: ...
    def is_plausible(self, timestamp: int) -> bool: ...
    def observe(self, timestamp: int) -> None: ...
