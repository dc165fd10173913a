"""A row file opened for a table: its detected format, and its rows as an Arrow stream."""
import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import PurePath
from types import TracebackType
from typing import Final, NamedTuple, cast

from kudu_storage._native.rows import ArrowStream, ColumnBlock
from kudu_storage.common.arguments import path as checked_path
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.errors import Choice, InvalidArgument, KuduStorageError, RowFileError, Unsupported, WrongType
from kudu_storage.schema.schema import Schema
from kudu_storage.table.row_files.arrow_rows import ArrowRowsFile
from kudu_storage.table.row_files.form import ColumnForm, FileForm
from kudu_storage.table.row_files.layout import find_layout
from kudu_storage.table.row_files.names import names_of
from kudu_storage.table.row_files.options import FORMATS, Format, ReadOptions
from kudu_storage.table.row_files.parquet_directory import ParquetDirectory
from kudu_storage.table.row_files.source import FileSource
from kudu_storage.table.row_files.text_rows import TextRowsFile
from kudu_storage.table.row_files.text_source import TextSource

_ENDINGS: Final[Mapping[str, Format]] = {
    ".csv": "csv", ".tsv": "tsv", ".tab": "tsv", ".jsonl": "jsonl", ".ndjson": "jsonl", ".json": "jsonl",
    ".parquet": "parquet", ".pq": "parquet", ".arrow": "arrow", ".arrows": "arrow", ".feather": "arrow",
    ".ipc": "arrow"}
_PACKED_ENDINGS: Final = frozenset({".gz", ".bz2", ".xz"})


class Progress(NamedTuple):
    """How much of a file has been read. `size_bytes` is None for a pipe."""

    read_bytes: int
    size_bytes: int | None
    rows: int


class RowsFromFile:
    """The rows of a file, readable by any Arrow library. Each stream starts at the first row.

    Attributes:
        form: The detected format of the file.
    """

    def __init__(self, path: str | os.PathLike[str], table: Schema, format: Format | None,
                 options: ReadOptions) -> None:
        path = checked_path(path, "the path of a file of rows")
        self._source = ParquetDirectory(path, names_of(table, options)) if os.path.isdir(path) else FileSource(path)
        self._rows = 0
        self._stream: ArrowStream | None = None
        self._text: TextRowsFile | None = None
        self._arrow: ArrowRowsFile | None = None
        try:
            chosen = self._format(format)
            import_pyarrow()
            if chosen in ("parquet", "arrow"):
                self._arrow = ArrowRowsFile(self._source, table, options)
                self.form = self._arrow_form(self._arrow, table, chosen)
            else:
                self._text, self.form = self._open_text(table, chosen, options)
        except KuduStorageError as error:
            self.close()
            error.path = error.path or self._source.path
            raise
        except BaseException:
            self.close()
            raise

    # -- what it is ----------------------------------------------------------------------------------------------------
    def _format(self, given: Format | None) -> Format:
        """Return the given format, or else that of the file's name. The file's first bytes must not contradict it."""
        name = PurePath(self._source.path.lower())
        ending = PurePath(name.stem).suffix if name.suffix in _PACKED_ENDINGS else name.suffix
        said, kind = given or _ENDINGS.get(ending), self._source.kind
        who = "the option format" if given else "its name"
        if kind.kind in ("parquet", "arrow", "arrow stream"):
            found: Format = "parquet" if kind.kind == "parquet" else "arrow"
            if said not in (None, found):
                raise RowFileError(f"it is {kind.words}, although {who} says {said}", option="format",
                                   choices=[Choice(found)])
            return found
        if kind.kind != "text":
            raise RowFileError(f"it is {kind.words}", advice=kind.advice)
        assert isinstance(self._source, FileSource)
        if name.suffix in _PACKED_ENDINGS and self._source.size_bytes == 0:
            raise RowFileError("the compressed file has no bytes: it is truncated")
        start = self._source.head[:64].lstrip(b"\xef\xbb\xbf \t\r\n")
        is_json = start[:1] == b"{" or (start[:1] == b"[" and start[1:].lstrip()[:1] in (b"{", b"]"))
        if said in ("parquet", "arrow") or (said in ("csv", "tsv") and is_json and not given):
            raise RowFileError(f"it is {'JSON' if is_json else 'text'}, although {who} says {said}", option="format",
                               choices=[Choice("jsonl" if is_json else "csv")])
        return said or ("jsonl" if is_json else "csv")

    def _open_text(self, table: Schema, format: Format, options: ReadOptions) -> tuple[TextRowsFile, FileForm]:
        assert isinstance(self._source, FileSource)
        text = TextSource(self._source, options.encoding)
        if not text.head[0].strip() and format != "jsonl":         # JSON lines have no header: no rows are no bytes
            raise RowFileError("the file is empty")
        if format == "tsv" and options.header is False and options.separator is None:
            options = replace(options, separator="\t")          # no names tell it
        layout = None if format == "jsonl" else find_layout(text.head[0], table, options)
        rows = TextRowsFile(text, table, options, layout)
        columns = tuple(ColumnForm(spelling.column.name, spelling.column.type.name, title, "; ".join(spelling.words))
                        for spelling, title in zip(rows.spellings.values(), rows.titles, strict=True))
        return rows, FileForm(
            "jsonl" if layout is None else "csv", self._source.packed, columns, text.encoding, text.has_mark,
            layout.dialect.separator if layout else "", layout.header_line if layout else None, tuple(rows.left_out),
            _absent(table, rows.schema))

    def _arrow_form(self, rows: ArrowRowsFile, table: Schema, format: Format) -> FileForm:
        columns = tuple(ColumnForm(column.name, column.type.name, title, kind)
                        for column, title, kind in zip(rows.schema, rows.titles, rows.types, strict=True))
        return FileForm(format, "", columns, left_out=tuple(rows.left_out), absent=_absent(table, rows.schema))

    @property
    def path(self) -> str:
        """The path of the file."""
        return self._source.path

    # -- rows ----------------------------------------------------------------------------------------------------------
    @property
    def schema(self) -> Schema:
        """The table columns that the file has, in the table's order."""
        return cast("TextRowsFile | ArrowRowsFile", self._text or self._arrow).schema

    @property
    def error(self) -> BaseException | None:
        """The error that ended the last stream early, if any."""
        return self._arrow.error if self._arrow else self._stream.error if self._stream else None

    @property
    def errors(self) -> list[RowFileError]:
        """The errors of the rows that the last stream skipped (see `ReadOptions.errors_max`)."""
        return self._text.errors if self._text else []

    @property
    def progress(self) -> Progress:
        """The progress of the last stream."""
        if self._arrow is not None:
            return Progress(self._arrow.read_bytes, self._source.size_bytes, self._arrow.rows_read)
        reading = self._text.reading if self._text else None
        return Progress(reading.read_bytes if reading else 0, self._source.size_bytes, self._rows)

    def blocks(self) -> Iterator[ColumnBlock]:
        """Iterate over the rows of a CSV or JSON file as column blocks, from the start.

        Raises:
            RowFileError: A row cannot be read.
            Unsupported: The file is Parquet or Arrow.
        """
        if self._text is None:
            raise Unsupported("blocks() supports only CSV and JSON files", path=self.path,
                              advice="read the file as an Arrow stream")
        self._rows = 0
        try:
            for block in self._text.blocks():
                self._rows += len(block)
                yield block
        except KuduStorageError as error:
            error.path = error.path or self._source.path
            raise

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """The "arrow_array_stream" capsule. requested_schema is left to the consumer."""
        if self._arrow is not None:
            return self._arrow.stream()
        self._stream = ArrowStream(self.schema, self.blocks())
        return self._stream.__arrow_c_stream__()

    def __arrow_c_schema__(self) -> object:
        if self._arrow is not None:
            return self._arrow.described.__arrow_c_schema__()
        return ArrowStream(self.schema, ()).__arrow_c_schema__()

    def close(self) -> None:
        """Close the file. Streams that have not reached their end fail."""
        self._source.close()

    def __enter__(self) -> RowsFromFile:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<RowsFromFile {self._source.path!r}: {self.form.lines()[0]}>"


def _absent(table: Schema, there: Schema) -> tuple[str, ...]:
    return tuple(name for name in table.names if there.find(name) is None)


def open_rows(path: str | os.PathLike[str], schema: Schema, *, format: Format | None = None,
              options: ReadOptions | None = None) -> RowsFromFile:
    """Open a row file for a table, to pass to `apply_arrow()` or a similar method.

    Opening reads the first MiB, and continues while a column is ambiguous or has not appeared in any JSON object. For a
    pipe, an ambiguity is reported at once. The header must be within the first 100 lines, a row can have 16 MiB, and a
    number 1,200 digits. Times outside the years 1 to 9999 are taken only from a table's Parquet or Arrow export.

    A JSON number in a date column is the first that fits of a date such as 20261231, a midnight in the unit of `epoch`,
    and days since 1970. In a timestamp column it is microseconds since 1970, but one that could be seconds or
    milliseconds requires `epoch`, and one that could be a date requires `epoch` or `dates="ymd"`.

    A directory's files are read in order of their names, and must all be Parquet. A column that a file lacks is NULL,
    and so is the partition value `__HIVE_DEFAULT_PARTITION__`.

    Args:
        path: A file, which may be compressed with gzip, bzip2 or xz; a pipe, which can be read once; or a directory of
            Parquet files.
        schema: The table's schema. The file may omit non-key columns; unknown columns are rejected.
        format: "csv", "tsv", "jsonl", "parquet" or "arrow". By default it is detected from the name and content.
        options: How to parse the text, where that cannot be detected.

    Raises:
        RowFileError: The content is unreadable or ambiguous. The error gives the line and the option that decides.
        NotFound: The file does not exist.
        DiskError: The file cannot be read.
        MissingExtra: pyarrow is not installed.
        InvalidArgument: An argument is not valid.
    """
    if format is not None and format not in FORMATS:
        raise InvalidArgument(f"unknown format {format!r:.80}", advice=" or ".join(map(repr, FORMATS)))
    if not isinstance(schema, Schema):
        raise WrongType(f"schema must be a table's schema, not {type(schema).__name__}",
                        advice="tablet.schema, or schema_builder().build()")
    return RowsFromFile(path, schema, format, options or ReadOptions())
