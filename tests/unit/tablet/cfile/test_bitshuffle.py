"""Bitshuffle against the slow twin, on every engine that this CPU has."""
import random
import struct
from collections.abc import Iterator

import lz4.block
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.files import cfiles

from kudu_storage._native.stores import bitshuffle_engines, decode_bitshuffle, encode_bitshuffle, use_bitshuffle_engine
from kudu_storage.errors import BadFormat

WIDTHS = [1, 2, 4, 8, 16]


@pytest.fixture(params=bitshuffle_engines())
def engine(request: pytest.FixtureRequest) -> Iterator[str]:
    before = use_bitshuffle_engine(request.param)
    yield request.param
    use_bitshuffle_engine(before)


def elements(width: int, count: int, seed: int = 1) -> bytes:
    """Some runs, some noise."""
    source = random.Random(seed)
    return b"".join(source.choice([bytes(width), source.randbytes(width),
                                   b"\x01" + bytes(width - 1)]) for _ in range(count))


@pytest.mark.parametrize("width", WIDTHS)
@pytest.mark.parametrize("count", [0, 1, 7, 8, 9, 255, 256, 263, 1000, 2056])
def test_the_slow_twin_reads_what_is_written(engine: str, width: int, count: int) -> None:
    data = elements(width, count)
    block = encode_bitshuffle(data, width, 77)
    assert cfiles.shuffled(block) == ([data[i:i + width] for i in range(0, len(data), width)], 77)


@pytest.mark.parametrize("width", WIDTHS)
@pytest.mark.parametrize("count", [0, 1, 8, 100, 8192, 20_003])
def test_bitshuffle_round_trips(engine: str, width: int, count: int) -> None:
    data = elements(width, count, seed=count)
    assert decode_bitshuffle(encode_bitshuffle(data, width)) == data


@pytest.mark.parametrize("width", WIDTHS)
def test_engines_write_the_same_bytes(width: int) -> None:
    data = elements(width, 3001)
    blocks = set()
    for name in bitshuffle_engines():
        before = use_bitshuffle_engine(name)
        blocks.add(encode_bitshuffle(data, width))
        use_bitshuffle_engine(before)
    assert len(blocks) == 1


@given(st.sampled_from(WIDTHS), st.integers(0, 5000), st.integers(0, 5000))
def test_any_range_can_be_read(width: int, first: int, count: int) -> None:
    data = elements(width, 5000)
    count = min(count, 5000 - first)
    block = encode_bitshuffle(data, width)
    assert decode_bitshuffle(block, first, count) == data[first * width:(first + count) * width]


def test_a_range_outside_is_refused() -> None:
    block = encode_bitshuffle(bytes(40), 4)
    for first, count in [(0, 11), (11, 0), (10, 1), (2**40, 1)]:
        with pytest.raises(BadFormat):
            decode_bitshuffle(block, first, count)


def test_cut_blocks_are_refused_at_every_length() -> None:
    block = encode_bitshuffle(elements(4, 300), 4)
    for length in range(len(block)):
        with pytest.raises(BadFormat):
            decode_bitshuffle(block[:length])


@pytest.mark.parametrize("field", range(5))
@pytest.mark.parametrize("value", [0, 3, 2**31, 2**32 - 1])
def test_a_header_that_lies_is_refused_or_harmless(field: int, value: int) -> None:
    data = elements(4, 300)
    block = bytearray(encode_bitshuffle(data, 4))
    block[4 * field:4 * field + 4] = value.to_bytes(4, "little")
    if field == 0:      # the ordinal is the reader's business
        assert decode_bitshuffle(block) == data
    else:
        with pytest.raises(BadFormat):
            decode_bitshuffle(block)


@pytest.mark.parametrize("width", WIDTHS)
def test_single_elements_are_read_from_the_bit_rows(width: int) -> None:
    count = 8192 // width + 21
    data = random.Random(width).randbytes(count * width)
    block = encode_bitshuffle(data, width)
    for first in (*range(9), *range(count - 30, count - 2)):
        assert decode_bitshuffle(block, first, 3) == data[first * width:(first + 3) * width]


def one_chunk(compressed: bytes, size: int) -> bytes:
    """A block of `size` one-byte elements."""
    return struct.pack("<5I", 0, size, 24 + len(compressed), size, 1) + struct.pack(">I", len(compressed)) + compressed


@pytest.mark.parametrize("mode", ["default", "high_compression"])
def test_chunks_decompress_as_with_liblz4(mode: str) -> None:
    rng = random.Random(1)
    for period in (*range(1, 20), 31, 32, 33, 300):
        rows = b"".join(rng.randbytes(rng.randrange(20)) + (rng.randbytes(period) * 400)[:period + length]
                        for length in (4, 15, 16, 17, 19, 32, 33, 274, 300))
        rows += bytes(-len(rows) % 8)
        block = one_chunk(lz4.block.compress(rows, mode=mode, store_size=False), len(rows))
        assert decode_bitshuffle(block) == b"".join(cfiles.shuffled(block)[0])


@pytest.mark.parametrize("compressed", [
    b"\x70abcdefg", b"\x90abcdefghi", b"\x80abcdefg", b"\xf0\xff", b"\x80abcdefgh\0", b"\x13a\0\0\0",
    b"\x13a\2\0\0", b"\x14a\1\0\0", b"\x1fa\1\0\xff", b"\x13a\1\0",
], ids=["short", "long", "cut literals", "cut length", "cut offset", "offset 0", "offset before the start",
        "long match", "cut match length", "no last literals"])
def test_a_chunk_that_is_not_valid_lz4_of_its_size_is_refused(compressed: bytes) -> None:
    assert len(decode_bitshuffle(one_chunk(b"\x13a\1\0\0", 8))) == 8
    with pytest.raises(BadFormat, match="does not decompress"):
        decode_bitshuffle(one_chunk(compressed, 8))
