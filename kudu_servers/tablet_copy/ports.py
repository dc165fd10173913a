"""The protocols through which a tablet copy uses the disk. kudu_storage.tablet.replica.copy implements them.

All methods may block on the disk, so they are called in an executor.
"""
from collections.abc import Sequence
from typing import Protocol

from kudu_storage.common.protos import pb
from kudu_storage.common.tablet_files import FileId


class Readable(Protocol):
    """An open file of a tablet, whose bytes do not change."""

    @property
    def length(self) -> int: ...

    def read(self, offset: int, size: int) -> bytes:
        """Read exactly this range, which must exist. Raises CorruptionError or DiskError."""


class Held(Protocol):
    """A tablet's files as of one moment. Thread-safe."""

    superblock: pb.TabletSuperBlockPB
    consensus: pb.ConsensusMetadataPB

    @property
    def sequences(self) -> Sequence[int]:
        """The sequence numbers of the log segments."""

    def open(self, file: FileId) -> Readable:
        """Open a held file. Raises NotFound if it is not, or no longer, held."""

    def note_read(self, file: FileId) -> None:
        """Record that the file's last byte was read."""

    def release(self) -> None:
        """Release all files."""


class Source(Protocol):
    """A tablet that can be copied: kudu_storage.Tablet, a ReplicatedTablet, copies.held_files.StoppedReplica."""

    def hold_files(self, owner: str) -> Held:
        """Hold the tablet's current files for `owner`. Raises a KuduStorageError."""


class Incoming(Protocol):
    """A file that is being downloaded in chunks."""

    def append(self, data: bytes | memoryview) -> None: ...

    def end(self) -> None: ...

    def abort(self) -> None: ...


class Target(Protocol):
    """The destination of a tablet copy. Used by one thread at a time."""

    @property
    def server_uuid(self) -> str: ...

    def begin(self, source: str, superblock: pb.TabletSuperBlockPB, sequences: Sequence[int], term: int) -> None: ...

    def length_of(self, file: FileId) -> int | None: ...

    def read_end(self, file: FileId, size: int) -> bytes: ...

    def create(self, file: FileId, length: int) -> Incoming: ...

    def finish(self, term: int, config: pb.RaftConfigPB) -> None: ...

    def give_up(self) -> None: ...

    def close(self) -> None: ...
