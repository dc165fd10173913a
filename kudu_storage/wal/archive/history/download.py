"""Downloads archived segments for a tool that reads local files."""
import contextlib
import os
from bisect import bisect_left
from collections.abc import Iterator

from kudu_storage.common.hybrid_time import AHEAD_US_MAX, TIMESTAMP_MAX, from_micros
from kudu_storage.errors import NotFound
from kudu_storage.fs.files.layout import segment_sequence
from kudu_storage.fs.files.scratch import scratch_directory
from kudu_storage.fs.object_stores.paths import root_of
from kudu_storage.wal.archive.history.stored_timeline import SPOILT, StoredTimeline
from kudu_storage.wal.archive.layout import parse_timeline
from kudu_storage.wal.log_inspection import first_entries


@contextlib.contextmanager
def downloaded(url: str, since: int | None, until: int | None) -> Iterator[str]:
    """Yield a local copy of a segment, or of a timeline's segments that may have operations between two hybrid times.

    The URL of an archive stands for its only timeline. Raises NotFound, InvalidArgument, MissingKey or OSError.
    """
    place = root_of(url)
    only = segment_sequence(place.name)
    with scratch_directory() as scratch:
        timeline = StoredTimeline(place if only is None else place.parent, lambda: scratch, lambda *_: None)
        below = [] if timeline.runs else [path for path in place.iterdir() if parse_timeline(path.name)]
        if len(below) == 1:
            timeline = StoredTimeline(below[0], lambda: scratch, lambda *_: None)
        if not timeline.has(timeline.last if only is None else only):
            raise NotFound("there is no log here", path=str(place),
                           advice=", ".join(map(str, below)) or "the archive's URL with /TABLET_ID after its path")
        if only is not None:
            yield timeline.path_of(only)
            return
        wanted = set(map(timeline.path_of, _between(timeline, since, until)))
        for probed in {str(path) for path in scratch.glob("wal-*")} - wanted:
            os.unlink(probed)
        yield str(scratch)


def _between(timeline: StoredTimeline, since: int | None, until: int | None) -> list[int]:
    """No write is further ahead of its successors than the largest error of a clock."""
    sequences, margin = list(timeline.sequences()), from_micros(AHEAD_US_MAX)
    places = range(len(sequences))

    def first_time(place: int) -> int:
        times = (first_entries(timeline.path_of(sequences[later])).min_timestamp for later in places[place:])
        return next(filter(None, times), TIMESTAMP_MAX)

    with contextlib.suppress(*SPOILT):      # The tool then reads all, and reports the corrupt one.
        first = 0 if since is None else max(bisect_left(places, since - margin, key=first_time) - 1, 0)
        end = len(places) if until is None else bisect_left(places, until + margin, key=first_time)
        return sequences[first:max(end, first + 1)]
    return sequences
