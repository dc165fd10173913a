"""Exports every row operation of a log as a table row: what was written, when, and with what outcome. Read-only.

The columns are term, index, timestamp (hybrid time), op (INSERT, UPSERT, ...), outcome, set_columns (those that the
client set), and then every column that the table had in this log, under its last name. A cell that the operation does
not set is null. An insert has its defaults filled in; an update or a delete has only its own cells. If a column's name
collides with one of the first six, or with a dropped column, its id is appended: `op#12`.

    outcome   applied     the COMMIT says that the row was changed
              failed      the server rejected it
              ignored     it changed nothing (an _IGNORE operation, or nothing to do)
              flushed     the COMMIT was rewritten at a restart: applied to a store that is flushed, or ignored
              pending     there is no COMMIT
              replaced    an operation of a later term replaced it

The log is read twice, because a COMMIT follows its operation; one small value for each operation is kept in between.
Everything before any corruption is exported, and then the error is raised. May not touch: anything but the segments and
`out`. pyarrow is imported only for its two formats.
"""
from __future__ import annotations

import codecs
import json
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from typing import Any, BinaryIO, Final, Literal

from kudu_storage._native.columns import text as row_text
from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.errors import BadFormat, CorruptionError, InvalidArgument
from kudu_storage.fs.files.output_file import is_stream, open_output, require_writable
from kudu_storage.schema import types
from kudu_storage.schema.cell_text import PythonValue, json_value, python_value
from kudu_storage.schema.row_codec import RowOperation
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.wal.tools.entries import (
    ALTER_SCHEMA_OP,
    COMMIT,
    REPLICATE,
    WRITE_OP,
    SchemaCache,
    SchemaHistory,
    alter_failed,
    decode_write_of,
    log_entries,
    schema_of_alter,
)

Format = Literal["jsonl", "csv", "arrow", "parquet"]
FORMATS: Final = ("jsonl", "csv", "arrow", "parquet")
META_COLUMNS: Final = ("term", "index", "timestamp", "op", "outcome", "set_columns")
_OUTCOMES: Final = ("applied", "failed", "ignored", "flushed", "pending", "replaced")
_APPLIED, _FAILED, _IGNORED, _FLUSHED, _PENDING, _REPLACED = range(len(_OUTCOMES))
_BATCH_ROWS: Final = 10_000
_ARROW_FILE_ENDINGS: Final = frozenset({".arrow", ".feather"})     # what reads them wants to go to any batch


@dataclass(slots=True)
class _Outcomes:
    """The results of the first pass, keyed by the position of each REPLICATE among the log's entries.

    `outcomes` has a byte for each row of a committed write; a write that is absent is pending or replaced. `alters` has
    the schemas of the ALTERs that did not fail.
    """

    outcomes: dict[int, bytes] = field(default_factory=dict)
    replaced: set[int] = field(default_factory=set)
    first_schema: Schema | None = None
    alters: dict[int, Schema] = field(default_factory=dict)
    entries: int = 0                                                    # read before the end or the corruption
    error: CorruptionError | None = None

    def columns(self) -> dict[int, ColumnSchema]:
        """Return the last definition of every column that the table had, by id."""
        schemas = [*([self.first_schema] if self.first_schema else []), *(s for _, s in sorted(self.alters.items()))]
        return {column.id: column for schema in schemas for column in schema if column.id is not None}


@dataclass(slots=True)
class ExportRow:
    """One row operation, with its `cells` by column id."""

    term: int
    index: int
    timestamp: int
    op: str
    outcome: str
    set_columns: list[int]
    cells: dict[int, bytes | None]


def export(source: str | os.PathLike[str], out: str | os.PathLike[str] | BinaryIO, format: str = "jsonl", *,
           raw_text: bool = False, byte_order_mark: bool = False) -> int:
    """Write all row operations of a log directory or of one segment file, and return their number.

    `out` is a path, or a binary stream that is left open. "jsonl" formats values as
    kudu_storage.schema.cell_text.json_value does. "csv" follows kudu_storage.cli.row_output, including `raw_text` and
    `byte_order_mark`. "arrow" is the Arrow IPC stream format, or the file format if the name ends in .arrow or
    .feather. A file gets its name only when it is complete.

    Raises InvalidArgument for an unknown format, ImportError without pyarrow, and the errors of opening segments. On
    corruption it raises CorruptionError after writing everything before it.
    """
    if format not in FORMATS:
        raise InvalidArgument(f"unknown format {format!r}", advice=", ".join(FORMATS))
    write_arrow: Callable[..., None] = partial(_write_arrow, random_access=False)
    if isinstance(out, str | os.PathLike):
        require_writable(out)
        if os.path.splitext(out)[1].lower() in _ARROW_FILE_ENDINGS and not is_stream(out):
            write_arrow = partial(_write_arrow, random_access=True)
    write_csv = partial(_write_csv, raw_text=raw_text, byte_order_mark=byte_order_mark)
    writers: dict[str, Callable[..., None]] = {
        "jsonl": _write_jsonl, "csv": write_csv, "arrow": write_arrow, "parquet": _write_parquet}
    fates = _read_outcomes(source)
    counted = _Counted(_rows(source, fates))
    columns = fates.columns()
    with open_output(out) if isinstance(out, str | os.PathLike) else nullcontext(out) as stream:
        writers[format](stream, _names(columns), columns, counted)
    if fates.error is not None:
        raise fates.error
    return counted.count


class _Counted:
    def __init__(self, rows: Iterable[ExportRow]) -> None:
        self.rows = rows
        self.count = 0

    def __iter__(self) -> Iterator[ExportRow]:
        for row in self.rows:
            self.count += 1
            yield row


# -- reading -----------------------------------------------------------------------------------------------------------
def _read_outcomes(source: str | os.PathLike[str]) -> _Outcomes:
    fates = _Outcomes()
    logged: dict[int, int] = {}         # index -> place of its REPLICATE, while it has no COMMIT
    try:
        for place, (segment, entry) in enumerate(log_entries(source)):
            if fates.first_schema is None:
                fates.first_schema = Schema.from_pb(segment.header.schema)
            if entry.type == REPLICATE:
                _replace(fates, logged, entry.replicate.id.index)
                logged[entry.replicate.id.index] = place
                if entry.replicate.op_type == ALTER_SCHEMA_OP:
                    fates.alters[place] = schema_of_alter(entry.replicate)
            elif entry.type == COMMIT:
                _note_commit(fates, logged.pop(entry.commit.commited_op_id.index, None), entry.commit)
            fates.entries = place + 1
    except CorruptionError as error:
        if fates.first_schema is None:
            raise
        fates.error = error
    return fates


def _note_commit(fates: _Outcomes, place: int | None, commit: Any) -> None:
    if place is None:
        return          # its REPLICATE is older than this log
    if commit.op_type == WRITE_OP:
        fates.outcomes[place] = bytes(_outcome(op) for op in commit.result.ops)
    elif commit.op_type == ALTER_SCHEMA_OP and alter_failed(commit):
        fates.alters.pop(place, None)


def _replace(fates: _Outcomes, logged: dict[int, int], index: int) -> None:
    if index in logged:
        for void in [i for i in logged if i >= index]:
            fates.replaced.add(logged.pop(void))


def _outcome(result: Any) -> int:
    if result.HasField("failed_status"):
        return _FAILED
    if result.skip_on_replay:
        return _FLUSHED
    return _APPLIED if result.mutated_stores else _IGNORED


def _rows(source: str | os.PathLike[str], fates: _Outcomes) -> Iterator[ExportRow]:
    if fates.first_schema is None:
        return
    schemas = SchemaCache()
    history = SchemaHistory(fates.first_schema)
    for place, (_, entry) in enumerate(islice(log_entries(source), fates.entries)):
        if entry.type == REPLICATE:
            candidates = history.candidates(entry.replicate.id.index)
            if place in fates.alters:
                history.alter(entry.replicate.id.index, fates.alters[place])
            elif entry.replicate.op_type == WRITE_OP:
                yield from _write_rows(entry.replicate, candidates, schemas, fates, place)


def _write_rows(message: Any, candidates: list[Schema], schemas: SchemaCache, fates: _Outcomes,
                place: int) -> Iterator[ExportRow]:
    outcomes = fates.outcomes.get(place)
    operations, schema = decode_write_of(message.write_request, candidates, schemas)
    for i, operation in enumerate(operations):
        if outcomes is None:
            outcome = _REPLACED if place in fates.replaced else _PENDING
        else:
            outcome = outcomes[i] if i < len(outcomes) else _IGNORED
        yield ExportRow(message.id.term, message.id.index, message.timestamp, operation.op.name, _OUTCOMES[outcome],
                        [_id(schema, position) for position in sorted(_given(operation, schema))],
                        {_id(schema, position): cell for position, cell in operation.cells.items()})


def _given(operation: RowOperation, schema: Schema) -> set[int]:
    """Return the positions of the columns that the client set, including the key of an update or delete."""
    return operation.isset | {i for i in operation.cells if i < schema.key_column_count}


def _id(schema: Schema, position: int) -> int:
    found = schema.columns[position].id
    if found is None:
        raise BadFormat("the tablet's schema has columns without ids")
    return found


def _names(columns: dict[int, ColumnSchema]) -> dict[int, str]:
    """Return a unique name for each column id."""
    names: dict[int, str] = {}
    taken = set(META_COLUMNS)
    for column_id in sorted(columns, reverse=True):     # a dropped column gives way to the newer one of its name
        name = columns[column_id].name
        names[column_id] = name if name not in taken else f"{name}#{column_id}"
        taken.add(name)
    return dict(sorted(names.items()))


# -- writing -----------------------------------------------------------------------------------------------------------
def _write_jsonl(out: BinaryIO, names: dict[int, str], columns: dict[int, ColumnSchema],
                 rows: Iterable[ExportRow]) -> None:
    for row in rows:
        line = json.dumps(_json_row(row, names, columns), ensure_ascii=False, separators=(",", ":"))
        out.write(line.encode("utf-8") + b"\n")


def _json_row(row: ExportRow, names: dict[int, str], columns: dict[int, ColumnSchema]) -> dict[str, Any]:
    shown: dict[str, Any] = {
        "term": row.term, "index": row.index, "timestamp": row.timestamp, "op": row.op, "outcome": row.outcome,
        "set_columns": [names[i] for i in row.set_columns],
    }
    for column_id, name in names.items():
        shown[name] = _lenient(json_value, columns[column_id], row.cells.get(column_id))
    return shown


def _lenient(convert: Any, column: ColumnSchema, cell: bytes | None) -> Any:
    """Convert a cell. Invalid UTF-8 is escaped, so that it does not end the export."""
    try:
        return convert(column, cell)
    except BadFormat:
        if cell is None or not column.type.is_binary:
            raise
        return cell.decode("utf-8", "backslashreplace")


def _write_csv(out: BinaryIO, names: dict[int, str], columns: dict[int, ColumnSchema], rows: Iterable[ExportRow], *,
               raw_text: bool, byte_order_mark: bool) -> None:
    # A hybrid time has 64 bits without a sign.
    meta = zip(META_COLUMNS, ("INT64", "INT64", "DECIMAL128", "STRING", "STRING", "STRING"), strict=True)
    schema = Schema((*(ColumnSchema(name, types.BY_NAME[kind]) for name, kind in meta),
                     *(replace(columns[i], name=name, id=None, nullable=True, is_key=False)
                       for i, name in names.items())))
    out.write((codecs.BOM_UTF8 if byte_order_mark else b"") + row_text.csv_header(schema, raw_text))
    source = iter(rows)
    while part := list(islice(source, _BATCH_ROWS)):
        block = ColumnBlock.from_tuples(schema, [
            (row.term, row.index, row.timestamp, row.op, row.outcome, " ".join(names[i] for i in row.set_columns),
             *(_lenient(python_value, columns[i], row.cells.get(i)) for i in names)) for row in part])
        out.write(row_text.csv(block, raw_text=raw_text))


# -- Arrow -------------------------------------------------------------------------------------------------------------
def _write_arrow(out: BinaryIO, names: dict[int, str], columns: dict[int, ColumnSchema],
                 rows: Iterable[ExportRow], *, random_access: bool) -> None:
    pa = _pyarrow()
    schema = _arrow_schema(pa, names, columns)
    with (pa.ipc.new_file if random_access else pa.ipc.new_stream)(out, schema) as writer:
        for batch in _record_batches(pa, schema, names, columns, rows):
            writer.write_batch(batch)


def _write_parquet(out: BinaryIO, names: dict[int, str], columns: dict[int, ColumnSchema],
                   rows: Iterable[ExportRow]) -> None:
    pa = _pyarrow()
    import pyarrow.parquet as pq

    schema = _arrow_schema(pa, names, columns)
    with pq.ParquetWriter(out, schema) as writer:
        for batch in _record_batches(pa, schema, names, columns, rows):
            writer.write_batch(batch)


def _pyarrow() -> Any:
    try:
        import pyarrow
    except ImportError:
        raise ImportError("the formats arrow and parquet need pyarrow: pip install 'kudu-storage[arrow]'") from None
    return pyarrow


def _arrow_schema(pa: Any, names: dict[int, str], columns: dict[int, ColumnSchema]) -> Any:
    meta = [("term", pa.int64()), ("index", pa.int64()), ("timestamp", pa.uint64()), ("op", pa.string()),
            ("outcome", pa.string()), ("set_columns", pa.list_(pa.string()))]
    return pa.schema([*meta, *((name, _arrow_type(pa, columns[i])) for i, name in names.items())])


def _arrow_type(pa: Any, column: ColumnSchema) -> Any:
    if column.type.is_decimal:
        return pa.decimal128(column.precision, column.scale)
    return {
        "INT8": pa.int8(), "INT16": pa.int16(), "INT32": pa.int32(), "INT64": pa.int64(), "BOOL": pa.bool_(),
        "FLOAT": pa.float32(), "DOUBLE": pa.float64(), "STRING": pa.string(), "VARCHAR": pa.string(),
        "BINARY": pa.binary(), "DATE": pa.date32(), "UNIXTIME_MICROS": pa.timestamp("us", tz="UTC"),
    }[column.type.name]


def _record_batches(pa: Any, schema: Any, names: dict[int, str], columns: dict[int, ColumnSchema],
                    rows: Iterable[ExportRow]) -> Iterator[Any]:
    source = iter(rows)
    while part := list(islice(source, _BATCH_ROWS)):
        arrays = [
            pa.array([r.term for r in part], pa.int64()), pa.array([r.index for r in part], pa.int64()),
            pa.array([r.timestamp for r in part], pa.uint64()), pa.array([r.op for r in part], pa.string()),
            pa.array([r.outcome for r in part], pa.string()),
            pa.array([[names[i] for i in r.set_columns] for r in part], pa.list_(pa.string())),
        ]
        for column_id in names:
            column = columns[column_id]
            values = [_lenient(python_value, column, r.cells.get(column_id)) for r in part]
            arrays.append(_arrow_array(pa, column, values))
        yield pa.record_batch(arrays, schema=schema)


def _arrow_array(pa: Any, column: ColumnSchema, values: list[PythonValue]) -> Any:
    if column.type.name == "DATE":
        return pa.array(values, pa.int32()).cast(pa.date32())
    if column.type.name == "UNIXTIME_MICROS":
        return pa.array(values, pa.int64()).cast(_arrow_type(pa, column))
    return pa.array(values, _arrow_type(pa, column))
