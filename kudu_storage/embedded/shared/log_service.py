"""The operations that an owner runs on a tablet's log for guests."""
import contextlib
from typing import Any, Final

from kudu_storage._native.wal import Entry, EntryIterator
from kudu_storage.embedded.shared.service import AfterLog, Aside, GuestRequest, OwnerService
from kudu_storage.errors import Collected, InvalidArgument, LogClosed, NotYetWritten, OutcomeUnknown, WaitTimeout
from kudu_storage.wal.log import BaseLog

# The members of Log that a guest may use by name. All but the last kind can be repeated.
PROPERTIES: Final = ("durable", "first_index", "last", "may_have_lost_tail", "term")
QUICK_METHODS: Final = ("_consumer_position", "bytes_from", "consumers", "gc_plan", "get", "segments", "stats")
SLOW_METHODS: Final = ("_commit_consumer", "gc", "reset_archive", "sync")
UNREPEATABLE_METHODS: Final = ("drop_consumer", "reset_consumer")

_PART_BYTES: Final = 1 << 20


class LogService(OwnerService):
    def serve_log(self, request: GuestRequest, name: str, arguments: tuple[Any, ...],
                  options: dict[str, Any]) -> object:
        def run() -> object:
            return getattr(self.log, name)(*arguments, **options)

        if name in PROPERTIES:
            return getattr(self.log, name)
        if name in QUICK_METHODS:
            return run()
        if name in SLOW_METHODS:
            return Aside(run)
        if name in UNREPEATABLE_METHODS:
            return request.at_most_once(f"{name}()", self.log.path, run)
        raise InvalidArgument(f"a shared log has no operation {name!r}")

    def serve_flush(self, request: GuestRequest) -> AfterLog:
        return AfterLog(self.log._writer.flush)

    def serve_flush_archive(self, request: GuestRequest, timeout_s: float | None) -> Aside:
        return Aside(lambda: self.log.flush_archive(timeout_s))

    def serve_set_term(self, request: GuestRequest, term: int) -> None:
        self.log.term = term

    def find_announced(self, term: int, index: int, timestamp: int) -> Entry | None:
        """Return the entry that an earlier owner announced, or None if it is not in the log. Raises OutcomeUnknown."""
        if index > self.log._writer.written_index:
            self.log._writer.flush()
        try:
            entry = self.log.get(index)
        except NotYetWritten:
            return None
        except Collected:
            raise OutcomeUnknown(f"the owner of the shared directory ended while it wrote entry {index}, which log GC "
                                 "has since removed", path=self.log.path,
                                 advice="check whether the write took effect") from None
        return entry if (entry.term, entry.timestamp) == (term, timestamp) else None

    # -- reading -------------------------------------------------------------------------------------------------------
    def serve_read(self, request: GuestRequest, start: int | None, after: tuple[int, int] | None, end: int | None,
                   max_bytes: int | None, wait_s: float) -> object:
        """The result is the first index, the log's last index, and a part of the entries up to `end`.

        Args:
            after: The index and timestamp of the entry that the guest read last, which must still be in the log.
            wait_s: How long to wait if there is no entry.
        """
        def read(index: int | None) -> tuple[int, int, list[Entry]]:
            source, first, last, _ = self.log._backend.entry_range(index, None)
            size_bytes = _PART_BYTES if max_bytes is None else min(max_bytes, _PART_BYTES)
            entries: list[Entry] = list(EntryIterator(source, first, min(end or last, last), size_bytes))
            if after is not None:
                self.log._backend.writable().require_entry(*after)
            return first, last, entries

        def wait_and_read() -> tuple[int, int, list[Entry]]:
            self._wait_for_entry(part[0], wait_s)
            return read(part[0])

        part = read(start)
        return part if part[2] or not wait_s else Aside(wait_and_read)

    def serve_read_batches(self, request: GuestRequest, first: int, last: int, max_bytes: int) -> list[bytes]:
        return [bytes(part) for part in self.log.read_batches(first, last, max_bytes)]

    def serve_anchor(self, request: GuestRequest, handle: int, index: int, owner: str) -> None:
        if (held := request.held.get(handle)) is None:
            request.held[handle] = _HeldAnchor(self.log, index, owner)
        else:
            held.anchor.move_to(index)

    def _wait_for_entry(self, index: int, timeout_s: float) -> None:
        with contextlib.suppress(WaitTimeout, LogClosed):       # The caller's next step notices a closed log.
            self.log._writer.wait_written(index, timeout_s)


class _HeldAnchor:
    def __init__(self, log: BaseLog, index: int, owner: str) -> None:
        self.anchor = log.anchor(index, owner)
        self.close = self.anchor.release
