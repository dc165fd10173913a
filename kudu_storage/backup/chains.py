"""Finds the backups in a directory, and the chain of them that a restore applies: a full one, then incremental ones.

 C1  A chain ends with the newest backup that was asked for. If that one cannot be restored, that is an error; an older
     state is never restored in its place.
 C2  Only the backups of that chain are read, so a corrupt one outside of it does no harm.
 C3  A directory with the job's files but no metadata is an unfinished backup of Kudu's job, and a restore passes over
     it with a warning. Ours are never seen unfinished (staging.S1), so any other that lacks a file is corrupt.
 C4  Files that cannot be parts, such as a list of checksums, are ignored.
"""
from __future__ import annotations

import functools
import logging
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from pathlib import Path
from typing import Final, TypeVar

from kudu_storage.backup import layout
from kudu_storage.backup.manifest import FileSum, Manifest
from kudu_storage.backup.metadata import Metadata, decode_metadata
from kudu_storage.common.limits import MIB
from kudu_storage.errors import (
    BadChecksum,
    CorruptionError,
    DiskError,
    InvalidArgument,
    KuduStorageError,
    NotFound,
)

_Parsed = TypeVar("_Parsed")
_JSON_BYTES_MAX: Final = 256 * MIB      # a tablet takes some 300 bytes
Backups = dict[int, Path]               # the directories of a table's backups, by the time at which they end
_log = logging.getLogger(__name__)


class _Kind(Enum):
    """What a backup's directory holds."""

    WRITTEN = auto()        # metadata, or files of ours
    UNFINISHED = auto()     # other files of Kudu's job
    EMPTY = auto()          # none of these, as after an interrupted transfer


@dataclass(frozen=True, slots=True)
class StoredBackup:
    """A backup whose files are all present. One that Kudu's job wrote has no manifest."""

    path: Path
    metadata: Metadata
    manifest: Manifest | None
    parts: tuple[Path, ...]

    @property
    def is_incremental(self) -> bool:
        return self.metadata.from_ms > 0

    def verify(self) -> None:
        """Read all parts, and compare them with their checksums. Raises BadChecksum or DiskError."""
        if self.manifest is not None:
            with _reading(self.path):
                for part in self.parts:
                    if file_sum(part) != self.manifest.files[part.name]:
                        raise BadChecksum("the file does not match its checksum", path=str(part))


def file_sum(path: Path) -> FileSum:
    """Read a file, and return its size and checksum. Raises OSError."""
    with open(path, "rb") as file:
        return FileSum().continued(file)


def backups_in(root: Path, table_id: str | None = None) -> dict[str, Backups]:
    """Return the backups of all tables, or of one, by table ID. Raises NotFound or DiskError."""
    return _by_table(path for path, kind in _directories(root, table_id).items() if kind is _Kind.WRITTEN)


def _directories(root: Path, table_id: str | None = None) -> dict[Path, _Kind]:
    """Return all directories that are named like backups. Raises NotFound or DiskError."""
    found = {}
    if not os.path.isdir(root):
        raise NotFound("there is no such directory", path=str(root))
    with _reading(root):
        for directory in sorted(root.iterdir()):
            named = layout.TABLE_DIRECTORY.fullmatch(directory.name)
            if named is None or table_id not in (None, named["id"]) or not directory.is_dir():
                continue
            for path in directory.iterdir():
                if layout.BACKUP_DIRECTORY.fullmatch(path.name) and not path.is_file():
                    found[path] = _kind_of(os.listdir(path) if path.is_dir() else [])       # or a dangling link
    return found


def _kind_of(names: list[str]) -> _Kind:
    if any(name == layout.METADATA or _is_ours(name) for name in names):
        return _Kind.WRITTEN
    is_jobs = any(name.startswith("part-") or name in ("_temporary", "_SUCCESS") for name in names)
    return _Kind.UNFINISHED if is_jobs else _Kind.EMPTY


def _by_table(paths: Iterable[Path]) -> dict[str, Backups]:
    """Group backups by table ID. Of two with one time, the later in `paths` is taken."""
    found: dict[str, Backups] = {}
    for path in paths:
        found.setdefault(_table_id(path), {})[int(path.name)] = path
    return found


def _table_id(path: Path) -> str:
    return path.parent.name.partition("-")[0]


def backups_of(root: Path, table_name: str | None, at_ms: int | None) -> Backups:
    """Return the backups up to a time of the table that then had this name, or of the only table.

    Of several tables that had the name, the one with the newest backup under that name is meant.
    Raises NotFound, InvalidArgument, CorruptionError or DiskError.
    """
    kinds = all_kinds = _directories(root)
    if _Kind.WRITTEN not in kinds.values():
        raise NotFound("the directory has no complete backup", path=str(root),
                       advice="the directory that the backup was written to, which has a subdirectory for each table")
    if at_ms is not None:
        first_ms = min(int(path.name) for path, kind in kinds.items() if kind is _Kind.WRITTEN)
        if at_ms < first_ms:
            raise NotFound(f"there is no backup at or before {layout.time_text(at_ms)}; the first is of "
                           f"{layout.time_text(first_ms)}, or {first_ms} in milliseconds", path=str(root))
        kinds = {path: kind for path, kind in kinds.items() if int(path.name) <= at_ms}
    tables = _by_table(path for wanted in (_Kind.EMPTY, _Kind.WRITTEN) for path in kinds if kinds[path] is wanted)
    backups = _named(root, tables, table_name, "" if at_ms is None else " at that time")
    newest = backups[max(backups)]
    if at_ms is not None:
        _require_no_gap(newest, at_ms, [path for path, kind in all_kinds.items() if kind is _Kind.WRITTEN])
    for path in sorted(path for path, kind in kinds.items() if kind is _Kind.UNFINISHED):
        if int(path.name) > max(backups) and (_table_id(path) == _table_id(newest)
                                              or _encoded_name(path) == _encoded_name(newest)):
            _log.warning("passing over the newer backup %s: it lacks %s, so Kudu's backup job has not finished it, or "
                         "it was not copied completely", path, layout.METADATA)
    return backups


def _require_no_gap(newest: Path, at_ms: int, written: Iterable[Path]) -> None:
    """Raise CorruptionError if the table's next backup shows that the one which was asked for is missing (C1)."""
    later = _by_table(path for path in written if int(path.name) > at_ms).get(_table_id(newest))
    if not later:
        return
    try:
        from_ms = open_backup(later[min(later)]).metadata.from_ms
    except (CorruptionError, DiskError):        # C2
        return
    if int(newest.name) < from_ms <= at_ms:
        raise CorruptionError(f"the backup {from_ms} ({layout.time_text(from_ms)}) is missing or unfinished",
                              path=str(newest.parent),
                              advice=f"--at {layout.time_text(int(newest.name))}, which restores an earlier state")
    if int(newest.name) < at_ms < from_ms:
        _log.warning("restoring the backup of %s: the backup of %s is missing, and others between them may be missing "
                     "too", layout.time_text(int(newest.name)), layout.time_text(from_ms))


def _named(root: Path, tables: dict[str, Backups], table_name: str | None, when: str) -> Backups:
    names = {table_id: _table_name(backups[max(backups)], table_name) for table_id, backups in tables.items()}
    advice = f"--table with one of {', '.join(map(repr, sorted(set(names.values()))))}"
    if table_name is None:
        if len(set(names.values())) > 1:
            raise InvalidArgument("the directory has backups of several tables", path=str(root), advice=advice)
        table_name = next(iter(names.values()))
    newest_first = sorted((path for backups in tables.values() for path in backups.values()),
                          key=lambda path: int(path.name), reverse=True)
    newest = next((path for path in newest_first if _has_name(path, table_name)), None)
    if newest is None:
        raise NotFound(f"there is no backup of table {table_name!r}{when}", path=str(root), advice=advice)
    if (later_name := names[_table_id(newest)]) != table_name:
        time = layout.time_text(int(newest.name))
        raise NotFound(f"table {table_name!r} was renamed after its backup of {time}, and has later backups as "
                       f"{later_name!r}", path=str(root),
                       advice=f"--table {later_name!r} for the newest of these, or --at {time}")
    return tables[_table_id(newest)]


def _encoded_name(path: Path) -> str:
    return path.parent.name.partition("-")[2]


def _has_name(path: Path, name: str) -> bool:
    if (decoded := layout.decoded_name(_encoded_name(path))) is not None:
        return decoded == name
    return _encoded_name(path).startswith(layout.encoded_name(name)) and _table_name(path, name) == name


def _table_name(path: Path, wanted: str | None) -> str:
    """Return the name of a backup's table. If that is unreadable, raise only if it may be the wanted one (C1, C2)."""
    encoded = _encoded_name(path)
    try:
        return layout.decoded_name(encoded) or open_backup(path).metadata.definition.table.name
    except (CorruptionError, DiskError):
        if wanted is None or layout.encoded_name(wanted) == encoded:
            raise
        return encoded


def open_backup(path: Path) -> StoredBackup:
    """Read a backup's metadata, and check the names and sizes of its files. Raises CorruptionError or DiskError."""
    with _reading(path):
        names = set(os.listdir(path))
        parts = _parts_among(names)
        manifest = None
        if any(map(_is_ours, names)):
            _require_files(path, names, {layout.MANIFEST})
            manifest = _parse(path / layout.MANIFEST, Manifest.decode)
            _require_files(path, names, set(manifest.files))
            _require_listed(path, parts, manifest)
        else:       # Hadoop keeps a checksum file beside each part on a local disk
            _require_files(path, names, {layout.METADATA, *(name[1:-4] for name in names if name.startswith(".part-")
                                                            and name.endswith(".crc"))})
            if not parts and (others := sorted(name for name in names if not name.startswith((".", "_")))):
                raise CorruptionError(f"the backup has no Parquet file, only {', '.join(others)}", path=str(path))
        metadata = _parse(path / layout.METADATA, decode_metadata)
    definition = metadata.definition
    if path.name != str(metadata.to_ms) or not path.parent.name.startswith(f"{definition.table.id}-"):
        raise CorruptionError(f"the directory holds another backup than its name says: {metadata.to_ms} of table "
                              f"{definition.table.id}", path=str(path))
    if manifest is not None:
        metadata = replace(metadata, definition=replace(definition, table=manifest.completed(definition.table)))
    return StoredBackup(path, metadata, manifest, tuple(path / name for name in parts))


def newest_chain(backups: Backups, open_: Callable[[Path], StoredBackup] = open_backup) -> list[StoredBackup]:
    """Return the chain that ends with the newest backup, oldest first. Raises CorruptionError or DiskError."""
    chain = [open_(backups[max(backups)])]
    while from_ms := chain[-1].metadata.from_ms:
        if from_ms not in backups:
            raise CorruptionError(f"this incremental backup continues the backup {from_ms} "
                                  f"({layout.time_text(from_ms)}), which is missing or unfinished",
                                  path=str(chain[-1].path))
        chain.append(open_(backups[from_ms]))
    return chain[::-1]


def intact_before(path: Path) -> int | None:
    """Return the time of the table's newest backup before this one whose chain has all its files."""
    backups = backups_in(path.parent.parent, _table_id(path)).get(_table_id(path), {})
    open_once = functools.cache(open_backup)
    for end_ms in sorted((to_ms for to_ms in backups if to_ms < int(path.name)), reverse=True):
        with suppress(CorruptionError, DiskError):
            newest_chain({to_ms: one for to_ms, one in backups.items() if to_ms <= end_ms}, open_once)
            return end_ms
    return None


def _is_ours(name: str) -> bool:
    return name == layout.MANIFEST or name.endswith(layout.OUR_PART_SUFFIX)


def _parts_among(names: set[str]) -> list[str]:
    """Return the names that may be parts. One like PART.sha256 beside its part is not (C4)."""
    return sorted(name for name in names if not name.startswith((".", "_")) and (
        name.endswith(".parquet") or (name.startswith("part-") and name.rpartition(".")[0] not in names)))


def _require_files(path: Path, present: set[str], wanted: set[str]) -> None:
    if missing := sorted(wanted - present):
        raise CorruptionError(f"the backup lacks {', '.join(missing)}", path=str(path))


def _require_listed(path: Path, parts: list[str], manifest: Manifest) -> None:
    for name in parts:
        if name not in manifest.files:
            raise CorruptionError("the file does not belong to the backup", path=str(path / name))
        if (size := (path / name).stat().st_size) != (wanted := manifest.files[name].size_bytes):
            raise CorruptionError(f"the file has {size} bytes instead of {wanted}", path=str(path / name))
    if file_sum(path / layout.METADATA) != manifest.files[layout.METADATA]:
        raise BadChecksum("the file does not match its checksum", path=str(path / layout.METADATA))


def _parse(path: Path, decode: Callable[[bytes], _Parsed]) -> _Parsed:
    if path.stat().st_size > _JSON_BYTES_MAX:
        raise CorruptionError(f"the file is larger than {_JSON_BYTES_MAX} bytes", path=str(path))
    try:
        return decode(path.read_bytes())
    except KuduStorageError as error:
        error.path = str(path)
        raise


@contextmanager
def _reading(path: Path) -> Iterator[None]:
    try:
        yield
    except KuduStorageError:
        raise
    except OSError as error:
        raise DiskError(f"cannot read the backup: {error.strerror}", path=str(error.filename or path)) from error
