"""`wal repair`: writes a log into a new directory, as `repair` would leave it if it kept the oldest entries.

- The input is only read. If it is intact and there are no sources, a program may be writing it.
- All files and their names are durable when repair() returns. Until then, the output's manifest requires a segment that
  does not exist, so that nothing takes an interrupted repair for a log. The next repair replaces it.
- A shortened log records how far it had reached, so that a replica does not vote with less (R17).
"""
import contextlib
import fcntl
import os
import shutil
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass
from typing import Any

from kudu_storage._native.base import Disk, LockFile
from kudu_storage.common import arguments
from kudu_storage.errors import DiskError, InvalidArgument, KuduStorageError, LogLocked
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.layout import LOG_INSTANCE, segment_name, segment_sequence
from kudu_storage.fs.files.permissions import Permissions, make_parents, restrict
from kudu_storage.fs.files.presence import is_file
from kudu_storage.fs.files.replacement import replace_file, replacing, sync_path
from kudu_storage.fs.files.server_keys import DirectoryKey, key_for_reading
from kudu_storage.wal.consumer_positions import consumer_files, consumer_path
from kudu_storage.wal.fill.acknowledged import highest_named
from kudu_storage.wal.fill.copies import NO_BACKUPS, Backups, corrected_tablet_id
from kudu_storage.wal.fill.output import copy_bytes, is_unchanged, write_segment
from kudu_storage.wal.fill.plan import FillPlan
from kudu_storage.wal.fill.report import Filled, Missing
from kudu_storage.wal.log_key import store_log_key
from kudu_storage.wal.loss_record import record_losses
from kudu_storage.wal.manifest import (
    MANIFEST_NAME,
    UNFINISHED_SEQUENCE,
    LogManifest,
    Position,
    encode_manifest,
    read_log_manifest,
    remove_manifest,
)
from kudu_storage.wal.missing_log import LOCK_NAME
from kudu_storage.wal.number_file import NumberFile
from kudu_storage.wal.report import Problem
from kudu_storage.wal.segment_check import SegmentCheck
from kudu_storage.wal.tools.offline_log import OfflineLog
from kudu_storage.wal.tools.repair_steps import LogRepair, manifest_of, require_finished


@dataclass(frozen=True, slots=True)
class FileOutcome:
    """The outcome for one segment file: "copied", "cut" (`bytes` of it were kept), "repaired" or "left out"."""

    name: str
    action: str
    bytes: int
    entries: int
    reason: str


@dataclass(frozen=True, slots=True)
class RepairReport:
    """The outcome for each file, and the problems of the input.

    It is `complete` if the input has no problem, or with sources if nothing is known to be missing.
    """

    pieces: tuple[FileOutcome, ...]
    problems: tuple[Problem, ...]
    complete: bool
    filled: tuple[Filled, ...] = ()
    missing: tuple[Missing, ...] = ()
    notes: tuple[str, ...] = ()

    def to_json(self) -> dict[str, Any]:
        return {"segments": list(map(asdict, self.pieces)), "complete": self.complete,
                "problems": [problem.to_json() for problem in self.problems], "filled": list(map(asdict, self.filled)),
                "missing": list(map(asdict, self.missing)), "notes": list(self.notes)}


def repair(directory: str | os.PathLike[str], out: str | os.PathLike[str], *,
           sources: Iterable[str | os.PathLike[str]] = (), backups: Backups = NO_BACKUPS,
           flushed_until: Callable[[], int | None] = lambda: None) -> RepairReport:
    """Copy the intact prefix of the log in `directory` to `out`, which must be empty or not exist.

    Index chunks are not copied, because they are rebuilt from the segments. The positions of consumers are. Raises
    NotFound, InvalidArgument, MissingKey, DiskError, and with sources LogLocked.

    Args:
        sources: Backups, archives or directories of other members to fill the log from.
        backups: Reads the backups in the sources that are repositories.
        flushed_until: Returns a timestamp after which no write of the log's tablet is flushed, or None.
    """
    names = [arguments.path(source) for source in arguments.items(sources, "sources", "a list of paths")]
    with OfflineLog(directory) as log, contextlib.ExitStack() as stack:
        try:
            if names:
                _exclude_writers(log.path, stack)
            require_finished(log)
            files = [file for file in log.check() if file.surveyed.verdict != "leftover"]
            pieces = {file.name: FileOutcome(file.name, "left out", 0, 0, file.left_out or "") for file in files}
            segments = [file.segment for file in log.members if file.segment is not None]
            if names or log.problems or any(one.header.tablet_id != corrected_tablet_id(log.path, segments)
                                            for one in segments[:1]):
                plan = LogRepair(log.path, names, stack, backups=backups, flushed_until=flushed_until,
                                 reads_archive=False).oldest_plan()
                _write_plan(plan, _prepare(log.path, out, stack, names), key_for_reading(log.path), pieces)
                findings = tuple(plan.filled()), tuple(plan.missing), tuple(plan.notes)
            else:
                target, findings = _prepare(log.path, out, stack), ((), (), ())
                pieces |= {file.name: _copied(file, target) for file in files if file in log.members}
            report = RepairReport(tuple(pieces[name] for name in sorted(pieces)), tuple(log.problems),
                                  not (findings[1] if names else log.problems), *findings)
            for kind in kinds.carried_by(kinds.Carried.REPAIR, kinds.Place.LOG):
                if kind.name.startswith(".") and is_file(path := kind.path(log.path)):
                    sync_path(shutil.copy(path, out))
        except OSError as error:
            if isinstance(error, KuduStorageError):
                raise
            raise DiskError(f"cannot repair the log: {error.strerror}", path=error.filename or log.path) from error
        target = os.path.abspath(out)
        for name, position in consumer_files(os.fspath(directory)).items():
            NumberFile(consumer_path(target, name)).write(position.number, Disk())
        if not report.complete:
            record_losses(target, Disk(), reached=highest_named(log.path))
            if (manifest := manifest_of(log)) is not None:
                replace_file(os.path.join(target, kinds.FORMER_MANIFEST.name), encode_manifest(manifest), verbatim=True)
        _restrict_files(target, log)
        sync_path(target)
        remove_manifest(target, Disk())
    return report


def _exclude_writers(directory: str, locks: contextlib.ExitStack) -> None:
    """A filled copy is to replace the log, and would lack what is acknowledged meanwhile. Raises LogLocked."""
    try:
        fcntl.flock(locks.enter_context(LockFile(os.path.join(directory, LOCK_NAME), os.O_RDONLY)).fd,
                    fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise LogLocked("the log is open for writing, so a copy would lack its next entries", path=directory,
                        advice="stop the programs that use it") from None
    except OSError:     # A copy may have no lock file, and some network file systems cannot lock it.
        pass


def _restrict_files(target: str, log: OfflineLog) -> None:
    """Give the output's files the owner of the log, and no more readers."""
    model = directory = Permissions.reaching(log.path, seen_from=target)
    for file in log.files[-1:]:
        with contextlib.suppress(OSError):
            model = Permissions.of(file.file.path).behind(directory)
    for name in set(os.listdir(target)) - {"lost+found"}:
        restrict(os.path.join(target, name), model)


def _write_plan(plan: FillPlan, target: str, key: DirectoryKey | None, pieces: dict[str, FileOutcome]) -> None:
    for draft in plan.drafts:
        write_segment(draft, path := os.path.join(target, name := segment_name(draft.sequence)), key, Disk())
        pieces.pop(os.path.basename(draft.own.path) if draft.own else name, None)
        action = "cut" if draft.sequence == plan.cut_sequence else "copied" if is_unchanged(draft) else "repaired"
        reason = "" if draft.own is draft.model else "its header was replaced" if draft.own else "it was lost"
        pieces[name] = FileOutcome(name, action, os.path.getsize(path), draft.entries, reason)


def _copied(file: SegmentCheck, target: str) -> FileOutcome:
    """Copy an intact segment, which log GC may have unlinked. Of an unclosed one, only the checked part is taken."""
    assert file.segment is not None and file.end is not None
    with file.segment.readable() as segment:
        end = segment.file_size if segment.closed else file.end.offset
        size = end if file.end.status == "torn_tail" else max(end, segment.file_size)
        with replacing(path := os.path.join(target, file.name), disk := Disk()) as fd:
            copy_bytes(segment, end, size, fd, path, disk)
    return FileOutcome(file.name, "copied", size, file.tally.entries, "")


def _prepare(directory: str, out: str | os.PathLike[str], locks: contextlib.ExitStack, sources: Iterable[str] = ()
             ) -> str:
    """Create and lock the output directory, with the log's key if it has one."""
    target, key = os.path.abspath(out), key_for_reading(directory)
    for source in map(os.path.realpath, (directory, *sources)):
        if os.path.commonpath([os.path.realpath(target), source]) == source:
            raise InvalidArgument("the output directory is the input directory or is inside it", path=target)
    try:
        allowed = Permissions.reaching(directory, seen_from=target)
        if target in make_parents(target, allowed, Disk()):
            restrict(target, allowed)
        lock = locks.enter_context(LockFile(target, os.O_RDONLY | os.O_DIRECTORY))
        _clear(target, lock)
    except OSError as error:
        cause = os.strerror(error.errno) if error.errno else error
        raise DiskError(f"cannot use the output directory: {cause}", path=target) from error
    unfinished = LogManifest(1, UNFINISHED_SEQUENCE, 0, Position(UNFINISHED_SEQUENCE), UNFINISHED_SEQUENCE, None)
    replace_file(os.path.join(target, MANIFEST_NAME), encode_manifest(unfinished), verbatim=True)
    if key is not None:
        store_log_key(target, key.wrapped, Disk())
    return target


def _clear(target: str, lock: LockFile) -> None:
    """Remove what an interrupted repair has left, except its manifest. Raises InvalidArgument for other files."""
    try:
        fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise InvalidArgument("the output directory is in use", path=target, advice="name a new directory") from None
    except OSError:     # Some network file systems cannot lock a directory, so another repair may be running.
        own: tuple[str, ...] = ()
    else:
        manifest = read_log_manifest(target)
        is_unfinished = manifest is not None and manifest.synced.sequence == UNFINISHED_SEQUENCE
        own = ("wal-", ".kudu", LOG_INSTANCE) if is_unfinished else (f"{MANIFEST_NAME}.",)
    names = set(os.listdir(target)) - {"lost+found"}
    has_renamed = any(name.startswith("wal-") and segment_sequence(name) is None for name in names)
    if has_renamed or not all(name.startswith(own) and is_file(os.path.join(target, name)) for name in names):
        raise InvalidArgument("the output directory is not empty", path=target, advice="name a new directory")
    for name in names - {MANIFEST_NAME}:
        os.unlink(os.path.join(target, name))
