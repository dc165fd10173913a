"""What a backup reports while it runs and when it has finished. Pure."""
import datetime
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple

from kudu_storage.common.hybrid_time import to_datetime
from kudu_storage.common.opid import OpId

type Phase = Literal["copying", "verifying"]


class BackupProgress(NamedTuple):
    """How far a backup is.

    Attributes:
        phase: "copying", and then "verifying".
        done_bytes: The bytes of this phase that are done. Reused bytes count as copied.
        total_bytes: The bytes of this phase. It grows if a compaction replaces blocks during the copy.
    """

    phase: Phase
    done_bytes: int
    total_bytes: int


type Progress = Callable[[BackupProgress], object]


@dataclass(frozen=True, slots=True)
class BackupResult:
    """A backup that is complete, verified and durable.

    Attributes:
        path: The backup's directory, with symbolic links resolved.
        last: The OpId of its last operation. Of several tablets, it is that of the one written last.
        timestamp: The hybrid time of that operation, or 0 if there is none.
        copied_bytes: The bytes of blocks and segments that were written.
        reused_bytes: The bytes of blocks and segments that were kept from the previous backup.
        tablets: The last OpId of each tablet, by tablet id. It is empty for a log.
        dropped_tablets: The ids of the previous backup's tablets that the source no longer has.
    """

    path: str
    last: OpId
    timestamp: int
    copied_bytes: int
    reused_bytes: int
    tablets: Mapping[str, OpId]
    dropped_tablets: tuple[str, ...] = ()

    @property
    def time(self) -> datetime.datetime | None:
        """The time of the last operation, or None if there is none."""
        return to_datetime(self.timestamp) if self.timestamp else None
