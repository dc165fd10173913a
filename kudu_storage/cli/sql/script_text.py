"""Decodes a script line by line, so that a statement from a pipe runs as soon as it has arrived."""
import codecs
import io
import json
import re
from collections.abc import Iterator
from itertools import chain
from typing import BinaryIO, Final

from kudu_storage.cli.sql.statements import Statement
from kudu_storage.errors import InvalidArgument


def lines_of(text: str) -> list[str]:
    """Return the lines of a text with their ends, which are LF, CRLF or CR."""
    return io.StringIO(text, newline="").readlines()


def read_lines(script: BinaryIO) -> Iterator[str]:
    """Yield the lines of a script in UTF-8, UTF-16 or UTF-32. Raises InvalidArgument.

    Bytes that are not UTF-8 become surrogates, so that only the statement that has them fails.
    """
    head = script.read(4)
    encoding = json.detect_encoding(head)       # like JSON, SQL begins with a byte-order mark or with ASCII
    decoder = codecs.getincrementaldecoder(encoding)("surrogateescape" if encoding.startswith("utf-8") else "strict")
    rest, count = "", 0
    for piece in chain([head], script, [b""]):
        try:
            lines = lines_of(rest + decoder.decode(piece, final=not piece))
        except UnicodeDecodeError as error:
            raise InvalidArgument(f"the script is not valid {encoding.upper()} after line {count}: {error.reason}",
                                  advice="a script in UTF-8") from None
        rest = lines.pop() if piece and lines and not lines[-1].endswith("\n") else ""
        count += len(lines)
        yield from (line.removeprefix("\ufeff") for line in lines)      # each of several joined files has a mark


# -- the line that an error is about -----------------------------------------------------------------------------------
_EXCERPT: Final = re.compile(r"^(?P<label>LINE (?P<number>\d+): )(?P<text>.*)\n(?P<marker> +\^+)$", re.MULTILINE)
_DDL_POSITION: Final = re.compile(r"\w+: syntax error at line (\d+), column \d+ of the statement")


def located(message: str, statement: Statement) -> tuple[int, str]:
    """Return the line that an error quotes, or else the statement's first, and the message with that line number.

    DuckDB counts the lines of the text that it ran, which may be a query around the statement, or a part of it.
    """
    if position := _DDL_POSITION.match(message):
        return statement.line + int(position[1]) - 1, message
    if (excerpt := _EXCERPT.search(message)) is None:
        return statement.line, message
    quoted = excerpt["text"].removeprefix("...").removesuffix("...").strip()
    offsets = [offset for offset, line in enumerate(lines_of(statement.text)) if quoted in line]
    if message.startswith("Parser Error") and (counted := int(excerpt["number"]) - 1) in offsets:
        offsets = [counted]
    line, label = statement.line, ""
    if len(offsets) == 1:
        line += offsets[0]
        label = f"LINE {line}: "
    marker = " " * len(label) + excerpt["marker"][len(excerpt["label"]):]
    return line, f"{message[:excerpt.start()]}{label}{excerpt['text']}\n{marker}{message[excerpt.end():]}"
