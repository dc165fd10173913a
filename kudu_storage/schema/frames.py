"""Conversion of other libraries' data frames to Arrow's C interface, including pandas' index and missing values.

None of those libraries is imported here: if a pandas frame exists, pandas is already loaded.
"""
import datetime
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from itertools import repeat
from types import NoneType
from typing import Any, Final
from uuid import UUID

lazy import pyarrow

from kudu_storage.errors import InvalidArgument, KuduStorageError, WrongType
from kudu_storage.schema.cell_rules import storable_value
from kudu_storage.schema.plain_values import is_local_time_utc, is_nan
from kudu_storage.schema.records import unrecorded_members
from kudu_storage.schema.schema import ColumnSchema, Schema

_ADVICE: Final = "a pyarrow, polars, pandas or DuckDB table or frame, or anything else with __arrow_c_stream__"
_EXPORT_ERRORS: Final = (ValueError, TypeError, NotImplementedError, OverflowError)
_NAMELESS_INDEX: Final = re.compile(r"__index_level_\d+__")


def is_nameless_index(name: str) -> bool:
    """Return whether this is pandas' name for an unnamed index, which a frame carries after filtering."""
    return _NAMELESS_INDEX.fullmatch(name) is not None


def exported(data: Any, method: str = "__arrow_c_stream__") -> object:
    """Return the object's Arrow C capsule. Raises InvalidArgument if it has none or cannot create it."""
    export = getattr(data, method, None)
    if export is None:
        raise InvalidArgument(f"{type(data).__name__} is not an Arrow stream",
                              advice="collect() first" if type(data).__name__ == "LazyFrame" else _ADVICE)
    try:
        return export()
    except KuduStorageError:
        raise
    except _EXPORT_ERRORS as error:
        raise _unreadable(data, error) from error


def _unreadable(data: Any, error: Exception, place: str = "") -> InvalidArgument:
    refusal = WrongType if isinstance(error, TypeError) else InvalidArgument
    return refusal(f"the {type(data).__name__} cannot be read as Arrow data: {place}{error}")


def with_named_index(data: Any, names: Iterable[str]) -> Any:
    """Return the data. If it is a pandas frame whose RangeIndex has one of these names, turn that into a column.

    Every other kind of index is exported as a column anyway.
    """
    if _library_of(data.__class__) == "pandas" and type(data.index).__name__ == "RangeIndex" \
            and data.index.name in set(names) and data.index.name not in data.columns:
        return data.reset_index()
    return data


def source_of(data: Any, schema: Schema) -> Any:
    """Return the Arrow source for a tablet of this schema: the data itself, unless it is a frame that needs help.

    pandas marks missing values with NaN and exports them to Arrow as NULL. In a column that is not nullable, NaN stays
    a number. Raises InvalidArgument for an index whose name is not a column.
    """
    library = _library_of(data.__class__)
    if library == "pandas":
        return _pandas_table(data, schema)
    # polars would export the addresses of Python objects, such as UUIDs, in place of their values.
    if library == "polars" and (objects := sys.modules["polars"].Object) in set(map(type, data.dtypes)):
        try:
            return data.with_columns(_polars_cells(column, data[column.name]).alias(column.name)
                                     for column in schema if data.schema.get(column.name) == objects)
        except UnicodeError as error:
            raise _unreadable(data, error) from error
    return data


def unrecorded_in_frame(data: Any, op: object, schema: Schema) -> tuple[type, ...]:
    """Like unrecorded_classes(), for the members of enums that a frame keeps as Python's objects."""
    columns: list[tuple[str, Any]] = []
    if (library := _library_of(data.__class__)) == "pandas":
        index = data.index
        parts = [*data.items(), *zip(index.names, getattr(index, "levels", [index]), strict=True)]
        columns = [(name, values.tolist()) for name, part in parts
                   if (values := getattr(part.dtype, "categories", part)).dtype.type is sys.modules["numpy"].object_]
    elif library == "polars":
        columns = [(name, data[name].to_list()) for name, kind in data.schema.items()
                   if kind == sys.modules["polars"].Object]
    classes = unrecorded_members(((name, value) for name, values in columns if isinstance(name, str)
                                  for value in dict(zip(map(type, values), values, strict=True)).values()), schema)
    return () if op in ("delete", "delete_ignore") else classes


@lru_cache(maxsize=64)
def _library_of(cls: Any) -> str | None:
    return next((name for name in ("pandas", "polars")
                 if issubclass(cls, getattr(sys.modules.get(name), "DataFrame", ()))), None)


def _polars_cells(column: ColumnSchema, objects: Any) -> Any:
    polars, values = sys.modules["polars"], objects.to_list()
    kinds = set(map(type, values)) - {NoneType}
    if kinds != {UUID} or not column.type.is_binary:
        return polars.Series(values if kinds == {str} and column.type.is_binary else _converted(column, values))
    cells = polars.Series(list(map(int.to_bytes, map(getattr, values, repeat("int"), repeat(0)), repeat(16))))
    if column.type.name != "BINARY":
        cells = cells.bin.encode("hex").str.replace("(.{8})(.{4})(.{4})(.{4})", "${1}-${2}-${3}-${4}-")
    return polars.when(polars.Series(list(map(bool, values)))).then(cells)


def _pandas_table(frame: Any, schema: Schema) -> Any:
    """Convert column by column. pandas' own export spends most of its time on metadata that no write needs."""
    index, parts = frame.index, list(frame.items())
    for level, name in enumerate(index.names):
        if name is None or name in frame.columns or name in index.names[:level]:
            continue
        if schema.find(str(name)) is not None:
            parts.append((name, index.get_level_values(level)))
        elif type(index).__name__ != "RangeIndex":
            raise InvalidArgument(f"the DataFrame's index is named {name!r}, but the table has no such column",
                                  advice="frame.reset_index(drop=True) to leave it out")
    names, arrays = [name if type(name) is str else _label_text(name) for name, _ in parts], []
    for name, (_, values) in zip(names, parts, strict=True):
        position = schema.find(name)
        try:
            arrays.append(pyarrow.nulls(len(values)) if position is None else
                          _pandas_cells(pyarrow, schema.columns[position], values))
        except _EXPORT_ERRORS as error:
            place = "" if isinstance(error, InvalidArgument) else f"column {name!r}: "
            raise _unreadable(frame, error, place) from error
    return pyarrow.Table.from_arrays(arrays, names)


def _label_text(label: Any) -> str:
    """Return the name that pyarrow gives a column. The labels of a pivot table are tuples."""
    if isinstance(label, tuple):
        return str(tuple(map(_label_text, label)))
    return label.decode() if isinstance(label, bytes) else str(label)


def _pandas_cells(pyarrow: Any, column: ColumnSchema, values: Any) -> Any:
    """Only the objects that pyarrow changes or refuses are converted in Python."""
    dtype, numpy = values.dtype, sys.modules["numpy"]
    if dtype.kind == "f" and isinstance(dtype, numpy.dtype):
        return pyarrow.array(values.values, from_pandas=column.nullable or column.type.name not in ("FLOAT", "DOUBLE"))
    if type(dtype).__name__ == "CategoricalDtype" and dtype.categories.inferred_type != "string":
        dtype = dtype.categories.dtype
    if dtype.type is not numpy.object_:
        return pyarrow.array(values, from_pandas=True)
    objects = numpy.asarray(values.values)
    with suppress(*_EXPORT_ERRORS):
        if _is_unchanged(pyarrow.types, cells := pyarrow.array(objects, from_pandas=True), objects):
            return cells
    return pyarrow.array(_converted(column, [None if is_nan(value) else value for value in objects]))


def _is_unchanged(types: Any, cells: Any, objects: Any) -> bool:
    """pyarrow makes structs of dicts, drops nanoseconds, and forces all that follows a date or a UUID into its type."""
    if types.is_integer(cells.type):        # It truncates a float16 among integers.
        return sys.modules["numpy"].float16 not in set(map(type, objects))
    if not (types.is_temporal(cells.type) or hasattr(cells.type, "extension_name")):
        return not types.is_nested(cells.type)
    if cells.null_count:
        objects = objects[cells.is_valid().to_numpy(zero_copy_only=False)]
    if getattr(cells.type, "tz", None) and not is_local_time_utc() \
            and None in map(getattr, objects, repeat("tzinfo"), repeat(None)):      # pyarrow takes it for UTC.
        return False
    kinds = set(map(type, objects))
    if kinds - {datetime.datetime} and all(issubclass(kind, datetime.datetime) for kind in kinds):
        years = set(map(getattr, objects, repeat("year")))      # pyarrow moves a distant Timestamp to about 1970.
        return datetime.MINYEAR <= min(years) <= max(years) <= datetime.MAXYEAR \
            and not any(map(getattr, objects, repeat("nanosecond"), repeat(0)))
    return len(kinds) == 1


def _converted(column: ColumnSchema, values: list[Any]) -> list[Any]:
    found = [storable_value(column, value, row) for row, value in enumerate(values)]
    return [value and value.astimezone(datetime.UTC) for value in found] if column.type.name == "UNIXTIME_MICROS" \
        else found
