"""The data model: column types, schemas, rows, keys and partitions. Opens nothing."""
