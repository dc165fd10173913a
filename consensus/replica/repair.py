"""Replaces a member's corrupt files by empty ones, which its leader then refills. Does blocking I/O.

fs/files/verdict.py decides which files those are, and how the member votes meanwhile. A small record beside them
is set aside alone. With `repair=False`, an operator allows one repair by creating the signal file.

- The vote floor is durable before any file is moved. It is recorded even if nothing is to be repaired, because an
  operator may shorten the log next.
- Only the signal gives up a state on disk that is ahead of its log, or the files of a key that is lost. They may be the
  only copy, and nothing can set the former aside or read the latter again.
"""
import contextlib
import glob
import os
from dataclasses import replace
from pathlib import Path
from typing import Final

from consensus.member.metadata import MetadataFile, make_directory
from consensus.raft.configuration import Config
from consensus.raft.origin import UNKNOWN_FLOOR
from consensus.replica.backups import backup_of
from consensus.replica.recovery import ALONE, Found, awaits_snapshot
from consensus.replica.snapshots import read_snapshot
from consensus.transport._native import fixed64_field
from consensus.transport.configs import config_from, record_config
from consensus.transport.extras import GROUP_ID_FIELD, new_origin
from consensus.transport.names import Names
from kudu_storage.common.protos import pb
from kudu_storage.common.shell import shell_command
from kudu_storage.errors import CorruptionError, InvalidArgument, KuduStorageError, MissingKey, NewerVersion, NotFound
from kudu_storage.fs import Disk
from kudu_storage.fs.consensus_metadata import read_consensus_metadata
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.presence import exists
from kudu_storage.fs.files.verdict import Losses, ReplicaFiles, State, Way, judge_replica
from kudu_storage.fs.set_aside import set_aside
from kudu_storage.wal.fill.acknowledged import last_acknowledged
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log.opening import open_read_only
from kudu_storage.wal.log_directory import LogDirectory
from kudu_storage.wal.log_scan import scan_log
from kudu_storage.wal.loss_record import read_losses, record_losses
from kudu_storage.wal.reader import sequence_of_name

LOG, SNAPSHOT, METADATA, _INSTANCE, _STATE = "wals", "snapshots", "consensus-meta", "instance", "state"
_PARTS: Final = {kinds.SEGMENT: LOG, kinds.SNAPSHOT: SNAPSHOT}
_RECORDS: Final = ("addresses", "outcomes", "removal")
_CHOOSE: Final = ("move its directory and its state machine's files away, and start it with all members in peers; or "
                  "stop the other group")


class Repair:
    """The repairs of one member, whose log is closed. All methods may raise DiskError or LogLocked."""

    def __init__(self, directory: str, tablet_id: str, me: str, first: Config, names: Names, disk: Disk, *,
                 is_enabled: bool, is_synced: bool, is_on_disk: bool, is_encrypted: bool) -> None:
        self._directory, self._tablet_id, self._me, self._first = directory, tablet_id, me, first
        self._names, self._disk, self._is_synced, self._is_on_disk = names, disk, is_synced, is_on_disk
        self._is_encrypted, self._has_option, self.is_signalled = is_encrypted, is_enabled, False
        self._signal = kinds.REPAIR_SIGNAL.path(directory, tablet_id)
        self._ahead: InvalidArgument | None = None      # the last error of check_state() that the signal can repair

    @property
    def is_enabled(self) -> bool:
        return self._has_option or self.is_signalled

    def read_signal(self) -> None:
        self.is_signalled = exists(self._signal)

    def remove_signal(self) -> None:
        self.is_signalled = False
        with contextlib.suppress(OSError):      # The next start tries again.
            self._disk.unlink(self._signal)
            self._disk.sync_dir(self._directory)

    def check_state(self, found: Found, losses: Losses, index: int, *, can_load: bool) -> None:
        """Raise unless a state on disk with the operations up to `index` fits the other files. Does no I/O."""
        origin, last_index = found.recovered.origin, found.recovered.last_index
        # The core accepts only a refill that fits its vote floor.
        is_checked = self.is_enabled and origin.lost_term >= max(found.log.last.term, 1) \
            and (origin.admitted or origin.group_id)
        refilled_index = max(last_index, origin.vote_floor.index if is_checked else 0)
        verdict = judge_replica(ReplicaFiles(
            State.INTACT if last_index else State.EMPTY, State.INTACT if found.snapshot else State.MISSING,
            losses=losses, is_admitted=not awaits_snapshot(origin, last_index), state_index=index,
            is_state_ahead=index > refilled_index and not losses.is_loading))
        if verdict.way is Way.START_OVER:
            error = InvalidArgument(
                f"the state machine has applied operation {index}, but this replica's log ends at operation "
                f"{last_index}: the log was lost or is an older copy, or the state belongs to another replica",
                advice="if the other members have the state, delete the state machine's files and start again")
            self._ahead = error if can_load else None
            raise error
        if verdict.replaced:
            raise CorruptionError("the snapshot is missing, and " + (
                "the state machine has loaded only a part of it" if losses.is_loading
                else "the log lacks whatever the state had before its first operation"), path=self._path(SNAPSHOT))

    def part_of(self, error: BaseException) -> str | None:
        """Return the directory whose file is corrupt, or None if a repair cannot help."""
        if error is self._ahead:
            return _STATE
        if isinstance(error, MissingKey) and error.path == self._path(_INSTANCE) and not exists(error.path):
            return _INSTANCE
        if not isinstance(error, CorruptionError) or isinstance(error, NewerVersion):
            return None
        return next((part for part in (LOG, SNAPSHOT, METADATA, _INSTANCE, *_RECORDS)
                     if (error.path or "").startswith(self._path(part))), None)

    def handle(self, error: KuduStorageError) -> str:
        """Set the corrupt files aside, and return where they are. Otherwise raises the error, with advice that is safe.
        """
        if (part := self.part_of(error)) is None:
            raise error
        with self._locked():
            if part == _INSTANCE and self._is_encrypted:
                return self._give_up_key(error)
            if part in (_INSTANCE, *_RECORDS):
                if not self.is_enabled:
                    error.advice = _with_peers(self._signal) if part == _INSTANCE \
                        else f"{error.advice}: {shell_command('rm', self._path(part))}"
                    raise error
                return self._set_aside(part)
            metadata = None if part == METADATA else self._metadata()
            end = last_acknowledged(self._path(LOG), was_synced=self._is_synced)
            way, replaced = judge_replica(ReplicaFiles(
                State.CORRUPT if part == LOG else State.INTACT, State.CORRUPT if part == SNAPSHOT else State.INTACT,
                State.CORRUPT if metadata is None else State.INTACT, has_peers=self._can_be_refilled(metadata),
                term=0 if metadata is None else metadata.term, log_end=end, is_state_ahead=part == _STATE,
                is_log_complete=part == SNAPSHOT and self._is_log_complete(),
                state_index=0 if self._is_on_disk else None))
            if way is Way.REFUSE:
                error.advice = error.advice if part == _STATE or ALONE in (error.advice or "") else ALONE
                raise error
            # The vote floor is durable before any file is moved.
            if way is not Way.START_OVER and metadata is not None and end is not None:
                metadata.write_origin(replace(metadata.origin, vote_floor=max(end, metadata.origin.vote_floor),
                                              lost_term=max(end.term, metadata.origin.lost_term)))
            if not (self.is_signalled if part == _STATE else self.is_enabled):
                error.advice = _with_peers(self._signal) if part != _STATE \
                    else f"{error.advice}, or {_by_signal(self._signal)}, so that the leader's snapshot replaces them"
                raise error
            if part == _STATE:
                return self._start_over(self._group_id(), 0, is_loading=True)
            if way is Way.START_OVER or metadata is None:
                return self._start_over(self._group_id(), end.term if end else 0)
            if way is Way.READMIT:
                metadata.forget(has_history=True)
            return self._set_aside(*(_PARTS[kind] for kind in replaced))

    def _give_up_key(self, error: KuduStorageError) -> str:
        """All files have that key, also those of other groups in the directory. The instance file goes last."""
        if self._first.voters == (self._me,):
            error.advice = f"restore this file, which has the member's key, or {ALONE}"
        elif not self.is_signalled:
            error.advice = (f"restore this file, which has the member's key, or {_by_signal(self._signal)}; its peers "
                            "then refill it")
        else:
            paths = [os.path.join(self._directory, part) for part in (LOG, SNAPSHOT, *_RECORDS, METADATA, _INSTANCE)]
            return set_aside(self._directory, self._tablet_id, paths, self._disk)
        raise error

    def rejoin(self, group_id: int) -> str:
        """Give up a group that this member has founded alone, and wait to be readmitted to its former one.

        Raises InvalidArgument if that would discard an operation of the state machine.
        """
        with self._locked():
            with open_read_only(BaseLog, self._path(LOG)) as log:
                if log.first_index > 1 or any(entry.is_user for entry in log.read()):
                    raise InvalidArgument("this member has founded a group alone and has accepted operations, but it "
                                          "is also a member of another group", advice=_CHOOSE)
            return self._start_over(group_id, 0, *_RECORDS)

    def _start_over(self, group_id: int, lost_term: int, *records: str, is_loading: bool = False) -> str:
        copy = self._set_aside(METADATA, LOG, SNAPSHOT, *records, is_loading=is_loading)
        origin = replace(new_origin(), group_id=group_id, vote_floor=UNKNOWN_FLOOR, lost_term=lost_term)
        MetadataFile.open(self._path(METADATA), self._first, self._names, self._disk, make_origin=lambda: origin)
        return copy

    def _can_be_refilled(self, metadata: MetadataFile | None) -> bool:
        if metadata is None:
            return self._last_config().voters != (self._me,)
        origin = metadata.origin
        if not origin.admitted and backup_of(origin.incarnation) is not None:
            return False        # Its group has not started yet.
        return metadata.config.voters != (self._me,) or origin.vote_floor.index > 0

    def _is_log_complete(self) -> bool:
        with contextlib.suppress(CorruptionError, NotFound):
            return scan_log(self._path(LOG)).first_index == 1
        return False

    def _group_id(self) -> int:
        return fixed64_field(self._snapshot_config(), GROUP_ID_FIELD) or read_losses(self._path(LOG)).group_id

    def _metadata(self) -> MetadataFile | None:
        with contextlib.suppress(CorruptionError):
            if exists(path := self._path(METADATA)):
                return MetadataFile(path, read_consensus_metadata(path).message, self._names, self._disk)
        return None

    def _last_config(self) -> Config:
        with contextlib.suppress(CorruptionError, NotFound):
            for index, record in scan_log(self._path(LOG)).configs[-1:]:
                return record_config(record, index, self._names)
        stored = self._snapshot_config()
        return config_from(pb.RaftConfigPB.FromString(stored), self._names) if stored else self._first

    def _snapshot_config(self) -> bytes:
        with contextlib.suppress(CorruptionError):
            if (snapshot := read_snapshot(self._path(SNAPSHOT))) is not None:
                return snapshot.config
        return b""

    def _set_aside(self, *parts: str, is_loading: bool = False) -> str:
        """The new log keeps what the record says of the state machine's files, which stay."""
        losses = read_losses(self._path(LOG))
        paths = [path for part in parts for path in sorted(glob.glob(f"{glob.escape(self._path(part))}*"))]
        copy = set_aside(self._directory, self._tablet_id, paths, self._disk)
        with contextlib.suppress(OSError):      # It keeps the key of these files through a rotation.
            self._disk.link(self._path(_INSTANCE), os.path.join(copy, _INSTANCE))
        if LOG in parts and self._is_on_disk:
            make_directory(self._path(LOG), self._disk)
            record_losses(self._path(LOG), self._disk, is_loading=is_loading or losses.is_loading,
                          had_snapshot=losses.had_snapshot, group_id=losses.group_id,
                          outgrown_bytes=losses.outgrown_bytes)
        return copy

    def _locked(self) -> contextlib.AbstractContextManager[object]:
        """Another process may be running this member."""
        path = self._path(LOG)
        return contextlib.closing(LogDirectory(path, True, self._disk)) if exists(path) else contextlib.nullcontext()

    def _path(self, part: str) -> str:
        return os.path.join(self._directory, part if part == _INSTANCE else f"{part}/{self._tablet_id}")


def advise(error: BaseException) -> None:
    """Replace the advice about a running member's segment, which is meant for a log without peers."""
    if isinstance(error, CorruptionError) and error.segment is not None and error.advice != ALONE:
        log = Path(error.path or "").parent
        error.advice = _with_peers(kinds.REPAIR_SIGNAL.path(log.parent.parent, log.name))


def _with_peers(signal: str) -> str:
    return f"start this member without repair=False, or {_by_signal(signal)}; its peers then refill it"


def _by_signal(signal: str) -> str:
    return f"run {shell_command('touch', signal)} and start it again"


def is_retained(log: BaseLog, error: CorruptionError) -> bool:
    """Return whether the segment that the error names is still a part of the log."""
    return sequence_of_name(error.path or "") in log._backend.writable().closed_sequences()[0]
