"""Splits SQL text into statements. It works on incomplete text too, which DuckDB's parser rejects. Pure."""
from __future__ import annotations

from collections.abc import Iterable, Iterator

from kudu_storage.query.sql_text import by_statement, tokens_of


def split(text: str) -> tuple[list[str], str]:
    """Return the statements that a semicolon ends, and the rest, which is empty if it has only comments."""
    statements: list[str] = []
    for tokens, end in by_statement(tokens_of(text)):
        if end is None:
            return statements, text[tokens[0].start:]
        statements.append(text[tokens[0].start:end])
    return statements, ""


def statements_in(lines: Iterable[str]) -> Iterator[str]:
    """Yield each statement as soon as its last line has arrived. The last one needs no semicolon."""
    rest = ""
    for line in lines:
        rest += line
        if ";" in line:
            statements, rest = split(rest)
            yield from statements
    if rest := split(rest)[1]:
        yield rest
