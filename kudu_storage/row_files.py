"""Import of row files into a table: CSV, JSON lines, Parquet and Arrow, with detection of their dialects."""
from kudu_storage.table.row_files.form import ColumnForm, FileForm
from kudu_storage.table.row_files.options import ReadOptions
from kudu_storage.table.row_files.rows import Progress, RowsFromFile, open_rows

__all__ = ["ColumnForm", "FileForm", "Progress", "ReadOptions", "RowsFromFile", "open_rows"]
