"""The steps with which `kudu-storage repair` fixes a stopped log in place. Planning them only reads.

- A file is linked into set-aside/ before it is replaced or removed. So nothing is destroyed, and only the segments that
  change need room.
- Segments change newest first, and the manifest last. So the oldest hole closes last, and after a kill the log is still
  refused, or has its final segments.
- A log has no gap, so it keeps either the entries before its first hole or those after its last one. Readers would
  take a placeholder for an entry.
"""
import contextlib
import dataclasses
import os
import shutil
from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.common.disk_errors import is_loss
from kudu_storage.common.hybrid_time import now
from kudu_storage.common.opid import OpId
from kudu_storage.errors import (
    CorruptionError,
    DiskError,
    InvalidArgument,
    KuduStorageError,
    NewerVersion,
)
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.kinds import Place, kind_of
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.files.server_keys import key_for_reading
from kudu_storage.fs.files.verdict import FileState, State
from kudu_storage.fs.object_stores.paths import address_prefix
from kudu_storage.fs.roots import single_root
from kudu_storage.fs.set_aside import link_aside
from kudu_storage.wal.anchors import AnchorRegistry
from kudu_storage.wal.archive_record import UNKNOWN, write_record
from kudu_storage.wal.consumer_positions import ConsumerPositions, consumer_files, consumer_names
from kudu_storage.wal.fill.copies import NO_BACKUPS, Backups, own_files
from kudu_storage.wal.fill.output import is_unchanged, write_segment
from kudu_storage.wal.fill.plan import FillPlan, plan_from_sources
from kudu_storage.wal.fill.report import KnownEnds
from kudu_storage.wal.fill.runs import Draft
from kudu_storage.wal.lineage import Truncation, announce_truncation
from kudu_storage.wal.log_files import heal, record_format, small_faults, verdict_of
from kudu_storage.wal.log_inspection import surveyed
from kudu_storage.wal.log_recovery import recover
from kudu_storage.wal.manifest import UNFINISHED_SEQUENCE, LogManifest, read_log_manifest, remove_manifest
from kudu_storage.wal.report import operations_text
from kudu_storage.wal.segment_check import SegmentCheck
from kudu_storage.wal.segment_writers import writer_id_of
from kudu_storage.wal.tools.lost_key import has_lost_key
from kudu_storage.wal.tools.offline_log import OfflineLog, is_other_history
from kudu_storage.wal.way_out import archives_of, lost_key_advice, planned_advice

Keep = Literal["oldest", "newest"]
_REWRITTEN: Final = ".kudutmp.repaired."


class Step(NamedTuple):
    """One change. `run` returns the directory into which it has set files aside, if any.

    Attributes:
        losses: What it gives up, as objects of that verb.
        needs_restore: Whether it gives up so much that only a restore is worth advising.
        opens_store: Whether it takes the store's locks itself.
    """

    text: str
    run: Callable[[Disk], str | None]
    losses: Sequence[str] = ()
    needs_restore: bool = False
    opens_store: bool = False


class Remainder(NamedTuple):
    """What a log can go on with. It has no plan if that is nothing."""

    plan: FillPlan | None = None
    indexes: range = range(0)

    @property
    def drafts(self) -> list[Draft]:
        return [] if self.plan is None else self.plan.drafts


class LogRepair:
    """A log that was read to its end. `stack` keeps the sources open. Raises as `kudu_storage.repair()`.

    With `reads_archive`, the archive that the log records is a source too, if it is a directory. Unless the log
    `is_alone` in its store, a source may have only the others.

    Attributes:
        sources: Each source, with whether it must have this log.
        is_broken: Whether segments have problems.
        first_index, last_index, last_term: What the log is known to have had. The first may be unknown.
        synced_index: The last operation that was synced before a crash, or 0 if the log was closed.
    """

    def __init__(self, directory: str, sources: Sequence[str], stack: contextlib.ExitStack, *, is_alone: bool = True,
                 backups: Backups = NO_BACKUPS, flushed_until: Callable[[], int | None] = lambda: None,
                 reads_archive: bool = True) -> None:
        self._directory, self._stack, self._backups, self._flushed_until = directory, stack, backups, flushed_until
        recorded = filter(os.path.isdir, archives_of(single_root(directory)) if reads_archive else ())
        self.sources = {**dict.fromkeys(recorded, False), **{
            source: is_alone or not (os.path.isdir(source) or address_prefix(source)) for source in sources}}
        self._faults = small_faults(verdict_of(directory))
        with OfflineLog(directory, to_come=True) as log:
            require_finished(log)
            self._ends, self._files = _recorded_ends(log), list(log.check())
            self.synced_index = log.manifest.synced.op_index if log.manifest and not log.manifest.closed else 0
            self._members, self.is_broken = log.members, bool(log.problems) or not _opens(directory)
        for file in self._files:
            if isinstance(file.open_error, DiskError | NewerVersion) and not is_loss(file.open_error):
                raise file.open_error
        last_ids = [*(file.tally.last_replicate for file in self._members), self._ends.last]
        self.last_term = max((one.term for one in last_ids if one), default=0)
        self.last_index = max((one.index for one in last_ids if one), default=0)
        own = [file for file in self._files if file.left_out is None]
        self.first_index = self._ends.first_index or next((file.tally.min_replicate_index for file in own), None)

    def take_ends(self, ends: KnownEnds) -> None:
        """Let the sources fill a log of which nothing is left, not even its manifest."""
        assert ends.last is not None
        self._ends, self.first_index, (self.last_term, self.last_index) = ends, ends.first_index, ends.last

    def oldest_plan(self) -> FillPlan:
        plan = self._remainder(0, self._ends.first_index).plan
        assert plan is not None
        return plan

    def remainders(self, *, first_index: int | None = None) -> list[Remainder]:
        """Return the oldest entries that have no gap, and then the newest if they are others.

        With `first_index`, the sources also supply the operations from there on that log GC has removed.
        """
        oldest, start, previous, last = self._remainder(0, first_index or self._ends.first_index), None, None, None
        for file in self._members:
            if previous is None or previous.problems() or not _continues(file, previous, last):
                start = file.sequence
            previous, last = file, file.tally.last_replicate or last
        has_more = start is not None and oldest.plan is not None and oldest.plan.cut_sequence is not None
        return [oldest, self._remainder(start or 0, None)] if has_more else [oldest]

    def after_last_hole(self) -> Remainder:
        """Return the entries from the last bad batch on. A tablet's would lack the schema changes before them."""
        sequences = [file.sequence for file in self._members if file.problems() and file.sequence]
        return self._remainder(sequences[-1], None, after_hole=True) if sequences else Remainder()

    def _remainder(self, first_sequence: int, first_index: int | None, *, after_hole: bool = False) -> Remainder:
        own = own_files(self._directory, {file.file.path for file in self._files
                                          if file.left_out is not None or (file.sequence or 0) < first_sequence})
        ends = dataclasses.replace(self._ends, first_index=first_index)
        plan = plan_from_sources(own, self.sources, self._backups, ends, self._flushed_until, self._stack,
                                 after_hole=after_hole)
        history = plan.history()
        return Remainder(plan, range(history.first, history.last + 1) if history else range(0))

    def losses(self, kept: Remainder) -> list[str]:
        """Name the operations that the log has had, and that a remainder lacks."""
        missing = [] if kept.plan is None else kept.plan.missing
        if not kept.indexes:
            is_known = missing or self.last_index or kept.plan is None
            return [f"all that the log had ({operations_text(self.first_index, self.last_index)})"] * bool(is_known)
        first, end, lost = kept.indexes.start, kept.indexes.stop, []
        if first > (self.first_index or (1 if kept.drafts[0].sequence > (self._files[0].sequence or 0) else first)):
            lost.append(operations_text(self.first_index, first - 1))
        if later := [one.last_index for one in missing if (one.last_index or end) >= end]:
            lost.append(operations_text(end, None if None in later else max(self.last_index, *filter(None, later))))
        elif any(draft.sequence == self._ends.sequence and draft.writer is not None
                 and self._ends.writer_id not in (None, draft.writer.id) for draft in kept.drafts):
            lost.append("the other history that the manifest records")
        return [f"{text} of the log" for text in lost]

    def small_steps(self) -> list[Step]:
        """Return the step for a log whose segments have no problem, if it needs one."""
        leftovers = [file.file.path for file in self._files if file.left_out is not None]
        if not leftovers and not self._faults:
            return []
        return [Step(self._text(leftovers), lambda disk: self._run(None, leftovers, disk))]

    def step(self, kept: Remainder) -> Step:
        """Return the step after which the log has this remainder."""
        staying = {draft.own.path for draft in kept.drafts if draft.own is not None and self._stays(draft)}
        going = [file.file.path for file in self._files if file.file.path not in staying]
        filled = [] if kept.plan is None else [str(one) for one in kept.plan.filled()]
        text = f"keep {operations_text(kept.indexes[0], kept.indexes[-1])}" if kept.indexes else "empty the log"
        return Step("\n  ".join([self._text(going, text), *filled]), lambda disk: self._run(kept, going, disk),
                    self.losses(kept))

    def _text(self, going: Sequence[str], *more: str) -> str:
        names = [os.path.basename(path) for path in going]
        aside = [f"set aside {names[0]}" + (f" and {len(names) - 1} more" if names[1:] else "")] if names else []
        mended = (f"replace {os.path.basename(fault.path)}, which is {fault.state.value}" for fault in self._faults)
        return f"{self._directory}: " + "; ".join([*more, *aside, *mended])

    def _stays(self, draft: Draft) -> bool:
        return draft.own is not None and is_unchanged(draft) and draft.own.name_sequence == draft.sequence

    def _run(self, kept: Remainder | None, going: Sequence[str], disk: Disk) -> str | None:
        directory = self._directory
        _remove(directory, disk, kinds.TEMPORARY)
        new = {os.path.join(directory, segment_name(draft.sequence)): self._write(draft, disk)
               for draft in ([] if kept is None else kept.drafts) if not self._stays(draft)}
        bad = [fault for fault in self._faults if fault.state is not State.MISSING]
        aside = link_aside(directory, [*going, *(fault.path for fault in bad)], disk) if going or bad else None
        if kept is not None:
            self._announce(kept, disk)
            _remove(directory, disk, kinds.INDEX)
        # The oldest hole closes last, so a killed repair leaves a log that is refused.
        for path in sorted({*going, *new}, reverse=True):
            if path in new:
                disk.rename(new[path], path)
            else:
                disk.unlink(path)
            disk.sync_dir(directory)
        _settle(directory, bad, disk, forgets_ends=kept is not None)
        return aside

    def _write(self, draft: Draft, disk: Disk) -> str:
        path = os.path.join(self._directory, f"{_REWRITTEN}{draft.sequence}")
        write_segment(draft, path, key_for_reading(self._directory), disk)
        for file in self._members[-1:]:
            shutil.copymode(file.file.path, path)
        return path

    def _announce(self, kept: Remainder, disk: Disk) -> None:
        """Record the loss of the newest entries as a truncation, so that an archive and a backup follow the log."""
        if (kept_index := kept.indexes.stop - 1 if kept.indexes else 0) < self.last_index:
            sequence = kept.drafts[-1].sequence if kept.drafts else 0
            writer_ids = {writer_id_of(file.segment.header) for file in self._members
                          if file.segment is not None and file.segment.sequence >= sequence}
            announce_truncation(self._directory, Truncation(
                now(), kept_index, self.last_index, sequence, tuple(sorted({*writer_ids, self._ends.writer_id or 0}))),
                disk)


def require_finished(log: OfflineLog) -> None:
    if log.manifest is not None and log.manifest.synced.sequence == UNFINISHED_SEQUENCE:
        raise InvalidArgument("this is the output of an unfinished repair", path=log.path,
                              advice="repair the original log again")


def manifest_of(log: OfflineLog) -> LogManifest | None:
    """An incomplete output of `wal repair` has its input's, so that it can be repaired again until it is written."""
    return log.manifest or read_log_manifest(log.path, kinds.FORMER_MANIFEST.name)


def _recorded_ends(log: OfflineLog) -> KnownEnds:
    if (manifest := manifest_of(log)) is None:
        return KnownEnds()
    end = manifest.acknowledged
    has_start = any(file.sequence == manifest.first_sequence for file in log.members)
    first_index = manifest.first_index or (None if has_start else 1)
    if not end.sequence or not end.op_index:
        return KnownEnds(first_index)
    return KnownEnds(first_index, OpId(end.term, end.op_index), end.writer_id or None, end.sequence)


def _continues(file: SegmentCheck, previous: SegmentCheck, last: OpId | None) -> bool:
    """Return whether a segment continues the `previous` one and the `last` operation."""
    first = file.tally.first_replicate
    return file.sequence == (previous.sequence or 0) + 1 and not is_other_history(previous, file) \
        and (last is None or first is None or first.index <= last.index + 1)


def _opens(directory: str) -> bool:
    try:
        with surveyed(directory, None):
            return True
    except CorruptionError:
        return False


def _remove(directory: str, disk: Disk, kind: kinds.FileKind) -> None:
    for name in os.listdir(directory):
        if kind_of(Place.LOG, name) is kind:
            disk.unlink(os.path.join(directory, name))


def _settle(directory: str, bad: Sequence[FileState], disk: Disk, *, forgets_ends: bool) -> None:
    """Make the small files again, as opening does."""
    consumers = [kinds.CONSUMER.path(directory, name) for name in consumer_names(directory)]
    for fault in bad:
        if fault.kind is kinds.ARCHIVE:     # The log still has an archive.
            write_record(directory, UNKNOWN, disk)
        elif fault.kind is not kinds.CONSUMER or fault.state is State.UNREADABLE:
            disk.unlink(fault.path)
    for path in consumers:      # Only their files will name them.
        if not exists(path):
            disk.close(disk.open(path, os.O_WRONLY | os.O_CREAT))
    disk.sync_dir(directory)
    if forgets_ends:
        remove_manifest(directory, disk)
    heal(directory, disk, is_quiet=True)
    recovered = recover(directory, disk)
    ConsumerPositions(directory, AnchorRegistry(), disk, recovered.first_index, recovered.last.index + 1)
    record_format(directory, disk)


def plain_log_steps(directory: str, sources: Sequence[str], keep: Keep | None, stack: contextlib.ExitStack,
                    backups: Backups = NO_BACKUPS) -> list[Step]:
    repair = LogRepair(directory, sources, stack, backups=backups)
    if not repair.is_broken:
        return repair.small_steps()
    remainders = repair.remainders()
    oldest, newest = remainders[0], remainders[-1]
    if repair.losses(oldest) and (longer := repair.after_last_hole()).indexes:
        newest = max(newest, longer, key=lambda one: (one.indexes.stop, len(one.indexes)))
    if keep is None:
        keep = "oldest" if _is_better(oldest.indexes, newest.indexes, repair, directory) else "newest"
    return [repair.step(oldest if keep == "oldest" else newest)]


def _is_better(oldest: range, newest: range, repair: LogRepair, directory: str) -> bool:
    """A gap after the synced end is a power loss. Otherwise the entries count that some consumer has yet to read."""
    needed = repair.first_index or 0
    with contextlib.suppress(OSError):
        needed = max(needed, min((file.number for file in consumer_files(directory).values()), default=0))
    older_count, newer_count = (len(range(max(one.start, needed), one.stop)) for one in (oldest, newest))
    return repair.synced_index in oldest or older_count > newer_count or not newest


def advise_log(error: KuduStorageError, directory: str) -> None:
    """Let an error that has stopped a plain log name its way out, if a repair has anything to do."""
    with contextlib.suppress(KuduStorageError, OSError), contextlib.ExitStack() as stack:
        if has_lost_key(directory, kinds.LOG_KEY):
            error.advice = lost_key_advice(single_root(directory))
        elif error.fault == "disk" and not isinstance(error, NewerVersion) \
                and (steps := plain_log_steps(directory, (), None, stack)):
            error.advice = planned_advice(single_root(directory), steps[0].losses,
                                          is_encrypted=key_for_reading(directory) is not None)
            if verdict_of(directory).is_emptied:
                error.advice = f"create=True to begin a new log; or {error.advice}"
