"""Writes a group's backup, and restores the directories of a new group from it. Does blocking I/O.

A backup has the `instance` file and the `snapshots/` of a replica's directory.

- The snapshot file is written last, once all other files are verified. A directory without it is incomplete.
- A restored snapshot has no config. Its replica takes part in a first start like an empty one, but its incarnation id
  names the backup. So members of different backups form no group, and none joins a group that exists.
"""
import contextlib
import glob
import os
import secrets
import shutil
from dataclasses import dataclass
from typing import Final

from consensus.member.metadata import make_directory
from consensus.raft.messages import UpdateRequest, VoteRequest, VoteResponse
from consensus.raft.origin import Origin
from consensus.raft.state import State
from consensus.replica.outcome_file import Stored, stored_in_snapshot, write_stored
from consensus.replica.outcomes import Outcomes
from consensus.replica.snapshot_directories import SnapshotDirectories
from consensus.replica.snapshots import StateSnapshot, encode, read_snapshot, snapshot_path, write_snapshot
from consensus.transport.names import check_name, is_uuid, uuid_of_name
from kudu_storage._native.base import crc32c
from kudu_storage.common import arguments
from kudu_storage.common.opid import OpId
from kudu_storage.errors import BadChecksum, DiskError, InvalidArgument, NotFound
from kudu_storage.fs import Disk
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.key_providers import KeyProvider, provider_of
from kudu_storage.fs.files.server_keys import unlock
from kudu_storage.fs.instance import Instance, read_instance, write_instance

_BACKUP_UUID: Final = "0" * 32
_TAG_MASK: Final = 0xffff_fffe      # The incarnation ids of empty directories are odd.


@dataclass(frozen=True, slots=True)
class Backup:
    """A verified copy of a group's state at `path`, with the operations up to `last`."""

    path: str
    last: OpId
    size_bytes: int


class NewDirectory:
    """A directory that gets one snapshot. Call `create()`, fill `directories`, and call `finish()` or `discard()`."""

    def __init__(self, path: str, tablet_id: str) -> None:
        self._path, self._disk = path, Disk()
        self._snapshot_path = snapshot_path(path, tablet_id)
        self.directories = SnapshotDirectories(self._snapshot_path, self._disk)
        self._is_own = False

    def create(self, stamp: str, provider: KeyProvider | None, uuid: str = _BACKUP_UUID) -> None:
        if os.path.exists(self._path) and (not os.path.isdir(self._path)
                                           or set(os.listdir(self._path)) - {"lost+found"}):
            raise InvalidArgument("the destination exists and is not an empty directory", path=self._path)
        make_directory(self._path, self._disk)
        self._disk.make_dir(os.path.dirname(self._snapshot_path))       # Only one of two concurrent callers can.
        self._is_own = True
        instance_file = kinds.INSTANCE.path(self._path)
        key = None if provider is None else provider.generate()
        write_instance(instance_file, Instance(uuid, stamp, key), disk=self._disk)
        unlock([instance_file], provider)

    def finish(self, snapshot: StateSnapshot) -> Backup:
        if snapshot.manifest is not None:
            self.directories.sync(snapshot.manifest)
            self.directories.verify(snapshot.manifest)
        write_snapshot(self._snapshot_path, snapshot, self._disk)
        if read_snapshot(self._snapshot_path) != snapshot:
            raise BadChecksum("the snapshot differs from what was written", path=self._snapshot_path)
        self._is_own = False
        return Backup(self._path, snapshot.last,
                      len(snapshot.data) if snapshot.manifest is None else snapshot.manifest.size_bytes)

    def discard(self) -> None:
        """Remove what was written, unless it is finished."""
        if self._is_own:
            for name in "snapshots", "outcomes":
                shutil.rmtree(os.path.join(self._path, name), ignore_errors=True)
            with contextlib.suppress(OSError):
                os.unlink(kinds.INSTANCE.path(self._path))


def restore(backup: str | os.PathLike[str], dir: str | os.PathLike[str], *, me: str, key: bytes | None = None,
            backup_key: bytes | None = None) -> Backup:
    """Create the directory of one member of a new group from a backup. Do so for each of its initial members.

    The group keeps its name, but its members may have other names and addresses. It starts only when all of them have
    the same backup.

    Args:
        backup: The directory that a client's `backup()` has written.
        dir: The member's directory, which must be new or empty.
        me: The member's name.
        key: The key that the member will be started with.
        backup_key: The key of an encrypted backup, if that is not `key`.

    Raises:
        NotFound: There is no complete backup.
        CorruptionError: A file of the backup is corrupt.
        InvalidArgument: The directory is not empty.
        MissingKey, WrongKey: The backup is encrypted with another key.
    """
    return restore_with(arguments.directory(backup, "backup must be the path of a directory"),
                        arguments.directory(dir, "dir must be the path of a directory"), me, provider_of(key),
                        provider_of(backup_key))


def restore_with(backup: str, directory: str, me: str, provider: KeyProvider | None,
                 backup_provider: KeyProvider | None = None) -> Backup:
    check_name(me)
    tablet_id, instance = _find(backup)
    unlock([kinds.INSTANCE.path(backup)], backup_provider or (provider if instance.key else None))
    snapshot = read_snapshot(snapshot_path(backup, tablet_id))
    assert snapshot is not None
    new = NewDirectory(directory, tablet_id)
    try:
        new.create(f"replica {me}", provider, uuid_of_name(me))
        if snapshot.manifest is not None:
            SnapshotDirectories(snapshot_path(backup, tablet_id), Disk(), advice="use another backup").copy(
                snapshot.manifest, new.directories, snapshot.manifest.name)
        if uses := stored_in_snapshot(snapshot.config).uses:        # They keep code that is too old off this state.
            write_stored(kinds.OUTCOMES.path(directory, tablet_id), Stored(Outcomes(1, 0), uses=uses), Disk())
        return new.finish(snapshot._replace(config=b""))
    finally:
        new.discard()


def tablet_ids_in(directory: str, subdirectory: str) -> list[str]:
    """Return the ids of the groups that have a file there."""
    try:
        return sorted(filter(is_uuid, os.listdir(os.path.join(directory, subdirectory))))
    except (FileNotFoundError, NotADirectoryError):
        return []
    except OSError as error:
        raise DiskError(f"cannot list {subdirectory}: {error.strerror}", path=directory) from error


def _find(backup: str) -> tuple[str, Instance]:
    found = tablet_ids_in(backup, "snapshots")
    if len(found) != 1 or not os.path.exists(instance_file := kinds.INSTANCE.path(backup)):
        raise NotFound("the directory has no complete backup of a group", path=backup)
    if (instance := read_instance(instance_file)).uuid != _BACKUP_UUID:
        raise InvalidArgument(f"this is the directory of {instance.format_stamp}, and not a backup", path=backup,
                              advice="start that member, so that the operations in its log are kept")
    return found[0], instance


# -- the first start of a restored member ------------------------------------------------------------------------------
def check_restored_group(directory: str, tablet_id: str) -> None:
    """Refuse to begin an empty group beside a restored one that has never run. Other groups may share a directory."""
    saved, started = tablet_ids_in(directory, "snapshots"), tablet_ids_in(directory, "consensus-meta")
    if tablet_id not in saved + started and set(saved) - set(started):
        raise InvalidArgument("this directory was restored from the backup of a group with another name",
                              path=directory, advice="give the replica the `group` that the backup was taken of")
    if not saved and not os.path.exists(os.path.join(directory, "consensus-meta")) \
            and glob.glob(f"{glob.escape(snapshot_path(directory, tablet_id))}.*"):
        raise InvalidArgument("a restore into this directory has not finished", path=directory,
                              advice="empty the directory, and restore the backup again")


def restored_origin(snapshot: StateSnapshot) -> Origin:
    return Origin((secrets.randbits(30) | 1) << 32 | crc32c(encode(snapshot)) & _TAG_MASK, False)


def is_premature(state: State, sender: str, message: object) -> bool:
    """Return whether a member that is not admitted yet must ignore a message. Raises InvalidArgument if it is wrong."""
    own = backup_of(state.origin.incarnation)
    if isinstance(message, VoteRequest | VoteResponse):
        return state.probe is not None and bool(message.incarnation) and backup_of(message.incarnation) != own
    if own is None or not isinstance(message, UpdateRequest):
        return False
    if state.probe is None or state.probe.settled:
        raise InvalidArgument(f"this member was restored from a backup, but {sender} leads a group that exists already",
                              advice="restore all members to go back to the backup, or start this one with an empty "
                                     "directory to get the group's state")
    return True


def backup_of(incarnation: int) -> int | None:
    """Return what identifies the backup that a directory was restored from, or None."""
    return None if incarnation & 1 or not incarnation else incarnation & _TAG_MASK
