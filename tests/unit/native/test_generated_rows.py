"""Made-up rows: the same from any row on, and what each type makes of a number."""
import datetime
from decimal import Decimal

import pytest

from kudu_storage._native.rows import generated_block
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME

SCHEMA = Schema((ColumnSchema("a", BY_NAME["INT64"], is_key=True), ColumnSchema("b", BY_NAME["STRING"], is_key=True),
                 ColumnSchema("v", BY_NAME["INT32"], nullable=True)))


def test_numbers_count_through_keys_and_through_values() -> None:
    assert generated_block(SCHEMA, 0, 3, seed=7, text_bytes=4).to_tuples() == [
        (7, "8.xx", 7), (9, "10.x", 8), (11, "12.x", 9)]


@pytest.mark.parametrize("scattered", [False, True])
def test_rows_are_the_same_from_any_row_on(scattered: bool) -> None:
    how = {"seed": 2**64 - 5, "random_keys": scattered, "random_values": scattered}
    rows = generated_block(SCHEMA, 0, 1000, **how).to_tuples()
    assert rows[400:] == generated_block(SCHEMA, 400, 600, **how).to_tuples()
    assert len({row[0] for row in rows}) == 1000
    assert scattered == (max(row[0] for row in rows[10:]) > 10**6)


@pytest.mark.parametrize(("kind", "settings", "values"), [
    ("INT8", {}, (127, 0)), ("INT16", {}, (2**15 - 1, 0)), ("INT32", {}, (2**31 - 1, 0)), ("INT64", {}, (2**63 - 1, 0)),
    ("BOOL", {}, (True, False)), ("FLOAT", {}, (2.0**64, 0.0)), ("DOUBLE", {}, (2.0**64, 0.0)),
    ("DATE", {}, (datetime.date(9999, 12, 31), datetime.date(1970, 1, 1))),
    ("DECIMAL32", {"precision": 3, "scale": 1}, (Decimal("99.9"), Decimal("0.0"))),
    ("DECIMAL128", {"precision": 38, "scale": 0}, (Decimal(2**63 - 1), Decimal(0))),
    ("STRING", {}, ("1844", "0.xx")), ("BINARY", {}, (b"1844", b"0.xx")), ("VARCHAR", {"length": 2}, ("18", "0.")),
])
def test_each_type_takes_what_fits(kind: str, settings: dict[str, int], values: tuple[object, object]) -> None:
    """The numbers are the greatest there is and, behind it, 0."""
    schema = Schema((ColumnSchema("c", BY_NAME[kind], nullable=True, **settings),))
    block = generated_block(schema, 0, 2, seed=2**64 - 1, text_bytes=4)
    assert tuple(value for value, in block.to_tuples()) == values


def test_text_may_be_the_same_everywhere() -> None:
    schema = Schema((ColumnSchema("c", BY_NAME["STRING"]),))
    assert generated_block(schema, 0, 2, text="größe".encode()).to_tuples() == [("größe",), ("größe",)]
    assert generated_block(SCHEMA, 1, 1, text=b"-").to_tuples() == [(1, "-", 1)]
    assert generated_block(schema, 0, 2, text_bytes=0).to_tuples() == [("",), ("",)]
    assert len(generated_block(schema, 5, 0)) == 0
    with pytest.raises(InvalidArgument):
        generated_block(schema, -1, 1)
