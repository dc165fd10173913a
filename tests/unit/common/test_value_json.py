"""Plain data and exceptions arrive in another process as they were sent, and decoding runs no foreign code."""
import contextlib
import errno
import inspect
import random
import sys

import pytest
from support.effort import tries

from kudu_storage import errors
from kudu_storage.common.opid import OpId
from kudu_storage.common.value_json import decode_value, encode_value
from kudu_storage.errors import BadFrame, WrongType

VALUES = [None, True, -2**70, 1.5, float("inf"), "é\ud800", b"\0\xff", [1, (2, [b"3"])], {"a": {1: 2}}, {"$bytes": "x"},
          {(1, 2): {3}}, frozenset("ab"), (), {}]


class Held(LookupError):
    def __init__(self, name, *, owner):
        super().__init__(f"{name} is held")
        self.owner, self.lock = owner, range(3)


def sent(value):
    return decode_value(encode_value(value))


@pytest.mark.parametrize("value", VALUES, ids=ascii)
def test_plain_data_keeps_its_value_and_type(value):
    assert sent(value) == value and type(sent(value)) is type(value)


def test_a_subclass_arrives_as_its_base_and_other_objects_are_refused():
    assert sent(OpId(1, 2)) == (1, 2)
    endless = []
    endless.append(endless)
    for value in object(), [range(3)], endless, 10**5000:
        with pytest.raises(WrongType, match="cannot be sent"):
            encode_value(value)


@pytest.mark.parametrize("error", [
    KeyError("k"), FileNotFoundError(errno.ENOENT, "Missing", "a"), UnicodeDecodeError("utf-8", b"\xff", 0, 1, "x"),
    ExceptionGroup("two", [ValueError(1), TypeError()]), errors.NotLeader(leader="b", address="db-2:7051"),
    errors.RowErrors([errors.RowExists("insert", {"id": 1}, "key already present")], 2),
    *(cls("what", path="/p") for cls in vars(errors).values()
      if inspect.isclass(cls) and issubclass(cls, Exception) and "detail" in inspect.signature(cls).parameters
      and not issubclass(cls, errors.RemoteError))], ids=lambda error: type(error).__name__)
def test_an_exception_keeps_its_class_text_and_attributes(error):
    found = sent(error)
    assert (type(found), str(found), repr(vars(found))) == (type(error), str(error), repr(vars(error)))


def test_an_exception_of_an_unknown_class_arrives_as_its_base_and_imports_nothing():
    found = sent(Held("a", owner=b"me"))
    assert (type(found), found.owner, found.lock) == (Held, b"me", "range(0, 3)")
    found = decode_value(encode_value(Held("a", owner=1)).replace(Held.__module__.encode(), b"this"))
    assert (type(found), str(found), found.owner) == (LookupError, "a is held", 1) and "this" not in sys.modules
    with pytest.raises(BadFrame):
        decode_value(b'{"$error":[[["builtins","print"],["builtins","SystemExit"]],[],[]]}')


def test_corrupt_bytes_are_refused_with_one_error():
    luck, intact = random.Random(1), encode_value([*VALUES, Held("a", owner=1), OSError(1, "x")])
    for _ in range(tries(4000)):
        data = bytearray(intact)
        at = luck.randrange(len(data))
        data[at:at + luck.randrange(4)] = luck.choice([b"", b"[", b"]", b'"', b"1", b"{}", b"null", b"\xff", b","])
        with contextlib.suppress(BadFrame):
            decode_value(bytes(data))
    with pytest.raises(BadFrame):
        decode_value(b"[" * 100_000)
