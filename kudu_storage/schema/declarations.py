"""What a class declares about a column beyond its type, and how a table records that in the column's comment. Pure.

A comment is the one place that Kudu keeps with a column through renames, backups and copies. The record is a JSON
object at its end, after the user's own text:

    The shop's number. {"fields": ["phone", "tel"], "holds": "text"}
"""
from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from kudu_storage.schema.schema import ColumnSchema, Schema

_STRING: Final = r'"(?:[^"\\\x00-\x1f]|\\["\\bfnrt]|\\u[0-9a-f]{4})*"'
_RECORD: Final = rf' ?(\{{"fields": \[{_STRING}(?:, {_STRING})*\](?:, "holds": {_STRING})?\}})\Z'


class Declaration(NamedTuple):
    """`names` are those of a field and its aliases. `holds` tells the kinds of string columns apart, if it is known.

    Each of its words narrows the ones before it, as in "JSON arrays of int".
    """

    names: tuple[str, ...] = ()
    holds: str | None = None
    shadowed_alias: tuple[str, str] | None = None       # see nested_fields.py; it is not recorded


def recorded(column: ColumnSchema) -> Declaration:
    """Return what the column's comment records, which may be nothing."""
    if (found := re.search(_RECORD, column.comment)) is None:
        return Declaration()
    record = json.loads(found[1])
    return Declaration(tuple(record["fields"]), record.get("holds"))


def comment_with(column: ColumnSchema, declaration: Declaration) -> str:
    """Return the column's comment with this record instead of an earlier one."""
    record = {"fields": declaration.names} | ({} if declaration.holds is None else {"holds": declaration.holds})
    return " ".join(filter(None, (re.sub(_RECORD, "", column.comment), json.dumps(record, ensure_ascii=False))))


def position_of_field(schema: Schema, name: str) -> int | None:
    """Return the position of the column that has this name, or else of the one that has held a field of this name."""
    if (position := schema.find(name)) is not None:
        return position
    return next((position for position, column in enumerate(schema) if name in recorded(column).names), None)
