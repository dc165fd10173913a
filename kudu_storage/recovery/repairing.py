"""`kudu_storage.repair()`, and how a repair takes log segments, blocks and rows from backups."""
import contextlib
import itertools
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from functools import cache, partial
from pathlib import Path

from kudu_storage.common import arguments
from kudu_storage.errors import CorruptionError, InvalidArgument, LossNotAccepted, MissingKey, NotFound, Unsupported
from kudu_storage.fs.files.key_providers import KeyProvider, provider_of
from kudu_storage.fs.files.layout import TABLET_META, WALS, segment_sequence
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.scratch import scratch_directory
from kudu_storage.fs.object_stores.paths import Location
from kudu_storage.fs.roots import server_roots
from kudu_storage.recovery.rebuild_api import rebuild
from kudu_storage.recovery.repair.api import RepairResult, run_repair
from kudu_storage.recovery.repair.request import Request
from kudu_storage.recovery.repository import access
from kudu_storage.recovery.repository.access import AnyPath
from kudu_storage.recovery.repository.catalog import open_catalog
from kudu_storage.recovery.repository.continuing import Directory
from kudu_storage.recovery.repository.restoring import restore
from kudu_storage.recovery.repository.stored.files import Repository
from kudu_storage.recovery.repository.stored.packs import PackedFile, Packs
from kudu_storage.recovery.repository.stored.records import Record, read_records
from kudu_storage.wal.fill.copies import Backups, LogFiles
from kudu_storage.wal.fill.report import KnownEnds
from kudu_storage.wal.options import check_types
from kudu_storage.wal.tools.repair_steps import Keep


class StoredBackups(Backups):
    """The backups in the sources that are repositories. Corrupt ones, and those whose key is missing, are left out."""

    def copies(self, source: str, tablet_id: bytes, stack: contextlib.ExitStack) -> list[LogFiles]:
        repository, log_id = Repository(source), tablet_id.decode("ascii", "replace")
        if not (records := list(_records_of(repository, log_id))):
            return []
        scratch, found = stack.enter_context(scratch_directory()), []
        paths: dict[object, Callable[[], str]] = {}     # by content, since most segments are in many backups
        for home, record in records:
            with contextlib.suppress(CorruptionError, MissingKey):
                packs, segments = Packs(repository, home, access.key_of(record, scratch)), {}
                (directory := access.key_directory(record, scratch)).mkdir(exist_ok=True)
                for file, extract in packs.files(record.packs):
                    parent, name = os.path.split(file.path)
                    if parent in ("", f"{WALS}/{log_id}") and (sequence := segment_sequence(name)) is not None:
                        segments[sequence] = paths.setdefault(_content_of(file), cache(
                            partial(_extracted, extract, directory / name)))
                found.append(LogFiles(f"backup {record.id} of {record.name!r}", segments,
                                      partial(_path_among, segments), tablet_id))
        return found

    def archived_end(self, source: str, tablet_id: str, root: Path) -> KnownEnds | None:
        with contextlib.suppress(CorruptionError, InvalidArgument, MissingKey), \
                open_catalog(Repository(source), is_recent=True) as catalog:
            directory = Directory(server_roots(root), root.absolute().name, is_named=False)
            service = directory.service_in(catalog)
            if directory.has_turn_in(service) and service.current and (log := service.current.logs.get(tablet_id)):
                branch = log.current()[-1]
                if (outline := branch.outline(branch.last)) and (last := branch.find(branch.last_index)):
                    return KnownEnds(None, last.id, outline.writer_id, branch.last)
        return None

    def directories(self, source: str, tablet_id: str, stack: contextlib.ExitStack) -> Iterator[Path]:
        if is_dir(Path(source, TABLET_META)):
            yield Path(source)
            return
        for home, record in _records_of(repository := Repository(source), tablet_id):
            with contextlib.suppress(CorruptionError, MissingKey):
                scratch = stack.enter_context(scratch_directory())
                Packs(repository, home, access.key_of(record, scratch)).unpack(record.packs, scratch / record.id,
                                                                               lambda *_: None)
                yield scratch / record.id

    def restore(self, source: str, tablet_id: str, surviving: Path, out: Path, key: KeyProvider | None
                ) -> datetime | None:
        with contextlib.suppress(CorruptionError, InvalidArgument, LossNotAccepted, MissingKey, NotFound, Unsupported):
            if is_dir(Path(source, TABLET_META)):
                return rebuild(source, out, archive=surviving, tablet_id=tablet_id)[0].last_time
            name = next((record.name for _, record in _records_of(Repository(source), tablet_id)), tablet_id)
            return restore(source, name, out, tables=[tablet_id], surviving=surviving, key=key).results[0].last_time
        return None


def _records_of(repository: Repository, tablet_id: str) -> Iterator[tuple[Location, Record]]:
    """Yield the backups that have a log, the newest first, each with the directory of its name."""
    found: list[tuple[Location, Record]] = []
    with contextlib.suppress(NotADirectoryError, PermissionError):
        for home in repository.homes():
            with contextlib.suppress(PermissionError):      # Other users may share the repository.
                found += zip(itertools.repeat(home), read_records(home)[0])
    return (one for one in sorted(found, key=lambda one: -one[1].started) if tablet_id in one[1].ends)


def _content_of(file: PackedFile) -> object:
    return file.path, file.header, *(digest for _, _, digest in file.pieces)


def _path_among(segments: dict[int, Callable[[], str]], sequence: int) -> str:
    return segments[sequence]()


def _extracted(extract: Callable[[Path], None], path: Path) -> str:
    """A segment in a corrupt pack stays missing, so that the repair takes it from another copy."""
    try:
        extract(path)
    except CorruptionError:
        path.unlink()
    return str(path)


def repair(path: AnyPath, *, sources: Iterable[AnyPath] = (), accept_loss: bool = False, keep: Keep | None = None,
           table_name: str | None = None, recreate_missing: bool = False, dry_run: bool = False,
           key: bytes | None = None,
           fs_data_dirs: str | Sequence[AnyPath] = "", fs_metadata_dir: AnyPath = "") -> RepairResult:
    """Repair a stopped log, or the embedded tablets of a directory, in place. The store then opens.

    It reads the whole store, makes again what can be derived, and sets aside every file that it replaces. It needs room
    for the segments and rowsets that it changes, and in TMPDIR for a tablet that it rebuilds or takes from a backup.
    After a kill, call it again.

    Args:
        path: The directory that is passed to `Log.open()` or `Tablet.open()`.
        sources: Repositories, backups or archives from which lost entries and rows are taken, besides the log's own
            archive if that is a directory. They also supply a lost instance file with the wrapped key, unless they are
            at a URL.
        accept_loss: Go on without the data that cannot be recovered.
        keep: Whether a log with a gap keeps its "oldest" entries, up to the gap, or its "newest", after it. By default
            it keeps the part with more entries that a consumer has yet to read, or without consumers the larger part.
            A tablet keeps the writes on both sides.
        table_name: The name of a table whose tablet metadata is lost; "table" by default.
        recreate_missing: Take a missing data or metadata directory for lost, and not for being elsewhere.
        dry_run: Change nothing, and return the first steps. Running those may reveal more.
        key, fs_data_dirs, fs_metadata_dir: As for `Tablet.open()`.

    Raises:
        LossNotAccepted: Data would be lost, which the error lists. Only steps that lose nothing have run.
        LogLocked, DirectoryLocked: The store is open for writing.
        Unsupported: The replica has peers, or belongs to a server or a `RaftReplica`, which have their own repairs.
        CorruptionError: Only a restore helps.
        NotFound, InvalidArgument, MissingKey, WrongKey, DiskError: As for opening.
    """
    check_types(accept_loss=(accept_loss, bool), dry_run=(dry_run, bool), table_name=(table_name, str),
                recreate_missing=(recreate_missing, bool))
    if keep not in (None, "oldest", "newest"):
        raise InvalidArgument(f'keep must be "oldest" or "newest", not {keep!r:.80}')
    names = tuple(arguments.path(source) for source in arguments.items(sources, "sources", "a list of paths"))
    request = Request(server_roots(path, fs_data_dirs, fs_metadata_dir), names, keep, table_name, provider_of(key),
                      recreate_missing, StoredBackups())
    return run_repair(request, accept_loss=accept_loss, dry_run=dry_run)
