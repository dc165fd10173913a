"""The memory of the server's process, as the kernel and the allocators count it."""
import os
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage._native.base import (
    arena_growth_bytes,
    malloc_bytes,
    python_growth_bytes,
    spare_chunk_bytes,
    trim_malloc,
    tune_malloc,
)
from kudu_storage._native.wal import mapped_bytes

_STATM: Final = "/proc/self/statm"
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")
_CORES_PER_HEAP: Final = 4


def resident_bytes() -> int:
    """Return the resident set size. It waits for no disk, but needs a file descriptor, and so may raise OSError."""
    return _sizes_of(Path(_STATM).read_bytes())[0]


def _sizes_of(statm: bytes) -> tuple[int, int]:
    """Return the resident bytes, and how many of them are mapped from files."""
    _, resident, shared, *_ = statm.split()
    return int(resident) * _PAGE_BYTES, int(shared) * _PAGE_BYTES


class Usage(NamedTuple):
    """The resident memory by allocator, in bytes."""

    resident: int
    code: int           # mapped from files: the interpreter and its libraries
    objects: int        # Python's small objects
    arenas: int         # the rows of MemRowSets and DeltaMemStores above 2 MiB, also if only scans hold them
    spare: int          # chunks for the next such rows
    allocated: int      # by malloc, and for the logs' batches in huge pages

    @property
    def slack(self) -> int:
        """What remains: free memory in malloc's heaps, but also thread stacks and small stores."""
        return max(0, self.resident - self.code - self.objects - self.arenas - self.spare - self.allocated)


class ProcessMemory:
    """Measures a process that runs only a server, and tunes its malloc. Create it before the first thread.

    Any thread may call it. It keeps its file open, so that it also works when no descriptor is left.
    """

    def __init__(self) -> None:
        # By default each thread gets a heap of its own, whose free memory no other thread can use.
        tune_malloc(max(1, len(os.sched_getaffinity(0)) // _CORES_PER_HEAP))
        trim_malloc()
        self._statm = os.open(_STATM, os.O_RDONLY | os.O_CLOEXEC)
        self._objects_at_start = 0
        self._objects_at_start = self.usage().slack

    def resident_bytes(self) -> int:
        return self._sizes()[0]

    def usage(self) -> Usage:
        """Measure all allocators. This walks malloc's free lists, so the event loop must not call it."""
        allocated = malloc_bytes() + mapped_bytes()
        resident, code = self._sizes()
        return Usage(resident, code, self._objects_at_start + python_growth_bytes(), arena_growth_bytes(),
                     spare_chunk_bytes(), allocated)

    def _sizes(self) -> tuple[int, int]:
        return _sizes_of(os.pread(self._statm, 256, 0))
