"""Validates a table's names and columns, and applies the column steps of an alteration. Pure.

In addition to Kudu's checks, a new or changed column must pass schema/rules.py. Kudu leaves those checks to its
clients, and its tablet servers fail on a column that a client let through.
"""
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from consensus.transport.codes import AppStatus
from kudu_servers.master.rules.entries import copy_of
from kudu_servers.master.rules.refusals import MasterError, MasterRefusal, quoted
from kudu_storage.common.limits import COLUMN_COUNT_MAX, COLUMN_ID_MAX
from kudu_storage.common.protos import enum_name, pb
from kudu_storage.errors import InvalidArgument, KuduStorageError
from kudu_storage.schema import rules as schema_rules
from kudu_storage.schema import types
from kudu_storage.schema.schema import AUTO_INCREMENTING_NAME, ColumnSchema, Schema

# AlterTableRequestPB.StepType, and the field of a step that goes with each.
COLUMN_STEPS: Final = {1: "add_column", 2: "drop_column", 3: "rename_column", 4: "alter_column"}
_IS_DELETED: Final = 18     # kudu.DataType
_ENCODING_NAMES: Final = {number: name for name, number in schema_rules.ENCODINGS.items()}
_DELTA_FIELDS: Final = {"new_name": "name", "default_value": "write_default", "encoding": "encoding",
                        "compression": "compression", "block_size": "cfile_block_size", "new_comment": "comment",
                        "immutable": "immutable"}


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits on tables, named after the flags that set them."""

    max_num_columns: int = schema_rules.COLUMN_COUNT_DEFAULT_MAX
    max_identifier_length: int = schema_rules.NAME_BYTES_MAX
    max_column_comment_length: int = schema_rules.COMMENT_BYTES_MAX
    max_table_comment_length: int = 256
    max_owner_length: int = 128
    default_num_replicas: int = 3
    min_num_replicas: int = 1
    max_num_replicas: int = 7
    force_default_num_replicas: bool = False
    max_create_tablets_per_ts: int = 60
    allow_unsafe_replication_factor: bool = False
    catalog_manager_check_ts_count_for_create_table: bool = True
    catalog_manager_check_ts_count_for_alter_table: bool = True


def check_text(what: str, text: str | bytes, bytes_max: int, if_empty: str = "") -> None:
    """Validate a string field, which protobuf returns as bytes if it is not UTF-8. `if_empty` is the error for ""."""
    if isinstance(text, bytes) or "\N{REPLACEMENT CHARACTER}" in text:
        trouble = "invalid UTF8 sequence"
    elif len(text.encode()) > bytes_max:
        trouble = f"identifier '{text}' longer than maximum permitted length {bytes_max}"
    else:
        trouble = "identifier must not contain null bytes" if "\0" in text else "" if text else if_empty
    if trouble:
        raise MasterRefusal(f"invalid {what}: {trouble}", code=MasterError.INVALID_SCHEMA)


def check_name(what: str, name: str | bytes, limits: Limits) -> None:
    check_text(f"{what} name", name, limits.max_identifier_length, "empty string not a valid identifier")


def new_schema(message: pb.SchemaPB, limits: Limits) -> Schema:
    """Validate a new table's schema and assign its column ids. Raises MasterRefusal."""
    if len(message.columns) > COLUMN_COUNT_MAX:
        _check_count(len(message.columns), limits)
    columns = [_new_column(column) for column in message.columns]
    for before, column in zip(columns, message.columns[1:], strict=False):
        if column.is_key and not before.is_key:
            raise MasterRefusal(f"Got out-of-order key column: {quoted(column)}")
    _check_columns(columns, (), limits)
    if any(column.id is not None for column in columns):
        raise _invalid("user requests should not have Column IDs")
    return Schema(tuple(replace(column, id=number) for number, column in enumerate(columns)))


def altered_schema(schema: Schema, next_id: int, steps: Iterable[pb.AlterTableRequestPB.Step],
                   limits: Limits) -> tuple[Schema, int]:
    """Return the schema after these steps, and the id of the next new column. Raises MasterRefusal."""
    columns = {column.name: column for column in schema}
    for step in steps:
        kind = COLUMN_STEPS[step.type]
        if not step.HasField(kind):  # type: ignore[arg-type]
            raise MasterRefusal(f"{kind.upper()} missing column info")
        if kind == "add_column":
            _add(columns, step.add_column.schema, next_id)
            next_id += 1
        elif kind == "drop_column":
            if _take(columns, step.drop_column.name).is_key:
                raise MasterRefusal(f"cannot remove a key column: {step.drop_column.name}")
        elif kind == "rename_column":
            _change(columns, step.rename_column.old_name, {"name": step.rename_column.new_name})
        else:
            delta = step.alter_column.delta
            changes = {_DELTA_FIELDS[field.name]: value for field, value in delta.ListFields()
                       if field.name in _DELTA_FIELDS}
            _change(columns, delta.name, changes | ({"write_default": None} if delta.remove_default else {}))
    places = {column.id: place for place, column in enumerate(schema)}
    ordered = sorted(columns.values(), key=lambda column: (places.get(column.id, len(places)), column.id))
    _check_columns(ordered, schema.columns, limits)
    return Schema(tuple(ordered)), next_id


def schema_message(schema: Schema) -> pb.SchemaPB:
    message = pb.SchemaPB()
    schema.to_pb(message)
    return message


def _add(columns: dict[str, ColumnSchema], message: pb.ColumnSchemaPB, column_id: int) -> None:
    if message.HasField("id"):
        raise MasterRefusal(f"column {message.name}: client should not specify column ID")
    if column_id > COLUMN_ID_MAX:
        raise MasterRefusal(f"the table has used up its {COLUMN_ID_MAX} column ids")
    column = _new_column(message)
    if not column.nullable and column.read_default is None:
        raise MasterRefusal(f"column `{column.name}`: NOT NULL columns must have a default")
    _check_free(columns, column.name)
    columns[column.name] = replace(column, id=column_id, is_key=False)


def _change(columns: dict[str, ColumnSchema], name: str, changes: dict[str, Any]) -> None:
    if "name" in changes:
        _check_free(columns, changes["name"])
    column = _take(columns, name)
    default, width = changes.get("write_default"), column.type.width_bytes
    if default is not None and width:
        if len(default) < width:
            raise MasterRefusal("wrong size for default value")
        changes["write_default"] = default[:width]      # clients that do not know the type send the widest cell
    column = replace(column, **changes)
    columns[column.name] = column


def _take(columns: dict[str, ColumnSchema], name: str) -> ColumnSchema:
    if name not in columns:
        raise MasterRefusal(f"The specified column does not exist: {name}", AppStatus.NOT_FOUND)
    return columns.pop(name)


def _check_free(columns: dict[str, ColumnSchema], name: str) -> None:
    if not name:
        raise MasterRefusal("column name must be non-empty")
    if name in columns:
        raise MasterRefusal(f"The column already exists: {name}", AppStatus.ALREADY_PRESENT)


def _new_column(message: pb.ColumnSchemaPB) -> ColumnSchema:
    """Validate and convert a new column. The client's one default becomes both its read and its write default."""
    name, default, has_default = message.name, message.read_default_value, message.HasField("read_default_value")
    if message.HasField("write_default_value") and (not has_default or message.write_default_value != default):
        raise _invalid(f"column '{name}' has " + ("mismatched read/write defaults" if has_default else
                                                  "write_default field set but no read_default"))
    if message.type == _IS_DELETED:
        raise _invalid(f"may not create virtual column of type 'is_deleted' (column '{name}')")
    try:
        kind = types.by_number(message.type)
        if has_default:
            if len(default) < kind.width_bytes:
                raise MasterRefusal(f"Not enough bytes for {kind.name.lower()}: read default size ({len(default)}) "
                                    f"less than type size ({kind.width_bytes})", AppStatus.CORRUPTION)
            message = copy_of(message)
            message.read_default_value = message.write_default_value = default[:kind.width_bytes or None]
        return ColumnSchema.from_pb(message)
    except KuduStorageError as error:
        raise _invalid(error.detail) from None


def _check_columns(columns: Sequence[ColumnSchema], before: Sequence[ColumnSchema], limits: Limits) -> None:
    _check_names(columns, limits)
    keys = [column for column in columns if column.is_key]
    if not keys:
        raise _invalid("must specify at least one key column")
    _check_count(len(columns), limits)
    for column in keys:
        if column.nullable:
            raise MasterRefusal(f"Bad schema: Nullable key columns are not supported: {column.name}")
        if not column.type.is_key_type:
            raise _invalid("key column may not have type of BOOL, FLOAT, or DOUBLE")
    unchanged = set(before)
    for column in columns:
        if column not in unchanged:
            _check_storage(column)


def _check_names(columns: Sequence[ColumnSchema], limits: Limits) -> None:
    seen = set()
    for column in columns:
        if not column.name:
            raise MasterRefusal("column names must be non-empty")
        if column.name == AUTO_INCREMENTING_NAME and not column.auto_incrementing:
            raise MasterRefusal(f"{column.name} is a reserved column name")
        if column.name in seen:
            raise MasterRefusal(f"Duplicate column name: {column.name}")
        seen.add(column.name)
        check_name("column", column.name, limits)
        check_text("column comment", column.comment, limits.max_column_comment_length)


def _check_count(count: int, limits: Limits) -> None:
    if count > limits.max_num_columns:
        raise _invalid(f"number of columns {count} is greater than the permitted maximum {limits.max_num_columns}")


def _check_storage(column: ColumnSchema) -> None:
    name, kind = column.name, column.type
    try:
        schema_rules.check_encoding_of(name, kind, _ENCODING_NAMES.get(column.encoding, ""))
    except InvalidArgument:
        stored_as = "BINARY" if kind.is_binary else f"INT{8 * kind.width_bytes}" if kind.is_key_type else kind.name
        raise MasterRefusal(f"invalid encoding for column '{name}': encoding "
                            f"{enum_name('kudu.EncodingType', column.encoding)} not supported for type {stored_as}",
                            AppStatus.NOT_SUPPORTED, MasterError.INVALID_SCHEMA) from None
    if column.auto_incrementing and (not column.is_key or kind.name != "INT64" or column.immutable
                                     or column.write_default is not None):
        raise _invalid("an auto-incrementing column must be a key column of type INT64 that is not immutable and has "
                       "no default")
    try:
        schema_rules.check_column(replace(column, name=name[:64], comment=""))      # flags limit these two here
    except InvalidArgument as error:
        raise _invalid(str(error)) from None


def _invalid(text: str) -> MasterRefusal:
    return MasterRefusal(text, code=MasterError.INVALID_SCHEMA)
