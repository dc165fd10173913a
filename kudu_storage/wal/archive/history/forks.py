"""Decides which timelines of a log count at a time, and which of them a rebuild follows. All are of one name's branch.

- Only a recorded fact ends a timeline: a truncation, a later timeline that has all its operations, or the user's
  choice. For earlier times it still counts.
- Timelines that have the same operations before a time are no fork for that time.
- Among the others, a backup decides only by belonging to exactly one.
- A newer timeline that does not continue the backup may be the same log after a gap or an unrecorded truncation. The
  end of the older one is then not the log's end.
- After a truncation, a new timeline gets all retained segments again. Until it has all operations that were kept, the
  log before the truncation is the latest that the archive has, though not its end.
"""
import itertools
import math
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from kudu_storage._native.base import Disk
from kudu_storage.errors import Contradiction, InvalidArgument, MissingSegment, NotFound
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.wal.archive.history.branches import Branch
from kudu_storage.wal.archive.history.choice import CHOSEN, BranchChoice
from kudu_storage.wal.archive.history.routes import OR_SHORT_LOG, Fit, Route, problem_at, route_of
from kudu_storage.wal.archive.history.stored_timeline import StoredTimeline
from kudu_storage.wal.archive.layout import temporary_name
from kudu_storage.wal.archive.stores import DirectoryStore, ObjectStore
from kudu_storage.wal.backup.manifest import LogEnd
from kudu_storage.wal.report import Problem


class History:
    """The branches of one log, oldest first. `path` names the archive in errors. Each method raises DiskError."""

    def __init__(self, timelines: Sequence[StoredTimeline], path: str) -> None:
        self.branches: list[Branch] = []
        for timeline in sorted(timelines, key=lambda timeline: timeline.number):
            self.branches.append(Branch(timeline, list(self.branches)))
        self._path = path

    @property
    def lacks_key(self) -> bool:
        """Whether a result so far has had to go by the numbers and file times of encrypted segments."""
        return any(branch.timeline.lacks_key for branch in self.branches)

    def branch(self, name: str) -> Branch:
        """Return a branch by its name or its location. Raises NotFound."""
        for branch in self.branches:
            if name.rstrip("/") in (branch.name, str(branch.timeline.location)):
                return branch
        raise NotFound(f"the log has no branch {name}", path=self._path,
                       advice="one of " + ", ".join(branch.name for branch in self.branches))

    # -- which branches count ------------------------------------------------------------------------------------------
    def current(self, until: int | None = None) -> list[Branch]:
        """Return the branches that may be the log as of a hybrid time, or now. Several are a fork."""
        standing = self._standing(until)
        across_gaps = {older if until is None or until > older.end_timestamp else newer
                       for older, newer in itertools.combinations(standing, 2)
                       if _is_beyond(newer, older)}
        return [branch for branch in standing if branch not in across_gaps]

    def _standing(self, until: int | None) -> list[Branch]:
        time = math.inf if until is None else until
        left = self._not_ended(time)
        dropped: set[Branch | None] = set()
        for newer_count, newer in enumerate(left):
            for older in left[:newer_count]:
                if older not in dropped and newer not in dropped:
                    dropped.add(_redundant(older, newer, time))
        return [branch for branch in left if branch not in dropped] or self.branches

    def _not_ended(self, time: float) -> list[Branch]:
        """Return the branches that no recorded fact has ended by that time."""
        dropped = set()
        for count, older in enumerate(self.branches, 1):
            later = self.branches[count:]
            if cut := next(filter(None, (newer.truncation_of(older) for newer in later)), None):
                dropped |= {older} if time > cut.timestamp else {newer for newer in later if cut in newer.truncations}
        return [branch for branch in self.branches if branch not in dropped and not self._is_abandoned(branch, time)]

    def _is_abandoned(self, branch: Branch, time: float) -> bool:
        """Whether the user has chosen another branch in its place by that time."""
        own = branch.timeline.choice
        return any(branch.last <= choice.abandoned.get(branch.name, -1) and (own is None or own.serial < choice.serial)
                   and time > self._took_over_at(chosen, choice, branch)
                   for chosen in self.branches if (choice := chosen.timeline.choice) is not None)

    def _took_over_at(self, chosen: Branch, choice: BranchChoice, abandoned: Branch) -> int:
        """Return until when an abandoned branch was the log. That is 0 for a drill, which began beside the log."""
        later = self.branches[self.branches.index(abandoned) + 1:self.branches.index(chosen) + 1]
        first = next((one for one in later if one.name not in choice.abandoned), None)
        return first.timeline.owner.since if first is not None and first.timeline.owner else 0

    def choose(self, name: str) -> list[Branch]:
        """Durably record that a branch is the log, and return those that are abandoned for it.

        Raises NotFound, or InvalidArgument for a branch that its log has left.
        """
        chosen = self.branch(name)
        for newer in self.branches[self.branches.index(chosen) + 1:]:
            if newer.truncation_of(chosen) or newer.contains(chosen):
                raise InvalidArgument(f"the log of branch {chosen.name} has gone on in branch {newer.name}",
                                      path=self._path, advice="choose that one, or use `replay --branch`")
        others = [branch for branch in self.branches if branch is not chosen and not self._leads_to(branch, chosen)]
        serial = max((one.timeline.choice.serial for one in self.branches if one.timeline.choice), default=0) + 1
        choice = BranchChoice(serial, {branch.name: branch.last for branch in others})
        parent = chosen.timeline.location.parent
        store = DirectoryStore(str(parent), Disk(), str(chosen.timeline.location)) if isinstance(parent, Path) \
            else ObjectStore(parent)
        store.replace(chosen.name, CHOSEN, temporary_name(CHOSEN, b""), choice.to_bytes())
        store.prepare(chosen.name)
        chosen.timeline.choice = choice
        return others

    def _leads_to(self, older: Branch, chosen: Branch) -> bool:
        """Return whether a branch is the past of the chosen one, which other facts end."""
        later = self.branches[self.branches.index(older) + 1:]
        return chosen in later and any(
            newer.truncation_of(older) or (newer is chosen and _is_beyond(newer, older)) for newer in later)

    # -- from a backup -------------------------------------------------------------------------------------------------
    def routes(self, start: LogEnd) -> list[Route]:
        """Return each way on from a backup, also along the branches that count only for earlier times."""
        return [route for branch in self.branches if (route := route_of(branch, start, None)).fit == Fit.CONTINUES]

    def route(self, start: LogEnd, until: int | None = None, branch: str | None = None) -> Route:
        """Return the way from a backup to a hybrid time, or to the log's end. It may end early, with a problem.

        Raises InvalidArgument at a fork unless `branch` names one, and NotFound for an unknown name.
        """
        if branch is not None:
            return route_of(self.branch(branch), start, until)
        if until is not None and until <= start.timestamp:      # The archive can add only COMMITs.
            return _before_backup(min((route_of(one, start, until) for one in self.branches), key=lambda route: (
                route.fit == Fit.DIVERGES, route.fit)), until)
        routes = [route_of(one, start, until) for one in self._standing(until)]
        fitting = [route for route in routes if route.fit == Fit.CONTINUES]
        if not fitting:
            return self._dead_end(routes, until)
        if len(fitting) > 1:
            raise self._fork(f"{len(fitting)} histories in the archive continue this backup", fitting)
        return self._checked_end(fitting[0], routes, until)

    def _dead_end(self, routes: list[Route], until: int | None) -> Route:
        """Return the route that says best why no branch which counts continues the backup."""
        left = self._not_ended(math.inf if until is None else until)
        best = min(reversed(routes), key=lambda route: (route.fit, route.problem is None))
        if earlier := self._before_truncation(best, until):
            return earlier
        for other in self.branches:
            if best.fit != Fit.AFTER_GAP and other not in left \
                    and route_of(other, best.start, until).fit == Fit.CONTINUES:
                return replace(best, is_cut=False, problem=Problem(
                    Contradiction.kind, None, None, f"the backup belongs to the abandoned branch {other}, and the log "
                    f"has gone on in {best.branch}", f"another backup, or --branch {other.name} of `replay`"))
        return self._checked_end(best, routes, until)

    def _checked_end(self, route: Route, routes: list[Route], until: int | None) -> Route:
        """Doubt the route's end if a newer branch may be the same log after a gap or a truncation."""
        own = route.branch
        for other in routes[routes.index(route) + 1:]:
            newer = other.branch
            if route.problem is None and _is_beyond(newer, own) and other.fit != Fit.CONTINUES:
                gap = MissingSegment(
                    f"it was not archived, and {newer.timeline.location} goes on only with {segment_name(newer.first)}",
                    advice=f"use a backup from after the gap{OR_SHORT_LOG}")
                route = replace(route, is_cut=True, problem=problem_at(own.timeline.name_of(own.last + 1), gap))
            else:
                self._require_not_replaced(route, newer, until)
        # Release 0.5.0 may also have archived the log's newer history in a copy's timeline, which then stands for it.
        time = math.inf if until is None else until
        for newer in self._not_ended(time):
            if newer.timeline.number > own.timeline.number and _redundant(own, newer, time) is None:
                self._require_not_replaced(route, newer, until)
        return self._before_truncation(route, until) or route

    def _require_not_replaced(self, route: Route, newer: Branch, until: int | None) -> None:
        own = route.branch
        if route.problem is None and (until is None or until > own.end_timestamp):
            raise self.fork_error("a newer history in the archive may have replaced the one of this backup",
                                  [own, newer])

    def _before_truncation(self, route: Route, until: int | None) -> Route | None:
        """Return the route from before a truncation, while the new timeline lacks operations that were kept."""
        own = route.branch
        for older in reversed(self.branches[:self.branches.index(own)] if route.is_cut else []):
            if (cut := own.truncation_of(older)) is None:
                continue
            if (own.last and not own.last_index) \
                    or any(own.last_index >= one.kept_index for one in own.truncations[own.truncations.index(cut):]):
                break
            if (earlier := route_of(older, route.start, until)).fit == Fit.CONTINUES and earlier.problem is None:
                return replace(earlier, problem=route.problem, is_cut=True)
        return None

    def _fork(self, what: str, routes: list[Route]) -> InvalidArgument:
        return self.fork_error(what, [route.branch for route in routes])

    def fork_error(self, what: str, branches: list[Branch]) -> InvalidArgument:
        return InvalidArgument(
            f"{what}: {', '.join(map(str, branches))}"
            f"{'; some of their segments need a key that was not given' if self.lacks_key else ''}", path=self._path,
            advice=f"--branch or the argument branch with {' or '.join(branch.name for branch in branches)}; "
                   "`kudu-storage archive choose` records the choice for each later `replay` and `archive restore`")


def _before_backup(route: Route, until: int) -> Route:
    """Give a route a problem if the archive shows that the log had entries at that time which the backup lacks."""
    for cut in route.branch.truncations:
        if until <= cut.timestamp <= route.start.timestamp and (older := route.branch.with_removed(cut, until)):
            return replace(route, is_cut=False, problem=Problem(
                Contradiction.kind, None, None, f"the log was truncated after entry {cut.kept_index} between the "
                f"requested time and the backup, and the removed entries are only in {older}",
                "a backup from before the truncation"))
    return route


def _is_beyond(newer: Branch, older: Branch) -> bool:
    """Return whether operations are missing between the end of one branch and the start of a newer one."""
    if newer.begins_without_writer:
        return newer.rewrites is None and newer.index_from(newer.first) > older.last_index > 0
    return newer.first > older.last + 1


def _redundant(older: Branch, newer: Branch, time: float) -> Branch | None:
    """Return the one of two branches that does not count at a time, if either."""
    timeline = newer.timeline
    if timeline.owner is not None and newer.has_owner_of(older) and newer.contains(older):
        return older
    is_later_copy = timeline.choice is not None and older.name in timeline.choice.abandoned \
        and timeline.owner is not None and time <= timeline.owner.since
    if newer.differs_from(older) >= time and (is_later_copy or timeline.is_surviving
                                              or older.differs_from(newer) >= time):
        return newer
    return None
