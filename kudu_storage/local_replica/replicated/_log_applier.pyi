from collections.abc import Buffer

from kudu_storage._native.applying.log_follower import Applied, LogFollower
from kudu_storage.local_replica.replicated.log_retention import KeptLog
from kudu_storage.tablet.stores.rows import TabletRows

RESIDENT_BYTES_MAX: int

class LogApplierBase:
    """The native base of LogApplier. The subclass sets `_follower` and provides _new_follower() and _read()."""

    applied_bytes: int      # of batches, since the tablet was opened
    _kept: KeptLog
    _rows: TabletRows
    _lost_until: int
    _follower: LogFollower | None

    def __init__(self, kept: KeptLog, lost_until: int) -> None: ...
    def apply_short(self, last: int) -> Applied | None:
        """The next batch, up to `last`, if that takes microseconds: it waits for no disk and no lock. Else None."""
    def apply(self, last: int) -> list[Applied]:
        """About a MiB of the operations up to `last`. Where the last result is `stopped`, apply_alone() goes on."""
    def _next_batches(self, last: int) -> list[Buffer]: ...
    def _apply(self, part: Buffer, last: int, newest: int, allowance_bytes: int = 0) -> Applied:
        """Under rows.applying. With an allowance it may return None, as LogFollower.apply() does."""
    def _commit(self, entries: bytes) -> None:
        """Queue COMMITs, to be written with what comes next. Raises NoSpace (log_retention.K1), LogPoisoned."""
