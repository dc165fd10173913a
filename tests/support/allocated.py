"""What a process has from malloc. A spawned process imports this by its name: where tests ran before, their threads and
their garbage give memory back while another one counts.
"""
import ctypes
import gc

from support.files import cfiles
from support.files.blocks import one_column

from kudu_storage._native.stores import BlockCache
from kudu_storage._native.tablet import KeyFinder
from kudu_storage._native.wal import mapped_bytes
from kudu_storage.tablet.cfile.block_source import open_column_file

IS_REPORTED = hasattr(ctypes.CDLL(None), "mallinfo2")   # since glibc 2.33


class _MallocInfo(ctypes.Structure):
    """glibc's struct mallinfo2."""

    _fields_ = tuple((name, ctypes.c_size_t) for name in (
        "arena", "free_chunks", "fast_chunks", "maps", "mapped_bytes", "unused", "fast_bytes", "used_bytes",
        "free_bytes", "top_bytes"))


_ask = ctypes.CDLL(None).mallinfo2 if IS_REPORTED else None     # made once: making it takes memory, too
if _ask is not None:
    _ask.restype = _MallocInfo


def allocated_bytes() -> int:
    """Not given back yet, with the logs' batches that lie in huge pages."""
    assert _ask is not None
    info = _ask()
    return int(info.mapped_bytes + info.used_bytes) + mapped_bytes()


def finder_bytes(count: int) -> int:
    """What a finder keeps of a block with so many keys, once the cache has let go of it."""
    data = cfiles.written_column(one_column("INT64", *range(count), nullable=False), value_index=True, encoding=1,
                                 block_bytes=1 << 20)
    cache = BlockCache(64 << 20)
    reader = open_column_file(cfiles.memory_source(data), cache=cache)
    assert reader.block_count == 1
    first, some, last = ((number + 2**63).to_bytes(8, "big") for number in (0, 500, count - 1))
    finder = KeyFinder(reader, None, first, last)
    cache.forget(reader.block_cache_id)     # as at the end: opening put something there
    gc.collect()
    gc.disable()            # for good, in a process that does nothing else
    before = allocated_bytes()
    assert [finder.find_row(some) for _ in range(3)] == [500] * 3
    cache.forget(reader.block_cache_id)
    return allocated_bytes() - before
