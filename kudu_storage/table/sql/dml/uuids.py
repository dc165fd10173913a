"""Tells a query's UUIDs from its text, for BINARY columns. DuckDB exports both to Arrow as strings.

Its setting for exact Arrow types would also change the results of other connections. So the query returns a flag for
each of its columns, and the text of a UUID is wrapped in a struct, which the Converter knows.
"""
from collections.abc import Iterator
from typing import Any, Final

from kudu_storage.common.process.extras import import_pyarrow

WITH_UUID_FLAGS: Final = "*, typeof(COLUMNS(*)) = 'UUID'"
_FIELD: Final = "the text of a UUID"


class TypedUuids:
    """The result of a query that has selected WITH_UUID_FLAGS, without them. Only its batches have the structs."""

    def __init__(self, reader: Any) -> None:
        self._reader = reader
        self.schema = import_pyarrow().schema(list(reader.schema)[:len(reader.schema) // 2])

    def __iter__(self) -> Iterator[Any]:
        arrow, names = import_pyarrow(), self.schema.names
        for batch in filter(len, self._reader):
            arrays = batch.columns
            yield arrow.RecordBatch.from_arrays(
                [arrow.StructArray.from_arrays([values], [_FIELD]) if is_uuid[0].as_py() else values
                 for values, is_uuid in zip(arrays, arrays[len(names):], strict=False)], names)


def uuid_texts(values: Any) -> Any:
    """Return the strings of an array that TypedUuids has wrapped, and None for any other."""
    return values.field(0) if values.type.num_fields == 1 and values.type.field(0).name == _FIELD else None
