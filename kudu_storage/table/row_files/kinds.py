"""Detection of a file's format from its first bytes, regardless of its name. Pure."""
import io
import re
import zipfile
from dataclasses import dataclass
from typing import Final, Literal

Kind = Literal["text", "parquet", "arrow", "arrow stream", "gzip", "bzip2", "xz", "other"]

_MAGIC: Final[tuple[tuple[bytes, Kind, str], ...]] = (
    (b"PAR1", "parquet", "a Parquet file"),
    (b"ARROW1\0\0", "arrow", "an Arrow file"),
    (b"\xff\xff\xff\xff", "arrow stream", "an Arrow stream"),
    (b"\x1f\x8b", "gzip", "a gzip file"),
    (b"BZh", "bzip2", "a bzip2 file"),
    (b"\xfd7zXZ\0", "xz", "an xz file"),
)
# Unsupported file types: magic bytes, description and advice.
_OTHERS: Final = (
    (b"\x28\xb5\x2f\xfd", "a Zstandard file", "decompress it with zstd -d"),
    (b"7z\xbc\xaf\x27\x1c", "a 7-Zip archive", "unpack it"),
    (b"Rar!\x1a\x07", "a RAR archive", "unpack it"),
    (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "an old Excel workbook (.xls) or another Office document",
     "open it in a spreadsheet, and save the sheet as CSV UTF-8"),
    (b"%PDF-", "a PDF document", "the rows from where the document was made"),
    (b"SQLite format 3\0", "a SQLite database", "export the table from it"),
    (b"ORC", "an ORC file", "convert it to Parquet"),
    (b"Obj\x01", "an Avro file", "convert it to Parquet"),
    (b"{\\rtf", "a text document (RTF)", "save it as plain text"),
    (b"\x89HDF\r\n\x1a\n", "an HDF5 file", "convert it to Parquet"),
    (b"\x93NUMPY", "a NumPy array", "convert it to Parquet"),
    (b"\x89PNG\r\n\x1a\n", "a picture (PNG)", "check that this is the right file"),
    (b"version https://git-lfs", "a Git LFS pointer, not the file itself", "git lfs pull"),
)
_MARKUP: Final = re.compile(rb"(?:\xef\xbb\xbf)?\s*<(!doctype html|html|head|body|table|meta|\?xml|[a-z][\w:-]*[\s>])",
                            re.IGNORECASE)
_SHEET: Final = "open it in a spreadsheet, and save the sheet as CSV UTF-8"


@dataclass(frozen=True, slots=True)
class FileKind:
    """A kind of file. `words` completes "it is ...", as in "a Parquet file"; `advice` is for kinds that cannot be
    imported.
    """

    kind: Kind
    words: str
    advice: str = ""


def kind_of(head: bytes) -> FileKind:
    """Detect the kind of a file from `head`, which is its first few KiB or all of it."""
    for magic, kind, words in _MAGIC:
        if head.startswith(magic):
            return FileKind(kind, words)
    if head[:4] in (b"PK\x03\x04", b"PK\x05\x06"):
        return _of_archive(head)
    for magic, words, advice in _OTHERS:
        if head.startswith(magic):
            return FileKind("other", words, advice)
    if head[8:12] == b"DUCK":
        return FileKind("other", "a DuckDB database", "export the table from it")
    found = _MARKUP.match(head)
    if found is not None:
        return _of_markup(found[1].lower(), head)
    if _is_binary(head):
        return FileKind("other", "neither text nor in any other known format",
                        "check that this is the right file")
    return FileKind("text", "text")


def _of_archive(head: bytes) -> FileKind:
    """Names stand in front of each member, so that the beginning is enough."""
    if b"xl/" in head or b"[Content_Types].xml" in head:
        return FileKind("other", "an Excel workbook (.xlsx)", _SHEET)
    if b"mimetypeapplication/vnd.oasis.opendocument" in head:
        return FileKind("other", "an OpenDocument file (.ods)", _SHEET)
    try:
        names = zipfile.ZipFile(io.BytesIO(head)).namelist()
    except (zipfile.BadZipFile, ValueError):
        size = int.from_bytes(head[26:28], "little")
        names = [head[30:30 + size].decode("utf-8", "replace")]
    return FileKind("other", f"a ZIP archive with {names[0] if names else 'nothing'} in it", "unpack it")


def _of_markup(tag: bytes, head: bytes) -> FileKind:
    if b"urn:schemas-microsoft-com:office:spreadsheet" in head:
        return FileKind("other", "an Excel workbook saved as XML", _SHEET)
    if tag in (b"!doctype html", b"html", b"head", b"body", b"table", b"meta"):
        return FileKind("other", "a web page (HTML)",
                        "open it in a browser: a download often returns a login page instead of the file")
    return FileKind("other", "an XML file", "convert it to CSV or JSON lines")


def _is_binary(head: bytes) -> bool:
    """Control characters that no text has. UTF-16 has zeros beside most of its letters, and so is text."""
    start = head[:4096]
    quarter = len(start) // 4
    if start[:2] in (b"\xff\xfe", b"\xfe\xff") or start[::2].count(0) > quarter or start[1::2].count(0) > quarter:
        return False
    strange = sum(start.count(byte) for byte in (*range(1, 9), *range(14, 27), 28, 29, 30, 31))
    return strange > len(start) // 50
