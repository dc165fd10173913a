"""The ancient history mark: how far back a tablet can be read, and what history GC may remove. Pure.

A server keeps each row version for some time after it is replaced, and then drops it from the UNDO files; deleted rows
are dropped entirely. It guarantees snapshots back to its clock's time minus that age. The age is the flag
--tablet_history_max_age_sec (by default 15 minutes up to Kudu 1.9, and a week since). No file records it, unless the
table has a setting of its own.

- If the age is known, nothing younger was dropped, counting back from the last time that history GC could have run.
- If it is unknown, only the files give evidence. A server removes the UNDO files that lie entirely below its mark, in
  all rowsets, so the oldest remaining file bounds the mark. That holds only while every rowset ever flushed still
  exists. Missing rowsets were merged or fully deleted, and may have had rows that left no trace; then only the newest
  state is certain. The same is true if a rowset has no UNDO left.
- If the age is unknown, nothing is dropped, because a reader may have been promised that history.
- A mark that follows from the age assumes that this was never lower. So this package records its mark in each
  superblock, and no later age or clock leads to a lower one. Kudu records nothing, and serves wrong snapshots once the
  age is raised.
"""
from collections.abc import Iterable
from typing import Final, Literal, NamedTuple, Protocol

from kudu_storage.common.hybrid_time import from_micros, to_datetime
from kudu_storage.table.history import FOR_EVER

# How long new tablets keep history by default, as in current Kudu.
HISTORY_SECONDS_DEFAULT: Final = 7 * 24 * 3600

KnownBy = Literal["table", "given", "files"]


class RowSetVersions(Protocol):
    """What a rowset's files show about its history."""

    id: int

    def oldest_undo(self) -> tuple[int, int] | None:
        """Return the lowest timestamp in the UNDO files and the highest in the oldest of them, or None if there are
        none.
        """
        ...

    def history_mark(self) -> int | None:
        """Return the time from which its history is complete, if only a part of it was removed."""
        ...


class HistoryAge(NamedTuple):
    """How long replaced versions are kept. `seconds` is None if unknown, and negative for forever."""

    seconds: int | None = None
    known_by: KnownBy = "files"

    @property
    def to_drop_by(self) -> int:
        """The age that history GC uses: forever if it is unknown."""
        return FOR_EVER if self.seconds is None else self.seconds


class KeptHistory(NamedTuple):
    """The hybrid time from which snapshots are complete; 0 if all are."""

    mark: int = 0
    age: HistoryAge = HistoryAge()
    is_recorded: bool = False       # the mark is the superblock's

    def at_least(self, recorded_mark: int) -> KeptHistory:
        """Return the history with a superblock's mark, if that is higher."""
        return self._replace(mark=recorded_mark, is_recorded=True) if recorded_mark > self.mark else self

    @property
    def why(self) -> str:
        """The evidence for the mark."""
        if self.is_recorded:
            return "the superblock records that older history had expired"
        if self.age.seconds is None:
            return "inferred from the files, which do not record how long the server kept history"
        if self.age.seconds < 0:
            return "history is kept forever"
        whose = "the table's history is kept" if self.age.known_by == "table" else ("history is assumed to "
                                                                                    "have been kept")
        return f"{whose} for {self.age.seconds} s"

    @property
    def advice(self) -> str:
        """Advice for a reader whose older snapshot was rejected."""
        if self.age.seconds is None and not self.is_recorded:
            return ("a later snapshot, or specify how long the server kept history: --tablet_history_max_age_sec, "
                    "history_seconds= in Python")
        return "a later snapshot"

    def refusal(self, at: int) -> str:
        """Explain why a snapshot at `at` is rejected."""
        return (f"a snapshot at {at} is below the tablet's ancient history mark, {self.mark}{moment_text(self.mark)}: "
                f"older row versions may have been garbage collected ({self.why})")

    def to_json(self) -> dict[str, int | str | None]:
        return {"mark": self.mark, "seconds": self.age.seconds, "known_by": self.age.known_by}

    def to_text(self) -> str:
        """Return a sentence for reports, without its full stop."""
        return f"snapshots from {self.mark}{moment_text(self.mark)} on: {self.why}" if self.mark else "snapshots: all"


def moment_text(timestamp: int) -> str:
    """Format a hybrid time as a readable date, to be printed after the number."""
    try:
        return f" ({to_datetime(timestamp):%Y-%m-%dT%H:%M:%SZ})"
    except OverflowError:
        return ""


def mark_by_age(seconds: int, until_micros: int) -> int:
    """Return the mark for a known age. `until_micros` is the last wall-clock time at which history GC could have run.
    """
    return 0 if seconds < 0 else max(0, from_micros(until_micros - seconds * 1_000_000))


def mark_by_files(rowsets: Iterable[RowSetVersions], newest: int, *, highest_rowset_id: int = -1) -> int:
    """Return the mark that the files of a flushed tablet imply.

    Args:
        newest: The timestamp of the newest known operation.
        highest_rowset_id: The highest rowset id referenced anywhere, or -1 if there is none.
    """
    there = list(rowsets)
    ids = {rowset.id for rowset in there}
    if not ids or ids != set(range(max(*ids, highest_rowset_id, 0) + 1)):
        return newest + 1
    spans = [span for span in (rowset.oldest_undo() for rowset in there) if span is not None]
    if len(spans) < len(there):
        return newest + 1
    # A flush or merge with a higher mark would have cut the UNDOs that it wrote, and let go of the oldest files soon.
    mark = min(max(first for first, _ in spans), min(end for _, end in spans))
    return max(mark, *(rowset.history_mark() or 0 for rowset in there))
