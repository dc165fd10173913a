"""Opens an archive for reading, and continues a backup's log with it."""
import contextlib
import os
import shutil
import tempfile
from collections.abc import Callable, Container, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Self

from kudu_storage.errors import Contradiction, DiskError, InvalidArgument, NotFound
from kudu_storage.fs.files.layout import ARCHIVED_KEYS, WALS, segment_sequence
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.object_stores.paths import Location, RemotePath, root_of
from kudu_storage.wal.archive.history import History, Route
from kudu_storage.wal.archive.history.routes import OTHER_HISTORY, Fit, diverging, problem_at
from kudu_storage.wal.archive.history.segments import Continuation, continuation_of
from kudu_storage.wal.archive.history.stored_timeline import SPOILT, OnDownload, StoredTimeline
from kudu_storage.wal.archive.layout import parse_timeline, tablet_id_of
from kudu_storage.wal.archive.outline import Outline
from kudu_storage.wal.backup.later_writes import was_written
from kudu_storage.wal.backup.manifest import LogEnd, recorded_end
from kudu_storage.wal.log_inspection import Found, surveyed
from kudu_storage.wal.reader import list_segments, open_segment
from kudu_storage.wal.standing import branch_of

__all__ = ["Archive", "Continuation"]


class Archive:
    """An archive that is being read. Downloaded segments are kept under `scratch()` until close().

    Args:
        location: The archive, or one of its timelines, which then chooses that branch.
        branches: The names of the branches to follow, for the logs that have forks.
        surviving: The directories of logs, or roots with `wals`, whose newer segments count too.
        on_download: Gets the number of each downloaded segment, and that of the last one.
        noun: What errors call it.
        may_be_missing: Take an archive that does not exist for an empty one.

    Raises InvalidArgument, NotFound, DiskError or MissingExtra.
    """

    def __init__(self, location: str | os.PathLike[str] | Location, *, branches: Iterable[str] = (),
                 surviving: Iterable[str | os.PathLike[str]] = (), scratch: Callable[[], Path | None] = lambda: None,
                 on_download: OnDownload = lambda *_: None, noun: str = "archive", may_be_missing: bool = False
                 ) -> None:
        self._root, self._noun = location if isinstance(location, RemotePath) else root_of(location), noun
        self._listings: dict[Location, list[Location]] = {}
        if not (self._listing(self._root) or may_be_missing or is_dir(self._root)):
            raise NotFound(f"the {noun} does not exist", path=str(self._root))
        self._is_timeline = any(segment_sequence(file.name) is not None for file in self._listing(self._root))
        self._branches = [os.path.basename(name.rstrip("/")) for name in branches]
        self._surviving = [Path(directory).absolute() for directory in surviving]
        self._scratch_parent, self._on_download = scratch, on_download
        self._downloads: list[str] = []

    def close(self) -> None:
        while self._downloads:
            shutil.rmtree(self._downloads.pop(), ignore_errors=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- continuing a backup -------------------------------------------------------------------------------------------
    def continuing(self, log_directory: Path, *, server_uuid: str | None, until: int | None,
                   tablet_id: str | None = None) -> Continuation:
        """Return a backup's log with its continuation, which may stop once it has all operations before `until`.

        A caller may know the `tablet_id` of an empty log.

        Raises:
            NotFound: The archive has nothing of this log.
            InvalidArgument: The log's history forks, and no branch was chosen.
            CorruptionError: The backup's own log is corrupt.
            MissingKey, DiskError.
        """
        with surveyed(str(log_directory), None) as backup:
            start, known = _end_of(backup, log_directory), [*backup.segments, *backup.empty]
            tablet_id = known[0].header.tablet_id.decode("ascii", "replace") if known \
                else tablet_id or self._tablet_id_of_empty(start, server_uuid)
            history = self.history_from(start, tablet_id, server_uuid, until)
            route = _checked_if_behind(history.route(start, until, self.chosen_branch(history)), backup, until)
            result = continuation_of(backup, _explained(route, tablet_id), until)
        result.other_timelines = [str(branch.timeline.location) for branch in history.current(until)
                                  if branch is not route.branch and not route.branch.contains(branch)]
        result.truncations = {cut for branch in history.branches for cut in branch.truncations}
        result.surviving = next(filter(None, (_log_in(root, tablet_id) for root in self._surviving)), None)
        return result

    def history_from(self, start: LogEnd, tablet_id: str, server_uuid: str | None, until: int | None) -> History:
        """Return the timelines of one branch, among which a backup is continued."""
        return self.history(tablet_id, server_uuid)

    def chosen_branch(self, history: History) -> str | None:
        """Return the branch of a log that the caller has named, if any. Raises InvalidArgument."""
        named = [*self._branches, *([self._root.name] if self._is_timeline else [])]
        ids = {tablet_id_of(branch.name) for branch in history.branches}
        chosen = sorted({name for name in named if tablet_id_of(name) in ids})
        if len(chosen) > 1:
            raise InvalidArgument(f"{' and '.join(chosen)} are branches of one log", advice="one of them")
        if not chosen:
            return None
        last = history.branches[-1]
        return last.name if last.timeline.is_surviving and last.contains(history.branch(chosen[0])) else chosen[0]

    def check_arguments(self, log_directories: Iterable[Path], further_ids: Iterable[str] = ()) -> None:
        """Raise InvalidArgument if a branch or a surviving directory belongs to none of these logs."""
        if not (self._branches or self._surviving):
            return
        ids = {*map(tablet_id_in, log_directories), *further_ids}
        if None in ids:     # A log without entries has no id yet.
            return
        for name in self._branches:
            if tablet_id_of(name) not in ids:
                raise InvalidArgument(f"{name!r} is not a branch of a log that is being rebuilt", path=str(self._root),
                                      advice="the name of a directory in the archive")
        for root in self._surviving:
            if not any(_log_in(root, tablet_id) for tablet_id in ids if tablet_id):
                raise InvalidArgument("the surviving directory has no log that is being rebuilt", path=str(root),
                                      advice="another one, or none, as with `archive restore --repository-only`")

    def _tablet_id_of_empty(self, start: LogEnd, server_uuid: str | None) -> str:
        """A log gets its id with its first entry, so only its branch tells which timeline is its own."""
        timelines = self.timelines(None, server_uuid)
        named = [one for one in timelines if self._is_timeline or one.name in self._branches]
        for timeline in named or [one for one in timelines if one.directory_id == start.directory_id != ""][::-1]:
            return tablet_id_of(timeline.name)
        raise NotFound("the backup has no entries, and no log in the archive is known to be of its branch",
                       path=str(self._root), advice="--branch or the argument branch, if it is one of "
                                                    + ", ".join(timeline.name for timeline in timelines))

    # -- what it has ---------------------------------------------------------------------------------------------------
    def tablet_ids(self) -> list[str]:
        """Return the ids of its logs, and the uuids of its servers."""
        return sorted({tablet_id for tablet_id, _ in self._places(self._root, None)})

    def server_tablet_ids(self, server_uuid: str | None) -> set[str]:
        return {tablet_id for tablet_id, place in self._places(self._root, server_uuid)
                if place.parent.name == server_uuid}

    def other_logs(self, tablet_ids: Container[str], server_uuid: str | None) -> list[str]:
        """Return the directories of the archive's logs that have none of these ids."""
        return [str(place) for tablet_id, place in self._places(self._root, server_uuid) if tablet_id not in tablet_ids]

    def history(self, tablet_id: str, server_uuid: str | None = None) -> History:
        """Return the branches of a log. Raises NotFound or DiskError."""
        timelines = self._stored(tablet_id, server_uuid)
        if self._is_timeline and timelines[0].number > 1:
            with contextlib.suppress(DiskError, PermissionError):       # Its keys may be limited to that timeline.
                timelines += [self._open(place) for found_id, place in self._places(self._root.parent, None)
                              if found_id == tablet_id and place.name != self._root.name]
        for root in self._surviving:
            if (directory := _log_in(root, tablet_id)) is not None:
                timelines.append(StoredTimeline.surviving(directory, tablet_id, timelines))
        timelines = [one for one in timelines if one.runs or (one.owner is not None and one.owner.truncations)]
        return History(self._require_any(timelines, tablet_id), str(self._root))

    def timelines(self, tablet_id: str | None, server_uuid: str | None) -> list[StoredTimeline]:
        """Return a log's timelines. The archive may be one, or hold some. Raises NotFound."""
        return self._require_any([one for one in self._stored(tablet_id, server_uuid) if one.runs], tablet_id)

    def _require_any(self, timelines: list[StoredTimeline], tablet_id: str | None) -> list[StoredTimeline]:
        if not timelines:
            raise NotFound(f"the {self._noun} has no segments of {f'tablet {tablet_id}' if tablet_id else 'any log'}",
                           path=str(self._root), advice="the directory or URL that the option archive had"
                           if self._noun == "archive" else "the directory that holds that log's segments")
        return timelines

    def _stored(self, tablet_id: str | None, server_uuid: str | None) -> list[StoredTimeline]:
        if self._is_timeline:
            return [self._open(self._root)]
        return [self._open(place) for found_id, place in self._places(self._root, server_uuid)
                if tablet_id in (None, found_id)]

    def _open(self, place: Location) -> StoredTimeline:
        return StoredTimeline(place, self._scratch, self._on_download)

    def _places(self, root: Location, server_uuid: str | None) -> list[tuple[str, Location]]:
        """List the directories of timelines with their tablet ids. A server's are in a directory named by its uuid."""
        parents = [root, *(child for child in self._listing(root) if child.name in (WALS, server_uuid))]
        return sorted(((name[0], child) for parent in parents for child in self._listing(parent)
                       if (name := parse_timeline(child.name)) and child.name not in (WALS, ARCHIVED_KEYS, server_uuid)
                       and is_dir(child)), key=lambda found: str(found[1]))

    def _listing(self, directory: Location) -> list[Location]:
        if directory not in self._listings:
            try:
                self._listings[directory] = list(directory.iterdir())
            except (FileNotFoundError, NotADirectoryError):
                return []
        return self._listings[directory]

    def _scratch(self) -> Path:
        self._downloads.append(tempfile.mkdtemp(prefix=".kudutmp.archive.", dir=self._scratch_parent()))
        return Path(self._downloads[-1])


def _end_of(backup: Found, directory: Path) -> LogEnd:
    """Return where a backup's log ends. The NO_OPs that opening it has added are not of the log's history."""
    recorded, (last, timestamp) = recorded_end(directory), backup.last_operation()
    if recorded is not None and last.index > recorded.last.index \
            and not was_written(str(directory), recorded, is_tablet=directory.parent.name == WALS):
        return recorded
    is_unchanged = recorded is not None and (recorded.last, recorded.timestamp) == (last, timestamp)
    source = recorded.directory_id if recorded and is_unchanged else branch_of(str(directory))
    return LogEnd(last, timestamp, backup.end.sequence, 0, backup.end.writer_id, source,
                  recorded.removed_writer_ids if recorded and is_unchanged else ())


def _log_in(root: Path, tablet_id: str) -> Path | None:
    directory = root / WALS / tablet_id if is_dir(root / WALS) else root
    return directory if is_dir(directory) and tablet_id_in(directory) == tablet_id else None


def tablet_id_in(directory: Path) -> str | None:
    for file in reversed(list_segments(directory)):
        with contextlib.suppress(*SPOILT), open_segment(file.path) as segment:
            return str(segment.header.tablet_id.decode("ascii", "replace"))
    return None


def _checked_if_behind(route: Route, backup: Found, until: int | None) -> Route:
    """Give a route a problem if its branch ends before the backup only because the log was truncated afterwards."""
    last = route.branch.last
    if route.fit != Fit.BEHIND or route.problem is not None or (archived := route.branch.outline(last)) is None:
        return route
    for own in (Outline.of(segment) for segment in backup.segments if segment.sequence == last and segment.closed):
        if own.writer and archived.writer and (own.writer, own.last_index) != (archived.writer, archived.last_index) \
                and own.end_timestamp < archived.end_timestamp and (until is None or until > archived.end_timestamp):
            return diverging(route, last)
    return route


def _explained(route: Route, tablet_id: str) -> Route:
    """Give a route the better problem if its directory, which the user has named, is another log's."""
    timeline = route.branch.timeline
    if route.fit != Fit.CONTINUES and timeline.runs and not timeline.name.startswith(tablet_id) \
            and tablet_id_in(Path(timeline.path_of(timeline.last)).parent) not in (None, tablet_id):
        return replace(route, is_cut=False, problem=problem_at(timeline.name_of(timeline.last), Contradiction(
            "the segment belongs to another tablet or log", advice=OTHER_HISTORY)))
    return route
