"""Parses column types such as `INT64`, `decimal(9, 2)` and `VARCHAR(20)`. Pure."""
import re
from typing import Final

from kudu_storage.client.schema import ColumnSpec
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.user_types import TYPES

_WRITTEN: Final = re.compile(r"(\w+)\s*(?:\(\s*(\d+)\s*(?:,\s*(\d+)\s*)?\))?")
# The meaning of a type's parameters, as in decimal(10, 2).
_SETTINGS: Final = {"decimal": ("precision", "scale"), "varchar": ("length",)}


def set_type(column: ColumnSpec, text: str) -> None:
    """Set the column's type and its attributes from the text. Raises InvalidArgument."""
    found = _WRITTEN.fullmatch(text.strip())
    kind = found[1].lower() if found is not None else ""
    if found is None or kind not in TYPES:
        raise InvalidArgument(f"data type {text} is not supported", advice=f"one of {', '.join(TYPES).upper()}")
    column.type(kind)
    numbers = [int(number) for number in found.groups()[1:] if number is not None]
    settings = _SETTINGS.get(kind, ())
    if len(numbers) > len(settings):
        raise InvalidArgument(f"data type {text} takes {len(settings) or 'no'} parameter(s) in parentheses")
    for setting, number in zip(settings, numbers, strict=False):
        getattr(column, setting)(number)
