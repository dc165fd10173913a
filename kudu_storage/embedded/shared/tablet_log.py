"""The log of a shared tablet. Each call goes to this process's own log, or else to the owner's."""
import contextlib
import operator
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final

from kudu_storage._native.wal import Entry, seconds_of
from kudu_storage.common.opid import OpId
from kudu_storage.common.process.event_loop import current_loop
from kudu_storage.common.sizes import parse_bytes, whole_number
from kudu_storage.common.times import Duration
from kudu_storage.embedded.log import Log
from kudu_storage.embedded.shared import log_service
from kudu_storage.embedded.shared.link import GuestHandle, OwnerLink
from kudu_storage.embedded.shared.log_reading import GuestFollower, read_entries
from kudu_storage.embedded.shared.log_service import LogService
from kudu_storage.embedded.shared.membership import ProcessLink
from kudu_storage.embedded.shared.status import owner_pid
from kudu_storage.errors import KuduStorageError, Unsupported, WaitTimeout
from kudu_storage.wal.anchors import Anchor
from kudu_storage.wal.asyncio_support import within
from kudu_storage.wal.consumer_positions import ConsumerLag
from kudu_storage.wal.log.backend import LogBackend
from kudu_storage.wal.log_batches import Part
from kudu_storage.wal.options import FSYNC, LogOptions
from kudu_storage.wal.retention import GcPlan, GcResult, SegmentFacts
from kudu_storage.wal.stopped_waits import unless_stopped
from kudu_storage.wal.tail_reader import EntryFollower

_OWNER_PATIENCE_S: Final = 5.0      # A backup also works while the owner is stopped.
_LOOP_PATIENCE_S: Final = 0.25      # for the owner, before an event loop reads the files instead
_REPORTS: Final = (*log_service.PROPERTIES, "consumers", "stats")


class _LinkedBackend(LogBackend):
    def __init__(self, membership: ProcessLink[Any], path: str, given_path: str, options: LogOptions) -> None:
        super().__init__(path, given_path)
        self._membership: ProcessLink[LogService] = membership
        self._options = options

    @property
    def is_closed(self) -> bool:        # type: ignore[override]
        return self._membership.link.is_closed

    def refusal(self, what: str) -> KuduStorageError:
        return Unsupported(f"{what} is not available for the log of a shared tablet", path=self.path)

    @property
    def _link(self) -> OwnerLink[LogService]:
        return self._membership.link

    def describe(self) -> str:
        role = "closed" if self.is_closed else "shared" if self._link.local is None else "shared, owned by this process"
        return f"{role}, {self._options.durability_text}"

    def holder_pid(self) -> int | None:
        return owner_pid(self._link.directory)

    def record_end(self) -> None:
        if self._options.durability == FSYNC:
            return
        with contextlib.suppress(KuduStorageError):
            if (service := self._membership.local) is not None:
                service.log._record_end()
            else:
                self._link.call("log", "sync", (), {}, timeout=_OWNER_PATIENCE_S)

    def forward(self, name: str, *arguments: Any) -> Any:
        if (service := self._membership.local) is not None:
            found = getattr(service.log, name)
            return found if name in log_service.PROPERTIES else found(*arguments)
        if name in _REPORTS:
            return unless_stopped(lambda: self._link.call("log", name, (), {}), self.holder_pid, self.path)
        return self._link.call("log", name, tuple(map(_plain, arguments)), {})

    def stats(self) -> dict[str, Any]:
        return {**self.forward("stats"), "path": self.given_path,
                "sharing": unless_stopped(self._membership.status, self.holder_pid, self.path)}

    @property
    def last(self) -> OpId:
        """In an event loop, this and `first_index` come from the files while the owner does not respond."""
        return OpId(*self._from_owner_or_files("last"))

    @property
    def first_index(self) -> int:
        return int(self._from_owner_or_files("first_index"))

    def _from_owner_or_files(self, name: str) -> Any:
        if self._membership.local is None and current_loop() is not None:
            with contextlib.suppress(WaitTimeout):
                return self._link.call("log", name, (), {}, timeout=_LOOP_PATIENCE_S)
            # A guest may lack the permission to read them.
            with contextlib.suppress(KuduStorageError), Log.open(self.path, read_only=True) as view:
                return getattr(view, name)
        return self.forward(name)

    @property
    def durable(self) -> OpId:
        result: OpId = self.forward("durable")
        return result

    def consumers(self) -> dict[str, ConsumerLag]:
        return dict(self.forward("consumers"))

    def get(self, index: int) -> Entry:
        result: Entry = self.forward("get", index)
        return result


class TabletLog(Log):
    """It has the methods of `Log` that do not write entries, and can be used after a fork."""

    def __init__(self, membership: ProcessLink[Any], directory: str, real_directory: str, options: LogOptions) -> None:
        self._membership: ProcessLink[LogService] = membership
        self._linked = _LinkedBackend(membership, real_directory, directory, options)
        super().__init__(self._linked)

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        return getattr, (vars(self)["_kept_tablet"], "log")

    @property
    def _link(self) -> OwnerLink[LogService]:
        return self._membership.link

    def flush(self, timeout: Duration | None = None) -> None:
        link = self._link
        if (service := self._membership.local) is not None:
            service.log.flush(timeout)
            link.raise_unreported()
            return
        call = link.submit("flush")
        call.wait_or_withdraw(seconds_of(timeout))
        link.raise_unreported()
        call.result()

    def flush_archive(self, timeout: Duration | None = None) -> None:
        if (service := self._membership.local) is not None:
            service.log.flush_archive(timeout)
            return
        timeout_s = seconds_of(timeout)
        self._link.call("flush_archive", timeout_s, timeout=timeout_s)

    def sync(self) -> None:
        self._linked.forward("sync")
        self._link.raise_unreported()

    # -- where it stands -----------------------------------------------------------------------------------------------
    @property
    def term(self) -> int:
        return int(self._linked.forward("term"))

    @term.setter
    def term(self, term: int) -> None:
        if (service := self._membership.local) is not None:
            service.log.term = term
        else:
            self._link.call("set_term", whole_number(term, "a term"))

    @property
    def may_have_lost_tail(self) -> bool:
        return bool(self._linked.forward("may_have_lost_tail"))

    def segments(self) -> list[SegmentFacts]:
        return list(self._linked.forward("segments"))

    def bytes_from(self, indexes: Sequence[int]) -> list[int]:
        return list(self._linked.forward("bytes_from", indexes))

    async def alast(self, *, timeout: Duration | None = None) -> OpId:
        timeout_s = seconds_of(timeout)
        if (service := self._membership.local) is not None:
            return service.log.last
        call = self._link.submit("log", "last", (), {})
        await within(timeout_s, call.settled_or_withdrawn, "the owner of the shared directory")
        return OpId(*call.result())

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

    def tail(self, from_index: int | None = None, timeout: Duration | None = None) -> EntryFollower:
        if (service := self._membership.local) is not None:
            return _keeping(self, service.log.tail(from_index, timeout))
        return GuestFollower(self, _index(from_index), timeout)

    def _tail_after(self, index: int, timestamp: int, timeout: Duration | None) -> EntryFollower:
        if (service := self._membership.local) is not None:
            return service.log._tail_after(index, timestamp, timeout)
        return GuestFollower(self, None, timeout).begin_after(index, timestamp)

    # -- consumers and retention ---------------------------------------------------------------------------------------
    def _consumer_position(self, name: str, from_index: int | None) -> int:
        return int(self._linked.forward("_consumer_position", name, from_index))

    def _commit_consumer(self, name: str, index: int, timestamp: int) -> None:
        self._linked.forward("_commit_consumer", name, index, timestamp)

    def drop_consumer(self, name: str) -> None:
        self._linked.forward("drop_consumer", name)

    def reset_consumer(self, name: str, index: int) -> None:
        self._linked.forward("reset_consumer", name, index)

    def reset_archive(self) -> None:
        self._linked.forward("reset_archive")

    def gc(self) -> GcResult:
        result: GcResult = self._linked.forward("gc")
        return result

    def gc_plan(self) -> GcPlan:
        result: GcPlan = self._linked.forward("gc_plan")
        return result

    def anchor(self, index: int, owner: str) -> Anchor:
        if (service := self._membership.local) is not None:
            return service.log.anchor(index, owner)
        index = whole_number(index, "the index of an entry")
        handle = self._link.new_handle()
        self._link.keep(handle, "anchor", index, owner)
        return Anchor(_GuestAnchor(handle), handle.id, index, owner, "reader", time.time())


class _GuestAnchor:
    """Stands in for the registry of one anchor that the owner holds."""

    def __init__(self, handle: GuestHandle) -> None:
        self._handle = handle

    def _move(self, anchor: Anchor, index: int) -> None:
        index = whole_number(index, "the index of an entry")
        self._handle.link.keep(self._handle, "anchor", index, anchor.owner)
        anchor._index, anchor._since = index, time.time()

    def _drop(self, anchor: Anchor) -> None:
        self._handle.link.release(self._handle.id)


def _keeping(log: TabletLog, follower: EntryFollower) -> EntryFollower:
    """Keep a shared tablet open while its follower lives, as an unshared one is."""
    vars(follower)["_shared_log"] = log
    return follower


def _index(index: int | None) -> int | None:
    return None if index is None else whole_number(index, "the index of an entry")


def _plain(value: Any) -> Any:
    """Convert an integer of NumPy or the like, whose class cannot be sent."""
    return operator.index(value) if hasattr(value, "__index__") and not isinstance(value, bool) else value
