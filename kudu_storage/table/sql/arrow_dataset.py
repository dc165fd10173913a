"""A source as a pyarrow.dataset.Dataset, for pyarrow itself, Ibis, DataFusion, Dask and other readers.

- pyarrow applies the whole filter again to the rows that a scan returns, so push-down cannot change a result.
- Arrow's C++ code cannot call a dataset that is written in Python. Functions that bypass the methods below, such as
  Scanner.from_dataset(), get an error from the C++ base object: never a crash, and never an empty result.
"""
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import pyarrow
import pyarrow.dataset
import pyarrow.fs

from kudu_storage._native.rows import ArrowStream
from kudu_storage.errors import Unsupported
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.sql.arrow_expressions import read_expression
from kudu_storage.table.sql.conditions import push_down
from kudu_storage.table.sql.source import ReadPoint, Source

_NOT_A_FILE = "/dev/null/a Kudu table is not a file: call the dataset's scanner() or to_table()"


class SourceDataset(pyarrow.dataset.UnionDataset):      # type: ignore[misc]
    """The rows of a source that satisfy `where`. Each read asks `read_point` for its snapshot."""

    def __init__(self, source: Source, read_point: Callable[[], ReadPoint] = ReadPoint, where: Any = None) -> None:
        schema = pyarrow.schema(ArrowStream(source.schema, ()))
        # Arrow's C++ code must get an error, and not an empty result.
        unreadable = pyarrow.dataset.FileSystemDataset.from_paths(
            [_NOT_A_FILE], schema, pyarrow.dataset.IpcFileFormat(), pyarrow.fs.LocalFileSystem())
        super().__init__(schema, [unreadable])
        self.source, self._read_point, self._where = source, read_point, where

    def __reduce__(self) -> tuple[Any, ...]:
        return SourceDataset, (self.source, self._read_point, self._where)

    def scanner(self, columns: Any = None, filter: Any = None, **options: Any) -> Any:
        """Return a pyarrow.dataset.Scanner that can be read once. to_table(), to_batches() and take() use it."""
        return _scanner(self.source, self._read_point(), columns, _both(self._where, filter), None, options)

    def head(self, num_rows: int, columns: Any = None, filter: Any = None, **options: Any) -> Any:
        where = _both(self._where, filter)
        limit = num_rows if where is None and num_rows > 0 else None
        return _scanner(self.source, self._read_point(), columns, where, limit, options).head(num_rows)

    def count_rows(self, filter: Any = None, **options: Any) -> int:
        return int(self.scanner([], filter, **options).count_rows())

    def filter(self, expression: Any) -> SourceDataset:
        return SourceDataset(self.source, self._read_point, _both(self._where, expression))

    def get_fragments(self, filter: Any = None) -> Iterator[SourceFragment]:
        """Yield a fragment for each tablet that may have matching rows. They all read one snapshot."""
        at = self._read_point()
        for part in self.source.split(_predicates(self.source, _both(self._where, filter))):
            yield SourceFragment(part, at, self._where)

    def sort_by(self, *arguments: Any, **options: Any) -> Any:
        return self._in_memory(self._read_point()).sort_by(*arguments, **options)

    def join(self, right_dataset: Any, *arguments: Any, **options: Any) -> Any:
        left, right = self._in_memory_with(right_dataset)
        return left.join(right, *arguments, **options)

    def join_asof(self, right_dataset: Any, *arguments: Any, **options: Any) -> Any:
        left, right = self._in_memory_with(right_dataset)
        return left.join_asof(right, *arguments, **options)

    def _in_memory_with(self, other: Any) -> tuple[Any, Any]:
        """Read this dataset and another, at one snapshot if they have the same origin."""
        at = self._read_point()
        if isinstance(other, SourceDataset):
            other = other._in_memory(at if other.source.origin is self.source.origin else other._read_point())
        return self._in_memory(at), other

    def _in_memory(self, at: ReadPoint) -> Any:
        return pyarrow.dataset.dataset(_scanner(self.source, at, None, self._where, None, {}).to_table())


class SourceFragment:
    """One tablet of a dataset, with the reading methods of a pyarrow.dataset.Fragment."""

    def __init__(self, source: Source, at: ReadPoint, where: Any) -> None:
        self._source, self._at, self._where = source, at, where

    def __reduce__(self) -> tuple[Any, ...]:
        if self._at.timestamp is None:      # choose the snapshot here, or each process would choose its own
            list(self._source.scan([], (), 1, self._at))
        return SourceFragment, (self._source, self._at, self._where)

    @property
    def physical_schema(self) -> Any:
        return pyarrow.schema(ArrowStream(self._source.schema, ()))

    def scanner(self, schema: Any = None, columns: Any = None, filter: Any = None, **options: Any) -> Any:
        if schema is not None and schema != self.physical_schema:
            raise Unsupported("a tablet can be read only with its table's schema", advice="cast the result")
        return _scanner(self._source, self._at, columns, _both(self._where, filter), None, options)

    def to_table(self, schema: Any = None, columns: Any = None, filter: Any = None, **options: Any) -> Any:
        return self.scanner(schema, columns, filter, **options).to_table()

    def to_batches(self, schema: Any = None, columns: Any = None, filter: Any = None, **options: Any) -> Any:
        return self.scanner(schema, columns, filter, **options).to_batches()

    def count_rows(self, filter: Any = None, **options: Any) -> int:
        return int(self.scanner(None, [], filter, **options).count_rows())


def _scanner(source: Source, at: ReadPoint, columns: Any, where: Any, limit: int | None,
             options: Mapping[str, Any]) -> Any:
    names, predicates = _needed_columns(source, columns, where), _predicates(source, where)
    blocks = at.evaluation and at.evaluation.opened(source, names, predicates, at)
    rows = ArrowStream(source.schema.project(names), blocks or source.scan(names, predicates, limit, at))
    # pyarrow applies the whole filter again, so push-down cannot change the result.
    return pyarrow.dataset.Scanner.from_batches(pyarrow.RecordBatchReader.from_stream(rows), columns=columns,
                                                filter=where, **options)


def _predicates(source: Source, where: Any) -> tuple[Predicate, ...]:
    condition = None if where is None else read_expression(where).condition
    return push_down(source.schema, condition, nan_is_greatest=False).predicates


def _needed_columns(source: Source, columns: Any, where: Any) -> list[str]:
    """Return the columns that a projection and a filter read, or all if that is not known."""
    everything = source.schema.names
    if columns is None:
        return everything
    is_computed = isinstance(columns, Mapping)
    needed = set() if is_computed else set(columns)
    for expression in (*(columns.values() if is_computed else ()), *(() if where is None else (where,))):
        read = read_expression(expression).columns
        needed.update(everything if read is None else read)
    return [name for name in everything if name in needed] if needed <= set(everything) else everything


def _both(first: Any, second: Any) -> Any:
    return second if first is None else first if second is None else first & second
