"""What the annotations of a dataclass, a named tuple or a pydantic model say about its fields. Pure.

pydantic is never imported: its classes are known by their attributes and names.
"""
from __future__ import annotations

import dataclasses
import datetime
import enum
import sys
import typing
from collections import Counter, OrderedDict, abc
from decimal import Decimal
from functools import lru_cache, reduce
from operator import or_
from pathlib import PurePath
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple
from uuid import UUID

from kudu_storage.errors import WrongType

# "plain" is a scalar of JSON, and "text" a value that can be made from its text. "any" is all that has no other form.
Form = Literal["plain", "text", "enum", "list", "tuple", "dict", "object", "union", "any", "unresolved"]
_TEXTS: Final = (UUID, Decimal, datetime.date, datetime.time, PurePath)
_LISTS: Final = {list: list, set: set, frozenset: frozenset, abc.Sequence: list, abc.Set: set}
# These classes of pydantic only validate values of another class.
_VALIDATING: Final = {
    "EmailStr": str, "PastDate": datetime.date, "FutureDate": datetime.date,
    **dict.fromkeys(("AwareDatetime", "PastDatetime", "FutureDatetime"), datetime.datetime)}


class FieldType(NamedTuple):
    """`parts` are the types of a collection's items, of a dict's keys and values, or of a union's members."""

    form: Form
    cls: Any = None
    parts: tuple[FieldType, ...] = ()
    is_optional: bool = False
    constraints: tuple[Any, ...] = ()       # the metadata of Annotated
    choices: tuple[Any, ...] = ()           # the values of a Literal

    @property
    def is_json(self) -> bool:
        """Whether a column holds its values as JSON text."""
        return self.form in ("list", "tuple", "dict", "object") or any(part.is_json for part in self.parts)


ANY: Final = FieldType("any", is_optional=True)


class Field(NamedTuple):
    """`default` is None unless it is a constant, or an empty collection."""

    name: str
    type: FieldType
    is_required: bool
    default: Any
    aliases: tuple[str, ...] = ()
    is_argument: bool = True        # of the constructor


def is_model(cls: type) -> bool:
    return hasattr(cls, "model_fields") and hasattr(cls, "model_validate")


def has_fields(cls: object) -> bool:
    return isinstance(cls, type) and (is_model(cls) or dataclasses.is_dataclass(cls)
                                      or (issubclass(cls, tuple) and hasattr(cls, "_fields")))


def fields_of(cls: Any) -> tuple[Field, ...]:
    """Raises WrongType for anything but the three kinds of classes."""
    if not has_fields(cls):
        raise WrongType(f"{cls!r:.80} is not the class of a dataclass, a named tuple or a pydantic model")
    return _fields_of(cls)


@lru_cache(maxsize=512)
def _fields_of(cls: Any) -> tuple[Field, ...]:
    if is_model(cls):
        cls.model_rebuild()         # It resolves the names of classes that were defined after the model.
        return tuple(Field(name, _constrained(type_of(info.annotation), info.metadata), info.is_required(),
                           None if info.is_required() else _constant(info.default, info.default_factory),
                           tuple(alias for alias in (info.serialization_alias, info.validation_alias)
                                 if isinstance(alias, str))) for name, info in cls.model_fields.items())
    if issubclass(cls, tuple):
        defaults = getattr(cls, "_field_defaults", {})
        owner = next(base for base in cls.__mro__ if "_fields" in vars(base))
        return tuple(Field(name, _resolved(owner, owner.__annotations__.get(name, Any)), name not in defaults,
                           defaults.get(name)) for name in vars(owner)["_fields"])
    return tuple(_of_dataclass(cls, field) for field in dataclasses.fields(cls))


def _of_dataclass(cls: type, field: dataclasses.Field[Any]) -> Field:
    owner = next(base for base in reversed(cls.__mro__)
                 if vars(base).get("__dataclass_fields__", {}).get(field.name) is field)
    given: list[Any] = [field.default, field.default_factory]
    default, factory = (None if one is dataclasses.MISSING else one for one in given)
    return Field(field.name, _resolved(owner, field.type),
                 field.init and all(one is dataclasses.MISSING for one in given), _constant(default, factory),
                 is_argument=field.init)


def _constant(default: Any, factory: Any) -> Any:
    if factory is None:
        return default
    return factory() if (typing.get_origin(factory) or factory) in (list, dict, set, frozenset, tuple) else None


def _resolved(owner: type, annotation: Any) -> FieldType:
    """Each annotation is evaluated alone, so that one that names a local class does not spoil the others."""
    inner = {name: value for name, value in vars(owner).items() if isinstance(value, type)}
    try:
        return type_of(typing.get_type_hints(SimpleNamespace(__annotations__={"field": annotation}),
                                             getattr(sys.modules.get(owner.__module__), "__dict__", {}),
                                             {owner.__name__: owner, **inner}, include_extras=True)["field"])
    except (NameError, AttributeError, SyntaxError, TypeError):
        return FieldType("unresolved", annotation)


def _constrained(found: FieldType, metadata: abc.Sequence[Any]) -> FieldType:
    inner = [constraint for one in metadata for constraint in getattr(one, "metadata", [one])]
    return found._replace(constraints=(*found.constraints, *inner))


def type_of(annotation: Any, aliases: tuple[Any, ...] = ()) -> FieldType:
    """`aliases` are those that are being expanded. One that refers to itself stands for any JSON value there."""
    cls, arguments = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if type(cls).__name__ == "TypeAliasType":
        return ANY if cls in aliases else type_of(cls.__value__, (*aliases, cls))
    if isinstance(cls, typing.NewType):
        return type_of(cls.__supertype__, aliases)
    if cls in (Annotated, Final) and arguments:
        return _constrained(type_of(arguments[0], aliases), arguments[1:])
    if cls is Literal:
        return type_of(reduce(or_, map(type, arguments)))._replace(choices=arguments)
    parts = tuple(type_of(one, aliases) for one in arguments if one is not Ellipsis)
    if cls in (typing.Union, UnionType):
        # A string is tried first, as pydantic does.
        members = tuple(sorted((one for one in parts if one.cls is not NoneType), key=lambda one: one.cls is not str))
        found = members[0] if len(members) == 1 else FieldType("union", None, members)
        return found._replace(is_optional=any(one.is_optional for one in parts))
    if cls is Any or not isinstance(cls, type):
        return ANY
    if cls is tuple and parts and Ellipsis not in arguments:
        return FieldType("tuple", tuple, parts)
    if cls is tuple or cls in _LISTS:
        return FieldType("list", _LISTS.get(cls, tuple), parts or (ANY,))
    if issubclass(cls, abc.Mapping):
        return FieldType("dict", cls if cls in (Counter, OrderedDict) else dict,
                         parts if len(parts) == 2 else (ANY, ANY))
    if cls.__module__.startswith("pydantic."):
        cls = _VALIDATING.get(cls.__name__, cls)
    return FieldType(_form_of(cls), cls, is_optional=cls is NoneType)


def _form_of(cls: type) -> Form:
    if issubclass(cls, enum.Enum):
        return "enum"
    if issubclass(cls, str | int | float):
        return "plain"
    if issubclass(cls, _TEXTS) or cls.__module__ in ("ipaddress", "pydantic.networks"):
        return "text"
    return "object" if has_fields(cls) else "any"
