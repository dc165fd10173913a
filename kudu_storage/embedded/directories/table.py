"""A table in servers' directories, for DuckDB, polars and pyarrow."""
from collections.abc import Callable
from typing import NoReturn

from kudu_storage._native.rows import ArrowStream
from kudu_storage.errors import WrongType
from kudu_storage.schema.schema import Schema
from kudu_storage.table.sql.scannable import Scannable
from kudu_storage.table.sql.source import ReadPoint, Source


class DirectoryTable(Scannable):
    """A table that `Directories.table()` returns. Every library that accepts an Arrow stream can read it."""

    def __init__(self, name: str, open_source: Callable[[str], Source]) -> None:
        self.name = name
        """The table's name."""
        self._open_source = open_source

    def _scan_source(self) -> Source:
        return self._open_source(self.name)

    @property
    def schema(self) -> Schema:
        """The table's columns."""
        return self._scan_source().schema

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        source = self._scan_source()
        blocks = source.scan(source.schema.names, (), None, ReadPoint())
        return ArrowStream(source.schema, blocks).__arrow_c_stream__(requested_schema)

    def __reduce__(self) -> NoReturn:
        raise WrongType("a table in directories cannot be pickled", advice="Directories() in the other process")

    def __copy__(self) -> DirectoryTable:
        return DirectoryTable(self.name, self._open_source)

    def __repr__(self) -> str:
        return f"<DirectoryTable {self.name!r}>"
