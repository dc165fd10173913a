"""Files in object stores and HDFS, through pyarrow's file systems and with the methods of pathlib.

 M1  No path and no error has the credentials or the options of the address.
 M2  Each failure of the store is a DiskError, so that an outage is never taken for a corrupt or missing backup.
"""
from __future__ import annotations

import importlib
import io
import os
import posixpath
import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, Final, Literal, NamedTuple, TypeAlias
from urllib.parse import quote, unquote

from kudu_storage.common.limits import MIB
from kudu_storage.errors import DiskError, InvalidArgument
from kudu_storage.process.extras import import_pyarrow

SCHEMES: Final = {"s3": "s3", "s3a": "s3", "gs": "gs", "hdfs": "hdfs"}      # with pyarrow's name for each
# A second "@", or one after a slash, may be the end of a secret that was not encoded.
_URL: Final = re.compile(r"(?P<scheme>\w+)://(?P<user>[^@/?#\s]+@)?(?P<host>[\w.-]*)(?P<port>:\d{1,5})?"
                         r"(?P<path>/[^@?#\x00-\x1f]*)?(?P<options>\?[^@#\s]*)?", re.ASCII)
# A URL, of which pathlib keeps one slash, or a host's directory as scp and rsync write it.
_ADDRESS: Final = re.compile(r"\s*[\w+.@-]+:/")
_PUBLIC_OPTIONS: Final = ("region", "scheme", "endpoint_override", "retry_limit_seconds")
_READ_BYTES: Final = 8 * MIB        # each read is a request


@dataclass(frozen=True, slots=True)
class StoreAddress:
    """A parsed URL. `prefix` is what comes before pyarrow's paths in messages, and `public` has no secret."""

    prefix: str
    url: str = field(repr=False)
    secrets: tuple[str, ...] = field(repr=False)
    public: str

    @classmethod
    def parse(cls, text: str, contents: str = "backups") -> StoreAddress:
        """Parse a URL without contacting its store. Raises InvalidArgument."""
        found = _URL.fullmatch(text)
        scheme = found and SCHEMES.get(found["scheme"].lower())
        if not found or not scheme or (scheme != "hdfs" and (found["port"] or not found["host"])):
            raise InvalidArgument(
                f"the address of the {contents} is malformed, and is not shown because it may have a secret",
                advice="s3://BUCKET/PATH, gs://BUCKET/PATH or hdfs://HOST:PORT/PATH; write / in a secret as %2F and @ "
                       "as %40, and name your own server with ?endpoint_override=HOST:PORT")
        _, user, host, port, path, options = found.groups("")
        url = f"{scheme}://{user}{host}{port}{quote(path, safe='/%', errors='surrogateescape')}{options}"
        hidden = [url, *user[:-1].split(":", 1), *(option.split("=", 1)[-1] for option in options[1:].split("&")
                                                   if option.partition("=")[0] not in _PUBLIC_OPTIONS)]
        secrets = sorted({form for one in hidden if one for form in (one, unquote(one))}, key=len, reverse=True)
        return cls(f"hdfs://{host}{port}" if scheme == "hdfs" else f"{scheme}://", url, tuple(secrets),
                   f"{scheme}://{host}{port}{path.rstrip('/')}")

    @staticmethod
    def import_file_systems() -> Any:
        """Return the module pyarrow.fs. Raises MissingExtra."""
        import_pyarrow()
        return importlib.import_module("pyarrow.fs")

    def open(self) -> RemotePath:
        """Return the directory that the address names, which need not exist. Raises DiskError or MissingExtra."""
        file_systems = self.import_file_systems()
        with self.translating_errors("open the store", None):
            files, key = file_systems.FileSystem.from_uri(self.url)
        return RemotePath(key.rstrip("/") or "/", self, files)

    @contextmanager
    def translating_errors(self, action: str, path: str | None) -> Iterator[None]:
        """Turn the block's errors into a DiskError without secrets (M1, M2)."""
        try:
            yield
        except (OSError, UnicodeError, import_pyarrow().ArrowException) as error:
            cause = re.sub("|".join(map(re.escape, self.secrets)), "***", str(error))
            raise DiskError(f"cannot {action}: {cause}", path=path) from None


class Stat(NamedTuple):
    st_size: int
    st_mtime: float


@dataclass(frozen=True, slots=True, repr=False)
class RemotePath:
    """A file or directory in a store. One from iterdir() remembers the listing's facts, which saves a request each."""

    _key: str
    _address: StoreAddress
    _files: Any = field(compare=False)
    _listed: Any = field(compare=False, default=None)

    def __str__(self) -> str:
        return self._address.prefix + self._key

    def __repr__(self) -> str:
        return f"RemotePath({str(self)!r})"

    def __truediv__(self, name: str) -> RemotePath:
        return RemotePath(posixpath.join(self._key, name), self._address, self._files)

    @property
    def name(self) -> str:
        return posixpath.basename(self._key)

    @property
    def parent(self) -> RemotePath:
        return RemotePath(posixpath.dirname(self._key), self._address, self._files)

    def translating_errors(self, action: str) -> AbstractContextManager[None]:
        return self._address.translating_errors(action, str(self))

    def _info(self) -> Any:
        with self.translating_errors("look up the path"):
            return self._listed or self._files.get_file_info(self._key)

    def looked_up(self) -> RemotePath:
        """Return this path with its facts remembered, as from iterdir()."""
        return RemotePath(self._key, self._address, self._files, self._info())

    def is_dir(self) -> bool:
        return bool(self._info().type.name == "Directory")

    def is_file(self) -> bool:
        return bool(self._info().is_file)

    def stat(self) -> Stat:
        info = self._info()
        return Stat(info.size or 0, (info.mtime_ns or 0) / 1e9)

    def iterdir(self) -> list[RemotePath]:
        """List the directory. One that does not exist is empty, since object stores do not tell these apart."""
        from pyarrow.fs import FileSelector

        with self.translating_errors("list the directory"):
            return [RemotePath(info.path.rstrip("/"), self._address, self._files, info)
                    for info in self._files.get_file_info(FileSelector(self._key, allow_not_found=True))]

    def open(self, mode: Literal["rb"], buffering: int = _READ_BYTES) -> BinaryIO:
        with self.translating_errors("read the file"):
            return io.BufferedReader(_Download(self, self._files.open_input_file(self._key)), max(buffering, 1))

    def read_bytes(self) -> bytes:
        with self.translating_errors("read the file"), self._files.open_input_file(self._key) as file:
            return bytes(file.read())

    def create(self) -> Any:
        """Return a pyarrow stream that replaces the file. Closing it stores what was written, also after an error."""
        with self.translating_errors("write the file"):
            return self._files.open_output_stream(self._key, compression=None)

    def write_bytes(self, data: bytes) -> None:
        stream = self.create()
        with self.translating_errors("write the file"), stream:
            stream.write(data)

    def rename(self, name: str) -> None:
        """Rename a file within its directory. The new name appears atomically, but the old one may remain."""
        with self.translating_errors("rename the file"):
            self._files.move(self._key, (self.parent / name)._key)

    def unlink(self) -> None:
        with self.translating_errors("delete the file"):
            self._files.delete_file(self._key)

    def rmtree(self) -> None:
        with self.translating_errors("delete the directory"):
            self._files.delete_dir(self._key)


class _Download(io.RawIOBase):
    """A file that is being read. pyarrow's own errors would look like those for corrupt Parquet pages (M2)."""

    def __init__(self, path: RemotePath, file: Any) -> None:
        self._path, self._file = path, file

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        with self._path.translating_errors("read the file"):
            return int(self._file.seek(offset, whence))

    def readinto(self, buffer: Any) -> int:
        with self._path.translating_errors("read the file"):
            return int(self._file.readinto(buffer))

    def close(self) -> None:
        super().close()
        with self._path.translating_errors("read the file"):
            self._file.close()


Location: TypeAlias = Path | RemotePath


def address_prefix(text: str) -> str | None:
    """Return how a URL or a remote directory begins, without what may be a secret, or None for a local path."""
    found = _ADDRESS.match(text)
    return None if found is None else found[0]


def root_of(directory: str | os.PathLike[str]) -> Location:
    """Return the root of the backups. Raises as address_of() and StoreAddress.open()."""
    text = os.fspath(directory)
    address = address_of(text)
    return Path(text) if address is None else address.open()


def without_secrets(text: str) -> str:
    """Return a directory as it is, and a URL without its credentials and options."""
    try:
        address = address_of(text) if text else None
    except InvalidArgument:
        return "<redacted>"
    return text if address is None else address.public


def address_of(text: str, contents: str = "backups") -> StoreAddress | None:
    """Parse a URL, or return None for a directory. `contents` says in messages what is kept there.

    Raises InvalidArgument for what would silently mean another local directory.
    """
    if not text:
        raise InvalidArgument(f"the name of the {contents}' directory is empty", advice="'.' for the current directory")
    if text.lower().startswith(tuple(f"{scheme}://" for scheme in SCHEMES)):
        return StoreAddress.parse(text, contents)
    if prefix := address_prefix(text):
        raise InvalidArgument(
            f"{contents} cannot be kept at an address that begins with {prefix!r}",
            advice="a directory on a mounted file system, or a string that begins with s3://, gs:// or hdfs://")
    return None
