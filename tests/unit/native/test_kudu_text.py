"""Rows as Kudu prints them: the native writer against schema/cell_text.py, cell by cell."""
import locale
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.locales import compile_locale

from kudu_storage._native.rows import ColumnBlock, kudu_text_pieces, restored
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.cell_text import row_text
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME

FIXED = {name: kind.width_bytes for name, kind in BY_NAME.items() if kind.width_bytes}
SCHEMA = Schema(tuple(ColumnSchema(f"{name} é", kind, nullable=True, precision=9, length=9)
                      for name, kind in BY_NAME.items()))


def lines(block: ColumnBlock, piece_bytes: int = 1 << 20) -> list[str]:
    return b"".join(kudu_text_pieces(block, piece_bytes)).decode("utf-8", "surrogateescape").split("\n")[:-1]


def block_of(kind: str, cells: list[bytes]) -> ColumnBlock:
    schema = Schema((ColumnSchema("c", BY_NAME[kind]),))
    if BY_NAME[kind].width_bytes:
        return restored(schema, len(cells), [(None, b"".join(cells), b"")])
    ends = [0]
    for cell in cells:
        ends.append(ends[-1] + len(cell))
    return restored(schema, len(cells), [(None, struct.pack(f"<{len(ends)}i", *ends), b"".join(cells))])


def expected(kind: str, cells: list[bytes]) -> list[str]:
    schema = Schema((ColumnSchema("c", BY_NAME[kind]),))
    return [row_text(schema, {0: cell}) for cell in cells]


@pytest.mark.parametrize("kind", FIXED)
@given(data=st.data())
def test_any_bits_of_a_fixed_cell_print_as_the_slow_twin_has_them(kind: str, data: st.DataObject) -> None:
    width = FIXED[kind]
    near = st.integers(-(1 << 8 * width - 1), (1 << 8 * width - 1) - 1).map(
        lambda number: number.to_bytes(width, "little", signed=True))
    cell = st.sampled_from([b"\0", b"\1"]) if kind == "BOOL" else st.binary(min_size=width, max_size=width) | near
    cells = data.draw(st.lists(cell, max_size=20))
    assert lines(block_of(kind, cells)) == expected(kind, cells)


@pytest.mark.parametrize("kind", ["STRING", "VARCHAR", "BINARY"])
@given(cells=st.lists(st.binary(max_size=30) | st.text(max_size=20).map(str.encode)
                      | st.text("af09gG\x01\x7f'\"\\\n\t\r\xff").map(lambda text: text.encode("latin-1")), max_size=10))
def test_any_bytes_of_a_text_print_as_the_slow_twin_has_them(kind: str, cells: list[bytes]) -> None:
    assert lines(block_of(kind, cells)) == expected(kind, cells)


@pytest.mark.parametrize("number", [
    0, 1, -1, 10**19, 2**64 - 1, 2**64, 10**20, 10**20 + 5, -(10**20), 12345 * 10**20 + 7 * 10**9, 10**38 - 1,
    -(2**127)])
def test_decimals_above_64_bits_lose_zeros_as_in_kudu(number: int) -> None:
    cell = number.to_bytes(16, "little", signed=True)
    assert lines(block_of("DECIMAL128", [cell])) == expected("DECIMAL128", [cell])


def test_rows_have_all_columns_and_null_is_a_word() -> None:
    row = [None] * len(SCHEMA)
    block = ColumnBlock.from_tuples(SCHEMA, [row])
    (line,) = lines(block)
    assert line == row_text(SCHEMA, dict.fromkeys(range(len(SCHEMA)))) and line.count("=NULL") == len(SCHEMA)
    assert lines(ColumnBlock.from_tuples(Schema(()), [(), ()])) == ["()", "()"]


def test_pieces_hold_whole_rows() -> None:
    block = block_of("INT64", [number.to_bytes(8, "little") for number in range(1000)])
    pieces = list(kudu_text_pieces(block, 50))
    assert len(pieces) > 100 and all(piece.endswith(b")\n") for piece in pieces)
    assert b"".join(pieces) == b"".join(kudu_text_pieces(block, 1 << 20))
    with pytest.raises(InvalidArgument):
        next(kudu_text_pieces(block, 0))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["de_DE", "ps_AF"])
def test_numbers_have_a_point_in_every_locale(name, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("LOCPATH", compile_locale(name, "UTF-8", tmp_path))
    before = locale.setlocale(locale.LC_NUMERIC)
    try:
        locale.setlocale(locale.LC_NUMERIC, name)
        assert locale.localeconv()["decimal_point"] != "."
        cells = [struct.pack("<d", value) for value in (-1.5, 0.1, 1e300)]
        assert lines(block_of("DOUBLE", cells)) == ["(double c=-1.5)", "(double c=0.1)", "(double c=1e+300)"]
        assert lines(block_of("FLOAT", [struct.pack("<f", 0.3)])) == ["(float c=0.3)"]
    finally:
        locale.setlocale(locale.LC_NUMERIC, before)
