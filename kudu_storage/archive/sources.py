"""One of the directories that have used a name, with its backups and its logs. Users know it as a branch of the name.

An archive's `History` relates the timelines of one log. A restored tablet has a new id, so a name goes by directories.
"""
import copy
import hashlib
import math
import os
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from kudu_storage.archive.stored.files import is_there, read
from kudu_storage.archive.stored.records import Record, Restored
from kudu_storage.common.hybrid_time import time_text
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files.checked_json import decode_checked
from kudu_storage.fs.files.layout import WALS, TabletFiles
from kudu_storage.fs.files.permissions import Permissions
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.replay.output_directory import SourcePermissions
from kudu_storage.wal.archive.history import Branch, History, Route
from kudu_storage.wal.archive.history.routes import Fit, route_of
from kudu_storage.wal.archive.layout import EXPIRED
from kudu_storage.wal.lineage import RESTORED, directory_id


@dataclass(eq=False)
class SourceDir:
    """One directory, with its backups, oldest first, and its own branches of each log by tablet id.

    `restored_from` and `restored_at` say of which directory it is a restore, and the hybrid time of that.
    """

    directory_id: str
    host: str
    path: str
    restored_from: str = ""
    restored_at: int = 0
    records: list[Record] = field(default_factory=list)
    logs: dict[str, History] = field(default_factory=dict)

    @classmethod
    def of(cls, directory_id: str, host: str, path: str, restored: Restored | None) -> SourceDir:
        return cls(directory_id, host, path, *((restored.directory_id, restored.timestamp) if restored else ("", 0)))

    def __str__(self) -> str:
        return f"{self.id} ({self.place!r}, in use until {time_text(self.last_used)})"

    @property
    def id(self) -> str:
        return hashlib.sha256(self.directory_id.encode()).hexdigest()[:8]

    @property
    def place(self) -> str:
        return f"{self.host}:{self.path}" if self.path else ""

    @property
    def tablet_ids(self) -> set[str]:
        return {*self.logs, *(tablet_id for record in self.records for tablet_id in record.ends)} - {""}

    @property
    def branches(self) -> list[Branch]:
        return [branch for history in self.logs.values() for branch in history.branches]

    def part_of(self, history: History, tablet_id: str) -> History:
        """Return a log's history without other directories' branches.

        A timeline has no owner if release 0.5.0 wrote it, or if that file is corrupt. It then counts for each directory
        that may have written it.
        """
        has_log = tablet_id in self.tablet_ids
        own = copy.copy(history)
        own.branches = [branch for branch in history.branches if branch.timeline.is_surviving
                        or branch.timeline.directory_id == self.directory_id
                        or (has_log and not branch.timeline.directory_id and branch.end_timestamp > self.restored_at)]
        return own

    def routes(self, record: Record) -> dict[str, Route]:
        """Return the way from a backup to the end of each archived log. Raises InvalidArgument at a fork."""
        return {tablet_id: self.logs[tablet_id].route(end) for tablet_id, end in record.ends.items()
                if tablet_id in self.logs}

    def continues(self, record: Record) -> bool:
        """Return whether its archived logs continue all those of a backup, which may be another directory's."""
        if "" in record.ends:       # The log had no id yet, so only its first segment continues it.
            return any(branch.first == 1 for tablet_id, history in self.logs.items()
                       if tablet_id not in record.other_logs for branch in history.branches)
        return all(tablet_id in self.logs and any(route.fit == Fit.CONTINUES for route in
                                                  self.logs[tablet_id].routes(end))
                   for tablet_id, end in record.ends.items())

    def clone_error(self, at: int | None = None) -> InvalidArgument | None:
        """Return the error for a log that has forked within this directory before a hybrid time."""
        for history in self.logs.values():
            own = [branch for branch in history.current() if branch.timeline.directory_id == self.directory_id != ""]
            own = [one for one in own if not any(_was_left_for(one, other) for other in own if other is not one)]
            if len(own) > 1 and len(history.current(at)) > 1:
                return history.fork_error("the log has forked, as when its volume is cloned or rolled back", own)
        return None

    def is_outdated(self, record: Record) -> bool:
        """Return whether a backup is of an old clone: it ends before an earlier one, and nothing continues it."""
        return any(tablet_id in self.logs and any(
            earlier.number < record.number and earlier.ends.get(tablet_id, end).sequence > end.sequence
            for earlier in self.records) and not self.logs[tablet_id].routes(end) and any(
            route_of(branch, end, None).fit == Fit.AFTER_GAP for branch in self.logs[tablet_id].current())
            for tablet_id, end in record.ends.items())

    # -- when it was used, in hybrid times -----------------------------------------------------------------------------
    def differs_from(self, other: SourceDir) -> float:
        """Return the time of its first archived write that the other lacks: infinity for none, and 0 if unknown."""
        if shared := self.logs.keys() & other.logs.keys():
            return min(max(map(self.logs[tablet_id].branches[0].differs_from, other.logs[tablet_id].branches))
                       for tablet_id in shared)
        # The log of a restored tablet begins with operation 2, which the restore has written.
        firsts = (history.branches[0].find(3) for history in self.logs.values())
        return min((first.timestamp for first in firsts if first), default=0)

    def has_all_of(self, other: SourceDir) -> bool:
        return bool(self.logs.keys() & other.logs.keys()) and other.differs_from(self) == math.inf

    @property
    def first_used(self) -> int:
        return min([*(record.started for record in self.records[:1]),
                    *(branch.timeline.owner.since if branch.timeline.owner else self.restored_at
                      for branch in self.branches)])

    @cached_property
    def last_archived(self) -> int:
        return max((branch.end_timestamp for branch in self.branches), default=0)

    @property
    def last_used(self) -> int:
        return max([self.last_archived, *(record.started for record in self.records[-1:])])

    @property
    def last_written(self) -> int:
        """The time of its last stored operation, or a later one if that cannot be read."""
        lasts = [(branch, branch.find(branch.last_index)) for branch in self.branches]
        return max([0, *(record.last_timestamp for record in self.records),
                    *(last.timestamp if last else branch.end_timestamp for branch, last in lasts)])

    @property
    def progress(self) -> dict[str, int]:
        """The last segment of each timeline, and under "" the number of the last backup. It needs no clock."""
        return {"": self.records[-1].number if self.records else 0, **{one.name: one.last for one in self.branches}}

    def has_passed(self, progress: dict[str, int]) -> bool:
        return any(last > progress.get(name, -1) for name, last in self.progress.items())

    def follows(self, other: SourceDir) -> bool:
        """Return whether the other was last used before this one was first."""
        if self.records and other.records:
            return other.records[-1].number < self.records[0].number and other.last_archived <= self.first_used
        return max(other.first_used, other.last_used) < self.first_used     # A copy has its original's last segment.


def _was_left_for(older: Branch, newer: Branch) -> bool:
    """Return whether a directory went on in another branch, although the segments that show it cannot be read."""
    if set(older.truncations) < set(newer.truncations) and older.outline(older.last) is None:
        return True
    owner = newer.timeline.owner        # `expire` shortens a timeline only without a fork.
    return owner is not None and older.end_timestamp <= owner.since and is_there(newer.timeline.location / EXPIRED)


def identity_of_root(root: Path) -> str:
    """Return the id of the directory of a log, or of a WAL root. Raises OSError."""
    return directory_id(str(root / WALS / "any" if is_dir(root / WALS) else root))


def read_restored(root: Path) -> Restored | None:
    """Return what a directory is a restore of, if it is one. Raises OSError."""
    return decode_checked(read(root / RESTORED) or b"", lambda stored: Restored(*stored))


def logs_of(roots: ServerRoots) -> list[TabletFiles]:
    return list(roots.tablets()) if is_dir(roots.wal_root / WALS) else [TabletFiles("", roots.wal_root)]


def permissions_for_home(roots: ServerRoots, home: Location) -> Permissions:
    """Return the most that the directory of a name may allow. Raises OSError."""
    return SourcePermissions.of(logs_of(roots), home if isinstance(home, Path) else os.sep).for_any_files
