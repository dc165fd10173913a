"""What a connection must know about SQL text before DuckDB sees it: the names in it, and what it writes to. Pure.

This is a lexer, not a parser. It may take a column or an alias for a table's name, which costs only a lookup.
"""
from __future__ import annotations

import re
import string
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

_TOKEN: Final = re.compile(r"""
    --[^\n]* | (?P<comment>/\*)
  | \$(?P<tag>[^\W\d]\w*|)\$.*?\$(?P=tag)\$ | [eE]'(?:[^'\\]|\\.|'')*'
  | "(?P<double>(?:[^"]|"")*)" | '(?P<single>(?:[^']|'')*)'
  | (?P<word>[A-Za-z_\x80-\U0010ffff][\w$\x80-\U0010ffff]*) | (?P<sign>\S)""", re.VERBOSE | re.DOTALL)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
_ASCII_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
# Matches a statement's shape, in which each token is followed by one space and each quoted name is a `"`.
_WRITE: Final = re.compile(r"""
    (?:^|(?<=[;()]\ )|(?<=analyze\ ))
    (?P<verb>insert\ (?:or\ \w+\ )?into | update | delete\ from | merge\ into | truncate(?:\ table)? | copy
      | (?:drop|alter)\ (?:table|view)(?:\ if\ exists)?
      | create\ (?:or\ replace\ )?(?:temp\ |temporary\ )?(?:table|view)(?:\ if\ not\ exists)?)
    \ (?P<target>(?:[^\ ]+\ \.\ )*[^\ ]+)\ (?P<rest>(?:\(\ [^()]*\)\ )?from\ )?""", re.VERBOSE)


class Token(NamedTuple):
    """A word, a quoted name or string without its quotes, or a sign."""

    text: str
    is_quoted: bool


class Write(NamedTuple):
    """A statement that creates, changes or drops something: its leading words in lower case, and the dotted name."""

    verb: str
    target: list[str]


def fold(name: str) -> str:
    """Return the form in which DuckDB compares names, quoted or not: it ignores the case of ASCII letters."""
    return name.translate(_ASCII_LOWER)


def quote(name: str) -> str:
    """Return a name as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def tokens_of(text: str) -> list[Token]:
    """Return the tokens of SQL text, without comments."""
    tokens, position = [], 0
    while match := _TOKEN.search(text, position):
        position = match.end()
        if match.lastgroup == "comment":
            position = _comment_end(text, match.start())
        elif match.lastgroup in ("double", "single"):
            mark = match[0][0]
            tokens.append(Token(match[match.lastgroup].replace(2 * mark, mark), True))
        elif match.lastgroup in ("word", "sign"):
            tokens.append(Token(match[0], False))
    return tokens


def _comment_end(text: str, start: int) -> int:
    """Return the position after the block comment that begins at `start`. Such comments nest."""
    depth = 0
    for mark in _COMMENT_MARK.finditer(text, start):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return len(text)


def writes_in(tokens: Sequence[Token]) -> Iterator[Write]:
    """Yield the writes among the statements."""
    shape = "".join('" ' if token.is_quoted else f"{fold(token.text)} " for token in tokens)
    for match in _WRITE.finditer(shape):
        if match["verb"] != "copy" or match["rest"]:
            first = shape.count(" ", 0, match.start("target"))
            parts = tokens[first:first + match["target"].count(" ") + 1:2]
            yield Write(match["verb"], [part.text for part in parts])
