"""Finds the timeline of an archive that a log continues, and copies segments into it. Does blocking I/O.

- No segment or key of an archive is changed or replaced.
- A log continues a timeline only if that has no other version of its segments, and none beyond its last one.
- The key of an encrypted segment is in the timeline before the segment is.
- Only an intact segment is copied. Archiving stops at any other, so log GC keeps it and all that follow.
"""
import itertools
import os
import posixpath
import re
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Final

from google.protobuf.message import DecodeError

from kudu_storage.common.limits import SEGMENT_HEADER_BYTES_MAX
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, DiskError, MissingKey
from kudu_storage.fs.files.checked_json import encode_checked
from kudu_storage.fs.files.encryption import HEADER_BYTES, MAGIC, FileCipher, apply_cipher, content_offset
from kudu_storage.fs.files.layout import ARCHIVED_KEYS, segment_name, segment_sequence
from kudu_storage.fs.files.permissions import Permissions
from kudu_storage.fs.files.server_keys import DirectoryKey
from kudu_storage.fs.instance import Instance, instance_bytes
from kudu_storage.wal.archive.latest import LATEST, Latest, parse_latest
from kudu_storage.wal.archive.layout import CONSUMERS, EXPIRED, key_name, temporary_name, timeline_name
from kudu_storage.wal.archive.log_origin import ORIGIN, Origin
from kudu_storage.wal.archive.owner import OWNER, Claim
from kudu_storage.wal.archive.stores import Store, pieces_of
from kudu_storage.wal.archive.verification import require_intact
from kudu_storage.wal.reader import HEADER_MAGIC, MAGIC_AND_LENGTH_BYTES, Segment, is_segment_name
from kudu_storage.wal.segment_writers import continues, writer_of

_TAIL_BYTES: Final = 256        # the footer with its time, and the end of the last entry
_LINE_BYTES: Final = 64
_RIVALS_MAX: Final = 64

Opener = Callable[[int], AbstractContextManager[Segment]]


class Timeline:
    """One history of a log in an archive. Its directory need not exist. One thread uses it at a time."""

    def __init__(self, store: Store, tablet_id: str, number: int, key: DirectoryKey | None) -> None:
        self.number = number
        self.name = timeline_name(tablet_id, number)
        self.tablet_id = tablet_id
        self._store = store
        self._key = key
        self._has_key = key is None

    def exists(self) -> bool:
        return self._store.is_dir(self.name)

    def has(self, sequence: int) -> bool:
        return bool(self.sizes(range(sequence, sequence + 1)))

    def sizes(self, sequences: range) -> dict[int, int]:
        """Return the sizes of those segments that it has."""
        names = {segment_name(sequence): sequence for sequence in sequences}
        return {names[name]: size for name, size in self._store.sizes(self.name, list(names), sequences.stop).items()}

    def latest_sequence(self) -> int:
        """Return a segment that it has reached, or 0."""
        latest = parse_latest(self._line(LATEST))
        return 0 if latest is None else latest.sequence

    def first_unexpired(self) -> int:
        """Return the segment below which all were deleted on purpose, or 0."""
        found = re.match(rb"wal-([0-9]{9,18})\s", self._line(EXPIRED))
        return 0 if found is None else int(found[1])

    def _line(self, name: str) -> bytes:
        if not self._store.sizes(self.name, [name]):
            return b""
        return self._store.read(posixpath.join(self.name, name), 0, _LINE_BYTES)

    def is_empty(self) -> bool:
        return not any(map(is_segment_name, self._store.names(self.name)))

    def is_pruned_through(self, sequence: int) -> bool:
        """Return whether it was begun, and has neither this segment nor any earlier one."""
        names = self._store.names(self.name)
        return (OWNER in names or LATEST in names) and all(
            number > sequence for number in filter(None, map(segment_sequence, names)))

    def shared_with(self, sizes: dict[int, int], open_local: Opener) -> set[int] | None:
        """Return which of a log's closed segments it has, or None unless the log continues it.

        Args:
            sizes: The sizes of those segments, by their consecutive sequence numbers.
        """
        first, last = min(sizes), max(sizes)
        stored = self.sizes(range(max(first - 1, 1), last + 2))
        if last + 1 in stored:
            return None
        shared = stored.keys() & sizes.keys()
        if not shared:      # Log GC has removed all that was archived, or this is another history.
            with open_local(first) as segment:
                return shared if first - 1 in stored and self._precedes(segment) else None
        # The newest segment shows the history. Only a truncation changes an older one, which makes it shorter.
        newest = max(shared)
        for sequence in shared:
            if sequence == newest or stored[sequence] != sizes[sequence]:
                with open_local(sequence) as segment:
                    if not self._is_copy(segment, stored[sequence]):
                        return None
        return shared

    def add(self, segment: Segment, note_progress: Callable[[], None]) -> bool:
        """Copy a closed segment, unless it is there. Returns False if another one has or claims its number.

        Raises CorruptionError.
        """
        def content() -> Iterator[bytes]:
            for _, piece in pieces_of(segment):
                note_progress()
                yield piece

        require_intact(segment, self.tablet_id, note_progress)
        model = Permissions.of(segment.fd)
        self._add_key(model)
        name = segment_name(segment.sequence)
        tail = os.pread(segment.fd, _TAIL_BYTES, max(segment.file_size - _TAIL_BYTES, 0))
        if self._store.add(self.name, name, temporary_name(name, tail), content, model):
            return True
        size = self._store.sizes(self.name, [name]).get(name)
        return size is not None and self._is_copy(segment, size)

    def note_latest(self, segment: Segment) -> None:
        """Record that the timeline reaches a segment, so that readers notice if its end is lost (latest.py)."""
        writer = writer_of(segment.header)
        data = Latest(segment.sequence, 0 if writer is None else writer.id).to_bytes()
        self._store.replace(self.name, LATEST, temporary_name(LATEST, b""), data, Permissions.of(segment.fd))

    def note_origin(self, log_directory: str) -> None:
        if not self._store.sizes(self.name, [ORIGIN]):
            data = Origin.of(log_directory, is_encrypted=self._key is not None).to_bytes()
            self._store.replace(self.name, ORIGIN, temporary_name(ORIGIN, data), data)

    def note_positions(self, positions: dict[str, int]) -> None:
        self._store.replace(self.name, CONSUMERS, temporary_name(CONSUMERS, b""), encode_checked(positions))
        self._store.prepare(self.name)

    def _add_key(self, model: Permissions) -> None:
        """Clones need not exclude each other here, because the name is a digest of the content."""
        if self._key is not None and not self._has_key:
            directory, name = posixpath.join(self.name, ARCHIVED_KEYS), key_name(self._key.wrapped)
            data = instance_bytes(Instance(name[:32], "archive", self._key.wrapped))
            if not self._store.sizes(directory, [name]).get(name):
                self._store.prepare(directory)
                self._store.replace(directory, name, temporary_name(name, data), data, model)
            self._store.prepare(directory)      # This makes the name durable.
            self._has_key = True

    # -- comparing -----------------------------------------------------------------------------------------------------
    def _read(self, sequence: int, offset: int, size: int) -> bytes:
        return self._store.read(posixpath.join(self.name, segment_name(sequence)), offset, size)

    def _is_copy(self, segment: Segment, size: int) -> bool:
        """Compare the header and the end of a segment with those of its archived file of `size` bytes."""
        start = content_offset(segment.cipher)      # A key rotation rewrites what comes before.
        tail = max(size - _TAIL_BYTES, start)
        ranges = (start, segment.first_offset - start), (tail, size - tail)
        if size == segment.file_size:
            return all(self._read(segment.sequence, at, count) == os.pread(segment.fd, count, at)
                       for at, count in ranges)
        if size != segment.end_offset:
            return False
        # A full disk left it without a footer. Recovery has added one since, and a new file key with it.
        try:
            cipher = self._cipher_of(segment.sequence)
        except (MissingKey, CorruptionError):
            return False
        return all(apply_cipher(cipher, self._read(segment.sequence, at, count), at) == segment.read(at, count)
                   for at, count in ranges)

    def _cipher_of(self, sequence: int) -> FileCipher | None:
        if self._key is None or not (start := self._read(sequence, 0, HEADER_BYTES)).startswith(MAGIC):
            return None
        return self._key.server_key.cipher_of(start)

    def _precedes(self, segment: Segment) -> bool:
        """Return whether the archived segment before this one is of the same history."""
        header = self._header_of(segment.sequence - 1)
        if header is not None:
            return continues(header, segment.header)
        if self._key is None:
            return False
        # After a key rotation the header cannot be read here. Readers, which have both keys, check it.
        names = self._store.names(posixpath.join(self.name, ARCHIVED_KEYS))
        return any(not name.startswith(".") and name != key_name(self._key.wrapped) for name in names)

    def _header_of(self, sequence: int) -> pb.LogSegmentHeaderPB | None:
        try:
            cipher = self._cipher_of(sequence)
            offset = content_offset(cipher)
            start = apply_cipher(cipher, self._read(sequence, offset, MAGIC_AND_LENGTH_BYTES), offset)
            size = int.from_bytes(start[len(HEADER_MAGIC):], "little")
            if not start.startswith(HEADER_MAGIC) or not 0 < size <= SEGMENT_HEADER_BYTES_MAX:
                return None
            offset += MAGIC_AND_LENGTH_BYTES
            return pb.LogSegmentHeaderPB.FromString(apply_cipher(cipher, self._read(sequence, offset, size), offset))
        except (MissingKey, CorruptionError, DecodeError):
            return None


def choose_timeline(store: Store, tablet_id: str, key: DirectoryKey | None, known_number: int, sizes: dict[int, int],
                    open_local: Opener, claim: Claim, above: int = 0) -> tuple[Timeline, set[int] | None]:
    """Return the newest timeline that a log continues and the segments that it has, or else an empty one and None.

    Args:
        known_number: The highest number that an earlier listing of the archive has shown, or 0.
        sizes, open_local: As for `Timeline.shared_with()`.
        claim: Makes the timeline that of the log's branch. Those of other branches are passed over.
        above: Timelines up to this number are left to a clone of the log.
    """
    unused = next(timeline for number in itertools.count(max(known_number, above) + 1)
                  if not (timeline := Timeline(store, tablet_id, number, key)).exists())
    existing = [Timeline(store, tablet_id, number, key) for number in range(unused.number - 1, above, -1)]
    for timeline in existing:
        shared = timeline.shared_with(sizes, open_local)
        if shared is not None and claim.take(timeline.name):
            return timeline, shared
        if claim.owns(timeline.name):       # An older one may seem to fit, although it has truncated operations.
            break
    for number in range(existing[0].number if existing else unused.number, unused.number + _RIVALS_MAX):
        timeline = Timeline(store, tablet_id, number, key)
        if timeline.is_empty() and claim.take(timeline.name):
            return timeline, None
    raise DiskError(f"other copies of the log keep taking each new timeline of {tablet_id}")
