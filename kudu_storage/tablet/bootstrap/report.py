"""The findings of a replay, as values, JSON and text. Pure."""
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from kudu_storage.common.hybrid_time import time_text
from kudu_storage.errors import CorruptionError
from kudu_storage.tablet.bootstrap.log.log_reader import SegmentOps
from kudu_storage.tablet.stores.history import KeptHistory
from kudu_storage.wal.report import Problem, SegmentReport, error_class


@dataclass(slots=True)
class ReplayReport:
    """One tablet's replay. Fields as in `kudu-storage replay --report json`."""

    tablet_id: str
    table: str | None = None
    replica_uuid: str | None = None
    last_opid: str | None = None                # "term.index"
    committed_index: int = 0
    current_term: int | None = None
    voted_for: str | None = None
    ops_by_type: dict[str, int] = field(default_factory=dict)
    pending: list[str] = field(default_factory=list)
    replaced: int = 0
    rows: int = 0
    checksum: int = 0
    flushed_rowsets: list[dict[str, Any]] = field(default_factory=list)
    segments: list[SegmentReport] = field(default_factory=list)
    segment_ops: list[SegmentOps | None] = field(default_factory=list)      # beside `segments`; None: not replayed
    problems: list[Problem] = field(default_factory=list)
    applied_opid: str | None = None             # last operation applied in turn
    applied_timestamp: int = 0                  # the highest hybrid time among those; 0: none
    row_operations: dict[str, int] = field(default_factory=dict)
    history: KeptHistory | None = None              # how far back snapshots go; None: rows are those of the log alone
    memory_bytes: int = 0
    content_bytes: int = 0
    seconds: float = 0.0
    clean_timestamp: int = 0                    # no operation after applied_opid is at or below it; not in the JSON
    pending_applied: bool = False               # whether the rows include the operations in `pending`
    unfinished_transactions: dict[int, str] = field(default_factory=dict)       # id: OPEN or COMMIT_IN_PROGRESS
    at: int | None = None                       # the hybrid time that was asked for
    last_timestamp: int = 0                     # of the log's newest operation; 0: it has none
    origin_timestamp: int = 0                   # of operation 1; 0: the log lacks it; not in the JSON
    has_older_superblock: bool = False          # whether the log changes rows of rowsets that the superblock lacks

    def take_log(self, passed_over: Sequence[SegmentReport], problems: Sequence[Problem]) -> None:
        """Record what was found before any segment was read."""
        self.segments += passed_over
        self.segment_ops += [None] * len(passed_over)
        self.problems += problems

    def error_of(self, problem: Problem, log_directory: Path) -> CorruptionError:
        """Return the error for one of the problems. Its path is that of the segment, if one is concerned."""
        paths = (segment.path for segment in self.segments if segment.sequence == problem.segment is not None)
        return error_class(problem.kind)(
            problem.detail, path=next(paths, str(log_directory)), segment=problem.segment, offset=problem.offset,
            advice=problem.advice or "kudu-storage replay shows what can be recovered")

    def to_json(self) -> dict[str, Any]:
        """The object of `--report json`, ready for json.dumps."""
        segments = []
        for segment, ops in zip(self.segments, self.segment_ops, strict=True):
            entry = segment.to_json()
            if ops is not None:
                entry["ops"] = {name: getattr(ops, name) for name in SegmentOps.__dataclass_fields__}
            segments.append(entry)
        return {
            "tablet_id": self.tablet_id, "table": self.table, "replica_uuid": self.replica_uuid,
            "last_opid": self.last_opid, "committed_index": self.committed_index, "current_term": self.current_term,
            "voted_for": self.voted_for, "ops_by_type": self.ops_by_type, "pending": self.pending,
            "replaced": self.replaced, "rows": self.rows, "checksum": self.checksum,
            "flushed_rowsets": self.flushed_rowsets, "segments": segments,
            "problems": [p.to_json() for p in self.problems], "applied_opid": self.applied_opid,
            "applied_timestamp": self.applied_timestamp, "row_operations": self.row_operations,
            "memory_bytes": self.memory_bytes, "content_bytes": self.content_bytes, "seconds": round(self.seconds, 6),
            "history": None if self.history is None else self.history.to_json(),
            "pending_applied": self.pending_applied, "at": self.at, "last_timestamp": self.last_timestamp,
            "has_older_superblock": self.has_older_superblock,
            "unfinished_transactions": [{"txn_id": txn_id, "state": state}
                                        for txn_id, state in self.unfinished_transactions.items()],
        }

    def notes(self) -> list[str]:
        """Say what became of the operations whose outcome the log does not record."""
        return [note for note in (self.pending_note(), self.transactions_note()) if note]

    @property
    def ends_before_at(self) -> bool:
        """Whether an operation that follows the log's last one could be before `at`."""
        return self.at is not None and 0 < self.last_timestamp < self.at - 1

    def time_note(self) -> str | None:
        """Say that `at` is outside the log, if it is."""
        if self.at is None:
            return None
        if self.ends_before_at:
            return (f"the log ends at {time_text(self.last_timestamp)}, before the requested time "
                    f"{time_text(self.at)}: the tablet was idle or stopped since, or later segments are missing")
        if self.origin_timestamp and self.at <= self.origin_timestamp:
            return (f"the tablet did not exist at the requested time {time_text(self.at)}: its first operation is at "
                    f"{time_text(self.origin_timestamp)}")
        return None

    @property
    def omits_pending(self) -> bool:
        """Whether the rows lack a pending operation that may be before `at`."""
        return bool(self.pending) and not self.pending_applied and (
            self.at is None or self.at > self.clean_timestamp + 1)

    def pending_note(self) -> str | None:
        """Say whether the rows include the pending operations, if there are any."""
        pending = f"{len(self.pending)} pending operation{'' if len(self.pending) == 1 else 's'}"
        if self.pending_applied:
            return f"the rows include {pending}"
        advice = "" if self.problems else "; `kudu-storage replay --include-pending` applies pending operations"
        return f"the rows omit {pending}, which may have been acknowledged{advice}" if self.pending else None

    def transactions_note(self) -> str | None:
        """Name the unfinished transactions, if there are any."""
        states = self.unfinished_transactions
        if not states:
            return None
        note = (f"the rows omit {len(states)} unfinished multi-row transaction{'' if len(states) == 1 else 's'}"
                + _listed([f"{txn_id} is {state}" for txn_id, state in states.items()]))
        if "COMMIT_IN_PROGRESS" in states.values():
            note += "; a commit that is in progress here may be complete on other tablets"
        return note

    def to_text(self) -> str:
        """Format the report as text."""
        lines = [f"Tablet {self.tablet_id}" + (f" of table {self.table}" if self.table else "")]
        for segment, ops in zip(self.segments, self.segment_ops, strict=True):
            lines.append("  " + _segment_line(segment, ops))
        lines += [
            f"  last operation {self.last_opid or 'none'}, committed index {self.committed_index}, "
            f"term {'unknown' if self.current_term is None else self.current_term}, "
            f"voted for {self.voted_for or 'no candidate'}",
            "  operations: " + (", ".join(f"{n} {t}" for t, n in self.ops_by_type.items()) or "none")
            + f"; {self.replaced} replaced, {len(self.pending)} pending" + _listed(self.pending),
        ]
        if self.at is not None:
            last = f"; the last operation is at {time_text(self.last_timestamp)}" if self.last_timestamp else ""
            lines.append(f"  as of {time_text(self.at)} (hybrid time {self.at}){last}")
        lines += [f"  {note}" for note in self.notes()]
        if self.flushed_rowsets:
            lines.append(f"  {len(self.flushed_rowsets)} flushed rowsets: "
                         + ", ".join(str(r["id"]) for r in self.flushed_rowsets))
        if self.has_older_superblock:
            lines.append("  the tablet metadata is older than the log, so some changed rows were found by key")
        if self.history is not None and self.history.mark:
            lines.append(f"  {self.history.to_text()}")
        lines += [f"  problem: {problem}" for problem in self.problems]
        lines.append(f"  {self.rows} rows, checksum {self.checksum}, {self.seconds:.3f} s")
        return "\n".join(lines)


def _listed(names: list[str]) -> str:
    if not names:
        return ""
    return f" ({', '.join(names[:5])}{', ...' if len(names) > 5 else ''})"


def _segment_line(segment: SegmentReport, ops: SegmentOps | None) -> str:
    name = segment.path.rpartition("/")[2]
    line = (f"{name}: {segment.replicates} replicates, {segment.commits} commits, "
            f"{segment.bytes} bytes, {segment.codec or 'no codec'}, {segment.status}")
    if ops is not None:
        line += ", " + ", ".join(ops.phrases())
    if segment.detail:
        line += f" ({segment.detail})"
    return f"{line}, {segment.seconds:.3f} s"
