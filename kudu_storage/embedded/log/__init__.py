"""`kudu_storage.Log`, which composes a log's store with the processes that share it, and with its repository.

Sharing and repositories are imported where they are used, so that other logs start faster.
"""
import os
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NoReturn
lazy from datetime import timedelta

from kudu_storage._native.base import Disk
from kudu_storage._native.wal import seconds_of
from kudu_storage.common.background.openings import open_in_thread, wait_for_cancelled_openings
from kudu_storage.common.limits import MIB
from kudu_storage.common.opid import OpId
from kudu_storage.common.times import Duration
from kudu_storage.errors import InvalidArgument, LogClosed, WrongType
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.roots import single_root
from kudu_storage.schema.schema import Schema
from kudu_storage.wal.anchors import AnchorRegistry
from kudu_storage.wal.log import BaseLog
from kudu_storage.wal.log.opening import advising, open_checked, open_read_only
from kudu_storage.wal.log_directory import default_disk, directory_path, ensure_directory
from kudu_storage.wal.options import (
    ARCHIVE_TIMEOUT,
    check_log_options,
    check_scrub,
    check_service,
    check_shared,
    check_types,
)
from kudu_storage.wal.retention import RetentionPolicy
from kudu_storage.wal.segment_header import OPAQUE_SCHEMA, schema_fields
lazy from kudu_storage.recovery.repository.opening import open_archived
lazy from kudu_storage.recovery.repository.turn import turn_of
lazy from kudu_storage.wal.archive_options import ArchiveOptions
lazy from kudu_storage.wal.archive_port import TurnPort
lazy from kudu_storage.wal.log.shared import SharedBackend
lazy from kudu_storage.wal.shared.files import Opening

_TABLET_ID_CHARACTERS_MAX: Final = 256


class Log(BaseLog):
    """A write-ahead log in Kudu's format, stored in one directory. Open or create one with `Log.open()`.

    Unless it is shared, it belongs to the process that opened it: in a forked child, its methods raise LogClosed.
    """

    @staticmethod
    def _turn_of(root: Path, options: ArchiveOptions) -> TurnPort:
        return turn_of(root, options)

    @classmethod
    def open(cls, path: str | os.PathLike[str], *, create: bool = False, durability: str = "fsync",
             segment_size: int | str = 8 * MIB, compression: str = "lz4", queue_size: int | str = 4 * MIB,
             cache_size: int | str = 16 * MIB, retention: RetentionPolicy | None = None, tablet_id: str | None = None,
             schema: Schema | None = None, schema_version: int = 0, begin: OpId | None = None,
             disk: Disk | None = None, read_only: bool = False, auto_gc: bool = False,
             when_full: str = "raise", shared: bool = False, key: bytes | None = None,
             archive: str | os.PathLike[str] | None = None,
             archive_timeout: float | str | timedelta | None = ARCHIVE_TIMEOUT, timeout: Duration | None = None,
             scrub: float | str | timedelta | None = None, scrub_rate: int | str | None = None,
             zero_ahead: bool = True, restore_if_missing: bool = False, archive_name: str | None = None) -> Log:
        """Open a log for appending and reading.

        Args:
            path: The log's directory.
            create: Create the directory and the log if they do not exist.
            durability: "fsync" acknowledges after a sync, and "os" once the kernel has the data. "interval:50ms" is
                like "os", with a sync at that interval.
            segment_size: Bytes, or a string such as "16KiB"; from 16 KiB to 1 GiB.
            compression: The codec of new segments: "lz4", "snappy", "zlib" or "none".
            queue_size: The limit on appended but unwritten data. See `when_full`.
            cache_size: The limit on recent entries kept in memory.
            retention: The policy for what `gc()` keeps.
            tablet_id: 32 hexadecimal digits. The log of another tablet is rejected. Defaults to the existing log's id,
                or a new one.
            schema, schema_version: The tablet's schema, with column ids, for the headers of new segments. Defaults to
                that of the last segment; a new log gets one that suits opaque entries.
            begin: The OpId after which an empty log begins, such as that of a snapshot. It is not persisted until there
                is an entry. Defaults to 0.0.
            disk: The `kudu_storage.fs.Disk` that all writes go through. Defaults to a new one.
            read_only: Open a fixed view of the files, which `refresh()` updates. It writes nothing and takes no lock,
                so another process may write the log meanwhile. Of the other options, only `tablet_id` and `key`
                apply.
            auto_gc: Run `gc()` once a second, in a thread, and when opening if brief openings have left many segments.
            when_full: What appending does if the queue is full: "raise" LogBackpressure, or "wait" for room.
            shared: Let up to 4,096 processes of this machine open the log at once, also across a fork. All of them
                must pass it, and the same `durability`.
            key: 32 secret bytes with which a new log is encrypted. It then needs them each time.
            archive: A directory, or an s3://, gs:// or hdfs:// URL, to which each closed segment is copied before log
                GC may remove it. An opening that omits it later warns, and keeps what is not archived. See
                `reset_archive()`.
            archive_timeout: The time after which a segment with entries is closed, so that a quiet log is archived
                too: seconds, or an age such as "5min". None means no bound.
            timeout: With `shared`, the seconds to wait for another process, at least two; None means no limit.
            scrub: Verify all closed segments on the disk this often, in a thread: seconds, an age such as "7d", or True
                for a week. `stats()["scrub"]` has the results.
            scrub_rate: The bytes that the scrub reads per second; 8 MiB by default.
            zero_ahead: Write zeros ahead of small appends. That makes them and their syncs cheaper on ext4, but can
                double the bytes that the disk writes. For a fast log with durability "os", a thread writes them if the
                process has two cores. In a shared log, it applies to this process's appends.
            restore_if_missing: If the directory is missing, empty or outdated, restore its latest state from
                `archive`. It becomes the service with its first write, and SIGTERM archives all that it has. `create`
                applies only if the archive lacks the name; one that cannot be reached is an error. Of several
                processes, one restores and the others wait.
            archive_name: The service's name in `archive`, which any directory may then continue. By default the name
                is the last part of `path`, and belongs to the directory at that path.

        Raises:
            NotFound: There is no log at `path`, and `create` is false.
            MissingKey, WrongKey: The log is encrypted, and `key` is not its key.
            LogLocked: The log is already open for writing, and not both openings are shared.
            CorruptionError: The log is corrupt before its last intact entry.
            InvalidArgument: An option is invalid, or the log belongs to another tablet.
            DirectoryOutdated: The directory does not continue what `archive` has under its name.
            DiskError: The log's files cannot be read or written.
            WaitTimeout: The timeout has expired.
        """
        place = directory_path(path)
        wait_for_cancelled_openings(place)
        check_types(read_only=(read_only, bool), tablet_id=(tablet_id, str))
        check_shared(shared, read_only=read_only, disk=disk, timeout=timeout)
        provider_of(key)
        if read_only and (create or begin is not None):
            raise InvalidArgument("cannot create a log with read_only=True", path=place,
                                  advice="open an existing log, or leave out read_only=True")
        if read_only and auto_gc:
            raise InvalidArgument("a log with read_only=True cannot run log GC", path=place)
        options = check_log_options(
            archive=check_service(place, archive, archive_timeout, archive_name, restore_if_missing,
                                  read_only=read_only),
            durability=durability, segment_size=segment_size, compression=compression, queue_size=queue_size,
            cache_size=cache_size, retention=retention, auto_gc=auto_gc, when_full=when_full,
            scrub=check_scrub(scrub, scrub_rate, read_only=read_only), zero_ahead=zero_ahead)
        if read_only:
            return open_read_only(ReadOnlyLog, place, tablet_id, key)
        check_types(schema=(schema, Schema), disk=(disk, Disk))
        if tablet_id is not None and not (tablet_id.isascii() and tablet_id.isprintable()
                                          and 0 < len(tablet_id) <= _TABLET_ID_CHARACTERS_MAX):
            raise InvalidArgument("tablet_id is not a valid tablet id", advice="32 hex digits")
        fields = schema_fields(schema or OPAQUE_SCHEMA, schema_version)
        given = None if schema is None else fields

        def open_store() -> Log:
            if not shared:
                return open_checked(cls, place, options, create, tablet_id, given, schema_version, begin, disk, key)
            ensure_directory(place, create, default_disk(place))
            with advising(place):
                return SharedLog(place, Opening(os.path.realpath(place), options, create, tablet_id, given,
                                                schema_version, begin, key), seconds_of(timeout))

        if options.archive is None:
            return open_store()
        return open_archived(open_store, single_root(place), options.archive, key, seconds_of(timeout), creates=create)

    @classmethod
    async def aopen(cls, path: str | os.PathLike[str], **options: Any) -> Log:
        """Like `open()`, with the same options, but without blocking the event loop. Cancelling closes the log."""
        return await open_in_thread(path, lambda: cls.open(path, **options))


class ReadOnlyLog(Log):
    """What `Log.open(read_only=True)` returns. It refuses these calls before it looks at their arguments."""

    def append_many(self, *arguments: Any, **options: Any) -> NoReturn:
        raise self._backend.refusal("append_many()")

    def aappend(self, *arguments: Any, **options: Any) -> NoReturn:
        raise self._backend.refusal("aappend()")

    def aappend_many(self, *arguments: Any, **options: Any) -> NoReturn:
        raise self._backend.refusal("aappend_many()")

    def consumer(self, *arguments: Any, **options: Any) -> NoReturn:
        raise self._backend.refusal("consumer()")


class SharedLog(Log):
    """What `Log.open(shared=True)` returns. It can be pickled, and a task's wait for another process can end."""

    _backend: SharedBackend

    def __init__(self, path: str, opening: Opening, timeout_s: float | None = None) -> None:
        archive = opening.options.archive and opening.options.archive.in_use_at(path)
        options = replace(opening.options, archive=archive, turn_of=self._turn_of)
        super().__init__(SharedBackend(path, replace(opening, options=options), timeout_s))

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        if self._closed:
            raise LogClosed("the log is closed", path=self._path)
        if self._backend.opening.key is not None:
            raise WrongType("an encrypted log cannot be pickled, because the pickle would hold its key",
                            advice="open it in the other process")
        opening = self._backend.opening
        return SharedLog, (self.path, replace(opening, options=replace(opening.options, turn_of=None)))

    @property
    def anchors(self) -> AnchorRegistry:        # type: ignore[override]
        return self._backend.writable().anchors

    async def alast(self, *, timeout: Duration | None = None) -> OpId:
        return await self._backend.writable().alast(timeout=timeout)

    def _close_for_task(self, timeout: Duration | None, *, is_quiet: bool) -> None:
        self._backend.close_for_task(timeout, is_quiet=is_quiet)
