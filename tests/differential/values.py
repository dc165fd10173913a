"""Draws columns and their values. A few values per type make keys collide and predicates match."""
import datetime
import random
from decimal import Decimal
from typing import Any

from kudu_storage.schema.schema import ColumnSchema

Fields = dict[str, Any]

_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_TEXTS = ["", "\0", "a", "a\0", "a\0b", "ab", "b", "m", "zz", "é", "日本語", "\U0010ffff"]
_REALS = [float("-inf"), -2.0**127, -1.5, -0.0, 0.0, 2.0**-149, 0.5, 1.0, 2.0**127, float("inf")]
_VALUES: dict[str, list[Any]] = {
    **{f"int{bits}": [-2**(bits - 1), 1 - 2**(bits - 1), *range(-2, 8), 100, 2**(bits - 1) - 2, 2**(bits - 1) - 1]
       for bits in (8, 16, 32, 64)},
    "string": _TEXTS,
    "varchar": _TEXTS,
    "binary": [b"", b"\0", b"\0\0", b"\0\1", b"a", b"a\0", b"m", b"\xff", b"\xff\xff"],
    "date": [datetime.date.min, *(datetime.date(1969, 12, 30) + datetime.timedelta(days) for days in range(6)),
             datetime.date.max],
    "unixtime_micros": [_EPOCH + datetime.timedelta(microseconds=micros)
                        for micros in (-10**16, *range(-2, 4), 10**17)],
    "bool": [False, True],
    "float": _REALS,
    "double": _REALS,
}
TYPES = [*_VALUES, "decimal", "decimal"]
KEY_TYPES = [name for name in TYPES if name not in ("bool", "float", "double")]
_ENCODINGS = {"string": ["plain", "prefix", "dict"], "bool": ["plain", "rle"], "float": ["plain", "bitshuffle"],
              "int8": ["plain", "rle", "bitshuffle"]}
_ENCODED_LIKE = {"varchar": "string", "binary": "string", "double": "float", "decimal": "float"}
ENCODINGS = ["auto", "plain", "prefix", "rle", "dict", "bitshuffle"]
COMPRESSIONS = ["default", "none", "snappy", "lz4", "zlib"]


def type_of(column: ColumnSchema) -> Fields:
    """The arguments of add_column() that decide which values the column takes."""
    name = "decimal" if column.type.is_decimal else column.type.name.lower()
    return {"type_": name, "precision": column.precision, "scale": column.scale, "length": column.length}


def values_of(column: Fields) -> list[Any]:
    """In ascending order."""
    if column["type_"] == "decimal":
        largest = 10**column["precision"] - 1
        return [Decimal(f"{digits}e-{column['scale']}") for digits in (-largest, *range(-2, 6), largest)]
    if column["type_"] == "varchar":
        return [text for text in _TEXTS if len(text) <= column["length"]]
    return _VALUES[column["type_"]]


def draw_value(rng: random.Random, column: Fields) -> Any:
    return rng.choice(values_of(column))


def draw_column(rng: random.Random, name: str, *, is_key: bool = False) -> Fields:
    """The arguments of add_column()."""
    type_name = rng.choice(KEY_TYPES if is_key else TYPES)
    column: Fields = {"name": name, "type_": type_name, "nullable": not is_key and rng.random() < 0.7}
    if type_name == "decimal":
        column["precision"] = rng.choice((1, 9, 10, 18, 19, 38))
        column["scale"] = rng.choice((0, 1, column["precision"]))
    elif type_name == "varchar":
        column["length"] = rng.choice((1, 3, 65535))
    if rng.random() < (0.05 if is_key else 0.4):
        column["default"] = draw_value(rng, column)
    if not is_key and rng.random() < 0.15:
        column["immutable"] = True
    if rng.random() < 0.3:
        column["encoding"] = rng.choice(_ENCODINGS.get(_ENCODED_LIKE.get(type_name, type_name), _ENCODINGS["int8"]))
        column["compression"] = rng.choice(COMPRESSIONS)
    return column
