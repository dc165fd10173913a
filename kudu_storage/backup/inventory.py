"""Lists and verifies the backups in a directory. It needs no cluster."""
from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum

from kudu_storage.admin.patterns import name_filter
from kudu_storage.backup import layout
from kudu_storage.backup.chains import Kind, StoredBackup, directories_in, open_backup, table_id_of, table_name_of
from kudu_storage.backup.parts import read_part
from kudu_storage.errors import CorruptionError, NotFound, Unsupported
from kudu_storage.object_stores.paths import Location


class State(StrEnum):
    """Whether a backup can be restored, as far as it was examined."""

    OK = "ok"
    CORRUPT = "corrupt"
    BROKEN_CHAIN = "broken chain"       # an earlier backup that it needs is missing or corrupt
    UNFINISHED = "unfinished"           # restores pass over it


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


def tables_in(root: Location, patterns: str) -> dict[str, str]:
    """Return the last names of the tables that match, by ID. Raises NotFound or DiskError."""
    newest = {table_id_of(path): path for path in sorted(directories_in(root), key=lambda path: int(path.name))}
    names = {table_id: _name_of(path) for table_id, path in newest.items()}
    return matching(names, patterns, f"{root} has no backup of a table")


def matching(names: dict[str, str], patterns: str, lacking: str) -> dict[str, str]:
    """Filter and sort tables' names by ID. Raises NotFound for a pattern without a match, which may be mistyped."""
    for pattern in patterns.split(","):
        if not any(map(name_filter(pattern), names.values())):
            raise NotFound(f"{lacking} that matches {pattern!r}" if pattern else lacking)
    matches = name_filter(patterns)
    return {table_id: name for table_id, name in sorted(names.items(), key=lambda item: item[1]) if matches(name)}


def _name_of(path: Location) -> str:
    with suppress(CorruptionError, Unsupported):
        return table_name_of(path, None)
    return path.parent.name.partition("-")[2]


def examine(root: Location, table_id: str, *, reads_rows: bool = False) -> Iterator[Entry]:
    """Yield a table's backups, oldest first. Without `reads_rows`, only the parts' sizes count. Raises DiskError."""
    restorable = {0}
    for path, kind in sorted(directories_in(root, table_id).items(), key=lambda item: int(item[0].name)):
        if kind in (Kind.MARKED, Kind.UNFINISHED):
            yield Entry(path, State.UNFINISHED)
            continue
        backup = None
        try:
            backup = open_backup(path)
            if reads_rows:
                verify_rows(backup)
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
    for part in backup.parts:
        for _ in read_part(part, backup.metadata.definition.table.schema, incremental=backup.is_incremental):
            pass
