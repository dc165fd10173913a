"""What the annotations of a dataclass, a named tuple or a pydantic model say about its fields. Pure.

pydantic is imported only for its own classes, which are known by their attributes and names.
"""
import dataclasses
import datetime
import enum
import sys
import typing
from collections import Counter, OrderedDict, abc
from decimal import Decimal
from functools import lru_cache, reduce
from operator import or_
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple
from uuid import UUID

lazy import pydantic

from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.types import is_stored_as_text

# "plain" is a scalar of JSON, and "text" a value that can be made from its text. Only pydantic can
# convert a value that is "serialized". "any" is all that has no other form.
Form = Literal["plain", "text", "enum", "list", "tuple", "dict", "object", "union", "secret", "serialized", "any",
               "unresolved"]
_TEXTS: Final = (UUID, Decimal, datetime.date)
_LISTS: Final = {list: list, set: set, frozenset: frozenset, abc.Sequence: list, abc.Set: set}
# These classes of pydantic only validate values of another class.
_VALIDATING: Final = {
    "EmailStr": str, "PastDate": datetime.date, "FutureDate": datetime.date,
    **dict.fromkeys(("AwareDatetime", "PastDatetime", "FutureDatetime"), datetime.datetime)}
_SECRETS: Final = {"SecretStr": str, "SecretBytes": bytes}
_JSON_TYPES: Final = {"string": str, "integer": int, "number": float, "boolean": bool, "array": list, "object": dict}


@dataclasses.dataclass(frozen=True, slots=True)
class FormerName:
    """Declares that a field was renamed: `phone: Annotated[str, FormerName("tel")]`.

    It is for dataclasses and named tuples. A pydantic model declares a former name as a validation alias.
    """

    name: str
    """The name under which the field's values were stored."""


class FieldType(NamedTuple):
    """`parts` are the types of a collection's items, of a dict's keys and values, or of a union's members.

    The first part of a value that is secret or serialized is the type that is stored. Of the arguments of any other
    generic class, only the enums are kept.
    """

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

    @property
    def is_typed_dict(self) -> bool:
        return self.form == "dict" and hasattr(self.cls, "__total__")

    @property
    def is_naive(self) -> bool:
        """Whether it is declared to have no time zone, by NaiveDatetime or by annotated_types.Timezone(None)."""
        return any(getattr(one, "__name__", "") == "NaiveDatetime" or getattr(one, "tz", ...) is None
                   for one in self.constraints)

    def constraint(self, name: str) -> Any:
        """Return the last value that the annotation gives a constraint, such as decimal_places, or None."""
        return next((value for one in reversed(self.constraints) if (value := getattr(one, name, None)) is not None),
                    None)


ANY: Final = FieldType("any", is_optional=True)


class Field(NamedTuple):
    """`default` is None unless it is a constant, or an empty collection. Any other default comes from `factory`.

    `aliases` are the other names that its column may have. Of those, `former_names` are the ones that it is read from:
    pydantic's validation aliases, and each FormerName.
    """

    name: str
    type: FieldType
    is_required: bool
    default: Any
    aliases: tuple[str, ...] = ()
    is_argument: bool = True        # of the constructor
    former_names: tuple[str, ...] = ()
    factory: Any = None


def is_model(cls: type) -> bool:
    return hasattr(cls, "model_fields") and hasattr(cls, "model_validate")


def is_validated(cls: type) -> bool:
    """Whether it is a model or a dataclass of pydantic. A plain dataclass may inherit from the latter."""
    return is_model(cls) or "__pydantic_validator__" in vars(cls)


def has_fields(cls: object) -> bool:
    return isinstance(cls, type) and (is_model(cls) or dataclasses.is_dataclass(cls)
                                      or (issubclass(cls, tuple) and hasattr(cls, "_fields")))


def fields_of(cls: Any) -> tuple[Field, ...]:
    """Raises WrongType for anything but the three kinds of classes."""
    if not has_fields(cls):
        raise WrongType(f"{cls!r:.80} is not the class of a dataclass, a named tuple or a pydantic model")
    return _fields_of(cls)


def require_resolved(name: str, kind: FieldType) -> None:
    if kind.form == "unresolved":
        raise InvalidArgument(f"the annotation {kind.cls!r} of field {name!r} cannot be evaluated",
                              advice="define or import its classes at the top level of the module")


def types_within(kinds: abc.Iterable[FieldType]) -> list[FieldType]:
    """Return these types, with those of their parts and of the fields of nested objects."""
    found, seen = list(kinds), set()
    for kind in found:
        found.extend(kind.parts)
        if kind.form == "object" and kind.cls not in seen:
            seen.add(kind.cls)
            found.extend(field.type for field in fields_of(kind.cls))
    return found


def typed_dict_types(cls: type) -> list[FieldType]:
    return [_resolved(cls, annotation) for annotation in cls.__annotations__.values()]


def validation_paths(info: Any) -> list[list[Any]]:
    """Return the paths at which pydantic looks for a field's value, given its FieldInfo."""
    alias = info.validation_alias
    return [[one] if isinstance(one, str) else one.path for one in getattr(alias, "choices", [alias]) if one]


def field_infos(cls: Any) -> dict[str, Any]:
    """Return pydantic's FieldInfo for each field of a class that it validates."""
    if is_model(cls):
        cls.model_rebuild()         # It resolves the names of classes that were defined after the model.
        return dict(cls.model_fields)
    sys.modules["pydantic.dataclasses"].rebuild_dataclass(cls)
    return {field.name: cls.__pydantic_fields__[field.name] for field in dataclasses.fields(cls)}


@lru_cache(maxsize=512)
def _fields_of(cls: Any) -> tuple[Field, ...]:
    if is_validated(cls):
        infos = field_infos(cls)
        fields = [_of_pydantic(cls, name, info, infos.keys()) for name, info in infos.items()]
    elif issubclass(cls, tuple):
        defaults = getattr(cls, "_field_defaults", {})
        owner = next(base for base in cls.__mro__ if "_fields" in vars(base))
        fields = [Field(name, _resolved(owner, owner.__annotations__.get(name, Any)), name not in defaults,
                        defaults.get(name)) for name in vars(owner)["_fields"]]
    else:
        fields = [_of_dataclass(cls, field) for field in dataclasses.fields(cls)]
    return tuple(map(_with_former_names, fields))


def _with_former_names(field: Field) -> Field:
    marked = tuple(one.name for one in field.type.constraints if isinstance(one, FormerName))
    return field._replace(aliases=field.aliases + marked, former_names=field.former_names + marked)


def _of_pydantic(cls: type, name: str, info: Any, names: abc.Set[str]) -> Field:
    """An alias that names another field, or a value within a column, is no name of this field's column."""
    former = tuple(path[0] for path in validation_paths(info) if len(path) == 1 and path[0] not in names)
    aliases = [alias for alias in (info.serialization_alias, info.validation_alias, *former) if isinstance(alias, str)]
    kind = _constrained(type_of(info.annotation), info.metadata)
    if kind.form == "any" and kind.cls not in (None, NoneType, object) and not issubclass(kind.cls, bytes):
        kind = _serialized(kind, info)
    default, factory = _constant(None if info.is_required() else info.default, info.default_factory)
    is_argument = is_model(cls) or info.init is not False
    return Field(name, kind, is_argument and info.is_required(), default, tuple(dict.fromkeys(aliases)), is_argument,
                 former, factory)


def _serialized(kind: FieldType, info: Any) -> FieldType:
    """Ask pydantic what it serializes a value to, such as text for a timedelta."""
    try:
        found = pydantic.TypeAdapter(info.rebuild_annotation()).json_schema(mode="serialization")
    except pydantic.PydanticUserError:
        return kind
    stored = {_JSON_TYPES.get(one.get("type")) for one in found.get("anyOf", [found]) if one.get("type") != "null"}
    if len(stored) != 1 or None in stored:
        return kind
    return kind._replace(form="serialized", parts=(type_of(stored.pop()), *kind.parts))


def _of_dataclass(cls: type, field: dataclasses.Field[Any]) -> Field:
    owner = next(base for base in reversed(cls.__mro__)
                 if vars(base).get("__dataclass_fields__", {}).get(field.name) is field)
    given: list[Any] = [field.default, field.default_factory]
    default, factory = _constant(*(None if one is dataclasses.MISSING else one for one in given))
    return Field(field.name, _resolved(owner, field.type),
                 field.init and all(one is dataclasses.MISSING for one in given), default,
                 is_argument=field.init, factory=factory)


def _constant(default: Any, factory: Any) -> tuple[Any, Any]:
    """Return a field's `default` and `factory`."""
    if factory is None:
        return default, None
    is_empty = (typing.get_origin(factory) or factory) in (list, dict, frozendict, set, frozenset, tuple)
    return (factory(), None) if is_empty else (None, factory)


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
    if cls in (Annotated, Final, typing.Required, typing.NotRequired, typing.ReadOnly) and arguments:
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
        is_kept = cls in (Counter, OrderedDict, frozendict) or hasattr(cls, "__total__")
        return FieldType("dict", cls if is_kept else dict, parts if len(parts) == 2 else (ANY, ANY))
    if hasattr(cls, "get_secret_value") and not issubclass(cls, str):
        return FieldType("secret", cls, parts or (_secret_type(cls),))
    if cls.__module__.startswith("pydantic."):
        if cls.__name__ == "NaiveDatetime":
            return FieldType("text", datetime.datetime, constraints=(cls,))
        cls = _VALIDATING.get(cls.__name__, cls)
    enums = tuple(one for one in parts if one.form == "enum")
    return FieldType(_form_of(cls), cls, enums, is_optional=cls is NoneType)


def _secret_type(cls: type) -> FieldType:
    known = [_SECRETS[base.__name__] for base in cls.__mro__ if base.__name__ in _SECRETS]
    given = [argument for base in getattr(cls, "__orig_bases__", ()) for argument in typing.get_args(base)]
    return type_of([*known, *given, Any][0])


def _form_of(cls: type) -> Form:
    if issubclass(cls, enum.Enum):
        return "enum"
    if issubclass(cls, str | int | float):
        return "plain"
    if issubclass(cls, _TEXTS) or is_stored_as_text(cls):
        return "text"
    return "object" if has_fields(cls) else "any"
