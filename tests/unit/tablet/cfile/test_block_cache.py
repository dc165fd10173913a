"""The block cache, driven by readers: bounded, scan-resistant, safe to share."""
import threading

import pytest
from support.files import cfiles
from support.files.blocks import one_column

from kudu_storage._native.stores import BlockCache, CFileReader, ColumnCursor
from kudu_storage.errors import BadChecksum, InvalidArgument
from kudu_storage.tablet.cfile.block_source import BlockSource, open_column_file

ROWS = 20_000
FILE = cfiles.written_column(one_column("INT64", *range(ROWS), nullable=False), encoding=1, block_bytes=4096)


def reader_with(cache: BlockCache | None, file: bytes = FILE, cache_id: int | None = None) -> CFileReader:
    made = cfiles.memory_source(file)
    return open_column_file(BlockSource(made.fd, 0, len(file), "memory", made.owner, cache_id), cache=cache)


def test_a_block_is_read_once() -> None:
    cache = BlockCache(1 << 20)
    reader = reader_with(cache)
    first = cfiles.all_cells(reader)
    misses = cache.stats()["misses"]
    assert cfiles.all_cells(reader) == first
    assert cache.stats()["misses"] == misses and cache.stats()["hits"] >= reader.block_count
    cache.check()


def test_the_cache_never_exceeds_its_capacity() -> None:
    cache = BlockCache(50_000)
    reader = reader_with(cache)
    for first in range(0, ROWS, 100):
        ColumnCursor(reader).read_block(first, 100)
        assert cache.stats()["bytes"] <= 50_000
        cache.check()
    assert cache.stats()["evicted"] > 0


def test_a_scan_does_not_evict_frequently_read_blocks() -> None:
    cache = BlockCache(60_000)
    reader = reader_with(cache)
    for _ in range(3):
        ColumnCursor(reader).read_block(0, 2000)
    hot = cache.stats()
    cfiles.all_cells(reader)
    before = cache.stats()
    assert before["evicted"] > hot["evicted"]
    ColumnCursor(reader).read_block(0, 2000)
    assert cache.stats()["misses"] == before["misses"]
    cache.check()


def test_hot_dictionaries_leave_space_for_new_blocks() -> None:
    cache = BlockCache(200_000)
    words = cfiles.written_column(one_column("STRING", *(f"{row:0200}" for row in range(100)), nullable=False))
    for reader in [reader_with(cache, words) for _ in range(20)]:
        for _ in range(2):
            ColumnCursor(reader).read_block()
            cache.check()
    assert cache.stats()["protected_bytes"] > 100_000
    reader = reader_with(cache)
    ColumnCursor(reader).read_block(0, 4000)
    misses = cache.stats()["misses"]
    ColumnCursor(reader).read_block(0, 4000)
    assert cache.stats()["misses"] == misses


def test_readers_of_one_file_share_and_those_of_others_do_not() -> None:
    cache = BlockCache(1 << 20)
    cfiles.all_cells(reader_with(cache, cache_id=7))
    misses = cache.stats()["misses"]
    cfiles.all_cells(reader_with(cache, cache_id=7))
    assert cache.stats()["misses"] == misses
    cfiles.all_cells(reader_with(cache, cache_id=8))
    assert cache.stats()["misses"] == 2 * misses


def test_a_deleted_file_is_forgotten() -> None:
    cache = BlockCache(1 << 20)
    for cache_id in (7, 8):
        cfiles.all_cells(reader_with(cache, cache_id=cache_id))
    half = cache.stats()["blocks"] // 2
    cache.forget(7)
    assert cache.stats()["blocks"] == half
    cache.check()


@pytest.mark.parametrize("capacity", [0, 10, 5000])
def test_a_cache_too_small_for_a_block_keeps_none_and_reading_works(capacity: int) -> None:
    cache = BlockCache(capacity)
    assert len(cfiles.all_cells(reader_with(cache))) == ROWS
    cache.check()


def test_corrupt_blocks_are_never_cached() -> None:
    cache = BlockCache(1 << 20)
    corrupted = bytearray(FILE)
    corrupted[100] ^= 1
    reader = reader_with(cache, bytes(corrupted))
    for _ in range(2):
        with pytest.raises(BadChecksum):
            ColumnCursor(reader).read_block(0, 1)


def test_threads_share_a_reader_and_a_small_cache() -> None:
    cache = BlockCache(30_000)
    reader = reader_with(cache)
    expected = cfiles.all_cells(reader)
    wrong: list[int] = []

    def scan(start: int) -> None:
        cursor = ColumnCursor(reader)
        for first in [*range(start, ROWS, 997), *range(0, start, 997)]:
            count = min(600, ROWS - first)
            if cfiles.cells_of(cursor.read_block(first, count)) != expected[first:first + count]:
                wrong.append(first)

    threads = [threading.Thread(target=scan, args=(start,)) for start in (0, 5000, 9000, 15_000)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not wrong
    cache.check()


def test_an_invalid_capacity_is_refused() -> None:
    with pytest.raises(InvalidArgument):
        BlockCache(-1)
