"""Conversion of other libraries' data frames to Arrow's C interface, including pandas' index and missing values.

None of those libraries is imported here: if a pandas frame exists, pandas is already loaded.
"""
from __future__ import annotations

import datetime
import re
import sys
from collections.abc import Iterable
from functools import cache
from typing import Any, Final
from uuid import UUID

from kudu_storage.errors import InvalidArgument, KuduStorageError, WrongType
from kudu_storage.schema.cell_rules import storable_value
from kudu_storage.schema.plain_values import is_nan
from kudu_storage.schema.schema import ColumnSchema, Schema

_ADVICE: Final = "a pyarrow, polars, pandas or DuckDB table or frame, or anything else with __arrow_c_stream__"
_TIMES: Final = ("DATE", "UNIXTIME_MICROS")
_MISSING: Final = ("NoneType", "NaTType", "NAType", "float")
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
    except (ValueError, TypeError, NotImplementedError, OverflowError) as error:
        refusal = WrongType if isinstance(error, TypeError) else InvalidArgument
        raise refusal(f"the {type(data).__name__} cannot be read as Arrow data: {error}") from error


def with_named_index(data: Any, names: Iterable[str]) -> Any:
    """Return the data. If it is a pandas frame whose RangeIndex has one of these names, turn that into a column.

    Every other kind of index is exported as a column anyway.
    """
    if _is_pandas(data) and type(data.index).__name__ == "RangeIndex" and data.index.name in set(names) \
            and data.index.name not in data.columns:
        return data.reset_index()
    return data


def source_of(data: Any, schema: Schema) -> Any:
    """Return the Arrow source for a tablet of this schema: the data itself, unless it is a frame that needs help.

    pandas marks missing values with NaN and exports them to Arrow as NULL. In a column that is not nullable, NaN stays
    a number. Raises InvalidArgument for an index whose name is not a column.
    """
    if not _is_pandas(data):
        return _with_polars_objects_converted(data, schema) if type(data).__module__[:7] == "polars." else data
    data = with_named_index(data, schema.names)
    if type(data.index).__name__ != "RangeIndex":
        for name in data.index.names:
            if name is not None and schema.find(str(name)) is None and name not in data.columns:
                raise InvalidArgument(f"the DataFrame's index is named {name!r}, but the table has no such column",
                                      advice="frame.reset_index(drop=True) to leave it out")
    data = _with_pandas_objects_converted(data, schema)
    numbers = [column.name for column in schema if column.type.name in ("FLOAT", "DOUBLE") and not column.nullable
               and column.name in data.columns and type(data.dtypes[column.name]).__module__.startswith("numpy")
               and data.dtypes[column.name].kind == "f"]
    return _with_nan(data, numbers) if numbers else data


def _with_polars_objects_converted(frame: Any, schema: Schema) -> Any:
    """polars would export the addresses of Python objects, such as UUIDs, in place of their values."""
    polars = sys.modules["polars"]
    if not isinstance(frame, polars.DataFrame) or polars.Object not in set(map(type, frame.dtypes)):
        return frame
    return frame.with_columns(polars.Series(column.name, _converted(column, frame[column.name].to_list()))
                              for column in schema if frame.schema.get(column.name) == polars.Object)


def _with_pandas_objects_converted(frame: Any, schema: Schema) -> Any:
    """Convert the columns of Python objects that pyarrow would change or refuse."""
    columns = {one.name: one for one in schema.columns if not one.type.width_bytes or one.type.name in _TIMES}
    if not columns:
        return frame
    if frame.index.dtype.kind == "O" and (indexed := [
            name for name in frame.index.names if name in columns and name not in frame.columns]):
        frame = frame.reset_index(indexed)
    for place, dtype in enumerate(frame.dtypes.values):
        if type(dtype).__name__ == "CategoricalDtype":
            dtype = dtype.categories.dtype
        if dtype.type is not sys.modules["numpy"].object_ or (column := columns.get(frame.columns[place])) is None:
            continue
        if frame.columns.is_unique and _needs_rules(column, values := frame[column.name]):
            found = _converted(column, [None if is_nan(value) else value for value in values.tolist()])
            frame = frame.copy(deep=False)
            frame[column.name] = type(values)(found, index=frame.index, dtype=object)
    return frame


def _needs_rules(column: ColumnSchema, values: Any) -> bool:
    """pyarrow makes structs of dicts, drops nanoseconds, and drops the times of day that follow a date."""
    is_categorical = hasattr(values.dtype, "categories")
    objects = (values.dtype.categories if is_categorical else values).values
    if not len(objects) or type(objects[0]) in (str, bytes):
        return False
    kinds = {kind for kind in set(map(type, objects)) if kind.__name__ not in _MISSING}
    if not column.type.is_binary:
        return len(kinds) > 1 or sys.modules["pandas"].Timestamp in kinds
    if kinds == {UUID} and not is_categorical and _pyarrow_infers_uuids():
        return False
    return any(issubclass(kind, dict | list | UUID) for kind in kinds)


@cache
def _pyarrow_infers_uuids() -> bool:
    import pyarrow

    try:
        return "arrow.uuid" in str(pyarrow.array([UUID(int=0)]).type)
    except (ValueError, TypeError):
        return False


def _converted(column: ColumnSchema, values: list[Any]) -> list[Any]:
    found = [storable_value(column, value, row) for row, value in enumerate(values)]
    return [value and value.astimezone(datetime.UTC) for value in found] if column.type.name == "UNIXTIME_MICROS" \
        else found


def _with_nan(frame: Any, names: Iterable[str]) -> Any:
    """The frame as a table of pyarrow, in which these columns keep their NaN."""
    import pyarrow

    table = pyarrow.Table.from_pandas(frame)
    for name in names:
        table = table.set_column(table.column_names.index(name), name, pyarrow.array(frame[name].to_numpy()))
    return table


def _is_pandas(data: Any) -> bool:
    frame = getattr(sys.modules.get("pandas"), "DataFrame", None)
    return frame is not None and isinstance(data, frame)
