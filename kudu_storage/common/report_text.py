"""Formatting of tables and counts for reports and web pages. Pure."""
from collections.abc import Sequence


def table_lines(headings: Sequence[str], rows: Sequence[Sequence[str]], *, right: Sequence[int] = ()) -> list[str]:
    """Columns as wide as their longest cell, two spaces apart; those named by `right` are aligned to the right."""
    widths = [max(len(row[column]) for row in (headings, *rows)) for column in range(len(headings))]
    return ["  ".join(cell.rjust(width) if column in right else cell.ljust(width)
                      for column, (cell, width) in enumerate(zip(row, widths, strict=True))).rstrip()
            for row in (headings, *rows)]


def counted(count: int, noun: str, *, grouped: bool = True) -> str:
    """Return "1 row" or "1,200 rows". Output that scripts parse passes grouped=False, and gets "1200 rows"."""
    return f"{count:{',' if grouped else ''}} {noun}{'s' * (count != 1)}"
