"""Splits SQL text into statements. It works on incomplete text too, which DuckDB's parser rejects. Pure."""
from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from kudu_storage.query.sql_text import by_statement, tokens_of

_MAY_END_TOKEN: Final = re.compile(r"""['"`$]|\*/""")      # the end of a quote or of a comment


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
    # The pending text is tokenized again only from its last token, so that a long statement takes linear time.
    head: list[str] = []
    tail, is_within_token = "", False
    for line in lines:
        tail += line
        is_within_token &= _MAY_END_TOKEN.search(line) is None
        if ";" not in line or is_within_token:
            continue
        tokens = tokens_of(f"{tail}\n_")
        if any(token.text == ";" and not token.is_quoted for token in tokens):
            statements, tail = split("".join(head) + tail)
            head = []
            yield from statements
        else:
            is_within_token = tokens[-1].start < len(tail)
            last = max((token.start for token in tokens if token.start < len(tail)), default=0)
            head.append(tail[:last])
            tail = tail[last:]
    if rest := split("".join(head) + tail)[1]:
        yield rest
