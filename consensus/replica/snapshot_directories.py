"""The directories that hold the files of a state machine's snapshots. Does blocking I/O.

    snapshots/<tablet id>             the snapshot file, whose manifest names a directory
    snapshots/<tablet id>.<name>/     that directory; others are being saved, received or sent, or are left from a crash

- A directory is durable and intact before the snapshot file names it, and does not change afterwards.
- No file is held in memory.
- An encrypted replica encrypts these files too. The manifest describes their plaintext. A state machine saves into, and
  loads from, a directory of plaintext that exists only meanwhile.
"""
import contextlib
import os
import shutil
from collections.abc import Callable, Iterator
from typing import Final

from consensus.replica.manifest import NAME, Entry, Manifest
from kudu_storage._native.base import crc32c
from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadChecksum, DiskError, InvalidArgument, KuduStorageError, Truncated
from kudu_storage.fs import Disk
from kudu_storage.fs.files.encryption import FileCipher, apply_cipher, content_offset, new_file, read_at
from kudu_storage.fs.files.server_keys import DirectoryKey, key_for_writing

_Reload = Callable[[str, int, int], None]       # takes a path, an offset and a size
_BLOCK_BYTES: Final = 1 * MIB
_COPY_BYTES: Final = 4 * MIB
_ADVICE: Final = "delete this member's directory and its state machine's files; the group then sends it a snapshot"


class SnapshotDirectories:
    """The directories beside the snapshot file at `path`. All methods may raise DiskError."""

    def __init__(self, path: str, disk: Disk, *, is_plain: bool = False, advice: str = _ADVICE) -> None:
        self._path, self._disk, self._is_plain, self._advice = path, disk, is_plain, advice
        self._parent = os.path.dirname(path)
        self._undeleted: set[str] = set()       # Several threads may delete the same one.

    def path_of(self, name: str) -> str:
        return f"{self._path}.{name}"

    def _key(self) -> DirectoryKey | None:
        return None if self._is_plain else key_for_writing(self._parent)

    def _key_of(self, path: str, entry: Entry) -> DirectoryKey | None:
        """A file without room for a header is plaintext, which releases up to 0.5.0 wrote in a root named "wals"."""
        return None if os.path.getsize(path) == entry.size_bytes else self._key()

    # -- saving --------------------------------------------------------------------------------------------------------
    def create(self) -> str:
        """Make an empty directory, and return its name."""
        self._disk.make_dir(self.path_of(name := _new_name()))
        return name

    def seal(self, name: str, machine_index: int) -> Manifest:
        """List and sync what the state machine has saved. Raises InvalidArgument if that is no copy of its state."""
        with _as_disk_error(self.path_of(name), self._advice):
            manifest = Manifest(name, machine_index, tuple(_listed(self.path_of(name))))
        if machine_index and not manifest.size_bytes:
            raise InvalidArgument("the state machine's save() wrote nothing into the directory that it was given")
        if self._key() is not None:
            manifest = SnapshotDirectories(self._path, self._disk, is_plain=True).copy(manifest, self, _new_name())
            self.remove(name)
        self.sync(manifest)
        return manifest

    def copy(self, manifest: Manifest, to: SnapshotDirectories, name: str) -> Manifest:
        """Copy a directory, which each side has in its own encryption. Raises CorruptionError."""
        self.verify(manifest)
        copy = manifest._replace(name=name)
        try:
            to.prepare(copy)
            for offset in range(0, manifest.size_bytes, _COPY_BYTES):
                to.write(copy, offset, memoryview(self.read(manifest, offset, _COPY_BYTES)))
        except BaseException:
            to.remove(name)
            raise
        return copy

    def sync(self, manifest: Manifest) -> None:
        root = self.path_of(manifest.name)
        for entry in manifest.entries:
            path = os.path.join(root, entry.path)
            if entry.is_directory:
                self._disk.sync_dir(path)
            else:
                with self._opened(path, os.O_RDONLY) as descriptor:
                    self._disk.sync(descriptor, path)
        self._disk.sync_dir(root)
        self._disk.sync_dir(self._parent)

    def verify(self, manifest: Manifest, reload: _Reload = lambda *_: None) -> None:
        """Compare the files with their checksums. `reload` gets each range first. Raises CorruptionError."""
        for entry in (one for one in manifest.entries if not one.is_directory):
            path = os.path.join(self.path_of(manifest.name), entry.path)
            with _as_disk_error(path, self._advice):
                if _measured(path, self._key_of(path, entry), reload) != (entry.size_bytes, entry.crc):
                    raise BadChecksum("this file of the snapshot is corrupt, or was changed after it was saved",
                                      path=path, advice=self._advice)

    def content_bytes(self, manifest: Manifest) -> int:
        """Count the bytes that are not zero, since a database's files grow by pages. Raises CorruptionError."""
        self.verify(manifest)
        blocks = (self.read(manifest, offset, _COPY_BYTES) for offset in range(0, manifest.size_bytes, _COPY_BYTES))
        return sum(len(block) - block.count(0) for block in blocks)

    # -- sending and receiving -----------------------------------------------------------------------------------------
    def read(self, manifest: Manifest, first: int, size_bytes: int) -> bytes:
        """Return a range of the concatenated files. Raises CorruptionError."""
        parts = []
        for entry, offset, size in manifest.ranges(first, first + size_bytes):
            path = os.path.join(self.path_of(manifest.name), entry.path)
            with _as_disk_error(path, self._advice), open(path, "rb") as file:
                parts.append(read_at(file.fileno(), _cipher_of(file.fileno(), path, key := self._key_of(path, entry)),
                                     size, content_offset(key) + offset))
            if len(parts[-1]) < size:
                raise Truncated(f"this file of the snapshot has fewer than its {entry.size_bytes} bytes", path=path)
        return b"".join(parts)

    def prepare(self, manifest: Manifest) -> None:
        """Make the directory of another member's snapshot, with empty files."""
        self.remove(manifest.name)
        root, key = self.path_of(manifest.name), self._key()
        self._disk.make_dir(root)
        for entry in manifest.entries:
            path = os.path.join(root, entry.path.removesuffix("/"))
            if entry.is_directory:
                self._disk.make_dir(path)
            else:
                with self._opened(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL) as descriptor:
                    if key is not None:
                        self._disk.write(descriptor, new_file(key)[0], 0, path)

    def write(self, manifest: Manifest, first: int, data: memoryview) -> None:
        """Write a range of the concatenated files. The disk begins at once, so that the final sync is short."""
        key = self._key()
        for entry, offset, size in manifest.ranges(first, first + len(data)):
            path = os.path.join(self.path_of(manifest.name), entry.path)
            with _as_disk_error(path, self._advice), self._opened(path, os.O_RDWR) as descriptor:
                at = content_offset(key) + offset
                stored = apply_cipher(_cipher_of(descriptor, path, key), data[:size], at)
                self._disk.write_behind(descriptor, stored, at, path)
            data = data[size:]

    # -- loading -------------------------------------------------------------------------------------------------------
    def readable(self, manifest: Manifest) -> str:
        """Verify a directory, and return its name, or that of a decrypted copy. Raises CorruptionError."""
        if self._key() is not None:
            return self.copy(manifest, SnapshotDirectories(self._path, self._disk, is_plain=True), _new_name()).name
        self.verify(manifest)
        return manifest.name

    # -- removing ------------------------------------------------------------------------------------------------------
    def remove(self, name: str) -> None:
        """Delete a directory. What cannot be deleted now is left to the next call, or the next start."""
        for path in self.path_of(name), *self._undeleted.copy():
            self._undeleted.discard(path)
            for directory, _, _ in () if os.path.islink(path) else os.walk(path):
                with contextlib.suppress(OSError):
                    os.chmod(directory, 0o700)          # save() may have copied a read-only directory.
            shutil.rmtree(path, ignore_errors=True)
            with contextlib.suppress(OSError):          # A leader may send a snapshot with this name again.
                os.rename(path, rest := self.path_of(_new_name()))
                self._undeleted.add(rest)

    def remove_all_but(self, kept: Manifest | None) -> None:
        self._disk.sync_dir(self._parent)       # A power loss must not bring back an older snapshot file.
        for file_name in os.listdir(self._parent):
            name = file_name.removeprefix(f"{os.path.basename(self._path)}.")
            if name != file_name and NAME.fullmatch(name) and (kept is None or name != kept.name):
                self.remove(name)

    @contextlib.contextmanager
    def _opened(self, path: str, flags: int) -> Iterator[int]:
        descriptor = self._disk.open(path, flags)
        try:
            yield descriptor
        finally:
            self._disk.close(descriptor)


def _new_name() -> str:
    return os.urandom(8).hex()


def _cipher_of(descriptor: int, path: str, key: DirectoryKey | None) -> FileCipher | None:
    """The key decides, and not the header, because the state machine's own files may be encrypted ones."""
    return None if key is None else key.server_key.cipher_of(os.pread(descriptor, content_offset(key), 0), path)


def _listed(directory: str, prefix: str = "") -> Iterator[Entry]:
    for found in sorted(os.scandir(directory), key=lambda found: found.name):
        if found.is_dir(follow_symlinks=False):
            yield Entry(f"{prefix}{found.name}/")
            yield from _listed(found.path, f"{prefix}{found.name}/")
        elif found.is_file(follow_symlinks=False):
            yield Entry(prefix + found.name, *_measured(found.path))
        else:
            raise InvalidArgument("the state machine's save() made something other than a file or a directory, such as "
                                  "a symbolic link", path=found.path)


def _measured(path: str, key: DirectoryKey | None = None, reload: _Reload = lambda *_: None) -> tuple[int, int]:
    """Return the size and the CRC-32C of a file's plaintext."""
    size_bytes = crc = 0
    with open(path, "rb", buffering=0) as file:
        reload(path, 0, content_offset(key) + _BLOCK_BYTES)
        cipher = _cipher_of(file.fileno(), path, key)
        while block := read_at(file.fileno(), cipher, _BLOCK_BYTES, content_offset(key) + size_bytes):
            size_bytes, crc = size_bytes + len(block), crc32c(block, crc)
            reload(path, content_offset(key) + size_bytes, _BLOCK_BYTES)
    return size_bytes, crc


@contextlib.contextmanager
def _as_disk_error(path: str, advice: str) -> Iterator[None]:
    try:
        yield
    except KuduStorageError:
        raise
    except FileNotFoundError:
        raise Truncated("this file of the snapshot is missing", path=path, advice=advice) from None
    except OSError as error:
        raise DiskError(f"cannot read the snapshot: {error.strerror}", path=path) from error
