"""Log GC for a replica: deletes segments that neither its rows nor its peers need.

The Raft member appends operations to the same log concurrently, and the applier appends COMMITs. Thread-safe.

- A COMMIT that was lost to a full disk, or never built, is a permanent error: no store is recorded as flushed after it.
- The last applied operation stays in the log with its COMMIT, because the next start learns its term from it.
- Operations that a peer lacks are retained, up to `segments_max` segments. Beyond that the peer needs a tablet copy.
- A schema change is retained until the header of the first retained segment has its columns. Segments can begin between
  the change's append and its apply, and replay could not decode their writes without it.
- Replaced operations are retained while a retained segment has their indexes. The log could otherwise begin among them,
  and a server of release 0.4 or earlier could not bootstrap a copy of it.
"""
import os
import threading
from collections.abc import Iterable, Sequence
from typing import Final

from kudu_storage._native.base import Disk
from kudu_storage._native.tablet import WriteResults
from kudu_storage.errors import NoSpace, TabletFailed
from kudu_storage.fs.files.checked_json import load_record, replace_record
from kudu_storage.fs.files.kinds import LOG_START
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.tablet.replica.replicated.results_file import results_bytes, write_results
from kudu_storage.tablet.stores.rows import IN_FLIGHT_OWNER, TabletRows
from kudu_storage.wal.anchors import Anchor, AnchorKind
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.manifest import record_start
from kudu_storage.wal.reader import list_segments, open_segment
from kudu_storage.wal.retention import GcPlan


# -- the record of the first segment -----------------------------------------------------------------------------------
# Makes log GC atomic when the deleted segments contain a schema change. Segments are removed one by one. A crash in
# between could leave a log that begins after the change but has the old columns in its first header, and cannot be
# replayed. So a hidden file first records where the log is to begin, and the next start finishes the GC. The file stays
# valid as long as the directory exists.
def write_log_start(log_directory: str, sequence: int, disk: Disk) -> None:
    """Durably record the first segment to retain. Raises DiskError or a subclass."""
    replace_record(LOG_START, LOG_START.path(log_directory), sequence, disk)


def finish_collection(log_directory: str, disk: Disk) -> None:
    """Finish an interrupted log GC, before the log is opened. Raises CorruptionError, DiskError."""
    if (start := load_record(LOG_START, LOG_START.path(log_directory), int, "the record of the log's start")) is None:
        return
    paths = {segment.sequence: segment.path for segment in list_segments(log_directory) if segment.sequence is not None}
    # Otherwise it was finished long ago, or the log is corrupt and must stay as it is.
    if start in paths and start > min(paths):
        record_start(log_directory, start, 0, disk)
        for sequence in sorted(paths):
            if sequence < start:
                disk.sync_dir(log_directory)    # the file and each removal are durable before the next
                disk.unlink(paths[sequence])


# -- retention ---------------------------------------------------------------------------------------------------------
PEERS_OWNER: Final = "peers that lag"
SCHEMA_OWNER: Final = "a schema change"
REPLACED_OWNER: Final = "replaced operations"
_KINDS: Final[dict[str, AnchorKind]] = {
    PEERS_OWNER: "reader", SCHEMA_OWNER: "operation", REPLACED_OWNER: "operation", IN_FLIGHT_OWNER: "operation"}


class KeptLog:
    """Implements tablet.ports.LogOwner. `alterations` lists (index, schema version) of the schema changes in the log.
    """

    def __init__(self, log: BaseLog, rows: TabletRows, results: WriteResults, alterations: Iterable[tuple[int, int]], *,
                 segments_max: int, disk: Disk) -> None:
        self.log = log
        self.rows = rows
        self.peers_need = 0             # the first index that a peer may lack; the event loop writes it
        self._results = results
        self.segments_max = segments_max        # any thread may change it
        self._disk = disk
        self._lock = threading.RLock()              # guards the other fields; taken before rows.applying
        self._alterations = sorted(alterations)
        self._anchors: dict[str, Anchor] = {}
        self._versions: dict[int, int] = {}         # the schema version in each segment's header

    # -- COMMITs -------------------------------------------------------------------------------------------------------
    def note_failure(self, error: Exception) -> None:
        """Record that rows may have changed without a COMMIT. The caller holds rows.applying."""
        if self.rows.failure is None:
            self.rows.failure = TabletFailed(f"a committed operation could not be applied: {error}", intact="the log")

    def require_space(self) -> None:
        """Raise NoSpace if an entry was ever lost to a full disk."""
        if self.log.writer.state["no_space_count"]:
            raise NoSpace("the tablet's WAL disk ran out of space", path=self.log.path,
                          advice="free some disk space; the replica is then reopened, or copied from its peers")

    def sync_log(self) -> None:
        self.rows.require_usable()
        self.log.flush()
        self.require_space()
        self.log.sync()

    def note_alteration(self, index: int, version: int) -> None:
        """Record a schema change. Call it before the operation counts as applied."""
        with self._lock:
            self._alterations.append((index, version))

    # -- what stays ----------------------------------------------------------------------------------------------------
    def log_bytes_from(self, indexes: Sequence[int]) -> list[int]:
        return self.log.bytes_from(indexes)

    def move_anchors(self) -> None:
        with self._lock:
            with self.rows.applying:
                wanted = self.rows.wanted_anchors()
            wanted[IN_FLIGHT_OWNER] -= 1        # The next start learns its term from the last applied operation.
            if self.peers_need <= wanted[IN_FLIGHT_OWNER]:
                wanted[PEERS_OWNER] = max(self.peers_need, self._oldest_for_peers())
            for owner, index in wanted.items():
                self._anchor(owner, index)
            for owner in self._anchors.keys() - wanted.keys():
                self._anchors.pop(owner).release()
            first_index = self.log.first_index
            self._alterations = [found for found in self._alterations if found[0] >= first_index]
            # Each of these anchors retains an older segment, in which replay may not be able to begin either.
            for _ in self.log.segments()[1:]:
                if (needed := self._needed_for_replay(self.log.gc_plan())) is None:
                    break
                self._anchor(*needed)

    def _anchor(self, owner: str, index: int) -> None:
        index, held = max(index, self.log.first_index), self._anchors.get(owner)
        if held is None:
            self._anchors[owner] = self.log.anchors.register(index, owner, kind=_KINDS.get(owner, "store"))
        elif held.index != index:
            held.move_to(index)

    def _oldest_for_peers(self) -> int:
        """The oldest log index that log GC keeps for lagging peers."""
        return max((facts.last_index or 0 for facts in self.log.segments()[:-self.segments_max]), default=0) + 1

    def _needed_for_replay(self, plan: GcPlan) -> tuple[str, int] | None:
        """Return the owner and index of an anchor that the plan lacks. It would retain more segments."""
        if not plan.remove or (first_index := plan.first_kept_index) is None:
            return None
        if any((facts.last_index or 0) >= first_index for facts in self.log.segments()[:len(plan.remove)]):
            return REPLACED_OWNER, first_index
        for index, made in self._alterations:
            if index < first_index and made > self._version_in(plan.keep[0].sequence):
                return SCHEMA_OWNER, index
        return None

    def _version_in(self, sequence: int) -> int:
        if sequence not in self._versions:
            with open_segment(os.path.join(self.log.path, segment_name(sequence)), ignore_footer=True) as segment:
                self._versions[sequence] = segment.header.schema_version
        return self._versions[sequence]

    def collect_log(self) -> int:
        with self._lock:
            self.move_anchors()
            plan = self.log.gc_plan()
            # A tablet copy may release its anchor at any time. So this plan is checked too, and GC goes no further.
            if not plan.remove or self._needed_for_replay(plan):
                return 0
            self.sync_log()
            write_results(self.log.path, results_bytes(self._results), self._disk)
            if self._alterations:
                write_log_start(self.log.path, plan.keep[0].sequence, self._disk)
            self._versions.clear()
            return self.log._backend.writable().gc(plan.keep[0].sequence).bytes
