"""Remembers the row from which an object was read, for as long as the object lives. Opens nothing.

The object stays equal to any other with its values, and pickles as before. A pydantic model carries its origin in its
set of given fields, which `model_copy()` copies. A dataclass is found through a weak reference, so its copies have no
origin. Neither have named tuples, nor dataclasses with `slots=True` that lack `weakref_slot=True`.
"""
from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Mapping
from itertools import compress, repeat
from operator import attrgetter, is_
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kudu_storage.common.caller_warnings import warn_caller

if TYPE_CHECKING:
    from kudu_storage.schema.object_reading import RowLayout


class Source(NamedTuple):
    """`table` identifies the table that rows were read from, and `key` names its key columns."""

    table: Hashable
    key: tuple[str, ...]
    is_latest: bool = True      # An object from the table's history restores its row.


class Receipt:
    """What each field held when a write took it, and its cell. Unless that is confirmed, the row may lack the cells."""

    __slots__ = ("fields", "is_confirmed")

    def __init__(self, fields: dict[str, tuple[Any, Any]]) -> None:
        self.fields, self.is_confirmed = fields, False


class Changes(dict[str, Any]):
    """The values by column name that one write takes from an object that was read. See write_back.py."""

    receipt: Receipt | None = None
    # The cells that the object knows, if its update has nothing to write. Kudu refuses an update without columns, so it
    # then has all values, and is sent only to fail for a missing row.
    unchanged: dict[str, Any] | None = None

    def confirm(self) -> None:
        """Tell the object that the row has these values."""
        if self.receipt is not None:
            self.receipt.is_confirmed = True

    def warn_if_different(self, row: Mapping[str, Any]) -> None:
        """Take the row of an unchanged object for which a call writes nothing. The program may mean to restore it."""
        if any(cell != row[name] and cell == cell for name, cell in (self.unchanged or {}).items() if name in row):
            warn_caller("the update writes nothing, because the object is unchanged since it was read, although its "
                        "row has other values; to store values whatever was read, use upsert() or a dict of them")


class Origin:
    """What an object knows of its row."""

    __slots__ = ("layout", "receipts", "row", "source")

    def __init__(self, reading: tuple[RowLayout, Source], row: tuple[Any, ...]) -> None:
        self.layout, self.source = reading
        self.row = row          # its cells, what the layout's watched fields held, and the JSON of its nested ones
        self.receipts: dict[str, Receipt] = {}      # the last one of each field that was assigned or sent since

    def held(self, name: str) -> Any:
        """Return the value that a watched field got. Of JSON it is the id, since the value may refer to the object."""
        watched = self.layout.watched
        return self.row[len(self.layout.names) + watched.index(name)] if name in watched else None

    def json_as_read(self, name: str) -> Any:
        """Return the JSON text of what the class made of a nested field's cell."""
        return self.row[-1][name]


class _Holder:
    """Most objects are never written, so they get their Origin only on demand."""

    __slots__ = ()
    reading: tuple[RowLayout, Source] | None        # None for a nested object, whose `row` is its stored JSON
    row: Any

    def origin(self) -> Origin | None:
        if self.reading is None:
            return None
        if type(row := self.row) is not Origin:
            row = self.row = Origin(self.reading, row)
        return row


class _GivenFields(set[str], _Holder):
    """A model's `model_fields_set`. It has all fields that were read, so it notes assignments in the origin."""

    __slots__ = ("reading", "row")

    def add(self, name: str) -> None:
        if (origin := self.origin()) is not None:
            origin.receipts[name] = _UNSENT
        set.add(self, name)

    def update(self, *names: Iterable[str]) -> None:
        for name in set[str]().union(*names):
            self.add(name)

    def __copy__(self) -> _GivenFields:
        copied = _GivenFields(self)
        copied.reading, copied.row = self.reading, self.row
        if self.reading is not None and type(self.row) is Origin:
            copied.row = Origin(self.reading, self.row.row)
            copied.row.receipts.update(self.row.receipts)
        return copied

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return set, (list(self),)

    def __repr__(self) -> str:
        return repr(set(self))


class _Reference(weakref.ref[Any], _Holder):
    __slots__ = ("reading", "row")
    __hash__, __eq__ = object.__hash__, object.__eq__       # It must not ask the object, which may be unhashable.


_UNSENT: Final = Receipt({})
_FIELDS_SET: Final = "__pydantic_fields_set__"
_REFERENCES: Final[set[_Reference]] = set()     # Each removes itself when its object ends.
# By table and class, the fields that a scan of some columns has left at their defaults.
UNREAD_FIELDS: Final[dict[tuple[Hashable, type], set[str]]] = {}
CLASSES_WITH_JSON: Final[set[type]] = set()     # Only objects of these classes can have been given their stored JSON.


def remember(objects: list[Any], rows: Iterable[tuple[Any, ...]], layout: RowLayout, source: Source,
             nested_json: Callable[[Any], dict[str, Any]]) -> None:
    """Give each object its row. Only nested fields run Python code for each of them, which is `nested_json`."""
    cls, is_model = layout.cls, hasattr(layout.cls, _FIELDS_SET)
    if layout.unread and not is_model:
        UNREAD_FIELDS.setdefault((source.table, cls), set()).update(layout.unread)
    if not (holders := _new_holders(cls, objects)):
        return
    if layout.watched:
        json_names = {field.name for field in layout.fields.values() if field.type.is_json}
        held = (map(id, _values(objects, name)) if name in json_names else _values(objects, name)
                for name in layout.watched)
        rows = map(tuple.__add__, rows, zip(*held, strict=True), strict=True)
    if layout.nested:
        rows = map(tuple.__add__, rows, zip(map(nested_json, objects)), strict=True)
    _run(map(setattr, holders, repeat("reading"), repeat((layout, source))))
    _run(map(setattr, holders, repeat("row"), rows))
    # A dataclass finds a constant default in its class too. So an instance has it again only if it is assigned.
    for name in layout.unread if cls.__dictoffset__ and not is_model and not layout.notes_assignments else ():
        with_default = compress(objects, map(is_, _values(objects, name), repeat(getattr(cls, name, ...))))
        _run(map(dict.pop, map(attrgetter("__dict__"), with_default), repeat(name), repeat(None)))


def remember_json(nested: Any, stored: dict[str, Any]) -> None:
    """Give a nested object the JSON that it was read from."""
    for holder in _new_holders(type(nested), [nested]):
        holder.reading, holder.row = None, stored
        CLASSES_WITH_JSON.add(type(nested))


def _new_holders(cls: type, objects: list[Any]) -> list[Any]:
    holders = list[Any]()
    if hasattr(cls, _FIELDS_SET):
        holders += map(_GivenFields, map(attrgetter(_FIELDS_SET), objects))
        _run(map(object.__setattr__, objects, repeat(_FIELDS_SET), holders))
    elif cls.__weakrefoffset__:
        holders += map(_Reference, objects, repeat(_REFERENCES.discard))
        _REFERENCES.update(holders)
    return holders


def _values(objects: list[Any], name: str) -> Iterable[Any]:
    return map(getattr, objects, repeat(name), repeat(None))


def _run(calls: Iterable[Any]) -> None:
    deque(calls, maxlen=0)


def _holder_of(record: object) -> _Holder | None:
    for holder in getattr(record, _FIELDS_SET, None), *weakref.getweakrefs(record):
        if isinstance(holder, _Holder):
            return holder
    return None


def origin_of(record: object) -> Origin | None:
    origin = None if (holder := _holder_of(record)) is None else holder.origin()
    return origin if origin is not None and origin.layout.cls is type(record) else None


def json_of(nested: object) -> dict[str, Any] | None:
    """Return the JSON that a nested object was read from, if it was given that."""
    return holder.row if (holder := _holder_of(nested)) is not None and holder.reading is None else None
