"""Which errors a client may see. Any error that neither a fault nor concurrent DDL explains is a violation."""
import contextlib
import random
import re
import socket
from collections.abc import Iterable, Iterator

from kudu_storage.client.cluster import statuses
from kudu_storage.common.hybrid_time import AHEAD_US_MAX
from kudu_storage.errors import ClusterError
from sim.cluster import journal, moments
from sim.cluster.admin import flag_of
from sim.cluster.model.raft_history import ReplicaState
from sim.cluster.model.tables import Table
from sim.cluster.run import Run, Violation
from sim.cluster.world import note, now

_HELD_S_MAX = 0.2       # of the shortest timeout, which is half a second


def has_had_faults(run: Run) -> bool:
    return run.trouble.has_affected(since_s=0)


def clocks_were_right(run: Run) -> bool:
    """Whether no two clocks ever differed by more than the servers tolerate, so that timestamps were propagated."""
    return 2 * run.world.clock_error_s_max < AHEAD_US_MAX / 1e6


def may_have_expired(run: Run, taken_s: float) -> bool:
    """Whether a snapshot of that time may be older than the history, by some server's clock."""
    age_s = now() - taken_s + 2 * run.world.clock_error_s_max
    return 0 <= flag_of(run, "tserver", "tablet_history_max_age_sec") < age_s + 1


class Call:
    """The circumstances of one client call, from which its errors are judged.

    Args:
        what: Names the call in violations and counts.
        is_strict: The cluster has healed, so that faults excuse nothing.
        columns: Those of the client's table handle, which may be out of date.
        snapshot_taken_s: When the snapshot that it reads was current.

    Attributes:
        step_count, held_s: How many moments it has offered, and how long it has stood still in them. See moments.py.
    """

    def __init__(self, run: Run, what: str, *, is_strict: bool, table: Table | None = None,
                 columns: Iterable[str] = (), snapshot_taken_s: float | None = None) -> None:
        self._run, self.what, self._is_strict, self.table = run, what, is_strict, table
        self._columns, self.snapshot_taken_s = list(columns), snapshot_taken_s
        self._began_s = now()
        self._processes = [server.process for server in run.cluster.tservers if server.is_running]
        self.host_name = socket.gethostname()
        self.step_count, self.held_s = 0, 0.0
        self.may_read_followers = self._is_impatient = False
        self.has_failed = self._has_timed_out = False

    def draw_timeout_s(self, rng: random.Random, usual_s: float = 30) -> float:
        """During a fault, it is sometimes too short even for a healthy server."""
        if not self._is_strict and self._run.trouble.has_affected(now()) and rng.random() < 0.1:
            self._is_impatient = True
            return rng.choice((0.5, 5))
        return usual_s * rng.choice((1, 1, 2))

    @contextlib.contextmanager
    def judged(self) -> Iterator[Call]:
        """Swallows an error that has an excuse."""
        try:
            with moments.inside(self):
                yield self
        except ClusterError as error:
            self.judge(error.code, str(error), is_repeated=error.repeated)
        else:
            self._run.counts[f"calls: {self.what}"] += 1

    def judge(self, code: int, message: str, *, is_repeated: bool = False) -> None:
        excuse = self._excuse_by_ddl(code, message) or self._excuse_by_age(code, message)
        if excuse is None and not self._is_strict and has_had_faults(self._run):
            excuse = "a lost response" if is_repeated else self._excuse_by_faults(code, message)
        if excuse is None:
            when = "after the cluster has healed" if self._is_strict else "without an excuse"
            raise Violation(f"{self.what} fails with '{statuses.status_word(code)}' {when}\n{self.table}: {message}")
        if not self.has_failed:
            note(f"{self.what} fails because of {excuse}: {message}")
            self._run.counts[f"errors excused by {excuse}"] += 1
        self.has_failed = True
        self._has_timed_out |= code == statuses.TIMED_OUT

    def _excuse_by_ddl(self, code: int, message: str) -> str | None:
        if (table := self.table) is None:
            return None
        if code == statuses.NOT_FOUND and table.may_have_lost_tablets and not _is_lost_scanner(message):
            return "a dropped table or range"
        if code == statuses.INVALID_ARGUMENT and "not present" in message:
            named = [column for column in self._columns if column in message]
            if any(("column", column) not in table.certain for column in named):
                return "a dropped or renamed column"
            if any(column.startswith("added") for column in named):
                if self.may_read_followers:
                    return "a follower that lacks a new column"
                if not self._is_strict and self._run.kudu_hosts:
                    return "Kudu's master, which does not wait for the leader to add a column"
        return None

    def _excuse_by_age(self, code: int, message: str) -> str | None:
        is_ancient = code == statuses.INVALID_ARGUMENT and "ancient history" in message
        taken_s = self.snapshot_taken_s or self._began_s
        return "an expired snapshot" if is_ancient and may_have_expired(self._run, taken_s) else None

    def _needed_hosts(self, message: str) -> set[str] | None:
        """The client, the masters, and all that have ever had the tablet that an error names. None if it names none."""
        ids = re.findall(r"[0-9a-f]{32}", message)
        hosts = {state.host for state in map(ReplicaState._make, journal.records("replica")) if state.tablet_id in ids}
        masters = {host.name for host in self._run.world.hosts if host.name.startswith("master")} if hosts else ()
        return {*hosts, *masters, socket.gethostname()} if hosts else None

    def _excuse_by_faults(self, code: int, message: str) -> str | None:
        if code == statuses.TIMED_OUT:
            if self._has_timed_out and "write_rows_max" in self._run.plan.settings.knobs:
                return "a timeout"      # The batches of one flush are sent one after another, and share its deadline.
            if self._is_impatient or (self.held_s > _HELD_S_MAX and self._run.trouble.has_affected(self._began_s)):
                return "a timeout that was too short"
            is_affected = self._run.trouble.has_affected(self._began_s, self._needed_hosts(message))
            return "a timeout" if is_affected or not clocks_were_right(self._run) else None
        if code == statuses.IO_ERROR and "the master cannot write its catalog" in message:
            return "the only master's disk"
        if code == statuses.CONFIGURATION_ERROR and "no leader master found" in message:
            return "a master that the client does not know"
        if code == statuses.ILLEGAL_STATE and "is not after that of the newest backup" in message:
            return "a wrong clock" if self._run.world.clock_error_s_max else None
        if code == statuses.NOT_AUTHORIZED and "certificate has expired" in message:
            life_s = flag_of(self._run, "master", "ipki_server_cert_expiration_seconds")
            return "a wrong clock" if 2 * self._run.world.clock_error_s_max > life_s else None
        if "set_fault_tolerant()" in message:      # the advice for a scan that cannot move to another replica
            if code != statuses.NOT_FOUND:
                return "a lost connection"
            if "the server is short of" in message:
                return "a shortage"
            has_expired = now() - self._began_s > flag_of(self._run, "tserver", "scanner_ttl_ms") / 1000
            return "a lost scanner" if has_expired or not all(one.is_alive for one in self._processes) else None
        if code == statuses.INVALID_ARGUMENT:
            if "not enough live tablet servers" in message:
                return "too few tablet servers"
            if not clocks_were_right(self._run) and re.search("future|ahead of this server.s clock", message):
                return "a wrong clock"
        return None


def _is_lost_scanner(message: str) -> bool:
    return "scanner" in message.lower() and "not found" in message
