"""What a replica counts for its metrics, beyond its rows and its log. Pure."""
from __future__ import annotations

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


class MemoryRejections(NamedTuple):
    """How often a replica has pushed back for lack of memory."""

    leader: int         # writes rejected at the server's memory limit
    backlog: int        # writes rejected because too many were not yet committed
    follower: int       # times that applying was put off (machine.M3)
