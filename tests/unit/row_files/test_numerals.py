"""Numbers as text: read to the last digit, and rounded once to the nearest float. Python's own float() is the
measure."""
import math
import struct
from decimal import Decimal, localcontext

import pyarrow
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.effort import tries
from support.files.blocks import column

from kudu_storage._native.base import double_of, float_of
from kudu_storage.row_files import ReadOptions
from kudu_storage.table.row_files.cells import parsed
from kudu_storage.table.row_files.notation import Misfit, number
from kudu_storage.table.row_files.spellings import mark_signs

POINT, COMMA, POINT_UNSURE, COMMA_UNSURE = ["point"], ["comma"], ["point unsure"], ["comma unsure"]


def value(text: str, mark: str) -> Decimal | str:
    try:
        return number(text, mark or None)
    except Misfit as misfit:
        return str(misfit)


def real(text: str, mark: str, kind: str = "DOUBLE") -> float:
    """A number that is out of range is infinite, as it is for float()."""
    values, faults, _ = parsed(pyarrow.array([text], "string"), column("v", kind), ReadOptions(decimal=mark))
    return math.copysign(math.inf, float(text.replace(",", "."))) if faults == {0: "range"} else values[0].as_py()


@pytest.mark.parametrize(("text", "mark", "number"), [
    ("12.5", ".", "12.5"), ("1,234.5", ".", "1234.5"), ("1.234,5", ",", "1234.5"),
    ("-1 234 567,89", ",", "-1234567.89"),
    ("1\u00a0234,5", ",", "1234.5"), ("1\u202f234,5", ",", "1234.5"), ("1'234.5", ".", "1234.5"),
    ("1’234.5", ".", "1234.5"),
    ("12,34,567.8", ".", "1234567.8"), ("\u22125", ".", "-5"), ("+5", ".", "5"), (".5", ".", "0.5"), ("5.", ".", "5"),
    ("1234", "", "1234"), ("1.23E+15", ".", "1.23E15"), ("1,23e-2", ",", "0.0123"), ("9" * 38, ".", "9" * 38),
    ("1" + "0" * 60, ".", "1E60"), ("0.000", ".", "0")])
def test_numbers_are_read_as_people_write_them(text: str, mark: str, number: str) -> None:
    assert value(text, mark) == Decimal(number)


@pytest.mark.parametrize(("text", "mark", "why"), [
    ("1,23", ".", "other"), ("1,2345", ".", "other"), ("1,234,56", ".", "other"), ("1234,567", ".", "other"),
    ("1 234,567", ".", "other"),
    ("1.2.3", ".", "other"), ("1 234.567 8", ".", "other"), ("", ".", "other"), ("-", ".", "other"),
    (".", ".", "other"), ("1e", ".", "other"),
    ("12\0", "", "other"), ("1x", ".", "other"), ("1,234", "", "mark"), ("12.5", "", "mark"),
    ("1" * 1201, ".", "other")])
def test_invalid_or_ambiguous_numbers_are_not_parsed(text: str, mark: str, why: str) -> None:
    assert value(text, mark) == why


def test_no_exact_column_takes_more_than_38_digits() -> None:
    texts = pyarrow.array(["9" * 39, "0." + "0" * 50 + "1", "9" * 38])
    values, faults, _ = parsed(texts, column("v", "DECIMAL128", precision=38, scale=0), ReadOptions(decimal="."))
    assert faults == {0: "range", 1: "fraction"} and values[2].as_py() == 10**38 - 1


@pytest.mark.parametrize(("text", "sign"), [
    ("12.5", POINT), ("0.123", POINT), ("1234.567", POINT), ("1,234,567", POINT), ("1,234.5", POINT),
    ("1.234E5", POINT),
    ("12,5", COMMA), (",5", COMMA), ("0,123", COMMA), ("1.234.567", COMMA), ("1.234,5", COMMA), ("1 234,567", COMMA),
    ("1.234", POINT_UNSURE), ("-999.000", POINT_UNSURE), ("1,234", COMMA_UNSURE), ("1234", []),
    ("1 234", []), ("abc", []), ("", [])])
def test_a_number_gives_evidence_of_its_decimal_mark(text: str, sign: list[str]) -> None:
    assert [name for name, row in mark_signs(pyarrow.array([text])) if row == 0] == sign


@settings(max_examples=tries(400))
@given(st.floats(allow_nan=False, allow_infinity=False), st.integers(0, 40))
def test_each_text_of_a_double_gives_what_python_gives(number: float, digits: int) -> None:
    for text in (repr(number), f"{number:.{digits}e}", f"{number:.25e}"):
        assert real(text, ".") == float(text)
        assert real(text.replace(".", ","), ",") == float(text)


@settings(max_examples=tries(300))
@given(st.floats(min_value=1e-300, max_value=1e300))
def test_numbers_halfway_between_two_doubles_are_rounded_to_the_even_one(number: float) -> None:
    with localcontext(prec=1200):
        middle = format((Decimal(number) + Decimal(math.nextafter(number, math.inf))) / 2, "f")
    for text in (middle, middle + "1" if "." in middle else middle + ".1"):
        if len(text) <= 1200:
            assert real(text, ".") == float(text)


@settings(max_examples=tries(500))
@given(st.integers(0, 2**64 - 1), st.integers(-400, 330))
def test_the_nearest_double_of_any_digits_and_exponent(digits: int, exponent: int) -> None:
    assert double_of(digits, exponent) == float(f"{digits}e{exponent}")


@settings(max_examples=tries(500))
@given(st.floats(width=32, allow_nan=False, allow_infinity=False, min_value=0), st.integers(0, 12))
def test_the_nearest_single_is_not_a_double_rounded_again(number: float, more: int) -> None:
    """Just above the middle between two floats a double may be the middle itself."""
    [bits] = struct.unpack("<I", struct.pack("<f", number))
    above = struct.unpack("<f", struct.pack("<I", min(bits + 1, 0x7F7FFFFF)))[0]
    with localcontext(prec=200):
        middle = (Decimal(number) + Decimal(above)) / 2
        text = f"{middle:.{more + 20}e}"
        expected = min((number, above),
                       key=lambda near: (abs(Decimal(near) - Decimal(text)), struct.pack("<f", near)[0] & 1))
    assert real(text, ".", "FLOAT") == expected


def test_singles_beyond_their_range_are_infinite_or_zero() -> None:
    assert float_of(1, 39) == math.inf and float_of(2**64 - 1, -66) == 0.0 and float_of(0, 5) == 0.0
    assert double_of(1, 309) == math.inf and double_of(1, -343) == 0.0
