"""The record of a stored backup, which is written last, and that of a generation."""
import contextlib
import grp
import pwd
import re
import secrets
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from kudu_storage.common.hybrid_time import to_datetime
from kudu_storage.errors import NewerVersion
from kudu_storage.fs.files.checked_json import decode_checked, encode_checked
from kudu_storage.fs.files.key_providers import WrappedKey
from kudu_storage.fs.files.permissions import Permissions
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.recovery.rebuilds.output_directory import SourcePermissions
from kudu_storage.recovery.repository.stored.files import GENERATIONS, RECORDS, Repository, entries, read
from kudu_storage.recovery.repository.stored.packs import Pack
from kudu_storage.wal.backup.manifest import LogEnd, Manifest, parse_manifest

_VERSION: Final = 1
_ID: Final = re.compile(r"[0-9]{6,18}-\w+-[0-9a-f]{8}")


@dataclass(frozen=True, slots=True, eq=False)
class Record:
    """A complete backup.

    Attributes:
        started: A hybrid time by the clock of the backup's process. It has all writes that were acknowledged by then.
        directory_id, host, path: The branch, and where its directory was.
        restored: What releases before 0.8.0 have recorded of a restored source (migration.py).
        tables: The table of each tablet id. It is empty for an encrypted source.
        archived_logs: The ids of its logs that had archived segments here by then.
        other_logs: The ids of the logs that the name had by then, and the source did not.
        unarchived: For each log that has an archive, the hybrid time of its first write that was not there by then.
        is_automatic: Whether the service has taken it by itself.
    """

    id: str
    name: str
    started: int
    directory_id: str
    host: str
    path: str
    restored: list[Any] | None
    manifest: Manifest
    tables: dict[str, str]
    archived_logs: list[str]
    other_logs: list[str]
    permissions: SourcePermissions
    key: WrappedKey | None
    packs: list[Pack]
    unarchived: dict[str, int]
    is_automatic: bool

    @property
    def number(self) -> int:
        return number_of(self.id)

    def order(self) -> tuple[int, int]:
        """Backups that ran at the same time have one number. The one that began last has all that the others have."""
        return self.number, self.started

    @property
    def server_uuid(self) -> str | None:
        return self.manifest.source_id if self.manifest.kind == "tablets" else None

    @property
    def ends(self) -> dict[str, LogEnd]:
        """The end of each log by its tablet id, which is empty for a log that had never been written."""
        return {self.manifest.source_id if name == "." else name.rpartition("/")[2]: end
                for name, end in self.manifest.logs.items()}

    @property
    def last_timestamp(self) -> int:
        return max(end.timestamp for end in self.manifest.logs.values())

    def to_json(self) -> dict[str, Any]:
        return {**{name: getattr(self, name) for name in self.__slots__}, "version": _VERSION,
                "manifest": self.manifest.encode().decode(), "permissions": list(map(_by_name, self.permissions)),
                "key": self.key and (self.key.material.hex(), self.key.iv.hex(), self.key.version)}

    @classmethod
    def from_json(cls, stored: dict[str, Any]) -> Record:
        key = stored["key"]
        return cls(stored["id"], stored["name"], stored["started"], stored["directory_id"], stored["host"],
                   stored["path"], stored["restored"],
                   parse_manifest(stored["manifest"].encode(), stored["id"]), stored["tables"],
                   stored["archived_logs"], stored["other_logs"],
                   SourcePermissions(*(_by_number(*one) for one in stored["permissions"])),
                   key and WrappedKey(bytes.fromhex(key[0]), bytes.fromhex(key[1]), key[2]),
                   [Pack(*pack) for pack in stored["packs"]], stored.get("unarchived", {}),
                   stored.get("is_automatic", False))


def _by_name(model: Permissions) -> list[int | str]:
    """On another machine, the service's user may have another number."""
    fields: list[int | str] = list(model)
    with contextlib.suppress(KeyError):
        fields[0] = pwd.getpwuid(model.user).pw_name
    with contextlib.suppress(KeyError):
        fields[1] = grp.getgrgid(model.group).gr_name
    return fields


def _by_number(user: int | str, group: int | str, group_bits: int, other_bits: int) -> Permissions:
    uid, gid = 0, -1
    with contextlib.suppress(KeyError):
        uid = user if isinstance(user, int) else pwd.getpwnam(user).pw_uid
    with contextlib.suppress(KeyError):
        gid = group if isinstance(group, int) else grp.getgrnam(group).gr_gid
    return Permissions(uid, gid, group_bits, other_bits)


def next_id(directories: Iterable[Location], timestamp: int) -> str:
    """Return a name for a new record. Its number orders those in these directories, whatever the clocks said."""
    number = max((number_of(path.name) for directory in directories for path in _numbered(directory)), default=0) + 1
    return f"{number:06d}-{to_datetime(timestamp):%Y%m%dT%H%M%SZ}-{secrets.token_hex(4)}"


def number_of(record_id: str) -> int:
    return int(record_id.partition("-")[0])


def _numbered(directory: Location) -> list[Location]:
    return sorted((path for path in entries(directory) if _ID.fullmatch(path.name)),
                  key=lambda path: number_of(path.name))


def read_records(home: Location, is_enough: Callable[[list[Record]], bool] = lambda _: False
                 ) -> tuple[list[Record], list[str]]:
    """Return a name's backups, oldest first, and the ids of corrupt records. Raises NewerVersion or OSError.

    They are read from the newest on, until `is_enough` accepts those so far.
    """
    records: list[Record] = []
    corrupt: list[str] = []
    for path in reversed(_numbered(home / RECORDS)):
        if is_enough(records):
            break
        if (data := read(path)) is None:
            continue
        if (stored := decode_checked(data, dict, str(path))) is None:
            corrupt.insert(0, path.name)
        elif stored["version"] > _VERSION:
            raise NewerVersion("the backup was made by a newer version", path=str(path), advice="that version")
        else:
            records.append(Record.from_json(stored))
    return sorted(records, key=Record.order), corrupt


class Generation(NamedTuple):
    """A branch that has become the service.

    Attributes:
        ended: The branches that it ends, each with its `Source.progress` by then.
        previous: The branch that was the service until then, or "" for none.
        since: That hybrid time. The choices of release 0.6.0 have neither, and then it is 0.
        is_final: Whether `restore_if_missing` of release 0.7.0 has recorded it.
    """

    directory_id: str
    ended: dict[str, dict[str, int]]
    previous: str = ""
    since: int = 0
    is_final: bool = False

    def write(self, repository: Repository, home: Location, timestamp: int) -> None:
        repository.write(home / GENERATIONS / next_id([home / GENERATIONS], timestamp), encode_checked(self))


def read_generations(home: Location) -> dict[str, Generation]:
    """Return a name's generations by id, oldest first. A corrupt one may have revoked those before it."""
    found: dict[str, Generation] = {}
    for path in _numbered(home / GENERATIONS):
        if (data := read(path)) is not None:
            one = decode_checked(data, lambda stored: Generation(*stored), str(path))
            found = {} if one is None else {**found, path.name: one}
    return found
