"""Decodes a file's text in pieces. Its encoding is the given one, UTF-16 if it has that mark, or else UTF-8."""
import codecs
import io
import re
from collections.abc import Iterable, Iterator
from typing import Final

from kudu_storage.errors import Choice, RowFileError
from kudu_storage.table.row_files.causes import undecoded_error
from kudu_storage.table.row_files.source import PIECE_BYTES, FileSource

# Bytes that are invalid in the encoding become these surrogates, so that they are the error of only their row.
UNDECODED: Final = re.compile("[\udc80-\udcff]+")
# The mark of UTF-32 only begins like that of UTF-16.
_MARKS: Final = {codecs.BOM_UTF32_LE: "", codecs.BOM_UTF8: "utf-8", codecs.BOM_UTF16_LE: "utf-16-le",
                 codecs.BOM_UTF16_BE: "utf-16-be"}
# The first character beyond ASCII is invalid, or the text begins with a zero, as UTF-16 does without its mark.
_OTHER_ENCODING: Final = re.compile(f"[^\udc80-\udcff]??(\0)|[\0-\x7f]*+({UNDECODED.pattern})")


def line_ends(text: str, start: int, end: int) -> int:
    """Count LF, CR and CRLF in a part of a text."""
    count = text.count("\n", start, end)
    if text.find("\r", start, end) >= 0:
        count += text.count("\r", start, end) - text.count("\r\n", start, end)
    return count


class TextSource:
    """The text of a file. Raises RowFileError, without the file's path, if it begins in another encoding.

    Attributes:
        has_mark: Whether the file starts with a byte-order mark.
        head: The first piece, and whether it is the last.
    """

    def __init__(self, source: FileSource, encoding: str | None) -> None:
        self.source = source
        marked = next((name for mark, name in _MARKS.items() if source.head.startswith(mark)), "")
        given = codecs.lookup(encoding).name.removesuffix("-sig") if encoding else ""
        if marked and not marked.startswith(given):
            raise RowFileError(f"the file begins with the byte-order mark of {marked}, but the option encoding is "
                               f"{encoding!r}", option="encoding", choices=[Choice(marked)])
        self.has_mark = bool(marked)
        self.encoding = marked or {"": "utf-8", "utf-16": "utf-16-le"}.get(given, given)    # as Windows has it
        self.head = next(self.pieces([source.head]))
        if not given and (found := _OTHER_ENCODING.match(self.head[0])):
            raise undecoded_error(found[1] or found[2], self.encoding, 1 + line_ends(found[0], 0, found.end()))

    def pieces(self, reading: Iterable[bytes]) -> Iterator[tuple[str, bool]]:
        """Yield each piece of a pass, and whether it is the last. No piece ends between CR and LF."""
        decoder = io.IncrementalNewlineDecoder(codecs.getincrementaldecoder(self.encoding)("surrogateescape"), False)
        line = 1
        for number, piece in enumerate(reading):
            is_last = len(piece) < PIECE_BYTES
            try:
                text = decoder.decode(piece, is_last)
            except UnicodeError as error:
                line += getattr(error, "object", b"")[:getattr(error, "start", 0)].count(b"\n")
                raise RowFileError(f"the text is not {self.encoding.upper()}: {getattr(error, 'reason', error)}",
                                   line=line, option="encoding",
                                   advice="another value for the option encoding") from None
            line += text.count("\n")
            yield text if number else text.removeprefix("\ufeff"), is_last
