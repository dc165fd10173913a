"""The file `owner` of a timeline, which names the one directory that archives there. Does blocking I/O.

- A copy of a log never continues the original's timeline, even if the original is quiet. It begins its own.
- The file is there before the timeline's first segment, and has a truncation before any segment that follows it.
- Release 0.5.0 records no owner. The first log that continues such a timeline gets it, unless that log is a restored
  backup which has archived nothing yet.
"""
import os
import posixpath
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage.common.hybrid_time import now
from kudu_storage.fs.files.checked_json import decode_checked, encode_checked
from kudu_storage.fs.files.layout import BACKUPS, segment_sequence
from kudu_storage.wal.archive.layout import notice_name, temporary_name
from kudu_storage.wal.archive.stores import Store
from kudu_storage.wal.backup.manifest import recorded_end
from kudu_storage.wal.lineage import Truncation, directory_id, read_truncations, truncations_of

OWNER: Final = "owner"
_OLD_TRUNCATIONS_MAX: Final = 1024      # The oldest ones tell why the timeline was begun.


class Owner(NamedTuple):
    """A log's directory.

    Attributes:
        place: Its host and path, for people.
        since: The hybrid time at which it got the timeline.
        closed_sequence: Its last closed segment when this was written, which the timeline is about to reach.
    """

    directory_id: str
    place: str
    since: int
    closed_sequence: int
    truncations: tuple[Truncation, ...]

    @classmethod
    def of(cls, log_directory: str, closed_sequence: int) -> Owner:
        """Describe a log as it is now. Raises OSError."""
        return cls(directory_id(log_directory), f"{os.uname().nodename}:{os.path.realpath(log_directory)}",
                   now(), closed_sequence, read_truncations(log_directory))


def parse_owner(data: bytes) -> Owner | None:
    """Return what the file says, or None if it is corrupt."""
    return decode_checked(data, lambda stored: Owner(stored["directory_id"], stored["place"], stored["since"],
                                                     stored["closed_sequence"], truncations_of(stored["truncations"])))


def successor_of(store: Store, log_directory: str) -> str | None:
    """Return the host and path of the directory that has replaced a log's for good, or None. Raises OSError."""
    name = notice_name(directory_id(log_directory))
    size = store.sizes(BACKUPS, [name]).get(name)
    return None if size is None else os.fsdecode(store.read(posixpath.join(BACKUPS, name), 0, size))


class Claim:
    """A log that looks for its timeline, after an opening or a truncation. Each method raises OSError."""

    def __init__(self, store: Store, log_directory: str, closed_sequence: int) -> None:
        self._store, self._directory = store, log_directory
        self._own = Owner.of(log_directory, closed_sequence)

    def take(self, timeline: str, *, is_empty: bool) -> bool:
        """Make a timeline the log's own, and record its truncations there. Returns False if it is another's."""
        if (data := self._read(timeline)) is None:
            if not is_empty and self._is_new_copy(timeline):
                return False
            self._store.prepare(timeline)
            own = encode_checked(self._own._asdict())
            if self._store.add(timeline, OWNER, temporary_name(OWNER, self._own.directory_id.encode()), lambda: [own]):
                return True
            data = self._read(timeline)
        owner = parse_owner(data or b"")
        if owner is None or owner.directory_id != self._own.directory_id:
            return False
        if not set(self._own.truncations) <= set(owner.truncations):
            truncations = tuple(dict.fromkeys((*owner.truncations[:_OLD_TRUNCATIONS_MAX], *self._own.truncations)))
            self._store.replace(timeline, OWNER, temporary_name(OWNER, b""), encode_checked(
                self._own._replace(since=owner.since, truncations=truncations)._asdict()))
            self._store.prepare(timeline)
        return True

    def is_foreign(self, timeline: str) -> bool:
        """Return whether a timeline is known to be another directory's."""
        owner = parse_owner(self._read(timeline) or b"")
        return owner is not None and owner.directory_id != self._own.directory_id

    def owns(self, timeline: str) -> bool:
        owner = parse_owner(self._read(timeline) or b"")
        return owner is not None and owner.directory_id == self._own.directory_id

    def _read(self, timeline: str) -> bytes | None:
        size = self._store.sizes(timeline, [OWNER]).get(OWNER)
        return None if size is None else self._store.read(posixpath.join(timeline, OWNER), 0, size)

    def _is_new_copy(self, timeline: str) -> bool:
        """Whether this log is a restored backup that has archived nothing yet, and so gets no old timeline."""
        end = recorded_end(Path(self._directory))
        return end is not None and all((segment_sequence(name) or 0) <= end.sequence
                                       for name in self._store.names(timeline))
