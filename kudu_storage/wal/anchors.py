"""Log anchors: they keep log GC from removing operations that unflushed stores, readers or tablet copies need.

An anchor at an index retains the segments that hold that operation and all later ones. Invariants:
- Every held anchor is registered exactly once, under its index. A released anchor is either unregistered or in the
  removal queue, which every call drains first.
- No held anchor is below `floor`, so no anchor covers operations that log GC has removed.
- `floor` never decreases.
- Releasing never blocks, so finalizers and signal handlers may release anywhere, even while their thread holds the
  lock. In that case they may also query the registry, but not register or move anchors.

Thread-safe; never blocks on disk. May not touch: files, segments, the retention policy (retention.py).

Log GC races with new anchors as follows. It reads holders(), makes a plan, and calls raise_floor() with the first index
that it will keep. That call either returns an anchor that arrived in between, or makes every later register() below the
index raise Collected. Only then may files be removed.
"""
import _thread
import time
from collections import deque
from collections.abc import Callable
from dataclasses import asdict, dataclass
from types import TracebackType
from typing import Any, Final, Literal, Protocol, get_args

from sortedcontainers import SortedDict

from kudu_storage._native.base import uninterrupted
from kudu_storage.common.sizes import whole_number
from kudu_storage.errors import Collected, InternalError, InvalidArgument, WrongType

AnchorKind = Literal["rowset", "store", "reader", "copy", "operation"]
_KINDS: Final = frozenset(get_args(AnchorKind))


@dataclass(frozen=True, slots=True)
class AnchorInfo:
    """An immutable snapshot of an anchor.

    Attributes:
        index: The first operation that is retained.
        owner: A rowset or store id, or the name of a reader or tablet copy session.
        since: When the anchor took this index, by the registry's clock (by default, seconds since 1970).
    """

    index: int
    owner: str
    kind: AnchorKind
    since: float

    def to_json(self) -> dict[str, Any]:
        return asdict(self)


class _Registry(Protocol):
    """An AnchorRegistry, or what stands for that of another process."""

    def _move(self, anchor: Anchor, index: int) -> None: ...
    def _drop(self, anchor: Anchor) -> None: ...


class Anchor:
    """One holder's claim on the log. Created by `AnchorRegistry.register()`; release it, or use it as a context
    manager.
    """

    __slots__ = ("_index", "_kept_by", "_serial", "_since", "kind", "owner")

    def __init__(self, registry: _Registry, serial: int, index: int, owner: str, kind: AnchorKind,
                 since: float) -> None:
        # _index and _since are written under the registry's lock. The thread that pops the registry
        # releases the anchor: the pop is one atomic step.
        self._kept_by = [registry]
        self._serial = serial
        self._index = index
        self._since = since
        self.owner = owner
        """The name under which the anchor was registered."""
        self.kind: AnchorKind = kind

    @property
    def index(self) -> int:
        """The first operation that the anchor retains. It keeps its last value after release."""
        return self._index

    @property
    def since(self) -> float:
        """When the anchor was registered at or moved to this index, in seconds of the registry's clock."""
        return self._since

    @property
    def held(self) -> bool:
        """Whether the anchor is still registered, and so prevents log GC from its index on."""
        return bool(self._kept_by)

    def info(self) -> AnchorInfo:
        """Return the anchor's current index, owner, kind and start time as an immutable value."""
        return AnchorInfo(self._index, self.owner, self.kind, self._since)

    def move_to(self, index: int) -> None:
        """Move the anchor. Raises InvalidArgument if it is released or the index is invalid, Collected below the floor.
        """
        registry = self._registry()
        if registry is None:
            raise _released(self)
        registry._move(self, index)

    def release(self) -> bool:
        """Release the anchor, and return False if it was already released. `AnchorRegistry.release()` raises in that
        case.

        It never blocks, so a finalizer may call it.
        """
        with uninterrupted:
            try:
                registry = self._kept_by.pop()
            except IndexError:
                return False
            registry._drop(self)
            return True

    def _registry(self) -> _Registry | None:
        try:
            return self._kept_by[0]
        except IndexError:
            return None

    def __enter__(self) -> Anchor:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        self.release()

    def __repr__(self) -> str:
        state = "" if self.held else ", released"
        return f"<Anchor {self.kind} {self.owner!r} at {self._index} since {self._since:.3f}{state}>"


class AnchorRegistry:
    """All anchors of one log, ordered by index and then by time of registration.

    `clock` returns seconds. Operations below `floor` have already been removed.
    """

    def __init__(self, *, clock: Callable[[], float] = time.time, floor: int = 0) -> None:
        # The collector can run in any line that holds the lock, and finalizers in it: hence one that its owner may take
        # again. `_changing` tells them, under the lock, that they are within such a line.
        self._lock = _thread.RLock()
        self._changing = False
        self._dropped: deque[Anchor] = deque()      # released, still in _held; any thread appends, without the lock
        self._clock = clock
        # All below are read and written under the lock.
        self._floor = _checked(floor)
        self._serial = 0
        self._held: Any = SortedDict()          # (index, serial) -> Anchor

    def register(self, index: int, owner: str, *, kind: AnchorKind = "reader") -> Anchor:
        """Retain operations from `index` on until the returned anchor is released.

        Raises InvalidArgument (a negative index, no owner, an unknown kind), or Collected if log GC has removed the
        index.
        """
        if not isinstance(owner, str):
            raise WrongType(f"an anchor's owner must be a string, not {owner!r:.80}")
        if not owner:
            raise InvalidArgument("an anchor needs an owner, so that reports can name what blocks log GC")
        if kind not in _KINDS:
            raise InvalidArgument(f"there are no anchors of kind {kind!r}", advice=", ".join(sorted(_KINDS)))
        index = _checked(index)
        anchor: Anchor | None = None
        try:
            with _Change(self):
                self._require_kept(index)
                self._serial += 1
                anchor = Anchor(self, self._serial, index, owner, kind, self._clock())
                self._held[index, anchor._serial] = anchor
                return anchor
        except BaseException:
            if anchor is not None:
                anchor.release()        # a signal came: its caller does not get it, and could not release it
            raise

    def release(self, anchor: Anchor) -> None:
        """Like `Anchor.release()`, but raises InvalidArgument if the anchor is already released or of another registry.
        """
        registry = anchor._registry()
        if registry is not None and registry is not self:
            raise InvalidArgument(f"{anchor!r} belongs to another log")
        if not anchor.release():
            raise _released(anchor)

    def lowest(self) -> Anchor | None:
        """Return the anchor with the lowest index."""
        with self._lock:
            if not self._changing:
                with _Change(self):
                    return self._lowest()
        return next(iter(self._in_order()), None)

    def holders(self) -> list[AnchorInfo]:
        """All held anchors, lowest index first."""
        held, now = self._in_order(), self._clock()
        with self._lock:
            for anchor in held:     # after the clock was set back, an anchor would not age until it has caught up
                anchor._since = min(anchor._since, now)
        return [anchor.info() for anchor in held]

    @property
    def floor(self) -> int:
        """No anchor can be registered below this index."""
        with self._lock:
            return self._floor

    def raise_floor(self, index: int) -> AnchorInfo | None:
        """Forbid anchors below `index`, so that log GC can remove those operations.

        Returns None on success, also if the floor was already higher. Otherwise returns the anchor below `index` and
        changes nothing.
        """
        index = _checked(index)
        with _Change(self):
            lowest = self._lowest()
            if lowest is not None and lowest._index < index:
                return lowest.info()
            self._floor = max(self._floor, index)
        return None

    def __len__(self) -> int:
        with self._lock:
            if not self._changing:
                with _Change(self):
                    return len(self._held)
        return len(self._in_order())

    def __repr__(self) -> str:
        lowest = self.lowest()
        return f"<AnchorRegistry {len(self)} held, floor {self.floor}, lowest {lowest!r}>"

    def check(self) -> None:
        """Verify the registered anchors and the floor, or raise InternalError. No other thread may be releasing one."""
        with _Change(self):
            for (index, serial), anchor in self._held.items():
                if (anchor._index, anchor._serial) != (index, serial) \
                        or (anchor._registry() is not self and anchor not in tuple(self._dropped)):
                    raise InternalError(f"{anchor!r} is registered under the wrong index ({index}) or log")
                if index < self._floor:
                    raise InternalError(f"{anchor!r} is below index {self._floor}, up to which log GC has run")
            if len({anchor._serial for anchor in self._held.values()}) != len(self._held):
                raise InternalError("an anchor is registered twice")

    # -- called by Anchor ----------------------------------------------------------------------------------------------
    def _move(self, anchor: Anchor, index: int) -> None:
        index = _checked(index)
        with _Change(self):
            if anchor._registry() is not self:      # released by another thread meanwhile
                raise _released(anchor)
            self._require_kept(index)
            if index == anchor._index:
                return
            since = self._clock()
            del self._held[anchor._index, anchor._serial]
            anchor._index, anchor._since = index, since
            self._held[index, anchor._serial] = anchor

    def _drop(self, anchor: Anchor) -> None:
        """Queue a released anchor for removal by the thread that holds the lock now, or takes it next."""
        self._dropped.append(anchor)
        if self._lock.acquire(blocking=False):
            try:
                if not self._changing:
                    self._changing = True
                    try:
                        self._remove_dropped()
                    finally:
                        self._changing = False
            finally:
                self._lock.release()

    # -- under the lock ------------------------------------------------------------------------------------------------
    def _remove_dropped(self) -> None:
        """Remove the released anchors from the registry. The caller has set `_changing`."""
        while self._dropped:
            anchor = self._dropped[0]
            self._held.pop((anchor._index, anchor._serial), None)
            self._dropped.popleft()

    def _in_order(self) -> list[Anchor]:
        """Return all held anchors, sorted by index and then by age."""
        with self._lock:
            if not self._changing:
                with _Change(self):
                    return list(self._held.values())
            # The order may be half changed; the mapping below it is whole between any two lines.
            anchors = sorted(dict.values(self._held), key=lambda anchor: (anchor._index, anchor._serial))
        return [anchor for anchor in anchors if anchor.held]

    def _lowest(self) -> Anchor | None:
        if not self._held:
            return None
        anchor: Anchor = self._held.peekitem(0)[1]
        return anchor

    def _require_kept(self, index: int) -> None:
        if index < self._floor:
            raise Collected(f"cannot anchor operation {index}: log GC has removed the operations below {self._floor}")


class _Change:
    """Holds a registry's lock, after draining its removal queue. Signal handlers are deferred until it exits.

    Entering raises InvalidArgument inside another change that a finalizer or signal handler interrupted.
    """

    __slots__ = ("_registry",)

    def __init__(self, registry: AnchorRegistry) -> None:
        self._registry = registry

    def __enter__(self) -> None:
        registry = self._registry
        uninterrupted.__enter__()
        registry._lock.acquire()
        if registry._changing:
            registry._lock.release()
            uninterrupted.__exit__(None, None, None)
            raise InvalidArgument("a finalizer or signal handler tried to change log anchors while its thread was "
                                  "changing them",
                                  advice="only release anchors in a finalizer or signal handler")
        registry._changing = True
        try:
            if registry._dropped:
                registry._remove_dropped()
        except BaseException:
            self.__exit__(None, None, None)
            raise

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        self._registry._changing = False
        self._registry._lock.release()
        uninterrupted.__exit__(None, None, None)


def _checked(index: int) -> int:
    if type(index) is not int:
        index = whole_number(index, "the index of an operation")
    if index < 0:
        raise InvalidArgument(f"an operation index must not be negative, got {index}")
    return index


def _released(anchor: Anchor) -> InvalidArgument:
    return InvalidArgument(f"the anchor of {anchor.kind} {anchor.owner!r} was already released")
