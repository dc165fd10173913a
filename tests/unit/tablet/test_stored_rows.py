"""Rows of one flushed rowset by key, from files made by hand: what a tablet's own files would hardly show."""
import multiprocessing
import os
import threading
from concurrent.futures import ProcessPoolExecutor
from types import SimpleNamespace
from typing import Any

import pytest
from support.allocated import IS_REPORTED, finder_bytes
from support.files import cfiles
from support.files.blocks import column, one_column
from support.racing import together

from kudu_storage._native.rows import RowLayout, Snapshot
from kudu_storage._native.stores import (
    BlockCache,
    CFileReader,
    ColumnCursor,
    DeltaCells,
    DeltaMemStore,
    DeltaRun,
    encode_change,
)
from kudu_storage._native.tablet import DeltaFinder, KeyedStores, KeyFinder, PointReader, StoredRows
from kudu_storage.schema.schema import Schema
from kudu_storage.tablet.cfile.block_source import open_column_file
from kudu_storage.tablet.stores.delta_files import DeltaFile

ROWS = 50
SCHEMA = Schema((column("id", "INT32", is_key=True, nullable=False, id=0), column("c", "BINARY", nullable=False, id=1)))
TIME_MAX = 2**64 - 1


class Row(tuple[Any, ...]):
    __slots__ = ()


class Rows:
    """A rowset with the keys 0 to ROWS - 1, and column `c` from a file."""

    def __init__(self, cells: CFileReader, deltas: DeltaFinder) -> None:
        data = cfiles.written_column(one_column("INT32", *range(ROWS), nullable=False), value_index=True)
        keys = open_column_file(cfiles.memory_source(data))
        first, last = (bytes([0x80, 0, 0, number]) for number in (0, ROWS - 1))
        layout = RowLayout(SCHEMA)
        stored = StoredRows(layout, KeyFinder(keys, None, first, last), [keys, cells], [deltas], DeltaMemStore(ROWS))
        rowset = SimpleNamespace(id=1, row_count=ROWS, min_key=first, max_key=last,
                                 stored_rows=lambda layout, waits: stored)
        self._reader, self._stores = PointReader(layout, Row), KeyedStores([], [rowset], layout)

    def get(self, key: int) -> Any:
        return self._reader.get(self._stores, Snapshot(1000), key)


def redo_file(cells: DeltaCells, cache: BlockCache | None = None) -> DeltaFile:
    block = cells.take()

    def write(sink: Any) -> None:
        writer = cfiles.CFileWriter.for_deltas(sink)
        writer.append_block(block)
        writer.finish()

    reader = open_column_file(cfiles.memory_source(cfiles.written(write)), cache=cache)
    return DeltaFile(reader, undo=False, row_count=ROWS)


def test_a_file_named_both_as_a_column_and_as_deltas_is_read_as_each() -> None:
    """No tablet writes such a superblock; one that is copied from elsewhere may say so."""
    cells = DeltaCells(undo=False)
    for row in range(ROWS):
        cells.add(row, TIME_MAX, encode_change("UPDATE", {7: b"%d" % row}))
    file = redo_file(cells, BlockCache(1 << 20))
    rows = Rows(file.reader, DeltaFinder(file))
    expected = cfiles.all_cells(file.reader)
    for _ in range(3):                  # a block that is met again is read in another way
        assert [rows.get(key) for key in range(ROWS)] == list(enumerate(expected))


class LoadedTwice:
    """A delta file whose index two threads load at once; the second is done while the first reads on."""

    def __init__(self, file: DeltaFile) -> None:
        self.file, self.reader, self.undo, self.stats = file, file.reader, file.undo, file.stats
        self.loading = threading.Barrier(2)
        self.first_reads, self.second_reads = threading.Event(), threading.Event()
        self.second: int | None = None
        self.fillers: list[bytes] = []

    def leaf_rows(self) -> list[int]:
        if self.loading.wait(60) == 0:
            self.second = threading.get_ident()
            assert self.first_reads.wait(60)
        return self.file.leaf_rows()

    def decode(self, cursor: ColumnCursor, leaf: int) -> DeltaRun:
        if threading.get_ident() == self.second:
            self.second_reads.set()
        else:
            self.first_reads.set()
            assert self.second_reads.wait(60)
            # What the first thread's index was is taken by others now, if nobody kept it.
            size = 4 * len(self.file.leaf_rows())
            self.fillers += [b"\xff" * (size - 1) + bytes([number]) for number in range(100)]
        return self.file.decode(cursor, leaf)


def test_threads_that_load_the_index_of_a_delta_file_at_once_find_all_deltas() -> None:
    cells = DeltaCells(undo=False)
    for timestamp in range(60):
        cells.add(3, timestamp, encode_change("UPDATE", {1: b"%04d" % timestamp * 2000}))
    file = redo_file(cells)
    assert len(file.leaf_rows()) > 5
    base = cfiles.written_column(one_column("BINARY", *[b"base"] * ROWS, nullable=False))
    rows = Rows(open_column_file(cfiles.memory_source(base)), DeltaFinder(LoadedTwice(file)))
    found: list[Any] = []
    together(*[lambda: found.append(rows.get(3))] * 2)
    assert [(key, cell[:4]) for key, cell in found] == [(3, b"0059")] * 2


# -- memory ------------------------------------------------------------------------------------------------------------
@pytest.mark.real_time
@pytest.mark.skipif(not IS_REPORTED or "LD_PRELOAD" in os.environ,
                    reason="needs glibc's own malloc, which tells what is allocated")
def test_a_finder_caches_a_key_block_in_only_one_form() -> None:
    """A batch of writes may use a finder in each rowset, and the cache does not bound what those hold."""
    count = 100_000
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        assert 8 * count < process.submit(finder_bytes, count).result(120) < 12 * count
