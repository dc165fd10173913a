"""The clocks by which tables' ranges expire. No step of a wall clock can advance them.

A clock starts at the time when its policy is set, and the leader stores a reading now and then. Every master continues
the readings that it sees with its monotonic clock. It sees them late, so a clock errs only towards keeping rows.
"""
import asyncio
import time
from typing import Final

from kudu_servers.master.rules.entries import TableState
from kudu_servers.master.rules.range_policies import stored_policy
from kudu_servers.master.state.sys_catalog import Entry, SysCatalog
from kudu_storage.client.admin.ranges.policy import CONFIRMED_TIME
from kudu_storage.common.protos import pb
from kudu_storage.common.retention_clock import STORE_INTERVAL_S, RetentionClock
from kudu_storage.common.times import utc_text

_DIFFERENCE_S_MAX: Final = 3600
_BATCH_SIZE: Final = 500            # tables; the event loop runs between two batches


def clock_warning(clock: RetentionClock) -> str | None:
    """Return advice for the operator if the wall clock shows a much different time."""
    if abs(time.time() - clock.now_s()) <= _DIFFERENCE_S_MAX:
        return None
    return (f"the retention clock shows {utc_text(clock.now_s())} and the master's clock {utc_text(time.time())}, and "
            f"ranges expire by the earlier one; if the master's is right, set {CONFIRMED_TIME} to the current time")


class RetentionClocks:
    """One master's clocks, which outlast its terms as a leader or follower."""

    def __init__(self) -> None:
        self.by_table_id: dict[bytes, RetentionClock] = {}

    def note(self, table_id: bytes, entry: pb.SysTablesEntryPB) -> None:
        """Take the reading in a table's committed entry, unless this master has counted further."""
        policy, known = stored_policy(entry), self.by_table_id.get(table_id)
        seen = RetentionClock.showing(policy.start_time, policy.retention_time)
        if entry.state == TableState.REMOVED or not policy.configs:
            self.by_table_id.pop(table_id, None)
        elif known is None or known.start_s != seen.start_s or known.offset_s < seen.offset_s:
            self.by_table_id[table_id] = seen

    async def follow(self, rows: SysCatalog) -> None:
        """Take the readings in a follower's catalog until cancelled. Raises KuduStorageError."""
        read_index = None
        while True:
            if read_index != rows.tablet.rows.applied_index:
                read_index = rows.tablet.rows.applied_index
                await self._read(rows)
            await asyncio.sleep(STORE_INTERVAL_S)

    async def _read(self, rows: SysCatalog) -> None:
        entries = await rows.read(Entry.TABLE)
        self.by_table_id = {key: clock for key, clock in self.by_table_id.items() if key in entries}
        for number, (table_id, entry) in enumerate(entries.items(), 1):
            self.note(table_id, entry)
            if number % _BATCH_SIZE == 0:
                await asyncio.sleep(0)
