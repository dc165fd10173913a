"""Reads a log to its end: passes each segment's chunks to a ReplayDriver, and classifies how the segment ends.

One thread reads, verifies and decompresses (segment_feed), while this one applies. Both run native code without the
GIL, and pass chunks of about 1 MiB through a short queue, so memory is bounded whatever the log's size.
"""
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from kudu_storage._native.base import interruptible
from kudu_storage._native.wal import BatchChunk
from kudu_storage.tablet.bootstrap.log.driver import ReplayDriver
from kudu_storage.tablet.bootstrap.log.found import FoundLog
from kudu_storage.tablet.bootstrap.log.segment_feed import ScannedSegment, SegmentFeed
from kudu_storage.wal.report import Problem, SegmentReport
from kudu_storage.wal.segment_end import classify_end, unreadable_end

# Called after each chunk with (bytes read, bytes in all, row operations applied).
Progress = Callable[[int, int, int], None]
# Called with each chunk that the replay has taken, so that a replica learns the rest of its log in the same pass.
Observe = Callable[[BatchChunk], None]


@dataclass(frozen=True, slots=True)
class SegmentOps:
    """The outcomes of one segment's operations during replay."""

    applied: int            # operations applied
    pending: int            # operations pending at the segment's end
    replaced: int           # operations voided by a later term
    failed: int             # row operations that their COMMIT calls failed
    ignored: int            # row operations that changed nothing
    flushed: int            # row operations whose COMMIT was rewritten by a restart: they are in flushed stores
    unknown: int            # row operations on rows whose content this log does not tell
    orphan_commits: int     # COMMITs whose operation is older than this log

    def phrases(self) -> Iterator[str]:
        """Describe each non-zero count."""
        yield f"{self.applied} applied"
        for value, words in (
            (self.pending, "pending"), (self.replaced, "replaced"), (self.failed, "rows failed"),
            (self.ignored, "rows ignored"), (self.flushed, "rows in flushed stores"),
            (self.unknown, "rows not determined by this log"), (self.orphan_commits, "commits of older operations"),
        ):
            if value:
                yield f"{value} {words}"


class ReadSegment(NamedTuple):
    report: SegmentReport
    ops: SegmentOps


def read_log(driver: ReplayDriver, log: FoundLog, progress: Progress | None = None,
             observe: Observe | None = None) -> list[ReadSegment]:
    """Feed the entire log to the driver, and return its segments. Problems are added to the driver's."""
    read: list[ReadSegment] = []
    feed = SegmentFeed(log.segments)
    feed.start()
    done, size_bytes = 0, log.size_bytes
    before = driver.replayer.counts
    try:
        for item in feed.items():
            if isinstance(item, ScannedSegment):
                segment, before = _end_segment(driver, log, item, before)
                read.append(segment)
                done += log.segments[item.number].file_size
                continue
            number, chunk, offset = item
            interruptible.check()
            driver.feed(chunk, number)
            if observe is not None and driver.replayer.problem is None:
                observe(chunk)
            if progress is not None:
                counts = driver.replayer.counts
                progress(done + offset, size_bytes,
                         counts["rows_inserted"] + counts["rows_updated"] + counts["rows_deleted"])
    finally:
        feed.close()
    return read


def _end_segment(driver: ReplayDriver, log: FoundLog, scanned: ScannedSegment, before: dict[str, int]
                 ) -> tuple[ReadSegment, dict[str, int]]:
    """`before`: the replayer's counts at the segment's beginning; the current ones are returned, too."""
    segment, replayer = log.segments[scanned.number], driver.replayer
    counts = replayer.counts
    delta = {name: counts[name] - before[name] for name in counts}
    if scanned.error is not None:
        end = unreadable_end(segment, scanned.scanner, delta["entries"], scanned.error)
    else:
        end = classify_end(segment, scanned.scanner, delta["entries"], driver.take_malformed(scanned.number))
    driver.problems += end.problems
    if scanned.number < len(log.segments) - 1 and end.status == "torn_tail":
        driver.problems.append(Problem(
            "torn_tail", segment.sequence, end.offset,
            f"the segment has no footer although others follow: {end.detail}",
            "compare its last operation with the next segment's first one"))
    if end.lossy:
        replayer.stop()
    indexes = replayer.tally.take_index_range()
    report = SegmentReport(
        sequence=segment.sequence, path=segment.path, entries=delta["entries"],
        replicates=delta["replicates"], commits=delta["commits"], bytes=segment.file_size, codec=segment.codec_name,
        footer=segment.closed, min_index=indexes[0] if indexes else None, max_index=indexes[1] if indexes else None,
        status=end.status, detail="; ".join(filter(None, [end.detail, *segment.notes])), seconds=scanned.seconds)
    ops = SegmentOps(
        applied=delta["ops_applied"], pending=replayer.window.pending_count, replaced=delta["replaced"],
        failed=delta["rows_failed"], ignored=delta["rows_ignored"], flushed=delta["rows_flushed"],
        unknown=delta["rows_unknown"], orphan_commits=delta["orphan_commits"])
    return ReadSegment(report, ops), counts
