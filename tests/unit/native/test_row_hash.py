"""The hash of rows: against a plain SipHash, and on the differences that Kudu's checksum misses."""
import struct
from typing import Any

import pytest
from hypothesis import given
from support.corruptions import CORRUPT_ROWS, ROWS, SCHEMA
from support.files.blocks import ALL_TYPES, one_column, rows_of

from kudu_storage._native.rows import ColumnBlock, checksum, row_hash
from kudu_storage.table.row_digest import RowDigest

MASK = 2**64 - 1


def siphash(data: bytes) -> int:
    """SipHash-1-3 with 128 bits and a key of zeros, of whole words."""
    v = list(struct.unpack(">4Q", b"somepseudorandomlygeneratedbytes"))

    def rounds(count: int) -> int:
        for _ in range(count):
            for a, b, bits, turns in ((0, 1, 13, True), (2, 3, 16, False), (0, 3, 21, False), (2, 1, 17, True)):
                v[a] = (v[a] + v[b]) & MASK
                v[b] = ((v[b] << bits | v[b] >> 64 - bits) & MASK) ^ v[a]
                if turns:
                    v[a] = (v[a] << 32 | v[a] >> 32) & MASK
        return v[0] ^ v[1] ^ v[2] ^ v[3]

    v[1] ^= 0xEE
    for word, in struct.iter_unpack("<Q", data + bytes(7) + bytes([len(data) % 256])):
        v[3] ^= word
        rounds(1)
        v[0] ^= word
    v[2] ^= 0xEE
    low = rounds(3)
    v[1] ^= 0xDD
    return rounds(3) << 64 | low


def plain_hash(block: ColumnBlock) -> int:
    def encoded(cell: bytes | None) -> bytes:
        return bytes(8) if cell is None else struct.pack("<Q", len(cell) + 1) + cell + bytes(-len(cell) % 8)

    return sum(siphash(b"".join(map(encoded, block.cells(row)))) for row in range(len(block))) % 2**128


def digest(*parts: list[Any]) -> RowDigest:
    return RowDigest.of(ColumnBlock.from_tuples(SCHEMA, part) for part in parts)


def test_a_row_has_the_hash_that_openssl_computes() -> None:
    """The value is that of `openssl mac SIPHASH`, with c-rounds:1 and d-rounds:3, for the row's 16 bytes."""
    assert row_hash(one_column("BINARY", b"abc")).to_bytes(16, "little").hex() == "18c062e656def212f2a0508fb4d80169"


@pytest.mark.slow
@given(rows_of(ALL_TYPES))
def test_the_hash_is_the_sum_over_rows_of_the_siphash_of_their_cells(rows: list[tuple[Any, ...]]) -> None:
    block = ColumnBlock.from_tuples(ALL_TYPES, rows)
    assert row_hash(block) == plain_hash(block)


def test_cells_of_any_size_count_in_full() -> None:
    block = one_column("BINARY", None, *(bytes(range(size)) for size in (*range(18), 255)), b"x" * 5000)
    assert row_hash(block) == plain_hash(block)


def test_rows_may_come_in_any_order_and_in_any_blocks() -> None:
    assert digest(ROWS) == digest(ROWS[700:], [], ROWS[:700][::-1]) != digest() == digest([])


def test_a_row_that_is_repeated_does_not_cancel_out() -> None:
    assert digest([ROWS[0], ROWS[0], ROWS[2]]) != digest([ROWS[1], ROWS[1], ROWS[2]])


def test_each_corruption_gives_a_hash_of_its_own() -> None:
    assert len({digest(rows).hash for rows in (ROWS, *CORRUPT_ROWS.values())}) == 1 + len(CORRUPT_ROWS)


@pytest.mark.parametrize("name", ["a flag in every row", "one bit in every other row", "two columns swapped",
                                  "values swapped between all neighbors", "negative zero"])
def test_kudus_checksum_misses_regular_corruption(name: str) -> None:
    assert len({checksum(ColumnBlock.from_tuples(SCHEMA, rows)) for rows in (ROWS, CORRUPT_ROWS[name])}) == 1
