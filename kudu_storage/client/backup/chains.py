"""Finds the backups in a directory, and the chain of them that a restore applies: a full one, then incremental ones.

- A chain ends with the newest backup that was asked for. If that one cannot be restored, that is an error; an older
  state is never restored in its place.
- Only the backups of that chain are read, so a corrupt one outside of it does no harm. Nor does the unreadable
  directory of another table.
- A directory with the job's files but no metadata is an unfinished backup of Kudu's job, and a restore passes over it
  with a warning. Ours are marked while they are unfinished (uploading.py), or not seen at all (staging.py), so any
  other that lacks a file is corrupt.
- Files that cannot be parts, such as a list of checksums, are ignored.
- In an object store, a directory without files is no backup. A bucket with versioning lists deleted ones that way.
"""
import functools
import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from kudu_storage.client.backup import layout
from kudu_storage.client.backup.encryption import NO_KEYS, BackupKey, Keys
from kudu_storage.client.backup.hadoop_checksums import checksum_name, verify_file
from kudu_storage.client.backup.manifest import FileSum, Manifest, Summer
from kudu_storage.client.backup.metadata import Metadata, decode_metadata
from kudu_storage.common.limits import MIB
from kudu_storage.errors import (
    BadChecksum,
    CorruptionError,
    DiskError,
    InvalidArgument,
    KuduStorageError,
    MissingKey,
    NotFound,
)
from kudu_storage.fs.files.presence import is_dir, is_file
from kudu_storage.fs.object_stores.paths import Location, RemotePath

_JSON_BYTES_MAX: Final = 256 * MIB      # a tablet takes some 300 bytes
Backups = dict[int, Location]           # the directories of a table's backups, by the time at which they end
_log = logging.getLogger(__name__)


class Kind(Enum):
    """What a backup's directory holds."""

    WRITTEN = auto()        # metadata, or files of ours
    UNFINISHED = auto()     # other files of Kudu's job
    MARKED = auto()         # an unfinished upload or deletion
    EMPTY = auto()          # none of these, as after an interrupted transfer


@dataclass(frozen=True, slots=True)
class StoredBackup:
    """A backup whose files are all present. One that Kudu's job wrote has no manifest."""

    path: Location
    metadata: Metadata
    manifest: Manifest | None
    parts: tuple[Location, ...]
    size_bytes: int     # of the parts
    key: BackupKey | None

    @property
    def is_incremental(self) -> bool:
        return self.metadata.from_ms > 0

    def verify(self) -> None:
        """Read all parts, and compare them with their checksums. Raises BadChecksum or DiskError."""
        if self.manifest is not None:
            with _reading(self.path):
                for part in self.parts:
                    _require_sum(part, self.manifest.files[part.name])

    def verify_with_hadoops_checksums(self) -> None:
        """Compare the files of Kudu's job with the checksum files beside them. Raises CorruptionError or DiskError."""
        if self.manifest is None:
            with _reading(self.path):
                files = entries_of(self.path)
                for file in (files[layout.METADATA], *self.parts):
                    if (checksums := files.get(checksum_name(file.name))) is not None:
                        verify_file(file, checksums)


def _require_sum(path: Location, wanted: FileSum) -> None:
    summer = Summer()
    with path.open("rb") as file:
        summer.add_rest(file)
    if not wanted.matches(summer.sum()):
        raise BadChecksum("the file does not match its checksum", path=str(path))


def backups_in(root: Location, table_id: str | None = None) -> dict[str, Backups]:
    """Return the backups of all tables, or of one, by table ID. Raises NotFound or DiskError."""
    return _by_table(path for path, kind in directories_in(root, table_id).items() if kind is Kind.WRITTEN)


def directories_in(root: Location, table_id: str | None = None) -> dict[Location, Kind]:
    """Return all directories that are named like backups. Raises NotFound or DiskError."""
    return kinds_in(directory for found_id, directories in table_directories(root).items()
                    if table_id in (None, found_id) for directory in directories)


def table_directories(root: Location) -> dict[str, list[Location]]:
    """Return the tables' directories by ID, unread. A table has one for each name. Raises NotFound or DiskError."""
    found: dict[str, list[Location]] = {}
    with _reading(root):
        if not is_dir(root):
            raise NotFound("there is no such directory", path=str(root))
    for directory in entries_of(root).values():
        if named := layout.TABLE_DIRECTORY.fullmatch(directory.name):
            found.setdefault(named["id"], []).append(directory)
    return found


def kinds_in(directories: Iterable[Location]) -> dict[Location, Kind]:
    """Return the directories of backups in these directories of tables. Raises DiskError."""
    found: dict[Location, Kind] = {}
    for directory in directories:
        with _reading(directory):
            for path in entries_of(directory).values() if is_dir(directory) else ():
                if layout.BACKUP_DIRECTORY.fullmatch(path.name) and not is_file(path) and (kind := _kind_of(path)):
                    found[path] = kind
    return found


def entries_of(directory: Location) -> dict[str, Location]:
    """Return the files and directories in a directory, in the order of their names. Raises DiskError."""
    with _reading(directory):
        entries: Iterable[Location] = directory.iterdir()
        return {entry.name: entry for entry in sorted(entries, key=lambda entry: entry.name)}


def _kind_of(path: Location) -> Kind | None:
    names = entries_of(path) if is_dir(path) else {}       # or a dangling link
    if layout.METADATA not in names and any(name.startswith(layout.MARKER_PREFIX) for name in names):
        return Kind.MARKED
    if not names and isinstance(path, RemotePath):      # a deletion removes the marker before the directory
        return Kind.MARKED if path.has_directories else None        # A versioned bucket lists deleted directories.
    if any(name == layout.METADATA or _is_ours(name) for name in names):
        return Kind.WRITTEN
    is_jobs = any(name.startswith("part-") or name in ("_temporary", "_SUCCESS") for name in names)
    return Kind.UNFINISHED if is_jobs else Kind.EMPTY


def _by_table(paths: Iterable[Location]) -> dict[str, Backups]:
    """Group backups by table ID. Of two with one time, the later in `paths` is taken."""
    found: dict[str, Backups] = {}
    for path in paths:
        found.setdefault(table_id_of(path), {})[int(path.name)] = path
    return found


def table_id_of(path: Location) -> str:
    return path.parent.name.partition("-")[0]


def backups_of(root: Location, table_name: str | None, at_ms: int | None, keys: Keys = NO_KEYS) -> Backups:
    """Return the backups up to a time of the table that then had this name, or of the only table.

    Of several tables that had the name, the one with the newest backup under that name is meant.
    Raises NotFound, InvalidArgument, CorruptionError, MissingKey or DiskError.
    """
    kinds = all_kinds = _readable_directories(root, table_name)
    if Kind.WRITTEN not in kinds.values():
        raise NotFound("the directory has no complete backup", path=str(root),
                       advice="the directory that the backup was written to, which has a subdirectory for each table")
    if at_ms is not None:
        first_ms = min(int(path.name) for path, kind in kinds.items() if kind is Kind.WRITTEN)
        if at_ms < first_ms:
            raise NotFound(f"there is no backup at or before {layout.time_text(at_ms)}; the first is of "
                           f"{layout.time_text(first_ms)}, or {first_ms} in milliseconds", path=str(root))
        kinds = {path: kind for path, kind in kinds.items() if int(path.name) <= at_ms}
    tables = _by_table(path for wanted in (Kind.EMPTY, Kind.WRITTEN) for path in kinds if kinds[path] is wanted)
    backups = _named(root, tables, table_name, "" if at_ms is None else " at that time", keys)
    newest = backups[max(backups)]
    if at_ms is not None:
        _require_no_gap(newest, at_ms, [path for path, kind in all_kinds.items() if kind is Kind.WRITTEN], keys)
    for path in (path for path, kind in kinds.items() if kind in (Kind.UNFINISHED, Kind.MARKED)):
        if int(path.name) > max(backups) and (table_id_of(path) == table_id_of(newest)
                                              or _encoded_name(path) == _encoded_name(newest)):
            _log.warning("passing over the newer backup %s: it lacks %s, so it is unfinished, or was not copied "
                         "completely", path, layout.METADATA)
    return backups


def _readable_directories(root: Location, table_name: str | None) -> dict[Location, Kind]:
    """Like directories_in(), but leave out the unreadable tables that never had this name."""
    found: dict[Location, Kind] = {}
    for directories in table_directories(root).values():
        try:
            found |= kinds_in(directories)
        except DiskError:
            if table_name is None or any(_may_have_name(directory, table_name) for directory in directories):
                raise
    return found


def _may_have_name(directory: Location, name: str) -> bool:
    encoded = directory.name.partition("-")[2]
    decoded = layout.decoded_name(encoded)
    return encoded.startswith(layout.encoded_name(name)) if decoded is None else decoded == name


def _require_no_gap(newest: Location, at_ms: int, written: Iterable[Location], keys: Keys) -> None:
    """Raise CorruptionError if the table's next backup shows that the one which was asked for is missing."""
    later = _by_table(path for path in written if int(path.name) > at_ms).get(table_id_of(newest))
    if not later:
        return
    try:
        from_ms = open_backup(later[min(later)], keys).metadata.from_ms
    except (CorruptionError, DiskError, MissingKey):        # A corrupt backup outside the chain does no harm.
        return
    if int(newest.name) < from_ms <= at_ms:
        raise CorruptionError(f"the backup {from_ms} ({layout.time_text(from_ms)}) is missing or unfinished",
                              path=str(newest.parent),
                              advice=f"--at {layout.time_text(int(newest.name))}, which restores an earlier state")
    if int(newest.name) < at_ms < from_ms:
        _log.warning("restoring the backup of %s: the backup of %s is missing, and others between them may be missing "
                     "too", layout.time_text(int(newest.name)), layout.time_text(from_ms))


def _named(root: Location, tables: dict[str, Backups], table_name: str | None, when: str, keys: Keys) -> Backups:
    names = {table_id: table_name_of(backups[max(backups)], table_name, keys) for table_id, backups in tables.items()}
    advice = f"one of the tables {', '.join(map(repr, sorted(set(names.values()))))} (--table in `table restore`)"
    if table_name is None:
        if len(set(names.values())) > 1:
            raise InvalidArgument("the directory has backups of several tables", path=str(root), advice=advice)
        table_name = next(iter(names.values()))
    newest_first = sorted((path for backups in tables.values() for path in backups.values()),
                          key=lambda path: int(path.name), reverse=True)
    newest = next((path for path in newest_first if _has_name(path, table_name, keys)), None)
    if newest is None:
        raise NotFound(f"there is no backup of table {table_name!r}{when}", path=str(root), advice=advice)
    if (later_name := names[table_id_of(newest)]) != table_name:
        time = layout.time_text(int(newest.name))
        raise NotFound(f"table {table_name!r} was renamed after its backup of {time}, and has later backups as "
                       f"{later_name!r}", path=str(root),
                       advice=f"the table {later_name!r} (--table in `table restore`) for the newest of these, or "
                              f"--at {time}")
    return tables[table_id_of(newest)]


def _encoded_name(path: Location) -> str:
    return path.parent.name.partition("-")[2]


def _has_name(path: Location, name: str, keys: Keys) -> bool:
    return _may_have_name(path.parent, name) and table_name_of(path, name, keys) == name


def table_name_of(path: Location, wanted: str | None, keys: Keys) -> str:
    """Return the name of a backup's table. If that is unreadable, raise only if it may be the wanted one."""
    encoded = _encoded_name(path)
    try:
        return layout.decoded_name(encoded) or open_backup(path, keys).metadata.definition.table.name
    except (CorruptionError, DiskError, MissingKey):
        if wanted is None or layout.encoded_name(wanted) == encoded:
            raise
        return encoded


def open_backup(path: Location, keys: Keys = NO_KEYS) -> StoredBackup:
    """Read a backup's metadata, and check the names and sizes of its files.

    Raises CorruptionError, MissingKey or DiskError.
    """
    with _reading(path):
        files = entries_of(path)
        names = set(files)
        parts = _parts_among(names)
        manifest, key = None, None
        if any(map(_is_ours, names)):
            _require_files(path, names, {layout.MANIFEST})
            manifest, key = _parse(files[layout.MANIFEST], lambda contents: _unsealed(contents, keys))
            _require_files(path, names, set(manifest.files))
            _require_listed(path, [files[name] for name in parts], manifest)
        else:       # Hadoop keeps a checksum file beside each part on a local disk
            _require_files(path, names, {layout.METADATA, *(name[1:-4] for name in names if name.startswith(".part-")
                                                            and name.endswith(".crc"))})
            if not parts and (others := sorted(name for name in names if not name.startswith((".", "_")))):
                raise CorruptionError(f"the backup has no Parquet file, only {', '.join(others)}", path=str(path))
            if not parts and "_SUCCESS" not in names:       # a copy that was interrupted after its first file
                raise CorruptionError(f"the backup has neither a Parquet file nor {layout.MANIFEST}", path=str(path))
        metadata = _parse(files[layout.METADATA],
                          lambda contents: decode_metadata(contents if key is None else key.decrypt(contents)))
        size_bytes = sum(files[name].stat().st_size for name in parts)
    definition = metadata.definition
    if path.name != str(metadata.to_ms) or not path.parent.name.startswith(f"{definition.table.id}-"):
        raise CorruptionError(f"the directory holds another backup than its name says: {metadata.to_ms} of table "
                              f"{definition.table.id}", path=str(path))
    if manifest is not None:
        metadata = replace(metadata, definition=replace(definition, table=manifest.completed(definition.table)))
    return StoredBackup(path, metadata, manifest, tuple(files[name] for name in parts), size_bytes, key)


def _unsealed(contents: bytes, keys: Keys) -> tuple[Manifest, BackupKey | None]:
    manifest, key = keys.unseal(contents)
    return Manifest.decode(manifest), key


def newest_chain(backups: Backups, keys: Keys) -> list[StoredBackup]:
    """Return the chain that ends with the newest backup, oldest first. Raises as open_backup()."""
    return _newest_chain(backups, functools.partial(open_backup, keys=keys))


def _newest_chain(backups: Backups, open_: Callable[[Location], StoredBackup]) -> list[StoredBackup]:
    chain = [open_(backups[max(backups)])]
    while from_ms := chain[-1].metadata.from_ms:
        if from_ms not in backups:
            raise CorruptionError(f"this incremental backup continues the backup {from_ms} "
                                  f"({layout.time_text(from_ms)}), which is missing or unfinished",
                                  path=str(chain[-1].path))
        chain.append(open_(backups[from_ms]))
    return chain[::-1]


def intact_before(path: Location, keys: Keys) -> int | None:
    """Return the time of the table's newest backup before this one whose chain has all its files."""
    backups = backups_in(path.parent.parent, table_id_of(path)).get(table_id_of(path), {})
    open_once = functools.cache(functools.partial(open_backup, keys=keys))
    for end_ms in sorted((to_ms for to_ms in backups if to_ms < int(path.name)), reverse=True):
        with suppress(CorruptionError, DiskError, MissingKey):
            _newest_chain({to_ms: one for to_ms, one in backups.items() if to_ms <= end_ms}, open_once)
            return end_ms
    return None


def _is_ours(name: str) -> bool:
    return name == layout.MANIFEST or name.endswith(layout.OUR_PART_SUFFIX)


def _parts_among(names: set[str]) -> list[str]:
    """Return the names that may be parts. One like PART.sha256 beside its part is not."""
    return sorted(name for name in names if not name.startswith((".", "_")) and (
        name.endswith(".parquet") or (name.startswith("part-") and name.rpartition(".")[0] not in names)))


def _require_files(path: Location, present: set[str], wanted: set[str]) -> None:
    if missing := sorted(wanted - present):
        raise CorruptionError(f"the backup lacks {', '.join(missing)}", path=str(path))


def _require_listed(path: Location, parts: list[Location], manifest: Manifest) -> None:
    for part in parts:
        if part.name not in manifest.files:
            raise CorruptionError("the file does not belong to the backup", path=str(part))
        if (size := part.stat().st_size) != (wanted := manifest.files[part.name].size_bytes):
            raise CorruptionError(f"the file has {size} bytes instead of {wanted}", path=str(part))
    _require_sum(path / layout.METADATA, manifest.files[layout.METADATA])


def _parse[Parsed](path: Location, decode: Callable[[bytes], Parsed]) -> Parsed:
    if path.stat().st_size > _JSON_BYTES_MAX:
        raise CorruptionError(f"the file is larger than {_JSON_BYTES_MAX} bytes", path=str(path))
    try:
        return decode(path.read_bytes())
    except KuduStorageError as error:
        error.path = str(path)
        raise


@contextmanager
def _reading(path: Location) -> Iterator[None]:
    try:
        yield
    except KuduStorageError:
        raise
    except OSError as error:
        raise DiskError(f"cannot read the backup: {error.strerror}", path=str(error.filename or path)) from error
