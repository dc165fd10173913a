from collections.abc import Buffer
from typing import NamedTuple, overload

from kudu_storage._native.applying.logged_writes import LoggedWrites
from kudu_storage._native.applying.write_results import WriteResults

class Applied(NamedTuple):
    last: int           # index of the last operation that was applied
    timestamp: int      # the highest of those that were applied; 0: none
    commits: bytes      # their COMMITs, a LogEntryBatchPB
    ordered: int        # the highest timestamp that no later operation can be below; 0: none
    stopped: bool       # before a schema change or a late write
    # (term, first index, a WriteResponsePB or None for each) of each row of operations of one term
    replies: list[tuple[int, int, list[bytes | None]]]

class LogFollower:
    """Applies a log's operations through `writes`, under one schema. `results` tracks the responses."""

    def __init__(self, writes: LoggedWrites, results: WriteResults | None = None) -> None: ...
    @overload
    def apply(self, entries: Buffer, first: int, last: int, newest: int = 0) -> Applied:
        """Apply the operations from `first` to `last` of a LogEntryBatchPB; COMMITs in there are passed over. Stops
        before a schema change, which is for the caller, and before a write at or below the timestamp `newest`.

        Raises as LoggedWrites.apply_request(): some operations may be applied then.
        """
    @overload
    def apply(self, entries: Buffer, first: int, last: int, newest: int, allowance_bytes: int) -> Applied | None:
        """With an allowance, it also stops before a write that would wait for the disk, or look for keys in more bytes
        of blocks than that. Returns None if that is the first operation.
        """
