"""The methods by which a cluster's table and a tablet offer themselves to query engines.

DuckDB pushes projections and filters only into an instance of a class of its own, and this package must not import
DuckDB to derive from that class. So once DuckDB is imported, a table's `__class__` names a subclass of both, as that of
a proxy does. isinstance() honours it, and type() is unchanged.
"""
from __future__ import annotations

from typing import TYPE_CHECKING, Any

from kudu_storage.common.listing import UnlistedInClass, unlisted
from kudu_storage.process.extras import import_pyarrow
from kudu_storage.query.duckdb_protocol import PROTOCOL_FIELDS, PROTOCOL_METHODS, joined_class, scan_base

if TYPE_CHECKING:
    from kudu_storage.query.source import Source


@unlisted(*PROTOCOL_METHODS, *PROTOCOL_FIELDS)
class Scannable(metaclass=UnlistedInClass):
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

    if not TYPE_CHECKING:       # to type checkers, `__class__` is the real class
        @property
        def __class__(self) -> type:
            base = scan_base()
            return type(self) if base is None else joined_class(type(self), base)


class _DuckDbMember:
    """A member of DuckDB's protocol, which a table has only for DuckDB. `__getattr__` would slow all its attributes."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, table: Scannable | None, owner: type) -> Any:
        if table is None or scan_base() is None:
            raise AttributeError(f"{owner.__name__!r} object has no attribute {self._name!r}")
        from kudu_storage.query.duckdb_scan import DuckDbScan, Snapshots

        return getattr(DuckDbScan(table._scan_source(), Snapshots(None), has_placeholder=False), self._name)


for _name in (*PROTOCOL_METHODS, *PROTOCOL_FIELDS):
    setattr(Scannable, _name, _DuckDbMember(_name))
