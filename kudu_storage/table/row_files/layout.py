"""Detection of a CSV file's separator and first row, from the header line that names the table's columns.

The header decides both. The separator is the one that splits some line into the most column names, and the lines above
that one are a title. Pure.
"""
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kudu_storage.errors import Choice, RowFileError
from kudu_storage.schema.schema import Schema
from kudu_storage.table.row_files.names import LEFT_OUT, ColumnNames, in_order, names_of, plain_name
from kudu_storage.table.row_files.options import SEPARATORS, ReadOptions
from kudu_storage.table.row_files.splitters import Dialect
from kudu_storage.table.row_files.text_source import line_ends

LINES_MAX: Final = 100          # in which the names are looked for
_SAID: Final = re.compile(r'"?sep=([ -!#-~\t])"?(?:\r\n|\r|\n|$)')
_VALUE: Final = re.compile(r"[-+]?[\d.,:/ -]*\d[\d.,:/ -]*|true|false", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Layout:
    """The layout of a CSV file.

    Attributes:
        positions: For each field, its column in the schema, or LEFT_OUT.
        titles: For each field, its name in the file; empty without a header.
        start: The offset of the first row in the text.
    """

    dialect: Dialect
    header_line: int | None
    start: int
    titles: tuple[str, ...]
    positions: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class _Line:
    """One of the first rows, split by a candidate separator. `found` has the table's columns among its fields."""

    separator: str
    number: int
    end: int
    fields: tuple[str, ...]
    found: int

    @property
    def filled(self) -> int:
        return sum(1 for field in self.fields if field.strip())

    @property
    def has_blanks(self) -> bool:
        """Whether a space follows each separator, as in hand-typed files."""
        return len(self.fields) > 1 and all(field.startswith(" ") for field in self.fields[1:])


def find_layout(text: str, schema: Schema, options: ReadOptions) -> Layout:
    """The layout of a file that begins with `text`. Raises RowFileError, without the file's path."""
    said = _SAID.match(text)
    separators = (options.separator,) if options.separator else (said[1],) if said else SEPARATORS
    above = said.end() if said else 0
    if options.header is False:
        return _without_names(text, above, schema, options, separators)
    if options.columns is not None and not isinstance(options.columns, Mapping):
        raise RowFileError("the option columns gives names in the file's order, which is for files without a header",
                           option="columns", advice="header=False, or columns={'name in the file': 'column'}")
    names = names_of(schema, options)
    lines = [line for separator in separators
             for line in _lines(text, above, Dialect(separator, options.escape), names)]
    if options.header is not None:
        lines = [line for line in lines if line.number == options.header]
    best = max(lines, key=lambda line: (line.found, -line.number, line.filled), default=None)
    if best is None or best.found == 0:
        raise _no_names(lines, schema, options)
    if options.header is None:
        _check_titles(lines, best)
    dialect = Dialect(best.separator, options.escape, skip_blanks=best.has_blanks)      # Blanks also precede quotes.
    return _layout(next((line for line in _lines(text, above, dialect, names) if line.number == best.number), best),
                   dialect, names)


def _lines(text: str, at: int, dialect: Dialect, names: ColumnNames) -> Iterator[_Line]:
    """Split the first rows, up to one whose quotes make no sense."""
    number = 1 + (at > 0)
    for _ in range(LINES_MAX):
        if at == len(text) or (row := dialect.row(text, at)).fault:
            return
        fields = tuple(map(dialect.text, row.fields))
        found = {names.find(field) for field in fields} - {None, LEFT_OUT}
        yield _Line(dialect.separator, number, row.end, fields, len(found))
        at, number = row.end, number + line_ends(text, at, row.end)


def _layout(line: _Line, dialect: Dialect, names: ColumnNames) -> Layout:
    titles = list(line.fields)
    while len(titles) > 1 and not titles[-1].strip():       # separators at the end of a line make fields without names
        titles.pop()
    positions: list[int] = []
    for title in titles:
        position = names.find(title)
        if position is None:
            raise _unknown(titles, line, names)
        if position != LEFT_OUT and position in positions:
            raise names.twice(position, titles[positions.index(position)], title, line.number)
        positions.append(position)
    missing = names.missing_keys(positions)
    if missing:
        raise names.without_key(missing, "the header", line.number)
    return Layout(dialect, line.number, line.end, tuple(titles), tuple(positions))


def _unknown(titles: Sequence[str], line: _Line, names: ColumnNames) -> RowFileError:
    unknown = [title for title in titles if names.find(title) is None]
    if unknown[0].strip():
        return names.unknown(unknown, line.number)
    place = titles.index(unknown[0]) + 1
    hint = ", as pandas writes its index" if place == 1 else ""
    return RowFileError(f"field {place} of the header has no name{hint}", line=line.number, option="columns",
                        choices=[Choice({"": None}, "it is to be left out")])


def _check_titles(lines: Sequence[_Line], header: _Line) -> None:
    """Raise RowFileError if a line above the header is as wide, and so may be a data row instead of a title."""
    for line in lines:
        if line.separator == header.separator and line.number < header.number and line.filled >= header.filled:
            raise RowFileError(f"this line is the header, but line {line.number} above it has at least as many fields "
                               "and may be a data row",
                               line=header.number, option="header", choices=[Choice(header.number, "it is a title")])


# -- without names -----------------------------------------------------------------------------------------------------
def _no_names(lines: Sequence[_Line], schema: Schema, options: ReadOptions) -> RowFileError:
    """Return the error for an unrecognized header: it is missing, or has other names or another separator."""
    known = ", ".join(schema.names)
    first = max((line for line in lines if line.filled), key=lambda line: (-line.number, line.filled), default=None)
    if first is None:
        return RowFileError("there is no header" if options.header is None else "the specified header line is empty",
                            line=options.header or None)
    shown = ", ".join(repr(field.strip()) for field in first.fields[:6] if field.strip())
    if any(_VALUE.fullmatch(field.strip()) for field in first.fields):
        return RowFileError(f"no line has the names of the table's columns ({known}), and this one has values: {shown}",
                            line=first.number, option="header", choices=[Choice(False, "it is a row")])
    separator = _other_separator(first, schema)
    if separator:
        return RowFileError(f"the header appears to use {separator!r} as its separator", line=first.number,
                            option="separator", choices=[Choice(separator)])
    example = {first.fields[0].strip(): schema.names[0]}
    return RowFileError(f"none of these names is a column of the table ({known}): {shown}", line=first.number,
                        option="columns", choices=[Choice(example,
                                                          "that is the matching column, and likewise for the other "
                                                          "names")])


def _other_separator(line: _Line, schema: Schema) -> str:
    """Return the character that stands between two of the table's column names, or "" if there is none."""
    text = plain_name(line.separator.join(line.fields))
    named = "|".join(re.escape(plain_name(name)) for name in schema.names)
    found = re.search(rf"(?:^|\W)(?:{named})(\W)(?:{named})(?:\W|$)", text)
    return found[1] if found else ""


def _without_names(text: str, above: int, schema: Schema, options: ReadOptions, separators: Sequence[str]) -> Layout:
    """The separator is the one that gives the first row as many fields as there are columns."""
    columns = options.columns
    if isinstance(columns, Mapping):
        raise RowFileError("the file has no header, so the option columns cannot map names to columns",
                           option="columns",
                           advice="the table's columns in the file's order")
    positions = in_order(schema, columns)
    unnumbered = [position for position, column in enumerate(schema) if not column.auto_incrementing]
    names = ColumnNames(schema)
    counts = {}
    for separator in separators:
        dialect = Dialect(separator, options.escape)
        first = next((line for line in _lines(text, above, dialect, names) if line.filled), None)
        if first is None:
            return Layout(dialect, None, above, (), tuple(positions))
        counts[separator] = len(first.fields)
        if columns is None and len(first.fields) == len(unnumbered):
            positions = unnumbered
        if len(first.fields) == len(positions) or len(separators) == 1:
            return Layout(Dialect(separator, options.escape, skip_blanks=first.has_blanks), None, above, (),
                          tuple(positions))
    most = max(counts, key=lambda separator: counts[separator])
    raise RowFileError(f"the first row has {counts[most]} fields, and {len(positions)} columns were expected",
                       option="columns",
                       advice="the table's columns in the file's order, None for what is to be left out")
