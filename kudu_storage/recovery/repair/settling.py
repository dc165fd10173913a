"""Makes a tablet consistent whose rowsets have later writes than its log, or which has given up rows."""
from contextlib import closing

from kudu_storage._native.base import Disk
from kudu_storage.common.hybrid_time import now
from kudu_storage.fs.files import kinds
from kudu_storage.fs.roots import ServerRoots
from kudu_storage.fs.superblock import Superblock, read_superblock, write_superblock
from kudu_storage.tablet.backends.local import LocalTabletBackend
from kudu_storage.tablet.backends.opening import open_local
from kudu_storage.tablet.backends.repeated_keys import delete_earlier_rows
from kudu_storage.tablet.bootstrap.recovered_rows import RecoveredRows
from kudu_storage.tablet.bootstrap.rowsets_on_disk import newest_flushed
from kudu_storage.tablet.stores.superblock_extras import store_history, stored_history_mark


class _Opened:
    def __init__(self, backend: LocalTabletBackend) -> None:
        self.backend = backend

    def close(self) -> None:
        self.backend.close(None)


def is_unsettled(superblock: Superblock, recovered: RecoveredRows) -> bool:
    """Return whether the rowsets, or the history mark that a repair has raised, are ahead of the log."""
    ahead = max(newest_flushed(recovered.rowsets), stored_history_mark(superblock.message) - 1)
    return ahead > max(recovered.last_timestamp, recovered.applied_timestamp)


def end_history(roots: ServerRoots, tablet_id: str, disk: Disk) -> None:
    """Write the superblock with a history that begins now, since no earlier snapshot or checkpoint fits the rows."""
    message = read_superblock(path := kinds.SUPERBLOCK.path(roots.metadata_root, tablet_id)).message
    store_history(message, now(), ())
    write_superblock(path, message, disk=disk)


def settle(roots: ServerRoots, tablet_id: str, disk: Disk) -> None:
    """Delete the earlier rows of each key, and then log an operation, from which on the history counts."""
    end_history(roots, tablet_id, disk)
    with closing(open_local(_Opened, roots, disk, {"maintenance": "manual"}, tablet_id)) as opened:
        backend = opened.backend
        delete_earlier_rows(backend.leader.rows.view, backend.maintenance)
        (leading := backend.leader.lead()).token.wait()
        backend.leader.settle(leading)
