"""The bytes of a file, decompressed if necessary, readable in chunks and repeatedly from the start.

A pipe can be read only once. Its first chunk is kept for callers that look ahead, and is returned again with the rest.
"""
import bz2
import gzip
import lzma
import os
import stat
import zlib
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from kudu_storage._native.base import finalizer
from kudu_storage.common.arguments import path as checked_path
from kudu_storage.common.limits import MIB
from kudu_storage.errors import DiskError, InvalidArgument, NotFound, RowFileError
from kudu_storage.table.row_files.kinds import kind_of

PIECE_BYTES: Final = MIB


class _Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


_UNPACKERS: Final[dict[str, Callable[[Any], _Readable]]] = {
    "gzip": lambda packed: gzip.GzipFile(fileobj=packed), "bzip2": bz2.BZ2File, "xz": lzma.LZMAFile}


class _Position:
    """An independent position in an open file, so that several passes do not disturb each other."""

    def __init__(self, source: FileSource) -> None:
        self._source = source
        self.at_bytes = 0

    def read(self, size: int = -1) -> bytes:
        size = PIECE_BYTES if size < 0 else size
        descriptor = self._source.descriptor            # read anew: a closed one may be another file's meanwhile
        data = os.pread(descriptor, size, self.at_bytes) if self._source.is_regular else os.read(descriptor, size)
        self.at_bytes += len(data)
        return data


class Pass:
    """One pass over the file from its start, a MiB at a time. `read_bytes` is the progress in the file as stored."""

    def __init__(self, source: FileSource, place: _Position, stream: _Readable, before: bytes | None = None) -> None:
        self._source = source
        self._place = place
        self._stream = stream
        self._before = before

    @property
    def read_bytes(self) -> int:
        return self._place.at_bytes

    def __iter__(self) -> Iterator[bytes]:
        """The last piece is the only one below a MiB, and may be empty."""
        piece = self._source.read(self._stream, PIECE_BYTES) if self._before is None else self._before
        while len(piece) == PIECE_BYTES:
            yield piece
            piece = self._source.read(self._stream, PIECE_BYTES)
        yield piece


class FileSource:
    """A row file as bytes. Raises NotFound, DiskError, or RowFileError if a compressed file is corrupt or truncated.

    Attributes:
        head: The first MiB, decompressed.
        kind: The detected kind of file.
        packed: "gzip", "bzip2", "xz" or "".
        size_bytes: The size on disk, or None for a pipe.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._descriptor = -1
        self.path = checked_path(path, "the path of a file of rows")
        self._descriptor = self._opened()
        status = os.fstat(self._descriptor)
        self.is_regular = stat.S_ISREG(status.st_mode)
        self.size_bytes = status.st_size if self.is_regular else None
        self.packed = ""
        self._pipe = None if self.is_regular else _Position(self)
        try:
            self._look()
        except BaseException:
            self.close()
            raise

    def _opened(self) -> int:
        try:
            return os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            raise NotFound("there is no such file", path=self.path) from None
        except OSError as error:
            raise DiskError(f"cannot be opened: {error.strerror}", path=self.path) from error

    def _look(self) -> None:
        self.head = self.read(self._pipe or _Position(self), PIECE_BYTES)
        self.kind = kind_of(self.head)
        if self.kind.kind not in _UNPACKERS:
            return
        if self._pipe is not None:
            raise RowFileError(f"{self.kind.words} cannot be decompressed from a pipe", path=self.path,
                               advice="decompress it before the pipe")
        self.packed = self.kind.kind
        self.head = self.read(self.start()._stream, PIECE_BYTES)
        self.kind = kind_of(self.head)

    def read(self, stream: _Readable, size: int) -> bytes:
        """Read `size` bytes, or fewer only at the end. Pipes and decompressors may return short reads."""
        parts: list[bytes] = []
        try:
            while size and (part := stream.read(size)):
                parts.append(part)
                size -= len(part)
        except EOFError:
            raise RowFileError(f"the {self.packed} file ends too early: it is truncated",
                               path=self.path) from None
        except (zlib.error, lzma.LZMAError, gzip.BadGzipFile) as error:
            raise RowFileError(f"the {self.packed} file is corrupt: {error}", path=self.path) from None
        except OSError as error:
            raise DiskError(f"cannot be read: {error.strerror or error}", path=self.path) from error
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def start(self) -> Pass:
        """Start a new pass. A second pass over a pipe raises RowFileError."""
        if self.is_regular:
            place = _Position(self)
            return Pass(self, place, _UNPACKERS[self.packed](place) if self.packed else place)
        if self._pipe is None:
            raise RowFileError("a pipe can be read only once", path=self.path)
        pipe, self._pipe = self._pipe, None
        return Pass(self, pipe, pipe, self.head)

    @property
    def descriptor(self) -> int:
        """Raises InvalidArgument when the file was closed."""
        if self._descriptor < 0:
            raise InvalidArgument("the file of rows was closed", path=self.path, advice="read it before close()")
        return self._descriptor

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    @finalizer
    def __del__(self) -> None:
        self.close()
