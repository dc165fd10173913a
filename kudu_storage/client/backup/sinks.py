"""Where the bytes of a part go. A sink has a pyarrow `stream`, and computes the checksums of what is stored."""
import os
from contextlib import ExitStack
from pathlib import Path

from kudu_storage.client.backup.encryption import BackupKey
from kudu_storage.client.backup.manifest import FileSum, Summer
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.fs.object_stores.paths import Location, RemotePath


class FileSink:
    """A local file, which pyarrow writes without the GIL. Its methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self._summer = Summer()
        with ExitStack() as files:
            self.stream = files.enter_context(import_pyarrow().OSFile(bytes(path), "wb"))
            self._written = files.enter_context(path.open("rb", buffering=0))
            self._files = files.pop_all()

    def write(self, data: bytes) -> None:
        self.stream.write(data)

    def flush(self) -> None:
        """Sum the new bytes while they are cached, and start their writeback, so that little is left to sync."""
        self._summer.add_rest(self._written)
        os.posix_fadvise(self._written.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def close(self) -> None:
        self._files.close()

    def sum(self) -> FileSum:
        return self._summer.sum()


class _PythonSink:
    """A sink that pyarrow writes to by calling write()."""

    closed = False

    @property
    def stream(self) -> object:
        return import_pyarrow().PythonFile(self, mode="w")


class UploadSink(_PythonSink):
    """A file in a remote store. Its methods raise DiskError."""

    def __init__(self, path: RemotePath) -> None:
        self._summer, self._upload = Summer(), path.create()

    def write(self, data: bytes) -> None:
        self._summer.add(data)
        self._upload.write(data)

    def flush(self) -> None:
        """Wait for the uploads in flight. pyarrow would queue any amount for a store that is slower than the scan."""
        self._upload.flush()

    def close(self) -> None:
        self.closed = True
        self._upload.close()

    def sum(self) -> FileSum:
        return self._summer.sum()


class EncryptingSink(_PythonSink):
    """Encrypts what goes to another sink, with a new file key."""

    def __init__(self, sink: FileSink | UploadSink, key: BackupKey) -> None:
        self._sink = sink
        self._header, self._cipher = key.new_file()
        self._offset = len(self._header)

    def write(self, data: bytes) -> None:
        stored = self._header + self._cipher.apply(data, self._offset)
        # also if it fails: no offset may get two contents under one key
        self._header, self._offset = b"", self._offset + len(data)
        self._sink.write(stored)

    def flush(self) -> None:
        self._sink.flush()

    def close(self) -> None:
        self.closed = True
        self._sink.close()

    def sum(self) -> FileSum:
        return self._sink.sum()


type Sink = FileSink | UploadSink | EncryptingSink


def sink_at(path: Location, key: BackupKey | None) -> Sink:
    """Create or replace a file. Raises OSError."""
    sink = UploadSink(path) if isinstance(path, RemotePath) else FileSink(path)
    return sink if key is None else EncryptingSink(sink, key)
