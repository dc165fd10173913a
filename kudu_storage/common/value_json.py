"""Plain data and exceptions as JSON, for another process. Unlike unpickling, decoding imports and calls nothing. Pure.

Plain data is None, booleans, numbers, strings, bytes and exceptions, and lists, tuples, sets and dicts of plain data.
A subclass, such as a named tuple, arrives as its base class. What JSON lacks is an object with one key that begins
with "$", such as {"$bytes": "AAE="}.
"""
import base64
import contextlib
import json
import sys
from collections.abc import Callable
from typing import Any, Final

from kudu_storage.errors import BadFrame, WrongType

_CONTAINERS: Final[dict[str, Any]] = {"$tuple": tuple, "$set": set, "$frozenset": frozenset}
# Built-in exceptions keep these attributes outside their __dict__.
_SLOTS: Final = {OSError: ("errno", "strerror", "filename"), ImportError: ("name", "path")}
_encode: Final = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode


def encode_value(value: object) -> bytes:
    """Encode plain data. Raises WrongType for anything else."""
    try:
        return _encode(_tagged(value)).encode()
    except (RecursionError, ValueError) as error:
        raise WrongType(f"a value cannot be sent to another process: {error}") from None


def decode_value(data: bytes | memoryview) -> Any:
    """Decode what encode_value() returned. Raises BadFrame."""
    try:
        return _decode(str(data, "ascii"))
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
        raise BadFrame(f"cannot parse a value from another process: {error}") from None


def _tagged(value: object) -> Any:
    if value is None or isinstance(value, (str, int, float)):
        return value
    if isinstance(value, list):
        return [_tagged(item) for item in value]
    if isinstance(value, dict):
        if all(type(key) is str and not key.startswith("$") for key in value):
            return {key: _tagged(item) for key, item in value.items()}
        return {"$dict": [[_tagged(key), _tagged(item)] for key, item in value.items()]}
    if isinstance(value, (bytes, bytearray, memoryview)):
        return {"$bytes": base64.b64encode(bytes(value)).decode()}
    if isinstance(value, Exception):
        return {"$error": _tagged_error(value)}
    for tag, container in _CONTAINERS.items():
        if isinstance(value, container):
            return {tag: [_tagged(item) for item in value]}
    raise WrongType(f"a {type(value).__name__} cannot be sent to another process",
                    advice="None, numbers, strings or bytes, or lists, tuples, sets and dicts of them")


def _tagged_error(error: Exception) -> list[Any]:
    """Return the names of the error's classes, its arguments and its attributes."""
    attributes = vars(error) | {name: value for name in _slots_of(error) if (value := getattr(error, name)) is not None}
    return [[[cls.__module__, cls.__qualname__] for cls in type(error).__mro__ if issubclass(cls, Exception)],
            [_tagged_or_text(argument) for argument in error.args],
            [[name, _tagged_or_text(value)] for name, value in attributes.items()]]


def _slots_of(error: Exception) -> list[str]:
    return [name for cls, names in _SLOTS.items() if isinstance(error, cls) for name in names]


def _tagged_or_text(value: object) -> Any:
    """An error is delivered even if a part of it is not plain data."""
    try:
        return _tagged(value)
    except (WrongType, RecursionError):
        return str(value)


def _error_of(parts: list[Any]) -> Exception:
    """Make an exception of the first of its classes that this process has imported."""
    classes, arguments, attributes = parts
    for module, name in classes:
        found: Any = sys.modules.get(module)
        for part in name.split("."):
            found = getattr(found, "__dict__", {}).get(part)
        if isinstance(found, type) and issubclass(found, Exception):
            with contextlib.suppress(TypeError):        # a built-in class that needs other arguments
                return _made(found, arguments, dict(attributes))
    raise ValueError("an error has no known class")


def _made(cls: type[Exception], arguments: list[Any], attributes: dict[str, Any]) -> Exception:
    built_in: Any = cls
    while built_in.__module__ != "builtins":
        built_in = built_in.__base__
    error: Exception = cls(*arguments) if cls is built_in else built_in.__new__(cls)
    error.args = tuple(arguments)
    for name in _slots_of(error):
        if name in attributes:
            setattr(error, name, attributes.pop(name))
    vars(error).update(attributes)
    return error


_UNTAGGERS: Final[dict[str, Callable[[Any], Any]]] = {
    **_CONTAINERS, "$dict": dict, "$bytes": base64.b64decode, "$error": _error_of}


def _untagged(found: dict[str, Any]) -> Any:
    if len(found) == 1 and (tag := next(iter(found))).startswith("$"):
        return _UNTAGGERS[tag](found[tag])
    return found


_decode: Final = json.JSONDecoder(object_hook=_untagged).decode
