"""What the opening of a log or a tablet with an archive does in its repository, before and after the store opens.

- Only a repository that can be read and written, and has nothing under the name, lets a missing directory start empty.
- A directory that does not continue its name is refused. A restore, or any directory with `restore_if_missing`, is
  instead restored again if the repository has all its writes.
- An opening takes the turn only if no directory has had it yet. Otherwise the first write does.
- One process at a time restores a directory. Each step is done only if needed, so any opening completes them.
"""
import contextlib
import fnmatch
import math
import os
import shutil
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from kudu_storage._native.base import Disk, LockFile
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.openings import Closable
from kudu_storage.common.background.patience import within
from kudu_storage.common.process.sigterm import close_on_sigterm
from kudu_storage.common.shell import command
from kudu_storage.errors import (
    CorruptionError,
    DirectoryLocked,
    DirectoryOutdated,
    InvalidArgument,
    LogLocked,
    LossNotAccepted,
    MissingKey,
    NotFound,
    WaitTimeout,
)
from kudu_storage.fs.file_system import contents
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.layout import WALS, segment_name
from kudu_storage.fs.files.permissions import Permissions, make_parents
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.files.staged_directory import INNER_STAGING, StagedDirectory
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.recovery.rebuilds.output_directory import OUTDATED
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.continuing import Directory
from kudu_storage.recovery.repository.restoring import restore_latest
from kudu_storage.recovery.repository.services import Service
from kudu_storage.recovery.repository.sources import Source, logs_of
from kudu_storage.recovery.repository.storing import other_archives
from kudu_storage.recovery.repository.turn import UNREACHABLE, Turn, lock_exclusively, turn_to_open
from kudu_storage.wal.archive_options import ArchiveOptions
from kudu_storage.wal.archive_record import ArchiveRecord, read_record, write_record
from kudu_storage.wal.log_directory import LogDirectory
from kudu_storage.wal.reader import open_segment
from kudu_storage.wal.standing import Standing

_log = get_logger(__name__)
_POLL_S: Final = 0.02
_PATIENCE_S: Final = 3.0        # for the store of a directory that needs nothing from it


def open_archived[Store: Closable](open_store: Callable[[], Store], roots: ServerRoots, options: ArchiveOptions,
                                   key: bytes | None, timeout_s: float | None, *, creates: bool) -> Store:
    """Call `open_store` if the directory may write under its name. Raises DirectoryOutdated, or as restore()."""
    root, is_whole = roots.wal_root, {*roots.data_roots, roots.metadata_root} == {roots.wal_root}
    if options.hands_over and not is_whole:
        raise InvalidArgument("a restore puts all files into one directory, so restore_if_missing cannot be combined "
                              "with fs_data_dirs or fs_metadata_dir", path=str(root))
    if not (creates or options.hands_over or is_dir(root)):
        return open_store()
    if options.hands_over:
        close_on_sigterm()
    opening = _Opening(turn_to_open(roots, options), options, key, timeout_s)
    is_restorable = options.hands_over or (is_whole and (Standing.read(root).origin or is_dir(root / OUTDATED)))
    then = opening.restoring() if is_restorable else opening.leniently(opening.checking, _PATIENCE_S)
    store = open_store()
    try:
        if then is not None:
            then()
    except BaseException:
        store.close()
        raise
    return store


type _Step = Callable[[], object]


class _Opening:
    """`restoring()` and `checking()` precede the store's opening, and return what follows it."""

    def __init__(self, turn: Turn, options: ArchiveOptions, key: bytes | None, timeout_s: float | None) -> None:
        self._turn, self._options, self._key, self._root = turn, options, key, turn.roots.wal_root
        self._timeout_s, self._began = timeout_s, time.monotonic()

    def leniently[Result](self, step: Callable[[], Result], patience_s: float | None = None) -> Result | None:
        """Take a step without which the directory can be used. Its archiver makes up for it."""
        def with_key() -> Result:
            with access.opened(self._turn.repository, self._key):
                return step()

        try:
            return within(patience_s, with_key) if patience_s else with_key()
        except (MissingKey, CorruptionError):       # The opening of the store reports it better.
            return None
        except UNREACHABLE as error:
            self._turn.is_gated = not self._turn.may_go_on
            if self._options.hands_over:
                _log.warning("%s: it is opened as it is, because its repository cannot be used: %s", self._root, error)
            return None

    # -- a directory as it is ------------------------------------------------------------------------------------------
    def checking(self) -> _Step | None:
        turn = self._turn
        with turn.looking() as (directory, service):
            branch, current = directory.branch_in(service), service.current
            if directory.is_named and directory.standing.branch and directory.standing.name != directory.name:
                directory.standing._replace(name=directory.name).write(self._root)
            if current is None or (service.turns.is_anonymous and directory.has_turn_in(service)):
                return partial(self._taking, is_required=not directory.logs)
            turn.may_go_on = directory.standing.has_taken(service.turns.last, self._root)
            turn.is_gated |= not turn.may_go_on
            if branch != current.directory_id:
                return None if service.source(branch) else partial(self._backing_up, branch)
            _record_ends(directory, current, self._options.name)
            if self._options.hands_over and any(other_archives(turn.repository, turn.roots)):
                return self._taking_and_backing_up      # This archive lacks what it has archived elsewhere.
            # Only a backup has the name of an encrypted table.
            known = {*(one for record in current.records[-1:] for one in record.ends)} if self._key \
                else current.tablet_ids
            return partial(self._adding_tables, known) if self._options.hands_over else None

    def _taking(self, *, is_required: bool) -> None:
        def take() -> None:
            with self._turn.locked():
                self._turn.take()

        if self._options.hands_over and is_required:
            with access.opened(self._turn.repository, self._key):
                take()
        else:
            self.leniently(take, None if self._options.hands_over else _PATIENCE_S)
        if self._options.hands_over:
            self._turn.wait_for_backup()

    def _backing_up(self, branch: str) -> None:
        """The first write would otherwise wait for it."""
        self.leniently(partial(self._turn.back_up, branch))

    def _adding_tables(self, known: set[str]) -> None:
        """A table that was created or restored here counts as a write."""
        if not {files.tablet_id for files in logs_of(self._turn.roots)} <= known | {""}:
            self._taking_and_backing_up()

    def _taking_and_backing_up(self) -> None:
        with access.opened(self._turn.repository, self._key), self._turn.locked():
            branch = self._turn.take(backs_up=False)
        self._backing_up(branch)

    # -- a directory that may be restored ------------------------------------------------------------------------------
    def restoring(self) -> _Step | None:
        while True:
            try:
                with _alone(self._root, self._pause):
                    return self._restoring_alone()
            except DirectoryLocked:     # Containers that mount one volume do not share its parent.
                self._pause()

    def _restoring_alone(self) -> _Step | None:
        aside = self._root / OUTDATED
        is_due = (is_dir(aside) and not exists(kinds.STANDING.path(self._root))) or _is_missing(self._root)
        if not is_due:
            try:
                then = self.leniently(self._asking_and_checking)
            except DirectoryOutdated as refusal:
                if not self.leniently(partial(self._set_aside, refusal)):
                    raise
            else:
                shutil.rmtree(aside, ignore_errors=True)
                return then
        with access.opened(self._turn.repository, self._key):
            self._restore()
            shutil.rmtree(aside, ignore_errors=True)
            try:
                return self.checking()
            except DirectoryOutdated:       # The service is busy, and has gone on during the restore.
                self._turn.is_gated, self._turn.may_go_on = True, False
                return None

    def _asking_and_checking(self) -> _Step | None:
        with self._turn.looking() as (directory, service):
            if not directory.standing.has_taken(service.turns.last, self._root):
                directory.require_home(service)
                _ask(service)
        return self.checking()

    def _set_aside(self, refusal: DirectoryOutdated) -> bool:
        """Begin to replace the directory by a restore, unless that would lose anything."""
        with self._turn.looking() as (directory, service), contextlib.ExitStack() as locks:
            directory.require_home(service)
            try:
                for log in directory.logs.values():
                    locks.callback(LogDirectory(str(log), False, Disk()).close)
            except LogLocked:
                refusal.advice = "close the directory in all processes; the next opening then catches up"
                return False
            if not directory.is_stored_in(service):
                return False
            if foreign := _foreign_entries(self._root):
                refusal.advice = f"move {', '.join(foreign)} out of the directory; the next opening then catches up"
                return False
            (aside := self._root / OUTDATED).mkdir(0o700, exist_ok=True)
            os.rename(kinds.STANDING.path(self._root), kinds.STANDING.path(aside))
            Disk().sync_dir(str(self._root))
            return True

    def _restore(self) -> None:
        root, repository, aside = self._root, self._turn.repository, self._root / OUTDATED
        if isinstance(repository.root, Path) and not is_dir(repository.root):
            raise NotFound("the archive does not exist, so it cannot show whether there is anything to restore",
                           path=str(repository.root),
                           advice="mount its disk; before the very first start, create this directory")
        if (name := self._name_to_restore(Standing.read(aside) if is_dir(aside) else None)) is None:
            return
        for entry in set(contents(root)) - {"lost+found", OUTDATED}:    # `rm DIR/*` leaves the hidden files of a log.
            os.rename(root / entry, aside / entry) if is_dir(aside) else (root / entry).unlink()
        try:
            report = restore_latest(repository, name, root, self._key)
        except LossNotAccepted as error:
            restoring = command("archive", "restore", repository.public, name, root, "--repository-only",
                                "--take-over", "--accept-loss")
            error.advice = f"{restoring}, which restores the rest"
            raise
        for warning in report.warnings:
            _log.warning("%s: %s", root, warning)
        _log.info("%s: restored branch %s of %r from %s", root, report.branch, report.name, repository.root)

    def _name_to_restore(self, outdated: Standing | None) -> str | None:
        """Return None if the name has nothing."""
        if outdated is not None and outdated.name and not self._options.is_named:
            return outdated.name
        for is_confirmed in False, True:
            with self._turn.looking() as (directory, service):
                if outdated is None:
                    directory.require_home(service)
                _ask(service)
                if _has_data(service):
                    return service.name
                if not is_confirmed:
                    self._turn.repository.require_reachable(service.seat)
        return None

    def _pause(self) -> None:
        if time.monotonic() - self._began >= (math.inf if self._timeout_s is None else self._timeout_s):
            raise WaitTimeout(f"another process is still restoring the directory after {self._timeout_s:g} s",
                              path=str(self._root), advice="a longer timeout")
        time.sleep(_POLL_S)


def _ask(service: Service) -> None:
    """Have the holder archive all that it has acknowledged. If it was killed, the first write then need not wait."""
    with contextlib.suppress(WaitTimeout, PermissionError):
        service.turns.ask()


def _has_data(service: Service) -> bool:
    return bool(service.corrupt) or any(source.records or source.tablet_ids for source in service.sources)


def _record_ends(directory: Directory, current: Source, location: str) -> None:
    """Let the logs of a restore know which of their segments the archive has."""
    for tablet_id, log in directory.logs.items() if directory.standing.origin else ():
        record, history = read_record(log), current.logs.get(tablet_id)
        if history is not None and not (record and record.sequence):
            last = history.current()[-1]
            with contextlib.suppress(NotFound), open_segment(log / segment_name(last.last)) as segment:
                write_record(str(log), ArchiveRecord.up_to(segment, location, last.name), Disk())


def _foreign_entries(root: Path) -> list[str]:
    """Return the names in a directory that are not of its store, and that a restore would not bring back."""
    patterns = {kind.name.partition("/")[0] for kind in kinds.KINDS if kinds.Place.ARCHIVE not in kind.place}
    return [name for name in contents(root) if name not in ("lost+found", WALS) and not name.startswith(".kudu")
            and not any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)]


def _is_missing(root: Path) -> bool:
    if is_dir(root / INNER_STAGING):
        with StagedDirectory(str(root), Disk(), is_inside=True):
            pass        # It takes back what a killed restore has moved into a mount point.
    return all(name == "lost+found" or name.startswith(".kudu") for name in contents(root))


@contextlib.contextmanager
def _alone(root: Path, pause: Callable[[], None]) -> Iterator[None]:
    """Keep other processes out of these steps. The lock is on the parent, because the directory may be missing."""
    parent = os.path.dirname(os.path.realpath(root))
    make_parents(parent, Permissions(os.geteuid(), os.getegid(), 0, 0), Disk())
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(PermissionError):      # A restore still locks its own output.
            lock_exclusively(stack.enter_context(LockFile(parent, os.O_RDONLY)).fd, pause)
        yield
