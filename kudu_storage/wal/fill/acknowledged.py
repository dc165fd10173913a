"""Finds the last operation that a corrupt log has held, which its replica must not forget when it votes (R17)."""
import contextlib
import os
from dataclasses import dataclass

from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.common.protos import pb
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs.files.encryption import read_cipher
from kudu_storage.fs.files.layout import tablet_id_by_path
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.wal.fill.runs import UNLIMITED, from_first_entry, is_blank_from, next_entry, reopened, scan
from kudu_storage.wal.loss_record import read_losses
from kudu_storage.wal.manifest import LogManifest
from kudu_storage.wal.reader import Segment
from kudu_storage.wal.survey import SurveyedFile, is_same_tablet, survey_log


@dataclass(slots=True)
class Evidence:
    """What the files of a log show of its end.

    Attributes:
        highest, committed: The highest OpId that anything names, and that a COMMIT names.
        has_end: Whether nothing is corrupt or missing after the last intact operation.
        is_covered: Whether all that is corrupt there lies within the range of the manifest, which may be stale.
    """

    manifest: LogManifest | None
    highest: OpId
    committed: OpId = MINIMUM_OPID
    has_end: bool = False
    is_covered: bool = True

    def read(self, segment: Segment, sequence: int) -> None:
        """Add the next segment, reading past all corruption."""
        offset: int | None = segment.first_offset
        while offset is not None:
            if (run := scan(segment, offset, end=segment.end_offset)) is not None:
                offset = run.summary.end
                self.committed = max([self.committed, *(OpId(span.term, span.last) for span in run.summary.commits)])
                for span in run.summary.operations:
                    self.highest = max(self.highest, OpId(span.term, span.last))
                    self.has_end = self.is_covered = True
            if offset == segment.end_offset or (not segment.closed and is_blank_from(segment, offset)):
                break
            offset, recorded = next_entry(segment, offset), self._recorded_end(sequence)
            self.add_hole(sequence, offset or (recorded if is_blank_from(segment, recorded) else segment.end_offset))

    def add_hole(self, sequence: int, end_offset: int) -> None:
        self.has_end = False
        self.is_covered &= end_offset <= self._recorded_end(sequence)

    def _recorded_end(self, sequence: int) -> int:
        """Return the offset up to which the manifest describes a segment."""
        if self.manifest is None or sequence > (end := self.manifest.acknowledged).sequence:
            return 0
        return end.offset if sequence == end.sequence and self.manifest.closed is None else UNLIMITED


def last_acknowledged(directory: str, *, was_synced: bool) -> OpId | None:
    """Return the highest OpId that a log which is not open has had, or None if that is unknown. Raises OSError.

    `was_synced` says that its writer synced each entry before it acknowledged it, and so recorded it in the manifest.
    """
    if not is_dir(directory) or (manifest := (found := evidence_of(directory)).manifest) is None:
        return None
    end, was_synced = manifest.acknowledged, was_synced and not read_losses(directory).is_unsynced
    is_recorded = (was_synced or manifest.closed is not None) and bool(end.term or not end.op_index)
    return found.highest if found.has_end or (is_recorded and found.is_covered) else None


def evidence_of(directory: str) -> Evidence:
    """Read all that is left of a log which is not open. Raises OSError."""
    with survey_log(directory) as survey:
        found, sequence = Evidence(survey.manifest, read_losses(directory).former_end), 0
        for file in survey.files:
            if file.verdict in ("blank", "copy", "leftover"):
                continue
            sequence = file.file.sequence or (file.segment.sequence if file.segment else 0)
            if (segment := _entries_of(file, tablet_id_by_path(directory))) is None:
                found.has_end = found.is_covered = False        # The manifest may be the other log's too.
                continue
            if file.segment is None:
                found.add_hole(sequence, segment.first_offset)
            found.read(segment, sequence)
        if (manifest := survey.manifest) is not None:
            end = OpId(manifest.acknowledged.term, manifest.acknowledged.op_index)
            found.has_end &= found.highest >= end and sequence >= manifest.newest_sequence and not survey.between
            found.highest = max(found.highest, end)
    found.highest = max(found.highest, found.committed)
    return found


def _entries_of(file: SurveyedFile, tablet_id: bytes | None) -> Segment | None:
    """Return a file for scanning, even without a header, unless it is another log's or cannot be opened."""
    if file.segment is not None:
        is_own = is_same_tablet(file.segment.header.tablet_id, tablet_id) if tablet_id else file.verdict == "member"
        return file.segment if is_own else None
    try:
        with reopened(Segment(file.file.path, -1, pb.LogSegmentHeaderPB(), None, 0, 0, 0, codec=1)) as segment:
            segment.file_size = segment.end_offset = os.fstat(segment.fd).st_size
            with contextlib.suppress(KuduStorageError, OSError):
                segment.cipher = read_cipher(segment.fd, segment.path)
    except OSError as error:
        if is_shortage(error):
            raise
        return None
    return from_first_entry(segment) or segment


def highest_named(directory: str) -> OpId:
    """Return the highest OpId of which a corrupt log has any evidence. Raises OSError."""
    return evidence_of(directory).highest
