"""What scans return: rows as values, and whole results as columns."""
from collections.abc import Hashable, Iterator, KeysView, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any, Final, Literal

lazy import pandas
lazy from pyarrow import compute, types

from kudu_storage._native.rows import ArrowStream, ColumnBlock
from kudu_storage.errors import InvalidArgument, KuduStorageError, MissingExtra
from kudu_storage.schema.cell_rules import DAYS
from kudu_storage.schema.origins import Source
from kudu_storage.schema.plain_values import as_read
from kudu_storage.schema.schema import Schema
lazy from kudu_storage.schema import object_rows
lazy from kudu_storage.schema.object_reading import unread_columns

DtypeBackend = Literal["numpy", "numpy_nullable", "pyarrow"]
# pandas' types by pyarrow's names.
_NULLABLE: Final = {"int8": "Int8Dtype", "int16": "Int16Dtype", "int32": "Int32Dtype", "int64": "Int64Dtype",
                    "float": "Float32Dtype", "double": "Float64Dtype", "bool": "BooleanDtype", "string": "StringDtype"}

_UNKNOWN: Final = Source(None, (), (), (), is_latest=False, is_complete=False)


class Row(tuple[Any, ...]):
    """One row: a tuple in column order that can also be indexed by column name."""

    __slots__ = ()
    _names: dict[str, int] = {}     # noqa: RUF012      # of the subclass that row_type() makes
    _columns: tuple[str, ...] = ()  # the same names; one object, which pickles of many rows hold once
    _source: Source | None = None   # A row loses it in a pickle.

    def __getitem__(self, key: Any) -> Any:
        if isinstance(key, str):
            return tuple.__getitem__(self, type(self)._names[key])
        return tuple.__getitem__(self, key)

    def keys(self) -> KeysView[str]:
        """Return the names of the columns, for `dict(row)` and `**row`. Iteration and `in` see the values."""
        return type(self)._names.keys()

    if not TYPE_CHECKING:       # A type checker would allow any attribute.
        def __getattribute__(self, name: str) -> Any:
            # pandas takes whatever has both `keys` and this attribute for a dict, so `frame["a"] = row` would assign
            # NaN. The operator `in` asks the class, and not the instance.
            if name == "__contains__":
                raise AttributeError("a Row hides __contains__; try: the operator `in`")
            return tuple.__getattribute__(self, name)

    def as_dict(self) -> dict[str, Any]:
        """Return the row as a dict keyed by column name."""
        return dict(zip(type(self)._names, self, strict=True))

    def as_object[Object](self, cls: type[Object]) -> Object:
        """Return the row as an instance of a class, as `ScanResult.to_objects()` does."""
        return objects_of(cls, self._columns, [tuple(self)], self._source or _UNKNOWN)[0]

    def __reduce__(self) -> tuple[Any, ...]:
        return _row, (self._columns, tuple(self))


def row_type(schema: Schema, source: Source | None = None) -> type[Row]:
    """Return the Row subclass for this schema. Without a source, it must have all columns of its table."""
    return row_type_of(tuple(schema.names), source or Source.of(None, schema))


def objects_of[Object](cls: type[Object], names: Sequence[str], rows: Sequence[tuple[Any, ...]],
                       source: Source) -> list[Object]:
    return object_rows.objects_of(cls, names, rows, source)


def include_columns_of(cls: type, scanner: Any) -> None:
    """Add the stored columns of a class to a scanner's projection. If it has begun, its rows are refused later."""
    names, stored = scanner.schema.names, scanner._source().names
    if unread := unread_columns(cls, names, stored):
        with suppress(KuduStorageError):
            scanner.set_projected_column_names([*filter(stored.__contains__, names), *unread])


def object_of[Object](cls: type[Object], row: Row | None, table: Hashable, schema: Schema, *,
                      is_latest: bool = True) -> Object | None:
    """Return the object for the result of a lookup."""
    return None if row is None else objects_of(cls, row._columns, [tuple(row)], Source.of(table, schema, is_latest))[0]


def rows_of(block: ColumnBlock, source: Source) -> list[Row]:
    return block.to_rows(row_type_of(tuple(block.schema.names), source))


@lru_cache(maxsize=256)
def row_type_of(columns: tuple[str, ...], source: Source | None) -> type[Row]:
    names = {name: position for position, name in enumerate(columns)}
    return type("Row", (Row,), {"__slots__": (), "_names": names, "_columns": columns, "_source": source})


def _row(columns: tuple[str, ...], values: tuple[Any, ...]) -> Row:
    """Recreate a row when it is unpickled or copied."""
    return row_type_of(columns, None)(as_read(values))


class ScanResult:
    """All rows of a scan, held in memory in columnar form.

    Any library that supports the Arrow C stream interface can read it, repeatedly and without copying.
    """

    def __init__(self, schema: Schema, blocks: Sequence[ColumnBlock], _source: Source | None = None) -> None:
        self._source = _source
        self.schema = schema
        """The schema of the rows."""
        self.blocks = tuple(blocks)
        self.num_rows = sum(len(block) for block in blocks)
        """The number of rows."""

    @property
    def num_columns(self) -> int:
        """The number of columns."""
        return len(self.schema)

    @property
    def column_names(self) -> list[str]:
        """The names of the columns, in order."""
        return self.schema.names

    def __len__(self) -> int:
        return self.num_rows

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return ArrowStream(self.schema, self.blocks).__arrow_c_stream__(requested_schema)

    def __arrow_c_schema__(self) -> object:
        return ArrowStream(self.schema, ()).__arrow_c_schema__()

    def tuples(self) -> Iterator[tuple[Any, ...]]:
        """Iterate over the rows as tuples."""
        for block in self.blocks:
            yield from block.to_tuples()

    def as_tuples(self) -> list[tuple[Any, ...]]:
        """Return the rows as a list of tuples."""
        return list(self.tuples())

    def to_dicts(self) -> list[dict[str, Any]]:
        """Return the rows as dicts by column name."""
        return list(map(dict, map(zip, repeat(self.schema.names), chain.from_iterable(
            map(ColumnBlock.to_tuples, self.blocks)))))

    def to_rows(self) -> list[Row]:
        """Return the rows as tuples that can also be indexed by column name."""
        return list(chain.from_iterable(map(rows_of, self.blocks, repeat(self._known_source))))

    def to_objects[Object](self, cls: type[Object]) -> list[Object]:
        """Return the rows as instances of a dataclass, a named tuple or a pydantic model, which validates them.

        Fields are matched with columns by name. A column without a field is ignored, and a field for which the table
        has no column gets its default.

        Raises:
            InvalidArgument: The rows lack a stored column of the class, a required field has no column, a value cannot
                be converted to its field's type, or an enum gives a stored value to another member.
        """
        rows = list(chain.from_iterable(map(ColumnBlock.to_tuples, self.blocks)))
        return objects_of(cls, self.schema.names, rows, self._known_source)

    @property
    def _known_source(self) -> Source:
        return self._source or Source.of(None, self.schema)._replace(is_complete=False)

    def __repr__(self) -> str:
        return f"<ScanResult of {self.num_rows} rows, {self.num_columns} columns>"


def polars_frame(result: ScanResult) -> Any:
    """Convert the result to a polars.DataFrame. Raises MissingExtra."""
    try:
        import polars
    except ImportError as error:
        raise MissingExtra("to_polars() needs the package polars, which cannot be imported",
                           advice="pip install 'kudu-storage[polars]'") from error
    frame = polars.DataFrame(result)
    if frame.height != result.num_rows and result.num_columns:      # old versions keep only a stream's first batch
        return polars.concat([polars.DataFrame(ScanResult(result.schema, [block])) for block in result.blocks])
    return frame


def pandas_frame(result: ScanResult, dtype_backend: DtypeBackend | None = None, index: str | None = None,
                 coerce_float: bool = False) -> Any:
    """Convert the result to a pandas.DataFrame; see Scanner.to_pandas(). Raises MissingExtra."""
    frame = _typed_frame(result, dtype_backend)
    if coerce_float:
        for column in result.schema:
            if column.type.is_decimal:
                frame[column.name] = frame[column.name].astype(float)
    return frame if index is None else frame.set_index(index)


def _typed_frame(result: ScanResult, dtype_backend: DtypeBackend | None) -> Any:
    try:
        import pandas
        import pyarrow
    except ImportError as error:
        raise MissingExtra("to_pandas() needs the packages pandas and pyarrow, which cannot be imported",
                           advice="pip install 'kudu-storage[pandas]'") from error
    table = pyarrow.table(result)
    if dtype_backend is None:
        return _exact_frame(table)
    if dtype_backend == "numpy":
        return table.to_pandas()
    if dtype_backend == "pyarrow":
        return table.to_pandas(types_mapper=pandas.ArrowDtype)
    if dtype_backend == "numpy_nullable":
        return table.to_pandas(types_mapper=_nullable_type)
    raise InvalidArgument(f"unknown dtype_backend {dtype_backend!r}", advice="numpy, numpy_nullable or pyarrow")


def _exact_frame(table: Any) -> Any:
    """NumPy's types, but for columns whose values they would change: with NULLs, integers and reals that hold NaN."""
    apart = {}
    for name, column in zip(table.column_names, table.columns, strict=True):
        if column.null_count and types.is_integer(column.type):
            apart[name] = column.to_pandas(types_mapper=_nullable_type)
        elif column.null_count and types.is_floating(column.type) and compute.any(compute.is_nan(column)).as_py():
            apart[name] = column.to_pandas(types_mapper=pandas.ArrowDtype)
        elif types.is_date(column.type) and any(
                (days or 0) not in DAYS for days in compute.min_max(column.cast("int32")).as_py().values()):
            apart[name] = column.to_pandas(date_as_object=False)        # Python's dates cannot hold them.
    if not apart:
        return table.to_pandas()
    others = table.drop_columns(list(apart)).to_pandas()
    return pandas.concat([others, pandas.DataFrame(apart)], axis=1)[table.column_names]


def _nullable_type(arrow_type: Any) -> Any:
    """pandas' own type with missing values; None: it has none."""
    kind = _NULLABLE.get(str(arrow_type))
    return None if kind is None else getattr(pandas, kind)()
