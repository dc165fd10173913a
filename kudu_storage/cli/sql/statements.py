"""Splits SQL text into statements. It works on incomplete text too, which DuckDB's parser rejects. Pure."""
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from kudu_storage.table.sql.sql_text import by_statement, tokens_of

_MAY_END_TOKEN: Final = re.compile(r"""['"`$]|\*/""")      # the end of a quote or of a comment
_COMMAND: Final = re.compile(r"\s*[.\\]")


class Statement(NamedTuple):
    """A statement without its semicolon, or a command such as `.tables`, and the number of its first line."""

    text: str
    line: int


def is_command(line: str) -> bool:
    """Whether a line between statements is a command rather than SQL."""
    return _COMMAND.match(line) is not None


def split(text: str) -> tuple[list[str], str]:
    """Return the statements that a semicolon ends, and the rest, which is empty if it has only comments."""
    statements, rest = _numbered(text, 1)
    return [statement.text for statement in statements], rest.text


def _numbered(text: str, line: int) -> tuple[list[Statement], Statement]:
    """Split a text that begins in the given line."""
    statements: list[Statement] = []
    start = 0
    for tokens, end in by_statement(tokens_of(text)):
        passed, start = text[start:tokens[0].start], tokens[0].start
        line += passed.count("\n") + passed.count("\r") - passed.count("\r\n")
        if end is None:
            return statements, Statement(text[start:], line)
        statements.append(Statement(text[start:end], line))
    return statements, Statement("", line)


def statements_in(lines: Iterable[str]) -> Iterator[Statement]:
    """Yield each statement or command as soon as its last line has arrived. The last statement needs no semicolon."""
    # The pending text is tokenized again only from its last token, so that a long statement takes linear time.
    head: list[str] = []
    tail, first_line, is_within_token, has_begun = "", 1, False, False
    for number, line in enumerate(lines, 1):
        if not has_begun and is_command(line):
            if not (pending := split("".join(head) + tail)[1]):
                head, tail, is_within_token = [], "", False
                yield Statement(line.strip(), number)
                continue
            has_begun = not pending.startswith("/*")
        if not (head or tail):
            first_line = number
        tail += line
        is_within_token &= _MAY_END_TOKEN.search(line) is None
        if ";" not in line or is_within_token:
            continue
        tokens = tokens_of(f"{tail}\n_")
        if any(token.word == ";" for token in tokens):
            statements, (tail, first_line) = _numbered("".join(head) + tail, first_line)
            head, has_begun = [], False
            yield from statements
        else:
            is_within_token = tokens[-1].start < len(tail)
            last = max((token.start for token in tokens if token.start < len(tail)), default=0)
            head.append(tail[:last])
            tail = tail[last:]
    if (rest := _numbered("".join(head) + tail, first_line)[1]).text:
        yield rest
