"""A replica's snapshot and metadata as items of its scrub. Does blocking I/O."""
from collections.abc import Callable, Iterator

from consensus.replica.calls import ReplicaCalls
from consensus.replica.repair import advise
from consensus.replica.snapshot_directories import SnapshotDirectories
from consensus.replica.snapshots import decode, read_bytes
from kudu_storage.errors import KuduStorageError
from kudu_storage.fs import Disk
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files import kinds
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.scrub.items import Item, file_identity, file_item
from kudu_storage.wal.scrub.reader import DiskReader
from kudu_storage.wal.scrub.store_scrub import start_scrub
from kudu_storage.wal.scrub_options import ScrubOptions


def scrub_replica(replica: ReplicaCalls, log: BaseLog, options: ScrubOptions,
                  on_corruption: Callable[[KuduStorageError], object]) -> None:
    """Scrub the replica until this log is closed. The log is closed if this fails. `replica` is a weak proxy."""
    metadata = file_item("consensus metadata", kinds.CONSENSUS_METADATA.path(replica.folder, replica.tablet_id),
                         read_consensus_metadata)
    try:
        start_scrub(log._backend.writable(), options,
                    lambda: (metadata, *snapshot_items(replica._snapshots.path, replica._snapshots.is_stored)),
                    on_corruption, advise=advise)
    except BaseException:
        log.close()
        raise


def snapshot_items(path: str, must_exist: bool) -> Iterator[Item]:
    """Yield the current snapshot, if any. Its directory stays until the file is replaced."""
    def verify(reader: DiskReader) -> None:
        reader.reload(path)
        if (manifest := decode(read_bytes(path), path).manifest) is not None:
            SnapshotDirectories(path, Disk()).verify(manifest, reader.reload)

    if (identity := file_identity(path)) or must_exist:
        yield Item(f"snapshot {identity}", verify, lambda: file_identity(path) in (identity, ()) or None)
