"""Compares an archive with what a log has recorded of it. Read-only.

An archive is recognized by its segments, so it may be moved or mounted elsewhere. A directory of segments is listed
only if it lacks the recorded one.
"""
import os

from kudu_storage.errors import DiskError
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.wal.archive.layout import parse_timeline
from kudu_storage.wal.archive.owner import Claim
from kudu_storage.wal.archive.stores import Store
from kudu_storage.wal.archive.timelines import Timeline
from kudu_storage.wal.archive_record import ArchiveRecord
from kudu_storage.wal.way_out import reset_advice


def is_recorded(store: Store, location: str, record: ArchiveRecord, first_sequence: int, directory: str) -> bool:
    """Return False for a new archive at another location. `first_sequence` is the log's first segment.

    Raises DiskError if the recorded location lacks the archive, as an empty mount point does.
    """
    if (parsed := parse_timeline(record.timeline)) is None:     # Nothing has been archived yet.
        return True
    timeline = Timeline(store, *parsed, None)
    if timeline.has(record.sequence):
        return True
    if (latest := timeline.latest_sequence()) > record.sequence and timeline.has(latest):
        return True     # The recorded segment has expired.
    if not _is_same_place(location, record.location):
        return False
    if timeline.is_pruned_through(record.sequence):
        # Users may delete the segments that precede their oldest backup. An unmounted disk has no timeline.
        return True
    # It may have lost only its last segments, which the log can give it again.
    if not timeline.sizes(range(max(first_sequence - 1, 1), record.sequence)):
        raise DiskError(f"the archive lacks {record.timeline}/{segment_name(record.sequence)}, so it is not mounted, "
                        "or was emptied or replaced", path=location,
                        advice=f"mount or restore it; to begin a new one, use {reset_advice(directory)}, and take a "
                               "backup")
    return True


def _is_same_place(location: str, other: str) -> bool:
    return location == other or (os.path.isabs(location) and os.path.realpath(location) == os.path.realpath(other))


def first_missing(store: Store, record: ArchiveRecord, chosen: Timeline, first_sequence: int,
                  claim: Claim) -> int | None:
    """Return the first segment after the recorded one that has left the log without reaching the archive."""
    parsed = parse_timeline(record.timeline)
    if parsed is None or parsed[0] != chosen.tablet_id or parsed[1] >= chosen.number:
        return None
    end = record.sequence + 1
    for number in range(parsed[1], chosen.number + 1):      # An earlier release archives without recording it.
        timeline = Timeline(store, chosen.tablet_id, number, None)
        if end >= first_sequence or (number > parsed[1] and claim.is_foreign(timeline.name)):
            continue
        if timeline.has(end) or end < timeline.first_unexpired():
            end = max(end, timeline.latest_sequence()) + 1
            while end < first_sequence and timeline.has(end):
                end += 1
    return end if end < first_sequence else None
