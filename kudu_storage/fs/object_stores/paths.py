"""Files in object stores and HDFS, through pyarrow's file systems and with the methods of pathlib.

- No path and no error has the credentials or the options of the address.
- Each failure of the store is a DiskError, so that an outage is never taken for a corrupt or missing backup.
- Keys that are limited to a prefix may not look up the prefix itself, and some not a missing file. A listing then
  stands in for the lookup.
"""
import _thread
import importlib
import io
import os
import posixpath
import re
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, Final, Literal, NamedTuple
from urllib.parse import parse_qs, quote, unquote

lazy from pyarrow.fs import FileInfo, FileSelector, FileType

from kudu_storage.common.limits import MIB
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.errors import DiskError, InvalidArgument
from kudu_storage.fs.object_stores.calls import Calls
from kudu_storage.fs.object_stores.forked import alone, file_system_for, in_flight, manage_sdk

SCHEMES: Final = {"s3": "s3", "s3a": "s3", "gs": "gs", "hdfs": "hdfs"}      # with pyarrow's name for each
# A second "@", or one after a slash, may be the end of a secret that was not encoded.
_URL: Final = re.compile(r"(?P<scheme>\w+)://(?P<user>[^@/?#\s]+@)?(?P<host>[\w.-]*)(?P<port>:\d{1,5})?"
                         r"(?P<path>/[^@?#\x00-\x1f]*)?(?P<options>\?[^@#\s]*)?", re.ASCII)
# A URL, of which pathlib keeps one slash, or a host's directory as scp and rsync write it.
_ADDRESS: Final = re.compile(r"\s*[\w+.@-]+:/")
_PUBLIC_OPTIONS: Final = ("region", "scheme", "endpoint_override", "retry_limit_seconds")
_TRANSFER_BYTES: Final = 8 * MIB     # of one call, which for a read is a request
# A request is repeated after this time without a byte. The pauses before the retries add up to six seconds.
_S3_SILENCE_S: Final = 12
_S3_RETRIES: Final = 8
_S3_LOOKUP_S_MAX: Final = 35.0      # A lookup transfers nothing, so it need not wait for all retries.
# pyarrow takes these only in an address, which in turn cannot set the retries.
_S3_ADDRESS_OPTIONS: Final = frozenset({"tls_ca_dir_path", "tls_verify_certificates", "smart_defaults"})
_CALL_S_MAX: Final = 900.0          # for stores whose libraries wait longer, and for transfers that only trickle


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

    def import_file_systems(self) -> Any:
        """Return the module pyarrow.fs. Raises MissingExtra."""
        import_pyarrow()
        module = importlib.import_module("pyarrow.fs")
        if self.is_s3:
            manage_sdk()        # The store may first be opened while the process exits.
        return module

    def open(self) -> RemotePath:
        """Return the directory that the address names, which need not exist. Raises DiskError or MissingExtra."""
        module, calls = self.import_file_systems(), Calls(_CALL_S_MAX, in_flight if self.is_s3 else nullcontext)
        with self.translating_errors("open the store", None):
            if self.is_s3:
                files, key = file_system_for(calls, self.url, lambda: calls.run(lambda: self._connect_to_s3(module)))
            else:
                files, key = calls.run(lambda: module.FileSystem.from_uri(self.url))
        root_key = key.rstrip("/") or "/"
        return RemotePath(root_key, _Store(self, root_key, files, calls))

    @property
    def is_s3(self) -> bool:
        return self.prefix == "s3://"

    def _connect_to_s3(self, module: Any) -> tuple[str, Any, Any]:
        options = self.url.partition("?")[2]
        # With this option, writing a small file takes one request instead of three.
        url = f"{self.url.partition('?')[0]}?allow_delayed_open=true&{options}".rstrip("&")
        files, key = module.FileSystem.from_uri(url)
        if not _S3_ADDRESS_OPTIONS.isdisjoint(parse_qs(options)):
            return key, files, module.FileSystem.from_uri(url)[0]
        _, (settings,) = files.__reduce__()     # the arguments of its constructor
        settings.update(request_timeout=_S3_SILENCE_S, retry_strategy=module.AwsDefaultS3RetryStrategy(_S3_RETRIES))
        with alone():       # Unlike from_uri(), the constructor keeps the GIL.
            return key, module.S3FileSystem(**settings), module.S3FileSystem(**settings)

    @contextmanager
    def translating_errors(self, action: str, path: str | None) -> Iterator[None]:
        """Turn the block's errors into a DiskError without secrets."""
        try:
            yield
        except (OSError, UnicodeError, import_pyarrow().ArrowException) as error:
            cause = re.sub("|".join(map(re.escape, self.secrets)), "***", str(error))
            raise DiskError(f"cannot {action}: {cause}", path=path) from None


@dataclass(frozen=True, slots=True)
class _Store:
    """An open store, with pyarrow's file system for it."""

    address: StoreAddress
    root_key: str
    files: Any = field(compare=False)
    calls: Calls = field(compare=False)


class Stat(NamedTuple):
    st_size: int
    st_mtime: float


@dataclass(frozen=True, slots=True, repr=False)
class RemotePath:
    """A file or directory in a store. One from iterdir() remembers the listing's facts, which saves a request each."""

    _key: str
    _store: _Store
    _listed: Any = field(compare=False, default=None)

    def __str__(self) -> str:
        return self._store.address.prefix + self._key

    def __repr__(self) -> str:
        return f"RemotePath({str(self)!r})"

    def __truediv__(self, name: str) -> RemotePath:
        return RemotePath(posixpath.join(self._key, name), self._store)

    @property
    def name(self) -> str:
        return posixpath.basename(self._key)

    @property
    def parent(self) -> RemotePath:
        return RemotePath(posixpath.dirname(self._key), self._store)

    @property
    def has_directories(self) -> bool:
        """Whether the store is a file system. In an object store, a directory is only a prefix of names."""
        return self._store.address.prefix.startswith("hdfs:")

    def hurry(self) -> None:
        """Have all threads give up a call that takes long, from now on."""
        self._store.calls.hurry()

    @property
    def next_response_by(self) -> float:
        """The monotonic time by which a call should end, if the store is as slow as it was in the last one."""
        return self._store.calls.next_response_by

    def _call[Result](self, action: str, function: Callable[[], Result], limit_s: float | None = None) -> Result:
        with self._store.address.translating_errors(action, str(self)):
            return self._store.calls.run(function, limit_s)

    def _look_up[Result](self, function: Callable[[], Result]) -> Result:
        return self._call("look up the path", function, _S3_LOOKUP_S_MAX if self._store.address.is_s3 else None)

    def file_size(self) -> int | None:
        """Return None if there is no such file. Unlike stat(), it makes no second request to look for a directory."""
        def size() -> int | None:
            try:
                return int(self._store.files.open_input_file(self._key).size())
            except FileNotFoundError:
                return None

        if self._store.address.is_s3:
            try:
                return self._look_up(size)
            except DiskError:       # Keys for one prefix may not be allowed the lookup.
                if self._store.calls.is_silent:
                    raise
        info = self._info()
        return int(info.size) if info.is_file else None

    def _info(self) -> Any:
        try:
            return self._listed or self._look_up(lambda: self._store.files.get_file_info(self._key))
        except DiskError as error:
            if self._store.calls.is_silent:
                raise
            try:
                return self._info_from_listings()       # A listing stands in for the lookup.
            except DiskError:
                raise error from None

    def _info_from_listings(self) -> Any:
        if self._key == self._store.root_key:
            return FileInfo(self._key, FileType.Directory if self.iterdir() else FileType.NotFound)
        return next((path._listed for path in self.parent.iterdir() if path.name == self.name),
                    FileInfo(self._key, FileType.NotFound))

    def is_dir(self) -> bool:
        return bool(self._info().type.name == "Directory")

    def is_file(self) -> bool:
        return bool(self._info().is_file)

    def stat(self) -> Stat:
        info = self._info()
        return Stat(info.size or 0, (info.mtime_ns or 0) / 1e9)

    def iterdir(self) -> list[RemotePath]:
        """List the directory. One that does not exist is empty, since object stores do not tell these apart."""
        selector = FileSelector(self._key, allow_not_found=True)
        return [RemotePath(info.path.rstrip("/"), self._store, info)
                for info in self._call("list the directory", lambda: self._store.files.get_file_info(selector))]

    def open(self, mode: Literal["rb"], buffering: int = _TRANSFER_BYTES) -> BinaryIO:
        return io.BufferedReader(_Download(self), max(buffering, 1))

    def read_bytes(self) -> bytes:
        with self.open("rb") as file:
            return file.read()

    def create(self) -> Upload:
        """Begin to replace the file."""
        return Upload(self)

    def write_bytes(self, data: bytes) -> None:
        with closing(self.create()) as upload:
            upload.write(data)

    def rename(self, name: str) -> None:
        """Rename a file within its directory. The new name appears atomically, but the old one may remain."""
        self.move_to(self.parent / name)

    def move_to(self, target: RemotePath) -> None:
        """Like rename(), into any directory that exists."""
        self._call("rename the file", lambda: self._store.files.move(self._key, target._key))

    def unlink(self) -> None:
        self._call("delete the file", lambda: self._store.files.delete_file(self._key))

    def rmtree(self) -> None:
        self._call("delete the directory", lambda: self._store.files.delete_dir(self._key))


class Upload:
    """A file that is being written. Closing it stores what was written, also after an error.

    pyarrow closes a stream that is dropped, and holds the GIL meanwhile. So it is closed even if no caller waits.
    """

    def __init__(self, path: RemotePath) -> None:
        self._path = path
        self._waiting = bytearray()
        self._lock = _thread.RLock()        # Guards the stream, which a call that was given up may still use.
        self._stream: Any = None
        self._is_closed = False

    def write(self, data: bytes) -> None:
        self._waiting += data
        if len(self._waiting) >= _TRANSFER_BYTES:
            self.flush()

    def flush(self) -> None:
        """Pass on what was written, and wait for the requests that this causes."""
        data, self._waiting = self._waiting, bytearray()
        self._path._call("write the file", lambda: self._send(data, closes=False))

    def close(self) -> None:
        data, self._waiting = self._waiting, bytearray()
        try:
            self._path._call("write the file", lambda: self._send(data, closes=True))
        finally:
            if not self._is_closed:
                self._path._store.calls.run_unawaited(self._close_stream)

    def _send(self, data: bytearray, *, closes: bool) -> None:
        with self._lock:
            if self._is_closed:
                return
            try:
                if self._stream is None:
                    self._stream = self._path._store.files.open_output_stream(self._path._key, compression=None)
                self._stream.write(data)
                if not closes:
                    self._stream.flush()
            finally:
                if closes:
                    self._close_stream()

    def _close_stream(self) -> None:
        with self._lock:
            stream, self._stream, self._is_closed = self._stream, None, True
            if stream is not None:
                stream.close()


class _Download(io.RawIOBase):
    """A file that is being read. pyarrow's own errors would look like those for corrupt Parquet pages."""

    def __init__(self, path: RemotePath) -> None:
        def open_() -> tuple[Any, int]:
            file = path._store.files.open_input_file(path._key)
            return file, file.size()

        self._path, self._offset = path, 0
        # It is closed by being dropped, since a call that was given up may still read it.
        self._file, self._size_bytes = path._call("read the file", open_)

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._offset = offset + (0, self._offset, self._size_bytes)[whence]
        return self._offset

    def readinto(self, buffer: Any) -> int:
        data = self._read(len(buffer))
        buffer[:len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        return b"".join(iter(lambda: self._read(_TRANSFER_BYTES), b""))

    def _read(self, size_bytes: int) -> bytes:
        file, offset = self._file, self._offset
        if (size_bytes := min(size_bytes, self._size_bytes - offset, _TRANSFER_BYTES)) <= 0:
            return b""
        data: bytes = self._path._call("read the file", lambda: file.read_at(size_bytes, offset))
        self._offset += len(data)
        return data

    def close(self) -> None:
        super().close()
        self._file = None


type Location = Path | RemotePath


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


def for_commands(text: str) -> str:
    """Return an absolute directory, or a URL with only those options that are no secrets. Raises InvalidArgument."""
    if (address := address_of(text)) is None:
        return os.path.abspath(text)
    options = [one for one in address.url.partition("?")[2].split("&") if one.partition("=")[0] in _PUBLIC_OPTIONS]
    return f"{address.public}?{'&'.join(options)}" if options else address.public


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
