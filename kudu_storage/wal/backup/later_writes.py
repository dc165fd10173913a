"""Tells whether a backup's log was written after the backup, because the backup itself was put to use."""
from kudu_storage._native.wal import EntryTally
from kudu_storage.errors import BlankSegment, CorruptionError
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.wal.backup.manifest import LogEnd, fingerprint
from kudu_storage.wal.reader import list_segments, open_segment


def was_written(log_directory: str, end: LogEnd, *, is_tablet: bool) -> bool:
    """Return whether the log may hold operations that it lacked at `end`. Raises MissingKey, DiskError or OSError.

    Opening a backup for writing changes its files, and may add a NO_OP to a tablet's log. Neither counts.
    """
    if not is_dir(log_directory) or fingerprint(log_directory) == end.fingerprint:
        return False
    reaches_back = True     # whether the NO_OPs seen so far directly follow `end`
    for file in reversed(list_segments(log_directory)):
        tally = EntryTally()
        try:
            with open_segment(file.path) as segment:
                for chunk in segment.scan():
                    tally.add(chunk)
        except BlankSegment:
            continue
        except CorruptionError:
            # A writer begins a new segment, so in those of the backup this is decay, which the next backup repairs.
            return file.sequence is None or file.sequence > end.sequence or not reaches_back
        if tally.last_replicate is None or tally.min_replicate_index is None:
            continue
        if tuple(tally.last_replicate) == tuple(end.last):
            return tally.max_timestamp != end.timestamp
        if file.sequence == end.sequence and tally.last_replicate.index < end.last.index and not segment.closed:
            return not reaches_back     # Its tail has decayed, since a truncation would have closed it.
        if not is_tablet or tally.ops_by_type.keys() != {"NO_OP"} or tally.min_replicate_index <= end.last.index:
            return True
        reaches_back = tally.min_replicate_index == end.last.index + 1
    return not reaches_back
