"""Recovers a replica from its directory: identity, metadata, snapshot and log. Does blocking I/O.

Everything is synced before the core is made (W8). A leader's snapshot replaces the log, the term and the config here.
"""
import contextlib
import hashlib
import logging
import os
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple

from consensus.member.metadata import MetadataFile, make_directory
from consensus.member.recovery import recovered_from
from consensus.raft.configuration import Config, Peer
from consensus.raft.origin import Origin
from consensus.raft.state import Recovered
from consensus.replica.backups import backup_of, check_restored_group, restored_origin
from consensus.replica.fencing import term_after_loss
from consensus.replica.snapshots import StateSnapshot, read_snapshot, snapshot_path
from consensus.transport.addresses import is_wildcard
from consensus.transport.configs import config_before, config_from, record_config
from consensus.transport.names import Names, is_uuid
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.common.protos import pb
from kudu_storage.common.shell import command
from kudu_storage.errors import BadFrame, CorruptionError, InvalidArgument, LogLocked, MissingKey, NoSpace
from kudu_storage.fs import Disk
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.permissions import keep_others_out
from kudu_storage.fs.files.presence import exists, is_dir
from kudu_storage.fs.files.server_keys import unlock
from kudu_storage.fs.files.verdict import ReplicaFiles, State, Way, judge_replica
from kudu_storage.fs.instance import Instance, read_instance, write_instance
from kudu_storage.fs.set_aside import copy_aside
from kudu_storage.wal.fill.torn_tail import keep_torn_tail
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log_directory import LogDirectory
from kudu_storage.wal.log_scan import LogScan, scan_log
from kudu_storage.wal.loss_record import read_losses, record_losses
from kudu_storage.wal.manifest import remove_manifest
from kudu_storage.wal.reader import list_segments

ALONE: Final = "restore a backup of the group, since no other voter is known that could refill this member"
_log = logging.getLogger(__name__)


class Found(NamedTuple):
    """The open files of a recovered replica."""

    log: BaseLog
    metadata: MetadataFile
    snapshot: StateSnapshot | None
    recovered: Recovered
    timestamp: int              # the highest in the log
    first_index: int            # of the log, or of the next operation if the log is empty
    oldest: Config | None = None        # before the first change of configuration in the log
    bytes_after_snapshot: int = 0       # of the log
    lacks_unsynced: bool = False        # The log has lost operations that it acknowledged without fsync.


def tablet_id_of(group: str) -> str:
    """Derive a tablet id from a group's name. A name of 32 hexadecimal digits is its own id."""
    return group if is_uuid(group) else hashlib.sha256(b"kudu-storage group " + group.encode()).hexdigest()[:32]


def first_config(me: str, peers: Mapping[str, str], join: bool) -> Config:
    """Return a new replica's initial config. A replica that joins an existing group is not in it."""
    members = {name: address for name, address in peers.items() if not (join and name == me)}
    if not members:
        raise InvalidArgument("a group must have at least one member")
    if me not in peers:
        raise InvalidArgument(f"peers must include this replica, {me}, with the address to listen on")
    # A wildcard address says where this replica listens, but not where others reach it.
    return Config(tuple(Peer(name, address="" if name == me and address and is_wildcard(address) else address)
                        for name, address in members.items()))


def open_replica(directory: str, me: str, tablet_id: str, first: Config, names: Names, disk: Disk,
                 open_log: Callable[[str, OpId], BaseLog], provider: KeyProvider | None = None, *,
                 repairs: bool = False, is_synced: bool = True, accept_loss: bool = False) -> Found:
    """Open or create a replica's files. Raises CorruptionError, LogLocked, InvalidArgument or DiskError."""
    make_directory(directory, disk)
    if not exists(instance_file := os.path.join(directory, "instance")):
        keep_others_out(directory)
    _check_instance(instance_file, names.uuid(me), me, provider, disk)
    check_restored_group(directory, tablet_id)
    unlock([instance_file], provider)
    snapshot = read_snapshot(snapshot_path(directory, tablet_id))
    path = os.path.join(directory, "consensus-meta", tablet_id)
    wal = os.path.join(directory, "wals", tablet_id)
    if not exists(path) and ((snapshot is not None and snapshot.config) or (is_dir(wal) and list_segments(wal))):
        raise CorruptionError("the consensus metadata is missing, although the replica has operations", path=path)
    if snapshot is None or snapshot.config:
        metadata = MetadataFile.open(path, first, names, disk)
    else:       # Only a restored snapshot has no config.
        metadata = MetadataFile.open(path, first, names, disk, term=term_after_loss(snapshot.last.term),
                                     make_origin=partial(restored_origin, snapshot))
    make_directory(os.path.join(directory, "snapshots"), disk)
    way = way_after_loss_of_log(wal, metadata, snapshot, me)
    if way is Way.REFUSE and not accept_loss:
        raise CorruptionError("the log is missing", path=wal, advice=ALONE if snapshot is None else (
            f"{ALONE}; or run {command('raft', 'recover', directory, '--force')}, which gives up the "
            f"operations after {snapshot.last}"))
    if way is not Way.START:    # Recreating the directory first would hide the loss after a crash.
        metadata.forget(has_history=repairs or snapshot is not None)
    make_directory(wal, disk)
    if not metadata.origin.admitted and not list_segments(wal):
        remove_manifest(wal, disk)
    begin = MINIMUM_OPID if snapshot is None else snapshot.last
    with contextlib.ExitStack() as opened, _blamed_on(wal):
        lost = _keep_torn_tail(directory, tablet_id, wal, disk, is_synced)
        opened.callback((log := open_log(wal, begin)).close)
        scan = scan_log(log.path)
        check_log_start(scan.first_index, snapshot_path(directory, tablet_id))
        if snapshot is not None and snapshot.config and (not scan.first_index or _is_superseded(scan, begin)):
            metadata.adopt(begin.term, config_from(pb.RaftConfigPB.FromString(snapshot.config), names))
        if _is_superseded(scan, begin):
            log.close()
            remove_log(wal, disk)
            opened.callback((log := open_log(wal, begin)).close)
            scan = scan_log(log.path)
        lost = max(lost, losses.former_end if (losses := read_losses(wal)).is_unsynced else MINIMUM_OPID)
        # Beside an empty log, nothing else would show the loss of the snapshot.
        reached = MINIMUM_OPID if scan.first_index else begin
        with contextlib.nullcontext() if reached > losses.former_end else contextlib.suppress(NoSpace):
            record_losses(wal, disk, reached=reached, is_unsynced=not is_synced or lost > log.last,
                          may_lack_tail=False, group_id=metadata.origin.group_id,
                          had_snapshot=snapshot is not None or (losses.had_snapshot and not awaits_snapshot(
                              metadata.origin, log.last.index)))
        oldest = _members_of(scan, names)
        found = Found(log, metadata, snapshot, recovered_from(metadata, begin, scan, log, names, lost), scan.timestamp,
                      log.first_index, oldest, _bytes_after(log, begin.index), lost > log.last)
        opened.pop_all()
    return found


def awaits_snapshot(origin: Origin, last_index: int) -> bool:
    """Return whether a member is empty and waits for its readmission, which brings a snapshot."""
    return not (origin.admitted or last_index) and backup_of(origin.incarnation) is None


def check_log_start(first_index: int, snapshot_file: str) -> None:
    if first_index > 1 and not exists(snapshot_file):
        raise CorruptionError(f"there is no snapshot, but the log starts at index {first_index}", path=snapshot_file)


def _keep_torn_tail(directory: str, tablet_id: str, wal: str, disk: Disk, is_synced: bool) -> OpId:
    """Return the vote floor that it raises. If the member is running, opening its log reports that."""
    def set_aside(segments: list[str]) -> str:
        return copy_aside(directory, tablet_id, [os.path.join(directory, "instance"), *segments], disk)

    with contextlib.suppress(LogLocked), contextlib.closing(LogDirectory(wal, True, disk)):
        return keep_torn_tail(wal, disk, set_aside, _log, was_synced=is_synced).vote_floor
    return MINIMUM_OPID


@contextlib.contextmanager
def _blamed_on(path: str) -> Iterator[None]:
    """A repair goes by the path of an error."""
    try:
        yield
    except CorruptionError as error:
        error.path = error.path or path
        raise


def _bytes_after(log: BaseLog, index: int) -> int:
    """Estimate the size of the operations after `index`, as if those of a segment all had the same size."""
    return sum(one.bytes * (one.last_index - max(index, one.first_index - 1)) // (one.last_index - one.first_index + 1)
               for one in log.segments()
               if one.first_index is not None and one.last_index is not None and one.last_index > index)


def way_after_loss_of_log(wal: str, metadata: MetadataFile, snapshot: StateSnapshot | None, me: str) -> Way:
    """Return START unless a log is gone, and no vote floor covers that. No segment need follow a leader's snapshot."""
    log = State.MISSING if not is_dir(wal) else \
        State.INTACT if (os.listdir(wal) if snapshot else list_segments(wal)) else State.EMPTY
    return judge_replica(ReplicaFiles(
        log, State.INTACT if snapshot else State.MISSING, has_peers=metadata.config.voters != (me,), term=metadata.term,
        config_index=metadata.config.opid_index, is_admitted=metadata.origin.admitted,
        has_vote_floor=metadata.origin.vote_floor.index > 0)).way


def _members_of(scan: LogScan, names: Names) -> Config | None:
    """Learn the members' names from the log's configs, newest first, and return the config before the first change.
    Invalid records are skipped, since they may be obsolete."""
    oldest = None
    for index, record in reversed(scan.configs):
        with contextlib.suppress(BadFrame):
            record_config(record, index, names)
            oldest = config_before(record, names)
    return oldest


def _is_superseded(scan: LogScan, begin: OpId) -> bool:
    """Return whether the log ends before the snapshot, or differs at its last operation. A leader's snapshot was then
    being installed, and each operation in the log is either in the snapshot or was never committed."""
    if not 0 < scan.first_index <= begin.index:
        return False
    return scan.last_index < begin.index \
        or max(term for term, first in scan.spans if first <= begin.index) != begin.term


def remove_log(path: str, disk: Disk) -> None:
    """Delete a log's segments newest first, so that a crash leaves a shorter log without a gap."""
    remove_manifest(path, disk)
    for file in reversed(list_segments(path)):
        disk.unlink(file.path)
        disk.sync_dir(path)
    for name in os.listdir(path):
        if name.startswith("index."):
            disk.unlink(os.path.join(path, name))


def _check_instance(path: str, uuid: str, me: str, provider: KeyProvider | None, disk: Disk) -> None:
    if not exists(path):
        if provider is not None and exists(os.path.join(os.path.dirname(path), "consensus-meta")):
            raise MissingKey("the replica's instance file, which holds its server key, is missing", path=path,
                             advice="restore the file, or replace the replica")
        key = None if provider is None else provider.generate()
        write_instance(path, Instance(uuid, f"replica {me}", key), disk=disk)
    elif (found := read_instance(path)).uuid != uuid:
        raise InvalidArgument(f"this directory belongs to {found.format_stamp or found.uuid}, not to replica {me}",
                              path=path, advice="give each replica its own directory")
