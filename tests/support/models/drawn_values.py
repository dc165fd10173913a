"""Valid and slightly wrong values in the types of Python, NumPy, pandas and Arrow, and what each of them means.

A meaning is exact, and is made without the product: a Fraction, bytes, or an Instant.
"""
import contextlib
import datetime
import json
import math
import struct
import uuid
from decimal import Decimal
from fractions import Fraction
from typing import NamedTuple

import numpy
import pandas
import pyarrow

EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
DAY_NS = 86_400 * 10**9
ID = uuid.UUID("9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d")
# By column type, the cells of the rows that a changed value would hit.
NEIGHBOURS = {
    "int8": [-128, -1, 0, 1, 8, 127], "int64": [-2**63, 0, 1, 8, 2**53, 2**63 - 1], "bool": [False, True],
    "float": [0.0, 1.0, 8.5, 2.0**24], "double": [0.0, 1.0, 8.5, 2.0**53],
    "decimal(4, 2)": [Decimal(text) for text in ("0", "1", "8", "8.12", "8.13", "8.5")],
    "decimal(38, 2)": [Decimal(text) for text in ("0", "8.12", "8.5", str(2**53))],
    "string": ["", "8", "abc", "é", str(ID)], "varchar(3)": ["", "9b1", "abc", "ééé"],
    "binary": [b"", b"abc", ID.bytes, str(ID).encode()],
    "date": [datetime.date.min, EPOCH.date(), datetime.date(2026, 3, 14), datetime.date.max],
    "timestamp": [EPOCH.replace(year=1), EPOCH, EPOCH.replace(2026, 3, 14), EPOCH.replace(9999, 12, 31)],
}


class Instant(NamedTuple):
    nanoseconds: int


def meaning_of(value, kind):
    """Return what a value of Python's own types, or an Instant, means to a column of this type."""
    if isinstance(value, datetime.datetime):
        return Instant((value - EPOCH) // datetime.timedelta(microseconds=1) * 1000)
    if isinstance(value, datetime.date):
        return Instant((value - EPOCH.date()).days * DAY_NS)
    if isinstance(value, int | float | Decimal | Fraction) and math.isfinite(value):
        if kind in ("date", "timestamp"):
            return Instant(Fraction(value) * (DAY_NS if kind == "date" else 1000))
        if kind == "float" and type(value) is float and abs(value) < 1e38:
            return Fraction(*struct.unpack("f", struct.pack("f", value)))
        return Fraction(repr(value) if type(value) is float and kind.startswith("decimal") else value)
    if isinstance(value, uuid.UUID):
        return value.bytes if kind == "binary" else str(value).encode()
    if isinstance(value, dict | list):
        text = json.dumps(value, separators=(",", ":"), sort_keys=True)
        return text.encode() if json.loads(text) == value else object()
    return value.encode("utf-8", "surrogatepass") if isinstance(value, str) else value


def draw(rng, kind):
    """Return a value and its meaning. One in six is of another family than the column."""
    family = _time if kind in ("date", "timestamp") else \
        _text if kind in ("string", "varchar(3)", "binary") else _number
    family = family if rng.randrange(6) else rng.choice([_number, _text, _time])
    while True:
        with contextlib.suppress(ArithmeticError, ValueError, TypeError), numpy.errstate(all="raise"):
            value, plain = family(rng)      # It fails if the library's type cannot hold the value.
            is_text = isinstance(value, str) and kind not in ("date", "timestamp")
            return value, meaning_of(value if is_text else plain, kind)


def _number(rng):
    whole = rng.choice([0, 1, 1, 8, 8, 127, -128, 2**24, 2**53, 2**63, 10**39]) + rng.choice([0, 0, 0, 1, -1])
    exact = Decimal(f"{whole}{rng.choice(['', '', '.000', '.5', '.125'])}")
    real = float(exact) if rng.randrange(12) else rng.choice([math.inf, 8.12, 1e-60])
    short = rng.choice([0.0, 1.0, 8.5, 8.125, 128.0])
    integer = rng.choice([f"{sign}int{bits}" for sign in ("", "u") for bits in (8, 16, 32, 64)])
    plain, spellings = rng.choice([
        (whole, [int, getattr(numpy, integer), lambda it: pyarrow.scalar(it, integer), numpy.array, Fraction]),
        (real, [float, numpy.float64, numpy.longdouble, pyarrow.scalar]),
        (short, [numpy.float16, numpy.float32, lambda it: pyarrow.scalar(it, "float32")]),
        (exact, [Decimal, pyarrow.scalar, lambda it: pyarrow.scalar(it, pyarrow.decimal256(50, 5))]),
        (bool(whole), [bool, numpy.bool_, pyarrow.scalar])])
    return rng.choice(spellings)(plain), plain


def _text(rng):
    def as_arrow(*kinds):
        return lambda it: pyarrow.scalar(it, rng.choice(kinds))

    plain, spellings = rng.choice([
        (rng.choice(["abc", "abcd", "é", "ééé", "éééé", "nein", "a\0b", "\ud800", "\udcc3\udca9"]),
         [str, numpy.str_, as_arrow("string", "large_string", "string_view"),
          lambda it: pyarrow.array([it]).dictionary_encode()[0]]),
        (rng.choice([b"abc", b"abcd", "é".encode(), b"\xff", b"ab\xc3", ID.bytes]),
         [bytes, bytearray, memoryview, numpy.bytes_, as_arrow("binary", "large_binary", "binary_view"),
          lambda it: pyarrow.scalar(it, pyarrow.binary(len(it)))]),
        (ID, [lambda it: it, lambda it: pyarrow.array([it.bytes], pyarrow.uuid())[0]]),
        (rng.choice([{}, {"b": [1.5, None], "a": True}, {1: 2}, [(1, 2)], ["a", "b"]]), [lambda it: it])])
    return rng.choice(spellings)(plain), plain


def _time(rng):
    days = rng.choice([-719_163, -719_162, 0, 20_526, 20_526, 2_932_896, 2_932_897, 2**31 - 1])
    instant = Instant(days * DAY_NS + rng.choice([0, 0, 0, 1, -1, 1000, -1000, 3600 * 10**9]))
    zone = datetime.timezone(datetime.timedelta(hours=rng.choice([0, -5, 9])))
    unit, unit_ns = rng.choice([("s", 10**9), ("ms", 10**6), ("us", 1000), ("ns", 1)])

    def count(of_ns):
        if instant.nanoseconds % of_ns:
            raise ValueError("The unit is too coarse.")
        return instant.nanoseconds // of_ns

    def in_zone(at):
        return EPOCH.astimezone(at) + datetime.timedelta(microseconds=count(1000))

    return rng.choice([
        lambda: in_zone(zone), lambda: in_zone(zone).isoformat(), lambda: in_zone(datetime.UTC).replace(tzinfo=None),
        lambda: EPOCH.date() + datetime.timedelta(count(DAY_NS)), lambda: numpy.datetime64(count(DAY_NS), "D"),
        lambda: numpy.datetime64(count(unit_ns), unit),
        lambda: pandas.Timestamp(numpy.datetime64(count(unit_ns), unit)),
        lambda: pyarrow.scalar(count(unit_ns), pyarrow.timestamp(unit, rng.choice([None, "UTC", "+09:00"]))),
        lambda: pyarrow.scalar(count(DAY_NS), "date32"),
        lambda: pyarrow.scalar(count(DAY_NS) * 86_400_000, "date64")])(), instant
