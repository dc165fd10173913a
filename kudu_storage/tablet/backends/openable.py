"""Checks that a replica can be opened as an embedded tablet, which must be its own only voter."""
from pathlib import Path

from kudu_storage.errors import NotFound, Unsupported
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files.layout import TabletFiles
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.superblock import Superblock, read_superblock
from kudu_storage.tablet.backends.log_sink import check_one_voter
from kudu_storage.tablet.replica.lifecycle.open_checks import check_superblock
from kudu_storage.wal.missing_log import LOCK_NAME
from kudu_storage.wal.reader import list_segments


def openable_superblock(files: TabletFiles, uuid: str) -> Superblock:
    """Read the superblock. Raises Unsupported if the replica cannot be embedded, NotFound if metadata is missing."""
    if files.superblock_path is None:
        raise NotFound("the replica's tablet metadata is missing", path=str(files.wal_dir))
    superblock = read_superblock(files.superblock_path)
    check_superblock(superblock, files.tablet_id, files.superblock_path)
    if files.recovery_dir is not None:
        raise Unsupported("a server was stopped during tablet bootstrap, while it was rewriting the log",
                          path=str(files.recovery_dir),
                          advice="start and stop the server, or read it with kudu-storage replay")
    cmeta = cmeta_of(files)
    check_one_voter(read_consensus_metadata(cmeta), uuid, str(cmeta))
    if not exists(files.wal_dir) or not (exists(files.wal_dir / LOCK_NAME) or list_segments(files.wal_dir)):
        raise NotFound("the tablet's log is missing", path=str(files.wal_dir),
                       advice="restore the log or the tablet from a backup")
    return superblock


def cmeta_of(files: TabletFiles) -> Path:
    if files.cmeta_path is None:
        raise NotFound("the replica's consensus metadata is missing", path=str(files.wal_dir))
    return files.cmeta_path
