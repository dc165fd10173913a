"""The directory into which tablets or a log are rebuilt. Does blocking I/O.

- All is written and verified in a staged directory. So a killed rebuild leaves nothing that opens, and the next one
  removes what it has left.
- Tablets that join an existing file system are written in place. Their ids are recorded first, so that the next rebuild
  removes those that did not get a superblock.
- No new file has more readers than the source. What root writes belongs to the owner of the directory, or else to that
  of the source, or else to the service whose directory is the parent.
"""
import contextlib
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from kudu_storage._native.base import Disk
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.errors import InvalidArgument
from kudu_storage.fs.file_system import contents
from kudu_storage.fs.files.layout import INSTANCE, TABLET_META, WALS, TabletFiles, is_tablet_id, segment_sequence
from kudu_storage.fs.files.permissions import Permissions, make_parents, restrict, set_mode
from kudu_storage.fs.files.presence import exists, is_dir, is_file
from kudu_storage.fs.files.staged_directory import INNER_STAGING, StagedDirectory
from kudu_storage.fs.ownership import intended_owner
from kudu_storage.recovery.rebuilds.rebuild import remove_rebuilt
from kudu_storage.wal.manifest import MANIFEST_NAME
from kudu_storage.wal.reader import list_segments

OUTDATED: Final = f"{INNER_STAGING}.outdated"       # has the files that a restore into their directory replaces
_IGNORED: Final = frozenset({"lost+found", INNER_STAGING, OUTDATED})
_FAILURE: Final = "cannot use the output directory"


class SourcePermissions(NamedTuple):
    """The most that the directories and the files of a copy may allow."""

    directory: Permissions
    file: Permissions

    @classmethod
    def of(cls, tablets: Sequence[TabletFiles], copy: str | os.PathLike[str]) -> SourcePermissions:
        """Return what all these replicas or logs allow. Raises OSError."""
        directories, files = [], []
        for one in tablets:
            if (log := one.log_dir) is not None:
                directories.append(Permissions.reaching(log, seen_from=copy))
                for segment in list_segments(log)[-1:]:
                    with contextlib.suppress(FileNotFoundError):        # Log GC or a truncation has removed it.
                        files.append(Permissions.of(segment.path))
            if one.superblock_path is not None:
                directories.append(Permissions.reaching(one.superblock_path.parent, seen_from=copy))
                files.append(Permissions.of(one.superblock_path))
        directories = directories or [Permissions(os.geteuid(), os.getegid(), 0, 0)]
        return cls(_common(directories), _common(files or directories))

    @property
    def for_any_files(self) -> Permissions:
        """The most that a directory may allow if it alone has to keep out those who cannot read the source's files."""
        directory, (group_bits, other_bits) = self.directory, self.file.bits_for(self.directory.group)
        return directory._replace(group_bits=directory.group_bits if group_bits & stat.S_IROTH else 0,
                                  other_bits=directory.other_bits if other_bits & stat.S_IROTH else 0)


def _common(models: Sequence[Permissions]) -> Permissions:
    user, group, group_bits, other_bits = models[0]
    for model in models:
        bits = model.bits_for(group)
        group_bits, other_bits = group_bits & bits[0], other_bits & bits[1]
    return Permissions(user, group, group_bits, other_bits)


class OutputDirectory:
    """A locked output. Write into `root`, and keep temporary files in `scratch`. `path` is what the user opens."""

    def __init__(self, path: Path, staged: StagedDirectory, allowed: SourcePermissions) -> None:
        self.path, self._staged, self._allowed = str(path), staged, allowed
        self.is_in_place = is_file(path / INSTANCE) and is_dir(path / WALS)
        self.root = Path(staged.path if self.is_in_place else staged.new)
        self.scratch = Path(staged.scratch)
        self._earlier: set[Path] = set()
        if self.is_in_place:
            self._remove_unfinished()
            self._earlier = set(_tree(self.root))
        else:
            self._require_empty()
        staged.begin(allowed.directory)
        staged.disk.make_dir(staged.scratch)

    def _require_empty(self) -> None:
        if names := sorted(set(contents(Path(self._staged.path))) - _IGNORED):
            raise InvalidArgument(f"the directory is not empty: it holds {names[0]!r}", path=self.path,
                                  advice="an empty or new directory")

    def _remove_unfinished(self) -> None:
        for tablet_id in filter(is_tablet_id, os.listdir(self._staged.new) if is_dir(self._staged.new) else ()):
            if not exists(self.root / TABLET_META / tablet_id):
                remove_rebuilt(self.root, tablet_id)

    def note_tablet(self, tablet_id: str) -> None:
        """Record a tablet before its first file is written."""
        if self.is_in_place and not exists(record := os.path.join(self._staged.new, tablet_id)):
            self._staged.write_file(record, b"", self._allowed.file)
            self._staged.disk.sync_dir(self._staged.new)

    def set_permissions(self) -> None:
        """Let no more users read the output than the source. An existing directory's entries must keep others out."""
        directory, file = self._allowed
        for path in _tree(self.root):
            if path not in self._earlier:
                is_exposed = self.is_in_place or (self._staged.is_inside and path.parent == self.root)
                restrict(path, directory if is_dir(path) else file.behind(directory) if is_exposed else file)

    def publish(self) -> None:
        """Durably put what was written at the path."""
        if self.is_in_place:
            return
        with disk_errors(_FAILURE, self.path):
            self.set_permissions()
            self._require_empty()
            if self._staged.is_inside:
                self._staged.publish_entries(sorted(os.listdir(self.root), key=_publishing_order))
            else:
                # A group that shares the source shares the copy too, whatever the umask is.
                set_mode(self.root, stat.S_IMODE(self.root.stat().st_mode) | stat.S_IRWXG)
                restrict(self.root, self._allowed.directory)
                self._staged.publish(replace=False)


@contextlib.contextmanager
def open_output(out: str | os.PathLike[str], allowed: SourcePermissions, disk: Disk | None = None
                ) -> Iterator[OutputDirectory]:
    """Lock a directory that is missing, empty, or a file system of tablets. What is not published is removed.

    Raises InvalidArgument, DirectoryLocked or DiskError.
    """
    path, place, disk = Path(os.path.abspath(out)), Path(os.path.realpath(out)), Disk() if disk is None else disk
    with contextlib.ExitStack() as stack:
        with disk_errors(_FAILURE, str(path)):
            nearest = next(above for above in (place, *place.parents) if os.path.lexists(above))
            if not is_dir(nearest):
                raise InvalidArgument("the path is a file", path=str(nearest), advice="an empty or new directory")
            owner = Permissions.of(nearest)
            if not os.geteuid() and (owner.user if nearest == place
                                     else not allowed.directory.user and intended_owner(nearest)):
                allowed = SourcePermissions(*(Permissions(owner.user, owner.group, *model.bits_for(owner.group))
                                              for model in allowed))
            for parent in make_parents(place.parent, allowed.directory, disk):
                stack.callback(_remove_if_empty, parent)
            staged = stack.enter_context(StagedDirectory(str(place), disk, is_inside=nearest == place))
            output = OutputDirectory(path, staged, allowed)
        try:
            yield output
        finally:
            if output.is_in_place:      # Even a failure leaves new containers.
                with disk_errors(_FAILURE, str(path)):
                    output.set_permissions()


def _publishing_order(name: str) -> tuple[bool, bool, int]:
    """Nothing opens before the last name is there: a log's manifest requires its segments, and a root its instance."""
    return name != MANIFEST_NAME, name == INSTANCE, segment_sequence(name) or 0


def _tree(directory: Path) -> Iterator[Path]:
    """Yield all below a directory, each directory after its entries, and follow no link."""
    for entry in list(os.scandir(directory)):
        if entry.name not in _IGNORED and not entry.is_symlink():
            if entry.is_dir() and os.access(entry.path, os.R_OK | os.X_OK):
                yield from _tree(Path(entry.path))
            yield Path(entry.path)


def _remove_if_empty(directory: str) -> None:
    with contextlib.suppress(OSError):
        os.rmdir(directory)
