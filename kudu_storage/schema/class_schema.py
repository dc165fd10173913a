"""The schema that schema_of() makes of a class, which also has what the class declares about its columns. Pure."""
from collections.abc import Mapping
from dataclasses import dataclass, field

from kudu_storage.schema.declarations import Declaration
from kudu_storage.schema.schema import Schema


@dataclass(frozen=True, repr=False, eq=False)
class ClassSchema(Schema):
    """The schema of a class. It equals a plain schema of the same columns."""

    declarations: Mapping[str, Declaration] = field(default_factory=dict)

    def __eq__(self, other: object) -> bool:
        return self.columns == other.columns if type(other) in (Schema, ClassSchema) and isinstance(other, Schema) \
            else NotImplemented

    __hash__ = Schema.__hash__

    def __reduce__(self) -> tuple[object, ...]:
        return ClassSchema, (self.columns, self.declarations)


def declared(schema: Schema, name: str) -> Declaration:
    """Return what the schema's class declares about a column. Its own name comes first."""
    declarations = schema.declarations if isinstance(schema, ClassSchema) else {}
    return declarations.get(name, Declaration((name,)))
