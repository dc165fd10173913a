"""Validates the options that begin with `archive`, and `restore_if_missing`. Contacts no store."""
import os
from dataclasses import dataclass, field, replace
from typing import Any, Final

from kudu_storage.common import arguments
from kudu_storage.common.times import AGE_MAX_S, duration_seconds
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.fs.object_stores.paths import StoreAddress, address_of
from kudu_storage.wal.pickled_options import set_pickled_fields
lazy from kudu_storage.common.process.sigterm import close_on_sigterm

_TIMEOUT_ADVICE: Final = 'a number of seconds, a timedelta, text such as "60s" or "5min", or None for no bound'


@dataclass(frozen=True, slots=True)
class ArchiveOptions:
    """Where a log is archived, and how soon.

    Attributes:
        name: The absolute path, or the URL without its credentials and options. Messages use only this.
        target: The absolute path, or the entire URL.
        address: The parsed URL, or None for a directory.
        timeout_s: How long the active segment may hold an entry, or None for no bound.
        service: The name in the repository, unless the directory has been given another. A server's logs have none.
        is_named: Whether the program has given that name.
        hands_over: Whether a missing directory is restored, and the directory hands the name over when it is asked.
    """

    name: str
    target: str = field(repr=False)
    address: StoreAddress | None
    timeout_s: float | None
    service: str = ""
    is_named: bool = False
    hands_over: bool = False

    __setstate__ = set_pickled_fields

    @classmethod
    def of(cls, archive: Any, timeout: object) -> ArchiveOptions:
        """Raises InvalidArgument, WrongType, and MissingExtra for a URL without pyarrow."""
        if not isinstance(archive, str | os.PathLike) or not isinstance(text := os.fspath(archive), str):
            raise WrongType(f"archive must be a path or a URL, not {type(archive).__name__}")
        timeout_s = _timeout_seconds(timeout)
        if (address := address_of(text, "archived segments")) is not None:
            address.import_file_systems()
            return cls(address.public, text, address, timeout_s)
        path = arguments.directory(text, "archive must be a path or a URL")
        return cls(path, path, None, timeout_s)

    def of_service(self, path: str | os.PathLike[str], name: object, *, hands_over: bool) -> ArchiveOptions:
        """Return the options of the directory at a path. Raises InvalidArgument or WrongType."""
        if name is not None and not arguments.text(name, "archive_name"):
            raise InvalidArgument("archive_name is empty")
        own = os.path.basename(os.path.abspath(path)) or os.sep
        return replace(self, service=own if name is None else str(name), is_named=name is not None,
                       hands_over=hands_over)

    def in_use_at(self, path: str | os.PathLike[str]) -> ArchiveOptions:
        """Prepare a process for options that may come from a pickle. That of release 0.7.0 names no service."""
        if self.hands_over:
            close_on_sigterm()
        return self if self.service else self.of_service(path, None, hands_over=False)

    def __str__(self) -> str:
        named = f", archive_name={self.service!r}" if self.is_named else ""
        return f"archive={self.name!r}{named} and archive_timeout={self.timeout_s}"

    def is_like(self, other: ArchiveOptions) -> bool:
        """Return whether both mean the same, perhaps with other credentials or through a symbolic link."""
        names = [one.name if one.address else os.path.realpath(one.name) for one in (self, other)]
        return names[0] == names[1] and self.timeout_s == other.timeout_s \
            and (self.service == other.service or not self.is_named)

    def subdirectory(self, name: str) -> ArchiveOptions:
        """Return the options of an archive in a directory of this one."""
        place, mark, query = (self.target, "", "") if self.address is None else self.target.partition("?")
        return self.of(f"{place.rstrip('/')}/{name}{mark}{query}", self.timeout_s)


def _timeout_seconds(timeout: object) -> float | None:
    if timeout is None:
        return None
    seconds = duration_seconds(timeout)
    if seconds is None or not 0 < seconds <= AGE_MAX_S:
        raise InvalidArgument(f"archive_timeout must be a positive time, not {timeout!r:.80}", advice=_TIMEOUT_ADVICE)
    return float(seconds)
