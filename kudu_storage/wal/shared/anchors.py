"""The anchors of a shared log. Each process shows its lowest one in its record, and that ends with the process.

A process shows an anchor before it reads the floor, and log GC raises the floor before it reads the anchors. So at
least one of them sees the other, and neither needs a lock in the usual case.

The floor only announces a log GC, which may be killed before it removes anything. The log's first index decides.
"""
import contextlib
import dataclasses
import os
import time
from collections.abc import Callable
from typing import Final

from kudu_storage.errors import Collected, DiskError, NoSpace
from kudu_storage.fs.files.byte_locks import read_beside_locks
from kudu_storage.wal.anchors import Anchor, AnchorInfo, AnchorKind, AnchorRegistry
from kudu_storage.wal.lock_space import PARTICIPANT_BYTES
from kudu_storage.wal.shared.files import SharedFiles
from kudu_storage.wal.shared.layout import Cell, Field, Lock, field_of
from kudu_storage.wal.short_runs import AnchorRecord

_OWNER_BYTES: Final = PARTICIPANT_BYTES - Field.ANCHOR_OWNER


class SharedAnchors(AnchorRegistry):
    """`holders()` has the anchors of this process, the lowest one of each other process, and one for each consumer."""

    def __init__(self, files: SharedFiles, first_index: Callable[[], int]) -> None:
        super().__init__()
        self._files, self._page, self._first_index = files, files.page, first_index
        self._shown_owner = ""
        self._is_shown, self._is_behind = True, False

    def close(self) -> None:
        """Stop using this process's record, which another process may get."""
        with self._lock:
            self._is_shown = False

    def refresh(self) -> None:
        """Show the release of an anchor that met another thread or a full disk."""
        self.lowest()
        if self._is_behind:
            with contextlib.suppress(NoSpace):
                self._show()

    def register(self, index: int, owner: str, *, kind: AnchorKind = "reader") -> Anchor:
        anchor = super().register(index, owner, kind=kind)
        try:
            self._show()
            self._require_retained(anchor.index)
        except BaseException:
            anchor.release()
            raise
        return anchor

    def holders(self) -> list[AnchorInfo]:
        return self._holders_above(self._first_index())

    def _holders_above(self, floor: int) -> list[AnchorInfo]:
        """Below the floor is only a consumer without a position, or an anchor that is about to be refused."""
        now = time.time()
        consumers = [AnchorInfo(file.number, f"consumer {name}", "reader", _changed_at(file.path, now))
                     for name, file in self._files.positions.files().items()]
        others = filter(None, map(self._lowest_of, self._files.participants.others(self._page)))
        return sorted((dataclasses.replace(anchor, index=floor) if anchor.index < floor else anchor
                       for anchor in [*super().holders(), *others, *consumers]), key=lambda anchor: anchor.index)

    def raise_floor(self, index: int) -> AnchorInfo | None:
        """The caller holds the lock RETENTION."""
        floor = self._first_index()
        self._page.store(Cell.ANCHOR_FLOOR, max(floor, index))
        try:
            if (lowest := next(iter(self._holders_above(floor)), None)) is None or lowest.index >= index:
                self._files.positions.make_durable()
                floor, lowest = max(floor, index), None
        finally:
            self._page.store(Cell.ANCHOR_FLOOR, floor)
        return lowest

    def __len__(self) -> int:
        others = self._files.participants.others(self._page)
        return super().__len__() + len(self._files.positions.files()) \
            + sum(self._page.load(field_of(number, Field.ANCHOR_COUNT)) for number in others)

    def _move(self, anchor: Anchor, index: int) -> None:
        is_forward = type(index) is int and index >= anchor.index
        with contextlib.nullcontext() if is_forward else self.register(index, anchor.owner):
            super()._move(anchor, index)
            self._show()

    def _remove_dropped(self) -> None:
        super()._remove_dropped()
        with contextlib.suppress(NoSpace):      # refresh() tries again.
            self._show()

    def _require_retained(self, index: int) -> None:
        if index < self._page.load(Cell.ANCHOR_FLOOR):
            with self._files.locks.holding(Lock.RETENTION):     # A log GC that has seen the anchor lowers it again.
                self._page.store(Cell.ANCHOR_FLOOR, floor := self._first_index())
                if index < floor:
                    raise Collected(f"cannot anchor operation {index}: log GC has removed the operations below {floor}")

    def _show(self) -> None:
        number, fd = self._files.participants.number, self._files.directory.lock.fd
        with self._lock:
            if not self._is_shown:
                return
            lowest, self._is_behind = self._lowest(), True
            if lowest is not None and lowest.owner != self._shown_owner and fd >= 0:
                self._shown_owner = lowest.owner
                with contextlib.suppress(OSError):      # The name is only for reports.
                    os.pwrite(fd, lowest.owner.encode(errors="replace")[:_OWNER_BYTES].ljust(_OWNER_BYTES, b"\0"),
                              field_of(number, Field.ANCHOR_OWNER))
            self._page.store(field_of(number, Field.ANCHOR_COUNT), len(self._held))
            self._page.store(field_of(number, Field.ANCHOR_SINCE_US), 0 if lowest is None else int(lowest.since * 1e6))
            self._page.store(field_of(number, Field.ANCHOR_INDEX),
                             0 if lowest is None else min(max(lowest.index, 1), (1 << 63) - 1))
            self._is_behind = False

    def _lowest_of(self, number: int) -> AnchorInfo | None:
        if not (index := self._page.load(field_of(number, Field.ANCHOR_INDEX))):
            return None
        owner = read_beside_locks(self._files.directory.lock.fd, _OWNER_BYTES, field_of(number, Field.ANCHOR_OWNER))
        return AnchorInfo(index, owner.rstrip(b"\0").decode(errors="replace") or "another process", "reader",
                          self._page.load(field_of(number, Field.ANCHOR_SINCE_US)) / 1e6)


class SharedAnchorRecord(AnchorRecord):
    """The lowest index that any process has anchored since the first of them opened the log."""

    def __init__(self, files: SharedFiles) -> None:
        super().__init__(files.path, files.disk)
        self._files = files

    def note(self, index: int) -> None:
        if self._is_lowest(index := max(index, 1)):
            with self._files.locks.holding(Lock.RETENTION):
                if self._is_lowest(index):
                    self._files.page.store(Cell.LOWEST_ANCHOR, min(index, (1 << 63) - 1))
                    with contextlib.suppress(DiskError):
                        AnchorRecord(self._files.path, self._disk).note(index)

    def close(self) -> None:
        if not self._files.page.load(Cell.LOWEST_ANCHOR) and not self._files.participants.has_others():
            with contextlib.suppress(DiskError):
                AnchorRecord(self._files.path, self._disk).close()

    def _is_lowest(self, index: int) -> bool:
        return not 0 < self._files.page.load(Cell.LOWEST_ANCHOR) <= index


def _changed_at(path: str, now: float) -> float:
    try:
        return min(os.stat(path).st_mtime, now)
    except OSError:
        return now
