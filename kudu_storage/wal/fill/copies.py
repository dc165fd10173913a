"""Finds the segment files of a log, and of the other copies that it is filled from. Read-only."""
import contextlib
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Final

from kudu_storage.common.protos import pb
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import CorruptionError, InvalidArgument, KuduStorageError, MissingKey
from kudu_storage.fs.files.encryption import read_cipher
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.layout import is_tablet_id, tablet_id_by_path
from kudu_storage.wal.archive.history.continuation import Archive
from kudu_storage.wal.fill.report import KnownEnds
from kudu_storage.wal.fill.runs import reopened
from kudu_storage.wal.reader import MAGIC_AND_LENGTH_BYTES, Segment, list_segments, open_segment, read_footer
from kudu_storage.wal.survey import is_all_zeros, is_same_tablet, usual_tablet_id


class LogFiles:
    """One directory of segments. A file is first read, or downloaded, when it is asked for."""

    def __init__(self, name: str, sequences: Iterable[int], path_of: Callable[[int], str],
                 tablet_id: bytes | None) -> None:
        self.name, self.sequences, self.path_of, self.tablet_id = name, set(sequences), path_of, tablet_id
        self._segments: dict[int, Segment | None] = {}

    def _parsed(self, sequence: int) -> Segment | None:
        if sequence in self.sequences and sequence not in self._segments:
            self._segments[sequence] = _open(self.path_of(sequence))
        return self._segments.get(sequence)

    def segment(self, sequence: int) -> Segment | None:
        """Return a file whose header is readable, and names this log."""
        found = self._parsed(sequence)
        return found if found is not None and self.tablet_id in (None, found.header.tablet_id) else None

    def corrected(self, sequence: int) -> Segment | None:
        """Return a file whose tablet id has a few wrong bits, as the model of a header with the right one."""
        found = self._parsed(sequence)
        if found is None or self.tablet_id is None or not is_same_tablet(found.header.tablet_id, self.tablet_id):
            return None
        (model := as_model(found)).header.tablet_id = self.tablet_id
        return model

    def any_segment(self, near: int) -> Segment | None:
        return next(filter(None, map(self.segment, sorted(self.sequences, key=lambda one: abs(one - near)))), None)

    def read_like(self, sequence: int, model: Segment) -> Segment | None:
        """Return a file as if it had the header of `model`, unless it is missing, unreadable or of another log."""
        if sequence not in self.sequences:
            return None
        if (found := self._parsed(sequence)) is not None:
            if not is_same_tablet(found.header.tablet_id, model.header.tablet_id):
                return None
            return replace(found, header=model.header, codec=model.codec, first_offset=model.first_offset)
        try:
            with reopened(replace(model, path=self.path_of(sequence), footer=None)) as file:
                file.file_size = file.end_offset = os.fstat(file.fd).st_size
                with contextlib.suppress(CorruptionError, OSError):
                    file.cipher = read_cipher(file.fd, file.path) or model.cipher
                with contextlib.suppress(CorruptionError, OSError):
                    if footer := read_footer(file.path, file.fd, file.file_size, file.first_offset, None, file.cipher):
                        file.footer = footer
                        file.end_offset = file.file_size - footer.ByteSize() - MAGIC_AND_LENGTH_BYTES
        except OSError:
            return None
        return file

    def name_of(self, file: Segment) -> str | None:
        """Return what the user calls a file, or None if it is not one of these."""
        sequence = file.name_sequence
        if sequence is None or sequence not in self._segments or self.path_of(sequence) != file.path:
            return None
        return os.path.join(self.name, os.path.basename(file.path))


class Backups:
    """Reads the backups in a source, whose format a higher package knows. This base class finds none."""

    def copies(self, source: str, tablet_id: bytes, stack: contextlib.ExitStack) -> list[LogFiles]:
        """Return a log's copies in a source's backups, the newest first. They can be read until `stack` is closed."""
        return []

    def archived_end(self, source: str, tablet_id: str, root: Path) -> KnownEnds | None:
        """Return how far a source has a tablet's log, if no other directory has archived it since this root."""
        return None

    def directories(self, source: str, tablet_id: str, stack: contextlib.ExitStack) -> Iterator[Path]:
        """Yield the roots of a source's intact backups of a tablet, the newest first. They last as copies() do."""
        yield from ()

    def restore(self, source: str, tablet_id: str, surviving: Path, out: Path, key: KeyProvider | None
                ) -> datetime | None:
        """Restore a tablet, also with the log in `surviving`. Returns the time that it has reached, or None."""
        return None


NO_BACKUPS: Final = Backups()


def as_model(file: Segment) -> Segment:
    """Return a file with a copy of its header, which a segment that takes it gives its own number and writer."""
    header = pb.LogSegmentHeaderPB()
    header.CopyFrom(file.header)
    header.sequence_number = 0
    return replace(file, header=header)


def _open(path: str) -> Segment | None:
    for ignore_footer in False, True:
        try:
            with open_segment(path, ignore_footer=ignore_footer) as segment:
                return segment
        except KuduStorageError as error:
            if isinstance(error, MissingKey) or is_shortage(error):
                raise
    return None


def corrected_tablet_id(directory: str, segments: Sequence[Segment]) -> bytes:
    """Return the id of a log that is repaired. With one segment, only the directory shows that its id is corrupt."""
    usual, named = usual_tablet_id(segments), tablet_id_by_path(directory)
    return named if named is not None and is_same_tablet(usual, named) else usual


def own_files(directory: str, left_out: Collection[str] = ()) -> LogFiles:
    """Number the files of the log that is repaired. A header decides only where the name is far from all others."""
    listed = [(file, _open(file.path)) for file in list_segments(directory) if file.path not in left_out]
    names = {file.sequence for file, _ in listed}
    paths: dict[int, str] = {}
    for file, segment in listed:
        if file.sequence is not None and (segment is None or segment.sequence == file.sequence or len(listed) == 1
                                          or names & {file.sequence - 1, file.sequence + 1}):
            paths[file.sequence] = file.path
        elif segment is not None:
            paths.setdefault(segment.sequence, file.path)
    while paths and is_all_zeros(last := paths[max(paths)]) and os.path.getsize(last):
        del paths[max(paths)]       # It was preallocated, and never used.
    if segments := [segment for _, segment in listed if segment is not None]:
        return LogFiles(directory, paths, paths.__getitem__, corrected_tablet_id(directory, segments))
    name = os.path.basename(os.path.abspath(directory))
    return LogFiles(directory, paths, paths.__getitem__, name.encode() if is_tablet_id(name) else None)


def source_files(source: str | os.PathLike[str], own: LogFiles, stack: contextlib.ExitStack) -> list[LogFiles]:
    """Return the copies of a log in a log directory, a root or an archive. Raises NotFound or InvalidArgument."""
    tablet_id = None if own.tablet_id is None else own.tablet_id.decode("ascii", "replace")
    found = [LogFiles(str(timeline.location), timeline.sequences(), timeline.path_of, own.tablet_id)
             for timeline in stack.enter_context(Archive(source, noun="source")).timelines(tablet_id, None)]
    if any(os.path.realpath(files.name) == os.path.realpath(own.name) for files in found):
        raise InvalidArgument("the source is the log that is being repaired", path=os.fspath(source),
                              advice="a backup, an archive or another member's directory")
    if not any(files.any_segment(max(own.sequences, default=0)) for files in found):
        raise InvalidArgument("the source belongs to another log, or none of its segments can be read",
                              path=os.fspath(source))
    return found
