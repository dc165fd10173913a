"""The detected format of a row file, as values and as printable lines. Pure."""
from dataclasses import dataclass
from typing import Final

_SEPARATORS: Final = {"\t": "tabs", " ": "blanks"}
_FORMATS: Final = {"csv": "CSV", "jsonl": "JSON", "parquet": "Parquet", "arrow": "Arrow"}


@dataclass(frozen=True, slots=True)
class ColumnForm:
    """A column's form in a file. `title` is its name there, and `spelling` its detected value format or its declared
    type.
    """

    name: str
    type: str
    title: str
    spelling: str = ""

    def __str__(self) -> str:
        title = "" if self.title == self.name else f" from {self.title!r}"
        return f"{self.name} {self.type}{title}{f': {self.spelling}' if self.spelling else ''}"


@dataclass(frozen=True, slots=True)
class FileForm:
    """The detected format of a row file. Only text has an encoding, and only CSV a separator.

    Attributes:
        header_line: The line with the column names, counted from 1, or None if there is none.
        left_out: The names of the file's skipped columns.
        absent: The table columns that the file lacks.
    """

    format: str
    packed: str
    columns: tuple[ColumnForm, ...]
    encoding: str = ""
    has_mark: bool = False
    separator: str = ""
    header_line: int | None = None
    left_out: tuple[str, ...] = ()
    absent: tuple[str, ...] = ()

    def lines(self) -> list[str]:
        parts = [_FORMATS[self.format]]
        if self.packed:
            parts.append(f"packed with {self.packed}")
        if self.encoding:
            parts.append(f"{self.encoding}{' with a byte-order mark' if self.has_mark else ''}")
        if self.separator:
            parts.append(f"fields separated by {_SEPARATORS.get(self.separator, self.separator)}")
            parts.append("no header" if self.header_line is None else f"header in line {self.header_line}")
        lines = [", ".join(parts), *(f"  {column}" for column in self.columns)]
        if self.left_out:
            lines.append(f"left out: {', '.join(map(repr, self.left_out))}")
        if self.absent:
            lines.append(f"not in the file: {', '.join(self.absent)}")
        return lines
