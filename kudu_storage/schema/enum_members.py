"""Which member of an enum each stored value stands for, and whether a class agrees with that record. Pure.

A column's record (declarations.py) lists the members of each enum within its field:

    {"Role": {"ADMIN": 1, "GUEST": 2}}

- A recorded member keeps its value, and a recorded value goes to no other member. A renamed member is recognized by an
  alias. A class may lack members, as an older release does, and its new ones are recorded.
- An enum is found by its name, with its module if another in the field has that name too. One that was renamed is found
  by its members, or by being the column's own.
- A comment has only 256 bytes. If the members do not fit, those whose value spells their name are left out. Then the
  oldest give way to their count and the sum of their hashes, under the key "". A class must have all of these. An
  earlier count and sum admit the release before.
- A write needs no record of a member whose value spells its name, since no other can come to have it by a shift.
"""
import enum
import hashlib
import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import make_dataclass
from functools import lru_cache, reduce
from itertools import chain, combinations, islice
from operator import or_
from typing import Annotated, Any, Final

from kudu_storage.errors import InvalidArgument
from kudu_storage.schema.columns import ColumnSchema
from kudu_storage.schema.declarations import Enums, Member, recorded_in
from kudu_storage.schema.field_types import Field, FieldType, FormerName, fields_of, typed_dict_types, types_within

_SUMS: Final = ""       # No enum has this name.
_MODULUS: Final = 1 << 48
_TRIES_MAX: Final = 1_000_000       # Up to a second. It finds any two new members among 1,400, and three among 180.


def members_within(kind: FieldType) -> tuple[Member, ...]:
    """Return the members of all enums that a field's value can contain, in the order of their definition."""
    kinds, expanded = types_within([kind]), set()
    for one in kinds:
        if one.is_typed_dict and one.cls not in expanded:
            expanded.add(one.cls)
            kinds += types_within(typed_dict_types(one.cls))
    is_nested = bool(expanded) or any(one.form == "object" for one in kinds)
    return _members_of(dict.fromkeys(one.cls for one in kinds if one.form == "enum"), is_nested)


def _members_of(enums: Iterable[type[enum.Enum]], is_nested: bool) -> tuple[Member, ...]:
    names = {cls: cls.__qualname__.rpartition("<locals>.")[2] for cls in enums}
    counts, seen = Counter(names.values()), Counter[str]()
    for cls, name in names.items():
        if counts[name] > 1:
            seen[name := f"{cls.__module__}.{name}"] += 1
            names[cls] = name if seen[name] == 1 else f"{name} {seen[name]}"
    return tuple(Member(names[cls], name, _plain(member.value), name != member.name, is_nested)
                 for cls in names for name, member in cls.__members__.items() if not _is_combination(member))


def _spells_its_value(member: Member) -> bool:
    return isinstance(member.value, str) and member.value.lower().replace("-", "_") == member.name.lower()


def _plain(value: Any) -> Any:
    return json.loads(json.dumps(value, default=str))


def _is_combination(member: enum.Enum) -> bool:
    """A flag such as `ALL = READ | WRITE` means its bits, and its value grows with them."""
    return isinstance(member, enum.Flag) and member.value.bit_count() != 1 \
        and not member.value & ~reduce(or_, (one.value for one in type(member)), 0)


@lru_cache(maxsize=512)
def fields_with_enums(cls: Any) -> list[Field]:
    return [field for field in fields_of(cls) if members_within(field.type)]


@lru_cache(maxsize=512)
def holder_of(cls: Any, column: str) -> type:
    """Return a class with this enum in this column. It stands for a dict or a tuple that has one of its members."""
    return make_dataclass(cls.__name__, [("member_of_an_enum", Annotated[cls, FormerName(column)])])


@lru_cache(maxsize=512)
def check_members(cls: Any, name: str, column: str, comment: str) -> bool:
    """Return whether a column's record has what a write needs. Raises InvalidArgument if the field disagrees."""
    kind = next(field.type for field in fields_of(cls) if field.name == name)
    return all(map(_spells_its_value, _new_members(recorded_in(comment).enums or {}, members_within(kind), column)))


def check_value(column: ColumnSchema, value: Any, *, is_nested: bool = False) -> None:
    """Raise InvalidArgument if a member, or one within a list or a dict, disagrees with the record of its column."""
    if isinstance(value, enum.Enum):
        _check_enum(type(value), is_nested, column.name, column.comment)
    elif isinstance(value, dict | frozendict | list) and recorded_in(column.comment).enums:
        for item in value if isinstance(value, list) else chain(value, value.values()):
            check_value(column, item, is_nested=True)


@lru_cache(maxsize=512)
def _check_enum(cls: Any, is_nested: bool, column: str, comment: str) -> None:
    record = recorded_in(comment).enums or {}
    if is_nested:       # The sums may be those of further enums.
        record = {name: values for name, values in record.items() if name != _SUMS}
    _new_members(record, _members_of([cls], is_nested), column)


def with_members(record: Enums, members: Sequence[Member], column: str, fits: Callable[[Enums], bool]) -> Enums:
    """Return the record with the members that it lacks, as short as it must be. Raises InvalidArgument."""
    members = _under_recorded_names(record, members)
    new = _new_members(record, members, column)
    record = {name: values.copy() for name, values in record.items()}
    for member in new:
        record.setdefault(member.enum, {})[member.name] = member.value
    if fits(record) or not members:
        return record
    sums = record.setdefault(_SUMS, [[0, 0]])
    earlier = [one for one in members if not one.is_alias and one not in new and one.name in record.get(one.enum, ())]
    for member in filter(_spells_its_value, earlier + new):
        _remove(record, member)
    earlier, new = ([one for one in part if not _spells_its_value(one)] for part in (earlier, new))
    earlier.sort(key=lambda one: list(record[one.enum]).index(one.name))
    for member in earlier + new:
        if fits(record):
            break
        if member is next(iter(new), None):
            sums[1:] = [sums[0]]
        sums[0] = [sums[0][0] + 1, (sums[0][1] + _hash(member)) % _MODULUS]
        _remove(record, member)
    return record


def _remove(record: Enums, member: Member) -> None:
    record.get(member.enum, {}).pop(member.name, None)
    if not record.get(member.enum):
        record.pop(member.enum, None)


def _new_members(record: Enums, members: Sequence[Member], column: str) -> list[Member]:
    """Return the members that the record lacks. Raises InvalidArgument."""
    members = _under_recorded_names(record, members)
    known = {name: values.copy() for name, values in record.items() if name != _SUMS}
    if is_shortened := _SUMS in record and bool(members):
        unlisted = [one for one in members if one.name not in known.get(one.enum, ()) and not _spells_its_value(one)]
        for one in _summed(unlisted, record[_SUMS], column):
            known.setdefault(one.enum, {})[one.name] = one.value
    new = []
    for member in (one for one in members if not one.is_alias):
        values = known.get(member.enum, {})
        if member.name in values:
            if values[member.name] != member.value:
                raise _refusal(column, member.name, values[member.name], member)
            continue
        owners = [name for name, value in values.items() if value == member.value]
        if is_shortened and not owners and _spells_its_value(member):
            continue
        own = {one.name: one.value for one in members if one.enum == member.enum}
        if is_shortened and not owners:
            owners = [name for name in own if _spells_its_value(member._replace(name=name))]
        if owners and member.value not in (own[name] for name in owners if name in own):
            raise _refusal(column, owners[-1], member.value, member, may_be_renamed=owners[-1] not in own)
        new.append(member)
    return new


def _refusal(column: str, name: str, value: Any, member: Member, *, may_be_renamed: bool = False) -> InvalidArgument:
    renaming = f"; if {name} was renamed, add `{name} = {member.name}` below that member" if may_be_renamed else ""
    return InvalidArgument(
        f"column {column!r} stores the member {name} as {value!r}, but the class has {member.name} = {member.value!r}",
        advice=f"give each member its stored value, and each new member an unused one{renaming}")


def _under_recorded_names(record: Enums, members: Sequence[Member]) -> list[Member]:
    """Return the members with the names that the record has for their enums."""
    def likeness(pair: tuple[str, str]) -> tuple[int, int, bool]:
        mine, values = [one for one in members if one.enum == pair[0]], record[pair[1]]
        return (sum(one.name in values for one in mine), sum(values.get(one.name) == one.value for one in mine),
                not mine[0].is_nested)

    own = {one.enum: one.enum for one in members}
    pairs = [(name, other) for name in own if name not in record for other in record if other not in (_SUMS, *own)]
    for name, other in sorted(pairs, key=likeness, reverse=True):
        if own[name] == name and other not in own.values() and any(likeness((name, other))):
            own[name] = other
    return [one._replace(enum=own[one.enum]) for one in members]


# -- records that are shortened ----------------------------------------------------------------------------------------
def _hash(member: Member) -> int:
    return int.from_bytes(hashlib.sha256(json.dumps([member.name, member.value]).encode()).digest()) % _MODULUS


def _summed(members: list[Member], sums: list[list[int]], column: str) -> list[Member]:
    """Return those of the members that the record has summed up."""
    members = sorted(members, key=lambda one: one.is_alias)
    hashes = list(map(_hash, members))
    total = sum(hashes)
    for count, wanted in sums:
        for others in islice(_choices(range(len(hashes))[::-1], len(hashes) - count), _TRIES_MAX):
            if (total - sum(map(hashes.__getitem__, others))) % _MODULUS == wanted:
                left_out = [members[place] for place in others]
                if count == sums[0][0] or all(one.is_alias for one in left_out):
                    return [one for one in members if one not in left_out]
    raise InvalidArgument(
        f"the class lacks or has changed some of the {sums[0][0]} enum members that column {column!r} stores",
        advice="keep each member with its value, a renamed one as an alias, and add new members at the end; or, if no "
               f"stored value changes its meaning, alter_column({column!r}).comment('') with the table's alterer")


def _choices(places: range, count: int) -> Iterator[Sequence[int]]:
    """Yield the ways in which some of the members can be new. They mostly follow each other."""
    if count >= 0:
        runs = (places[first:first + count] for first in range(len(places) - count + 1))
        yield from chain(runs, combinations(places, count))
