"""When a replica may serve scans of its latest rows: READ_LATEST and READ_YOUR_WRITES. Opens nothing.

A scan at a snapshot needs no gate, because it waits for the clean time. The other scans read whatever is applied,
which after a restart or an election can be less than clients have seen. They wait until all of these hold:

- Each operation that was pending at bootstrap is applied or replaced. COMMITs reach the log late, so the replica may
  have served or acknowledged these operations already.
- A leader has applied the first operation of its term, and with it all that earlier leaders acknowledged.
- The replica has caught up with the writes that it missed while it was down. This condition lapses after a few election
  timeouts, so that a replica without a majority still serves what it has, as in Kudu.
- If the machine went down while the log was open and not synced, the log may have lost operations that were served.
  Scans then wait until the clean time passes the machine's boot time. This condition does not lapse.
Runs on one loop's thread.
"""
from typing import Final

from consensus.member._native import elapsed_us
from consensus.raft.state import State
from kudu_servers.tablet_replica.machine import TabletMachine
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.tablet.replica.replicated.store import ReplicaStore

_CATCH_UP_ELECTION_TIMEOUTS: Final = 3


class ReadGate:
    """Holds back scans of the latest rows until the replica has caught up. Created when the replica is opened."""

    def __init__(self, shared: Shared, store: ReplicaStore, machine: TabletMachine, state: State) -> None:
        self._loop, self._rows, self._machine, self._state = shared.loop, store.rows, machine, state
        self._recovered_time = max(store.scan.timestamp, store.rows.applied_timestamp)
        has_log = store.log.last.index > 0
        self._opened_time = shared.clock.reading() if has_log else 0
        self._lapses_at_s = shared.loop.time() + _CATCH_UP_ELECTION_TIMEOUTS * state.timing.election_timeout_us / 1e6
        self._lost_tail = store.lost_tail

    @property
    def why_closed(self) -> str | None:
        """The reason why a scan of the latest rows must wait, or None if it can be served."""
        machine, leadership = self._machine, self._state.leadership
        if machine.applied < machine.recovered_index:
            return (f"the replica has restarted, and operations {machine.applied + 1} to {machine.recovered_index} of "
                    "its log are not yet known to be committed")
        if leadership is not None and machine.applied < leadership.first_index:
            return "the replica is a new leader and has not yet applied the operations of earlier terms"
        if machine.clean.time < self._opened_time and self._loop.time() < self._lapses_at_s:
            return "the replica has restarted and has not yet caught up with a leader"
        if self._lost_tail.is_possible and not self.check_tail():
            return "the replica's machine crashed, and the replica has not yet caught up with a leader"
        return None

    def check_tail(self) -> bool:
        """Return whether the replica has recovered any log tail lost in a power loss, and record it if so.

        If that is not recorded before the replica closes, scans wait again after the restart.
        """
        # The machine's start is computed again each time, because its clock may be corrected meanwhile.
        if self._lost_tail.is_possible and self._machine.clean.time >= from_micros(self._rows.time_us() - elapsed_us()):
            self._lost_tail.is_possible = False
        return not self._lost_tail.is_possible

    @property
    def oldest_read_time(self) -> int:
        """The earliest snapshot with all rows that the replica had before it restarted. Valid once the gate is open."""
        return min(self._recovered_time, self._rows.applied_timestamp) + 1
