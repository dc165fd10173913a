"""Lazy imports of optional packages, with one error message for each that is missing."""
from typing import Any

from kudu_storage.errors import MissingExtra


def import_pyarrow() -> Any:
    """Import pyarrow with its Parquet and IPC support. Raises MissingExtra."""
    try:
        import pyarrow
        import pyarrow.ipc
        import pyarrow.parquet
    except ImportError as error:
        raise MissingExtra("importing files, and Arrow and Parquet data, need the package pyarrow, which cannot be "
                           "imported",
                           advice="pip install 'kudu-storage[arrow]'") from error
    return pyarrow


def import_duckdb() -> Any:
    """Import DuckDB. Raises MissingExtra."""
    try:
        import duckdb
    except ImportError as error:
        raise MissingExtra("SQL needs the package duckdb, which cannot be imported",
                           advice="pip install 'kudu-storage[sql]'") from error
    if int(duckdb.__version__.partition(".")[0]) < 2:       # their relations do not keep a connection open
        raise MissingExtra(f"SQL needs duckdb 2.0 or newer, not {duckdb.__version__}",
                           advice="pip install --upgrade duckdb, or give it a table's to_dataset()")
    return duckdb
