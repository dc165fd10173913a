"""Corrupt zone maps: a flipped bit is an error and never a wrong result, and no bytes make a scan leave its memory."""
import random
import struct
from contextlib import suppress

import pytest
from support.effort import bits_of, tries
from support.files import cfiles, zone_maps
from support.files.blocks import one_column

from kudu_storage._native.rows import ColumnBlock, ColumnTests, RowLayout
from kudu_storage._native.tablet import CandidateRows
from kudu_storage.errors import BadFormat, CorruptionError
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.tablet.cfile.block_source import open_column_file

ROWS, ZONE_ROWS, WANTED = 40, 4, 21
COLUMNS = {"INT32": one_column("INT32", *range(ROWS)), "DOUBLE": one_column("DOUBLE", *map(float, range(ROWS))),
           "STRING": one_column("STRING", *(f"{row:02}" + "x" * (row % 3 * 40) for row in range(ROWS)))}
each_column = pytest.mark.parametrize("block", COLUMNS.values(), ids=COLUMNS)


def candidates(block: ColumnBlock, data: bytes, first: int = 0) -> tuple[int, int]:
    """The rows of the file that a scan for one of the block's values reads."""
    reader = open_column_file(cfiles.memory_source(data))
    schema = Schema((ColumnSchema("c", reader.type, id=0),))
    tests = ColumnTests(schema, [(0, "eq", [block.cells(WANTED)[0] or b""])])
    rows = CandidateRows(RowLayout(schema), tests, ROWS, first, ROWS, ZONE_ROWS)
    rows.add_column(0, reader)
    return rows.next_batch(first, ROWS, ROWS)


@each_column
@pytest.mark.parametrize("compression", [1, 3])
def test_a_flipped_bit_in_the_map_or_the_footer_is_an_error(block: ColumnBlock, compression: int) -> None:
    data = cfiles.written_column(block, zone_rows=ZONE_ROWS, compression=compression)
    assert candidates(block, data) == (20, 24)
    for at in range(zone_maps.block_of(data)[0], len(data)):
        for bit in bits_of(at):
            with pytest.raises(CorruptionError):
                candidates(block, data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1:])


@each_column
def test_changed_maps_with_fitting_checksums_are_read_or_refused(block: ColumnBlock) -> None:
    data, rng = cfiles.written_column(block, zone_rows=ZONE_ROWS), random.Random(1)
    offset, size = zone_maps.block_of(data)
    for _ in range(tries(300)):
        changed, entry = bytearray(data), bytearray(zone_maps.footer_entry(data))
        if rng.random() < 0.5:
            cfiles.change_bytes(rng, changed, offset, offset + size - 4)
            struct.pack_into("<I", changed, offset + size - 4, cfiles.crc32c(bytes(changed[offset:offset + size - 4])))
        else:
            cfiles.change_bytes(rng, entry, 0, len(entry))
        with suppress(CorruptionError):
            start = rng.randrange(ROWS)
            first, end = candidates(block, zone_maps.with_footer_entry(bytes(changed), bytes(entry)), start)
            assert start <= first <= end <= ROWS


@each_column
def test_a_map_that_does_not_fit_its_file_is_refused(block: ColumnBlock) -> None:
    data = cfiles.written_column(block, zone_rows=ZONE_ROWS)
    entry = zone_maps.footer_entry(data)
    others = [entry[:1] + struct.pack("<I", zone_rows) + entry[5:] for zone_rows in (0, ZONE_ROWS - 1, ZONE_ROWS + 1)]
    for wrong in (*others, entry + b"\0", *(entry[:size] for size in range(1, len(entry)))):
        with pytest.raises(BadFormat, match="zone map"):
            candidates(block, zone_maps.with_footer_entry(data, wrong))


@each_column
def test_a_map_of_a_later_version_is_ignored(block: ColumnBlock) -> None:
    data = cfiles.written_column(block, zone_rows=ZONE_ROWS)
    assert candidates(block, zone_maps.with_footer_entry(data, b"\2 and anything")) == (0, ROWS)
