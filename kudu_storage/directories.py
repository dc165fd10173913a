"""The tables in the directories of stopped or running servers, for SQL and scans. See docs/sql_command.md."""
from kudu_storage.embedded.directories.directories import Directories
from kudu_storage.embedded.directories.table import DirectoryTable

__all__ = ["Directories", "DirectoryTable"]
