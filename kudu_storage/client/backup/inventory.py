"""Lists and verifies the backups in a directory. It needs no cluster."""
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum

from kudu_storage.client.admin.arguments import name_filter
from kudu_storage.client.backup import layout
from kudu_storage.client.backup.chains import (
    Kind,
    StoredBackup,
    directories_in,
    kinds_in,
    open_backup,
    table_directories,
    table_name_of,
)
from kudu_storage.client.backup.encryption import NO_KEYS, Keys
from kudu_storage.client.backup.parts import read_part
from kudu_storage.errors import CorruptionError, DiskError, MissingKey, NotFound, Unsupported
from kudu_storage.fs.object_stores.paths import Location


class State(StrEnum):
    """Whether a backup can be restored, as far as it was examined."""

    OK = "ok"
    CORRUPT = "corrupt"
    BROKEN_CHAIN = "broken chain"       # an earlier backup that it needs is missing or corrupt
    UNFINISHED = "unfinished"           # restores pass over it
    NEEDS_KEY = "needs key"             # it is encrypted, and its key was not given


@dataclass(frozen=True, slots=True)
class Entry:
    """One backup. It has no `backup` if it could not be opened."""

    path: Location
    state: State
    backup: StoredBackup | None = None
    problem: str = ""

    @property
    def to_ms(self) -> int:
        return int(self.path.name)


def tables_in(root: Location, patterns: str, keys: Keys = NO_KEYS) -> dict[str, str]:
    """Return the last names of the tables that match, by ID. Raises NotFound or DiskError.

    A table whose backups are unreadable is returned if any of its names matches. Examining it then fails.
    """
    names, matches = {}, name_filter(patterns)
    for table_id, directories in table_directories(root).items():
        try:
            if paths := kinds_in(directories):
                names[table_id] = _name_of(max(paths, key=lambda path: int(path.name)), keys)
        except DiskError:
            encoded = [directory.name.partition("-")[2] for directory in directories]
            names[table_id] = max((layout.decoded_name(name) or name for name in encoded), key=matches)
    return matching(names, patterns, f"{root} has no backup of a table")


def matching(names: dict[str, str], patterns: str, lacking: str) -> dict[str, str]:
    """Filter and sort tables' names by ID. Raises NotFound for a pattern without a match, which may be mistyped."""
    for pattern in patterns.split(","):
        if not any(map(name_filter(pattern), names.values())):
            raise NotFound(f"{lacking} that matches {pattern!r}" if pattern else lacking)
    matches = name_filter(patterns)
    return {table_id: name for table_id, name in sorted(names.items(), key=lambda item: item[1]) if matches(name)}


def _name_of(path: Location, keys: Keys) -> str:
    with suppress(CorruptionError, MissingKey, Unsupported):
        return table_name_of(path, None, keys)
    return path.parent.name.partition("-")[2]


def examine(root: Location, table_id: str, keys: Keys = NO_KEYS, *, reads_rows: bool = False) -> Iterator[Entry]:
    """Yield a table's backups, oldest first. Without `reads_rows`, only the parts' sizes count. Raises DiskError."""
    restorable = {0}
    for path, kind in sorted(directories_in(root, table_id).items(), key=lambda item: int(item[0].name)):
        if kind in (Kind.MARKED, Kind.UNFINISHED):
            yield Entry(path, State.UNFINISHED)
            continue
        backup = None
        try:
            backup = open_backup(path, keys)
            if reads_rows:
                verify_rows(backup)
        except MissingKey as error:
            yield Entry(path, State.NEEDS_KEY, None, str(error))
            continue
        except (CorruptionError, Unsupported) as error:
            yield Entry(path, State.CORRUPT, backup, str(error))
            continue
        if (from_ms := backup.metadata.from_ms) in restorable:
            restorable.add(backup.metadata.to_ms)
            yield Entry(path, State.OK, backup)
        else:
            yield Entry(path, State.BROKEN_CHAIN, backup, f"{path}: it continues the backup of "
                        f"{layout.time_text(from_ms)}, which is missing or cannot be restored")


def verify_rows(backup: StoredBackup) -> None:
    """Compare the parts with their checksums, and decode them as a restore does. Raises CorruptionError, DiskError."""
    backup.verify()
    backup.verify_with_hadoops_checksums()
    schema = backup.metadata.definition.table.schema
    for part in backup.parts:
        for _ in read_part(part, schema, backup.key, incremental=backup.is_incremental):
            pass
