"""INSERT, UPSERT, UPDATE and DELETE: each becomes a query of DuckDB, whose rows are written as operations."""
