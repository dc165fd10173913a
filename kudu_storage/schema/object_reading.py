"""Builds objects from rows. Pure.

pydantic converts the values of its own classes, and finds the fields of nested models by their names and aliases.
Plain dataclasses and named tuples are converted here, by their annotations.
"""
import datetime
import inspect
import json
from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from decimal import Context, Decimal
from functools import lru_cache, partial
from itertools import repeat, takewhile
from operator import itemgetter
from typing import Any, Final
from uuid import UUID

lazy import pydantic
lazy import pydantic_core

from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.schema.field_types import (
    Field,
    FieldType,
    FormerName,
    field_infos,
    fields_of,
    is_model,
    is_validated,
    require_resolved,
    types_within,
    validation_paths,
)
from kudu_storage.schema.plain_values import plain_value

Reader = Callable[[Any], Any]
MISFITS: Final = (ValueError, TypeError, ArithmeticError, RecursionError)
COLUMN_VALUES: Final = (str, bytes, int, float, Decimal, datetime.date, UUID)
_WIDE: Final = Context(prec=200)


class RowLayout:
    """How rows with these columns become objects of a class. Raises InvalidArgument if they cannot."""

    def __init__(self, cls: Any, names: tuple[str, ...]) -> None:
        self.cls, self.names = cls, names
        self.fields = {field.name: field for field in fields_of(cls)}
        self.is_validated = is_validated(cls)
        self.positions: dict[str, int] = {}     # of the cells, by the names of their fields
        self.readers: dict[str, Reader] = {}    # of those fields whose cells need a conversion
        for field in self.fields.values():
            if (name := name_among(field, names)) is not None:
                require_resolved(field.name, field.type)
                self.positions[field.name] = names.index(name)
                if (reader := _field_reader(cls, field)) is not None:
                    self.readers[field.name] = partial(_converted, name, reader)
            elif field.is_required:
                raise InvalidArgument(f"field {field.name!r} of {cls.__name__} has no default, and the rows have no "
                                      "such column",
                                      advice=f"a class whose required fields are among {', '.join(names)}")
        # Other releases may have more or fewer fields within these, so their cells need not be what they are read as.
        self.nested = {name: field for name, field in self.fields.items() if name in self.positions
                       and any(kind.form == "object" or kind.is_typed_dict for kind in types_within([field.type]))}
        # A derived field's value is more than its cell: it is nested, or the table has no column for it.
        self.derived = {name: field for name, field in self.fields.items()
                        if name in self.nested or name not in self.positions}
        extra = set()
        if getattr(cls, "model_config", {}).get("extra") == "allow":
            extra = set(names) - {names[position] for position in self.positions.values()}
            self.positions.update((name, position) for position, name in enumerate(names) if name in extra)
        if not self.positions:
            raise InvalidArgument(f"no field of {cls.__name__} is among the columns {', '.join(names)}")
        self._is_positional = list(self.positions) == _positional_fields(cls)
        self._construct = _constructor(cls, frozenset(extra))

    def objects(self, rows: Sequence[tuple[Any, ...]], key: Sequence[str] | None = None) -> list[Any]:
        """Return an object for each row. Only fields that need a conversion run Python code of this package.

        Raises InvalidArgument, and whatever the class raises for its arguments. With the names of the `key` columns,
        which may be unknown and thus empty, the error names its row.
        """
        columns: list[Iterable[Any]] = []
        for name, position in self.positions.items():
            cells = map(itemgetter(position), rows)
            columns.append(map(self.readers[name], cells) if name in self.readers else cells)
        objects: list[Any] = []
        try:
            objects.extend(map(self.cls, *columns, strict=True) if self._is_positional else map(
                self._construct, map(dict, map(zip, repeat(self.positions), zip(*columns, strict=True)))))
        except Exception as error:
            if key is None:
                raise
            raise _naming(error, self._row_text(rows[len(objects)], key), self.cls) from error.__cause__
        return objects

    def _row_text(self, row: tuple[Any, ...], key: Sequence[str]) -> str:
        cells = dict(zip(self.names, row, strict=True))
        if key and cells.keys() >= set(key):
            return f"the row with the key {', '.join(f'{name}={cells[name]!r:.80}' for name in key)}"
        return f"the row that begins with {self.names[0]}={row[0]!r:.80}"


def layout_of(cls: Any, names: Sequence[str]) -> RowLayout:
    fields_of(cls)      # It refuses what is no class, and may not be hashable.
    return _layout_of(cls, tuple(names))


_layout_of: Final = lru_cache(maxsize=512)(RowLayout)


def unread_columns(cls: Any, read: Container[str], stored: Container[str]) -> list[str]:
    """Return the stored columns of a class's fields that are not among those that are read."""
    return [name for field in fields_of(cls) if (name := name_among(field, stored)) is not None and name not in read]


def name_among(field: Field, names: Container[str]) -> str | None:
    """Return the field's name or else the first of its aliases that is among the names, or None."""
    return field.name if field.name in names else next((one for one in field.aliases if one in names), None)


def _naming(error: Exception, row: str, cls: Any) -> Exception:
    """Return an error of the same class, which programs catch, that names the row."""
    if type(error) is InvalidArgument:
        return InvalidArgument(f"in {row}, {error.detail}", advice=error.advice)
    if type(error).__module__.startswith("pydantic_core") and hasattr(error, "errors"):
        with suppress(TypeError, KeyError):
            return _retitled(error, f"{cls.__name__} in {row}", cls)
    error.add_note(f"This concerns {row}.")
    return error


def _retitled(error: Any, title: str, cls: Any) -> Exception:
    """A ValidationError cannot be changed, so it is made again. Only pydantic's own types of errors have a URL."""
    details = [one if "url" in one else one | {"type": pydantic_core.PydanticCustomError(
        one["type"], one["msg"], one.get("ctx"))} for one in error.errors()]
    config: Any = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})
    hides_input = config.get("hide_input_in_errors", False)
    return pydantic_core.ValidationError.from_exception_data(title, details, hide_input=hides_input)


# -- cells -------------------------------------------------------------------------------------------------------------
def _converted(column: str, convert: Reader, cell: Any) -> Any:
    try:
        return None if cell is None else convert(cell)
    except MISFITS as error:
        raise InvalidArgument(f"column {column!r} has {cell!r:.80}, which does not fit its field: {error}") from error


def _field_reader(cls: Any, field: Field) -> Reader | None:
    if not (is_validated(cls) and field.is_argument):
        return reader_of(field.type)
    reader = _model_reader(field.type)
    if reader is json.loads and not is_model(cls):
        return lambda text: _from_json_if_known(field.type, json.loads(text))
    return reader


def _model_reader(kind: FieldType) -> Reader | None:
    """A model converts all values by itself, but parses JSON text only for a field of pydantic's type Json."""
    if kind.form == "enum":         # A Literal of an enum's members takes only those.
        return reader_of(kind)
    if kind.is_json:
        return json.loads if all(type(one).__name__ != "Json" for one in kind.constraints) else None
    return _declared_form(kind)


def reader_of(kind: FieldType) -> Reader | None:
    if kind.is_json:
        return lambda text: from_json(kind, json.loads(text))
    if kind.cls is UUID:
        return lambda cell: UUID(bytes=cell) if isinstance(cell, bytes) else UUID(str(cell))
    if kind.form == "secret":
        read = reader_of(kind.parts[0])
        return lambda cell: kind.cls(cell if read is None else read(cell))
    if kind.form == "enum" or (kind.form == "text" and not issubclass(kind.cls, COLUMN_VALUES)):
        return partial(from_json, kind)
    return _declared_form(kind)


def _declared_form(kind: FieldType) -> Reader | None:
    """A column has a time zone and a scale of its own, but a field may declare others."""
    if kind.cls is datetime.datetime and kind.is_naive:
        return lambda cell: cell.replace(tzinfo=None) if isinstance(cell, datetime.datetime) else cell
    if kind.cls is Decimal and (places := kind.constraint("decimal_places")) is not None:
        return partial(_with_places, Decimal((0, (1,), -places)))
    return None


def _with_places(unit: Decimal, cell: Any) -> Any:
    """A cell with more digits stays as it is, for the class to judge."""
    return found if type(cell) is Decimal and (found := _WIDE.quantize(cell, unit)) == cell else cell


# -- JSON --------------------------------------------------------------------------------------------------------------
def plain_json(kind: FieldType, value: Any) -> Any:
    if not isinstance(value, int | float if issubclass(kind.cls, float) else int if issubclass(kind.cls, int) else str):
        raise ValueError(f"{value!r:.80} is not of type {kind.cls.__name__}")
    return value


def from_json(kind: FieldType, data: Any) -> Any:
    if data is None or kind.form == "any":
        return data
    match kind.form:
        case "plain":
            return plain_json(kind, data)
        case "enum":
            return kind.cls(data)
        case "secret":
            return kind.cls(from_json(kind.parts[0], data))
        case "text" if isinstance(data, str):
            return getattr(kind.cls, "fromisoformat", kind.cls)(data)
        case "list" if isinstance(data, list):
            return kind.cls([from_json(kind.parts[0], item) for item in data])
        case "tuple" if isinstance(data, list):
            return tuple(from_json(part, item) for part, item in zip(kind.parts, data, strict=True))
        case "dict" if isinstance(data, dict):
            return kind.cls({key_of(kind.parts[0], key): from_json(kind.parts[1], one) for key, one in data.items()})
        case "object" if is_model(kind.cls):
            return _constructor(kind.cls)(data)
        case "object" if isinstance(data, dict):
            convert = _from_json_if_known if is_validated(kind.cls) else from_json
            return _constructor(kind.cls)({one.name: convert(one.type, data[name]) for one in fields_of(kind.cls)
                                           if (name := nested_name(one, data)) is not None})
        case "union":
            for member in members_for(kind, data):
                with suppress(*MISFITS):
                    return from_json(member, data)
    raise ValueError(f"{data!r:.80} does not match the annotation")


def _from_json_if_known(kind: FieldType, data: Any) -> Any:
    """Convert a value for a dataclass of pydantic, which converts or rejects the others.

    Earlier releases stored more in them than pydantic restores, such as nested fields with `init=False`.
    """
    with suppress(*MISFITS):
        return from_json(kind, data)
    return data


def members_for(union: FieldType, data: Any) -> Sequence[FieldType]:
    """Return a union's members, beginning with the one that fits the data best."""
    return sorted(union.parts, key=partial(_distance, data)) if isinstance(data, dict) else union.parts


def _distance(data: dict[str, Any], member: FieldType) -> tuple[bool, int]:
    """Rank a union's member: whether one of its Literals rules it out, and how many values it has no field for."""
    if member.form != "object":
        return False, 0
    fields = fields_of(member.cls)
    return (any(one.type.choices and one.name in data and data[one.name] is not None
                and data[one.name] not in map(plain_value, one.type.choices) for one in fields),
            len(data.keys() - {one.name for one in fields}))


def nested_name(field: Field, data: dict[str, Any]) -> str | None:
    """JSON may have a renamed field under several names. Only the first is kept up to date by all releases."""
    return next((name for name in (*field.former_names, field.name, *field.aliases) if name in data), None)


def key_of(kind: FieldType, text: str) -> Any:
    return from_json(kind, json.loads(text) if issubclass(kind.cls or str, int | float) else text)


# -- constructors ------------------------------------------------------------------------------------------------------
def _positional_fields(cls: Any) -> list[str]:
    parameters = () if is_validated(cls) else inspect.signature(cls).parameters.values()
    return [one.name for one in parameters if one.kind is one.POSITIONAL_OR_KEYWORD]


@lru_cache(maxsize=512)
def _constructor(cls: Any, extra: frozenset[str] = frozenset()) -> Reader:
    """Return a function that makes an object from a dict, which has its fields by name and the `extra` keys."""
    validate = _validator(cls, extra) if is_validated(cls) else None
    if validate is not None and is_model(cls):
        return validate
    later = [field.name for field in fields_of(cls) if not field.is_argument]

    def construct(values: dict[str, Any]) -> Any:
        assigned = {name: values.pop(name) for name in later if name in values}
        made = cls(**values) if validate is None else validate(values)
        for name, value in assigned.items():
            object.__setattr__(made, name, value)
        return made

    return construct


def _validator(cls: Any, extra: frozenset[str]) -> Reader:
    if "by_name" not in inspect.signature(pydantic.BaseModel.model_validate).parameters:
        if not is_model(cls):
            return lambda values: cls(**values)
        raise Unsupported(f"{cls.__name__}.model_validate() cannot take fields by name",
                          advice="a model of pydantic 2.11 or newer")
    options = {"strict": False, "by_name": True, "by_alias": _has_distinct_aliases(cls, extra)}
    validate: Reader = partial(cls.__pydantic_validator__.validate_python, **options)
    if not is_model(cls):       # Its validators expect the arguments of a call.
        return lambda values: validate(pydantic_core.ArgsKwargs((), values))
    if getattr(cls.model_validate, "__func__", None) is vars(pydantic.BaseModel)["model_validate"].__func__:
        return validate
    if "by_name" in inspect.signature(cls.model_validate).parameters:
        return partial(cls.model_validate, **options)
    # SQLModel has a method of its own, which sets up the instance of a table, and takes a field only by its alias.
    aliases = {field.name: field.former_names[0] for field in fields_of(cls) if field.former_names}
    return lambda values: cls.model_validate({aliases.get(name, name): value for name, value in values.items()},
                                             strict=False)


def _has_distinct_aliases(cls: Any, extra: frozenset[str]) -> bool:
    """Values are stored by name, and pydantic prefers an alias. So none may lead to the value of another name."""
    nested = {kind.cls for kind in types_within(field.type for field in fields_of(cls)) if kind.form == "object"}
    for owner in nested:
        for field in fields_of(owner):
            if any(isinstance(one, FormerName) for one in field.type.constraints):
                raise InvalidArgument(f"pydantic reads {owner.__name__}.{field.name}, and ignores its FormerName",
                                      advice="pydantic.Field(validation_alias=...)")
    for owner in filter(is_validated, {cls, *nested}):
        infos = field_infos(owner)
        taken = infos.keys() | extra
        for name, info in infos.items():
            if any(path[0] in taken for path in takewhile([name].__ne__, validation_paths(info))):
                return False
    return True
