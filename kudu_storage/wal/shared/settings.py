"""What the processes of a shared log must agree on. It is JSON in the lock file, and is encrypted if the log is."""
import dataclasses
import json
import os
from dataclasses import dataclass
from typing import Any, Self

from kudu_storage.common.opid import OpId
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.files.encryption import cipher_of, content_offset, decrypted, encrypted
from kudu_storage.fs.files.server_keys import DirectoryKey
from kudu_storage.wal.lock_space import SETTINGS_OFFSET
from kudu_storage.wal.options import LogOptions
from kudu_storage.wal.retention import RetentionPolicy
from kudu_storage.wal.segment_header import SegmentHeader
from kudu_storage.wal.segment_writers import SegmentWriter


@dataclass(frozen=True, slots=True)
class SharedArchive:
    """The log's archive. Unless `is_adoptable`, its URL has credentials or options, which `name` leaves out.

    The last three fields are those of the first process's ArchiveOptions.
    """

    name: str
    timeout_s: float | None
    is_adoptable: bool
    service: str
    is_named: bool
    hands_over: bool

    @classmethod
    def of(cls, options: LogOptions) -> Self | None:
        if (archive := options.archive) is None:
            return None
        name = archive.name if archive.address else os.path.realpath(archive.name)
        return cls(name, archive.timeout_s, archive.target == archive.name, archive.service, archive.is_named,
                   archive.hands_over)

    def __str__(self) -> str:
        return f"archive={self.name!r} and archive_timeout={self.timeout_s}"


@dataclass(frozen=True, slots=True)
class Settings:
    """The durability and the archive hold until all processes have closed the log.

    Attributes:
        participant_id: The process whose options the header's codec, `segment_bytes` and `retention` are.
        begin: The id after which the log begins, if it was empty when the first process opened it.
        cut_bytes, was_closed: What the last recovery found.
    """

    durability: str
    archive: SharedArchive | None
    participant_id: int
    header: SegmentHeader
    segment_bytes: int
    retention: RetentionPolicy
    begin: OpId | None
    cut_bytes: int = 0
    was_closed: bool = True

    def admit(self, options: LogOptions, tablet_id: str | None, path: str) -> None:
        """Raise InvalidArgument if a process that opens the log asks for something else."""
        if options.durability_text != self.durability:
            raise InvalidArgument(f"cannot use durability {options.durability_text!r}, because another process shares "
                                  f"the directory with durability {self.durability!r}", path=path,
                                  advice="the same durability in all processes")
        if tablet_id not in (None, own := self.header.tablet_id.decode("ascii", "replace")):
            raise InvalidArgument(f"the log belongs to tablet {own}, not to tablet {tablet_id}", path=path)
        if (wanted := SharedArchive.of(options)) is not None and str(wanted) != str(self.archive):
            raise InvalidArgument(f"cannot use {wanted}, because another process shares the directory with "
                                  f"{self.archive or 'no archive'}", path=path,
                                  advice="the same archive and archive_timeout, or close it in all processes first")
        if wanted and self.archive and wanted.is_named and wanted.service != self.archive.service:
            raise InvalidArgument(f"another process shares the directory under the name {self.archive.service!r}",
                                  path=path, advice="the same archive_name in all processes")

    def encode(self, key: DirectoryKey | None) -> bytes:
        return encrypted(json.dumps(dataclasses.asdict(self), default=_plain).encode(), key)[0]

    @classmethod
    def decode(cls, stored: bytes, path: str, key: DirectoryKey | None) -> Self:
        fields = json.loads(decrypted(stored, cipher_of(stored, path, key))[content_offset(key):])
        header, archive = fields["header"], fields["archive"]
        return cls(**{
            **fields, "archive": archive and SharedArchive(**archive),
            "retention": RetentionPolicy(**fields["retention"]), "begin": fields["begin"] and OpId(*fields["begin"]),
            "header": SegmentHeader(bytes.fromhex(header["tablet_id"]), header["codec"],
                                    bytes.fromhex(header["schema"]), SegmentWriter(*header["writer"]))})


def place_beside(size_bytes: int, tail: dict[str, int]) -> int:
    """Return an offset for new settings that leaves those of `tail` intact, in case their writer dies."""
    if SETTINGS_OFFSET + size_bytes <= tail["settings_offset"]:
        return SETTINGS_OFFSET
    return max(tail["settings_offset"] + tail["settings_bytes"], SETTINGS_OFFSET)


def _plain(value: Any) -> object:
    """A retention policy may have the numbers of NumPy."""
    return value.hex() if isinstance(value, bytes) else int(value) if hasattr(value, "__index__") else float(value)
