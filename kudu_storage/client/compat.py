"""The names of kudu-python's `kudu.compat`, which programs written for both Python 2 and 3 import."""
import unittest
from decimal import Decimal

long = int
unicode_type = str
integer_types = (int,)
range, zip = range, zip


class CompatUnitTest(unittest.TestCase):
    """A test case."""


def tobytes(o: str | bytes) -> bytes:
    return o.encode() if isinstance(o, str) else o


def frombytes(o: bytes) -> str:
    return o.decode()


__all__ = ["CompatUnitTest", "Decimal", "frombytes", "integer_types", "long", "range", "tobytes", "unicode_type",
           "unittest", "zip"]
