"""Reads one directory of segments. A remote one is downloaded file by file, and only as far as needed."""
import contextlib
import os
import shutil
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from pathlib import Path
from typing import Final

from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.common.limits import MIB
from kudu_storage.errors import CorruptionError, MissingKey, NotFound, Unsupported
from kudu_storage.fs.files.checked_json import decode_checked
from kudu_storage.fs.files.layout import ARCHIVED_KEYS, segment_name, segment_sequence
from kudu_storage.fs.files.presence import exists, is_file
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.wal.archive.history.choice import CHOSEN, parse_choice
from kudu_storage.wal.archive.latest import LATEST, parse_latest
from kudu_storage.wal.archive.layout import CONSUMERS, parse_timeline
from kudu_storage.wal.archive.outline import Outline
from kudu_storage.wal.archive.owner import OWNER, Owner, parse_owner
from kudu_storage.wal.archive_record import read_record
from kudu_storage.wal.manifest import Position, read_log_manifest
from kudu_storage.wal.reader import Segment, open_segment
from kudu_storage.wal.survey import is_all_zeros

OnDownload = Callable[[int, int], None]
# What a reader meets in a segment whose bytes have changed. A header has no checksum, and may then ask for anything.
SPOILT: Final = (CorruptionError, Unsupported)
UNREADABLE: Final = (*SPOILT, NotFound, FileNotFoundError)      # A listed segment may have expired since.
_END_BYTES: Final = 1 << 16     # of each end of a remote segment, which nearly always hold its header and its footer


class StoredTimeline:
    """A timeline of an archive, or any other directory with segments of one log. Raises DiskError.

    Attributes:
        runs: The numbers of its segments, as ascending ranges.
        promised: The segment that it is known to have reached, or that its log had.
        acknowledged: For the log's own directory, how far it was written. Otherwise None.
        lacks_key: Whether a segment could not be decrypted.
        original: The surviving directory of whose segments it has copies, or None.
    """

    def __init__(self, location: Location, scratch: Callable[[], Path], on_download: OnDownload) -> None:
        self.location, self.name = location, location.name
        self.number = (parse_timeline(location.name) or ("", 1))[1]
        # It is read before the listing, which then has that segment although the log goes on.
        self.latest = parse_latest(self._read(LATEST))
        self.runs = _runs_of(_names_in(location))
        # It is read after the listing, so that it has the truncations before those segments.
        self.owner, self.choice = parse_owner(self._read(OWNER)), parse_choice(self._read(CHOSEN))
        self.promised = max(self.latest.sequence if self.latest else 0, self.owner.closed_sequence if self.owner else 0)
        self.acknowledged: Position | None = None
        self.lacks_key = False
        self.original: Path | None = None
        self._scratch, self._on_download = scratch, on_download
        self._local = location if isinstance(location, Path) else None
        self._outlines: dict[int, Outline | None] = {}

    @classmethod
    def surviving(cls, directory: Path, tablet_id: str, archived: list[StoredTimeline]) -> StoredTimeline:
        """Return what a log's own directory has beyond the archive. Its older segments need not be intact."""
        manifest = read_log_manifest(directory)
        own = cls(directory, lambda: directory, lambda *_: None)
        own.name, own.number = f"{tablet_id}.surviving", max((timeline.number for timeline in archived), default=0) + 1
        own.owner, own.acknowledged = Owner.of(str(directory), "", 0), manifest.acknowledged if manifest else Position()
        own.promised, last = own.acknowledged.sequence, own.last
        while own.has(last) and is_all_zeros(own.path_of(last)):        # It was preallocated, and never used.
            last -= 1
        shared = max((timeline.last for timeline in archived if own.has(timeline.last) and timeline.last < last
                      and own.outline(timeline.last) in (None, timeline.outline(timeline.last))), default=0)
        record = read_record(directory)
        for timeline in archived:       # If one copy of the last archived segment cannot be read, the other stands in.
            if record and record.timeline == timeline.name and timeline.owner is not None \
                    and timeline.owner.truncations == own.owner.truncations:
                timeline.original = directory
            if record and (record.timeline, record.sequence) == (timeline.name, timeline.last) \
                    and own.has(timeline.last):
                if (outline := own.outline(timeline.last)) is None:
                    shared = timeline.last if own.promised <= last else shared
                elif (outline.writer_id, outline.size_bytes) == (record.writer_id, record.size_bytes):
                    timeline._outlines[timeline.last] = timeline.outline(timeline.last) or outline
        own.runs = [kept for run in own.runs if (kept := range(max(run.start, shared + 1), min(run.stop, last + 1)))]
        return own

    @cached_property
    def positions(self) -> dict[str, int] | None:
        """Those of the log's consumers, or None if none were archived or their file is corrupt."""
        return decode_checked(self._read(CONSUMERS), dict)

    def _read(self, name: str) -> bytes:
        return (self.location / name).read_bytes() if is_file(self.location / name) else b""

    @property
    def is_surviving(self) -> bool:
        return self.acknowledged is not None

    @property
    def directory_id(self) -> str:
        """That of its owner, or an empty string if it is unknown."""
        return "" if self.owner is None else self.owner.directory_id

    @property
    def last(self) -> int:
        """The number of its last segment, or 0."""
        return self.runs[-1][-1] if self.runs else 0

    def sequences(self) -> Iterator[int]:
        return (sequence for run in self.runs for sequence in run)

    def run_until(self, sequence: int) -> range:
        """Return the last consecutive numbers that it has at or below `sequence`, which may be none."""
        count = bisect_right(self.runs, sequence, key=lambda run: run.start)
        return range(self.runs[count - 1].start, min(self.runs[count - 1].stop, sequence + 1)) if count else range(0)

    def has(self, sequence: int) -> bool:
        return sequence in self.run_until(sequence)

    def name_of(self, sequence: int) -> str:
        return str(self.location / segment_name(sequence))

    def path_of(self, sequence: int) -> str:
        """Return the local path of a segment that the timeline has."""
        path = self._directory() / segment_name(sequence)
        if not isinstance(self.location, Path) and not exists(path):
            with (self.location / path.name).open("rb") as source, path.open("wb") as target:
                shutil.copyfileobj(source, target, MIB)
            self._on_download(sequence, self.last)
        return str(path)

    def outline(self, sequence: int) -> Outline | None:
        """Describe a segment that the timeline has. Returns None if it is corrupt, gone, or its key is missing."""
        if sequence not in self._outlines:
            self._outlines[sequence] = None
            try:
                with self._open_ends(sequence) as segment:
                    self._outlines[sequence] = Outline.of(segment)
            except MissingKey:
                self.lacks_key = True
            except UNREADABLE:
                pass
        return self._outlines[sequence]

    def end_of(self, sequence: int) -> int:
        """Return the hybrid time at which a segment was closed. If that cannot be read, its file's time stands in."""
        if (outline := self.outline(sequence)) is not None and outline.end_timestamp:
            return outline.end_timestamp
        return from_micros(int((self.location / segment_name(sequence)).stat().st_mtime * 1e6))

    def _open_ends(self, sequence: int) -> Segment:
        """Open a segment, of which a closed one may lack all but its header and its footer."""
        name = segment_name(sequence)
        if not isinstance(self.location, Path) and not exists(self._directory() / name):
            ends = self._directory() / f".{name}"
            with (self.location / name).open("rb", _END_BYTES) as source, ends.open("wb") as target:
                target.write(source.read(_END_BYTES))
                target.seek(source.seek(max(source.seek(0, os.SEEK_END) - _END_BYTES, target.tell())))
                target.write(source.read())
            try:
                with contextlib.suppress(*SPOILT):
                    segment = open_segment(ends)
                    if segment.closed and segment.first_offset <= _END_BYTES:
                        return segment
                    segment.close()
            finally:
                ends.unlink()
        return open_segment(self.path_of(sequence))

    def _directory(self) -> Path:
        if self._local is None:
            self._local = self._scratch()
            (self._local / ARCHIVED_KEYS).mkdir()
            for key in (self.location / ARCHIVED_KEYS).iterdir():
                if not key.name.startswith("."):
                    (self._local / ARCHIVED_KEYS / key.name).write_bytes(key.read_bytes())
        return self._local


def _names_in(location: Location) -> Iterator[str]:
    if isinstance(location, Path):
        with os.scandir(location) as entries:
            yield from (entry.name for entry in entries)
    else:
        yield from (file.name for file in location.iterdir())


def _runs_of(names: Iterable[str]) -> list[range]:
    runs: list[range] = []
    for sequence in sorted(filter(None, map(segment_sequence, names))):
        start = runs.pop().start if runs and runs[-1].stop >= sequence else sequence
        runs.append(range(start, sequence + 1))
    return runs
