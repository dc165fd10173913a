"""Reads Parquet and Arrow files as an Arrow stream, with the table's column names. Imports pyarrow when used."""
import os
from collections.abc import Callable, Iterator
from typing import Any, Final

from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.errors import RowFileError
from kudu_storage.schema.frames import is_nameless_index
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.row_files.causes import CAUSE_WORDS, asks_for_zone
from kudu_storage.table.row_files.names import LEFT_OUT, ColumnNames, names_of
from kudu_storage.table.row_files.options import ReadOptions
from kudu_storage.table.row_files.parquet_directory import ParquetDirectory, open_parquet
from kudu_storage.table.row_files.source import FileSource
from kudu_storage.table.row_files.zones import to_utc

BATCH_ROWS: Final = 32_768


class ArrowRowsFile:
    """The rows of a file with typed columns. The stream's consumer converts or rejects the types.

    Attributes:
        schema: The table columns that the file has, in the table's order.
        titles, types: Their names and types in the file.
        left_out: The names of the file's skipped columns.
        described: The stream's pyarrow schema.
        error: The error that ended the last stream.
    """

    def __init__(self, source: FileSource | ParquetDirectory, table: Schema, options: ReadOptions) -> None:
        self._source = source
        self._pyarrow = import_pyarrow()
        if isinstance(source, FileSource) and (source.packed or not source.is_regular):
            raise RowFileError(f"{source.kind.words} can only be read from a regular, uncompressed file",
                               path=source.path,
                               advice="decompress it or save it to a file first")
        self.error: BaseException | None = None
        self._rows = self.rows_read = 0
        found = self._batches(None)[0]
        names = names_of(table, options)
        places = self._places(found.names, names)
        self._chosen = [places[position] for position in sorted(places)]
        self.schema = table.project([table.names[position] for position in sorted(places)])
        self.titles = [found.names[place] for place in self._chosen]
        self.types = [str(found.types[place]) for place in self._chosen]
        self.left_out = [title for place, title in enumerate(found.names) if place not in self._chosen]
        columns = [self._with_options(found.field(place).with_name(column.name), column, options)
                   for place, column in zip(self._chosen, self.schema, strict=True)]
        self.described = self._pyarrow.schema([field for field, _ in columns])
        self._conversions = [conversion for _, conversion in columns]

    def _with_options(self, field: Any, column: ColumnSchema, options: ReadOptions) -> tuple[Any, Callable[[Any], Any]]:
        """Return a column's field in the stream, and a function that applies `epoch` and `zone` to its arrays."""
        pyarrow = self._pyarrow
        if column.type.name in ("DATE", "UNIXTIME_MICROS") and options.epoch and pyarrow.types.is_integer(field.type):
            counted = pyarrow.timestamp(options.epoch)
            return field.with_type(counted), lambda array: array.cast(pyarrow.int64()).cast(counted)
        if column.type.name != "UNIXTIME_MICROS" or not pyarrow.types.is_timestamp(field.type) or field.type.tz:
            return field, lambda array: array
        return field, lambda array: self._in_utc(array, column, options.zone)

    def _in_utc(self, times: Any, column: ColumnSchema, zone: str | None) -> Any:
        instants, faults = to_utc(times, zone)
        for row, fault in faults.items():
            raise RowFileError(f"{times[row].cast('string')} {CAUSE_WORDS[fault]}", path=self._source.path,
                               column=column.name, **asks_for_zone(fault))
        return instants

    def _places(self, titles: list[str], names: ColumnNames) -> dict[int, int]:
        """Map each column's position in the table to its position in the file."""
        places: dict[int, int] = {}
        for place, title in enumerate(titles):
            position = LEFT_OUT if is_nameless_index(title) else names.find(title)
            if position is None:
                raise names.unknown([title])
            if position in places:
                raise names.twice(position, titles[places[position]], title)
            if position != LEFT_OUT:
                places[position] = place
        missing = names.missing_keys(places)
        if missing:
            raise names.without_key(missing, "the file")
        return places

    def _batches(self, columns: list[int] | None) -> tuple[Any, Iterator[Any]]:
        """The file's schema and, if columns are named, its batches with these."""
        if isinstance(self._source, ParquetDirectory):
            self._rows, schema = self._source.row_count, self._source.schema
            return schema, self._source.batches([schema.names[place] for place in columns or ()], BATCH_ROWS)
        kind, path = self._source.kind.kind, self._source.path
        try:
            if kind == "parquet":
                file = open_parquet(path)
                self._rows = file.metadata.num_rows
                schema = file.schema_arrow
                chosen = [schema.names[place] for place in columns or ()]
                return schema, file.iter_batches(BATCH_ROWS, columns=chosen)
            if kind == "arrow":
                reader = self._pyarrow.ipc.open_file(self._pyarrow.memory_map(os.fsencode(path)))
                return reader.schema, (reader.get_batch(number) for number in range(reader.num_record_batches))
            reader = self._pyarrow.ipc.open_stream(self._pyarrow.memory_map(os.fsencode(path)))
            return reader.schema, iter(reader)
        except (self._pyarrow.ArrowException, OSError) as error:
            raise self._corrupt(error) from error

    def _corrupt(self, error: Exception) -> RowFileError:
        return RowFileError(f"{self._source.kind.words} that cannot be read: {error}", path=self._source.path)

    @property
    def read_bytes(self) -> int:
        """An estimate from the fraction of rows read. An Arrow file does not record its row count."""
        return (self._source.size_bytes or 0) * self.rows_read // self._rows if self._rows else 0

    def stream(self) -> object:
        """Return an Arrow C stream capsule with all rows from the start."""
        self.error = None
        self.rows_read = 0
        reader = self._pyarrow.RecordBatchReader.from_batches(self.described, self._renamed())
        return reader.__arrow_c_stream__()

    def _renamed(self) -> Iterator[Any]:
        try:
            for batch in self._batches(self._chosen)[1]:
                arrays = [convert(batch.column(title))
                          for title, convert in zip(self.titles, self._conversions, strict=True)]
                self.rows_read += batch.num_rows
                yield self._pyarrow.RecordBatch.from_arrays(arrays, schema=self.described)
        except (self._pyarrow.ArrowException, OSError) as error:
            self.error = self._corrupt(error)
            raise self.error from error
        except BaseException as error:
            self.error = error
            raise
