"""The file `owner` of a timeline, which names the one branch that archives there. Does blocking I/O.

- The file is there before the timeline's first segment, and has a truncation before any segment that follows it.
- Release 0.5.0 records no owner. The first log that continues such a timeline gets it.
- A server has a directory of timelines to itself, so its logs have no branch, and continue those of any owner.
"""
import os
import posixpath
from typing import Final, NamedTuple

from kudu_storage.common.hybrid_time import now
from kudu_storage.fs.files.checked_json import decode_checked, encode_checked
from kudu_storage.wal.archive.layout import temporary_name
from kudu_storage.wal.archive.stores import Store
from kudu_storage.wal.lineage import Truncation, read_truncations, truncations_of

OWNER: Final = "owner"
_OLD_TRUNCATIONS_MAX: Final = 1024      # The oldest ones tell why the timeline was begun.


class Owner(NamedTuple):
    """A log on a branch.

    Attributes:
        directory_id: The branch.
        place: The log's host and path, for people.
        since: The hybrid time at which it got the timeline.
        closed_sequence: Its last closed segment when this was written, which the timeline is about to reach.
    """

    directory_id: str
    place: str
    since: int
    closed_sequence: int
    truncations: tuple[Truncation, ...]

    @classmethod
    def of(cls, log_directory: str, branch: str, closed_sequence: int) -> Owner:
        """Describe a log as it is now. Raises OSError."""
        return cls(branch, f"{os.uname().nodename}:{os.path.realpath(log_directory)}",
                   now(), closed_sequence, read_truncations(log_directory))


def parse_owner(data: bytes) -> Owner | None:
    """Return what the file says, or None if it is corrupt."""
    return decode_checked(data, lambda stored: Owner(stored["directory_id"], stored["place"], stored["since"],
                                                     stored["closed_sequence"], truncations_of(stored["truncations"])))


class Claim:
    """A log that looks for its timeline, after an opening or a truncation. Each method raises OSError."""

    def __init__(self, store: Store, log_directory: str, branch: str, closed_sequence: int) -> None:
        self._store, self._own = store, Owner.of(log_directory, branch, closed_sequence)

    def take(self, timeline: str) -> bool:
        """Make a timeline the log's own, and record its truncations there. Returns False if it is another's."""
        if (data := self._read(timeline)) is None:
            self._store.prepare(timeline)
            own = encode_checked(self._own._asdict())
            if self._store.add(timeline, OWNER, temporary_name(OWNER, self._own.directory_id.encode()), lambda: [own]):
                return True
            data = self._read(timeline)
        owner = parse_owner(data or b"")
        if owner is None or not self._is_own(owner):
            return False
        if not set(self._own.truncations) <= set(owner.truncations):
            truncations = tuple(dict.fromkeys((*owner.truncations[:_OLD_TRUNCATIONS_MAX], *self._own.truncations)))
            self._store.replace(timeline, OWNER, temporary_name(OWNER, b""), encode_checked(
                self._own._replace(directory_id=owner.directory_id, since=owner.since, truncations=truncations)
                ._asdict()))
            self._store.prepare(timeline)
        return True

    def is_foreign(self, timeline: str) -> bool:
        """Return whether a timeline is known to be another branch's."""
        owner = parse_owner(self._read(timeline) or b"")
        return owner is not None and not self._is_own(owner)

    def owns(self, timeline: str) -> bool:
        owner = parse_owner(self._read(timeline) or b"")
        return owner is not None and self._is_own(owner)

    def has_begun(self, timeline: str) -> bool:
        """Return whether the owner had this log's host and path."""
        owner = parse_owner(self._read(timeline) or b"")
        return owner is not None and owner.place == self._own.place

    def _is_own(self, owner: Owner) -> bool:
        return self._own.directory_id in ("", owner.directory_id)

    def _read(self, timeline: str) -> bytes | None:
        size = self._store.sizes(timeline, [OWNER]).get(OWNER)
        return None if size is None else self._store.read(posixpath.join(timeline, OWNER), 0, size)
