"""What is known about a log before it is filled, and what is reported afterwards. Pure."""
from dataclasses import dataclass

from kudu_storage.common.opid import OpId


@dataclass(frozen=True, slots=True)
class KnownEnds:
    """What is known about a log apart from its segments. None stands for unknown.

    Attributes:
        first_index: The first operation that log GC has retained.
        last: The last operation that was synced.
        writer_id: The writer of the last segment that was synced (wal/segment_writers.py). A restored copy of a log
            uses the same OpIds again, so without it lost last segments can only come from another Raft member.
    """

    first_index: int | None = None
    last: OpId | None = None
    writer_id: int | None = None
    sequence: int = 0       # of that segment, which may have held only COMMITs


@dataclass(frozen=True, slots=True)
class Filled:
    """Entries of the file `source` that are now in `segment`. The indexes are None if all of them are COMMITs."""

    segment: str
    source: str
    first_index: int | None
    last_index: int | None
    commits: int

    def __str__(self) -> str:
        what = [] if self.first_index is None else [f"operations {self.first_index} to {self.last_index}"]
        what += [f"{self.commits} COMMITs"] if self.commits else []
        return f"filled: {' and '.join(what)} in {self.segment}, from {self.source}"


@dataclass(frozen=True, slots=True)
class Missing:
    """Operations that the repaired log lacks. An index is None if it is unknown."""

    first_index: int | None
    last_index: int | None
    reason: str

    def __str__(self) -> str:
        if self.first_index is not None and self.last_index is not None:
            return f"missing: operations {self.first_index} to {self.last_index}: {self.reason}"
        place = f" from {self.first_index} on" if self.first_index is not None else \
            f" up to {self.last_index}" if self.last_index is not None else ""
        return f"missing: any entries{place}: {self.reason}"
