"""The path of a backup: which paths are refused, and when the previous backup there may be replaced.

- Only a missing or empty directory is replaced, or an earlier backup of the same source that holds nothing else, is not
  open for writing, and has not been written since.
- The previous backup is locked against writers until it is gone, because the new one shares its files.
"""
import contextlib
import fcntl
import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from kudu_storage._native.base import Disk, LockFile, uninterrupted
from kudu_storage.common import arguments
from kudu_storage.common.disk_errors import disk_error
from kudu_storage.errors import InvalidArgument, KuduStorageError, LogLocked, MissingKey
from kudu_storage.fs.files.encryption import encrypted
from kudu_storage.fs.files.layout import is_tablet_id
from kudu_storage.fs.files.permissions import Permissions, make_parents
from kudu_storage.fs.files.server_keys import DirectoryKey, read_wrapped_key
from kudu_storage.fs.files.staged_directory import StagedDirectory, is_vacant, staging_path
from kudu_storage.fs.object_stores.paths import address_prefix
from kudu_storage.wal.backup.later_writes import was_written
from kudu_storage.wal.backup.manifest import MANIFEST, Manifest, read_manifest
from kudu_storage.wal.missing_log import LOCK_NAME

ELSEWHERE = "another path; or remove that directory, if nothing in it is needed"


class Destination:
    """A backup that is being built in `staged.new`. `previous` is the manifest of the one that it will replace."""

    def __init__(self, staged: StagedDirectory, key: DirectoryKey | None, locks: contextlib.ExitStack) -> None:
        self.staged, self.key, self.locks = staged, key, locks
        self.path = staged.path
        self.previous = _previous_backup(self.path)
        self._is_own: Callable[[str], bool] = lambda name: False

    def claim(self, kind: str, source_id: str, is_own: Callable[[str], bool]) -> None:
        """Raise InvalidArgument unless the path may be replaced. `is_own` knows the names in such a backup."""
        self._is_own = is_own
        if self.previous is None:
            return
        if self.previous.kind != kind or self.previous.source_id not in (source_id, ""):
            what = "another log" if self.previous.kind == "log" else "the tablets of another directory"
            raise InvalidArgument(f"the path holds a backup of {what}", path=self.path, advice=ELSEWHERE)
        self._require_unused(self.previous)

    def _foreign_names(self) -> Iterator[str]:
        """Yield what others have put into the previous backup. Its own subdirectories hold only files and logs."""
        for entry in sorted(Path(self.path).iterdir()):
            if entry.name.startswith(".kudu"):
                continue
            if not self._is_own(entry.name):
                yield entry.name
            elif os.path.isdir(entry):
                yield from (f"{entry.name}/{inner.name}" for inner in sorted(entry.iterdir()) if os.path.isdir(inner)
                            and not inner.name.startswith(".kudu") and not is_tablet_id(inner.name.partition(".")[0]))

    def _require_unused(self, previous: Manifest) -> None:
        for name in self._foreign_names():
            raise InvalidArgument(f"the previous backup's directory also holds {name!r}, which would be lost",
                                  path=self.path, advice="move that elsewhere, or use another path")
        for name, end in previous.logs.items():
            try:
                is_written = was_written(os.path.normpath(os.path.join(self.path, name)), end,
                                         is_tablet=previous.kind == "tablets")
            except MissingKey:
                raise InvalidArgument("the previous backup was opened for writing, and has another key than the "
                                      "source, so it may hold writes of its own", path=self.path,
                                      advice=ELSEWHERE) from None
            if is_written:
                raise InvalidArgument("the previous backup has been written to since it was made, and those writes "
                                      "would be lost", path=self.path, advice=ELSEWHERE)

    def lock_log(self, directory: str) -> None:
        """Keep writers out of a log directory until the backup has ended. Raises LogLocked."""
        with uninterrupted:
            lock = self.locks.enter_context(LockFile(os.path.join(directory, LOCK_NAME), os.O_RDWR | os.O_CREAT))
        try:
            fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise LogLocked("the previous backup is open for writing", path=self.path,
                            advice="close it, open it with read_only=True, or use another path") from None

    def can_reuse(self, instance_name: str) -> bool:
        """Return whether there is a previous backup whose files have the source's server key, or like it have none."""
        if self.previous is None:
            return False
        try:
            wrapped = read_wrapped_key(os.path.join(self.path, instance_name))
        except FileNotFoundError:
            wrapped = None
        except KuduStorageError:
            return False
        return wrapped == (None if self.key is None else self.key.wrapped)

    def write(self, path: str, content: bytes, model: Permissions) -> None:
        """Create a small file, which is encrypted if the source is."""
        self.staged.write_file(path, encrypted(content, self.key)[0], model)

    def copy_instance(self, source: str) -> None:
        """Copy the instance file, which must still have the key with which the backup is encrypted."""
        path = os.path.join(self.staged.new, os.path.basename(source))
        self.staged.write_file(path, Path(source).read_bytes(), Permissions.of(source))
        if read_wrapped_key(path) != (None if self.key is None else self.key.wrapped):
            raise MissingKey("the key of the source was rotated during the backup", path=source,
                             advice="back up again with the new key")

    def publish(self, manifest: Manifest, model: Permissions) -> None:
        """Put the verified backup in place of the previous one, and remove that."""
        self.staged.write_file(os.path.join(self.staged.new, MANIFEST), manifest.encode(), model)
        if self.previous is not None:
            if read_manifest(self.path) != self.previous:
                raise InvalidArgument("the previous backup was moved or replaced during this backup", path=self.path,
                                      advice="back up again")
            self._require_unused(self.previous)
        self.staged.publish(replace=self.previous is not None)
        self.staged.remove_leftovers()


@contextlib.contextmanager
def open_destination(path: str | os.PathLike[str], sources: Sequence[str | os.PathLike[str]],
                     key: DirectoryKey | None, disk: Disk) -> Iterator[Destination]:
    """Lock the path of a backup of these directories. Any OSError in the block becomes a DiskError."""
    try:
        place = _resolved(path, sources)
        if os.path.isfile(parent := os.path.dirname(place)):
            raise InvalidArgument("the path is a file, but a backup's parent is a directory", path=parent)
        make_parents(parent, Permissions.of(next(filter(os.path.exists, sources))), disk)
        with StagedDirectory(place, disk) as staged, contextlib.ExitStack() as locks:
            yield Destination(staged, key, locks)
    except OSError as error:
        if isinstance(error, KuduStorageError) or error.errno is None:
            raise
        raise disk_error("cannot make the backup", error, error.filename or os.fsdecode(path)) from error


def _resolved(path: str | os.PathLike[str], sources: Sequence[str | os.PathLike[str]]) -> str:
    text = arguments.path(path, "the path of a backup")
    if not text:
        raise InvalidArgument("the path of the backup is empty")
    if (prefix := address_prefix(text)) is not None:
        raise InvalidArgument(f"a backup is a local directory, and cannot be at an address that begins with {prefix!r}",
                              advice="a directory on a mounted file system, or `kudu-storage archive backup`")
    place = os.path.realpath(text)
    for source in map(os.path.realpath, sources):
        if _is_within(place, source):
            raise InvalidArgument(f"a backup cannot be in its source, {source}", path=place,
                                  advice="a path outside it, preferably on another disk")
        if _is_within(source, place) or _is_within(source, staging_path(place)):
            raise InvalidArgument(f"a backup cannot replace a directory that holds its source, {source}", path=place,
                                  advice="a path outside it, preferably on another disk")
    if os.path.ismount(place):
        raise InvalidArgument("the path is a mount point, which cannot be replaced atomically", path=place,
                              advice=f"a directory in it, such as {os.path.join(place, 'backup')}")
    with contextlib.suppress(FileNotFoundError):        # The working directory may have been removed.
        if _is_within(os.getcwd(), place):
            raise InvalidArgument("the backup would replace the working directory", path=place,
                                  advice="run it from another directory, or name a directory in this one")
    return place


def _is_within(path: str, directory: str) -> bool:
    """Compare files and not names, because a bind mount gives a directory a second name."""
    return os.path.isdir(directory) and any(os.path.isdir(above) and os.path.samefile(above, directory)
                                            for above in (Path(path), *Path(path).parents))


def _previous_backup(path: str) -> Manifest | None:
    if is_vacant(path):
        return None
    if not os.path.isdir(path):
        raise InvalidArgument("the path is a file, but a backup is a directory", path=path)
    manifest = read_manifest(path)
    if manifest is None:
        raise InvalidArgument(f"the directory is neither empty nor a backup: it holds {min(os.listdir(path))!r}",
                              path=path, advice="a new or empty directory, or an earlier backup of the same source")
    return manifest
