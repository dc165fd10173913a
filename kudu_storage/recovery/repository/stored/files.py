"""Names, reads, writes and deletes the files of a repository, in a directory or at a URL. Does blocking I/O."""
import contextlib
import hashlib
import os
import re
import secrets
import shutil
import stat
from pathlib import Path

from kudu_storage._native.base import Disk
from kudu_storage.common import arguments
from kudu_storage.errors import DiskError, NotFound
from kudu_storage.fs.files.layout import BACKUPS, segment_sequence
from kudu_storage.fs.files.permissions import Permissions, make_parents, restrict, set_mode
from kudu_storage.fs.files.presence import is_dir, is_file
from kudu_storage.fs.files.replacement import replacing
from kudu_storage.fs.object_stores.paths import Location, for_commands, root_of

RECORDS, PACKS, CLAIMS, GENERATIONS, TURNS = "records", "packs", "claims", "choices", "turns"
TIMELINES, NAMES, SEAT = "timelines", "names", "seat"


class Repository:
    """An archive's location. Methods raise OSError.

    `address` may have credentials, so messages show `root`, and the commands in them `public`.
    """

    def __init__(self, location: str | os.PathLike[str]) -> None:
        self.address = arguments.path(location, "the location of a repository")
        root = root_of(self.address)
        self.root = root.absolute() if isinstance(root, Path) else root
        self.public, self._disk = for_commands(self.address), Disk()

    def empty_error(self) -> NotFound:
        return NotFound("there are no backups or archived segments here", path=str(self.root),
                        advice="mount its disk, or check the location")

    def home_of(self, name: str) -> Location:
        """Return the directory of a name's backups. Any name gives a short one that each store accepts."""
        digest = hashlib.sha256(name.encode(errors="surrogatepass")).hexdigest()
        return self.root / BACKUPS / f"{re.sub(r'[^A-Za-z0-9_]+', '_', name)[:40]}-{digest[:16]}"

    def homes(self) -> list[Location]:
        return [home for home in entries(self.root / BACKUPS) if re.fullmatch(r"\w+-[0-9a-f]{16}", home.name)]

    def create_home(self, home: Location, model: Permissions) -> None:
        """Create a name's directory, which keeps out the users who cannot read the source."""
        if isinstance(home, Path):
            if str(home.parent) in make_parents(home, model, self._disk):       # Other services may share the root.
                set_mode(home.parent, stat.S_IMODE(home.parent.parent.stat().st_mode))
            restrict(home, model)

    def write(self, path: Location, data: bytes) -> None:
        """Write a file durably. It gets the owner of its directory, and no more readers."""
        if not isinstance(path, Path):
            path.write_bytes(data)
            return
        model = Permissions.of(path.parent if is_dir(path.parent) else path.parent.parent)
        for made in make_parents(path.parent, model, self._disk):
            restrict(made, model)
        temporary = str(path.with_name(f".{path.name}.{secrets.token_hex(4)}"))
        with replacing(str(path), self._disk, temporary=temporary) as fd:
            restrict(fd, model)
            self._disk.write(fd, data, 0, str(path))
        self.sync(path.parent)

    def delete(self, path: Location) -> None:
        """Delete a file, unless another process has done so."""
        try:
            path.unlink()
        except OSError:
            if is_there(path):
                raise

    def delete_timeline(self, timeline: Location) -> None:
        """Delete its segments from the oldest on, so that it is recognized until the last one is gone."""
        for path in entries(timeline):
            if segment_sequence(path.name):
                self.delete(path)
        self.delete_tree(timeline)

    def delete_tree(self, directory: Location) -> None:
        """The records of backups go last, so that the name is still there for another attempt."""
        for path in sorted(entries(directory, with_unfinished=True), key=lambda path: path.name in (RECORDS, TURNS)):
            self.delete_tree(path) if is_dir(path) else self.delete(path)
        if isinstance(directory, Path):
            shutil.rmtree(directory, ignore_errors=True)
        elif is_dir(directory.parent / directory.name):
            directory.rmtree()

    def require_reachable(self, home: Location) -> None:
        """Raise DiskError unless a store lists what is written. A gateway's 404 looks like an empty repository."""
        if not isinstance(home, Path):
            self.write(probe := home / CLAIMS / secrets.token_hex(8), b"")
            is_listed = probe.name in (path.name for path in entries(probe.parent))
            self.delete(probe)
            if not is_listed:
                raise DiskError("the store does not list what was written", path=str(probe))

    def sync(self, directory: Location) -> None:
        if isinstance(directory, Path) and is_dir(directory):
            self._disk.sync_dir(str(directory))


def timeline_mark(home: Location, timeline: str, directory_id: str) -> Location:
    """Return the empty file which records that a timeline belongs to a branch of a name."""
    return home / TIMELINES / f"{timeline}@{directory_id}"


def entries(directory: Location, *, with_unfinished: bool = False) -> list[Location]:
    """List a directory by name. One that does not exist is empty."""
    with contextlib.suppress(FileNotFoundError):
        found: list[Location] = [path for path in directory.iterdir() if with_unfinished or path.name[0] != "."]
        return sorted(found, key=lambda path: path.name)
    return []


def is_there(path: Location) -> bool:
    """Ask the store again, because a listed path remembers its listing."""
    return is_file(path.parent / path.name)


def read(path: Location) -> bytes | None:
    """Return a file's content, or None if it is missing. An outage raises OSError."""
    try:
        return path.read_bytes()
    except (FileNotFoundError, DiskError):
        if is_there(path):
            raise
        return None
