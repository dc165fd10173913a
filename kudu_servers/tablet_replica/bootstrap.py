"""Tablet bootstrap: opens a replica's files and recovers its Raft state. Does blocking I/O, so run it in an executor.
"""
from dataclasses import dataclass, replace

from consensus.member.metadata import MetadataFile
from consensus.member.recovery import recovered_from
from consensus.raft.state import Recovered
from kudu_servers.tablet_replica.shared import Shared
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.errors import MissingOperations
from kudu_storage.tablet.replica.replicated.store import ReplicaStore


@dataclass(frozen=True, slots=True)
class OpenedTablet:
    """The result of a bootstrap, which a ReplicatedTablet takes over."""

    store: ReplicaStore
    metadata: MetadataFile
    recovered: Recovered

    def close(self) -> None:
        """Close the files of a tablet that will not be started after all. Blocks."""
        self.store.close()


def open_tablet(shared: Shared, tablet_id: str) -> OpenedTablet:
    """Bootstrap a replica, which needs a READY superblock and consensus metadata. A new tablet has no log yet. Raises
    KuduStorageError."""
    options, names = shared.options, shared.endpoint.names
    store = ReplicaStore(shared.roots, tablet_id, shared.cache, log_options={"durability": "os", **options.log},
                         history_seconds=options.history_seconds, limits=options.limits,
                         segments_max=max(options.retained_segments_max, 1), disk=shared.disk,
                         clock=shared.clock.time_us)
    try:
        metadata = MetadataFile(str(store.cmeta_path), store.consensus.message, names, store.disk,
                                waits_for_space=False)
        recovered = recovered_from(metadata, _last_flushed(store), store.scan, store.log, names)
    except BaseException:
        store.close()
        raise
    if len(metadata.config.voters) > 1:     # A full disk has not recorded it.
        recovered = replace(recovered, former_end=max(recovered.former_end, store.unsynced_loss.vote_floor))
    shared.clock.observe(max(store.scan.timestamp, store.rows.applied_timestamp))
    return OpenedTablet(store, metadata, replace(recovered, floor=shared.clock.resume()))


def _last_flushed(store: ReplicaStore) -> OpId:
    """Return the last operation in the flushed rows. Like a snapshot, they replace what log GC has removed."""
    index = store.rows.applied_index
    if index == 0:
        return MINIMUM_OPID
    terms = [term for term, first in store.scan.spans if first <= index]
    if not terms:
        raise MissingOperations(f"tablet bootstrap failed: the flushed data ends at operation {index}, but the log "
                                "starts after it",
                                path=store.log.path,
                                advice="replace this replica with a tablet copy from a healthy one")
    return OpId(terms[-1], index)
