"""Column types as users name them, with kudu-python's names and numbers. Pure."""
from dataclasses import dataclass
from typing import Final

from kudu_storage.schema import types
from kudu_storage.schema.types import ColumnType


@dataclass(frozen=True, slots=True)
class KuduType:
    """A type as users name it. `decimal` becomes one of three stored types by its precision."""

    name: str
    stored: ColumnType | None       # None: decided by the column's precision

    @property
    def type(self) -> int:
        """kudu-python's number for the type."""
        return TYPE_NUMBERS[self.name]

    def __str__(self) -> str:
        return self.name


def _stored(name: str, kind: str) -> KuduType:
    return KuduType(name, types.BY_NAME[kind])


int8 = _stored("int8", "INT8")
int16 = _stored("int16", "INT16")
int32 = _stored("int32", "INT32")
int64 = _stored("int64", "INT64")
string = _stored("string", "STRING")
bool_ = _stored("bool", "BOOL")
float_ = _stored("float", "FLOAT")
double = _stored("double", "DOUBLE")
binary = _stored("binary", "BINARY")
unixtime_micros = _stored("unixtime_micros", "UNIXTIME_MICROS")
varchar = _stored("varchar", "VARCHAR")
date = _stored("date", "DATE")
decimal = KuduType("decimal", None)
TYPES: Final = {t.name: t for t in (int8, int16, int32, int64, string, bool_, float_, double, binary, unixtime_micros,
                                    varchar, date, decimal)}
# kudu-python's number for each of its type names.
TYPE_NUMBERS: Final = {name: number for number, name in enumerate((
    "int8", "int16", "int32", "int64", "string", "bool", "float", "double", "binary", "unixtime_micros", "decimal",
    "varchar", "date"))}


def user_type(stored: ColumnType) -> KuduType:
    """Return the user-facing type of a stored type. All three decimal types map to `decimal`."""
    return decimal if stored.is_decimal else TYPES[stored.name.lower()]
