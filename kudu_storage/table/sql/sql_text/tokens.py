"""SQL text as DuckDB's tokenizer sees it. There is no other lexer. The text may be incomplete. Pure."""
import re
import string
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final, Literal, NamedTuple

from kudu_storage.common.process.extras import import_duckdb

_ASCII_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
# DuckDB's parser turns these into blanks before it calls the tokenizer, which would take them for letters.
_UNICODE_BLANK: Final = re.compile("[\u00a0\u2000-\u200f\u202f\u205f\u2060\u3000\ufeff]")
_NOT_ASCII: Final = re.compile(r"[^\x00-\x7f]")
_QUOTED: Final = re.compile(r"""[a-zA-Z]?(?P<mark>['"`]|\$\w*\$)(?P<inside>.*?)(?P=mark)?""", re.DOTALL)

TokenKind = Literal["word", "name", "string", "number", "sign", "placeholder", "unclosed"]
_KINDS: Final[dict[str, TokenKind]] = {"identifier": "word", "keyword": "word", "numeric_const": "number"}


class Token(NamedTuple):
    """One token. A "name" is an identifier in quotes, and "unclosed" is a quote or a comment that has no end.

    Attributes:
        text: The token without its quotes, or a placeholder's folded name or number. Escapes are left as they are.
        word: The token in lower case, for comparing it with a keyword or a sign. It is `"` for a quoted one.
        start: Its index in the text.
        written: The token as it was written.
        blank: The whitespace that follows it.
    """

    text: str
    kind: TokenKind
    word: str
    start: int
    written: str
    blank: str

    @property
    def is_quoted(self) -> bool:
        return self.word == '"'


def fold(name: str) -> str:
    """Return the form in which DuckDB compares names, quoted or not: it ignores the case of ASCII letters."""
    return name.lower() if name.isascii() else name.translate(_ASCII_LOWER)


def quote(name: str) -> str:
    """Return a name as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def literal(text: str) -> str:
    """Return text as an SQL string."""
    return "'" + text.replace("'", "''") + "'"


def tokens_of(text: str) -> list[Token]:
    """Return the tokens of SQL text. A comment is left out, unless it is never closed."""
    duckdb = import_duckdb()
    # The tokenizer counts bytes, so it gets one for each character. The last semicolon is a token unless a quote or a
    # comment is open.
    plain = _NOT_ASCII.sub("_", _UNICODE_BLANK.sub(" ", text)) + "\n;"
    names = {value: name for name, value in duckdb.token_type.__members__.items()}
    tokens: list[Token] = []
    for (start, found), (end, following) in pairwise([*duckdb.tokenize(plain), (len(text), None)]):
        if start >= len(text) or (names[found] == "comment" and following is not None):
            continue
        span = plain[start:end]
        length = len(span) if following is None else len(span.rstrip())
        blank = span[length:] or " " * (names.get(following) == "comment")
        token = _token(text[start:start + length], _KINDS.get(names[found], "sign"), start, blank)
        if following is None:
            token = token._replace(kind="unclosed")
        elif tokens and _continues_placeholder(tokens[-1], token):
            sign = tokens.pop()
            token = Token(token.word, "placeholder", "?", sign.start, sign.written + token.written, blank)
        tokens.append(token)
    return tokens


def _token(written: str, kind: TokenKind, start: int, blank: str) -> Token:
    if (quoted := _QUOTED.fullmatch(written)) is not None:
        mark = quoted["mark"]
        text = quoted["inside"] if mark.startswith("$") else quoted["inside"].replace(2 * mark, mark)
        return Token(text, "name" if mark in '"`' else "string", '"', start, written, blank)
    if written == "?":
        return Token("", "placeholder", "?", start, written, blank)
    return Token(written, kind, fold(written), start, written, blank)


def _continues_placeholder(sign: Token, token: Token) -> bool:
    return not sign.blank and ((sign.written == "$" and token.kind in ("word", "number"))
                               or (sign.written == "?" and token.written.isdecimal()))


def string_value(token: Token) -> str:
    """Return the value of a quoted token. DuckDB resolves what a prefix means, as in E'a\\tb'. Raises duckdb.Error."""
    if not token.written[0].isalpha():
        return token.text
    with import_duckdb().connect(config={"threads": 1}) as connection:
        return str(connection.execute(f"SELECT {token.written}::VARCHAR").fetchone()[0])


def by_statement(tokens: Iterable[Token]) -> Iterator[tuple[list[Token], int | None]]:
    """Yield the tokens of each statement that is not empty, and the index of its semicolon if it has one."""
    statement: list[Token] = []
    for token in tokens:
        if token.word != ";":
            statement.append(token)
        elif statement:
            yield statement, token.start
            statement = []
    if statement:
        yield statement, None
