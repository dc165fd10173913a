"""The thread that a shared log has in each process, in place of the pool that writes unshared logs, and its end.

It writes what no caller waits for, and tells event loops of the entries of other processes, both without the GIL. It
also does what the native writer cannot: it recovers the log, and adopts its settings.
"""
import contextlib
import errno
from typing import Final

from kudu_storage._native.wal import SharedWriter
from kudu_storage.common.background.deferred_logging import get_logger
from kudu_storage.common.background.threads import start_thread
from kudu_storage.common.time_limits import LONG_WAIT_S, limited
from kudu_storage.errors import CorruptionError, KuduStorageError, LogClosed, NoSpace, WaitTimeout
from kudu_storage.wal.shared.anchors import SharedAnchors
from kudu_storage.wal.shared.files import SharedFiles, errno_of
from kudu_storage.wal.shared.layout import Lock
from kudu_storage.wal.shared.locks import holder_of, holder_text
from kudu_storage.wal.shared.reading import SharedReading

_log = get_logger(__name__)
_TICK_S: Final = 1.0


class AppendThread:
    """It ends when the writer is closed, and does not keep the Log alive."""

    def __init__(self, files: SharedFiles, writer: SharedWriter, reading: SharedReading, anchors: SharedAnchors,
                 interval_s: float) -> None:
        self._files, self._writer, self._reading, self._anchors = files, writer, reading, anchors
        self._ticks_to_sync = int(interval_s / _TICK_S) + 1
        self._unsynced: tuple[int, int] = 0, 0      # the page's `synced`, and for how many ticks that was behind
        self._generation = 0                        # of the settings that the writer has
        self._is_failing = self._is_blocked = False

    def start(self) -> None:
        """Raises RuntimeError if there is no thread, and DiskError."""
        self._adopt_settings()
        start_thread(self._run)

    def leave(self, *, seals: bool) -> None:
        """Close the writer, whose queue is empty. Raises as Log.close().

        The last process closes the open segment, and with `seals` any does.
        """
        files = self._files
        self._anchors.close()
        try:
            with contextlib.suppress(KuduStorageError):
                if self._generation != files.page.tail["generation"]:       # Adopting drops the index's buffered slots.
                    self._adopt_settings()
            self._writer.close(seal=seals or not files.participants.has_others())
        finally:
            # Another process may have left meanwhile, or died within a write. At worst the next opening recovers.
            if files.participants.leave():
                with contextlib.suppress(KuduStorageError), limited(0):
                    files.close_segment()

    def _run(self) -> None:
        while not self._writer.is_closed:
            is_needed = self._writer.serve(_TICK_S)
            try:
                if is_needed:
                    self._files.recover()
                    self._adopt_settings()
                    self._is_failing = False
                elif not self._writer.is_closed and not self._writer.is_poisoned:
                    self._tick()
            except LogClosed:
                self._writer.fail_queue(errno.EIO)
            except Exception as error:
                self._fail(error, is_needed)

    def _adopt_settings(self) -> None:
        generation, settings = self._files.settings_with_generation()
        header = settings.header
        self._writer.adopt(generation, header.parts()[1], header.codec, settings.segment_bytes,
                           header.writer.id if header.writer else 0)
        self._generation = generation

    def _tick(self) -> None:
        """Do what a process that has died may have left undone, and close the files that log GC may remove."""
        files, page = self._files, self._files.page
        self._report_long_wait()
        self._anchors.refresh()
        self._writer.truncations.since(0)       # It follows the page, which holds only the latest cuts.
        synced, ticks = self._unsynced
        self._unsynced = page.synced, ticks + 1 if synced == page.synced < page.tail["position"] else 0
        if self._unsynced[1] == self._ticks_to_sync:
            self._writer.request_sync()
        self._writer.release_closed_segment()
        with contextlib.suppress(WaitTimeout), limited(0):
            if page.history & 1:
                files.recover()
            self._reading.release_removed()
            files.give_options()

    def _report_long_wait(self) -> None:
        was_blocked, self._is_blocked = self._is_blocked, self._writer.blocked_s >= LONG_WAIT_S
        if self._is_blocked and not was_blocked:
            _log.warning("%s: appends have waited %.0f s for %s", self._files.path, self._writer.blocked_s,
                         holder_text(holder_of(self._files.writer_fd, Lock.TAIL), Lock.TAIL))

    def _fail(self, error: Exception, is_needed: bool) -> None:
        """The next append, or the next tick, tries again."""
        if is_needed:
            numbers = {NoSpace: errno.ENOSPC, MemoryError: errno.ENOMEM, CorruptionError: errno.EILSEQ}
            self._writer.fail_queue(next((number for kind, number in numbers.items() if isinstance(error, kind)),
                                         errno_of(error) or errno.EIO))
        if not self._is_failing and not self._writer.is_closed:
            _log.warning("%s: the shared log could not be recovered: %s", self._files.path,
                         str(error) if isinstance(error, KuduStorageError) else repr(error))
        self._is_failing = True
