"""The settings of a table that name one of its columns: the version column and the ttl. Pure.

A table's configuration stores them with the column's id. So a rename keeps them, and no other column takes its place.
"""
import copy
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from kudu_storage.common.protos import pb
from kudu_storage.common.times import AGE_MAX_S, duration_seconds
from kudu_storage.errors import InvalidArgument, WrongType
from kudu_storage.schema.alterer import SchemaAlterer
from kudu_storage.schema.declarations import position_of_field
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.conditions import column_position

# A cluster's names for them, among a table's extra configuration properties.
VERSION_COLUMN: Final = "kudu_storage.version_column"
TTL: Final = "kudu_storage.ttl"
_VERSION_TYPES: Final = ("INT8", "INT16", "INT32", "INT64", "DATE", "UNIXTIME_MICROS")
_AGE_ADVICE: Final = 'a timedelta, a number of seconds, or text such as "90s", "15min", "12h", "30d" or "2w"'


class Ttl(NamedTuple):
    """Rows expire once the time in `column` is more than `seconds` ago."""

    column: str
    seconds: float

    @classmethod
    def of(cls, option: object) -> Ttl | None:
        """Parse the option. Raises InvalidArgument, WrongType."""
        if option is None:
            return None
        if not isinstance(option, (tuple, list)) or len(option) != 2 or not isinstance(option[0], str):
            raise WrongType(f"ttl must be a column name and an age, not {option!r:.80}", advice='ttl=("seen", "30d")')
        if (seconds := duration_seconds(age := option[1])) is None:
            raise InvalidArgument(f"{age!r:.80} is not a valid age for ttl", advice=_AGE_ADVICE)
        if not 0 <= seconds <= AGE_MAX_S:
            raise InvalidArgument(f"the age for ttl must be between 0 and 1000 years, not {age!r:.80}")
        return cls(option[0], float(seconds))

    @classmethod
    def of_property(cls, text: str) -> Ttl | None:
        """Parse a column and an age with a space between them. Raises InvalidArgument."""
        return cls.of(text.rpartition(" ")[::2] if text else None)

    def __str__(self) -> str:
        return f"{self.column} {f'{self.seconds:f}'.rstrip('0').removesuffix('.')}s"

    def column_in(self, schema: Schema) -> ColumnSchema:
        """Return the column. Raises InvalidArgument if it is missing or does not hold times."""
        if (position := position_of_field(schema, self.column)) is None:
            raise InvalidArgument(f"the ttl column {self.column!r} does not exist",
                                  advice=f"one of {', '.join(schema.names)}")
        column = schema.columns[position]
        if column.type.name not in ("UNIXTIME_MICROS", "DATE"):
            raise InvalidArgument(f"the ttl column {self.column!r} must have the type unixtime_micros or date")
        return column

    def named_in(self, schema: Schema) -> Ttl:
        """Return it with the name of its column, which a field may know by another. Raises InvalidArgument."""
        return self._replace(column=self.column_in(schema).name)


def setting_ttl(ttl: Ttl | None) -> SchemaAlterer:
    alterer = SchemaAlterer()
    alterer._settings[TTL] = ttl and tuple(ttl)
    return alterer


def version_column_in(schema: Schema, name: str) -> ColumnSchema:
    """Return the named column. Raises InvalidArgument if it cannot be the table's version column."""
    column = schema.columns[column_position(schema, name)]
    if column.is_key or column.immutable or not (column.type.name in _VERSION_TYPES or column.type.is_decimal):
        raise InvalidArgument(f"column {name!r} cannot be the version column",
                              advice="a mutable integer, decimal, date or timestamp column outside the primary key")
    if any(other.auto_incrementing for other in schema):
        raise InvalidArgument("a table with a non-unique primary key cannot have a version column")
    return column


def column_name(schema: Schema, column_id: int | None) -> str | None:
    """Return the name of the column with this id, or None."""
    return None if column_id is None else next((column.name for column in schema if column.id == column_id), None)


def version_column_id(config: pb.TableExtraConfigPB) -> int | None:
    stored = _settings_in(config)
    return stored.version_column_id if stored.HasField("version_column_id") else None


def ttl_of(config: pb.TableExtraConfigPB, schema: Schema) -> Ttl | None:
    """Return None if the table has none, or its column was dropped."""
    stored = _settings_in(config)
    name = column_name(schema, stored.ttl_column_id if stored.HasField("ttl_column_id") else None)
    return None if name is None else Ttl(name, stored.ttl_seconds)


def store_version_column_id(config: pb.TableExtraConfigPB, column_id: int | None) -> None:
    _store(config, version_column_id=column_id)


def store_ttl(config: pb.TableExtraConfigPB, schema: Schema, ttl: Ttl | None) -> None:
    """Raises InvalidArgument."""
    _store(config, ttl_column_id=ttl and ttl.column_in(schema).id, ttl_seconds=ttl and ttl.seconds)


def copy_settings(source: pb.TableExtraConfigPB, target: pb.TableExtraConfigPB, schema: Schema) -> None:
    """Give `target` those settings whose columns the schema has. A later column could get the id of another."""
    column_id, ttl = version_column_id(source), ttl_of(source, schema)
    store_version_column_id(target, None if column_name(schema, column_id) is None else column_id)
    store_ttl(target, schema, ttl)


def altered_config(config: pb.TableExtraConfigPB, schema: Schema,
                   settings: Mapping[str, Any]) -> pb.TableExtraConfigPB | None:
    """Return the configuration of a table that is altered to `schema`, or None if it stays. Raises InvalidArgument.

    `settings` has the new ones under VERSION_COLUMN and TTL. A version column that stays must remain valid.
    """
    before, changed = version_column_id(config), copy.deepcopy(config)
    name = settings.get(VERSION_COLUMN, column_name(schema, before))
    if name is None and before is not None and VERSION_COLUMN not in settings:
        raise InvalidArgument("the version column cannot be dropped", advice="set_version_column(None) first")
    store_version_column_id(changed, None if name is None else version_column_in(schema, name).id)
    if TTL in settings:
        store_ttl(changed, schema, Ttl.of(settings[TTL]))
    return None if _settings_in(changed) == _settings_in(config) else changed


def _settings_in(config: pb.TableExtraConfigPB) -> pb.ColumnSettingsPB:
    """Each message type keeps the other's fields as unknown fields."""
    return pb.ColumnSettingsPB.FromString(config.SerializeToString())


def _store(config: pb.TableExtraConfigPB, **values: Any) -> None:
    stored: Any = _settings_in(config)
    for field, value in values.items():
        if value is None:
            stored.ClearField(field)
        else:
            setattr(stored, field, value)
    config.ParseFromString(stored.SerializeToString())
