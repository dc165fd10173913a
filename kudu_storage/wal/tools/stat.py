"""Statistics of a log: entries by type, sizes, compression and rate. Read-only. Corruption ends a segment and is
reported.
"""
import os
from dataclasses import dataclass, field
from typing import Any

from kudu_storage._native.wal import EntryTally
from kudu_storage.common.hybrid_time import to_micros
from kudu_storage.wal.consumer_positions import ConsumerLag, consumer_files, lags_of
from kudu_storage.wal.report import Problem, SegmentReport
from kudu_storage.wal.tools.offline_log import OfflineLog


@dataclass(slots=True)
class LogStat:
    """Totals over all segments. `batch_sizes` maps a bucket's upper bound (2**n - 1 bytes, decompressed) to its batch
    count.

    `file_bytes` is the size of the files, `stored_bytes` that of the entries as stored, and `data_bytes` that after
    decompression. With `problems`, the totals cover only what could be read.
    """

    segments: list[SegmentReport] = field(default_factory=list)
    file_bytes: int = 0
    stored_bytes: int = 0
    data_bytes: int = 0
    entries: int = 0
    replicates: int = 0
    commits: int = 0
    batches: int = 0
    single_entry_batches: int = 0
    mixed_batches: int = 0
    replaced: int = 0
    largest_batch_bytes: int = 0
    ops_by_type: dict[str, int] = field(default_factory=dict)
    batch_sizes: dict[int, int] = field(default_factory=dict)
    min_timestamp: int | None = None
    max_timestamp: int | None = None
    consumers: dict[str, ConsumerLag] = field(default_factory=dict)
    problems: list[Problem] = field(default_factory=list)

    def add(self, report: SegmentReport, tally: EntryTally | None) -> None:
        """Add one segment to the totals."""
        self.segments.append(report)
        self.file_bytes += report.bytes
        if tally is None:
            return
        for name in ("stored_bytes", "data_bytes", "entries", "replicates", "commits", "batches",
                     "single_entry_batches", "mixed_batches"):
            setattr(self, name, getattr(self, name) + getattr(tally, name))
        self.replaced += tally.backward_jumps
        self.largest_batch_bytes = max(self.largest_batch_bytes, tally.largest_batch_bytes)
        _add_counts(self.ops_by_type, tally.ops_by_type)
        _add_counts(self.batch_sizes, tally.batch_sizes)
        if tally.min_timestamp is not None and tally.max_timestamp is not None:
            self.min_timestamp = min(self.min_timestamp or tally.min_timestamp, tally.min_timestamp)
            self.max_timestamp = max(self.max_timestamp or 0, tally.max_timestamp)

    @property
    def compression_ratio(self) -> float | None:
        """Decompressed bytes divided by stored bytes."""
        return self.data_bytes / self.stored_bytes if self.stored_bytes else None

    @property
    def ops_per_second(self) -> float | None:
        """The number of REPLICATEs divided by the time between the smallest and the largest timestamp."""
        if self.min_timestamp is None or self.max_timestamp is None:
            return None
        micros = to_micros(self.max_timestamp) - to_micros(self.min_timestamp)
        return (self.replicates - 1) * 1e6 / micros if micros > 0 else None

    def to_json(self) -> dict[str, Any]:
        return {
            "segments": [s.to_json() for s in self.segments], "file_bytes": self.file_bytes,
            "stored_bytes": self.stored_bytes, "data_bytes": self.data_bytes,
            "compression_ratio": self.compression_ratio, "entries": self.entries, "replicates": self.replicates,
            "commits": self.commits, "ops_by_type": self.ops_by_type, "batches": self.batches,
            "single_entry_batches": self.single_entry_batches, "mixed_batches": self.mixed_batches,
            "largest_batch_bytes": self.largest_batch_bytes,
            "batch_sizes": {str(size): self.batch_sizes[size] for size in sorted(self.batch_sizes)},
            "index_steps_back": self.replaced, "ops_per_second": self.ops_per_second,
            "consumers": {name: lag._asdict() for name, lag in self.consumers.items()},
            "problems": [problem.to_json() for problem in self.problems],
        }

    def lines(self) -> list[str]:
        """Return the statistics as lines of text."""
        ratio, rate = self.compression_ratio, self.ops_per_second
        out = [f"segments      {len(self.segments)}, {self.file_bytes} bytes",
               f"entries       {self.entries}: {self.replicates} REPLICATE, {self.commits} COMMIT",
               *(f"  {name:<18}{self.ops_by_type[name]}" for name in sorted(self.ops_by_type)),
               f"batches       {self.batches}: {self.single_entry_batches} with one entry, {self.mixed_batches} mixed",
               f"entry bytes   {self.stored_bytes} stored, {self.data_bytes} decompressed"
               + (f", ratio {ratio:.2f}" if ratio else ""),
               f"steps back    {self.replaced} (operations that replace older ones)"]
        if rate:
            out.append(f"rate          {rate:.1f} operations/s by their timestamps")
        out += [f"consumer      {name}: next index {lag.position}, {lag.lag} entries behind"
                for name, lag in self.consumers.items()]
        out.append("batch sizes   decompressed bytes, up to")
        out += [f"  {size:>12}  {self.batch_sizes[size]}" for size in sorted(self.batch_sizes)]
        return out


def stat(path: str | os.PathLike[str]) -> LogStat:
    """Read a log directory or one segment file. Raises NotFound, DiskError. Corruption is recorded in the result."""
    result = LogStat()
    with OfflineLog(path) as log:
        for file in log.check():
            result.add(file.report(), file.tally if file.left_out is None else None)
        result.problems = log.corruption
    if os.path.isdir(path):
        held = [(s.min_index, s.max_index) for s in result.segments if s.min_index and s.max_index] or [(1, 0)]
        result.consumers = lags_of(consumer_files(os.fspath(path)), held[0][0], held[-1][1])
    return result


def _add_counts[Key: (str, int)](total: dict[Key, int], more: dict[Key, int]) -> None:
    for key, count in more.items():
        total[key] = total.get(key, 0) + count
