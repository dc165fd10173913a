"""Loads the metadata files that replay needs. Errors in them become problems in the report, not exceptions."""
from dataclasses import dataclass, field

from kudu_storage.errors import DiskError, KuduStorageError
from kudu_storage.fs.consensus_metadata import ConsensusMetadata, read_consensus_metadata
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.instance import read_instance
from kudu_storage.fs.superblock import READY, Superblock, read_superblock
from kudu_storage.tablet.bootstrap.report import ReplayReport
from kudu_storage.wal.report import Problem


@dataclass(slots=True)
class ReplicaMetadata:
    """A replica's metadata files. Each is None if it is absent or unreadable."""

    superblock: Superblock | None = None
    consensus: ConsensusMetadata | None = None
    uuid: str | None = None
    problems: list[Problem] = field(default_factory=list)

    @property
    def lacks_superblock_unreported(self) -> bool:
        """Whether the superblock is missing and no problem reports that yet."""
        return self.superblock is None and not any("tablet metadata" in p.detail for p in self.problems)

    @property
    def is_sole_voter(self) -> bool:
        """Whether the replica is the only voter of its tablet, so that each operation in its log is committed."""
        if self.consensus is None:
            return False
        # A copy may lack the instance file, which says whose replica it is. Then it may be any peer's.
        owners = [peer.uuid for peer in self.consensus.peers] if self.uuid is None else [self.uuid]
        return len(owners) == 1 and [peer.uuid for peer in self.consensus.voters] == owners


def load_metadata(files: TabletFiles, *, raises_disk_errors: bool = False) -> ReplicaMetadata:
    """Read the existing files. One that is corrupt, unreadable or unexpectedly missing becomes a problem."""
    found = ReplicaMetadata()

    def note(error: KuduStorageError, what: str) -> None:
        if raises_disk_errors and isinstance(error, DiskError):
            raise error
        found.problems.append(_problem(error, what))

    # Beside one tablet's bare log directory nothing else is expected.
    expected = files.superblock_path is not None or files.cmeta_path is not None
    if files.superblock_path is not None:
        try:
            found.superblock = read_superblock(files.superblock_path)
        except KuduStorageError as error:
            note(error, "tablet metadata")
    elif expected:
        found.problems.append(_missing("tablet metadata (superblock)"))
    if files.cmeta_path is not None:
        try:
            found.consensus = read_consensus_metadata(files.cmeta_path)
        except KuduStorageError as error:
            note(error, "consensus metadata")
    elif expected:
        found.problems.append(_missing("consensus metadata"))
    if files.instance_path is not None:
        try:
            found.uuid = read_instance(files.instance_path).uuid
        except KuduStorageError as error:
            note(error, "instance file")
    return found


def begin_report(files: TabletFiles, metadata: ReplicaMetadata) -> ReplayReport:
    """Start a report with the facts from the metadata."""
    report = ReplayReport(tablet_id=files.tablet_id, replica_uuid=metadata.uuid, problems=list(metadata.problems))
    superblock, consensus = metadata.superblock, metadata.consensus
    if superblock is not None:
        report.table = superblock.table_name
        report.flushed_rowsets = [
            {"id": r.id, "last_durable_dms_id": r.last_durable_dms_id, "live_row_count": r.live_row_count}
            for r in superblock.rowsets
        ]
        if superblock.tablet_id != files.tablet_id:
            report.problems.append(Problem("contradiction", None, None,
                                           f"tablet metadata belongs to tablet {superblock.tablet_id}",
                                           "put each file under the name of its own tablet"))
        if superblock.tablet_data_state != READY:
            report.problems.append(Problem("tablet_not_ready", None, None,
                                           f"the replica's state is {superblock.tablet_data_state}",
                                           "another replica of the tablet"))
    if consensus is not None:
        report.current_term, report.voted_for = consensus.current_term, consensus.voted_for
    return report


def _problem(error: KuduStorageError, what: str) -> Problem:
    return Problem(kind=error.kind, segment=None, offset=error.offset, detail=f"{what}: {error.detail}",
                   advice=error.advice or "copy the file from a healthy replica; consensus metadata can also be "
                                          "rebuilt with `kudu-storage local_replica cmeta unsafe_recreate`")


def _missing(what: str) -> Problem:
    return Problem(kind="missing_metadata", segment=None, offset=None, detail=f"{what} file is missing",
                   advice="copy the file from a healthy replica; replay needs only the log, but a server "
                          "needs this file")
