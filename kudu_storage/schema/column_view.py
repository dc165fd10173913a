"""A column of a schema as kudu-python shows it: types by the names that users give them. Pure."""
from typing import NamedTuple
lazy from dataclasses import replace

from kudu_storage.schema.columns import ColumnSchema
from kudu_storage.schema.user_types import KuduType, user_type


class ColumnTypeAttributes(NamedTuple):
    """The precision and scale of a decimal column, and the length of a varchar column."""

    precision: int
    scale: int
    length: int


class ColumnView:
    """One column of a schema, with the attributes of kudu-python's ColumnSchema.

    `stored` is the underlying ColumnSchema of this package.
    """

    __slots__ = ("stored",)

    def __init__(self, stored: ColumnSchema) -> None:
        self.stored = stored

    @property
    def name(self) -> str:
        """The column's name."""
        return self.stored.name

    @property
    def type(self) -> KuduType:
        """The column's type."""
        return user_type(self.stored.type)

    @property
    def nullable(self) -> bool:
        """Whether the column accepts NULL."""
        return self.stored.nullable

    @property
    def mutable(self) -> bool:
        """Whether the column can be updated."""
        return not self.stored.immutable

    @property
    def comment(self) -> str:
        """The column's comment."""
        return self.stored.comment

    @property
    def type_attributes(self) -> ColumnTypeAttributes:
        """The column's precision, scale and length."""
        return ColumnTypeAttributes(self.stored.precision, self.stored.scale, self.stored.length)

    def equals(self, other: ColumnView) -> bool:
        """Return whether both columns have the same definition, ignoring column IDs."""
        return replace(self.stored, id=None) == replace(other.stored, id=None)

    def __repr__(self) -> str:
        return f"ColumnSchema(name={self.name}, type={self.type.name}, nullable={self.nullable})"
