"""A branch of a name: one line of writes, with its backups and its archived logs.

A directory that continues a branch exactly stays on it, so that the deploys of a service are all one branch.
"""
import copy
import hashlib
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from kudu_storage.common.hybrid_time import time_text
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files.layout import WALS, TabletFiles
from kudu_storage.fs.files.permissions import Permissions
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.recovery.rebuilds.output_directory import SourcePermissions
from kudu_storage.recovery.repository.stored.files import is_there
from kudu_storage.recovery.repository.stored.records import Record
from kudu_storage.wal.archive.history import Branch, History, Route
from kudu_storage.wal.archive.history.routes import Fit, route_of
from kudu_storage.wal.archive.layout import EXPIRED, tablet_id_of


@dataclass(eq=False)
class Source:
    """One branch of a name.

    Attributes:
        host, path: Where it was last known to be written.
        records: Its backups, oldest first.
        timelines: The names of the timelines that are recorded as its own. Some may be lost.
        logs: The history of each of its archived logs, by tablet id.
    """

    directory_id: str
    host: str = ""
    path: str = ""
    records: list[Record] = field(default_factory=list)
    timelines: set[str] = field(default_factory=set)
    logs: dict[str, History] = field(default_factory=dict)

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
        return {*self.logs, *map(tablet_id_of, self.timelines),
                *(tablet_id for record in self.records for tablet_id in record.ends)} - {""}

    @property
    def branches(self) -> list[Branch]:
        return [branch for history in self.logs.values() for branch in history.branches]

    def part_of(self, history: History) -> History:
        """Return a log's history without the timelines of others. A server has a directory of timelines to itself."""
        own, uuids = copy.copy(history), {record.server_uuid for record in self.records}
        own.branches = [branch for branch in history.branches
                        if branch.name in self.timelines or branch.timeline.directory_id == self.directory_id
                        or branch.timeline.is_surviving or branch.timeline.location.parent.name in uuids]
        return own

    def add_log(self, tablet_id: str, history: History | None) -> None:
        if history is not None and (own := self.part_of(history)).branches:
            self.logs[tablet_id] = own

    def later_logs(self, record: Record | None) -> list[str]:
        """Return the archived logs that a backup lacks, because their tables were created after it."""
        ids = {*self.logs, *map(tablet_id_of, self.timelines)}
        return sorted(ids if record is None else ids - {*record.ends, *record.other_logs})

    def routes(self, record: Record) -> dict[str, Route]:
        """Return the way from a backup to the end of each archived log. Raises InvalidArgument at a fork."""
        return {tablet_id: self.logs[tablet_id].route(end) for tablet_id, end in record.ends.items()
                if tablet_id in self.logs}

    def continues(self, record: Record) -> bool:
        """Return whether its archived logs continue all those of a backup, which may be another branch's."""
        if "" in record.ends:       # The log had no id yet, so only its first segment continues it.
            return any(branch.first == 1 for tablet_id, history in self.logs.items()
                       if tablet_id not in record.other_logs for branch in history.branches)
        return all(tablet_id in self.logs and self.logs[tablet_id].routes(end)
                   for tablet_id, end in record.ends.items())

    def clone_error(self, at: int | None = None) -> InvalidArgument | None:
        """Return the error for a log that has forked within this branch before a hybrid time."""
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

    @cached_property
    def last_used(self) -> int:
        """The hybrid time of its last segment or backup."""
        return max([0, *(branch.end_timestamp for branch in self.branches),
                    *(record.started for record in self.records[-1:])])

    @property
    def progress(self) -> dict[str, int]:
        """The last segment of each timeline, and under "" the number of the last backup."""
        return {"": self.records[-1].number if self.records else 0, **{one.name: one.last for one in self.branches}}

    @property
    def state(self) -> str:
        """A text that changes with each segment and backup."""
        return f"{self.directory_id} {sorted(self.progress.items())}"

    def has_passed(self, progress: dict[str, int]) -> bool:
        """Return whether it has archived more segments since then."""
        return any(branch.last > progress.get(branch.name, 0) for branch in self.branches)


def _was_left_for(older: Branch, newer: Branch) -> bool:
    """Return whether a log went on in another timeline, although the segments that show it cannot be read."""
    if set(older.truncations) < set(newer.truncations) and older.outline(older.last) is None:
        return True
    owner = newer.timeline.owner        # `expire` shortens a timeline only without a fork.
    return owner is not None and older.end_timestamp <= owner.since and is_there(newer.timeline.location / EXPIRED)


def logs_of(roots: ServerRoots) -> list[TabletFiles]:
    return list(roots.tablets()) if is_dir(roots.wal_root / WALS) else [TabletFiles("", roots.wal_root)]


def permissions_for_home(roots: ServerRoots, home: Location) -> Permissions:
    """Return the most that the directory of a name may allow. Raises OSError."""
    return SourcePermissions.of(logs_of(roots), home if isinstance(home, Path) else "/").for_any_files
