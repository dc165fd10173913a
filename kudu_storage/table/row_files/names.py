"""Matching of the column names in a file to the table's columns. Pure.

Names match if they differ only in letter case, the encoding of accents, surrounding whitespace, and the characters
between words: "First name " is first_name. If two columns of a table differ only in that way, their names must match
exactly.
"""
import difflib
import re
import unicodedata
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from kudu_storage.errors import Choice, InvalidArgument, RowFileError
from kudu_storage.schema.schema import Schema
from kudu_storage.table.row_files.options import ReadOptions

LEFT_OUT: Final = -1
_SHOWN: Final = 3
_BETWEEN_WORDS: Final = re.compile(r"[\s_\-\u200b\ufeff]+")
# The prefix that our exports put before names and values that a spreadsheet would evaluate (docs/formats/rows.md).
GUARDED: Final = r"^'('*[=+\-@\t\r])"


def plain_name(name: str) -> str:
    """Normalize a name, so that matching names are equal."""
    return _BETWEEN_WORDS.sub("_", unicodedata.normalize("NFKC", name).strip(" \t\r\n\u00a0\u200b\ufeff")).casefold()


class ColumnNames:
    """Finds a table's columns by their names in a file.

    Args:
        wanted: Maps names in the file to columns, or to None to skip them. Raises InvalidArgument for unknown columns.
        skip_unknown: Whether other names that the table does not have are skipped too.
    """

    def __init__(self, schema: Schema, wanted: Mapping[str, str | None] | None = None, *,
                 skip_unknown: bool = False) -> None:
        self.schema = schema
        self._unknown = LEFT_OUT if skip_unknown else None
        self._plain: dict[str, list[int]] = defaultdict(list)
        for position, name in enumerate(schema.names):
            self._plain[plain_name(name)].append(position)
        self._wanted = {name: self.position(column) for name, column in (wanted or {}).items()}
        self._plain_wanted = {plain_name(name): position for name, position in self._wanted.items()}

    def position(self, column: str | None) -> int:
        """Return the position of a column named in an option, or LEFT_OUT for None. Raises InvalidArgument."""
        if column is None:
            return LEFT_OUT
        position = self.schema.find(column)
        if position is None:
            raise InvalidArgument(f"the option columns names {column!r:.80}, which is not a column of the table",
                                  advice=f"one of {', '.join(self.schema.names)}")
        return position

    def find(self, name: str) -> int | None:
        """Return the column's position, LEFT_OUT, or None if the table has no such column."""
        name = re.sub(GUARDED, r"\1", name)
        if name in self._wanted:
            return self._wanted[name]
        exact = self.schema.find(name)
        if exact is not None:
            return exact
        plain = plain_name(name)
        if plain in self._plain_wanted:
            return self._plain_wanted[plain]
        found = self._plain.get(plain, ())
        return found[0] if len(found) == 1 else self._unknown

    def _like(self, name: str) -> str:
        """The column whose name is nearest; "" if none is near."""
        plain = plain_name(name)
        near = difflib.get_close_matches(plain, [key for key in self._plain if key], 1) if plain else []
        return self.schema.names[self._plain[near[0]][0]] if near else ""

    def unknown(self, names: Sequence[str], line: int | None = None) -> RowFileError:
        """The error for names in the file that find() does not know."""
        near = self._like(names[0])
        shown = " and no ".join(map(repr, names[:_SHOWN])) + (", and so on" if len(names) > _SHOWN else "")
        choices = [Choice({names[0]: near}, "it has another name here")] if near else []
        choices.append(Choice(dict.fromkeys(names[:_SHOWN]), "it is to be left out"))
        return RowFileError(f"the table has no column {shown}{f', but {near!r}' if near else ''}", line=line,
                            option="columns", choices=choices)

    def twice(self, position: int, first: str, second: str, line: int | None = None) -> RowFileError:
        """The error for two names of one column."""
        column = self.schema.names[position]
        more: dict[str, Any] = {"advice": "rename one in the file"}
        if first != second:
            more = {"option": "columns",
                    "choices": [Choice({name: None}, f"{name!r} is to be left out") for name in (first, second)]}
        return RowFileError(f"column {column!r} appears twice, as {first!r} and as {second!r}", line=line,
                            column=column, **more)

    def missing_keys(self, positions: Collection[int]) -> list[str]:
        """The key columns that every row must give and that are not at these positions."""
        return [column.name for position, column in enumerate(self.schema.key_columns)
                if position not in positions and not column.auto_incrementing]

    def without_key(self, missing: Sequence[str], what: str, line: int | None = None) -> RowFileError:
        """Return the error for a file that lacks key columns. `what` names the part that lacks them, such as "the
        header".
        """
        return RowFileError(f"{what} has no column {' and no '.join(map(repr, missing))}, and each row needs its key",
                            line=line, column=missing[0], option="columns",
                            choices=[Choice({"NAME": missing[0]}, "it has another NAME in the file")])


def names_of(schema: Schema, options: ReadOptions) -> ColumnNames:
    """Return the ColumnNames that the options describe."""
    return ColumnNames(schema, options.columns if isinstance(options.columns, Mapping) else None,
                       skip_unknown=options.skip_unknown)


def in_order(schema: Schema, columns: Sequence[str | None] | None) -> list[int]:
    """Return the column positions for a file without a header: of `columns`, or of all. Raises InvalidArgument."""
    if columns is None:
        return list(range(len(schema)))
    names = ColumnNames(schema)
    positions = [names.position(column) for column in columns]
    for place, position in enumerate(positions):
        if position != LEFT_OUT and position in positions[:place]:
            raise InvalidArgument(f"the option columns names {columns[place]!r} twice")
    return positions
