"""The results of checking a log, as plain values: a report for each segment, and problems. Pure."""
from dataclasses import asdict, dataclass
from typing import Any, Literal

from kudu_storage.errors import CorruptionError, KuduStorageError

SegmentStatus = Literal["ok", "zero_tail", "torn_tail", "blank", "corrupt", "unreadable", "not_replayed", "removed"]


@dataclass(frozen=True, slots=True)
class Problem:
    """A problem found in a log. `kind` is the `kind` of the matching class in kudu_storage.errors.

    `segment` is a sequence number, or None if no single segment is concerned. `offset` is the first byte that cannot be
    trusted.
    """

    kind: str
    segment: int | None
    offset: int | None
    detail: str
    advice: str | None = None

    def to_json(self) -> dict[str, Any]:
        """The object that `--report json` prints."""
        return asdict(self)

    @classmethod
    def of(cls, error: KuduStorageError, segment: int | None = None) -> Problem:
        """The problem that an error describes."""
        return cls(error.kind, error.segment if error.segment is not None else segment, error.offset, error.detail,
                   error.advice)

    def __str__(self) -> str:
        place = "" if self.segment is None else f"wal-{self.segment:09d}"
        if self.offset is not None:
            place = f"{place} offset {self.offset}".strip()
        text = f"{self.kind}: {place}: {self.detail}" if place else f"{self.kind}: {self.detail}"
        return f"{text}; try: {self.advice}" if self.advice else text


@dataclass(frozen=True, slots=True)
class SegmentReport:
    """The result of reading one segment file to its end.

    Attributes:
        sequence: The number in the header, or in the file name if the header is unreadable, or None.
        bytes: The file's size.
        footer: Whether the segment was closed.
        min_index, max_index: The index range of its REPLICATEs.
        detail: What ended the scan, if the status is not "ok".
    """

    sequence: int | None
    path: str
    entries: int
    replicates: int
    commits: int
    bytes: int
    codec: str | None
    footer: bool
    min_index: int | None
    max_index: int | None
    status: SegmentStatus
    detail: str
    seconds: float

    def to_json(self) -> dict[str, Any]:
        """The object that `--report json` prints."""
        return asdict(self)


def operations_text(first: int | None, last: int | None) -> str:
    """Name a range of lost operations. Either end may be unknown."""
    if first and last:
        return f"operations {first} to {last}" if first < last else f"operation {last}" if first == last else "COMMITs"
    return f"operations up to {last}" if last else f"operations from {first} on" if first else "entries"


def error_class(kind: str | None) -> type[CorruptionError]:
    """Return the CorruptionError subclass for a `kind`, such as the scanner's error_kind, or the base class if unknown.
    """
    return _by_kind().get(kind or "", CorruptionError)


def _by_kind() -> dict[str, type[CorruptionError]]:
    found: dict[str, type[CorruptionError]] = {}
    todo: list[type[CorruptionError]] = [CorruptionError]
    while todo:
        cls = todo.pop()
        found[cls.kind] = cls
        todo.extend(cls.__subclasses__())
    return found
