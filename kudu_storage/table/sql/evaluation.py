"""One run of the query of a statement: records what it reads of the written table, and shows it other writers' rows.

- DuckDB reads the table only through our scans, whether a view, a macro or a relation names it. So the record is
  complete. A scan may open late, but no earlier row of the result depends on it.
- Uses are counted by their binds, because DuckDB may serve several with one scan.
- A registered object that does not hold its rows may be empty when it is read again, or may read the written table.
"""
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, cast

from kudu_storage._native.rows import BlockFilter, ColumnBlock, rows_except
from kudu_storage.table.predicates import Predicate
from kudu_storage.table.sql.source import Moment, ReadPoint, Source

type Key = tuple[Any, ...]


class Evaluation:
    """The table is read at `moment`, except for the rows in `changed`. With `is_partial`, it has only those.

    Attributes:
        changed: The cells of each row by column name, or None for a deleted row.
        read_names: The columns that the scans have returned or tested so far. DuckDB's threads add to it.
        has_read_stream: Whether the query has read an object that cannot be read again.
    """

    def __init__(self, source: Source, as_read: Callable[[Source], Source], moment: Moment | None = None,
                 changed: Mapping[Key, Any] | None = None, *, is_partial: bool = False) -> None:
        self._source, self._as_read, self.schema, self.table_id = source, as_read, source.schema, source.table_id
        self.moment, self.changed, self._is_partial = moment or Moment(), changed or {}, is_partial
        self.use_count, self.is_scanned, self.has_read_stream = 0, False, False
        self.read_names: set[str] = set()

    def opened(self, source: Source, columns: Sequence[str], predicates: Sequence[Predicate],
               at: ReadPoint) -> Iterator[ColumnBlock] | None:
        """Record a scan of any table. Returns its rows if they are not the stored ones."""
        if source.table_id != self.table_id:
            return None
        self.is_scanned = True
        self.read_names.update([*columns, *(one.column for one in predicates)])
        return self._as_read(cast(Source, self)).scan(columns, predicates, None, at) if self.changed else None

    def pinned(self, batches: Iterable[Any]) -> Iterator[Any]:
        """Yield the query's batches once its snapshot is chosen. A scan that opens late would see them written."""
        for batch in batches:
            if self.use_count and self.moment.timestamp is None and not self._is_partial:
                list(self._source.scan(self.schema.names[:1], (), 1, ReadPoint(shared=self.moment)))
            yield batch

    def scan(self, columns: Sequence[str], predicates: Sequence[Predicate], limit: None,
             at: ReadPoint) -> Iterator[ColumnBlock]:
        keys, kept = self.schema.primary_keys(), self.schema.project(columns)
        names = list(dict.fromkeys([*keys, *columns, *(one.column for one in predicates)]))
        read, places = self.schema.project(names), [names.index(name) for name in columns]
        keys_of, projected = BlockFilter(read, self.schema.project(keys), []), BlockFilter(read, kept, [], places)
        for block in () if self._is_partial else self._source.scan(names, predicates, None, at):
            yield projected.apply(rows_except(block, keys_of.apply(block).to_tuples(), self.changed))
        rows = ([row[name] for name in names] for _, row in sorted(self.changed.items()) if row is not None)
        tests = [(names.index(one.column), one.kind, one.cells) for one in predicates]
        yield BlockFilter(read, kept, tests, places).apply(ColumnBlock.from_tuples(read, rows))
