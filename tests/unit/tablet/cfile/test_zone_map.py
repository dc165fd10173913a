"""The zone map that a column file's writer adds: its entries, its size, and that it changes nothing else."""
import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.effort import tries
from support.files import cfiles, zone_maps
from support.files.blocks import cells, one_column

from kudu_storage._native.stores import ZONE_MAP_KEY, CFileWriter
from kudu_storage.common.limits import ZONE_MAP_BYTES_MAX
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema import types
from kudu_storage.tablet.cfile.block_source import open_column_file

BINARY = types.BY_NAME["BINARY"]
# They differ only in their ends, which lie on both sides of a bound's length and of each eighth byte.
ALIKE = st.builds(lambda byte, size, end: byte * size + end, st.sampled_from([b"\0", b"\xff"]),
                  st.sampled_from([0, 6, 8, 15, 62, 64]), st.binary(max_size=3))


@pytest.mark.parametrize("kind", types.BY_NAME)
@settings(max_examples=tries(60))
@given(data=st.data())
def test_a_map_has_the_bounds_of_each_zone_and_changes_nothing_else(kind: str, data: st.DataObject) -> None:
    values = data.draw(st.lists(st.none() | (ALIKE if kind == "BINARY" else cells(kind)), min_size=1, max_size=24))
    zone_rows, column_type = data.draw(st.sampled_from([1, 3, 8, 24])), types.BY_NAME[kind]
    block = one_column(kind, *values, nullable=True)
    options: dict[str, Any] = {"compression": data.draw(st.sampled_from([1, 3, 4])), "block_bytes": 512}
    written, stored = cfiles.written_column(block, zone_rows=zone_rows, **options), cfiles.cells_of(block)
    whole, zones = zone_maps.read_slowly(column_type, written)
    assert whole == zone_maps.zone_of(column_type, stored)
    assert (zones or [whole]) == [zone_maps.zone_of(column_type, stored[first:first + zone_rows])
                                  for first in range(0, len(stored), zone_rows)]
    assert zone_maps.with_footer_entry(written, None) == cfiles.written_column(block, **options)


def test_the_bounds_of_strings_are_right_whatever_prefixes_they_share() -> None:
    rng, values = random.Random(1), []
    for _ in range(tries(2000)):
        stem = bytes(rng.choices(b"\0\1", k=70))
        sizes = rng.choices(range(70), k=2)
        values += [stem[:rng.choice(sizes)] + bytes(rng.choices(b"\0\0\1", k=rng.randrange(12))) for _ in range(5)]
    _, zones = zone_maps.read_slowly(BINARY, cfiles.written_column(one_column("BINARY", *values), zone_rows=5))
    assert zones == [zone_maps.zone_of(BINARY, values[first:first + 5]) for first in range(0, len(values), 5)]


def test_cells_that_the_map_has_not_seen_are_refused() -> None:
    with pytest.raises(InvalidArgument, match="zone map"):
        cfiles.written_strings(lambda sink: CFileWriter(sink, BINARY, zone_rows=4), [b"a"])


def test_long_strings_make_no_long_map() -> None:
    values = [bytes([65 + i]) * 100_000 for i in range(4)]
    written = cfiles.written_column(one_column("BINARY", *values), zone_rows=2)
    assert len(zone_maps.footer_entry(written)) < 150
    assert zone_maps.block_of(written)[1] < 2 * 150


def test_a_file_with_too_many_zones_has_only_its_overall_bounds() -> None:
    values = [b"%064d" % i for i in range(ZONE_MAP_BYTES_MAX // 128)]
    written = cfiles.written_column(one_column("BINARY", *values), encoding=2, zone_rows=1)
    assert zone_maps.read_slowly(BINARY, written) == (zone_maps.zone_of(BINARY, values), [])


def test_a_file_without_rows_has_no_map() -> None:
    written = cfiles.written_strings(lambda sink: CFileWriter(sink, BINARY, zone_rows=4), [])
    assert ZONE_MAP_KEY not in open_column_file(cfiles.memory_source(written)).metadata
