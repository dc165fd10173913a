"""Splits SQL text into statements. It works on incomplete text too, which DuckDB's parser rejects. Pure."""
from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

# A quoted token that is not closed runs to the end of the text.
_TOKEN: Final = re.compile(r"""
      (?P<blank> \s+ | --[^\n]* )
    | (?P<comment> /\* )
    | [eE]' (?: \\. | '' | [^'] )*+ '?
    | '[^']*'? | "[^"]*"?
    | (?P<tag> \$ (?: [^\W\d]\w* )? \$ ) .*? (?: (?P=tag) | \Z )
    | \w[\w$]* | .
""", re.VERBOSE | re.DOTALL)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")


def split(text: str) -> tuple[list[str], str]:
    """Return the statements that a semicolon ends, and the rest, which is empty if it has only comments."""
    statements: list[str] = []
    start: int | None = None
    position = 0
    while token := _TOKEN.match(text, position):
        position = token.end()
        if token["comment"]:
            end = _end_of_comment(text, position)
            if end is None:
                return statements, text[token.start() if start is None else start:]
            position = end
        elif token[0] == ";":
            if start is not None:
                statements.append(text[start:token.start()])
            start = None
        elif start is None and not token["blank"]:
            start = token.start()
    return statements, "" if start is None else text[start:]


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


def _end_of_comment(text: str, position: int) -> int | None:
    """Block comments nest."""
    depth = 1
    for mark in _COMMENT_MARK.finditer(text, position):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return None
