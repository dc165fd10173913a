"""Decodes a file's text to UTF-8 in chunks. Its encoding is the given one, that of its mark, or else UTF-8."""
import codecs
from collections.abc import Iterator
from typing import Final

from kudu_storage.errors import Choice, RowFileError
from kudu_storage.table.row_files.source import FileSource, Pass

UTF_8: Final = "utf-8"
_MARKS: Final = ((codecs.BOM_UTF8, UTF_8), (codecs.BOM_UTF32_LE, "utf-32-le"), (codecs.BOM_UTF32_BE, "utf-32-be"),
                 (codecs.BOM_UTF16_LE, "utf-16-le"), (codecs.BOM_UTF16_BE, "utf-16-be"))
_WESTERN: Final = "Excel has saved it in a western language, or else the name of its encoding"


class TextSource:
    """The text of a file. Raises RowFileError if it begins in another encoding.

    Attributes:
        has_mark: Whether the file starts with a byte-order mark.
        head: The first MiB as UTF-8.
    """

    def __init__(self, source: FileSource, encoding: str | None) -> None:
        self._source = source
        mark, marked = next(((mark, name) for mark, name in _MARKS if source.head.startswith(mark)), (b"", ""))
        if encoding is not None and _same(encoding, "utf-16") and not marked:
            marked = "utf-16-le"            # as Windows has it; Python's decoder would take the machine's order
        if marked and encoding is not None and not _agree(encoding, marked):
            raise RowFileError(f"the file begins with the byte-order mark of {marked}, but the option encoding is "
                               f"{encoding!r}",
                               path=source.path, option="encoding", choices=[Choice(marked)])
        self._mark_bytes = len(mark)
        self.has_mark = bool(mark)
        self.encoding = marked or (codecs.lookup(encoding).name if encoding else UTF_8)
        if self.encoding == UTF_8:
            self._require_utf8_head()
        self.head = next(self.pieces(None), b"")

    @property
    def path(self) -> str:
        return self._source.path

    @property
    def is_regular(self) -> bool:
        return self._source.is_regular

    # -- pieces ----------------------------------------------------------------------------------------------------
    def start(self) -> tuple[Pass, Iterator[bytes]]:
        """Start a new pass, and return it with its chunks."""
        reading = self._source.start()
        return reading, self.pieces(reading)

    def pieces(self, reading: Pass | None) -> Iterator[bytes]:
        """Yield the chunks of a pass, or without one, only the file's head."""
        at_bytes = 0
        left_out = self._mark_bytes
        decoder: codecs.IncrementalDecoder | None = None
        for piece in reading or (self._source.head,):
            if left_out:
                piece, left_out = piece[left_out:], 0
            if self.encoding == UTF_8:
                yield piece                 # the reader of rows looks whether it is UTF-8: it knows the line
            else:
                if decoder is None:
                    decoder = codecs.getincrementaldecoder(self.encoding)("strict")
                yield self._decoded(decoder, piece, at_bytes)
            at_bytes += len(piece)
        if decoder is not None and reading is not None:
            yield self._decoded(decoder, b"", at_bytes, final=True)

    def _decoded(self, decoder: codecs.IncrementalDecoder, piece: bytes, at_bytes: int, *,
                 final: bool = False) -> bytes:
        try:
            return decoder.decode(piece, final).encode()
        except UnicodeError as error:
            start = at_bytes + getattr(error, "start", 0)
            raise RowFileError(f"the bytes at {start} are not {self.encoding}: {getattr(error, 'reason', error)}",
                               path=self._source.path, line=self._line_at(start), option="encoding",
                               advice="another value for the option encoding") from None

    def _require_utf8_head(self) -> None:
        """A bad byte after valid characters is only its row's error. UTF-16 without a mark is valid, but has zeros."""
        head = self._source.head[self._mark_bytes:]
        try:
            codecs.getincrementaldecoder(UTF_8)().decode(head)
            place = head.find(0, 0, 2)
        except UnicodeDecodeError as error:
            place = error.start if head[:error.start].isascii() else head.find(0, 0, 2)
        if place >= 0:
            raise RowFileError("the text is not UTF-8", path=self._source.path, line=self._line_at(place),
                               option="encoding", choices=[Choice("windows-1252", _WESTERN)])

    def _line_at(self, place: int) -> int | None:
        """The line of a byte, counted anew; None for a pipe."""
        if not self._source.is_regular:
            return None
        line, place = 1, place + self._mark_bytes
        for piece in self._source.start():
            line += piece[:place].count(b"\n")
            place -= len(piece)
            if place <= 0:
                break
        return line


def _same(encoding: str, other: str) -> bool:
    return codecs.lookup(encoding).name == codecs.lookup(other).name


def _agree(given: str, marked: str) -> bool:
    """utf-16 agrees with the marks of both orders."""
    name = codecs.lookup(given).name
    return name == marked or marked.startswith(name + "-") or (marked == UTF_8 and name == "utf-8-sig")
