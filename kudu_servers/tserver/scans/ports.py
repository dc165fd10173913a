"""What scans need of a replicated tablet, as a protocol. Opens nothing."""
from typing import Protocol

from kudu_servers.tablet_replica.counts import ScanCounts
from kudu_servers.tablet_replica.leader_gate import LeaderGate
from kudu_storage.tablet.stores.rows import TabletRows


class Readable(Protocol):
    """A running tablet. kudu_servers.tablet_replica.replicated.ReplicatedTablet implements this."""

    tablet_id: str
    rows: TabletRows        # any thread may read them
    scan_counts: ScanCounts
    leader_gate: LeaderGate

    @property
    def marks(self) -> tuple[bytes, ...]:
        """Those that a request may have (table/marks.py)."""

    @property
    def clean_time(self) -> int:
        """All operations below this timestamp are applied, and no other will get one. 0 if it is not known yet."""

    async def until_clean(self, timestamp: int, timeout_s: float) -> None:
        """Wait until `clean_time` reaches a timestamp that the server's clock accepts. Call it on the event loop.

        Raises TabletRefusal: THROTTLED with SERVICE_UNAVAILABLE after the timeout or if the replica lags, and
        TABLET_NOT_RUNNING if it stops.
        """

    @property
    def has_caught_up(self) -> bool:
        """Whether a scan of the latest rows would show all that the replica served or acknowledged before."""

    async def until_caught_up(self, timeout_s: float) -> None:
        """Wait for `has_caught_up`. From the loop. Raises TabletRefusal: TABLET_NOT_RUNNING, so clients fail over."""

    @property
    def oldest_read_time(self) -> int:
        """The earliest snapshot with all rows that the replica served before it restarted. Requires `has_caught_up`."""

    def fail(self, error: BaseException) -> None:
        """Fail the replica after corruption or a disk error, and notify the master. Call it on the event loop."""
