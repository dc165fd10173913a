"""Remembers the row from which an object was read, for as long as the object lives. Opens nothing.

The object stays equal to any other with its values. A pydantic model carries its origin in its set of given fields,
which `model_copy()` copies. A dataclass is found through a weak reference, so its copies have no origin. Neither have
named tuples, dataclasses with `slots=True` that lack `weakref_slot=True`, or unpickled objects.
"""
import weakref
from collections import deque
from collections.abc import Callable, Hashable, Iterable
from itertools import repeat
from operator import attrgetter
from typing import Any, Final, NamedTuple

from kudu_storage.schema.columns import ColumnList
lazy from kudu_storage.schema.object_reading import RowLayout


class Source(NamedTuple):
    """The table that rows were read from, with the names and comments of all its columns."""

    table: Hashable             # its identity, or None if that is unknown
    key: tuple[str, ...]
    names: tuple[str, ...]
    comments: tuple[str, ...]
    is_latest: bool             # An object from the table's history can only restore its row.
    is_complete: bool = True    # Otherwise only the columns of the rows are known.

    @classmethod
    def of(cls, table: Hashable, schema: ColumnList, is_latest: bool = True) -> Source:
        return cls(table, tuple(schema.primary_keys()), tuple(schema.names),
                   tuple([column.comment for column in schema.columns]), is_latest)


class Receipt:
    """The cells that a write has taken, by field. Unless it is confirmed, the row may lack them."""

    __slots__ = ("cells", "is_confirmed")

    def __init__(self, cells: dict[str, Any]) -> None:
        self.cells, self.is_confirmed = cells, False


class Changes(dict[str, Any]):
    """The values by column name that one write takes from an object that was read. See write_back.py."""

    receipt: Receipt | None = None
    # Kudu refuses an update without columns. So one that has nothing to write has all values, and is sent only to fail
    # for a missing row.
    is_needless = False

    def confirm(self) -> None:
        """Tell the object that the row has these values."""
        if self.receipt is not None:
            self.receipt.is_confirmed = True


class Origin:
    """What an object knows of its row."""

    __slots__ = ("layout", "receipts", "row", "source")

    def __init__(self, reading: tuple[RowLayout, Source], row: tuple[Any, ...]) -> None:
        self.layout, self.source = reading
        self.row = row          # its cells, and a dict of the values that its derived fields got
        self.receipts: dict[str, Receipt] = {}      # the last one of each field that was assigned or sent since


class _Holder:
    """Most objects are never written, so they get their Origin only on demand."""

    __slots__ = ()
    reading: tuple[RowLayout, Source] | None
    row: Any            # Without `reading`, it is a nested object's stored JSON, or None if the row is unknown.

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
        """A plain set would pass for that of a new model, whose update writes all the fields that it was given."""
        return _GivenFields, (list(self),), (None, {"reading": None, "row": None})

    def __repr__(self) -> str:
        return repr(set(self))


class _Reference(weakref.ref[Any], _Holder):
    __slots__ = ("reading", "row")
    __hash__, __eq__ = object.__hash__, object.__eq__       # It must not ask the object, which may be unhashable.


_UNSENT: Final = Receipt({})
_FIELDS_SET: Final = "__pydantic_fields_set__"
_REFERENCES: Final[set[_Reference]] = set()     # Each removes itself when its object ends.
CLASSES_WITH_JSON: Final[set[type]] = set()     # Only objects of these classes can have been given their stored JSON.


def remember(objects: list[Any], rows: Iterable[tuple[Any, ...]], layout: RowLayout, source: Source,
             derived_values: Callable[[Any], dict[str, Any]]) -> None:
    """Give each object its row. Only derived fields run Python code for each of them, which is `derived_values`."""
    if not (holders := _new_holders(layout.cls, objects)):
        return
    if layout.derived:
        rows = map(tuple.__add__, rows, zip(map(derived_values, objects)), strict=True)
    reading = None if source.table is None else (layout, source)
    _run(map(setattr, holders, repeat("reading"), repeat(reading)))
    _run(map(setattr, holders, repeat("row"), repeat(None) if reading is None else rows))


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


def is_new_model(record: object) -> bool:
    """Whether it is a model that the program has built, so that it knows which fields it was given."""
    return hasattr(record, _FIELDS_SET) and _holder_of(record) is None


def json_of(nested: object) -> dict[str, Any] | None:
    """Return the JSON that a nested object was read from, if it was given that."""
    return holder.row if (holder := _holder_of(nested)) is not None and holder.reading is None else None
