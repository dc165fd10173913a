"""Decodes a file's text to UTF-8 in chunks, whatever its encoding.

A file that begins with ASCII may have any of the supported encodings, until its first byte above 7f. The words of the
rest then determine which.
"""
import codecs
from collections.abc import Iterator
from typing import Final

from kudu_storage.errors import Choice, RowFileError
from kudu_storage.row_files.encodings import Reading, examples, possible_readings, words_of
from kudu_storage.row_files.source import FileSource, Pass

ASCII: Final = "ascii"
UTF_8: Final = "utf-8"
_MARKS: Final = ((codecs.BOM_UTF8, UTF_8), (codecs.BOM_UTF32_LE, "utf-32-le"), (codecs.BOM_UTF32_BE, "utf-32-be"),
                 (codecs.BOM_UTF16_LE, "utf-16-le"), (codecs.BOM_UTF16_BE, "utf-16-be"))
_SHOWN: Final = 4


class TextSource:
    """The text of a file. Raises RowFileError if its encoding cannot be determined.

    Attributes:
        encoding: The encoding, which is "ascii" until a byte shows otherwise.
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
        self.encoding = marked or (codecs.lookup(encoding).name if encoding else _by_zeros(source.head) or ASCII)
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
            if self.encoding == ASCII and not piece.isascii():
                self.encoding = self._detect_encoding(piece, at_bytes, reading)
            if self.encoding in (ASCII, UTF_8):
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

    # -- which encoding --------------------------------------------------------------------------------------------
    def _detect_encoding(self, piece: bytes, at_bytes: int, reading: Pass | None) -> str:
        """Detect the encoding from the first non-ASCII piece, and from the rest of the file if that is not UTF-8."""
        if _is_utf8(piece):
            return UTF_8                    # the row reader reports invalid bytes in it, with their line
        words = words_of(piece)
        if self._source.is_regular:
            words |= self._words_with_other_letters(piece)
        readings = possible_readings(words)
        if len(readings) == 1:
            return readings[0].encoding
        raise self._ask(piece, at_bytes, readings)

    def _words_with_other_letters(self, piece: bytes) -> set[bytes]:
        """Collect non-ASCII words from the entire file, skipping pieces that have no new byte value."""
        words: set[bytes] = set()
        known = bytes({*range(128), *piece})
        for more in self._source.start():
            if more.translate(None, known):
                words |= words_of(more)
                known = bytes({*known, *more})
        return words

    def _ask(self, piece: bytes, at_bytes: int, readings: list[Reading]) -> RowFileError:
        word = min(words_of(piece), key=lambda word: (piece.index(word), word))
        readings = (readings or examples(word))[:_SHOWN]
        return RowFileError(f"the text is not UTF-8, and its encoding cannot be detected from words such as {word!r}",
                            path=self._source.path, line=self._line_at(at_bytes + piece.index(word)), option="encoding",
                            choices=[Choice(reading.encoding,
                                            f"the text should read {reading.word!r}") for reading in readings])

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


def _by_zeros(head: bytes) -> str:
    """UTF-16 without a mark: every other byte of its ASCII is zero."""
    start = head[:4096]
    half = len(start) // 2
    if half and start[1::2].count(0) > half // 2 > start[::2].count(0):
        return "utf-16-le"
    return "utf-16-be" if half and start[::2].count(0) > half // 2 > start[1::2].count(0) else ""


def _is_utf8(piece: bytes) -> bool:
    """Whether the piece is UTF-8. A truncated last character counts, as does an invalid one after valid ones."""
    try:
        codecs.getincrementaldecoder(UTF_8)().decode(piece)
    except UnicodeDecodeError as error:
        return not piece[:error.start].isascii()
    return True
