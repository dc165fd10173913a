"""Turns the states of a store's files into a verdict, for opening, the tools, the scrub, replay and repair. Pure.

`judge_replica()` does the same for a member of a Raft group: a server's replica, or a RaftReplica.

- A file counts as missing only if its store needs it, or if another file names it.
- The format file's list counts only if the manifest is lost or stale. Release 0.6.0 keeps the manifest up to date when
  it drops a consumer, but not that list.
- A shell's `*` skips hidden files. So a log that has lost every visible file was deleted on purpose.
- A replica's log directory is created before its first vote, but its first segment only with the first operation. A
  committed config after the initial one was such an operation, and so were the contents of a snapshot.
- No log is complete for a state on disk, which may have had contents before the first operation.
- The only voter of a group gives nothing up, because no leader could refill it.
"""
import enum
from collections.abc import Sequence
from typing import NamedTuple

from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.kinds import FileKind, Loss


class State(enum.Enum):
    INTACT = "intact"
    STALE = "older than the segments"
    MISSING = "missing"
    EMPTY = "empty"         # or all zeros, as a power loss leaves a file that was not synced
    CORRUPT = "corrupt"
    UNREADABLE = "unreadable"
    NEWER = "of a later release"


class FileState(NamedTuple):
    """`named_by` is the file that names a missing one."""

    kind: FileKind
    path: str
    state: State
    named_by: FileKind | None = None

    def __str__(self) -> str:
        cause = ", as after `cp DIR/*` or `mv DIR/*`" if self.named_by is kinds.FORMAT else ""
        return f"{self.path}: the file is {self.state.value}{cause}. {self.kind.meaning}"


class Verdict(NamedTuple):
    """The files that are not as they should be, and what it takes to go on.

    Attributes:
        newer: A file that only a later release can read. Nothing else is judged then.
        is_emptied: Whether the files are the remains of a deleted log.
    """

    faults: tuple[FileState, ...] = ()
    newer: FileState | None = None
    is_emptied: bool = False

    @property
    def loss(self) -> Loss:
        return max((fault.kind.loss for fault in self.faults), default=Loss.NOTHING)


def judge(files: Sequence[FileState]) -> Verdict:
    """Judge all files of a log, or of a tablet with its log."""
    for file in files:
        if file.state is State.NEWER:
            return Verdict(newer=file)
    has_manifest = any(file.kind is kinds.MANIFEST and file.state is State.INTACT for file in files)
    faults = tuple(file for file in files if file.state not in (State.INTACT, State.STALE)
                   and file.kind.loss > Loss.NOTHING and not (has_manifest and file.named_by is kinds.FORMAT))
    has_visible = any(file.state is not State.MISSING and not file.kind.name.startswith(".")
                      and file.kind is not kinds.SET_ASIDE for file in files)
    return Verdict(faults, is_emptied=not has_visible and any(fault.kind is kinds.SEGMENT for fault in faults))


# -- a member of a Raft group ------------------------------------------------------------------------------------------
class Losses(NamedTuple):
    """What a replica has lost, or may have, beyond what its log and its consensus metadata show (wal/loss_record.py).
    """

    former_end: OpId = MINIMUM_OPID     # It has had this operation, and votes by it until its log has it again (R17).
    is_unsynced: bool = False           # The log has acknowledged operations without syncing them.
    may_lack_tail: bool = False         # Its machine has crashed, and it has not caught up with a leader since.
    has_diverged: bool = False          # It has committed operations that a leader lacks.
    is_loading: bool = False            # Its state on disk is worthless until a snapshot has been loaded into it.
    had_snapshot: bool = False          # A state on disk cannot be rebuilt from the log.
    group_id: int = 0                   # It tells whose state this is after the loss of the metadata.
    outgrown_bytes: int = 0             # The size of that state when it was found larger than its first snapshot.


class ReplicaFiles(NamedTuple):
    """What was found of a replica. A log without segments is EMPTY, and a tablet's flushed rows count as a snapshot."""

    log: State = State.INTACT
    snapshot: State = State.MISSING
    metadata: State = State.INTACT
    losses: Losses = Losses()
    has_peers: bool = True
    term: int = 0                       # of the metadata
    config_index: int = -1              # of its committed config
    is_admitted: bool = True            # Otherwise it waits for a leader, and has acknowledged nothing.
    has_vote_floor: bool = False        # Its metadata covers the operations that it has lost.
    log_end: OpId | None = None         # the last operation that the log has had, if that is known
    is_log_complete: bool = False       # It is intact, and begins with the first operation.
    state_index: int | None = None      # of a state on disk
    is_state_ahead: bool = False        # of the log, and of what a leader will refill it with


class Way(enum.IntEnum):
    """How a replica goes on, in rising order of what it gives up."""

    START = 0
    REFILL = 1          # It votes by `log_end` until a leader has refilled it.
    READMIT = 2         # The extent of the loss is unknown. It keeps its vote, but acknowledges nothing by itself.
    START_OVER = 3      # It has forgotten its votes too.
    REFUSE = 4          # It is the only voter, so no leader could refill it.


class ReplicaVerdict(NamedTuple):
    """`replaced` has the files that must be set aside, in that order."""

    way: Way
    replaced: tuple[FileKind, ...] = ()


def judge_replica(files: ReplicaFiles) -> ReplicaVerdict:
    verdict = _with_peers(files)
    return verdict if files.has_peers or verdict.way is Way.START else ReplicaVerdict(Way.REFUSE)


def _with_peers(files: ReplicaFiles) -> ReplicaVerdict:
    end, is_in_memory = files.log_end, files.state_index is None
    if files.metadata is not State.INTACT or (end is not None and end.term > files.term) or files.is_state_ahead:
        return ReplicaVerdict(Way.START_OVER, (kinds.CONSENSUS_METADATA, kinds.SEGMENT, kinds.SNAPSHOT))
    if files.snapshot is State.CORRUPT or (files.snapshot is State.MISSING and _needs_snapshot(files)):
        if is_in_memory and files.is_log_complete:
            return ReplicaVerdict(Way.REFILL, (kinds.SNAPSHOT,))
        is_bounded = is_in_memory and end is not None and end.index > 0     # Only a readmission brings a snapshot.
        return ReplicaVerdict(Way.REFILL if is_bounded else Way.READMIT, (kinds.SEGMENT, kinds.SNAPSHOT))
    if files.log is State.CORRUPT:
        return ReplicaVerdict(Way.READMIT if end is None else Way.REFILL, (kinds.SEGMENT,))
    # Only an operation leads to a later config or a snapshot.
    has_had_operations = files.config_index > 0 or files.snapshot is State.INTACT
    is_lost = files.log is not State.INTACT and (has_had_operations or (files.log is State.MISSING and files.term > 0))
    return ReplicaVerdict(Way.READMIT if is_lost and files.is_admitted and not files.has_vote_floor else Way.START)


def _needs_snapshot(files: ReplicaFiles) -> bool:
    """An interrupted repair may have left the log of a replica that waits for its readmission."""
    if files.state_index is None or (not files.is_admitted and files.log is not State.INTACT):
        return False
    return files.losses.is_loading or (files.losses.had_snapshot and not files.state_index)
