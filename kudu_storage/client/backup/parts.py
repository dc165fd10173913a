"""The Parquet files of a backup, which Spark calls parts. Each has rows of one tablet. No Python runs per row.

A part has the table's columns in order. In an incremental backup, a last column says what to do with each row.
"""
import datetime
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final

lazy import pyarrow
lazy from pyarrow import compute

from kudu_storage._native.rows import ArrowStream, ColumnBlock
from kudu_storage.client.backup.encryption import BackupKey
from kudu_storage.client.backup.manifest import FileSum
from kudu_storage.client.backup.sinks import sink_at
from kudu_storage.common.limits import MIB
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.errors import BadFormat, DiskError, KuduStorageError
from kudu_storage.fs.object_stores.paths import Location, RemotePath
from kudu_storage.schema.schema import Schema


# -- Julian dates ------------------------------------------------------------------------------------------------------
# Dates as Kudu's backup job stores them: those before 1582-10-15 are counted in the Julian calendar. A date keeps its
# year, month and day, so its number of days since 1970 moves by up to ten. Spark calls this rebasing. The arguments and
# results are pyarrow arrays of dates.
def _days(year: int, month: int, day: int) -> int:
    return (datetime.date(year, month, day) - datetime.date(1970, 1, 1)).days


_REFORM: Final = _days(1582, 10, 15)
# The ten days before the reform exist only in Kudu's calendar. They are stored beyond the year 9999, from where they
# can be brought back. Kudu's restore job rejects them there; its own backups turn them into 1582-10-15.
_SKIPPED: Final = _days(1582, 10, 5)
_PARKED_DAYS: Final = 4_000_000
# Each span of Kudu's dates, as its first day, its end and the days that are added to it.
_FIRSTS: Final = (_days(1, 1, 1), *(_days(century * 100, 3, 1) for century in range(1, 16)))
_SPANS: Final = (*((first, end, century - century // 4 - 2) for century, (first, end)
                   in enumerate(zip(_FIRSTS, (*_FIRSTS[1:], _SKIPPED), strict=True))),
                 (_SKIPPED, _REFORM, _PARKED_DAYS))
_SPANS_BACK: Final = tuple((first + added, end + added, -added) for first, end, added in _SPANS)


def to_julian(dates: Any) -> Any:
    """Convert Kudu's dates to stored ones."""
    return _moved(dates, _SPANS)


def from_julian(dates: Any) -> Any:
    """Convert stored dates to Kudu's."""
    return _moved(dates, _SPANS_BACK)


def _moved(dates: Any, spans: tuple[tuple[int, int, int], ...]) -> Any:
    days = moved = dates.view(pyarrow.int32())
    extremes = compute.min_max(days).as_py()
    for first, end, added in spans:
        if extremes["min"] is not None and extremes["min"] < end and first <= extremes["max"]:
            is_inside = compute.and_(compute.greater_equal(days, first), compute.less(days, end))
            moved = compute.if_else(is_inside, compute.add(days, pyarrow.scalar(added, days.type)), moved)
    return moved.view(dates.type)


# -- parts -------------------------------------------------------------------------------------------------------------
UPSERT, DELETE = 0, 1       # the values of the last column
ROW_GROUP_BYTES: Final = 8 * MIB
_PAGE_BYTES: Final = 64 << 10
_VALUES_AT_ONCE: Final = 8192
_BATCH_BYTES: Final = MIB
_BATCH_ROWS_MAX: Final = 16_384
_SPARK_VERSION, _JULIAN_DATES = b"org.apache.spark.version", b"org.apache.spark.legacyDateTime"
# Kudu's restore job passes timestamps through Java's Julian calendar. Old ones survive only in a file that says so.
_FILE_METADATA: Final = {_SPARK_VERSION: b"3.0.0", _JULIAN_DATES: b""}


def arrow_schema(schema: Schema, *, strings_as_binary: bool = False) -> Any:
    """Return the pyarrow.Schema of these columns."""
    return import_pyarrow().schema(ArrowStream(schema, (), strings_as_binary=strings_as_binary))


def _action_name(schema: Schema) -> str:
    name = "backup_row_action"
    while schema.find(name) is not None:
        name += "_"
    return name


class PartWriter:
    """Writes one part, which exists only if it has rows. Any thread may call it. Its methods raise OSError."""

    def __init__(self, path: Location, schema: Schema, key: BackupKey | None, *, incremental: bool) -> None:
        pyarrow = import_pyarrow()
        self._path, self._schema, self._key = path, schema, key
        self._stored = arrow_schema(schema).with_metadata(_FILE_METADATA)
        if incremental:
            self._stored = self._stored.append(pyarrow.field(_action_name(schema), pyarrow.int8()))
        self._lock = threading.Lock()       # a cancelled task closes the writer while its thread may still write
        self._files = ExitStack()
        self._writer: Any = None
        self._is_closed = False

    def write(self, blocks: Sequence[ColumnBlock]) -> None:
        """Write the blocks as one row group. They may end with the IS_DELETED column of a diff scan."""
        pyarrow = import_pyarrow()
        stream = ArrowStream(blocks[0].schema, blocks, strings_as_binary=True)      # text need not be UTF-8
        rows = pyarrow.Table.from_batches(map(self._as_stored, pyarrow.RecordBatchReader.from_stream(stream)))
        with self._lock:
            if self._is_closed:
                return
            if self._writer is None:
                self._writer = self._open()
            self._writer.write_table(rows, row_group_size=len(rows))
            self._sink.flush()

    def _as_stored(self, batch: Any) -> Any:
        pyarrow = import_pyarrow()
        columns = [to_julian(values) if column.type.name == "DATE" else values.view(field.type)
                   for column, field, values in zip(self._schema, self._stored, batch.columns, strict=False)]
        if batch.num_columns > len(columns):
            columns.append(batch.columns[-1].cast(pyarrow.int8()))
        elif len(self._stored) > len(columns):
            columns.append(pyarrow.repeat(pyarrow.scalar(UPSERT, pyarrow.int8()), len(batch)))
        return pyarrow.RecordBatch.from_arrays(columns, schema=self._stored)

    def _open(self) -> Any:
        pyarrow = import_pyarrow()
        self._sink = sink_at(self._path, self._key)
        self._files.callback(self._sink.close)
        # Integers are stored as differences, which is faster than a dictionary and leaves little to compress and sync.
        # Pages fit into the CPU's cache.
        return self._files.enter_context(pyarrow.parquet.ParquetWriter(
            self._sink.stream, self._stored, compression="snappy", write_statistics=False, data_page_size=_PAGE_BYTES,
            write_batch_size=_VALUES_AT_ONCE, dictionary_pagesize_limit=_PAGE_BYTES,
            use_dictionary=[column.name for column in self._schema if column.type.is_binary],
            column_encoding={field.name: "DELTA_BINARY_PACKED" for field in self._stored
                             if pyarrow.types.is_integer(field.type) or pyarrow.types.is_temporal(field.type)}))

    def finish(self) -> FileSum:
        """Complete a file that has rows."""
        with self._lock:
            if not self._is_closed:
                self._writer.close()
                self._sink.flush()
                self._files.close()     # which completes an upload, and so may fail
            return self._sink.sum()

    def close(self) -> None:
        """Release the file, whether it is complete or not."""
        with self._lock, suppress(OSError):     # completing it fails as an earlier write did
            self._is_closed = True
            self._files.close()


def read_part(path: Location, schema: Schema, key: BackupKey | None, *, incremental: bool) -> Iterator[list[Any]]:
    """Yield the rows of a part, as one pyarrow array for each of its columns. Raises BadFormat or DiskError."""
    pyarrow = import_pyarrow()
    types = arrow_schema(schema, strings_as_binary=True).types + [pyarrow.int8()] * incremental
    names = schema.names + [_action_name(schema)] * incremental
    buffer_bytes = 0 if isinstance(path, RemotePath) else _PAGE_BYTES       # 0 fetches a column's pages in one request
    with _reading(path), _opened(path, key) as source:
        # Spark's INT96 timestamps have microseconds. As nanoseconds they would overflow after the year 2262.
        file = pyarrow.parquet.ParquetFile(source, buffer_size=buffer_bytes, pre_buffer=False,
                                           coerce_int96_timestamp_unit="us", page_checksum_verification=True)
        if file.schema_arrow.names != names:
            raise BadFormat(f"the file has the columns {file.schema_arrow.names}, and the backup's metadata has "
                            f"{names}", path=str(path))
        written_by = file.metadata.metadata or {}
        is_julian = _JULIAN_DATES in written_by or written_by.get(_SPARK_VERSION, b"2.").startswith(b"2.")
        for number in range(file.num_row_groups):
            group = file.metadata.row_group(number)
            batch_rows = min(_BATCH_BYTES * group.num_rows // max(group.total_byte_size, 1) + 1, _BATCH_ROWS_MAX)
            for batch in file.iter_batches(batch_rows, [number], use_threads=False):
                columns = [values if values.type == kind else values.cast(kind)
                           for values, kind in zip(batch.columns, types, strict=True)]
                yield [from_julian(values) if is_julian and values.type == pyarrow.date32() else values
                       for values in columns]


@contextmanager
def _opened(path: Location, key: BackupKey | None) -> Iterator[Any]:
    with path.open("rb", buffering=0) if isinstance(path, RemotePath) else import_pyarrow().OSFile(bytes(path)) as file:
        yield file if key is None else key.decrypting(file, str(path))


@contextmanager
def _reading(path: Location) -> Iterator[None]:
    try:
        yield
    except (KuduStorageError, MemoryError):
        raise
    except (OSError, UnicodeDecodeError, import_pyarrow().ArrowException) as error:
        if isinstance(error, OSError) and error.errno:      # pyarrow reports corrupt pages as an OSError without one
            raise DiskError(f"cannot read the file: {error.strerror}", path=str(path)) from error
        raise BadFormat(f"the Parquet file is corrupt: {str(error).strip()}", path=str(path)) from error
