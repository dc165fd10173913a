"""Backs up a log that belongs to no tablet or replica."""
import contextlib
import os

from kudu_storage._native.base import Disk
from kudu_storage.common.backup_results import BackupResult, Progress
from kudu_storage.errors import Unsupported, WaitTimeout
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.layout import CONSENSUS_META, INSTANCE, LOG_INSTANCE, TABLET_META, WALS
from kudu_storage.fs.files.permissions import Permissions
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.files.server_keys import find_key
from kudu_storage.wal.backup.destination import Destination, open_destination
from kudu_storage.wal.backup.log_copy import LogCopy
from kudu_storage.wal.backup.manifest import Manifest
from kudu_storage.wal.backup.pinned_log import TRIES, PinnedLog, SourceChanged, pause, pinned_log
from kudu_storage.wal.backup.throttle import Throttle
from kudu_storage.wal.backup.transfer import Transfer
from kudu_storage.wal.missing_log import LOCK_NAME, is_log, no_log


def back_up_log(directory: str, path: str | os.PathLike[str], progress: Progress | None = None,
                disk: Disk | None = None) -> BackupResult:
    """See Log.backup(). The key of an encrypted log must have been unlocked."""
    disk = Disk() if disk is None else disk
    transfer = Transfer(Throttle([directory]), progress, disk)
    if not is_dir(directory) or not is_log(directory):
        raise no_log(directory)
    _require_plain(directory)
    instance = os.path.join(directory, LOG_INSTANCE)
    with open_destination(path, [directory], find_key(directory) if exists(instance) else None,
                          disk) as destination:
        if destination.previous is not None and destination.previous.kind == "log":
            destination.lock_log(destination.path)
        copy = LogCopy(destination, ".", transfer, can_reuse=destination.can_reuse(LOG_INSTANCE))
        log = _copy_segments(directory, destination, copy, transfer)
        model = Permissions.of(os.path.join(copy.directory, os.path.basename(log.segments[-1].segment.path))
                               if log.segments else directory)
        copy.write_positions(log, model)
        if destination.key is not None:
            destination.copy_instance(instance)
        destination.staged.write_file(os.path.join(copy.directory, LOCK_NAME), b"", model)     # It marks an empty log.
        transfer.expect("verifying", log.length)
        end = copy.verify(log)
        copy.require_previous_end(log)
        destination.publish(Manifest("log", log.tablet_id, {".": end}), model)
        return BackupResult(destination.path, log.last, log.timestamp, transfer.copied_bytes, copy.reused_bytes, {})


def _copy_segments(directory: str, destination: Destination, copy: LogCopy, transfer: Transfer) -> PinnedLog:
    has_begun = False
    for attempt in range(TRIES):
        with contextlib.suppress(SourceChanged), pinned_log(directory) as log:
            destination.claim("log", log.tablet_id, _is_log_file)
            if not has_begun:
                destination.staged.begin(Permissions.reaching(directory, seen_from=destination.path))
                has_begun = True
            transfer.expect("copying", log.length)
            copy.copy_segments(log)
            return log
        transfer.throttle.hurry()
        pause(attempt)
    raise WaitTimeout(f"log GC or a truncation removed segments {TRIES} times before they could be copied",
                      path=directory, advice="raise the limit on open files (ulimit -n), or retain more of the log")


def _is_log_file(name: str) -> bool:
    kind = kinds.kind_of(kinds.Place.LOG, name)
    return kind is not None and (kind is kinds.INDEX or kinds.Carried.BACKUP in kind.carried)


def _require_plain(directory: str) -> None:
    """Raise Unsupported for the log of a tablet or a replica, which is of no use without their other files."""
    wals = os.path.dirname(directory)
    root = os.path.dirname(wals)
    if os.path.basename(wals) == WALS and any(exists(os.path.join(root, name))
                                              for name in (INSTANCE, CONSENSUS_META, TABLET_META)):
        raise Unsupported("this log belongs to a tablet or a RaftReplica, which cannot be restored from its log alone",
                          path=directory, advice=f"tablet.backup(), or a backup of the directory {root}")
