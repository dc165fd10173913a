"""Takes, keeps and hands over the turn of one directory, for all its logs in this process. Does blocking I/O.

- A log takes a write only while it is admitted. It is admitted once its directory has the name's turn.
- The directory takes the turn only if it continues the name's end, before and after it has written its record. A live
  holder is first asked to archive everything, so that it shows in that end.
- A holder that hands over bars its logs first. Its next write takes the turn again, unless another has written.
- Writes that were acknowledged without the turn, as while the repository could not be reached, go to a side branch.
"""
import contextlib
import fcntl
import math
import os
import random
import time
import weakref
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from kudu_storage._native.base import LockFile
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.patience import within
from kudu_storage.common.background.threads import Thread, sleep
from kudu_storage.common.limits import MIB
from kudu_storage.common.process.forks import after_fork_in_child
from kudu_storage.common.shell import command
from kudu_storage.errors import DirectoryOutdated, InvalidArgument, KuduStorageError, NotFound, WaitTimeout
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.permissions import Permissions, give_away
from kudu_storage.fs.files.server_keys import provider_for_open
from kudu_storage.fs.object_stores.paths import Location, RemotePath
from kudu_storage.fs.roots import ServerRoots, server_roots
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.catalog import open_catalog
from kudu_storage.recovery.repository.continuing import Directory, Role
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import permissions_for_home
from kudu_storage.recovery.repository.stored.files import TURNS, Repository, is_there, timeline_mark
from kudu_storage.recovery.repository.stored.turns import ENDED, ENDING_S, LEASE, POLL_S, RESPONSE_S, Holder, Turns
from kudu_storage.recovery.repository.storing import other_archives, store_backup
from kudu_storage.wal.archive.archiver import Signal
from kudu_storage.wal.archive.stores import ObjectStore
from kudu_storage.wal.archive.unarchived import has_unarchived_writes
from kudu_storage.wal.archive_options import ArchiveOptions
from kudu_storage.wal.archive_port import TurnMember, TurnPort
from kudu_storage.wal.standing import Standing, new_branch

_log = get_logger(__name__)
UNREACHABLE: Final = (OSError, NotFound)
_ATTEMPTS: Final = 5
_LOCK_WAIT_S: Final = 2 * (RESPONSE_S + ENDING_S)
_LOCK_POLL_S: Final = 0.02
_BACKUP_PATIENCE_S: Final = 10.0
# A backup is due after so many segments, or one for each MiB of the last backup. A start then fetches no more of them.
_SEGMENTS_PER_BACKUP: Final = 8


class Turn(TurnPort):
    """It is thread-safe. Its methods raise OSError or MissingKey, unless they say otherwise.

    Attributes:
        is_gated: Whether a log that joins must take the turn before its first write.
        may_go_on: Whether its logs may be written while the repository cannot be reached.
        taken_count: The number of turns that this process has taken.
    """

    def __init__(self, roots: ServerRoots, options: ArchiveOptions, role: Role = Role.OWN) -> None:
        self.roots, self._options, self._root, self._role = roots, options, roots.wal_root, role
        self.is_gated, self.may_go_on = options.hands_over, not Standing.read(self._root).origin
        self.taken_count = 0
        self._members: dict[TurnMember, None] = {}
        self._has_rest = False          # whether a log was closed with writes that are not archived
        self._connected: Repository | None = None
        self._seat: Location | None = None
        self._held = ""                 # the id of the turn, as far as this process knows
        self._ending: Signal | None = None      # of the thread that responds
        self._backup: Thread | None = None
        self._is_backup_cancelled = self.has_begun_backup = False

    @property
    def repository(self) -> Repository:
        self._connected = self._connected or Repository(self._options.target)
        return self._connected

    @property
    def next_response_by(self) -> float:
        """When its object store is due to respond, by which a slow one is told from one that is silent."""
        root = self._connected and self._connected.root
        return root.next_response_by if isinstance(root, RemotePath) else -math.inf

    @contextlib.contextmanager
    def looking(self, *, to_write: bool = False) -> Iterator[tuple[Directory, Service]]:
        """Yield the directory and its name as they are now. A name is converted before anything is written to it."""
        with access.opened(self.repository, None):
            for may_convert in to_write, False:
                with open_catalog(self.repository, is_recent=True) as catalog:
                    directory = Directory(self.roots, self._options.service, is_named=self._options.is_named,
                                          role=self._role)
                    service = directory.service_in(catalog)
                    self._seat = service.seat
                    if not may_convert or service.turns.last:
                        yield directory, service
                        return
                    directory.branch_in(service)
                    list(other_archives(self.repository, self.roots))       # Nothing goes into an empty mount point.
                    if not service.records:
                        self.repository.create_home(service.seat, permissions_for_home(self.roots, service.seat))
                    if service.current is None:
                        yield directory, service
                        return
                    catalog.convert(service)

    # -- taking it -----------------------------------------------------------------------------------------------------
    def admit(self, open_gate: Callable[[], None]) -> None:
        """Take the turn for a write. Raises DirectoryOutdated or WaitTimeout too."""
        try:
            with self.locked():
                self.take()
                open_gate()
        except DirectoryOutdated as refusal:
            if self._options.hands_over or Standing.read(self._root).origin:
                refusal.advice = "close it and open it again, which catches up"
            raise
        except UNREACHABLE as error:
            if not self.may_go_on or isinstance(error, WaitTimeout):
                raise
            open_gate()

    def take(self, *, is_archiving: bool = True, backs_up: bool = True) -> str:
        """Take the turn unless it has it, and return the branch. The caller holds the lock. Raises as admit().

        A directory that does not archive, and was not restored, takes a turn without a token and is not changed.
        """
        for attempt in range(_ATTEMPTS):
            with self.looking(to_write=True) as (directory, service):
                branch, turns = directory.branch_in(service), service.turns
                is_anonymous = not (is_archiving or directory.standing.origin)
                if self._holds(directory, service, branch, is_anonymous=is_anonymous):
                    self._held = turns.last
                    return branch
                if turns.is_live and not directory.standing.has_taken(turns.last, self._root):
                    turns.ask()
                    continue
                if backs_up and service.current is not None:
                    self.prepare(service, branch)
                if (taken := turns.take(self._holder(directory, service, branch), is_anonymous=is_anonymous)) is None:
                    sleep(random.uniform(0, 0.1 * (attempt + 1)))
                    continue
            self._confirm(taken, directory, service, branch, is_anonymous=is_anonymous, backs_up=backs_up)
            return branch
        raise WaitTimeout(f"other directories keep taking the turn of {self._options.service!r}", path=str(self._root),
                          advice="stop all but one of the programs, and try again")

    def take_for_backup(self, *, is_archiving: bool) -> str:
        """A backup counts as a write, because it may have more than the archive. Raises as admit()."""
        is_changed = self._role is Role.OWN and (is_archiving or Standing.read(self._root).origin)
        with self.locked() if is_changed else contextlib.nullcontext():
            return self.take(is_archiving=is_archiving, backs_up=False)

    def _holds(self, directory: Directory, service: Service, branch: str, *, is_anonymous: bool) -> bool:
        turns, holder, current = service.turns, service.holder, service.current
        if holder is None or current is None or (current.directory_id, holder.path) != (branch, directory.path):
            return False
        if turns.is_anonymous:
            return is_anonymous
        return directory.standing.has_taken(turns.last, self._root) \
            and (turns.is_leased or not self._options.hands_over)

    def _holder(self, directory: Directory, service: Service, branch: str) -> Holder:
        before = service.holder or Holder(is_bound=True)
        return Holder(before.name or service.name, branch, os.uname().nodename, directory.path,
                      before.is_bound or directory.is_named, self._options.hands_over)

    def _confirm(self, taken: Turns, before: Directory, former: Service, branch: str, *, is_anonymous: bool,
                 backs_up: bool) -> None:
        """Look at the name's end again, now that no other directory adds to it, and record the generation."""
        try:
            with self.looking() as (directory, service):
                if (current := former.current) is not None:
                    service.turns, service.holder, service.generations = former.turns, former.holder, former.generations
                    directory.branch_in(service)
                if current is None or current.directory_id != branch:
                    former.begin_generation(branch, [service.current] if current and service.current else [])
                if not is_anonymous:
                    self._drop_claims(service, branch)
                    standing = directory.standing.after_turn(taken.last, branch, self._root,
                                                             former.branches_before(branch), self._options.name)
                    is_own_name = service.name == self._options.service and not self._options.is_named
                    standing._replace(name=standing.name if is_own_name else service.name).write(self._root)
                is_due = backs_up and self._is_backup_due(before, service, branch)
        except BaseException:
            taken.give_back()
            raise
        taken.delete_earlier()
        self._held, self.may_go_on, self.taken_count = taken.last, True, self.taken_count + 1
        if is_due:
            self._back_up_in_background(branch)

    def _drop_claims(self, service: Service, branch: str) -> None:
        """Remove the claims of a predecessor that was killed while it archived a segment."""
        if (source := service.source(branch)) is not None and not isinstance(root := self.repository.root, Path):
            for history in source.logs.values():
                ObjectStore(root).drop_claims(history.branches[-1].name)

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Keep the directory's other threads and processes from taking or ending the turn. Raises WaitTimeout."""
        with LockFile(kinds.TURN_LOCK.path(self._root), os.O_RDWR | os.O_CREAT, 0o660) as lock:
            with contextlib.suppress(PermissionError):      # Another user has made it.
                give_away(lock.fd, Permissions.of(self._root))
            deadline = time.monotonic() + _LOCK_WAIT_S

            def pause() -> None:
                if time.monotonic() > deadline:
                    raise WaitTimeout("another thread or process is still taking the directory's turn",
                                      path=str(self._root), advice="try again")
                sleep(_LOCK_POLL_S)

            lock_exclusively(lock.fd, pause)
            yield

    # -- for the archiver ----------------------------------------------------------------------------------------------
    def branch_to_archive(self, log: Path, *, verifies: bool) -> tuple[str | None, KuduStorageError | None]:
        """Return the branch of a log's next segment, or None if it has no write and no turn, and why that is a side.

        With `verifies`, the holder of the turn is compared with the name's end too, since a clone has its token.
        """
        try:
            if self._seat is None or verifies:
                with self.looking() as (directory, service):
                    if self._may_archive(service.turns):
                        return directory.branch_in(service), None
            elif self.may_archive():
                return Standing.read(self._root).branch, None
            if not has_unarchived_writes(log) or self._is_mere_restore():
                return None, None
            with self.locked():
                return self.take(), None
        except InvalidArgument as refusal:
            self._bar()
            return self._step_aside() if has_unarchived_writes(log) else None, refusal

    def _is_mere_restore(self) -> bool:
        """Return whether its writes are those of its original, whose place it takes only with a write of its own."""
        if not (standing := Standing.read(self._root)).origin:
            return False
        with self.looking() as (directory, service):
            is_at_home = service.holder is not None and service.holder.path == directory.path
            return standing.is_new_branch or not (standing.takes_over or is_at_home) or directory.is_stored_in(service)

    def may_archive(self) -> bool:
        if self._seat is None:
            with self.looking() as (_, service):
                return self._may_archive(service.turns)
        return self._may_archive(Turns(self.repository, self._seat))

    def _may_archive(self, turns: Turns) -> bool:
        """It still may while it hands the turn over."""
        is_own = Standing.read(self._root).has_taken(turns.last, self._root) \
            and (turns.is_live or not self._options.hands_over)
        self._held = turns.last if is_own else ""
        return is_own

    def _step_aside(self) -> str | None:
        """Return the side branch for the writes that it has taken, or None if the service has them all."""
        with self.looking() as (directory, service):
            standing, current = directory.standing, service.current
            if standing.branch in ("", current and current.directory_id):
                if directory.is_stored_in(service):
                    return None
                standing = standing._replace(branch=new_branch(), origin="", earlier_branches=())
                standing.write(self._root)
                self._back_up_in_background(standing.branch)
        return standing.branch

    def _bar(self) -> None:
        self.may_go_on, self.is_gated = False, True
        for member in list(self._members):
            member.bar()

    def note_timeline(self, timeline: str, branch: str) -> None:
        assert self._seat is not None
        if not is_there(mark := timeline_mark(self._seat, timeline, branch)):
            self.repository.write(mark, b"")

    # -- handing it over -----------------------------------------------------------------------------------------------
    def join(self, member: TurnMember, options: ArchiveOptions) -> None:
        """It does not block, and never raises."""
        self._members[member] = None
        if options.hands_over and self._ending is None:
            self._options, self._ending = options, Signal()
            with contextlib.suppress(RuntimeError):     # Others then take it for killed.
                Thread(partial(self._respond, self._ending), "kudu-storage turn").start()

    def leave(self, member: TurnMember, *, has_rest: bool, ends: bool) -> None:
        """With `ends`, end the turn after the directory's last log. It never raises."""
        self._members.pop(member, None)
        self._has_rest |= has_rest
        if not self._members:
            ending, self._ending = self._ending, None
            if ending is not None:
                ending.wake()
            self.finish(ends=ends)

    def finish(self, *, ends: bool) -> None:
        """Complete any backup and end the turn, as far as the store allows in some seconds. It never raises."""
        if (backup := self._backup) is not None:
            backup.join(_BACKUP_PATIENCE_S)
            self._is_backup_cancelled = True
            backup.join(_BACKUP_PATIENCE_S)
        if ends and self._options.hands_over and not self._has_rest:
            with contextlib.suppress(KuduStorageError, OSError):        # The next directory then waits for a response.
                within(_BACKUP_PATIENCE_S, partial(self._end, is_asked=False))

    def _respond(self, ending: Signal) -> None:
        while True:
            ending.wait(POLL_S)
            if ending is not self._ending:
                return
            with contextlib.suppress(KuduStorageError, OSError):        # The archiver reports a store that fails.
                if any(member.responds for member in list(self._members)) and not (
                        self._seat is not None and is_there(self._seat / TURNS / (self._held + LEASE))):
                    self._end(is_asked=True)

    def _end(self, *, is_asked: bool) -> None:
        if self._seat is None:
            self.may_archive()
        assert self._seat is not None
        with self.locked():
            turns = Turns(self.repository, self._seat)
            is_own = Standing.read(self._root).has_taken(turns.last, self._root) and turns.is_live
            if is_asked and is_own and turns.is_leased:     # Another process of the directory has taken it.
                self._held = turns.last
                return
            if not turns.last:      # The archive is not mounted, which its logs report.
                return
            may_go_on, self._held = self.may_go_on and not is_asked, ""
            self._bar()
            self.may_go_on = may_go_on
            if is_own:
                if is_asked:
                    turns.mark(LEASE)
                if all([member.archive_all() for member in list(self._members)]) and not self._has_rest:
                    turns.mark(ENDED)

    # -- automatic backups ---------------------------------------------------------------------------------------------
    def prepare(self, service: Service, branch: str) -> None:
        """Give a restore that will take the name over the backup with which its branch begins."""
        if service.source(branch) is None:
            self.back_up(branch)

    def _is_backup_due(self, directory: Directory, service: Service, branch: str) -> bool:
        source = service.source(branch)
        if source is None or not source.records:
            # No other backup leads to the timelines of a copy or a restore that has got a name of its own.
            return self._options.hands_over or bool(directory.standing.origin) or (
                directory.standing.branch != branch and bool(directory.timelines) and not (source and source.logs))
        newest = source.records[-1]
        count = sum(history.branches[-1].last - (newest.ends[one].sequence if one in newest.ends else 0)
                    for one, history in source.logs.items())
        return self._options.hands_over and count >= max(_SEGMENTS_PER_BACKUP,
                                                      sum(pack.size_bytes for pack in newest.packs) // MIB)

    def wait_for_backup(self) -> None:
        if (backup := self._backup) is not None:
            backup.join()

    def back_up(self, branch: str) -> None:
        """Raises as `archive.backup()`."""
        def check(_: object) -> None:
            if self._is_backup_cancelled:
                raise WaitTimeout("the directory was closed before its backup was complete", path=str(self._root))

        self.has_begun_backup = True
        with self.looking(to_write=True) as (directory, service):
            provider = provider_for_open(next(iter(directory.logs.values()), self._root))
            store_backup(service, self.roots, branch, provider, None, check, is_automatic=True)

    def _back_up_in_background(self, branch: str) -> None:
        def run() -> None:
            try:
                self.back_up(branch)
            except (KuduStorageError, OSError) as error:
                _log.warning("%s: its automatic backup has failed, so run %s: %s", self._root,
                             command("archive", "backup", self._root, self.repository.public), error)

        if self._backup is None or not self._backup.is_alive():
            self._backup, self._is_backup_cancelled = Thread(run, "kudu-storage backup"), False
            self.has_begun_backup = True
            try:
                self._backup.start()
            except RuntimeError:
                self._backup = None
                run()


def lock_exclusively(fd: int, pause: Callable[[], None]) -> None:
    while True:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        except BlockingIOError:
            pause()
        except OSError:
            return      # Some network file systems have no locks.


_turns: weakref.WeakValueDictionary[tuple[str, str], Turn] = weakref.WeakValueDictionary()
after_fork_in_child(_turns.clear)


def turn_of(root: Path, options: ArchiveOptions) -> Turn:
    """Return the turn that the open logs of a directory share."""
    key = os.path.realpath(root), options.name
    return _turns.get(key) or _turns.setdefault(key, Turn(server_roots(root), options))


def turn_to_open(roots: ServerRoots, options: ArchiveOptions) -> Turn:
    """Like turn_of(), but nothing is left of earlier openings. Raises InvalidArgument."""
    key = os.path.realpath(roots.wal_root), options.name
    if (found := _turns.get(key)) is None or not found._members:
        found = _turns[key] = Turn(roots, options)
    elif options.is_named and options.service != found._options.service:
        raise InvalidArgument(f"another table of the directory is open with the name {found._options.service!r}",
                              path=key[0], advice="the same archive_name for all tables")
    return found
