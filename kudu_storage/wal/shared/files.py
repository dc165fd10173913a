"""The files of a shared log as all its processes see them: joining, recovery, settings and truncation.

- The first process to join finds no other. It trusts nothing in the lock file, and recovers the log.
- Whatever went wrong, a death within a write or a failed sync, the remedy is the recovery that opening runs.
- Recovery and truncation hold the locks RETENTION and TAIL, and rewrite the page as the files then are.
"""
import contextlib
import dataclasses
import errno
import os
import secrets
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kudu_storage._native.base import Disk, InheritingDisk, LockFile, uninterrupted
from kudu_storage._native.wal import PAGE_BYTES
from kudu_storage.common.background.threads import sleep
from kudu_storage.common.disk_errors import disk_error
from kudu_storage.common.opid import OpId
from kudu_storage.errors import DiskError, KuduStorageError, LogLocked, Unsupported
from kudu_storage.fs.files.byte_locks import is_locked, read_beside_locks
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.layout import segment_name
from kudu_storage.fs.files.rights import Rights
from kudu_storage.fs.files.server_keys import not_encrypted
from kudu_storage.wal.consumer_positions import recover_position
from kudu_storage.wal.lock_space import PARTICIPANTS_OFFSET, reserve_lock_space
from kudu_storage.wal.log_directory import LogDirectory, lock_was_removed, require_log
from kudu_storage.wal.log_files import heal, record_format, verdict_of
from kudu_storage.wal.log_index import clear_above, remove_encrypted
from kudu_storage.wal.log_key import key_of_locked_log, unlock_log
from kudu_storage.wal.log_recovery import Recovered, begun_behind, recover
from kudu_storage.wal.log_truncation import truncate_segments
from kudu_storage.wal.manifest import (
    Position,
    record_start,
)
from kudu_storage.wal.migration import record_start_of_lock_file
from kudu_storage.wal.missing_log import LOCK_NAME
from kudu_storage.wal.options import LogOptions
from kudu_storage.wal.reader import list_segments, open_segment
from kudu_storage.wal.retention import RetentionPolicy
from kudu_storage.wal.segment_header import OPAQUE_SCHEMA, SegmentHeader, schema_fields
from kudu_storage.wal.segment_writers import SegmentWriter
from kudu_storage.wal.shared.layout import FORMAT, Cell, Field, Lock, field_of
from kudu_storage.wal.shared.locks import Locks
from kudu_storage.wal.shared.mapping import map_page, stop_copy_on_write
from kudu_storage.wal.shared.participants import Participants
from kudu_storage.wal.shared.policy_locks import show_policy, strictest_policy
from kudu_storage.wal.shared.positions import SharedPositions
from kudu_storage.wal.shared.settings import Settings, SharedArchive, place_beside

_PERMISSION_TRIES: Final = 50
_PERMISSION_PAUSE_S: Final = 0.02


@dataclass(frozen=True, slots=True)
class Opening:
    """The checked arguments of `Log.open()`. `path` has no symbolic links, and `schema` is from schema_fields()."""

    path: str
    options: LogOptions
    create: bool
    tablet_id: str | None
    schema: bytes | None
    schema_version: int
    begin: OpId | None
    key: bytes | None = dataclasses.field(repr=False)


class SharedFiles:
    """Joins the processes of a log. It is thread-safe, and refers to no Log. Raises as Log.open().

    Attributes:
        writer_fd: A descriptor of the lock file with which only the writer locks the tail.
        first_recovery: What this process found if it was the first, and otherwise None.
    """

    def __init__(self, opening: Opening) -> None:
        self.path, self._opening = opening.path, opening
        self.first_recovery: Recovered | None = None
        self._known: tuple[int, Settings] | None = None     # with their generation
        self._has_given_options = False
        self._opened = contextlib.ExitStack()
        try:
            self._open_when_permitted()
            with self.locks.holding(Lock.JOINING):
                if self.participants.has_others():
                    self._admit()
                else:
                    self._begin()
                record_format(self.path, self.disk)
                if show_policy(self.directory.lock.fd, opening.options.retention):
                    with self.locks.holding(Lock.RETENTION):        # A log GC in progress does not know of it.
                        pass
                self.participants.enter(self.page, self.directory.lock.fd)
        except BaseException as error:
            self._opened.close()
            if isinstance(error, OSError) and not isinstance(error, KuduStorageError):
                raise disk_error("cannot share the log", error, self.path) from error
            raise

    def _open_when_permitted(self) -> None:
        """Another user may have just created the lock file, and be about to extend its permissions."""
        for _ in range(_PERMISSION_TRIES):
            try:
                return self._open()
            except OSError as error:
                if errno_of(error) != errno.EACCES or not os.access(self.path, os.W_OK, effective_ids=True):
                    raise
            self._opened.close()
            sleep(_PERMISSION_PAUSE_S)
        return self._open()

    def _open(self) -> None:
        require_log(self.path, self._opening.create)
        lock_path = os.path.join(self.path, LOCK_NAME)
        self.participants = self._opened.enter_context(contextlib.closing(Participants(self.path)))
        with uninterrupted:
            self.directory = LogDirectory(self.path, self._opening.create, Disk(), is_shared=True)
            self._opened.callback(self.directory.close)
        fd = self.directory.lock.fd
        self.writer_fd = self._opened.enter_context(LockFile(lock_path, os.O_RDWR | os.O_NOFOLLOW)).fd
        with LockFile(lock_path, os.O_RDWR) as mapped:
            if not all(os.path.sameopenfile(fd, other) for other in (mapped.fd, self.writer_fd)):
                raise OSError(errno.ESTALE, "its directory was replaced")
            if os.fstat(fd).st_size < PARTICIPANTS_OFFSET:
                Rights.of(self.path).extend_to_file(fd)
            self.page = map_page(mapped.fd, self.path)
        self.disk = self.directory.disk = InheritingDisk(*Rights.of(fd))
        self.locks = Locks(self.path, self.directory.lock, self.page)
        self.positions = SharedPositions(self.path, self.disk, self.locks)

    def _admit(self) -> None:
        if not (found := self.page.load(Cell.FORMAT)):
            raise lock_was_removed(self.path)
        if found != FORMAT:
            raise Unsupported("another process shares the directory with an incompatible release of kudu-storage",
                              advice="stop the processes of the other release first")
        verdict_of(self.path)
        self.directory.key = unlock_log(self.path, provider_of(self._opening.key))
        if self.directory.key is None and self._opening.key is not None:
            raise not_encrypted(self.path)
        self.settings.admit(self._opening.options, self._opening.tablet_id, self.path)

    def _begin(self) -> None:
        """Recover the log as the first process, which can trust nothing in the lock file."""
        opening, options = self._opening, self._opening.options
        if not is_locked(self.directory.lock.fd, Lock.PRESENCE):
            record_start_of_lock_file(self.path, self.page.load(Cell.FIRST_SEQUENCE), self.disk)
            stop_copy_on_write(self.directory.lock.fd)
        elif self.page.load(Cell.DIRECTORY) != self.participants.directory_inode:
            raise LogLocked("the log is open in another directory, to whose files these are hard links", path=self.path,
                            advice="a copy that shares no files, such as one from backup()")
        with self.locks.holding(Lock.RETENTION, Lock.TAIL):
            self.page.reset()
            os.pwrite(self.directory.lock.fd, bytes(PARTICIPANTS_OFFSET - PAGE_BYTES), PAGE_BYTES)
            heal(self.path, self.disk, create=opening.create)
            self.directory.key = key_of_locked_log(self.path, provider_of(opening.key), self.disk)
            tablet_id = opening.tablet_id.encode() if opening.tablet_id else None
            recovered = recover(self.path, self.disk, tablet_id=tablet_id, is_brief=True)
            if self.directory.key is not None:
                remove_encrypted(self.path, self.disk)
            self.positions.move_up(recovered.first_index)
            begin = None if recovered.last.index else opening.begin
            recovered = begun_behind(begin, self.path, recovered)
            header = SegmentHeader(
                recovered.tablet_id or tablet_id or secrets.token_hex(16).encode(), options.codec,
                opening.schema or recovered.schema or schema_fields(OPAQUE_SCHEMA, opening.schema_version))
            self._publish(recovered, Settings(options.durability_text, SharedArchive.of(options), self.participants.id,
                                              header, options.segment_bytes, options.retention, begin))
            self.page.store(Cell.DIRECTORY, self.participants.directory_inode)
            self.page.store(Cell.FORMAT, FORMAT)
        self.first_recovery, self._has_given_options = recovered, True

    def close(self) -> None:
        self.locks.close()
        self.page.leave()
        self._opened.close()

    # -- settings ------------------------------------------------------------------------------------------------------
    @property
    def settings(self) -> Settings:
        return self.settings_with_generation()[1]

    def settings_with_generation(self) -> tuple[int, Settings]:
        """Raises DiskError."""
        while True:
            tail, known = self.page.tail, self._known
            if known is not None and (known[0] == tail["generation"] or self.directory.lock.fd < 0):
                return known
            with _reporting("cannot read the settings of the shared log", self.path):
                stored = read_beside_locks(self.directory.lock.fd, tail["settings_bytes"], tail["settings_offset"])
            if self.page.tail["generation"] == tail["generation"]:
                self._known = tail["generation"], Settings.decode(stored, self.path, self.directory.key)

    @property
    def retention(self) -> RetentionPolicy:
        """The strictest policy of the living processes."""
        return strictest_policy(self.directory.lock.fd, self._opening.options.retention)

    def _is_alive(self, other_id: int) -> bool:
        return any(self.page.load(field_of(number, Field.ID)) == other_id
                   for number in self.participants.others(self.page))

    def set_schema(self, schema: bytes) -> None:
        with self.locks.holding(Lock.TAIL):
            header = dataclasses.replace(self.settings.header, schema=schema)
            self.page.publish(self._with_settings(self.page.tail, dataclasses.replace(self.settings, header=header)))

    def give_options(self) -> None:
        """Make this process's options the log's, if they differ and the process whose options it has is gone."""
        if self._has_given_options or self._with_own_options() is None:
            return
        with self.locks.holding(Lock.RETENTION, Lock.TAIL):
            if (settings := self._with_own_options()) is not None:
                self._recover(settings)     # It closes the open segment, whose codec may be another.
                self._has_given_options = True

    def _with_own_options(self) -> Settings | None:
        current, options = self.settings, self._opening.options
        header = dataclasses.replace(current.header, codec=options.codec,
                                     schema=self._opening.schema or current.header.schema)
        own = dataclasses.replace(current, header=header, segment_bytes=options.segment_bytes,
                                  retention=options.retention)
        if own == current or self._is_alive(current.participant_id):
            return None
        return dataclasses.replace(own, participant_id=self.participants.id)

    def _with_settings(self, tail: dict[str, int], settings: Settings) -> dict[str, int]:
        """Store settings, and return the tail that publishes them. The caller holds its lock."""
        settings.header.parts()     # It raises if the schema is too large.
        stored = settings.encode(self.directory.key)
        offset = place_beside(len(stored), tail)
        reserve_lock_space(self.directory.lock.fd, settings_bytes=len(stored))
        self.disk.write(self.directory.lock.fd, stored, offset, self.path)
        return {**tail, "generation": self.page.published, "settings_offset": offset, "settings_bytes": len(stored)}

    # -- recovery and truncation ---------------------------------------------------------------------------------------
    @contextlib.contextmanager
    def recovered(self, *more: Lock) -> Iterator[None]:
        """Within the block, the log needs no recovery, and no other process changes its files."""
        with self.locks.holding(Lock.RETENTION, *more, Lock.TAIL):
            if self.page.needs_recovery:
                self._recover(self.settings)
            yield

    def recover(self) -> None:
        """Recover the log if it needs that, or wait for the process that is doing so. Raises as Log.open()."""
        if self.page.needs_recovery:
            with self.recovered():
                pass

    def close_segment(self) -> None:
        """Close the open segment, if there is one. A process may call it after it has stopped being a participant."""
        if self.page.tail["file_id"] or self.page.needs_recovery:
            with self.locks.holding(Lock.RETENTION, Lock.TAIL):
                if self.page.load(Cell.FORMAT) == FORMAT and not self.participants.has_others():
                    self._recover(self.settings)

    def truncate_after(self, index: int) -> None:
        """Call it within `recovered(Lock.POSITIONS)`. Raises as truncate_segments() and recover()."""
        self._recover(self.settings)        # This closes and syncs the open segment.
        self.page.begin_rewrite(index)
        try:
            self.positions.move_back(index + 1)
            truncate_segments(self.path, index, self.disk, is_archived=self.settings.archive is not None)
            clear_above(self.path, index, self.disk)
        finally:
            self._recover(self.settings)

    def _require_published_entries(self, tail: dict[str, int]) -> None:
        """The page has survived, so no power loss explains that published entries are gone. A failed sync would."""
        if tail["file_id"] and tail["segment_entries"] and tail["failure_count"] == self.page.failures[0]:
            with open_segment(os.path.join(self.path, segment_name(tail["sequence"])), ignore_footer=True) as segment:
                segment.synced = Position(tail["sequence"], tail["offset"], tail["last_term"], tail["last_index"])
                segment.end_offset = segment.file_size = min(segment.file_size, tail["offset"])
                segment.end_of_entries()

    def _remove_leftovers(self) -> None:
        """Remove what a log GC has left that failed or was killed. The caller holds the lock RETENTION."""
        for file in list_segments(self.path):
            if file.sequence is not None and file.sequence < self.page.load(Cell.FIRST_SEQUENCE):
                record_start(self.path, file.sequence + 1, 0, self.disk)
                self.disk.unlink(file.path)
                self.disk.sync_dir(self.path)

    def _recover(self, settings: Settings) -> None:
        """Run the recovery of an opening. After a failure, the page still says that the log needs recovery."""
        if self.directory.is_replaced():
            raise disk_error("cannot recover the log", OSError(errno.ESTALE, "its directory was replaced"), self.path)
        self.page.begin_rewrite()
        tail = self.page.tail
        try:
            self._require_published_entries(tail)
            self._remove_leftovers()
            recovered = recover(self.path, self.disk)
        except DiskError as error:
            if error.errno == errno.EIO:        # The next sync would succeed without the data.
                self.page.note_failure(errno.EIO)
            raise
        recovered = begun_behind(settings.begin, self.path, recovered)
        if recovered.last.index < tail["last_index"]:
            if self.page.synced < tail["position"]:     # A truncation would have synced first.
                self.page.note_failure(errno.EIO)
            self.page.begin_rewrite(recovered.last.index)
        self._publish(recovered, settings)

    def _publish(self, recovered: Recovered, settings: Settings) -> None:
        before, last, sequence = self.page.tail, recovered.last, recovered.sequence
        self.positions.move_back(last.index + 1, recover_position)
        self.positions.record()
        header = dataclasses.replace(settings.header, writer=SegmentWriter.after(sequence, recovered.writer))
        tail = self._with_settings(before, dataclasses.replace(
            settings, header=header, cut_bytes=recovered.cut_bytes, was_closed=recovered.was_closed))
        self.page.store(Cell.FIRST_SEQUENCE, recovered.first_sequence)
        self.page.store(Cell.ANCHOR_FLOOR, recovered.first_index)
        position = max(before["position"], self.page.synced) + 1
        self.page.end_rewrite({
            **tail, "failure_count": self.page.failures[0], "position": position, "settled_position": position,
            "last_index": last.index, "last_term": last.term, "settled_index": last.index, "settled_term": last.term,
            "term": max(before["term"], last.term, 1),
            "last_timestamp": max(before["last_timestamp"], recovered.last_timestamp),
            "file_id": 0, "sequence": sequence, "plain_from_sequence": sequence + 1, "segment_entries": 0,
            "segment_min_index": 0, "segment_replacements": 0})


@contextlib.contextmanager
def _reporting(what: str, path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise disk_error(what, error, path) from error


def errno_of(error: BaseException | None) -> int | None:
    """Return the system's number of an error, or of the error that caused it."""
    while error is not None and not getattr(error, "errno", None):
        error = error.__cause__
    return getattr(error, "errno", None)
