"""Text for people: aligned tables, in which no value can move the cursor or send the terminal a command. Pure."""
import re
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

# Control characters, and those that break or reverse a line.
_CONTROLS: Final = r"\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069"
_IN_LINES: Final = re.compile(f"[{_CONTROLS}]")
_IN_CELLS: Final = re.compile(rf"[\t\n{_CONTROLS}]")
_SHORT_ESCAPES: Final = {"\t": r"\t", "\n": r"\n", "\r": r"\r"}
_PADDED_WIDTH_MAX: Final = 200      # one long value must not widen all other rows


def escaped(lines: str) -> str:
    """Return the text with its control characters, except tabs and line feeds, as JSON's escapes."""
    return _IN_LINES.sub(_escape, lines)


def table_pages(names: Sequence[str], is_number: Sequence[bool],
                pages: Iterable[Sequence[Sequence[str | None]]]) -> Iterator[str]:
    """Yield the lines of a table for each page of columns. The first page, which may be empty, sets the widths."""
    widths: list[int] = []
    for page in pages:
        columns = list(map(_cells, page))
        if not widths:
            headings = _cells(names)
            widths = [min(max(map(_width, (heading, *column))), _PADDED_WIDTH_MAX)
                      for heading, column in zip(headings, columns, strict=True)]
            columns = [[heading, "-" * width, *column]
                       for heading, width, column in zip(headings, widths, columns, strict=True)]
        padded = [[_padded(cell, width, to_right) for cell in column]
                  for column, width, to_right in zip(columns, widths, is_number, strict=True)]
        yield "".join("  ".join(row).rstrip(" ") + "\n" for row in zip(*padded, strict=True))


def vertical_pages(names: Sequence[str], pages: Iterable[Sequence[Sequence[str | None]]]) -> Iterator[str]:
    """Yield the text of each page of columns: a heading for each row, and a line for each of its values."""
    width = min(max(map(_width, _cells(names))), _PADDED_WIDTH_MAX)
    labels = [_padded(name, width, False) for name in _cells(names)]
    count = 0
    for page in pages:
        columns = [[f"{label}  {cell}".rstrip(" ") + "\n" for cell in _cells(column)]
                   for label, column in zip(labels, page, strict=True)]
        yield "".join(f"-[ row {number} ]-\n{''.join(row)}"
                      for number, row in enumerate(zip(*columns, strict=True), count + 1))
        count += len(page[0])


def _cells(values: Iterable[str | None]) -> list[str]:
    return ["NULL" if value is None else _IN_CELLS.sub(_escape, value) for value in values]


def _escape(found: re.Match[str]) -> str:
    return _SHORT_ESCAPES.get(found[0]) or f"\\u{ord(found[0]):04x}"


def _padded(cell: str, width: int, to_right: bool) -> str:
    padding = " " * (width - _width(cell))
    return padding + cell if to_right else cell + padding


def _width(text: str) -> int:
    """Return the number of terminal cells that the text takes."""
    if text.isascii():
        return len(text)
    return sum(2 if unicodedata.east_asian_width(character) in "WF" else 1 for character in text
               if unicodedata.category(character) not in ("Mn", "Me", "Cf"))
