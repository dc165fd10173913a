"""Opens the log in a directory for this process alone. `Log.open()` adds sharing, and the directory's repository."""
import contextlib
import os
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from kudu_storage._native.base import Disk, uninterrupted
from kudu_storage.common.background.openings import wait_for_cancelled_openings
from kudu_storage.common.opid import OpId
from kudu_storage.common.shortages import is_shortage
from kudu_storage.errors import CorruptionError, DiskError, MissingKey
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.layout import tablet_id_by_path
from kudu_storage.schema.schema import Schema
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log.local import LocalBackend
from kudu_storage.wal.log_directory import LogDirectory, default_disk, directory_path, ensure_directory
from kudu_storage.wal.log_files import heal, record_format, verdict_of
from kudu_storage.wal.log_index import remove_encrypted
from kudu_storage.wal.log_key import key_of_locked_log, unlock_log
from kudu_storage.wal.log_recovery import begun_behind, recover
from kudu_storage.wal.options import LogOptions, check_log_options
from kudu_storage.wal.segment_header import OPAQUE_SCHEMA, SegmentHeader, schema_fields
from kudu_storage.wal.segment_writers import SegmentWriter
lazy from kudu_storage.wal.log.read_only import ReadOnlyBackend
lazy from kudu_storage.wal.tools.repair_steps import advise_log


@contextlib.contextmanager
def advising(directory: str) -> Iterator[None]:
    """Let an error that stops a plain log name its way out. A tablet or a replica gives its own advice."""
    try:
        yield
    except (CorruptionError, MissingKey, DiskError) as error:
        if tablet_id_by_path(directory) is None and not is_shortage(error):
            advise_log(error, directory)
        raise


def open_log(path: str | os.PathLike[str], *, face: type[BaseLog] = BaseLog, create: bool = False,
             tablet_id: str | None = None, schema: Schema | None = None, schema_version: int = 0,
             begin: OpId | None = None, disk: Disk | None = None, **options: Any) -> BaseLog:
    """Return a `face` for the log of a tablet or a replica. The other arguments and the errors are `Log.open()`'s."""
    place = directory_path(path)
    wait_for_cancelled_openings(place)
    return open_checked(face, place, check_log_options(**options), create, tablet_id,
                        None if schema is None else schema_fields(schema, schema_version), schema_version, begin, disk,
                        None)


def open_checked[Face: BaseLog](face: type[Face], place: str, options: LogOptions, create: bool, tablet_id: str | None,
                                schema: bytes | None, schema_version: int, begin: OpId | None, disk: Disk | None,
                                key: bytes | None) -> Face:
    """Like open_log(). `schema` is from schema_fields()."""
    disk = default_disk(place) if disk is None else disk
    ensure_directory(place, create, disk)
    directory: LogDirectory | None = None
    try:
        with uninterrupted:
            directory = LogDirectory(place, create, disk)
        with advising(place):
            heal(place, disk, create=create)
            directory.key = key_of_locked_log(place, provider_of(key), disk)
            recovered = recover(place, disk, tablet_id=tablet_id.encode() if tablet_id else None, is_brief=True)
        record_format(place, disk)
        if directory.key is not None:
            remove_encrypted(place, disk)
        recovered = begun_behind(begin, place, recovered)
        header = SegmentHeader(
            recovered.tablet_id or (tablet_id or os.urandom(16).hex()).encode(), options.codec,
            schema or recovered.schema or schema_fields(OPAQUE_SCHEMA, schema_version),
            SegmentWriter.after(recovered.sequence, recovered.writer))
        return face(LocalBackend(directory, replace(options, turn_of=face._turn_of), header, recovered))
    except BaseException:
        if directory is not None:
            directory.close()
        raise


def open_read_only[Face: BaseLog](face: type[Face], path: str | os.PathLike[str], tablet_id: str | None = None,
                                  key: bytes | None = None) -> Face:
    """Return a fixed view of a log's files. Raises as `Log.open()`."""
    place = directory_path(path)
    with advising(place):
        unlock_log(place, provider_of(key))
        verdict_of(place)
        return face(ReadOnlyBackend(place, None if tablet_id is None else tablet_id.encode()))
