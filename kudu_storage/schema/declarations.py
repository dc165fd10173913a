"""What a class declares about a column beyond its type, and how a table records that in the column's comment. Pure.

A comment is the one place that Kudu keeps with a column through renames, backups and copies. The record is a JSON
object at its end, after the user's own text:

    The shop's number. {"fields": ["phone", "tel"], "holds": "text"}

Release 0.7 reads only that object, which only `evolve` writes. All other facts precede it in an object of their own,
which that release keeps as the user's text:

    {"enums":{"Role":{"ADMIN":1,"GUEST":2}}} {"fields": ["role"]}
"""
import json
import re
from functools import lru_cache
from typing import Any, Final, NamedTuple

from kudu_storage.schema.columns import ColumnList, ColumnSchema

_STRING: Final = r'"(?:[^"\\\x00-\x1f]|\\["\\bfnrt]|\\u[0-9a-f]{4})*"'
_RECORD: Final = re.compile(r'(?s)(.*?)(?: ?(\{"(?:holds":"|enums":\{).*?\}))?'
                            rf'(?: ?(\{{"fields": \[{_STRING}(?:, {_STRING})*\](?:, "holds": {_STRING})?\}}))?\Z')

# What a timestamp column holds. Only the second is recorded, until a class has the first for that column.
TIMES: Final = "times"
NAIVE_TIMES: Final = "times without zones"

type Enums = dict[str, Any]     # see enum_members.py


class Member(NamedTuple):
    """A name within an enum, with its value as JSON has it."""

    enum: str
    name: str
    value: Any
    is_alias: bool
    is_nested: bool     # in an object, which may have any number of enums


class Declaration(NamedTuple):
    """`names` are those of a field and its aliases. `holds` tells apart what columns of one type hold.

    Each of its words narrows the ones before it, as in "JSON arrays of int".
    """

    names: tuple[str, ...] = ()
    holds: str | None = None
    enums: Enums | None = None      # of a record
    members: tuple[Member, ...] = ()                    # of a class
    shadowed_alias: tuple[str, str] | None = None       # of a class; see nested_fields.py


def recorded(column: ColumnSchema) -> Declaration:
    """Return what the column's comment records, which may be nothing."""
    return recorded_in(column.comment)


def recorded_in(comment: str) -> Declaration:
    record = _parts(comment)[1]
    return Declaration(tuple(record.get("fields", ())), record.get("holds"), record.get("enums"))


def without_record(comment: str) -> str:
    return _parts(comment)[0]


@lru_cache(maxsize=1024)
def _parts(comment: str) -> tuple[str, dict[str, Any]]:
    """Return the user's own text, and the record."""
    found = _RECORD.match(comment)
    assert found is not None
    fields = json.loads(found[3] or "{}")
    try:
        return found[1], json.loads(found[2] or "{}") | fields
    except ValueError:      # The user's text only looks like a record.
        return comment[:found.end(2)], fields


def comment_with(column: ColumnSchema, declaration: Declaration) -> str:
    """Return the column's comment with this record instead of an earlier one."""
    holds = {} if declaration.holds is None else {"holds": declaration.holds}
    facts = ({} if declaration.names else holds) | ({"enums": declaration.enums} if declaration.enums else {})
    return " ".join(filter(None, (
        without_record(column.comment),
        json.dumps(facts, ensure_ascii=False, separators=(",", ":")) if facts else "",
        json.dumps({"fields": declaration.names} | holds, ensure_ascii=False) if declaration.names else "")))


def new_comment(column: ColumnSchema, comment: str) -> str:
    """Return the comment with the column's record, unless it is empty or has its own."""
    record = column.comment.removeprefix(without_record(column.comment)).lstrip()
    return f"{comment} {record}" if comment and record and without_record(comment) == comment else comment


def position_of_field(schema: ColumnList, name: str) -> int | None:
    """Return the position of the column that has this name, or else of the one that has held a field of this name."""
    if (position := schema.find(name)) is not None:
        return position
    return next((position for position, column in enumerate(schema) if name in recorded(column).names), None)
