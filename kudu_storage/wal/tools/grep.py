"""Finds operations in a log by type, index, term, time or row key. Read-only.

It makes one pass, so the first match appears at once. Operations match regardless of their outcome, including those
that a later term replaced and those without a COMMIT. May not touch: anything but the segments.
"""
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from decimal import Context, Decimal, InvalidOperation
from typing import Any

from kudu_storage.common.hybrid_time import parse_time, time_text
from kudu_storage.common.opid import OpId
from kudu_storage.common.protos import enum_name
from kudu_storage.common.protos.text import short_debug_string
from kudu_storage.errors import CorruptionError, InvalidArgument, Unsupported
from kudu_storage.schema.cell_text import debug_text
from kudu_storage.schema.row_codec import RowOperation
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.wal.plain_entries import is_plain_entry
from kudu_storage.wal.tools.entries import (
    ALTER_SCHEMA_OP,
    REPLICATE,
    WRITE_OP,
    SchemaCache,
    SchemaHistory,
    decode_write_of,
)
from kudu_storage.wal.tools.offline_log import OfflineLog, reading

KeyPart = str | int | bytes


@dataclass(frozen=True, slots=True)
class Match:
    """One operation found."""

    segment: int            # sequence number
    opid: OpId
    timestamp: int
    op_type: str            # WRITE_OP, NO_OP, ...
    detail: str             # one line: what it does, as far as it was asked for

    def __str__(self) -> str:
        return f"{self.opid}@{self.timestamp} {time_text(self.timestamp)} {self.op_type} {self.detail}".rstrip()


def grep(source: str | os.PathLike[str] | OfflineLog, *, op_type: str | None = None,
         index: tuple[int | None, int | None] | None = None, term: int | None = None,
         since: int | str | None = None, until: int | str | None = None, key: Sequence[KeyPart] | None = None,
         limit: int | None = None) -> Iterator[Match]:
    """Yield the operations of a log directory or of one segment file that match all given conditions.

    Args:
        op_type: Kudu's name for the type, in any case, with or without "_OP".
        index: The first and last index, inclusive. None leaves an end open.
        since, until: A hybrid time, or an ISO time (UTC unless it has a zone); since <= time < until.
        key: A string or Python value for each key column. Only writes to that row match, and `detail` has what they do
            to it.

    Raises InvalidArgument for an invalid condition. What cannot be read is passed over, and reported after the matches
    as offline_log.reading() does.
    """
    wanted_type = _op_type(op_type) if op_type is not None else None
    first_index, last_index = index or (None, None)
    first_time, end_time = (parse_time(time).timestamp if isinstance(time, str) else time for time in (since, until))
    if limit is not None and limit <= 0:
        return
    found = keyless = 0
    schemas = SchemaCache()
    with reading(source) as log:
        for segment, message, tablet_schemas in _operations(log):
            opid = OpId(message.id.term, message.id.index)
            name = enum_name("kudu.consensus.OperationType", message.op_type)
            if (wanted_type is not None and name != wanted_type) or (term is not None and opid.term != term) \
                    or not _within(opid.index, first_index, None if last_index is None else last_index + 1) \
                    or not _within(message.timestamp, first_time, end_time):
                continue
            keyless += key is not None and is_plain_entry(message)
            detail = _detail(message, tablet_schemas, schemas) if key is None \
                else _key_detail(message, tablet_schemas, schemas, key)
            if detail is not None:
                yield Match(segment, opid, message.timestamp, name, detail)
                found += 1
                if found == limit:
                    log.stop_at(segment)
                    break
        if keyless:
            log.add_warning(f"{keyless} plain entries were not searched, because they have no primary key")


def _operations(log: OfflineLog) -> Iterator[tuple[int, Any, list[Schema]]]:
    """Yield each operation's segment number, ReplicateMsg and candidate schemas, the likeliest first."""
    history: SchemaHistory | None = None
    for segment, entry, _, after in log.entries():
        if history is None or after is not None:        # The missing entries may have changed the schema.
            history = SchemaHistory(Schema.from_pb(segment.header.schema))
        if entry.type == REPLICATE:
            yield segment.sequence, entry.replicate, history.candidates(entry.replicate.id.index)
        history.follow(entry)


def _within(value: int, first: int | None, end: int | None) -> bool:
    return (first is None or value >= first) and (end is None or value < end)


# -- what a match says -------------------------------------------------------------------------------------------------
def _detail(message: Any, tablet_schemas: list[Schema], schemas: SchemaCache) -> str:
    if message.op_type == WRITE_OP:
        decoded = _decode(message, tablet_schemas, schemas)
        if isinstance(decoded, str):
            return decoded
        operations, _ = decoded
        counts = Counter(operation.op.name for operation in operations)
        return f"{len(operations)} rows: " + ", ".join(f"{name} {count}" for name, count in sorted(counts.items()))
    if message.op_type == ALTER_SCHEMA_OP:
        columns = ", ".join(c.name for c in message.alter_schema_request.schema.columns)
        return f"version {message.alter_schema_request.schema_version}: {columns}"
    if message.HasField("change_config_record"):
        return short_debug_string(message.change_config_record.new_config)
    return ""


def _key_detail(message: Any, tablet_schemas: list[Schema], schemas: SchemaCache,
                key: Sequence[KeyPart]) -> str | None:
    """Describe what a write does to the row with this key, or return None if it does not touch that row."""
    if message.op_type != WRITE_OP:
        return None
    decoded = _decode(message, tablet_schemas, schemas)
    if isinstance(decoded, str):
        return decoded          # it may concern the row; better shown than lost
    operations, schema = decoded
    cells = dict(enumerate(key_cells(schema, key)))
    touching = [f"row {i}: {_row_text(operation, schema)}" for i, operation in enumerate(operations)
                if all(operation.cells.get(position) == cell for position, cell in cells.items())]
    return "; ".join(touching) or None


def _row_text(operation: RowOperation, schema: Schema) -> str:
    if operation.failure is None:
        return operation.text(schema)
    given = ", ".join(f"{schema.columns[i].name}={debug_text(schema.columns[i], cell)}"
                      for i, cell in sorted(operation.cells.items()))
    return f"{operation.op.name} ({given}) refused: {operation.failure}"


def _decode(message: Any, tablet_schemas: list[Schema],
            schemas: SchemaCache) -> tuple[list[RowOperation], Schema] | str:
    try:
        return decode_write_of(message.write_request, tablet_schemas, schemas)
    except (CorruptionError, Unsupported) as error:
        return f"row operations cannot be read: {error}"


# -- conditions --------------------------------------------------------------------------------------------------------
def _op_type(text: str) -> str:
    name = text.upper()
    name = name if name.endswith("_OP") or name == "NO_OP" else f"{name}_OP"
    known = [enum_name("kudu.consensus.OperationType", number) for number in range(7)]
    if name not in known:
        raise InvalidArgument(f"unknown operation type {text!r}",
                              advice=", ".join(n for n in known if not n.startswith(("number", "UNKNOWN"))))
    return name


def key_cells(schema: Schema, key: Sequence[KeyPart]) -> list[bytes]:
    """Encode a value for each key column as a cell. Raises InvalidArgument."""
    columns = schema.key_columns
    if len(key) != len(columns):
        raise InvalidArgument(f"the key has {len(columns)} columns ({', '.join(c.name for c in columns)}), "
                              f"{len(key)} values were given")
    return [_key_cell(column, part) for column, part in zip(columns, key, strict=True)]


def _key_cell(column: ColumnSchema, part: KeyPart) -> bytes:
    if column.type.is_binary:
        if isinstance(part, int):
            part = str(part)
        return part.encode() if isinstance(part, str) else part
    try:
        given = Decimal(part if not isinstance(part, bytes) else part.decode())
        number = int(given.scaleb(column.scale, Context(prec=76)))
        return number.to_bytes(column.type.width_bytes, "little", signed=True)
    except (InvalidOperation, OverflowError, UnicodeDecodeError, ValueError):
        raise InvalidArgument(f"{part!r} is not a valid value for key column {column.name!r} "
                              f"({column.type.name})") from None
