"""Remembers the row from which an object was read, for as long as the object lives. Opens nothing.

The object stays equal to any other with its values, and pickles as before. A pydantic model carries its origin in its
set of given fields, which `model_copy()` copies. A dataclass is found through a weak reference, so its copies have no
origin. Neither have named tuples, nor dataclasses with `slots=True` that lack `weakref_slot=True`.
"""
from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Hashable, Iterable, Mapping, Sequence
from itertools import repeat
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from kudu_storage.schema.object_reading import RowLayout
    from kudu_storage.schema.schema import Schema


class Source(NamedTuple):
    """`table` identifies the table whose latest rows were read, if that is known. `key` names its key columns."""

    table: Hashable | None = None
    key: Sequence[str] = ()


class Receipt:
    """The values that one write has sent, by field. Unless it is confirmed, the row may or may not have them."""

    __slots__ = ("is_confirmed", "values")

    def __init__(self, values: dict[str, Any]) -> None:
        self.values, self.is_confirmed = values, False


class Prepared:
    """An object that was read, with the choice of its fields for one write. See write_back.py."""

    is_unchanged = False            # Its update needs no write if the row exists. Otherwise it takes all fields.
    receipt: Receipt | None = None  # for the writer to confirm

    def values(self, schema: Schema) -> dict[str, Any]:
        """Return the values to write by column name. Raises InvalidArgument."""
        raise NotImplementedError

    def warn_if_different(self, row: Mapping[str, Any]) -> None:
        """Take the row of an unchanged object for which a call writes nothing. The program may mean to restore it."""
        raise NotImplementedError


class Origin:
    """What an object and its copies know of their row."""

    __slots__ = ("layout", "receipts", "row", "source")

    def __init__(self, reading: tuple[RowLayout, Source], row: tuple[Any, ...]) -> None:
        self.layout, self.source = reading
        self.row = row          # Its cells are followed by the values that the object got for its unread fields.
        self.receipts: dict[str, Receipt] = {}      # the last one of each field that was written since


class _Holder:
    """Most objects are never written, so they get their Origin only on demand."""

    __slots__ = ()
    reading: tuple[RowLayout, Source]
    row: Any

    def origin(self) -> Origin:
        if type(row := self.row) is not Origin:
            row = self.row = Origin(self.reading, row)
        return row


class _GivenFields(set[str], _Holder):
    """A model's `model_fields_set`. It has all fields that were read, so it notes assignments separately."""

    __slots__ = ("assigned", "reading", "row")
    assigned: frozenset[str]

    def add(self, name: str) -> None:
        self.assigned = getattr(self, "assigned", _NONE) | {name}
        set.add(self, name)

    def update(self, *names: Iterable[str]) -> None:
        for name in _NONE.union(*names):
            self.add(name)

    def __copy__(self) -> _GivenFields:
        copied = _GivenFields(self)
        copied.reading, copied.row, copied.assigned = self.reading, self.origin(), getattr(self, "assigned", _NONE)
        return copied

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return set, (list(self),)

    def __repr__(self) -> str:
        return repr(set(self))


class _Reference(weakref.ref[Any], _Holder):
    __slots__ = ("reading", "row")
    __hash__, __eq__ = object.__hash__, object.__eq__       # It must not ask the object, which may be unhashable.


_NONE: Final[frozenset[str]] = frozenset()
_FIELDS_SET: Final = "__pydantic_fields_set__"
_REFERENCES: Final[set[_Reference]] = set()     # Each removes itself when its object ends.
# By table and class, the fields that a scan of some columns has left at their defaults.
UNREAD_FIELDS: Final[dict[tuple[Hashable, type], set[str]]] = {}


def remember(objects: list[Any], rows: Iterable[tuple[Any, ...]], layout: RowLayout, source: Source) -> None:
    """Give each object its row. This runs no Python code for each of them."""
    cls, holders = layout.cls, list[Any]()
    if source.table is None and not layout.unread:      # A write would take all of its fields anyway.
        return
    if hasattr(cls, _FIELDS_SET):
        holders += map(_GivenFields, map(attrgetter(_FIELDS_SET), objects))
        _run(map(object.__setattr__, objects, repeat(_FIELDS_SET), holders))
    else:
        if layout.unread and source.table is not None:
            UNREAD_FIELDS.setdefault((source.table, cls), set()).update(layout.unread)
        if not cls.__weakrefoffset__:
            return
        holders += map(_Reference, objects, repeat(_REFERENCES.discard))
    if layout.unread:
        values = zip(*(map(getattr, objects, repeat(name), repeat(None)) for name in layout.unread), strict=True)
        rows = map(tuple.__add__, rows, values)
    _run(map(setattr, holders, repeat("reading"), repeat((layout, source))))
    _run(map(setattr, holders, repeat("row"), rows))
    if holders and type(holders[0]) is _Reference:
        _REFERENCES.update(holders)


def _run(calls: Iterable[None]) -> None:
    deque(calls, maxlen=0)


def origin_of(record: object) -> Origin | None:
    holder: Any = getattr(record, _FIELDS_SET, None)
    if type(holder) is not _GivenFields:
        for holder in weakref.getweakrefs(record):
            if type(holder) is _Reference:
                break
        else:
            return None
    origin: Origin = holder.origin()
    return origin if origin.layout.cls is type(record) else None


def assigned_fields(record: object) -> frozenset[str]:
    """Return the fields of a model that were assigned since it was read, or since `forget_assignments()`."""
    return getattr(getattr(record, _FIELDS_SET, None), "assigned", _NONE)


def forget_assignments(record: object) -> None:
    getattr(record, _FIELDS_SET).assigned = _NONE
