"""The scan interface for query engines, and its adapters for DuckDB, polars and pyarrow.dataset."""
