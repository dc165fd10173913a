"""A column of a schema as kudu-python shows it: types by the names that users give them. Pure."""
from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kudu_storage.common.user_types import KuduType, user_type

if TYPE_CHECKING:
    from kudu_storage.common.schema import ColumnSchema


class ColumnTypeAttributes(NamedTuple):
    """Of decimals and varchars."""

    precision: int
    scale: int
    length: int


class ColumnView:
    """kudu-python's ColumnSchema. `stored` is the column as this package has it."""

    __slots__ = ("stored",)

    def __init__(self, stored: ColumnSchema) -> None:
        self.stored = stored

    @property
    def name(self) -> str:
        return self.stored.name

    @property
    def type(self) -> KuduType:
        return user_type(self.stored.type)

    @property
    def nullable(self) -> bool:
        return self.stored.nullable

    @property
    def mutable(self) -> bool:
        return not self.stored.immutable

    @property
    def comment(self) -> str:
        return self.stored.comment

    @property
    def type_attributes(self) -> ColumnTypeAttributes:
        return ColumnTypeAttributes(self.stored.precision, self.stored.scale, self.stored.length)

    def equals(self, other: ColumnView) -> bool:
        from dataclasses import replace

        return replace(self.stored, id=None) == replace(other.stored, id=None)

    def __repr__(self) -> str:
        return f"ColumnSchema(name={self.name}, type={self.type.name}, nullable={self.nullable})"
