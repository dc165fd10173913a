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
              unknown     there is no COMMIT, but it may be in a part of the log that cannot be read
              logged      a plain entry that was not replaced

A plain entry, as a Log or a RaftReplica writes it, is one row with the op ENTRY. A log that has any gets the columns of
plain_entries.py, and a log that has nothing else gets no columns of a table.

The log is read twice, because a COMMIT follows its operation; one small value for each operation is kept in between.
May not touch: anything but the segments and `out`. pyarrow is imported only for its two formats.
"""
import bisect
import codecs
import json
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, BinaryIO, Final, Literal, NamedTuple

lazy import pyarrow.parquet as pq

from kudu_storage._native.rows import ColumnBlock, csv_header, csv_text
from kudu_storage.common.limits import MIB
from kudu_storage.errors import BadFormat, Contradiction, CorruptionError, InvalidArgument, Unsupported
from kudu_storage.fs.files.output_file import is_stream, open_output, require_writable
from kudu_storage.schema import types
from kudu_storage.schema.cell_text import PythonValue, json_value, python_value
from kudu_storage.schema.row_codec import RowOperation
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.wal.plain_entries import is_plain_entry
from kudu_storage.wal.report import Problem
from kudu_storage.wal.segment_header import OPAQUE_SCHEMA
from kudu_storage.wal.tools.entries import (
    ALTER_SCHEMA_OP,
    COMMIT,
    REPLICATE,
    WRITE_OP,
    SchemaCache,
    SchemaHistory,
    alter_failed,
    decode_write_of,
    schema_of_alter,
)
from kudu_storage.wal.tools.offline_log import OfflineLog, reading
from kudu_storage.wal.tools.plain_entries import entry_cells, entry_columns

Format = Literal["jsonl", "csv", "arrow", "parquet"]
FORMATS: Final = ("jsonl", "csv", "arrow", "parquet")
META_COLUMNS: Final = ("term", "index", "timestamp", "op", "outcome", "set_columns")
_OUTCOMES: Final = ("applied", "failed", "ignored", "flushed", "pending", "replaced", "unknown", "logged")
_APPLIED, _FAILED, _IGNORED, _FLUSHED, _PENDING, _REPLACED, _UNKNOWN, _LOGGED = range(len(_OUTCOMES))
_BATCH_ROWS: Final = 10_000
_BATCH_BYTES: Final = 32 * MIB
_ENTRY: Final = "ENTRY"
_INCOMPLETE: Final = ".incomplete"
_ARROW_FILE_ENDINGS: Final = frozenset({".arrow", ".feather"})     # what reads them wants to go to any batch


@dataclass(slots=True)
class _Outcomes:
    """The results of the first pass, keyed by the place of each REPLICATE among the log's entries.

    Attributes:
        outcomes: A byte for each row of a committed write.
        steps_back: The place and index of the operations that replace others. Both ascend.
        headers: The schema of the first segment, and of each one that follows a gap.
        alters: The schemas of the ALTERs that did not fail.
        uncommitted: The outcome of a write that has no COMMIT and was not replaced.
    """

    outcomes: dict[int, bytes] = field(default_factory=dict)
    steps_back: list[tuple[int, int]] = field(default_factory=list)
    headers: dict[int, Schema] = field(default_factory=dict)
    alters: dict[int, Schema] = field(default_factory=dict)
    uncommitted: int = _PENDING
    has_writes: bool = False
    has_plain_entries: bool = False

    def columns(self) -> dict[int, ColumnSchema]:
        """Return the last definition of every column that the table had, by id."""
        schemas = [s for _, s in sorted([*self.headers.items(), *self.alters.items()], key=lambda pair: pair[0])]
        if self.has_plain_entries and not self.has_writes and all(s.names == OPAQUE_SCHEMA.names for s in schemas):
            return {}
        return {column.id: column for schema in schemas for column in schema if column.id is not None}

    def step_back(self, place: int, index: int) -> None:
        """Record that the operation at `place` replaces all before it from `index` on."""
        while self.steps_back and self.steps_back[-1][1] >= index:
            self.steps_back.pop()
        self.steps_back.append((place, index))

    def is_replaced(self, place: int, index: int) -> bool:
        later = bisect.bisect_left(self.steps_back, (place + 1,))
        return later < len(self.steps_back) and self.steps_back[later][1] <= index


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


class Exported(NamedTuple):
    """The numbers of row operations and plain entries that were written, and the file if it is not the one asked for.
    """

    row_operations: int
    plain_entries: int
    incomplete_path: str | None = None


class _Incomplete(Exception):
    """Keeps an output file from getting its name."""


def export(source: str | os.PathLike[str] | OfflineLog, out: str | os.PathLike[str] | BinaryIO,
           format: str = "jsonl", *, raw_text: bool = False, byte_order_mark: bool = False,
           strings_as_binary: bool = False) -> Exported:
    """Write all row operations and plain entries of a log directory or of one segment file.

    `out` is a path, or a binary stream that is left open. "jsonl" formats values as
    kudu_storage.schema.cell_text.json_value does. "csv" follows kudu_storage.cli.row_output, including `raw_text` and
    `byte_order_mark`. "arrow" is the Arrow IPC stream format, or the file format if the name ends in .arrow or
    .feather. A file gets its name only when it is complete. If the log has problems, ".incomplete" is appended to it.

    Raises InvalidArgument for an unknown format, ImportError without pyarrow, and BadFormat for text that is not UTF-8
    unless `strings_as_binary`. What cannot be read is passed over, and reported as offline_log.reading() does.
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
    with reading(source) as log:
        fates = _read_outcomes(log)
        as_text = format in ("jsonl", "csv")
        columns = fates.columns() | (entry_columns(as_text=as_text) if fates.has_plain_entries else {})
        shown = {i: replace(column, type=types.BY_NAME["BINARY"], length=0)
                 if strings_as_binary and i >= 0 and column.type.is_binary else column for i, column in columns.items()}

        def write(stream: BinaryIO) -> Exported:
            rows = _Counted(_rows(log, fates, columns, as_text))
            writers[format](stream, _names(columns), shown, rows)
            return Exported(rows.count - rows.plain_count, rows.plain_count)

        if not isinstance(out, str | os.PathLike) or is_stream(out):
            with open_output(out) if isinstance(out, str | os.PathLike) else nullcontext(out) as stream:
                return write(stream)
        if not log.problems:
            with suppress(_Incomplete), open_output(out) as stream:
                exported = write(stream)
                if log.problems:        # Only the second pass decodes rows.
                    raise _Incomplete
                return exported
        path = os.fspath(out) + _INCOMPLETE
        require_writable(path)
        with open_output(path) as stream:
            return write(stream)._replace(incomplete_path=path)


class _Counted:
    def __init__(self, rows: Iterable[ExportRow]) -> None:
        self.rows = rows
        self.count = self.plain_count = 0

    def __iter__(self) -> Iterator[ExportRow]:
        for row in self.rows:
            self.count += 1
            self.plain_count += row.op == _ENTRY
            yield row


# -- reading -----------------------------------------------------------------------------------------------------------
def _read_outcomes(log: OfflineLog) -> _Outcomes:
    fates = _Outcomes()
    logged: dict[tuple[int, int], int] = {}     # term and index -> place of a write or an ALTER that has no COMMIT yet
    last_index = -1
    for segment, entry, place, after in log.entries():
        if after is not None:
            fates.headers[place] = Schema.from_pb(segment.header.schema)
        if after == "history":                  # It uses the same OpIds for other operations.
            logged.clear()
            last_index = -1
        if entry.type == REPLICATE:
            message = entry.replicate
            if message.id.index <= last_index:
                fates.step_back(place, message.id.index)
            last_index = message.id.index
            if message.op_type in (WRITE_OP, ALTER_SCHEMA_OP):
                logged[message.id.term, message.id.index] = place
            if message.op_type == ALTER_SCHEMA_OP:
                fates.alters[place] = schema_of_alter(message)
            fates.has_writes |= message.op_type == WRITE_OP
            fates.has_plain_entries |= is_plain_entry(message)
        elif entry.type == COMMIT:
            opid = entry.commit.commited_op_id
            _note_commit(fates, logged.pop((opid.term, opid.index), None), entry.commit)
    if log.problems:
        fates.uncommitted = _UNKNOWN
    return fates


def _note_commit(fates: _Outcomes, place: int | None, commit: Any) -> None:
    if place is None:
        return          # its REPLICATE is older than this log
    if commit.op_type == WRITE_OP:
        fates.outcomes[place] = bytes(_outcome(op) for op in commit.result.ops)
    elif commit.op_type == ALTER_SCHEMA_OP and alter_failed(commit):
        fates.alters.pop(place, None)


def _outcome(result: Any) -> int:
    if result.HasField("failed_status"):
        return _FAILED
    if result.skip_on_replay:
        return _FLUSHED
    return _APPLIED if result.mutated_stores else _IGNORED


def _rows(log: OfflineLog, fates: _Outcomes, columns: dict[int, ColumnSchema], as_text: bool) -> Iterator[ExportRow]:
    schemas = SchemaCache()
    history: SchemaHistory | None = None
    for segment, entry, place, after in log.entries():
        if history is None or after is not None:        # The missing entries may have changed the schema.
            history = SchemaHistory(Schema.from_pb(segment.header.schema))
        if entry.type != REPLICATE:
            continue
        message = entry.replicate
        candidates = history.candidates(message.id.index)
        if place in fates.alters:
            history.alter(message.id.index, fates.alters[place])
        elif is_plain_entry(message):
            outcome = _REPLACED if fates.is_replaced(place, message.id.index) else _LOGGED
            yield ExportRow(message.id.term, message.id.index, message.timestamp, _ENTRY, _OUTCOMES[outcome], [],
                            entry_cells(message, as_text=as_text))
        elif message.op_type == WRITE_OP:
            try:
                operations, schema = decode_write_of(message.write_request, candidates, schemas)
                _require_columns(schema, columns)
            except (CorruptionError, Unsupported) as error:
                log.add_problem(Problem(error.kind, segment.sequence, None, f"the rows of operation {message.id.term}."
                                        f"{message.id.index} cannot be exported: {error.detail}", error.advice))
            else:
                yield from _write_rows(message, operations, schema, fates, place)


def _require_columns(schema: Schema, columns: dict[int, ColumnSchema]) -> None:
    """Two histories of a tablet can give one id to different columns."""
    for position, column in enumerate(schema.columns):
        exported = columns.get(_id(schema, position))
        if exported is None or (exported.type, exported.scale) != (column.type, column.scale):
            raise Contradiction(f"column {column.name!r} has another type in later segments")


def _write_rows(message: Any, operations: list[RowOperation], schema: Schema, fates: _Outcomes,
                place: int) -> Iterator[ExportRow]:
    outcomes = fates.outcomes.get(place)
    for i, operation in enumerate(operations):
        if outcomes is None:
            outcome = _REPLACED if fates.is_replaced(place, message.id.index) else fates.uncommitted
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
    """Return a unique name for each column id. The columns of plain entries have negative ids, and come last."""
    names: dict[int, str] = {}
    taken = set(META_COLUMNS)
    for column_id in sorted(columns, reverse=True):     # a dropped column gives way to the newer one of its name
        name = columns[column_id].name
        names[column_id] = name if name not in taken else f"{name}#{column_id if column_id >= 0 else 'entry'}"
        taken.add(name)
    return dict(sorted(names.items(), key=lambda pair: (pair[0] < 0, abs(pair[0]))))


# -- writing -----------------------------------------------------------------------------------------------------------
def _parts(rows: Iterable[ExportRow]) -> Iterator[list[ExportRow]]:
    """Group rows into batches of a bounded size. One payload can have megabytes."""
    part: list[ExportRow] = []
    size_bytes = 0
    for row in rows:
        part.append(row)
        size_bytes += sum(map(len, filter(None, row.cells.values())))
        if len(part) >= _BATCH_ROWS or size_bytes >= _BATCH_BYTES:
            yield part
            part, size_bytes = [], 0
    if part:
        yield part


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
        shown[name] = _value(json_value, columns[column_id], row.cells.get(column_id))
    return shown


def _value(convert: Any, column: ColumnSchema, cell: bytes | None) -> Any:
    try:
        return convert(column, cell)
    except BadFormat as error:
        error.advice = "--strings-as-binary" if column.type.is_binary else None
        raise


def _write_csv(out: BinaryIO, names: dict[int, str], columns: dict[int, ColumnSchema], rows: Iterable[ExportRow], *,
               raw_text: bool, byte_order_mark: bool) -> None:
    # A hybrid time has 64 bits without a sign.
    meta = zip(META_COLUMNS, ("INT64", "INT64", "DECIMAL128", "STRING", "STRING", "STRING"), strict=True)
    schema = Schema((*(ColumnSchema(name, types.BY_NAME[kind]) for name, kind in meta),
                     *(replace(columns[i], name=name, id=None, nullable=True, is_key=False)
                       for i, name in names.items())))
    out.write((codecs.BOM_UTF8 if byte_order_mark else b"") + csv_header(schema, raw_text))
    for part in _parts(rows):
        block = ColumnBlock.from_tuples(schema, [
            (row.term, row.index, row.timestamp, row.op, row.outcome, " ".join(names[i] for i in row.set_columns),
             *(_value(python_value, columns[i], row.cells.get(i)) for i in names)) for row in part])
        out.write(csv_text(block, raw_text=raw_text))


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
    for part in _parts(rows):
        arrays = [
            pa.array([r.term for r in part], pa.int64()), pa.array([r.index for r in part], pa.int64()),
            pa.array([r.timestamp for r in part], pa.uint64()), pa.array([r.op for r in part], pa.string()),
            pa.array([r.outcome for r in part], pa.string()),
            pa.array([[names[i] for i in r.set_columns] for r in part], pa.list_(pa.string())),
        ]
        for column_id in names:
            column = columns[column_id]
            values = [_value(python_value, column, r.cells.get(column_id)) for r in part]
            arrays.append(_arrow_array(pa, column, values))
        yield pa.record_batch(arrays, schema=schema)


def _arrow_array(pa: Any, column: ColumnSchema, values: list[PythonValue]) -> Any:
    if column.type.name == "DATE":
        return pa.array(values, pa.int32()).cast(pa.date32())
    if column.type.name == "UNIXTIME_MICROS":
        return pa.array(values, pa.int64()).cast(_arrow_type(pa, column))
    return pa.array(values, _arrow_type(pa, column))
