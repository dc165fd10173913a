"""Opens log segments for reading: lists a log's files, parses headers and footers, and classifies a scan's end.

The rules are Kudu's (consensus/log_util.cc, log_reader.cc; docs/formats/wal.md). Read-only. May not touch: rows,
tablets, anything that writes. Invariants:
- A segment counts as closed only if its last 12 bytes carry the footer magic. Any other segment is scanned.
- A length from the file is checked against its limit and the file's size before it is used.
- Nothing here decides what to do about corruption. It is reported with its position and what is intact before it.
"""
import itertools
import os
import re
import resource
import struct
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal, NamedTuple

lazy from google.protobuf.message import DecodeError, Message

from kudu_storage._native.wal import BatchChunk, EntryTally, SegmentScanner, find_entry_header, read_batch_at
from kudu_storage.common.limits import SEGMENT_HEADER_BYTES_MAX
from kudu_storage.common.protos import message_class, unknown_fields
from kudu_storage.errors import (
    BadFormat,
    BlankSegment,
    Contradiction,
    CorruptionError,
    DiskError,
    ForeignFile,
    InternalError,
    KuduStorageError,
    LimitExceeded,
    MissingSegment,
    NewerVersion,
    NotFound,
    RenamedSegment,
    Truncated,
    Unsupported,
)
from kudu_storage.fs.files.encryption import HEADER_BYTES, FileCipher, apply_cipher, cipher_of, content_offset, read_at
from kudu_storage.fs.files.pb_records import undecryptable
from kudu_storage.fs.files.presence import exists
from kudu_storage.wal.manifest import WAY_OUT, Position
from kudu_storage.wal.report import Problem, error_class, operations_text
from kudu_storage.wal.segment_writers import continues

HEADER_MAGIC: Final = b"kudulogf"
FOOTER_MAGIC: Final = b"closedls"
MAGIC_AND_LENGTH_BYTES: Final = 12
CODEC_NAMES: Final = {1: "NO_COMPRESSION", 2: "SNAPPY", 3: "LZ4", 4: "ZLIB"}

_U32: Final = struct.Struct("<I")
_CODEC_FIELD: Final = 9
_SPARE_DESCRIPTORS: Final = 16
_SEQUENCE = re.compile(r"wal-([0-9]{1,18})\Z")
_REPAIR: Final = "kudu-storage wal repair --out DIR copies what is intact"


class SegmentFile(NamedTuple):
    """A file that Kudu would treat as a segment. `sequence` comes from its name, and is None if that is not a number.
    """

    path: str
    sequence: int | None


def list_segments(directory: str | os.PathLike[str]) -> list[SegmentFile]:
    """Return the segment files in a log directory, by sequence number. Raises NotFound, DiskError.

    As in Kudu, a segment's name is "wal", one dash and a suffix. Hidden files (preallocated segments that are not
    renamed yet) and index chunks do not count.
    """
    root = os.fspath(directory)
    try:
        names = os.listdir(root)
    except (FileNotFoundError, NotADirectoryError) as error:
        raise NotFound("the log directory does not exist", path=root) from error
    except OSError as error:
        raise DiskError(f"cannot list the log directory: {error.strerror}", path=root) from error
    found = [SegmentFile(os.path.join(root, name), sequence_of_name(name)) for name in names if is_segment_name(name)]
    return sorted(found, key=lambda f: (f.sequence is None, f.sequence or 0, f.path))


def was_removed(file: SegmentFile) -> bool:
    """Return whether a listed file is gone, because its log is in use and log GC or a truncation removed it."""
    return not exists(file.path, follow_symlinks=False)


def is_segment_name(name: str) -> bool:
    """Return whether Kudu treats a file of this name as a segment."""
    parts = name.split("-")
    return not name.startswith(".") and len(parts) == 2 and parts[0] == "wal"


def sequence_of_name(name: str) -> int | None:
    """Return the sequence number in a segment file's name, or None if it has none."""
    match = _SEQUENCE.match(os.path.basename(name))
    return int(match.group(1)) if match else None


@dataclass(slots=True)
class Segment:
    """An open segment. It owns its descriptor: close it, or use it as a context manager.

    Attributes:
        header: The LogSegmentHeaderPB.
        footer: The LogSegmentFooterPB of a closed segment, otherwise None.
        first_offset, end_offset: The range of the file that holds entries.
        codec: Kudu's CompressionType number.
        notes: Oddities that are not errors.
        cipher: The cipher of an encrypted segment.
        synced: How far its log is known to be synced (wal/survey.py).
    """

    path: str
    fd: int
    header: Any
    footer: Any | None
    first_offset: int
    end_offset: int
    file_size: int
    codec: int
    notes: tuple[str, ...] = field(default=())
    cipher: FileCipher | None = None
    synced: Position = field(default_factory=Position)
    _released: tuple[int, ...] | None = field(default=None, init=False, repr=False)     # the file's identity

    @property
    def sequence(self) -> int:
        """The sequence number in the header (which has no checksum; see `renamed`)."""
        return int(self.header.sequence_number)

    @property
    def name_sequence(self) -> int | None:
        """The sequence number in the file's name."""
        return sequence_of_name(self.path)

    @property
    def closed(self) -> bool:
        return self.footer is not None

    @property
    def v1(self) -> bool:
        """Whether entry headers have 12 bytes and no compressed length, as in Kudu 1.2 and older."""
        return bool(self.header.HasField("DEPRECATED_major_version"))

    @property
    def entry_header_bytes(self) -> int:
        return 12 if self.v1 else 16

    @property
    def codec_name(self) -> str:
        return CODEC_NAMES[self.codec]

    def __enter__(self) -> Segment:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        fd, self.fd = self.fd, -1       # in this order: a second close() would be another file's
        if fd >= 0:
            os.close(fd)

    def leaves_room_for(self, segment_count: int) -> bool:
        """Return whether the process can open this many more segments, and still a few other files."""
        return self.fd + segment_count + _SPARE_DESCRIPTORS < resource.getrlimit(resource.RLIMIT_NOFILE)[0]

    def release_if_scarce(self) -> None:
        """Give up the descriptor of a segment with a footer, if the process uses half of its limit on them.

        The segment is then read through readable(). Only an open descriptor outlasts log GC, so the reader of a log
        that may be in use first checks with leaves_room_for() whether it can keep them all.
        """
        # A file gets the lowest free descriptor, so its number shows how many were in use.
        if self.closed and self.fd >= resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2:
            self._released = _identity(self.fd)
            self.close()

    @contextmanager
    def readable(self) -> Iterator[Segment]:
        """Yield this segment, or an open copy of it if it was released. Raises NotFound or DiskError."""
        if self._released is None:
            yield self
            return
        gone = NotFound("the segment was removed or replaced while the log was being read", path=self.path,
                        advice="reading the log again, or raising the limit on open files (ulimit -n)")
        try:
            fd = _open_file(self.path)
        except NotFound:
            raise gone from None
        with replace(self, fd=fd) as reopened:
            if _identity(fd) != self._released:
                raise gone
            yield reopened

    def read(self, offset: int, size: int) -> bytes:
        """Return the plaintext of a range of the file. Raises Truncated or OSError."""
        return _read_exactly(self.fd, offset, size, self.cipher)

    def find_entry(self, offset: int) -> int | None:
        """Return the first position from `offset` on that looks like an entry header, or None."""
        return find_entry_header(self.fd, offset, self.file_size, self.v1, self.cipher)

    def scanner(self, first_offset: int | None = None, *, whole: bool = False) -> SegmentScanner:
        """Return a native scanner of all entries, or of those from the entry header at `first_offset` on.

        With `whole`, anything before `end_offset` that is not an entry counts as corruption, as in a closed segment.
        """
        return SegmentScanner(self.fd, first_offset=self.first_offset if first_offset is None else first_offset,
                              end_offset=self.end_offset, file_size=self.file_size, codec=self.codec, v1=self.v1,
                              closed=self.closed or whole, cipher=self.cipher)

    def scan(self, target_bytes: int = 1 << 20) -> Iterator[BatchChunk]:
        """Yield all entries in chunks. Ends normally where Kudu would; on corruption, raises after the intact entries.
        """
        scanner = self.scanner()
        batches = 0
        while (chunk := scanner.next_chunk(target_bytes)) is not None:
            batches += len(chunk)
            yield chunk
        error = self.error_of(scanner, f"{batches} batches before it are intact")
        if error is not None:
            raise error

    def end_of_entries(self) -> int:
        """Scan the segment, and return the offset after its last intact entry. Raises CorruptionError as scan()."""
        scanner = self.scanner()
        while scanner.next_chunk() is not None:
            pass
        if error := self.error_of(scanner):
            raise error
        return scanner.offset

    def error_of(self, scanner: SegmentScanner, intact: str | None = None) -> CorruptionError | None:
        """Return the error for a finished scan, or None if the segment ended normally."""
        if scanner.outcome is None:
            raise InternalError("the outcome of a log scan was requested before the scan ended", path=self.path)
        if self.sequence == self.synced.sequence and scanner.offset < self.synced.offset:
            return self._loss_of_synced(scanner, intact)
        if scanner.outcome != "corrupt":
            return None
        return error_class(scanner.error_kind)(scanner.detail or "damaged", path=self.path, segment=self.sequence,
                                               offset=scanner.offset, intact=intact, advice=_REPAIR)

    def _loss_of_synced(self, scanner: SegmentScanner, intact: str | None) -> CorruptionError | None:
        """A segment that ends cleanly with all its operations lacks only COMMITs, which bootstrap makes again.

        They are written after a write has returned, so even the copy of an idle tablet can lack them.
        """
        tally = EntryTally()
        with suppress(KuduStorageError), self.readable() as opened:
            again = opened.scanner()
            while (chunk := again.next_chunk()) is not None:
                tally.add(chunk)
        last = tally.last_replicate
        if scanner.outcome in ("end", "zero_tail") and last == (self.synced.term, self.synced.op_index):
            return None
        lost = operations_text(None if last is None else last.index + 1, self.synced.op_index)
        kind = error_class(scanner.error_kind) if scanner.outcome == "corrupt" else Truncated
        found = scanner.detail if scanner.outcome == "corrupt" else "the intact entries end here"
        return kind(f"{found}, but the segment was acknowledged up to offset {self.synced.offset}, with {lost}",
                    path=self.path, segment=self.sequence, offset=scanner.offset, intact=intact, advice=WAY_OUT)

    def had_no_space_for_footer(self, entries_end: int) -> bool:
        """Return whether an unclosed segment ends exactly with an entry, as a full disk leaves it."""
        return self.first_offset < entries_end == self.file_size

    def entry_count_error(self, entries: int) -> CorruptionError | None:
        """Kudu's check at the end of a closed segment: the footer's count must be the number of entries read."""
        if self.footer is None or self.footer.num_entries == entries:
            return None
        return Contradiction(f"the footer records {self.footer.num_entries} entries, but {entries} were read",
                             path=self.path, segment=self.sequence, offset=self.end_offset,
                             intact=f"{entries} entries passed their checksums", advice=_REPAIR)

    def malformed_status(self, offset: int) -> Literal["torn_tail", "corrupt"]:
        """Return how Kudu classifies a batch at `offset` that passes its checksum but cannot be parsed."""
        if self.closed:
            return "corrupt"
        found = self.find_entry(offset + self.entry_header_bytes)
        return "torn_tail" if found is None else "corrupt"

    def is_corrupt_footer(self, offset: int, entries: int) -> bool:
        """Return whether an unclosed segment ends, from `offset` on, in a footer with a corrupt magic or length.

        The footer must count exactly `entries` entries, which shows that nothing is missing before it.
        """
        size = self.file_size - offset - MAGIC_AND_LENGTH_BYTES
        if self.closed or size <= 0 or size > SEGMENT_HEADER_BYTES_MAX:
            return False
        try:
            footer = _parse("kudu.log.LogSegmentFooterPB", self.read(offset, size), "footer", {})
        except CorruptionError:
            return False
        trailer = self.read(self.file_size - MAGIC_AND_LENGTH_BYTES, MAGIC_AND_LENGTH_BYTES)
        alike = sum(a == b for a, b in zip(trailer, FOOTER_MAGIC + _U32.pack(size), strict=True))
        return bool(footer.num_entries == entries) and alike >= MAGIC_AND_LENGTH_BYTES // 2

    def look_again(self) -> bool:
        """Pick up what a writer appended to an unclosed segment since it was opened. Returns False if its size is
        unchanged.
        """
        size = os.fstat(self.fd).st_size
        try:
            footer = read_footer(self.path, self.fd, size, self.first_offset, self.sequence, self.cipher)
        except CorruptionError:
            footer = None               # it is being written
        if footer is None and size == self.file_size:
            return False
        self.footer, self.file_size = footer, size
        self.end_offset = size if footer is None else size - int(footer.ByteSize()) - MAGIC_AND_LENGTH_BYTES
        return True

    def batch_at(self, offset: int) -> BatchChunk:
        """Read the batch whose entry header is at `offset`. Raises CorruptionError if it is not intact."""
        return read_batch_at(self.fd, offset, file_size=self.file_size, codec=self.codec, v1=self.v1,
                             cipher=self.cipher)


def open_segment(path: str | os.PathLike[str], *, ignore_footer: bool = False) -> Segment:
    """Open a segment file read-only and read its header and footer.

    `ignore_footer` treats the segment as unclosed, whatever its end looks like, to salvage the entries before an
    unreadable footer.

    Raises NotFound, DiskError, Truncated (also for an empty file), BlankSegment (see wal/survey.py), ForeignFile,
    NewerVersion, Unsupported (an unknown codec), LimitExceeded, BadFormat, MissingKey.
    """
    name = os.fspath(path)
    fd = _open_file(name)
    try:
        return _open(name, fd, ignore_footer)
    except OSError as error:
        os.close(fd)
        if isinstance(error, DiskError):
            raise
        raise DiskError(f"cannot read the segment: {error.strerror}", path=name) from error
    except BaseException:
        os.close(fd)
        raise


def open_listed(file: SegmentFile) -> Segment | None:
    """Open a segment from an earlier directory listing. Returns None if the log's writer has removed it since.

    Raises as open_segment().
    """
    tries = 0
    while True:
        tries += 1
        try:
            return open_segment(file.path)
        except NotFound:
            if was_removed(file):
                return None
            if tries > 2:           # a link that leads nowhere; once, it is one that was truncated and begun again
                raise


def _open_file(path: str) -> int:
    try:
        # O_NONBLOCK: a pipe with a segment's name must not hold us up.
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except FileNotFoundError as error:
        raise NotFound("the segment file does not exist", path=path) from error
    except OSError as error:
        raise DiskError(f"cannot open the segment: {error.strerror}", path=path) from error


def _identity(fd: int) -> tuple[int, ...]:
    found = os.fstat(fd)
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns


def _open(path: str, fd: int, ignore_footer: bool) -> Segment:
    while True:
        file_size = os.fstat(fd).st_size
        try:
            return _open_sized(path, fd, file_size, ignore_footer)
        except CorruptionError:
            if os.fstat(fd).st_size == file_size:
                raise
            # Its writer closed it this moment: that cuts it to its footer, once.


def _open_sized(path: str, fd: int, file_size: int, ignore_footer: bool) -> Segment:
    header, first_offset, cipher = read_header(path, fd, file_size)
    codec, notes = _codec_of(path, header)
    footer = None
    if not ignore_footer:
        footer = read_footer(path, fd, file_size, first_offset, int(header.sequence_number), cipher)
    end_offset = file_size
    if footer is not None:
        # Kudu counts back by the parsed message's size, not by the stored length.
        end_offset -= int(footer.ByteSize()) + MAGIC_AND_LENGTH_BYTES
    return Segment(path, fd, header, footer, first_offset, end_offset, file_size, codec, notes, cipher)


def read_header(path: str, fd: int, file_size: int) -> tuple[Any, int, FileCipher | None]:
    """Return the LogSegmentHeaderPB, the offset of the first entry and the cipher. Raises as open_segment()."""
    sequence = sequence_of_name(path)
    place: dict[str, Any] = {"path": path, "segment": sequence, "offset": 0}
    if file_size == 0:
        raise Truncated("the segment file is empty: even its header is missing", **place,
                        advice="restore it, or move it away if it is the last segment (its operations are lost)")
    stored = _read_exactly(fd, 0, min(HEADER_BYTES + MAGIC_AND_LENGTH_BYTES, file_size), None)
    cipher = cipher_of(stored, path)
    offset = content_offset(cipher)
    start = stored[offset:offset + MAGIC_AND_LENGTH_BYTES]
    if len(start) < MAGIC_AND_LENGTH_BYTES:
        raise Truncated(f"the file has {len(start)} bytes, but a segment has at least {MAGIC_AND_LENGTH_BYTES}",
                        **place)
    if not any(start):
        raise BlankSegment("the segment was preallocated and never got a header", **place,
                           advice="it holds nothing and may be ignored")
    start = apply_cipher(cipher, start, offset)
    offset += MAGIC_AND_LENGTH_BYTES
    if not start.startswith(HEADER_MAGIC):
        if cipher is not None:
            raise undecryptable(path)
        raise ForeignFile(f"this file is not a log segment: it starts with {start[:8]!r}, not with {HEADER_MAGIC!r}",
                          **place)
    (size,) = _U32.unpack_from(start, 8)
    if size > SEGMENT_HEADER_BYTES_MAX:
        raise LimitExceeded(f"segment header of {size} bytes is above the limit of {SEGMENT_HEADER_BYTES_MAX}", **place)
    if size > file_size - offset:
        raise Truncated(f"the file ends within the segment header of {size} bytes", **place)
    header = _parse("kudu.log.LogSegmentHeaderPB", _read_exactly(fd, offset, size, cipher), "header", place)
    if len(header.incompatible_features):
        raise NewerVersion(f"the segment uses features {list(header.incompatible_features)} of a newer version",
                           **place, advice="read it with the version that wrote it")
    return header, offset + size, cipher


def read_footer(path: str, fd: int, file_size: int, first_offset: int, sequence: int | None = None,
                cipher: FileCipher | None = None) -> Any | None:
    """Return the LogSegmentFooterPB, or None if the segment was not closed. Raises LimitExceeded, BadFormat."""
    if file_size < first_offset or file_size < 2 * MAGIC_AND_LENGTH_BYTES:
        return None
    trailer = _read_exactly(fd, file_size - MAGIC_AND_LENGTH_BYTES, MAGIC_AND_LENGTH_BYTES, cipher)
    if not trailer.startswith(FOOTER_MAGIC):
        return None
    place: dict[str, Any] = {"path": path, "segment": sequence, "offset": file_size - MAGIC_AND_LENGTH_BYTES,
                             "advice": _REPAIR}
    (size,) = _U32.unpack_from(trailer, 8)
    if size == 0 or size > SEGMENT_HEADER_BYTES_MAX:
        raise LimitExceeded(f"segment footer of {size} bytes is zero or above the limit of {SEGMENT_HEADER_BYTES_MAX}",
                            **place)
    if size > file_size - first_offset - MAGIC_AND_LENGTH_BYTES:
        raise BadFormat(f"segment footer of {size} bytes would begin before the first entry", **place)
    data = _read_exactly(fd, file_size - MAGIC_AND_LENGTH_BYTES - size, size, cipher)
    return _parse("kudu.log.LogSegmentFooterPB", data, "footer", place)


def _codec_of(path: str, header: Any) -> tuple[int, tuple[str, ...]]:
    """Return the entries' codec number and any warnings. An unknown codec is read as uncompressed."""
    if not header.HasField("compression_codec"):
        if _has_unknown_field(header, _CODEC_FIELD):
            return 1, ("the segment header names an unknown compression codec; entries are read as uncompressed",)
        return 1, ()
    codec = int(header.compression_codec)
    if codec not in CODEC_NAMES:
        raise Unsupported(f"the segment header names compression codec {codec}, which is not valid for a log",
                          path=path,
                          segment=int(header.sequence_number))
    return codec, ()


def _has_unknown_field(message: Message, number: int) -> bool:
    return any(f.field_number == number for f in unknown_fields(message))


def _parse(name: str, data: bytes, what: str, place: dict[str, Any]) -> Any:
    message: Any = message_class(name)()
    try:
        message.ParseFromString(data)
    except DecodeError as error:
        raise BadFormat(f"the segment {what} cannot be parsed: {error}", **place) from error
    if not message.IsInitialized():
        missing = ", ".join(message.FindInitializationErrors())
        raise BadFormat(f"the segment {what} lacks {missing}", **place)
    return message


def _read_exactly(fd: int, offset: int, size: int, cipher: FileCipher | None) -> bytes:
    """Read exactly `size` bytes. The caller has checked the range against the file's size. Raises Truncated."""
    parts: list[bytes] = []
    while size > 0:
        part = read_at(fd, cipher, size, offset)
        if not part:
            raise Truncated("the file was truncated while it was being read", offset=offset)
        parts.append(part)
        size -= len(part)
        offset += len(part)
    return b"".join(parts)


# -- the log as a whole ------------------------------------------------------------------------------------------------
def check_sequence(segments: Sequence[Segment], unreadable: Collection[int] = ()) -> list[Problem]:
    """Find gaps, duplicates, renamed files and other histories among the segments of one log, given in any order.

    `unreadable` has the sequence numbers of files that exist but could not be opened; they are not reported as missing.

    Kudu requires only that the sequence numbers in the headers are consecutive. They need not start at 1, because log
    GC removes old segments.
    """
    problems = [Problem.of(error) for s in segments if (error := renamed(s)) is not None]
    ordered = sorted(segments, key=lambda s: s.sequence)
    for before, after in itertools.pairwise(ordered):
        if after.sequence == before.sequence:
            problems.append(Problem.of(RenamedSegment(
                f"{before.path} and {after.path} both have segment sequence number {after.sequence}",
                segment=after.sequence, advice="move the copy out of the directory")))
        elif not _gap_explained(before.sequence + 1, after.sequence, unreadable):
            problems.append(Problem.of(MissingSegment(
                f"segment {before.sequence} is followed by segment {after.sequence}: {_between(before, after)}",
                segment=before.sequence + 1, advice="restore the missing segments, or copy the replica from a peer")))
        elif after.sequence == before.sequence + 1 and not continues(before.header, after.header):
            problems.append(Problem.of(Contradiction(
                f"{os.path.basename(after.path)} is from another history of the log than "
                f"{os.path.basename(before.path)}: a copy of the log was opened for writing, and their segments are "
                "mixed", segment=after.sequence, advice="move the segments of one history out of the directory")))
    return problems


def _gap_explained(first: int, end: int, unreadable: Collection[int]) -> bool:
    return end - first <= len(unreadable) and all(sequence in unreadable for sequence in range(first, end))


def renamed(segment: Segment) -> RenamedSegment | None:
    """Return an error if the file's name and header disagree about the sequence number, so that one of them was
    changed.
    """
    if segment.name_sequence == segment.sequence:
        return None
    return RenamedSegment(
        f"the file is named {os.path.basename(segment.path)}, but its header has sequence number {segment.sequence}",
        path=segment.path, segment=segment.sequence,
        advice="rename the file to match the sequence number in its header")


def _between(before: Segment, after: Segment) -> str:
    first, last = before.sequence + 1, after.sequence - 1
    files = f"segment {first} is missing" if first == last else f"segments {first} to {last} are missing"
    below = -1 if before.footer is None else before.footer.max_replicate_index
    above = -1 if after.footer is None else after.footer.min_replicate_index
    return f"{files}, with {operations_text(below + 1 if below > 0 else None, above - 1 if above > 0 else None)}"
