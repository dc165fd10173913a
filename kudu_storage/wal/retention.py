"""The log GC policy: which segments may be removed, and why each other one is retained. Pure.

Invariants (together they make up W5):
- Segments are removed only from the front, in order, so the remaining log has no gap.
- The active segment is never removed, nor one with the last durable operation or a later one: after a restart the log
  must still know its end.
- A segment with an operation at or above an anchor is never removed, whatever the limits.
- A retained segment lists all its reasons, not just the first. A removed one has none.
- If the log has an archive, a segment that is not in it yet is never removed, nor any while it has a gap.

Kudu's rules are in consensus/log.cc (GetPrefixSizeToGC). Anchors and the last durable index correspond to its retention
index for durability. A replica retains operations for its lagging peers with anchors too.
"""
import itertools
from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from kudu_storage.common.times import duration_seconds, utc_text
from kudu_storage.errors import InvalidArgument
from kudu_storage.wal.anchors import AnchorInfo

ReasonKind = Literal["open", "durable", "anchor", "minimum", "age", "archive", "order"]
_REASONS_NAMED: Final = 5       # in one line; a segment can have thousands


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """Limits on the segments that log GC retains.

    Attributes:
        segments_min: The number of newest segments to retain, including the active one (Kudu's
            log_min_segments_to_retain).
        segments_max: An upper bound for `segments_min`. It never overrides an anchor, a consumer or `seconds_min`.
        seconds_min: The minimum time to retain a segment after it was closed, in seconds or as text such as "12h".
    """

    segments_min: int = 1
    segments_max: int = 80
    seconds_min: float = 0.0

    def __post_init__(self) -> None:
        if self.segments_min < 1:
            raise InvalidArgument("segments_min must be at least 1, because the active segment is always kept; got "
                                  f"{self.segments_min}")
        if self.segments_max < self.segments_min:
            raise InvalidArgument(f"segments_max {self.segments_max} is below segments_min {self.segments_min}")
        if (seconds := duration_seconds(self.seconds_min)) is not None:
            object.__setattr__(self, "seconds_min", seconds)
        if not self.seconds_min >= 0:
            raise InvalidArgument(f"seconds_min must be a non-negative number of seconds, got {self.seconds_min}")


@dataclass(frozen=True, slots=True)
class SegmentFacts:
    """What is known about a segment.

    `first_index` and `last_index` are the smallest and largest index of its REPLICATEs, including replaced ones, or
    None if it is empty or has only COMMITs. `closed_at_micros` counts from 1970, and is None if the segment is open or
    the time is unknown.
    """

    sequence: int
    first_index: int | None
    last_index: int | None
    bytes: int
    closed_at_micros: int | None = None
    is_open: bool = False


class ArchiveFacts(NamedTuple):
    """A log's archive. It has the segments up to `last_sequence`, and `error` says why its last attempt failed."""

    name: str
    last_sequence: int
    error: str | None = None
    has_gap: bool = False


@dataclass(frozen=True, slots=True)
class Reason:
    """Why a segment is retained.

    Attributes:
        holder: The anchor's owner, or the rule that applies.
        index: The first operation that the holder needs, if any.
        since: For an anchor, when it took that index, in seconds since 1970.
        detail: Any further explanation.
    """

    kind: ReasonKind
    holder: str
    index: int | None = None
    since: float | None = None
    detail: str = ""

    @property
    def text(self) -> str:
        parts = [f"{self.kind}: {self.holder}"]
        if self.index is not None:
            parts.append(f"needs operations from {self.index} on")
        if self.since is not None:
            parts.append(f"since {utc_text(self.since, 'milliseconds')}")
        if self.detail:
            parts.append(self.detail)
        return ", ".join(parts)

    def to_json(self) -> dict[str, Any]:
        return {"kind": self.kind, "holder": self.holder, "index": self.index, "since": self.since, "text": self.text}


@dataclass(frozen=True, slots=True)
class KeptSegment:
    """A retained segment, with all its reasons."""

    sequence: int
    reasons: tuple[Reason, ...]

    @property
    def required(self) -> bool:
        """Whether the log itself needs the segment, regardless of any policy or holder."""
        return any(reason.kind in ("open", "durable") for reason in self.reasons)

    @property
    def text(self) -> str:
        return "; ".join(reason.text for reason in self.reasons)

    def to_json(self) -> dict[str, Any]:
        return {"sequence": self.sequence, "reasons": [reason.to_json() for reason in self.reasons]}


@dataclass(frozen=True, slots=True)
class GcPlan:
    """What log GC would remove.

    Attributes:
        remove: The sequence numbers to remove, in order, oldest first.
        bytes: The space that this frees.
        first_kept_index: The smallest retained index, to pass to `AnchorRegistry.raise_floor()` before removing
            anything. None if the log has no operation.
    """

    remove: tuple[int, ...]
    bytes: int
    keep: tuple[KeptSegment, ...]
    first_kept_index: int | None

    @property
    def blocked_by(self) -> str | None:
        """What retains the oldest remaining segment, or None if only the log itself does."""
        if not self.keep or self.keep[0].required:
            return None
        reasons = self.keep[0].reasons
        named = "; ".join(reason.text for reason in reasons[:_REASONS_NAMED])
        more = len(reasons) - _REASONS_NAMED
        return f"{named}; and {more} more" if more > 0 else named

    def to_json(self) -> dict[str, Any]:
        return {"remove": list(self.remove), "bytes": self.bytes, "blocked_by": self.blocked_by,
                "keep": [kept.to_json() for kept in self.keep]}


@dataclass(frozen=True, slots=True, repr=False)
class GcResult:
    """The result of log GC. `segments` is the number removed; `blocked_by` and `kept` are as in its plan."""

    segments: int
    bytes: int
    blocked_by: str | None
    kept: tuple[KeptSegment, ...] = ()

    def to_json(self) -> dict[str, Any]:
        return {"segments": self.segments, "bytes": self.bytes, "blocked_by": self.blocked_by,
                "kept": [kept.to_json() for kept in self.kept]}

    def __repr__(self) -> str:
        blocked = f", blocked by {self.blocked_by}" if self.blocked_by else ""
        return f"<GcResult {self.segments} segments removed, {self.bytes} bytes, {len(self.kept)} kept{blocked}>"


def plan_gc(segments: Sequence[SegmentFacts], *, anchors: Sequence[AnchorInfo] = (),
            durable_index: int, now_micros: int, policy: RetentionPolicy | None = None,
            archive: ArchiveFacts | None = None) -> GcPlan:
    """Decide which segments to remove. Raises InvalidArgument.

    Args:
        segments: All segments of the log, by sequence number.
        anchors: All held anchors (AnchorRegistry.holders()).
        durable_index: The last durable operation, or a replica's last committed one. It and all later ones are
            retained.
    """
    rules = _Rules(segments, anchors, durable_index, now_micros, policy or RetentionPolicy())
    own = [_archive_reasons(segment, archive) + rules.reasons_of(position) for position, segment in enumerate(segments)]
    first_kept = next((position for position, reasons in enumerate(own) if reasons), len(segments))
    keep = [KeptSegment(segment.sequence, tuple(own[position]) + _order_of(segments, first_kept, position))
            for position, segment in enumerate(segments) if position >= first_kept]
    removed = segments[:first_kept]
    return GcPlan(tuple(s.sequence for s in removed), sum(s.bytes for s in removed), tuple(keep),
                  _first_kept_index(removed, segments[first_kept:]))


def _archive_reasons(segment: SegmentFacts, archive: ArchiveFacts | None) -> list[Reason]:
    if archive is None or segment.is_open:
        return []
    if archive.has_gap:
        return [Reason("archive", archive.name, detail=f"which fails: {archive.error}")]
    if segment.sequence <= archive.last_sequence:
        return []
    failure = "" if archive.error is None else f", because archiving fails: {archive.error}"
    return [Reason("archive", archive.name, detail=f"which does not have wal-{segment.sequence:09d} yet{failure}")]


def _first_kept_index(removed: Sequence[SegmentFacts], kept: Sequence[SegmentFacts]) -> int | None:
    """Return the log's first index after GC. Removed segments may reach beyond it, with replaced operations."""
    first = min((s.first_index for s in kept if s.first_index is not None), default=None)
    if first is None:
        first = max((s.last_index + 1 for s in removed if s.last_index is not None), default=None)
    return first


def _order_of(segments: Sequence[SegmentFacts], first_kept: int, position: int) -> tuple[Reason, ...]:
    """Return the reason for retaining a segment that follows the first retained one: removal is oldest first."""
    if position == first_kept:
        return ()
    return (Reason("order", f"wal-{segments[first_kept].sequence:09d}", detail="which is older, is retained"),)


class _Rules:
    """The retention rules, with the values that are computed once for all segments."""

    def __init__(self, segments: Sequence[SegmentFacts], anchors: Sequence[AnchorInfo], durable_index: int,
                 now_micros: int, policy: RetentionPolicy) -> None:
        _check_segments(segments)
        self.segments = segments
        self.policy = policy
        self.durable_index = durable_index
        self.now_micros = now_micros
        ordered = sorted(anchors, key=lambda anchor: anchor.index)
        self.anchor_indexes = [anchor.index for anchor in ordered]
        # Shared by all segments that they hold: a log can have thousands of anchors.
        self.anchor_reasons = [Reason("anchor", a.owner, a.index, a.since, f"of kind {a.kind}") for a in ordered]
        self.closed_at = _closed_at_the_latest(segments)

    def reasons_of(self, position: int) -> list[Reason]:
        """Return a segment's reasons for retention, strongest first, except the order of removal."""
        segment = self.segments[position]
        reasons: list[Reason] = []
        if segment.is_open:
            reasons.append(Reason("open", "the writer", detail="it is being written"))
        if segment.last_index is not None:
            if segment.last_index >= self.durable_index:
                reasons.append(Reason("durable", "recovery", self.durable_index, detail="where the log ends"))
            reasons += self.anchor_reasons[:bisect_right(self.anchor_indexes, segment.last_index)]
        if len(self.segments) - position <= self.policy.segments_min:
            newest = "segment stays" if self.policy.segments_min == 1 else f"{self.policy.segments_min} segments stay"
            reasons.append(Reason("minimum", "the policy", detail=f"the newest {newest}"))
        return reasons + self._age_reasons(position)

    def _age_reasons(self, position: int) -> list[Reason]:
        seconds = self.policy.seconds_min
        if not seconds or self.segments[position].is_open:
            return []
        closed_at = self.closed_at[position]
        if closed_at is None:
            return [Reason("age", "the policy", detail=f"it is unknown whether it was closed {seconds:g} s ago")]
        if self.now_micros - closed_at >= seconds * 1e6:
            return []
        return [Reason("age", "the policy",
                       detail=f"closed at {utc_text(closed_at / 1e6, 'milliseconds')}, less than {seconds:g} s ago")]


def _check_segments(segments: Sequence[SegmentFacts]) -> None:
    for before, after in itertools.pairwise(segments):
        if after.sequence <= before.sequence:
            raise InvalidArgument(f"segment {after.sequence} is listed after segment {before.sequence}")
        if before.is_open:
            raise InvalidArgument(f"segment {before.sequence} is open, and segment {after.sequence} follows it")


def _closed_at_the_latest(segments: Sequence[SegmentFacts]) -> list[int | None]:
    """Return the latest time at which each segment can have been closed.

    A segment that a crash left without a footer gets the time of the next one.
    """
    times: list[int | None] = []
    known: int | None = None
    for segment in reversed(segments):
        if segment.closed_at_micros is not None:
            known = segment.closed_at_micros
        times.append(known)
    return times[::-1]
