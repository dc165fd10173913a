"""Decodes a script line by line, so that a statement from a pipe runs as soon as it has arrived."""
import codecs
import io
import json
from collections.abc import Iterator
from itertools import chain
from typing import BinaryIO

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
