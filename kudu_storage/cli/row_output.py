"""Writes blocks of rows to a file or pipe as JSON lines, CSV, Arrow IPC or Parquet, one block in memory at a time.

JSON lines and CSV are written natively and in chunks, so the text of a large block is never all in memory. Arrow and
Parquet go through pyarrow, which is imported only for them. `out` is never closed.
"""
import codecs
from collections.abc import Iterable, Iterator
from typing import Any, BinaryIO, Final, Literal, get_args

from kudu_storage._native.rows import ArrowStream, ColumnBlock, csv_header, csv_pieces, jsonl_pieces
from kudu_storage.common.limits import MIB
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.schema import Schema

Format = Literal["jsonl", "csv", "arrow", "parquet"]
FORMATS: Final[tuple[Format, ...]] = get_args(Format)
_PIECE_BYTES: Final = MIB
# A Parquet row group is what readers skip and read in parallel; it is collected from blocks up to either bound.
_PARQUET_GROUP_ROWS_MAX: Final = 131_072
_PARQUET_GROUP_BYTES_MAX: Final = 64 * MIB


def write_rows(blocks: Iterable[ColumnBlock], schema: Schema, format: Format, out: BinaryIO, *,
               strings_as_binary: bool = False, raw_text: bool = False, byte_order_mark: bool = False) -> int:
    """Write all rows of `blocks` to `out` and return their number. May block on `out`.

    Text that is not UTF-8 raises BadFormat, unless `strings_as_binary` writes all text as BINARY. In CSV, `raw_text`
    omits the apostrophe that stops a spreadsheet from evaluating a string, and `byte_order_mark` starts the file with
    UTF-8's mark. Raises MissingExtra if the format needs pyarrow and it is not installed, and whatever `blocks` raises.
    """
    if format not in FORMATS:
        raise InvalidArgument(f"unknown output format {format!r}", advice=f"one of {', '.join(FORMATS)}")
    if format in ("arrow", "parquet"):
        return _write_with_pyarrow(blocks, schema, format, out, strings_as_binary)
    if format == "csv":
        _write_all(out, (codecs.BOM_UTF8 if byte_order_mark else b"") + csv_header(schema, raw_text))
    rows = 0
    for block in blocks:
        for piece in (csv_pieces(block, _PIECE_BYTES, raw_text, strings_as_binary) if format == "csv"
                      else jsonl_pieces(block, _PIECE_BYTES, strings_as_binary)):
            _write_all(out, piece)
        rows += block.row_count
    return rows


def require_format(format: Format) -> None:
    """Raise MissingExtra before any rows are produced, if write_rows would raise it for this format."""
    if format in ("arrow", "parquet"):
        import_pyarrow()


def _write_all(out: BinaryIO, data: bytes | memoryview) -> None:
    """Write all of `data`. An unbuffered file may accept only a part at a time."""
    left = memoryview(data)
    while left.nbytes:
        left = left[out.write(left):]


class _Sink:
    """Adapts `out` for pyarrow, which asks for the position (a pipe has none) and may close the file."""

    closed = False

    def __init__(self, out: BinaryIO) -> None:
        self._out = out
        self._position_bytes = 0

    def write(self, data: Any) -> int:
        view = memoryview(data).cast("B")
        _write_all(self._out, view)
        self._position_bytes += view.nbytes
        return view.nbytes

    def tell(self) -> int:
        return self._position_bytes

    def flush(self) -> None:
        self._out.flush()

    def close(self) -> None:
        self.closed = True

    def readable(self) -> bool:
        return False

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return False


def _batches(stream: ArrowStream, reader: Any) -> Iterator[Any]:
    """Yield the reader's batches. If the stream fails, raise its original exception instead of pyarrow's wrapper."""
    while True:
        try:
            batch = reader.read_next_batch()
        except StopIteration:
            return
        except Exception:
            if stream.error is not None:
                raise stream.error from None
            raise
        yield batch


def _row_groups(batches: Iterator[Any]) -> Iterator[list[Any]]:
    group: list[Any] = []
    rows = size_bytes = 0
    for batch in batches:
        group.append(batch)
        rows += batch.num_rows
        size_bytes += batch.nbytes
        if rows >= _PARQUET_GROUP_ROWS_MAX or size_bytes >= _PARQUET_GROUP_BYTES_MAX:
            yield group
            group, rows, size_bytes = [], 0, 0
    if rows:
        yield group


def _write_with_pyarrow(blocks: Iterable[ColumnBlock], schema: Schema, format: str, out: BinaryIO,
                        strings_as_binary: bool) -> int:
    pyarrow = import_pyarrow()
    stream = ArrowStream(schema, blocks, strings_as_binary=strings_as_binary)
    reader = pyarrow.RecordBatchReader.from_stream(stream)
    return write_batches(_batches(stream, reader), reader.schema, format, out)


def write_batches(batches: Iterator[Any], arrow_schema: Any, format: str, out: BinaryIO) -> int:
    """Write pyarrow's record batches as "arrow" or "parquet", and return the number of rows."""
    pyarrow = import_pyarrow()
    sink = pyarrow.PythonFile(_Sink(out), mode="w")
    rows = 0
    if format == "arrow":
        with pyarrow.ipc.new_file(sink, arrow_schema) as writer:
            for batch in batches:
                writer.write_batch(batch)
                rows += batch.num_rows
    else:
        with pyarrow.parquet.ParquetWriter(sink, arrow_schema) as writer:
            for group in _row_groups(batches):
                writer.write_table(pyarrow.Table.from_batches(group), row_group_size=_PARQUET_GROUP_ROWS_MAX)
                rows += sum(batch.num_rows for batch in group)
    sink.close()
    out.flush()
    return rows
