"""The history of a log in an archive: its timelines, the branches that they form, and the routes from a backup.

It lists each timeline once, and reads only a few headers and footers. docs/internals/backup.md has the model.
"""
from kudu_storage.wal.archive.history.branches import Branch, Piece
from kudu_storage.wal.archive.history.forks import History
from kudu_storage.wal.archive.history.routes import Route

__all__ = ["Branch", "History", "Piece", "Route"]
