"""Adds and removes backups in a remote store, which has no locks and cannot rename a directory.

- A backup is written in its final place. It exists for all readers, Kudu's job included, once it has its metadata file.
  That file appears last, by a rename, after the store has listed all others with their sizes.
- From before its first file until then, the directory has a marker, which tells it from a backup that has lost its
  metadata. So has one that is being deleted.
- A writer goes on only if it has seen its marker alone in the directory, so two never share one.
- Another process cannot tell whether a writer is alive. It removes a marked directory only after a day without a new
  file. A writer that is slower than that fails when it publishes its backup.
"""
import time
import uuid
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from kudu_storage.client.backup import layout
from kudu_storage.client.backup.chains import Kind, directories_in
from kudu_storage.client.backup.manifest import FileSum
from kudu_storage.errors import DirectoryLocked, DiskError
from kudu_storage.fs.files.presence import is_dir, is_file
from kudu_storage.fs.object_stores.paths import Location, RemotePath

ABANDONED_AFTER_S: Final = 24 * 3600


class RemoteStaging:
    """Changes the backups of one table, as LocalStaging does. Its methods raise DiskError."""

    def __init__(self, root: RemotePath, table_id: str) -> None:
        self._root, self._table_id = root, table_id
        self._marker = layout.MARKER_PREFIX + uuid.uuid4().hex
        self._path: RemotePath | None = None        # of the unfinished backup

    def remove_abandoned(self) -> None:
        """Remove what killed processes have left."""
        if not is_dir(self._root):
            return
        for path, kind in directories_in(self._root, self._table_id).items():
            if kind is Kind.MARKED:
                changed_s = max((file.stat().st_mtime for file in path.iterdir()), default=int(path.name) / 1000)
                if time.time() - changed_s > ABANDONED_AFTER_S:
                    self.remove(path)

    def begin(self, table_name: str, to_ms: int) -> Location:
        path = self._root / layout.table_directory(self._table_id, table_name) / str(to_ms)
        (path / self._marker).write_bytes(b"")
        if any(file.name != self._marker for file in path.iterdir()):    # Two writers must not share a directory.
            (path / self._marker).unlink()
            raise DirectoryLocked("another backup of this table has begun in the same millisecond", path=str(path),
                                  advice="again when that one has ended")
        self._path = path
        if path.parent.name not in {directory.name for directory in self._root.iterdir()}:
            raise DiskError("the store does not list the table's directory under its name, so no restore would find it",
                            path=str(path.parent))
        return path

    def publish(self, parts: Mapping[str, FileSum], metadata: bytes, manifest: bytes) -> Location:
        path = self._path
        assert path is not None
        (path / layout.MANIFEST).write_bytes(manifest)
        (path / self._marker).write_bytes(metadata)
        wanted = {layout.MANIFEST: len(manifest), self._marker: len(metadata),
                  **{name: part.size_bytes for name, part in parts.items()}}
        if wrong := wanted.items() ^ {(file.name, file.stat().st_size) for file in path.iterdir()}:
            raise DiskError(f"the store does not list {min(wrong)[0]} as it was written", path=str(path),
                            intact="earlier backups are unchanged", advice="the backup again")
        (path / self._marker).rename(layout.METADATA)
        self._path = None
        return path

    def remove(self, backup: Location) -> None:
        path = self._root / backup.parent.name / backup.name
        (path / self._marker).write_bytes(b"")
        for file in sorted(path.iterdir(), key=lambda file: file.name != layout.METADATA):      # which goes first
            if file.name != self._marker and is_file(file):
                file.unlink()
        path.rmtree()

    def clear(self) -> None:
        # A rename that has failed may have taken effect, and another backup may already continue this one.
        with suppress(DiskError):
            if self._path is not None and not is_file(self._path / layout.METADATA):
                self.remove(self._path)
