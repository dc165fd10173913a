"""The log that `Log.open(shared=True)` returns. Each call goes to this process's own log, or else to the owner's."""
from __future__ import annotations

import contextlib
import functools
import operator
import os
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any, Final, cast

from kudu_storage._native.base.payload import payload_bytes, payload_list
from kudu_storage._native.wal.entries import Entry
from kudu_storage._native.wal.writer import Append, seconds_of
from kudu_storage.common.limits import ENTRY_BATCH_BYTES_MAX
from kudu_storage.common.opid import OpId
from kudu_storage.common.refusals import refuse
from kudu_storage.common.sizes import parse_bytes, whole_number
from kudu_storage.errors import InvalidArgument, KuduStorageError, LogBackpressure, LogClosed, Unsupported, WrongType
from kudu_storage.shared import log_service
from kudu_storage.shared.call import Call
from kudu_storage.shared.link import Handle, Link
from kudu_storage.shared.log_reading import GuestFollower, SharedConsumer, read_entries
from kudu_storage.shared.log_service import LogService
from kudu_storage.shared.membership import Membership
from kudu_storage.shared.service import Arguments
from kudu_storage.wal.anchors import Anchor, AnchorRegistry
from kudu_storage.wal.consumer import Consumer
from kudu_storage.wal.log import Log
from kudu_storage.wal.log_batches import Part
from kudu_storage.wal.options import LogOptions
from kudu_storage.wal.tail_reader import LogFollower

_ENTRY_OVERHEAD_BYTES: Final = 32       # about what the log stores beside a payload


def open_shared(directory: str, options: LogOptions, arguments: Arguments, timeout_s: float | None,
                real_directory: str | None = None) -> SharedLog:
    """`arguments` are those of Log.open() for the owner, and `options` is their parsed form."""
    membership = Membership(Link(real_directory or os.path.realpath(directory), LogService, arguments, LogClosed),
                            timeout_s)
    log = SharedLog(membership, directory, membership.link.directory, options)
    log._finalizer = membership.close_when_dropped(log, functools.partial(_close_quietly, membership))
    return log


class GuestAppend:
    """The token of a guest's append. The owner assigns the ids, so `first` and `last` wait for the acknowledgement."""

    __slots__ = ("_call", "_log")

    def __init__(self, call: Call, log: SharedLog) -> None:
        self._call, self._log = call, log

    @property
    def term(self) -> int:
        return int(self._outcome()[2])

    @property
    def first_index(self) -> int:
        return int(self._outcome()[1])

    @property
    def last_index(self) -> int:
        return int(self._outcome()[3])

    @property
    def first(self) -> OpId:
        return OpId(*self._outcome()[:2])

    @property
    def last(self) -> OpId:
        return OpId(self.term, self.last_index)

    @property
    def done(self) -> bool:
        return self._call.poll() and bool(self._outcome())

    def wait(self, timeout: float | None = None) -> GuestAppend:
        if timeout is not None:
            self._call.wait(seconds_of(timeout))
        self._outcome()
        return self

    def __await__(self) -> Generator[Any, None, GuestAppend]:
        yield from self._call.settled().__await__()
        return self.wait()

    def _outcome(self) -> Any:
        try:
            return self._call.result()
        except Exception:
            self._log._link.note_reported(self._call)
            raise

    def __repr__(self) -> str:
        is_written = self._call.is_done and self._call.error is None
        return f"<Append {self.first}..{self.last}>" if is_written else "<Append, not acknowledged>"


class SharedLog(Log):
    """A log that any number of processes have open. It has the methods of `Log`, and can be used after a fork."""

    def __init__(self, membership: Membership[Any], directory: str, real_directory: str, options: LogOptions) -> None:
        self._membership: Membership[LogService] = membership
        self._given_path, self._path = directory, real_directory       # A link in the first may be removed.
        self._options = options
        self._waits_for_room = options.waits_for_room

    @property
    def path(self) -> str:
        return self._given_path

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        return open_shared, (self.path, self._options, self._membership.arguments_to_pickle(), None, self._path)

    @property
    def _link(self) -> Link[LogService]:
        return self._membership.link

    @property
    def _closed(self) -> bool:      # type: ignore[override]
        return self._link.is_closed

    def _require_own(self) -> None:
        """Do nothing: a forked child has a link of its own."""

    def close(self) -> None:
        """Wait for this process's appends, and leave the log to the other processes. Raises as `flush()`."""
        self._close(None)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._close(None if kind is None else kind.__name__)

    def _close(self, left_by: str | None) -> None:
        self._finalizer.detach()
        _close(self._link, left_by)

    def _note_exception(self) -> None:
        self._link.log_loss()
        if (service := self._membership.local) is not None:
            service.log._note_exception()

    # -- appending -----------------------------------------------------------------------------------------------------
    def _append_without_writer(self, payloads: list[Any]) -> Append:
        return self._append(payloads, may_wait=self._waits_for_room)

    def _append_many_with_room(self, payloads: list[Any]) -> Append:
        return self._append(payloads, may_wait=True)

    def _append(self, payloads: list[Any], *, may_wait: bool) -> Append:
        while True:
            if (service := self._membership.local) is not None:
                self._owned = service.log
                return service.append(payloads, may_wait=may_wait)
            try:
                call = self._submit(payloads)
            except LogBackpressure:
                if not may_wait:
                    raise
                if (oldest := self._link.oldest_append()) is not None:
                    oldest.wait()
            else:
                if call is not None:
                    return cast(Append, GuestAppend(call, self))

    def _submit(self, payloads: list[Any]) -> Call | None:
        batch = list(map(payload_bytes, payloads))
        if not batch:
            raise InvalidArgument("a batch must have at least one entry")
        size_bytes = sum(map(len, batch))
        if size_bytes > ENTRY_BATCH_BYTES_MAX:
            raise InvalidArgument(f"the batch of {size_bytes} bytes is above the limit of {ENTRY_BATCH_BYTES_MAX}",
                                  advice="append several smaller batches")
        size_bytes += _ENTRY_OVERHEAD_BYTES * len(batch)
        link, limit = self._link, self._options.queued_bytes_max
        if (queued := link.queued_bytes) and queued + size_bytes > limit:
            raise LogBackpressure(f"the log's append queue is full: {queued} bytes are queued, and the limit is "
                                  f"{limit}", path=self._path,
                                  advice="wait for an earlier append, or use a larger queue")
        return link.submit_append("append", batch, size_bytes)

    async def aappend_many(self, payloads: Iterable[Any]) -> Append:
        batch: list[Any] = payload_list(payloads)
        while (service := self._membership.local) is None:
            try:
                if (call := self._submit(batch)) is not None:
                    return cast(Append, await GuestAppend(call, self))
            except LogBackpressure:
                if (oldest := self._link.oldest_append()) is not None:
                    await oldest.settled()
        return await service.log.aappend_many(batch)

    def append_commit(self, *messages: Any) -> Append:
        return self._append_typed(2, messages, False)

    def append_entries(self, batch: bytes, *, replace: bool = False) -> Append:
        """A guest waits for the acknowledgement here, because only the owner can check the indexes."""
        if (service := self._membership.local) is not None:
            return service.log.append_entries(batch, replace=replace)
        if not isinstance(batch, bytes):
            raise WrongType(f"a serialized batch must be bytes, not {type(batch).__name__}")
        call = self._link.submit("append_entries", batch, bool(replace))
        call.wait_or_withdraw()
        return cast(Append, GuestAppend(call, self).wait())

    def flush(self, timeout: float | None = None) -> None:
        link = self._link
        if (service := self._membership.local) is not None:
            service.beside_truncations(lambda: service.log.flush(timeout))
            link.raise_unreported()
            return
        call = link.submit("flush")
        call.wait_or_withdraw(seconds_of(timeout))
        link.raise_unreported()
        call.result()

    def flush_archive(self, timeout: float | None = None) -> None:
        if (service := self._membership.local) is not None:
            service.beside_truncations(lambda: service.log.flush_archive(timeout))
            return
        timeout_s = seconds_of(timeout)
        self._link.call("flush_archive", timeout_s, timeout=timeout_s)

    def sync(self) -> None:
        self._forward("sync")
        self._link.raise_unreported()

    # -- reading -------------------------------------------------------------------------------------------------------
    def read(self, from_index: int | None = None, max_bytes: int | str | None = None) -> Iterator[Entry]:
        if (service := self._membership.local) is not None:
            return service.log.read(from_index, max_bytes)
        return read_entries(self, _index(from_index), None if max_bytes is None else parse_bytes(max_bytes))

    def payloads(self, from_index: int | None = None, max_bytes: int | str | None = None) -> Iterator[bytes]:
        if (service := self._membership.local) is not None:
            return service.log.payloads(from_index, max_bytes)
        return map(bytes, self.read(from_index, max_bytes))

    def read_batches(self, first: int, last: int, max_bytes: int) -> list[Part]:
        if (service := self._membership.local) is not None:
            return service.log.read_batches(first, last, max_bytes)
        return list(self._link.call("read_batches", first, last, max_bytes))

    def tail(self, from_index: int | None = None, timeout: float | None = None) -> LogFollower:
        if (service := self._membership.local) is not None:
            return _keeping(self, service.log.tail(from_index, timeout))
        return cast(LogFollower, GuestFollower(self, _index(from_index), timeout))

    def _tail_after(self, index: int, timestamp: int, timeout: float | None) -> LogFollower:
        if (service := self._membership.local) is not None:
            return service.log._tail_after(index, timestamp, timeout)
        return cast(LogFollower, GuestFollower(self, index + 1, timeout, (index, timestamp)))

    def consumer(self, name: str, *, from_index: int | None = None, timeout: float | None = None) -> Consumer:
        return SharedConsumer(self, name, from_index, timeout)

    # -- the rest ------------------------------------------------------------------------------------------------------
    def anchor(self, index: int, owner: str) -> Anchor:
        if (service := self._membership.local) is not None:
            return service.log.anchor(index, owner)
        index = whole_number(index, "the index of an entry")
        handle = self._link.new_handle()
        self._link.keep(handle, "anchor", index, owner)
        return Anchor(cast(AnchorRegistry, _GuestAnchor(handle)), handle.id, index, owner, "reader", time.time())

    def stats(self) -> dict[str, Any]:
        return {**self._forward("stats"), "path": self.path, "sharing": self._membership.status()}

    def refresh(self) -> None:
        self._require_open()

    def _forward(self, name: str, *arguments: Any, **options: Any) -> Any:
        if (service := self._membership.local) is not None:
            found = getattr(service.log, name)
            return found if name in log_service.PROPERTIES else found(*arguments, **options)
        return self._link.call("log", name, tuple(map(_plain, arguments)),
                               {name: _plain(value) for name, value in options.items()})

    def _set_term(self, term: int) -> None:
        if (service := self._membership.local) is not None:
            service.log.term = term
        else:
            self._link.call("set_term", whole_number(term, "a term"))

    def _refusal(self, what: str) -> KuduStorageError:
        return Unsupported(f"{what} is not available with shared=True, because another process may own the log",
                           path=self._path)

    def __repr__(self) -> str:
        role = "closed" if self._closed else "shared" if self._link.local is None else "shared, owned by this process"
        return f"<Log {self.path!r} {role}, {self._options.durability_text}>"


class _GuestAnchor:
    """Stands in for the registry of one anchor that the owner holds."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle

    def _move(self, anchor: Anchor, index: int) -> None:
        index = whole_number(index, "the index of an entry")
        self._handle.link.keep(self._handle, "anchor", index, anchor.owner)
        anchor._index, anchor._since = index, time.time()

    def _drop(self, anchor: Anchor) -> None:
        self._handle.link.release(self._handle.id)


def _forwarding(name: str) -> Callable[..., Any]:
    def forward(self: SharedLog, *arguments: Any, **options: Any) -> Any:
        return self._forward(name, *arguments, **options)

    return forward


for _name in (*log_service.QUICK_METHODS, *log_service.SLOW_METHODS, *log_service.UNREPEATABLE_METHODS):
    if _name not in vars(SharedLog):
        setattr(SharedLog, _name, functools.wraps(getattr(Log, _name))(_forwarding(_name)))
for _name in log_service.PROPERTIES:
    setattr(SharedLog, _name, property(_forwarding(_name), SharedLog._set_term if _name == "term" else None,
                                       doc=getattr(Log, _name).__doc__))
refuse(SharedLog, methods=("prepare_batches",), properties=("writer",))


def _keeping(log: SharedLog, follower: LogFollower) -> LogFollower:
    """Keep a shared log open while its follower lives, as an unshared one is."""
    vars(follower)["_shared_log"] = log
    return follower


def _index(index: int | None) -> int | None:
    return None if index is None else whole_number(index, "the index of an entry")


def _plain(value: Any) -> Any:
    """Convert an integer of NumPy or the like, whose class cannot be sent."""
    return operator.index(value) if hasattr(value, "__index__") and not isinstance(value, bool) else value


def _close(link: Link[Any], left_by: str | None) -> None:
    try:
        link.finish_appends()
    finally:
        if left_by is not None:
            link.log_loss()
        link.close(left_by)
    link.raise_unreported()


def _close_quietly(membership: Membership[Any]) -> None:
    with contextlib.suppress(KuduStorageError):
        _close(membership.link, "the end of the log's use")
