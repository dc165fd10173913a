"""Conversion of other libraries' data frames to Arrow's C interface, including pandas' index and missing values.

None of those libraries is imported here: if a pandas frame exists, pandas is already loaded.
"""
from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from typing import Any, Final

from kudu_storage.errors import InvalidArgument, KuduStorageError, WrongType
from kudu_storage.schema.schema import Schema

_ADVICE: Final = "a pyarrow, polars, pandas or DuckDB table or frame, or anything else with __arrow_c_stream__"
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
    """Return the Arrow source for a tablet of this schema: the data itself, unless it is a pandas frame.

    pandas marks missing values with NaN and exports them to Arrow as NULL. In a column that is not nullable, NaN stays
    a number. Raises InvalidArgument for an index whose name is not a column.
    """
    if not _is_pandas(data):
        return data
    data = with_named_index(data, schema.names)
    if type(data.index).__name__ != "RangeIndex":
        for name in data.index.names:
            if name is not None and schema.find(str(name)) is None and name not in data.columns:
                raise InvalidArgument(f"the DataFrame's index is named {name!r}, but the table has no such column",
                                      advice="frame.reset_index(drop=True) to leave it out")
    numbers = [column.name for column in schema if column.type.name in ("FLOAT", "DOUBLE") and not column.nullable
               and column.name in data.columns and type(data.dtypes[column.name]).__module__.startswith("numpy")
               and data.dtypes[column.name].kind == "f"]
    return _with_nan(data, numbers) if numbers else data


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
