"""The events of a change stream as JSON lines, with values as `table export` writes them. Pure."""
import json
from collections.abc import Iterable, Iterator

from kudu_storage._native.rows import ColumnBlock, jsonl_pieces
from kudu_storage.common.limits import MIB
from kudu_storage.schema.cell_text import json_value, type_name
from kudu_storage.schema.partition import PartitionSchema
from kudu_storage.schema.schema import ColumnSchema
from kudu_storage.table.changes.checkpoints import Checkpoint
from kudu_storage.table.changes.events import Deleted, Event, RangeAdded, SchemaChanged, Upserted


def json_lines(event: Event, partitions: PartitionSchema, strings_as_binary: bool = False) -> Iterator[bytes]:
    """Yield an event of a table with these partitions, in pieces of whole lines. Each row is a line."""
    match event:
        case Upserted(rows):
            yield from _row_lines(b'{"event":"upsert","row":', rows.blocks, strings_as_binary)
        case Deleted(keys):
            yield from _row_lines(b'{"event":"delete","key":', keys.blocks, strings_as_binary)
        case SchemaChanged(schema, previous, table_name):
            yield _line(event="schema", table=table_name, snapshot=previous is None, columns=list(map(_column, schema)))
        case Checkpoint():
            yield _line(event="checkpoint", time=f"{event.time:%Y-%m-%dT%H:%M:%S.%fZ}", checkpoint=event)
        case _:
            yield _line(event="range_added" if isinstance(event, RangeAdded) else "range_dropped",
                        lower=_bound(event.lower, event.encoded[0], partitions),
                        upper=_bound(event.upper, event.encoded[1], partitions))


def _row_lines(start: bytes, blocks: Iterable[ColumnBlock], strings_as_binary: bool) -> Iterator[bytes]:
    for block in blocks:
        for piece in jsonl_pieces(block, MIB, strings_as_binary):      # a line break within a value is escaped
            yield start + piece[:-1].replace(b"\n", b"}\n" + start) + b"}\n"


def _line(**fields: object) -> bytes:
    return json.dumps(fields, separators=(",", ":")).encode() + b"\n"


def _column(column: ColumnSchema) -> dict[str, object]:
    attributes = ("precision", "scale") if column.type.is_decimal else ("length",) if column.length else ()
    return {"id": column.id, "name": column.name, "type": type_name(column),
            **{name: getattr(column, name) for name in attributes}, "key": column.is_key, "nullable": column.nullable,
            "default": json_value(column, column.read_default)}


def _bound(names: Iterable[str], encoded: bytes, partitions: PartitionSchema) -> dict[str, object]:
    """The names come from the event, because a range column may have been renamed."""
    cells = zip(partitions.range_columns, partitions.decode_range(encoded), strict=True)
    return dict(zip(names, (json_value(partitions.schema.columns[place], cell) for place, cell in cells
                            if cell is not None), strict=True))
