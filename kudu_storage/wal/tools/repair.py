"""Copies the intact prefix of a corrupt log into a new directory. Never writes to its input.

With sources, wal/fill/ first fills the log from them. Only its intact segments are then copied byte for byte.

Invariants:
- The output is a prefix of the log: nothing is copied after the first position where an entry may be missing.
- Intact segments are copied byte for byte. A corrupt one is truncated after its last valid entry, and gets a new footer
  only if others follow it. A header is changed only in a corrupt tablet id, so it still names its writer.
- All files and their names are durable when repair() returns. Until then, the output's manifest requires a segment that
  does not exist, so that nothing takes an interrupted repair for a log. The next repair replaces it.
- A shortened log records how far it had reached, so that a replica does not vote with less (R17).
"""
import contextlib
import fcntl
import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

from kudu_storage._native.base import Disk, LockFile
from kudu_storage.common import arguments
from kudu_storage.common.opid import OpId
from kudu_storage.errors import DiskError, InvalidArgument, KuduStorageError, LogLocked, Truncated
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.encryption import content_offset
from kudu_storage.fs.files.layout import LOG_INSTANCE, segment_name, segment_sequence
from kudu_storage.fs.files.permissions import Permissions, make_parents, restrict
from kudu_storage.fs.files.presence import is_file
from kudu_storage.fs.files.replacement import replace_file, sync_path
from kudu_storage.fs.files.server_keys import key_for_reading
from kudu_storage.wal.consumer_positions import consumer_files, consumer_path
from kudu_storage.wal.fill.acknowledged import highest_named
from kudu_storage.wal.fill.copies import NO_BACKUPS, Backups, corrected_tablet_id, own_files
from kudu_storage.wal.fill.output import is_unchanged, write_segment
from kudu_storage.wal.fill.plan import plan_from_sources
from kudu_storage.wal.fill.report import Filled, KnownEnds, Missing
from kudu_storage.wal.log_key import store_log_key
from kudu_storage.wal.log_recovery import footer_bytes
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
from kudu_storage.wal.reader import Segment, open_segment
from kudu_storage.wal.report import Problem
from kudu_storage.wal.segment_check import SegmentCheck
from kudu_storage.wal.segment_rewrite import rewrite_segment
from kudu_storage.wal.tools.offline_log import OfflineLog, is_other_history

_COPY_BYTES: Final = 1 << 20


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
    """The outcome for each input file, in log order, and the problems of the input."""

    pieces: tuple[FileOutcome, ...]
    problems: tuple[Problem, ...]

    @property
    def complete(self) -> bool:
        """Whether nothing had to be left out or truncated, and nothing is missing."""
        return not self.problems and all(p.action == "copied" for p in self.pieces)

    def to_json(self) -> dict[str, Any]:
        return {"segments": [{"name": p.name, "action": p.action, "bytes": p.bytes, "entries": p.entries,
                              "reason": p.reason} for p in self.pieces], "complete": self.complete,
                "problems": [problem.to_json() for problem in self.problems]}


@dataclass(frozen=True, slots=True)
class FillReport(RepairReport):
    """The report of a repair with sources. `problems` are still those of the input."""

    filled: tuple[Filled, ...]
    missing: tuple[Missing, ...]
    notes: tuple[str, ...]

    @property
    def complete(self) -> bool:
        """Whether the output has all that the log is known to have had."""
        return not self.missing

    def to_json(self) -> dict[str, Any]:
        return {**RepairReport.to_json(self), "filled": list(map(asdict, self.filled)),
                "missing": list(map(asdict, self.missing)), "notes": list(self.notes)}


@dataclass(frozen=True, slots=True)
class _CopyPlan:
    """How much of a file to copy, and whether the log continues after it."""

    action: str
    bytes: int
    entries: int
    reason: str
    goes_on: bool


def repair(directory: str | os.PathLike[str], out: str | os.PathLike[str], *,
           sources: Iterable[str | os.PathLike[str]] = (), backups: Backups = NO_BACKUPS,
           flushed_until: Callable[[], int | None] = lambda: None) -> RepairReport:
    """Copy the intact prefix of the log in `directory` to `out`, which must be empty or not exist.

    Index chunks are not copied, because they are rebuilt from the segments. The positions of consumers are. Raises
    NotFound, InvalidArgument, MissingKey, DiskError, and with sources LogLocked.

    Args:
        sources: Backups, archives or directories of other members to fill the log from. The result is a FillReport.
        backups: Reads the backups in the sources that are repositories.
        flushed_until: Returns a timestamp after which no write of the log's tablet is flushed, or None.
    """
    names = [arguments.path(source) for source in arguments.items(sources, "sources", "a list of paths")]
    with OfflineLog(directory) as log, contextlib.ExitStack() as locks:
        require_finished(log)
        try:
            if names:
                _exclude_writers(log.path, locks)
            report = _fill(log, out, names, backups, flushed_until, locks) if names \
                else _copy_prefix(log, out, locks)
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
            if (manifest := _manifest_of(log)) is not None:
                replace_file(os.path.join(target, kinds.FORMER_MANIFEST.name), encode_manifest(manifest), verbatim=True)
        _restrict_files(target, log)
        sync_path(target)
        remove_manifest(target, Disk())
    return report


def require_finished(log: OfflineLog) -> None:
    if log.manifest is not None and log.manifest.synced.sequence == UNFINISHED_SEQUENCE:
        raise InvalidArgument("this is the output of an unfinished repair", path=log.path,
                              advice="repair the original log again")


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


def _manifest_of(log: OfflineLog) -> LogManifest | None:
    """An incomplete output has its input's, so that it can be repaired again until it is opened for writing."""
    return log.manifest or read_log_manifest(log.path, kinds.FORMER_MANIFEST.name)


def _copy_prefix(log: OfflineLog, out: str | os.PathLike[str], locks: contextlib.ExitStack) -> RepairReport:
    target = _prepare(log.path, out, locks)
    pieces = []
    copied: list[tuple[SegmentCheck, _CopyPlan]] = []
    files = [file for file in log.check() if file.surveyed.verdict != "leftover"]
    tablet_id = corrected_tablet_id(log.path, [file.segment for file in files if file.segment is not None])
    for file, plan in _plans(files, log):
        piece = FileOutcome(file.name, plan.action, plan.bytes, plan.entries, plan.reason)
        if plan.action != "left out":
            _copy_segment(file, plan, target)
            copied.append((file, plan))
            if _correct_tablet_id(_copy_path(file, target), tablet_id) and plan.action == "copied":
                piece = replace(piece, action="repaired", reason="the tablet id in its header was corrupt")
        pieces.append(piece)
    for file, plan in copied[:-1]:
        if plan.action == "cut":
            _add_footer(file, plan, target)
    return RepairReport(tuple(pieces), tuple(log.problems))


def recorded_ends(log: OfflineLog) -> KnownEnds:
    if (manifest := _manifest_of(log)) is None:
        return KnownEnds()
    end = manifest.acknowledged
    has_start = any(file.sequence == manifest.first_sequence for file in log.members)
    first_index = manifest.first_index or (None if has_start else 1)
    if not end.sequence or not end.op_index:
        return KnownEnds(first_index)
    return KnownEnds(first_index, OpId(end.term, end.op_index), end.writer_id or None, end.sequence)


def _fill(log: OfflineLog, out: str | os.PathLike[str], sources: list[str], backups: Backups,
          flushed_until: Callable[[], int | None], locks: contextlib.ExitStack) -> FillReport:
    with contextlib.ExitStack() as stack:
        own, key = own_files(log.path), key_for_reading(log.path)
        plan = plan_from_sources(own, dict.fromkeys(sources, True), backups, recorded_ends(log), flushed_until, stack)
        target = _prepare(log.path, out, locks, sources)
        pieces = {file.name: FileOutcome(file.name, "left out", 0, 0, file.left_out or "") for file in log.check()}
        for draft in plan.drafts:
            write_segment(draft, path := os.path.join(target, name := segment_name(draft.sequence)), key, Disk())
            pieces.pop(os.path.basename(draft.own.path) if draft.own else name, None)
            action = "cut" if draft.sequence == plan.cut_sequence else "copied" if is_unchanged(draft) else "repaired"
            reason = "" if draft.own is draft.model else "its header was replaced" if draft.own else "it was lost"
            pieces[name] = FileOutcome(name, action, os.path.getsize(path), draft.entries, reason)
        return FillReport(tuple(pieces[name] for name in sorted(pieces)), tuple(log.problems), tuple(plan.filled()),
                          tuple(plan.missing), tuple(plan.notes))


def _plans(files: list[SegmentCheck], log: OfflineLog) -> Iterator[tuple[SegmentCheck, _CopyPlan]]:
    """Decide about each file of a log that has been read."""
    has_commits = any(file.tally.commits for file in log.members)
    stopped: str | None = None
    previous: SegmentCheck | None = None
    last: OpId | None = None
    for file in files:
        if stopped is not None or file.left_out is not None or file.is_unused:
            yield file, _CopyPlan("left out", 0, 0, stopped or file.left_out or file.report().detail, True)
            continue
        if file.segment is None:
            # Kudu skips a blank file. If it held a segment, the next one does not continue the copy.
            plan = _CopyPlan("left out", 0, 0, file.problems()[0].detail, file.report().status == "blank")
        elif reason := break_before(file, previous, last):
            plan = _CopyPlan("left out", 0, 0, reason, False)
        else:
            plan = _plan(file, has_commits)
            previous, last = file, file.tally.last_replicate or last
        yield file, plan
        if not plan.goes_on:
            stopped = f"it follows {file.name}, where the intact part of the log ends"


def break_before(file: SegmentCheck, previous: SegmentCheck | None, last: OpId | None) -> str | None:
    """Say why a segment does not continue the `previous` one and the `last` operation, if it does not."""
    if previous is None:
        return None
    assert file.segment is not None and previous.segment is not None
    if file.segment.sequence != previous.segment.sequence + 1:
        return f"segment {previous.segment.sequence + 1} is missing before it"
    first = file.tally.first_replicate
    if is_other_history(previous, file):
        return "it is from another history of the log"
    if last is not None and first is not None and first.index > last.index + 1:
        return f"operations {last.index + 1} to {first.index - 1} are missing before it"
    return None


def _plan(file: SegmentCheck, has_commits: bool) -> _CopyPlan:
    """Decide how much of a segment to copy."""
    assert file.segment is not None and file.end is not None
    end, entries = file.end, file.tally.entries
    if file.tally.jumps:
        # The batch with the jump and all after it are left out: the operations before them are missing.
        before, after, offset = file.tally.jumps[0]
        return _CopyPlan("cut", offset, 0, f"operations {before + 1} to {after - 1} are missing in it", False)
    if file.lacks_footer:
        # The next segment's first index shows a lost REPLICATE, but nothing shows a lost COMMIT.
        return _CopyPlan("cut", end.offset, entries, "it has no footer although others follow", not has_commits)
    if end.status in ("ok", "zero_tail"):
        return _CopyPlan("copied", file.segment.file_size, entries, "", True)
    is_complete = False
    with contextlib.suppress(OSError), file.segment.readable() as segment:      # A sector may be unreadable.
        is_complete = (end.offset == segment.end_offset and segment.closed) \
            or segment.is_corrupt_footer(end.offset, entries)
    return _CopyPlan("cut", end.offset, entries, end.detail, is_complete)


def _copy_path(file: SegmentCheck, target: str) -> str:
    """A file that was renamed gets back the name that its header implies."""
    return os.path.join(target, f"wal-{file.sequence:09d}")


def _copy_segment(file: SegmentCheck, plan: _CopyPlan, target: str) -> None:
    assert file.segment is not None and file.end is not None
    with file.segment.readable() as segment:
        # Copy only the checked part of an unclosed segment, because a writer may still be appending.
        _copy(segment, _copy_path(file, target), plan.bytes if segment.closed else min(plan.bytes, file.end.offset),
              plan.bytes)


def _correct_tablet_id(path: str, tablet_id: bytes) -> bool:
    """Flip the wrong bits of a copy's tablet id, which also works in ciphertext. Returns whether there were any."""
    with open_segment(path, ignore_footer=True) as copy:
        if (found := copy.header.tablet_id) == tablet_id:
            return False
        start = content_offset(copy.cipher)
        offset = start + copy.read(start, copy.first_offset - start).index(found)
    with open(path, "r+b") as file:
        stored = os.pread(file.fileno(), len(found), offset)
        os.pwrite(file.fileno(), bytes(a ^ b ^ c for a, b, c in zip(stored, found, tablet_id, strict=True)), offset)
        os.fsync(file.fileno())
    return True


def _add_footer(file: SegmentCheck, plan: _CopyPlan, target: str) -> None:
    """Close the copy of a segment that has lost only its footer. Readers would otherwise suspect missing entries."""
    footer = footer_bytes(file.tally.entries, file.tally.min_replicate_index, file.tally.max_replicate_index)
    with open_segment(_copy_path(file, target)) as copy:
        rewrite_segment(copy, plan.bytes, [footer], Disk())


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


def _copy(segment: Segment, target: str, size: int, total: int) -> None:
    """Durably copy a segment's first `size` bytes, padded with zeros to `total`.

    The segment may be unlinked already.
    """
    try:
        with open(target, "xb") as writer:
            at = 0
            while at < size:
                part = os.pread(segment.fd, min(size - at, _COPY_BYTES), at)
                if not part:
                    raise Truncated(f"the file became shorter than {size} bytes while it was copied", path=segment.path)
                writer.write(part)
                at += len(part)
            writer.truncate(total)
            writer.flush()
            os.fsync(writer.fileno())
    except OSError as error:
        raise DiskError(f"cannot copy to {target}: {error.strerror}", path=segment.path) from error
