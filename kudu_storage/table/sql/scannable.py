"""The methods by which a cluster's table and a tablet offer themselves to query engines.

DuckDB pushes projections and filters only into an instance of a class of its own, and this package must not import
DuckDB to derive from that class. So once DuckDB is imported, a table's `__class__` names a subclass of both, as that of
a proxy does. isinstance() honours it, and type() is unchanged.
"""
from abc import ABCMeta
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.table.sql.duckdb_protocol import PROTOCOL_FIELDS, PROTOCOL_METHODS, joined_class, scan_base
lazy from kudu_storage._native.rows import ArrowStream
lazy from kudu_storage.table.sql.arrow_dataset import SourceDataset
lazy from kudu_storage.table.sql.binary_strings import BinaryStrings
lazy from kudu_storage.table.sql.duckdb_scan import DuckDbScan
lazy from kudu_storage.table.sql.polars_source import lazy_frame
lazy from kudu_storage.table.sql.snapshots import Snapshots
lazy from kudu_storage.table.sql.source import Source

# For the user's own DuckDB connections, by origin. They cannot be told apart, so one may renew the snapshot of another.
_snapshots: WeakKeyDictionary[object, Snapshots] = WeakKeyDictionary()


class _WithoutDuckDbMembers(ABCMeta):
    def __dir__(cls) -> set[str]:
        return set(super().__dir__()).difference(PROTOCOL_METHODS, PROTOCOL_FIELDS)


class Scannable(metaclass=_WithoutDuckDbMembers):
    """Rows that DuckDB, polars and pyarrow can read with push-down."""

    def __dir__(self) -> set[str]:
        return set(super().__dir__()).difference(PROTOCOL_METHODS, PROTOCOL_FIELDS)

    def _scan_source(self) -> Source:
        raise NotImplementedError

    def _source_for_engine(self, strings_as_binary: bool) -> Source:
        return BinaryStrings(self._scan_source()) if strings_as_binary else self._scan_source()

    def scan_polars(self, *, strings_as_binary: bool = False) -> Any:
        """Return a polars.LazyFrame. Its projection, its limit and most filters are pushed down into the scan.

        Args:
            strings_as_binary: Read STRING and VARCHAR columns as binary, so that they need not be UTF-8.

        Raises:
            MissingExtra: polars is not installed.
        """
        return lazy_frame(self._source_for_engine(strings_as_binary))

    def to_dataset(self, *, strings_as_binary: bool = False) -> Any:
        """Return a pyarrow.dataset.Dataset that reads lazily, with projections and most filters pushed down.

        It has a fragment for each tablet, and those of a cluster can be sent to other processes with their snapshot.
        Functions that read from C++, such as `write_dataset()`, need its `scanner()`, which can be read once.

        Args:
            strings_as_binary: Read STRING and VARCHAR columns as binary, so that they need not be UTF-8.

        Raises:
            MissingExtra: pyarrow is not installed.
        """
        import_pyarrow()
        return SourceDataset(self._source_for_engine(strings_as_binary))

    def __arrow_c_schema__(self) -> object:
        source = self._scan_source()
        _snapshots_of(source).bind()
        return ArrowStream(source.schema, ()).__arrow_c_schema__()

    if not TYPE_CHECKING:       # to type checkers, `__class__` is the real class
        @property
        def __class__(self) -> type:
            base = scan_base()
            return type(self) if base is None else joined_class(type(self), base)


def _snapshots_of(source: Source) -> Snapshots:
    return _snapshots.setdefault(source.origin, Snapshots(None))


class _DuckDbMember:
    """A member of DuckDB's protocol, which a table has only for DuckDB. `__getattr__` would slow all its attributes."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, table: Scannable | None, owner: type) -> Any:
        if table is None or scan_base() is None:
            raise AttributeError(f"{owner.__name__!r} object has no attribute {self._name!r}")
        source = table._scan_source()
        return getattr(DuckDbScan(source, _snapshots_of(source), has_placeholder=False), self._name)


for _name in (*PROTOCOL_METHODS, *PROTOCOL_FIELDS):
    setattr(Scannable, _name, _DuckDbMember(_name))
