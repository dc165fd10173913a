"""The operations that an owner runs on its log for guests."""
from __future__ import annotations

import contextlib
import secrets
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, Self, TypeVar

from kudu_storage._native.wal.entries import Entry, EntryIterator
from kudu_storage._native.wal.writer import Append
from kudu_storage.errors import (
    Collected,
    InvalidArgument,
    LogBackpressure,
    LogClosed,
    NoSpace,
    NotYetWritten,
    OutcomeUnknown,
    WaitTimeout,
)
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.server_keys import not_encrypted
from kudu_storage.fs.ownership import check_owner_of
from kudu_storage.shared.messages import NUMBERS
from kudu_storage.shared.service import Arguments, Aside, Later, Request, Service
from kudu_storage.wal.log import Log
from kudu_storage.wal.log_key import unlock_log
from kudu_storage.wal.missing_log import LOCK_NAME

# The members of Log that a guest may use by name. All but the last kind can be repeated.
PROPERTIES: Final = ("durable", "first_index", "last", "may_have_lost_tail", "term")
QUICK_METHODS: Final = ("_consumer_position", "bytes_from", "consumers", "gc_plan", "get", "segments", "stats")
SLOW_METHODS: Final = ("_commit_consumer", "gc", "set_schema", "sync")
UNREPEATABLE_METHODS: Final = ("drop_consumer", "reset_consumer", "truncate_after")

_PART_BYTES: Final = 1 << 20
_ROOM_POLL_S: Final = 0.05
# A new owner skips up to 4 ms of timestamps, so that none of its entries is taken for one that was only announced.
_SKIPPED_TIMESTAMPS_MAX: Final = 1 << 24
_T = TypeVar("_T")


class LogService(Service):
    kind = "log"

    @classmethod
    def find(cls, directory: str, arguments: Arguments) -> str | None:
        return cls.kind

    @classmethod
    def open(cls, directory: str, arguments: Arguments) -> Self:
        check_owner_of(Path(directory, LOCK_NAME))
        log = Log.open(directory, **{**arguments, "auto_gc": False})
        log.writer.skip_timestamps(secrets.randbelow(_SKIPPED_TIMESTAMPS_MAX))
        if arguments["auto_gc"]:
            log._start_auto_gc()
        return cls(cls.kind, log)

    def admit(self, arguments: Arguments) -> Arguments:
        self.require_durability(arguments["durability"])
        if unlock_log(self.log.path, provider_of(arguments.get("key"))) is None and "key" in arguments:
            raise not_encrypted(self.log.path)
        if arguments["tablet_id"] not in (None, own := self.log._header.tablet_id.decode()):
            raise InvalidArgument(f"the log belongs to tablet {own}, not to tablet {arguments['tablet_id']}",
                                  path=self.log.path)
        return {**arguments, **self.require_archive(arguments), "create": False}

    def close(self, left_by: str | None = None) -> None:
        if left_by is not None:
            self.log._note_exception()
        self.log.close()

    def beside_truncations(self, act: Callable[[], _T]) -> _T:
        """Call `act` again if it fails because a truncation is replacing the log's writer."""
        log = self.log
        while True:
            writer = log._writer
            try:
                return act()
            except LogClosed:
                with log._mutex:
                    if writer is log._writer:
                        raise

    def serve_log(self, request: Request, name: str, arguments: tuple[Any, ...], options: dict[str, Any]) -> object:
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

    # -- writing -------------------------------------------------------------------------------------------------------
    def append(self, payloads: list[Any], *, may_wait: bool) -> Append:
        """Append for the owner's own process."""
        log = self.log
        return self.beside_truncations(
            lambda: log._append_many_with_room(payloads) if may_wait else log._writer.append_many(payloads))

    def serve_expect_appends(self, request: Request, announcements: dict[int, bytes]) -> None:
        """Learn of the announced appends that a guest is about to send again, by request id and in their order."""
        ids = list(announcements)
        while ids:
            with contextlib.suppress(OutcomeUnknown):
                if self.find_announced(*NUMBERS.unpack(announcements[ids[-1]])) is None:
                    ids.pop()
                    continue
            break
        request.overtaken_ids.update(ids)

    def serve_append(self, request: Request, payloads: list[bytes]) -> object:
        """The result is the term and index of the first entry, and of the last one."""
        if request.announcement is not None and self.find_announced(*request.announcement) is not None:
            term, index, _ = request.announcement
            return term, index, term, index + len(payloads) - 1
        if request.id in request.overtaken_ids:
            raise NoSpace("the previous owner of the shared directory could not write the entry, and has written later "
                          "ones of this process", path=self.log.path, intact="the entry is not in the log")

        def append() -> Append:
            return request.announcing(lambda announce: self.log._writer.append_announced(payloads, announce))

        token = self._with_room(append)
        return Later(lambda: (token.wait().term, token.first_index, token.term, token.last_index))

    def serve_append_entries(self, request: Request, batch: bytes, replace: bool) -> Aside:
        def append() -> tuple[int, ...]:
            token = self._with_room(lambda: self.log._writer.append_entries(batch, replace=replace)).wait()
            return *token.first, *token.last

        return request.at_most_once("append_entries()", self.log.path, append)

    def serve_flush(self, request: Request) -> Later:
        return Later(lambda: self.beside_truncations(lambda: self.log._writer.flush()))

    def serve_flush_archive(self, request: Request, timeout_s: float | None) -> Aside:
        return Aside(lambda: self.beside_truncations(lambda: self.log.flush_archive(timeout_s)))

    def serve_set_term(self, request: Request, term: int) -> None:
        self.log.term = term

    def find_announced(self, term: int, index: int, timestamp: int) -> Entry | None:
        """Return the entry that an earlier owner announced, or None if it is not in the log. Raises OutcomeUnknown."""
        if index > self.log._writer.written_index:
            self.beside_truncations(lambda: self.log._writer.flush())
        try:
            entry = self.log.get(index)
        except NotYetWritten:
            return None
        except Collected:
            raise OutcomeUnknown(f"the owner of the shared directory ended while it wrote entry {index}, which log GC "
                                 "has since removed", path=self.log.path,
                                 advice="check whether the write took effect") from None
        return entry if (entry.term, entry.timestamp) == (term, timestamp) else None

    def _with_room(self, append: Callable[[], Append]) -> Append:
        while True:
            with contextlib.suppress(LogBackpressure):
                return self.beside_truncations(append)
            writer = self.log._writer
            writer.hurry()
            self._wait_for_entry(writer.written_index + 1, _ROOM_POLL_S)

    # -- reading -------------------------------------------------------------------------------------------------------
    def serve_read(self, request: Request, start: int | None, after: tuple[int, int] | None, end: int | None,
                   max_bytes: int | None, wait_s: float) -> object:
        """The result is the first index, the log's last index, and a part of the entries up to `end`.

        Args:
            after: The index and timestamp of the entry that the guest read last, which must still be in the log.
            wait_s: How long to wait if there is no entry.
        """
        def read(index: int | None) -> tuple[int, int, list[Entry]]:
            source, first, last, _ = self.log._range(index, None)
            size_bytes = _PART_BYTES if max_bytes is None else min(max_bytes, _PART_BYTES)
            entries: list[Entry] = list(EntryIterator(source, first, min(end or last, last), size_bytes))
            if after is not None:
                self.log._require_entry(*after)
            return first, last, entries

        def wait_and_read() -> tuple[int, int, list[Entry]]:
            self._wait_for_entry(part[0], wait_s)
            return read(part[0])

        part = read(start)
        return part if part[2] or not wait_s else Aside(wait_and_read)

    def serve_read_batches(self, request: Request, first: int, last: int, max_bytes: int) -> list[bytes]:
        return [bytes(part) for part in self.log.read_batches(first, last, max_bytes)]

    def serve_anchor(self, request: Request, handle: int, index: int, owner: str) -> None:
        if (held := request.held.get(handle)) is None:
            request.held[handle] = _HeldAnchor(self.log, index, owner)
        else:
            held.anchor.move_to(index)

    def _wait_for_entry(self, index: int, timeout_s: float) -> None:
        with contextlib.suppress(WaitTimeout, LogClosed):       # The caller's next step notices a closed log.
            self.log._writer.wait_written(index, timeout_s)


class _HeldAnchor:
    def __init__(self, log: Log, index: int, owner: str) -> None:
        self.anchor = log.anchor(index, owner)
        self.close = self.anchor.release
