"""Where the bytes of a part go. A sink has a pyarrow `stream`, and computes the checksum of what is written to it."""
from __future__ import annotations

import os
from contextlib import ExitStack
from pathlib import Path

from kudu_storage.backup.manifest import FileSum
from kudu_storage.object_stores.paths import RemotePath
from kudu_storage.process.extras import import_pyarrow


class FileSink:
    """A local file, which pyarrow writes without the GIL. Its methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self.sum = FileSum()
        with ExitStack() as files:
            self.stream = files.enter_context(import_pyarrow().OSFile(bytes(path), "wb"))
            self._written = files.enter_context(path.open("rb", buffering=0))
            self._files = files.pop_all()

    def flush(self) -> None:
        """Sum the new bytes while they are cached, and start their writeback, so that little is left to sync."""
        self.sum = self.sum.continued(self._written)
        os.posix_fadvise(self._written.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def close(self) -> None:
        self._files.close()


class UploadSink:
    """A file in a remote store. Its methods raise DiskError."""

    def __init__(self, path: RemotePath) -> None:
        self.sum, self.closed = FileSum(), False
        self._path, self._upload = path, path.create()

    @property
    def stream(self) -> object:
        return import_pyarrow().PythonFile(self, mode="w")

    def write(self, data: bytes) -> None:
        self.sum = self.sum.extended(bytes(data))
        with self._path.translating_errors("write the file"):
            self._upload.write(data)

    def flush(self) -> None:
        """Wait for the uploads in flight. pyarrow would queue any amount for a store that is slower than the scan."""
        with self._path.translating_errors("write the file"):
            self._upload.flush()

    def close(self) -> None:
        self.closed = True
        with self._path.translating_errors("write the file"):
            self._upload.close()
