"""Examines the files beside a log's segments, and acts on the verdict when the log is opened. Does blocking I/O.

The format file is the one file of ours that every log has under a visible name, so a shell's `*` takes it along with
the segments. Its number is the directory's format version. Its details name the hidden files that matter, one on each
line, so that the log notices when they were left behind. Each opening for writing makes it again, so it is
synced only when it loses a name: otherwise a power loss could bring back a consumer that was dropped.
"""
import contextlib
import errno
import os
from collections.abc import Iterator

from kudu_storage._native.base import Disk
from kudu_storage.common.disk_errors import disk_errors
from kudu_storage.errors import BadChecksum, BadFormat, DiskError, MissingKey, NewerVersion
from kudu_storage.fs.files import kinds
from kudu_storage.fs.files.kinds import FORMAT_VERSION, Encoding, FileKind, Loss, Place, kind_of
from kudu_storage.fs.files.layout import segment_name, segment_sequence, tablet_id_by_path
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.files.verdict import FileState, State, Verdict, judge
from kudu_storage.wal.log_warnings import warn
from kudu_storage.wal.manifest import has_intact_names, read_log_manifest, recorded_consumers
from kudu_storage.wal.number_file import NumberFile
lazy from kudu_storage.fs.files.checked_json import load_record

_JUDGED = (Encoding.SLOTS, Encoding.RECORD, Encoding.MANIFEST)
_SAMPLE_BYTES = 4096


def verdict_of(directory: str | os.PathLike[str]) -> Verdict:
    """Judge the files of a log, without reading its segments. Raises NewerVersion or DiskError."""
    if not is_dir(directory):       # The caller reports that in its own words.
        return Verdict()
    with disk_errors("cannot read the log's directory", os.fspath(directory)):
        verdict = judge(list(_examine(os.fspath(directory))))
    if (newer := verdict.newer) is not None:
        what = f"the directory has format version {NumberFile(newer.path).number}, and this release knows only those " \
            f"up to {FORMAT_VERSION}" if newer.kind is kinds.FORMAT else "a later release has written the file"
        raise NewerVersion(what, path=newer.path, advice="the release of kudu-storage that wrote it, or a later one")
    return verdict


def small_faults(verdict: Verdict) -> list[FileState]:
    """Return the faults that do not concern the segments, about which the survey says more."""
    return [fault for fault in verdict.faults if fault.kind is not kinds.SEGMENT]


def _examine(directory: str) -> Iterator[FileState]:
    manifest = read_log_manifest(directory)
    consumers = {kinds.CONSUMER.path("", name) for name in recorded_consumers(directory)}
    listed = listed_names(directory)
    names = set(os.listdir(directory))      # Last, because a file is created before anything names it.
    segments = [name for name in names if name.startswith("wal-")]
    if segments or (manifest is not None and manifest.has_had_entries):
        yield FileState(kinds.SEGMENT, directory, State.INTACT if segments else State.MISSING)
    for name in sorted(names.union(consumers, listed).difference(segments)):
        if (kind := kind_of(Place.LOG, name)) is None:
            continue
        path = os.path.join(directory, name)
        if name not in names:
            yield FileState(kind, path, State.MISSING, kinds.MANIFEST if name in consumers else kinds.FORMAT)
        elif kind is kinds.MANIFEST and manifest is not None and has_intact_names(directory):
            is_stale = segment_name(manifest.newest_sequence) < max(filter(segment_sequence, segments), default="")
            yield FileState(kind, path, State.STALE if is_stale else State.INTACT)
        else:
            with contextlib.suppress(FileNotFoundError):        # The log may be in use.
                yield FileState(kind, path, _state_of(kind, path))


def _state_of(kind: FileKind, path: str) -> State:
    if kind.encoding not in _JUDGED or kind.loss is Loss.NOTHING:
        return State.INTACT
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            if not os.pread(fd, _SAMPLE_BYTES, 0).strip(b"\0"):
                return State.EMPTY
        finally:
            os.close(fd)
        return State.INTACT if _is_intact(kind, path) else State.CORRUPT
    except NewerVersion:
        return State.NEWER
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.EMFILE, errno.ENFILE, errno.ENOMEM):
            raise
        return State.UNREADABLE


def _is_intact(kind: FileKind, path: str) -> bool:
    if kind.encoding is Encoding.RECORD:
        try:
            load_record(kind, path, lambda value: value)
        except (BadChecksum, BadFormat, MissingKey) as error:
            return isinstance(error, MissingKey)
        return True
    if kind.encoding is Encoding.MANIFEST:
        return read_log_manifest(*os.path.split(path)) is not None and has_intact_names(os.path.dirname(path))
    file = NumberFile(path)
    if kind is kinds.FORMAT and file.number > FORMAT_VERSION:
        raise NewerVersion("the directory has a later format")
    return file.is_intact


def listed_names(directory: str) -> set[str]:
    """Return the hidden files that the format file names, which count only without a manifest (verdict.py)."""
    with contextlib.suppress(DiskError, NewerVersion):      # The file's own state reports that.
        names = os.fsdecode(NumberFile(kinds.FORMAT.path(directory)).details).split()
        return {name for name in names if "/" not in name}
    return set()


# -- for callers that have the log open for writing --------------------------------------------------------------------
def heal(directory: str, disk: Disk, *, create: bool = False, is_quiet: bool = False) -> None:
    """Act on the verdict, before the log is recovered. Raises as verdict_of()."""
    verdict = verdict_of(directory)
    if verdict.is_emptied and create and tablet_id_by_path(directory) is None:      # A replica must know what it had.
        warn(f"{directory}: all visible files of a log were removed, so a new log replaces its hidden ones")
        _remove_hidden_files(directory, disk)
        return
    for fault in small_faults(verdict):
        if not (is_quiet or fault.state is State.EMPTY or fault.kind is kinds.CONSUMER):        # That warns by itself.
            warn(str(fault))
        if fault.named_by is kinds.FORMAT and fault.kind is not kinds.MANIFEST:
            disk.close(disk.open(fault.path, os.O_WRONLY | os.O_CREAT))     # Its module takes it for corrupt.
            disk.sync_dir(directory)
        elif fault.kind.loss is Loss.REOPENING and not fault.kind.is_listed and fault.state is not State.UNREADABLE:
            with contextlib.suppress(DiskError):
                disk.unlink(fault.path)


def _remove_hidden_files(directory: str, disk: Disk) -> None:
    """The manifest goes last, so that a crash leaves a directory that still looks emptied."""
    for name in sorted(os.listdir(directory), key=kinds.MANIFEST.name.__eq__):
        if name.startswith(".") and kind_of(Place.LOG, name) not in (None, kinds.LOCK, kinds.OWNER_LOCK):
            disk.unlink(os.path.join(directory, name))
            disk.sync_dir(directory)


def format_details(directory: str) -> bytes:
    """Return the list that the format file should have. Raises OSError."""
    names = {name for name in os.listdir(directory)
             if name.startswith(".") and (kind := kind_of(Place.LOG, name)) is not None and kind.is_listed}
    names.update(kinds.CONSUMER.path("", name) for name in recorded_consumers(directory))
    return os.fsencode("\n".join(sorted(names)))


def record_format(directory: str, disk: Disk) -> None:
    """Bring the format file up to date. Call it after recovery, and when a listed file comes or goes. Never raises."""
    with contextlib.suppress(OSError, NewerVersion):
        file, details = NumberFile(kinds.FORMAT.path(directory)), format_details(directory)
        if file.number <= FORMAT_VERSION and (file.number, file.details) != (FORMAT_VERSION, details):
            shrinks = not set(file.details.split()) <= set(details.split())
            file.write(FORMAT_VERSION, disk, sync=shrinks, details=details)
