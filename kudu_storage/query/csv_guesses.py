"""Finds the guesses about a CSV file with which DuckDB can leave out rows or store other dates, without an error."""
from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from typing import Any

from kudu_storage.process.extras import import_duckdb
from kudu_storage.query.file_types import CsvRead
from kudu_storage.query.sql_text import literal, script_of


def guesses_about(read: CsvRead, values: Mapping[str, object], cursor: Any) -> Iterator[tuple[str, str]]:
    """Yield each guess, and advice on the option that settles it. Only one regular file can be examined."""
    query = f"SELECT SkipRows, Comment, DateFormat, TimestampFormat, Columns FROM sniff_csv({read.arguments})"
    (statement,) = script_of(query)
    used = {name: values[name] for name in statement.placeholders}
    try:
        [(path,)] = cursor.execute(f"SELECT {read.path}", {
            name: used[name] for name in script_of(f"SELECT {read.path}").statements[0].placeholders}).fetchall()
        if not isinstance(path, str) or not os.path.isfile(path):
            return
        [(skipped_count, comment, date_format, time_format, columns)] = cursor.execute(query, used).fetchall()
    except import_duckdb().Error:       # The statement itself reports a fault of the file.
        return
    if skipped_count and "skip" not in read.options:
        yield (f"DuckDB guesses that the rows of {path} begin only after line {skipped_count}",
               f"skip = {skipped_count} in read_csv() if that is right, and otherwise skip = 0")
    if len(comment) == 1 and comment != "\0" and "comment" not in read.options:
        yield (f"DuckDB guesses that {literal(comment)} begins a comment in {path}, and leaves out the rest of each "
               "such line", f"comment = {literal(comment)} in read_csv() if that is right, and otherwise comment = ''")
    types = {column["type"] for column in columns}
    for kind, option, found in (("DATE", "dateformat", date_format), ("TIMESTAMP", "timestampformat", time_format)):
        if kind in types and found and not found.startswith("%Y") and option not in read.options:
            yield (f"DuckDB guesses that the dates in {path} have the format {literal(found)}",
                   f"{option} in read_csv() with the right one")
