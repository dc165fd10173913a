"""The methods by which a cluster's table and a tablet offer themselves to query engines.

DuckDB pushes projections and filters only into an instance of a class of its own, and this package must not import
DuckDB to derive from that class. So once DuckDB is imported, a table's `__class__` names a subclass of both, as that of
a proxy does. isinstance() honours it, and type() is unchanged.
"""
from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

from kudu_storage.common.extras import import_pyarrow

if TYPE_CHECKING:
    from kudu_storage.query.source import Source


class Scannable:
    """Rows that DuckDB, polars and pyarrow can read with push-down."""

    def _scan_source(self) -> Source:
        raise NotImplementedError

    def scan_polars(self) -> Any:
        """Return a polars.LazyFrame. Its projection, its limit and most filters are pushed down into the scan.

        Raises:
            MissingExtra: polars is not installed.
        """
        from kudu_storage.query.polars_source import lazy_frame

        return lazy_frame(self._scan_source())

    def to_dataset(self) -> Any:
        """Return a pyarrow.dataset.Dataset that reads lazily, with projections and most filters pushed down.

        Raises:
            MissingExtra: pyarrow is not installed.
        """
        import_pyarrow()
        from kudu_storage.query.arrow_dataset import SourceDataset

        return SourceDataset(self._scan_source())

    def __arrow_c_schema__(self) -> object:
        from kudu_storage._native.columns.arrow import ArrowStream

        return ArrowStream(self._scan_source().schema, ()).__arrow_c_schema__()

    if not TYPE_CHECKING:       # type checkers would accept any attribute of a table
        @property
        def __class__(self) -> type:
            if "duckdb._sources" not in sys.modules:
                return type(self)
            from kudu_storage.query.duckdb_scan import joined_class, scan_base

            base = scan_base()
            return type(self) if base is None else joined_class(type(self), base)

        def __getattr__(self, name: str) -> Any:
            if "duckdb._sources" in sys.modules:
                from kudu_storage.query.duckdb_scan import PROTOCOL_FIELDS, PROTOCOL_METHODS, DuckDbScan, Snapshots

                if name in PROTOCOL_METHODS or name in PROTOCOL_FIELDS:
                    return getattr(DuckDbScan(self._scan_source(), Snapshots(None), has_placeholder=False), name)
            return object.__getattribute__(self, name)      # raises the usual AttributeError
