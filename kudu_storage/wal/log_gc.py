"""Log GC: removes the segments of an open log that are no longer needed (W5).

Called under the log's mutex. retention.py decides what may be removed; this module removes the files.

- All segments of a plan leave the log in one step, before the first file is removed. So readers, anchors and consumers
  have the same first index wherever log GC fails or is killed. The next log GC removes the leftover files.
- Files are removed oldest first, each durably before the next, so a crash leaves no gap.
- A retained operation is durable before any segment leaves the log. A power loss could otherwise leave no segment.
- Automatic log GC inspects old segments only up to the first that stays, so its result may not list all that do.
"""
import contextlib
import errno
import functools
import itertools
import time
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, replace

from kudu_storage._native.base import Disk
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import DiskError
from kudu_storage.fs.files.presence import status_of
from kudu_storage.wal.anchors import AnchorRegistry
from kudu_storage.wal.closed_segments import ClosedSegments, LazySegmentList
from kudu_storage.wal.log_index import remove_below
from kudu_storage.wal.log_reader import LogReading
from kudu_storage.wal.log_sync import sync_log
from kudu_storage.wal.manifest import read_log_manifest, record_start
from kudu_storage.wal.retention import ArchiveFacts, GcPlan, GcResult, RetentionPolicy, SegmentFacts, plan_gc
from kudu_storage.wal.segment_list import SegmentList
from kudu_storage.wal.survey import NEWEST_INSPECTED

_is_automatic = ContextVar("is_automatic_log_gc", default=False)


@contextlib.contextmanager
def automatic_gc() -> Iterator[None]:
    """Mark this thread's log GC as automatic. It then inspects old segments only as far as it needs to."""
    token = _is_automatic.set(True)
    try:
        yield
    finally:
        _is_automatic.reset(token)


def newest_of(segments: SegmentList) -> list[SegmentFacts]:
    """Return the segments that opening has inspected anyway, oldest first."""
    return list(itertools.islice(reversed(segments), NEWEST_INSPECTED))[::-1]


@dataclass(frozen=True, slots=True)
class Collector:
    """Removes the segments that are no longer needed.

    Its methods take `segments`, all segments of the log, and `end_index`, the last operation, which a restart needs.
    """

    anchors: AnchorRegistry
    policy: RetentionPolicy
    reading: LogReading
    disk: Disk
    is_synced: bool     # Each entry is synced before it is acknowledged.
    archive_facts: Callable[[], ArchiveFacts | None] | None = None

    def retaining(self, count: int) -> Collector:
        """Return a collector that also retains the newest `count` segments."""
        least, most = max(count, self.policy.segments_min), max(count, self.policy.segments_max)
        return replace(self, policy=replace(self.policy, segments_min=least, segments_max=most))

    def plan(self, segments: SegmentList, end_index: int) -> GcPlan:
        """Return what could be removed now. A new anchor may still change that."""
        plan_of = functools.partial(
            plan_gc, anchors=self.anchors.holders(), durable_index=end_index, now_micros=time.time_ns() // 1000,
            archive=None if self.archive_facts is None else self.archive_facts())
        count = 2 if _is_automatic.get() and isinstance(segments, LazySegmentList) else len(segments)
        # Old segments are inspected only up to the first that stays.
        while (skipped := len(segments) - count - NEWEST_INSPECTED) > 0:
            oldest = list(itertools.islice(segments, count))
            policy = replace(self.policy, segments_min=max(self.policy.segments_min - skipped, 1))
            plan = plan_of(oldest + newest_of(segments), policy=policy)
            if any(facts.first_index for facts in oldest[len(plan.remove):]):
                return plan
            count *= 2
        return plan_of(list(segments), policy=self.policy)

    def collect(self, segments: SegmentList, end_index: int, closed: ClosedSegments) -> GcResult:
        """Remove the unneeded segments. Raises as Log.gc()."""
        leftovers = self.leftovers(segments)
        plan = self._binding_plan(segments, end_index)
        if plan.remove:
            self._advance(plan.keep[0].sequence, closed)
            self.reading.collected(plan.keep[0].sequence)
        self._remove([*leftovers, *plan.remove], plan.first_kept_index or 0)
        self.free_slots(plan, closed)
        return GcResult(len(leftovers) + len(plan.remove), sum(leftovers.values()) + plan.bytes, plan.blocked_by,
                        plan.keep)

    def leftovers(self, segments: SegmentList) -> dict[int, int]:
        """Return the sizes of the files that an earlier log GC has left, by sequence number, oldest first."""
        sizes, sequence = {}, next((facts.sequence for facts in segments), 0)
        while (sequence := sequence - 1) > 0 and (status := status_of(self.reading.path_of(sequence))) is not None:
            sizes[sequence] = status.st_size
        return dict(sorted(sizes.items()))

    def remove_leftovers(self, segments: SegmentList) -> None:
        """Call it before the open log is recovered, which would take them back. Raises as Log.gc()."""
        self._remove(list(self.leftovers(segments)))

    def free_slots(self, plan: GcPlan, closed: ClosedSegments) -> None:
        """Shrink the log index. It may be due although no segment was, after a failure or an earlier release."""
        if plan.first_kept_index is not None and plan.first_kept_index > max(closed.freed_index, 1):
            remove_below(self.reading.path, plan.first_kept_index, self.disk)
            closed.freed_index = plan.first_kept_index

    def _binding_plan(self, segments: SegmentList, end_index: int) -> GcPlan:
        """Plan log GC and raise the anchor floor, so that no new anchor can invalidate the plan."""
        while True:
            plan = self.plan(segments, end_index)
            if plan.remove and not self._retains_durable(plan):     # It may fail, so it precedes the floor.
                sync_log(self.reading.path, self.reading.writer, self.disk)
            if not plan.remove or plan.first_kept_index is None:
                return plan
            if self.anchors.raise_floor(plan.first_kept_index) is None:
                return plan

    def _retains_durable(self, plan: GcPlan) -> bool:
        if self.is_synced or (manifest := read_log_manifest(self.reading.path)) is None:
            return self.is_synced
        synced = manifest.synced
        return synced.sequence >= plan.keep[0].sequence and synced.op_index >= (plan.first_kept_index or 0)

    def _advance(self, first_sequence: int, closed: ClosedSegments) -> None:
        """Make the log begin with this segment."""
        closed.forget_below(first_sequence)

    def _remove(self, sequences: list[int], first_kept_index: int = 0) -> None:
        """Durably remove the files of the oldest segments."""
        if sequences:
            record_start(self.reading.path, sequences[-1] + 1, first_kept_index, self.disk)
            self._sync_directory()      # The previous log GC may have ended between a removal and its sync.
        for sequence in sequences:
            try:
                self.disk.unlink(self.reading.path_of(sequence))
            except DiskError as error:
                if error.errno != errno.ENOENT:
                    raise
            self._sync_directory()

    def _sync_directory(self) -> None:
        try:
            self.disk.sync_dir(self.reading.path)
        except DiskError as error:
            if is_shortage(error):      # The directory could not be opened, so no sync has failed.
                raise
            self.reading.writer.poison(error.errno or errno.EIO)
            raise self.reading.writer.poisoned() from error
