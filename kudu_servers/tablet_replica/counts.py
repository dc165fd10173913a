"""What a replica counts for its metrics, beyond its rows and its log. Pure."""
from dataclasses import dataclass
from typing import NamedTuple


@dataclass(slots=True)
class ScanCounts:
    """The scans of a replica since it was opened. The event loop writes it, and any thread may read it."""

    started: int = 0
    rows: int = 0
    cells: int = 0
    returned_bytes: int = 0
    read_bytes: int = 0         # of blocks, from files or from the block cache

    def add(self, row_count: int, column_count: int, returned_bytes: int, read_bytes: int) -> None:
        """Count one batch of a scan."""
        self.rows += row_count
        self.cells += row_count * column_count
        self.returned_bytes += returned_bytes
        self.read_bytes += read_bytes


class MemoryRejections(NamedTuple):
    """How often a replica has pushed back for lack of memory."""

    leader: int         # writes rejected at the server's memory limit
    backlog: int        # writes rejected because too many were not yet committed
    follower: int       # times that applying was put off for lack of memory
