"""A directory of Parquet files as one table, in the layout that Spark, Hive, DuckDB and pyarrow write.

Entries whose names begin with a dot or an underscore (`_SUCCESS`, checksums) hold no rows. A subdirectory
`day=2026-03-14` gives the column `day` that value in all files below it. Every other file must be a Parquet file, so
that no rows are skipped silently. Imports pyarrow when used.
"""
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final

from kudu_storage._native.rows import ArrowStream
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.errors import DiskError, RowFileError
from kudu_storage.schema.cell_rules import PYTHON_TYPES
from kudu_storage.schema.row_values import Leniency, cell_value
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.row_files.kinds import FileKind
from kudu_storage.table.row_files.names import LEFT_OUT, ColumnNames

_NULL_PARTITION: Final = "__HIVE_DEFAULT_PARTITION__"
# These formats keep the files of deleted and replaced rows beside the current ones.
_TABLE_FORMATS: Final = {"_delta_log": "Delta Lake", ".hoodie": "Hudi"}
_ESCAPE: Final = re.compile(rb"%([0-9A-Fa-f]{2})")
_BOOLS: Final = {"true": True, "false": False}


@dataclass(frozen=True, slots=True)
class _Part:
    """One file, and the column values that the names of its directories give."""

    path: str
    size_bytes: int
    partition: Mapping[str, str]


def open_parquet(path: str) -> Any:
    """Open a pyarrow.parquet.ParquetFile. Raises pyarrow's errors and OSError."""
    pyarrow = import_pyarrow()
    parquet, file = pyarrow.parquet, pyarrow.OSFile(os.fsencode(path))      # pyarrow would encode the path as UTF-8.
    metadata = parquet.read_metadata(file)
    # Spark's INT96 timestamps have microseconds. As nanoseconds, pyarrow's default, they overflow after the year 2262.
    is_of_spark = any(key.startswith(b"org.apache.spark.") for key in metadata.metadata or ())
    return parquet.ParquetFile(file, metadata=metadata, coerce_int96_timestamp_unit="us" if is_of_spark else None)


class ParquetDirectory:
    """The files that are in the directory when it is opened. Raises RowFileError, DiskError, MissingExtra.

    Attributes:
        schema: a pyarrow.Schema with the columns of all files. A file that lacks a column has NULL in it.
    """

    kind: Final = FileKind("parquet", "a directory of Parquet files")

    def __init__(self, path: str, names: ColumnNames) -> None:
        self.path, self._names = path, names
        self._pyarrow = import_pyarrow()
        self._table_fields = self._pyarrow.schema(ArrowStream(names.schema, ()))
        try:
            self._parts = list(_parts_in(path, {}))
        except OSError as error:
            raise DiskError(f"cannot be read: {error.strerror}", path=error.filename or path) from error
        if not self._parts and not os.path.exists(os.path.join(path, "_SUCCESS")):
            raise RowFileError("it is a directory without Parquet files", path=path)
        self.size_bytes = sum(part.size_bytes for part in self._parts)
        self.row_count = 0
        self.schema = self._common_schema() if self._parts else self._table_fields

    def close(self) -> None:
        """Do nothing: no file stays open between reads."""

    def _common_schema(self) -> Any:
        schema = self._pyarrow.schema([])
        for part in self._parts:
            with self._reading(part) as file:
                self.row_count += file.metadata.num_rows
                schema = self._pyarrow.unify_schemas([schema, self._plain(file.schema_arrow)],
                                                     promote_options="permissive")
        for title in dict.fromkeys(title for part in self._parts for title in part.partition):
            if title not in schema.names:
                schema = schema.append(self._pyarrow.field(title, self._partition_type(title)))
        return schema

    def _plain(self, schema: Any) -> Any:
        """Return the schema with all columns nullable and dictionaries decoded, because files may differ in both."""
        types = self._pyarrow.types
        return self._pyarrow.schema([
            (field.name, field.type.value_type if types.is_dictionary(field.type) else field.type) for field in schema])

    def _column(self, title: str) -> ColumnSchema | None:
        position = self._names.find(title)
        return None if position is None or position == LEFT_OUT else self._names.schema.columns[position]

    def _partition_type(self, title: str) -> Any:
        """The type of the table's column: a directory's name does not say whether `007` is a number or text."""
        column = self._column(title)
        if column is not None and column.type.name == "UNIXTIME_MICROS":
            return self._pyarrow.timestamp("us")
        return self._pyarrow.string() if column is None else self._table_fields.field(column.name).type

    def batches(self, titles: Sequence[str], batch_rows: int) -> Iterator[Any]:
        """Record batches with these columns, file by file in the order of their names."""
        fields = [self.schema.field(title) for title in titles]
        for part in self._parts:
            with self._reading(part) as file:
                stored = [title for title in titles if title in file.schema_arrow.names]
                constants = {field.name: self._constant(part, field) for field in fields if field.name not in stored}
                for batch in file.iter_batches(batch_rows, columns=stored):
                    arrays = [self._pyarrow.repeat(constants[field.name], batch.num_rows) if field.name in constants
                              else batch.column(field.name).cast(field.type) for field in fields]
                    yield self._pyarrow.RecordBatch.from_arrays(arrays, names=list(titles))

    def _constant(self, part: _Part, field: Any) -> Any:
        """The value that all rows of a file have in a column that the file does not store."""
        text, column = part.partition.get(field.name, _NULL_PARTITION), self._column(field.name)
        assert column is not None
        try:
            return self._pyarrow.scalar(None if text == _NULL_PARTITION else _value_of(column, text), field.type)
        except (ValueError, ArithmeticError, KeyError, TypeError) as error:
            raise RowFileError(f"column {column.name!r} ({column.type.name}) cannot hold {text!r}, which the name of "
                               "the file's directory gives it", path=part.path, column=column.name) from error

    @contextmanager
    def _reading(self, part: _Part) -> Iterator[Any]:
        try:
            file = open_parquet(part.path)
            try:
                yield file
            finally:
                file.close(force=True)      # Otherwise pyarrow closes only what it has opened itself.
        except (self._pyarrow.ArrowException, OSError) as error:
            raise RowFileError(f"it cannot be read as a Parquet file of this directory: {error}",
                               path=part.path) from error


def _parts_in(directory: str, partition: Mapping[str, str]) -> Iterator[_Part]:
    with os.scandir(directory) as listing:
        entries = {entry.name: entry for entry in listing}
    for marker, table_format in _TABLE_FORMATS.items():
        if marker in entries:
            raise RowFileError(f"it is a {table_format} table, whose Parquet files also hold deleted rows",
                               path=directory, advice="write the table's current rows as plain Parquet files")
    if "_temporary" in entries and "_SUCCESS" not in entries:
        raise RowFileError("the job that writes this directory has not finished: it has _temporary and no _SUCCESS",
                           path=directory, advice="wait for the job, or remove _temporary to take the rows so far")
    for name, entry in sorted(entries.items()):
        title, equals, text = name.partition("=")
        if name.startswith(".") or (name.startswith("_") and not equals):
            continue
        if not entry.is_dir():
            yield _Part(entry.path, entry.stat().st_size, partition)
        elif equals:
            yield from _parts_in(entry.path, {**partition, _unescaped(title): _unescaped(text)})
        else:
            yield from _parts_in(entry.path, partition)


def _unescaped(name: str) -> str:
    """Writers percent-encode the characters that a directory's name cannot have."""
    return _ESCAPE.sub(lambda found: bytes([int(found[1], 16)]), os.fsencode(name)).decode("utf-8", "surrogateescape")


def _value_of(column: ColumnSchema, text: str) -> object:
    kind = PYTHON_TYPES[column.type.name]
    if kind is bool:
        return _BOOLS[text.lower()]
    if kind in (int, float, Decimal):
        return kind(text)
    return cell_value(column, text, Leniency.UTC)       # The column of the stream has no zone, so `zone` applies to it.
