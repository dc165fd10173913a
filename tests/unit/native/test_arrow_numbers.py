"""Numbers of Arrow's types as cells: the native conversion against the Python one, value by value."""
import random
import struct
from decimal import Decimal

import pytest

from kudu_storage._native.base import float_text
from kudu_storage._native.rows import converted
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema import types
from kudu_storage.schema.arrow_types import REALS, SIGNED, UNSIGNED, cell_words, decimal_of, type_words
from kudu_storage.schema.raw_cells import cell_of
from kudu_storage.schema.schema import ColumnSchema

COLUMNS = [*(ColumnSchema("c", types.BY_NAME[name]) for name in ("INT8", "INT16", "INT32", "INT64", "FLOAT", "DOUBLE")),
           ColumnSchema("c", types.BY_NAME["DECIMAL32"], precision=9, scale=2),
           ColumnSchema("c", types.BY_NAME["DECIMAL64"], precision=18, scale=0),
           ColumnSchema("c", types.BY_NAME["DECIMAL128"], precision=38, scale=10)]
FORMATS = [*SIGNED, *UNSIGNED, *REALS, "d:38,0", "d:38,7", "d:9,2,32", "d:18,3,64", "d:60,20,256"]


def numbers(format: str, luck: random.Random) -> list[tuple[bytes, int | float | Decimal]]:
    """Values of a format around what types can hold, with their bytes."""
    if format in REALS:
        letter = {2: "<e", 4: "<f", 8: "<d"}[REALS[format]]
        reals = [0.0, -1.0, 3.5, 127.0, 128.0, 32768.0, 2048.0, float("nan"), float("inf"), float("-inf"),
                 *(float(luck.randrange(-2000, 2000)) for _ in range(20)), *(luck.uniform(-9, 9) for _ in range(10))]
        reals += [] if format == "e" else [2.0**53, -2.0**63, 2.0**63, 2.0**126, 1e30, 0.1]
        cells = [struct.pack(letter, real) for real in reals]
        return [(cell, struct.unpack(letter, cell)[0]) for cell in cells]
    width = decimal_of(format)[2] if format.startswith("d:") else (SIGNED.get(format) or UNSIGNED[format])
    bits = min(8 * width, 126) - (format not in UNSIGNED)
    edges = [sign * (2**power + more) for power in (0, 7, 15, 24, 31, 53, 60, 63, 100) for more in (-1, 0, 1)
             for sign in (1, -1)]
    edges += [sign * luck.getrandbits(luck.randrange(1, bits)) * 10**luck.randrange(4) for sign in (1, -1)
              for _ in range(60)]
    whole = [n for n in edges if (0 if format in UNSIGNED else -2**bits) <= n < 2**bits]
    scale = decimal_of(format)[1] if format.startswith("d:") else None
    return [(n.to_bytes(width, "little", signed=format not in UNSIGNED),
             n if scale is None else Decimal(f"{n}e-{scale}")) for n in whole]


@pytest.mark.parametrize("format", FORMATS)
def test_both_conversions_agree_on_every_value(format: str) -> None:
    luck = random.Random(format)
    held = 0
    for column in COLUMNS:
        if column.type.name in ("FLOAT", "DOUBLE") and format in ("f", "g"):
            continue            # these fit as they are, and never come here
        for cell, value in numbers(format, luck):
            try:
                is_by_digits = format == "f" and column.type.is_decimal
                expected = cell_of(column, float(float_text(value)) if is_by_digits else value)
            except InvalidArgument:
                expected = None
            found = converted(format, cell, column)
            if value != value and expected is not None:
                assert found is not None and found[-1] & 0x7F == 0x7F       # some NaN
            else:
                assert found == expected, (column.type.name, value)
            held += found is not None
    assert held > 50


def test_arrow_types_and_values_are_described_readably() -> None:
    said = {"vu": "string view", "d:12,2": "decimal(12, 2)", "w:16": "binary of 16 bytes", "+ud:1,2": "union",
            "tsn:UTC": "timestamp in nanoseconds, UTC", "tDs": "duration in seconds", "+w:3": "list of 3 values",
            "?": "'?'"}
    assert {format: type_words(format) for format in said} == said
    assert cell_words("d:9,2", (-5).to_bytes(16, "little", signed=True)) == "-0.05"
    assert cell_words("tsn:", (10**9 + 7).to_bytes(8, "little")) == "1970-01-01T00:00:01.000000007"
    assert cell_words("tss:", (2**60).to_bytes(8, "little")) == f"{2**60} seconds since 1970"
    assert cell_words("u", b"text") == ""
