"""Deletes replicas from a stopped server, in the crash-safe order that a running one uses.

Does blocking I/O. The caller holds the directories' locks.
"""
from collections.abc import Sequence
from typing import NamedTuple

from kudu_servers.tablet_manager.files import ReplicaFiles
from kudu_storage.client.admin.arguments import name_filter
from kudu_storage.common.opid import OpId
from kudu_storage.errors import CorruptionError, NotFound
from kudu_storage.fs.files.pb_container import as_text
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import READY
from kudu_storage.tablet.replica.copy.log_end import last_logged_op_id
from kudu_storage.tablet.replica.copy.rules import DELETED, TOMBSTONED
from kudu_storage.tablet.replica.replicated.losses import has_peers, is_log_corrupt
from kudu_storage.wal.fill.torn_tail import torn_tail

_ONLY_CLEAN = "--clean_unsafe, to delete the replica without leaving a tombstone"


class Deletion(NamedTuple):
    """The planned deletion of one replica. `state` and `last` are the arguments of ReplicaFiles.remove()."""

    tablet_id: str
    table_name: str
    state: str
    last: OpId | None
    is_only_voter: bool


def plan_deletions(roots: ServerRoots, files: ReplicaFiles, patterns: Sequence[str], *, tables: str, clean: bool,
                   ignore_nonexistent: bool) -> list[Deletion]:
    """Select the replicas that match one of the ID patterns and of the table patterns. Changes nothing.

    Raises NotFound for a pattern without a match, and CorruptionError for a replica that cannot be tombstoned.
    """
    takes_id, takes_table = name_filter(",".join(patterns)), name_filter(tables)
    planned = []
    for replica in roots.tablets():
        # Without a superblock, the metadata directory may be the wrong one, and the log is left alone.
        if replica.superblock_path is None or not takes_id(replica.tablet_id):
            continue
        stored = files.read(replica.tablet_id)
        name = "" if stored.superblock is None else as_text(stored.superblock.table_name)
        if not takes_table(name):
            continue
        is_ready, last = stored.data_state == READY, None
        state = DELETED if clean or stored.data_state == DELETED else TOMBSTONED
        try:
            if state == TOMBSTONED and stored.superblock is None and stored.error is not None:
                raise stored.error
            if state == TOMBSTONED and is_ready:
                last = last_logged_op_id(replica)
                if last is not None and (tail := torn_tail(str(replica.log_dir), was_synced=False)) is not None:
                    last = tail.end     # The server may have acknowledged it (R17).
        except CorruptionError as error:
            if not (is_log_corrupt(error) and has_peers(stored.consensus)):
                error.advice = _ONLY_CLEAN
                raise
            last = files.last_acknowledged(replica.tablet_id, was_synced=False)     # It votes as a server would let it.
        is_alone = is_ready and stored.consensus is not None and len(stored.consensus.committed_config.peers) == 1
        planned.append(Deletion(replica.tablet_id, name, state, last, is_alone))
    for pattern in () if ignore_nonexistent else patterns:
        if not any(map(name_filter(pattern), (deletion.tablet_id for deletion in planned))):
            raise NotFound(f"specified tablet id (pattern) does not exist or does not match table name patterns "
                           f"specified in --tables flag: {pattern}",
                           advice="local_replica list, or --ignore_nonexistent to finish an interrupted deletion")
    return planned
