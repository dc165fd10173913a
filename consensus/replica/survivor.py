"""Makes a stopped member the only voter of its group, after the loss of the majority. Does blocking I/O."""
import os

from consensus.member.metadata import MetadataFile
from consensus.raft.configuration import Config, Peer
from consensus.raft.origin import UNKNOWN_FLOOR, Origin
from consensus.replica.address_book import open_book
from consensus.replica.backups import tablet_ids_in
from consensus.replica.fencing import term_after_loss
from consensus.replica.outcome_file import read_stored, write_stored
from consensus.replica.recovery import check_log_start, open_replica, tablet_id_of, way_after_loss_of_log
from consensus.replica.snapshot_directories import SnapshotDirectories
from consensus.replica.snapshots import StateSnapshot, read_snapshot, snapshot_path
from consensus.transport.configs import config_record
from consensus.transport.extras import put_origin
from consensus.transport.names import Names
from kudu_storage.common.opid import MINIMUM_OPID, OpId
from kudu_storage.common.protos import pb
from kudu_storage.errors import CorruptionError, DiskError, InvalidArgument, LogLocked, NotFound
from kudu_storage.fs import Disk
from kudu_storage.fs.consensus_metadata import read_consensus_metadata, write_consensus_metadata
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import KeyProvider
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.server_keys import unlock
from kudu_storage.fs.files.verdict import Way
from kudu_storage.fs.instance import read_instance
from kudu_storage.wal.fill.torn_tail import torn_tail
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log.opening import open_log, open_read_only
from kudu_storage.wal.loss_record import read_losses
from kudu_storage.wal.reader import list_segments


class Survivor:
    """What the directory of a voter or a learner has. Only `recover()` changes it."""

    def __init__(self, directory: str, group: str | None, provider: KeyProvider | None) -> None:
        found = [one for one in tablet_ids_in(directory, "consensus-meta") if not group or one == tablet_id_of(group)]
        if not found:
            raise NotFound(f"no member of {f'the group {group!r}' if group else 'a group'} has run in this directory",
                           path=directory, advice="pass the directory that was given to RaftReplica")
        stamp = read_instance(instance_file := kinds.INSTANCE.path(directory)).format_stamp
        if not stamp.startswith("replica "):
            raise InvalidArgument("this is the directory of a server, and not of a RaftReplica", path=directory)
        if len(found) > 1:
            raise InvalidArgument("the directory has members of several groups", path=directory, advice="name one")
        unlock([instance_file], provider)
        self.name, self.tablet_id = stamp.removeprefix("replica "), found[0]
        self._directory, self._provider, self._names, self._disk = directory, provider, Names([self.name]), Disk()
        path, wal = (os.path.join(directory, part, self.tablet_id) for part in ("consensus-meta", "wals"))
        metadata = MetadataFile(path, read_consensus_metadata(path).message, self._names, self._disk)
        self.config, self.origin = metadata.config, metadata.origin
        book = open_book(kinds.ADDRESSES.path(directory, self.tablet_id), {}, self.config, None, self._disk)
        self.addresses = {peer.peer_id: book.address(peer) for peer in self.config.peers}
        self.diverged_index = read_stored(kinds.OUTCOMES.path(directory, self.tablet_id)).diverged_index
        snapshot = read_snapshot(snapshot_path(directory, self.tablet_id))
        self.snapshot_error = self._error_in(snapshot)
        self.last = MINIMUM_OPID if snapshot is None else snapshot.last
        self.last_timestamp: int | None = None      # A snapshot has none.
        if is_dir(wal) and list_segments(wal):
            with open_read_only(BaseLog, wal) as log:
                check_log_start(log.first_index, snapshot_path(directory, self.tablet_id))
                for _ in log.read():        # A dry run must find the corruption that would fail the recovery.
                    pass
                if log.last.index and log.last >= self.last:
                    self.last, self.last_timestamp = log.last, log.get(log.last.index).timestamp
        tail = torn_tail(wal, was_synced=False) if is_dir(wal) else None
        floor = max(self.origin.vote_floor, read_losses(wal).former_end, tail.end if tail else MINIMUM_OPID)
        if way_after_loss_of_log(wal, metadata, snapshot, self.name) is not Way.START:
            floor = UNKNOWN_FLOOR
        self.lacks_acknowledged = floor > self.last
        self.was_shortened = self.lacks_acknowledged and bool(self.origin.lost_term or floor > self.origin.vote_floor)
        if not self.last.index:
            raise NotFound(f"member {self.name} has no operation", path=directory,
                           advice="recover another member, or restore a backup")

    def recover(self) -> int:
        """Commit a config with only this member, and return its term. After a crash, it may be repeated."""
        names, disk = self._names, self._disk
        found = open_replica(self._directory, self.name, self.tablet_id, self.config, names, disk, self._open_log,
                             self._provider, accept_loss=True)
        with found.log as log:
            metadata, own = found.metadata, self.config.peer(self.name)
            term, index = term_after_loss(max(metadata.term, self.last.term)), found.recovered.last_index + 1
            config = Config((Peer(self.name, address=own.address if own else ""),), index, unsafe=True)
            # Its outcomes are the group's from now on, and other operations take the indexes of those that it has lost.
            stored = read_stored(path := kinds.OUTCOMES.path(self._directory, self.tablet_id))
            write_stored(path, stored.until(index - 1)._replace(diverged_index=0), disk)
            metadata.write_vote(term, None)     # The log must not have a later term than the metadata.
            change = pb.ReplicateMsg(id={"term": term, "index": index}, timestamp=found.timestamp + 1,
                                     op_type="CHANGE_CONFIG_OP")
            change.change_config_record.ParseFromString(config_record(self.tablet_id, metadata.config, config, names))
            log.append_replicate(change).wait()
            message, origin = read_consensus_metadata(metadata.path).message, metadata.origin
            message.committed_config.CopyFrom(change.change_config_record.new_config)
            put_origin(message, Origin(origin.incarnation, True, origin.founders, origin.group_id), names)
            write_consensus_metadata(metadata.path, message, disk=disk)
        return term

    def _error_in(self, snapshot: StateSnapshot | None) -> CorruptionError | DiskError | None:
        """Verify a snapshot's directory. A member with an intact state on disk can start without it."""
        if snapshot is not None and snapshot.manifest is not None:
            directories = SnapshotDirectories(snapshot_path(self._directory, self.tablet_id), self._disk)
            try:
                directories.verify(snapshot.manifest)
            except (CorruptionError, DiskError) as error:
                return error
        return None

    def _open_log(self, path: str, begin: OpId) -> BaseLog:
        try:
            return open_log(path, create=True, begin=begin, tablet_id=self.tablet_id)
        except LogLocked:
            raise LogLocked(f"member {self.name} is running", path=self._directory, advice="stop the member") from None
