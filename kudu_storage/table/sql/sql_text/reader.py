"""A cursor over the tokens of one statement, for all parsers and for the classification. Pure.

It reads no further than it is asked to, because expressions and queries are left to DuckDB.
"""
import copy
import functools
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from kudu_storage.common.process.extras import import_duckdb
from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.table.sql.sql_text.tokens import Token, fold, string_value

_CLOSING: Final = {"(": ")", "[": "]", "{": "}"}
_SHOWN_LENGTH_MAX: Final = 40


@functools.cache
def _words_of(phrase: str) -> tuple[str, ...]:
    return tuple(fold(phrase).split())


class Reader:
    """A range of a statement's tokens, which the methods remove from the front. A syntax error is an InvalidArgument.

    A phrase is one or more keywords or signs with spaces between them, in any case. `text` is that of the whole script.

    Attributes:
        position: The index of the next token. It may be set to an earlier value.
    """

    def __init__(self, text: str, tokens: Sequence[Token]) -> None:
        self._text, self._tokens, self._end = text, tokens, len(tokens)
        self.position = 0
        self._closers: dict[int, int] = {}      # the index of each closing bracket, by that of the opening one
        self._unpaired: list[int] = []
        opened: list[int] = []
        for index, token in enumerate(tokens):
            if token.word in _CLOSING:
                opened.append(index)
            elif opened and token.word == _CLOSING[tokens[opened[-1]].word]:
                self._closers[opened.pop()] = index
            elif token.word in (")", "]", "}") or token.kind == "unclosed":
                self._unpaired.append(index)
        self._unpaired += reversed(opened)

    def __bool__(self) -> bool:
        return self.position < self._end

    def copy(self) -> Reader:
        return copy.copy(self)

    def at(self, position: int) -> Reader:
        """Return another reader of the same range, at that position."""
        return self._part(position, self._end)

    def _part(self, first: int, end: int) -> Reader:
        part = self.copy()
        part.position, part._end = first, end
        return part

    # -- looking -------------------------------------------------------------------------------------------------------
    @property
    def tokens(self) -> Sequence[Token]:
        """The remaining tokens."""
        return self._tokens[self.position:self._end]

    @property
    def word(self) -> str:
        """The next token in lower case. It is `"` for a quoted one, and empty at the end."""
        return self._word(self.position)

    @property
    def kind(self) -> str:
        """The kind of the next token. It is empty at the end."""
        return self._tokens[self.position].kind if self else ""

    def _word(self, index: int) -> str:
        return self._tokens[index].word if 0 <= index < self._end else ""

    def _is_at(self, index: int, phrase: str) -> bool:
        return all(self._word(at) == word for at, word in enumerate(_words_of(phrase), index))

    def _outer(self) -> Iterator[int]:
        index = self.position
        while index < self._end:
            yield index
            index = self._closers.get(index, index) + 1

    def words(self) -> list[str]:
        """Return the remaining words outside of brackets, and the opening brackets."""
        return [self._word(index) for index in self._outer()]

    def sees(self, *phrases: str) -> bool:
        """Return whether one of the phrases comes next."""
        return any(self._is_at(self.position, phrase) for phrase in phrases)

    def sees_later(self, *phrases: str) -> bool:
        """Return whether one of the phrases is in the rest, outside of brackets."""
        return any(self._is_at(index, phrase) for index in self._outer() for phrase in phrases)

    def sql(self, prefix: str = "") -> str:
        """Return the rest as SQL without comments. Each placeholder gets its name or number, after the prefix."""
        return "".join((f" ${prefix}{token.text} " if token.kind == "placeholder" else token.written) + token.blank
                       for token in self.tokens).strip()

    # -- keywords ------------------------------------------------------------------------------------------------------
    def next(self) -> Token:
        """Remove and return the next token, which must exist."""
        self.position += 1
        return self._tokens[self.position - 1]

    def take(self, phrase: str) -> bool:
        """Remove the phrase if it comes next, and return whether it did."""
        if found := self._is_at(self.position, phrase):
            self.position += len(_words_of(phrase))
        return found

    def take_any(self, *phrases: str) -> str | None:
        """Remove the first of the phrases that comes next, and return it."""
        return next(filter(self.take, phrases), None)

    def expect(self, *phrases: str) -> str:
        """Remove one of the phrases, and return it."""
        if (found := self.take_any(*phrases)) is None:
            raise self.error(" or ".join(one.upper() if one[0].isalpha() else f"'{one}'" for one in phrases))
        return found

    def refuse(self, reasons: Mapping[str, str]) -> None:
        """Raise Unsupported if one of these clauses comes next."""
        if (found := self.take_any(*reasons)) is not None:
            raise Unsupported(f"{found} is not supported: {reasons[found]}")

    def expect_end(self) -> None:
        if self:
            raise self.error("the end of the statement")

    # -- values --------------------------------------------------------------------------------------------------------
    def name(self) -> str:
        """Read a name. As in Impala, it may begin with digits, which DuckDB takes for a token of their own."""
        if self.kind == "number" and self.word.replace("_", "").isalnum() and not self._tokens[self.position].blank \
                and self.at(self.position + 1).kind == "word":
            return self.next().text + self.next().text
        if self.kind not in ("word", "name") or not self._tokens[self.position].text:
            raise self.error("a name")
        return self.next().text

    def dotted_name(self) -> list[str]:
        """Read a name, and return its parts between dots. As in DuckDB, a string may stand for one."""
        parts: list[str] = []
        while not parts or self.take("."):
            parts.append(self.next().text if self.kind == "string" else self.name())
        return parts

    def string(self) -> str:
        """Read a string. As in Impala, it may be in double quotes."""
        if self.kind != "string" and not (self.kind == "name" and self._tokens[self.position].written[0] == '"'):
            raise self.error("a string in quotes")
        try:
            value = string_value(self._tokens[self.position])
        except import_duckdb().Error:
            raise self.error("a valid string") from None
        self.position += 1
        return value

    def integer(self, highest: int = 2**31 - 1) -> int:
        """Read an integer without a sign."""
        if not re.fullmatch("[0-9]{1,20}", self.word) or int(self.word) > highest:
            raise self.error(f"an integer from 0 to {highest}")
        return int(self.next().word)

    def list_of[T](self, read: Callable[[], T]) -> tuple[T, ...]:
        """Read one or more items in parentheses. A comma may follow the last."""
        self.expect("(")
        items = [read()]
        while self.expect(",", ")") == "," and not self.take(")"):
            items.append(read())
        return tuple(items)

    # -- clauses -------------------------------------------------------------------------------------------------------
    def take_parentheses(self) -> Reader:
        """Remove a pair of parentheses, and return what is between them."""
        self.expect("(")
        if (closer := self._closers.get(self.position - 1)) is None:
            raise self.at(self._end).error("')'")
        inside, self.position = self._part(self.position, closer), closer + 1
        return inside

    def take_until(self, *words: str) -> Reader:
        """Remove and return all before the first of these words that is outside of brackets and begins a clause."""
        first = self.position
        self.position = next((index for index in self._outer() if self._word(index) in words
                              and self._word(index - 1) not in ("distinct", ".")), self._end)
        return self._part(first, self.position)

    def split(self, *separators: str) -> list[Reader]:
        """Return the parts between the separators, of which one may also come last."""
        rest = self.copy()
        parts = [rest.take_until(*separators)]
        while rest and rest.next() and rest:
            parts.append(rest.take_until(*separators))
        return parts

    def required(self, what: str) -> Reader:
        """Return the reader, which must not be at its end."""
        if not self:
            raise self.error(what)
        return self

    # -- errors --------------------------------------------------------------------------------------------------------
    def require_pairs(self) -> None:
        """Raise unless all brackets and quotes of the statement are closed, so that its parts can be rearranged."""
        if self._unpaired:
            token = self._tokens[self._unpaired[0]]
            is_open = token.word in _CLOSING or token.kind == "unclosed"
            raise self._error(self._unpaired[0],
                              f"{token.written[:_SHOWN_LENGTH_MAX]!r} " + ("is never closed" if is_open
                                                                           else "has no opening bracket"))

    def error(self, expected: str) -> InvalidArgument:
        """Return the syntax error for the next token."""
        found = "the end of the statement"
        if self.position < len(self._tokens):
            token = self._tokens[self.position]
            found = repr(token.written[:_SHOWN_LENGTH_MAX]) + ", which is never closed" * (token.kind == "unclosed")
        return self._error(self.position, f"expected {expected}, but found {found}")

    def _error(self, index: int, what: str) -> InvalidArgument:
        last = self._tokens[-1]
        offset = self._tokens[index].start if index < len(self._tokens) else last.start + len(last.written)
        lines = self._text[self._tokens[0].start:offset].split("\n")
        return InvalidArgument(f"syntax error at line {len(lines)}, column {len(lines[-1]) + 1} of the statement: "
                               f"{what}")
