"""Encodes predicates as Kudu's servers take them: half-open ranges of raw cells. Pure.

On Kudu's servers NaN equals every number. So NaN is never sent, and a comparison with it matches no row, as everywhere
else in this package. Rows that hold NaN still match each comparison for equal or greater numbers on such a server,
which no predicate can prevent, so cluster/tablet_scan.py evaluates them again.
"""
import math
import struct
from collections.abc import Sequence
from typing import Any

from kudu_storage.common.protos import pb
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.table.predicates import Predicate


def put_predicate(column: ColumnSchema, predicate: Predicate, message: pb.ColumnPredicatePB) -> None:
    """Fill an empty message with the predicate."""
    message.column = column.name
    kind, cells = predicate.kind, [cell for cell in predicate.cells if not _is_nan(column, cell)]
    if kind == "null":
        message.is_null.SetInParent()
    elif kind == "not_null":
        message.is_not_null.SetInParent()
    elif kind == "in" or not cells:
        # Servers search it by halves, so it is sorted and without doubles.
        message.in_list.SetInParent()
        message.in_list.values.extend(sorted(set(cells), key=lambda cell: order_of(column, cell)))
    elif kind == "eq":
        message.equality.value = cells[0]
    else:
        _put_range(column, kind, cells[0], message)


def may_match_nan(schema: Schema, predicate: Predicate) -> bool:
    """Whether it compares a floating-point column, so that a server may return rows with NaN for it."""
    position = schema.find(predicate.column)
    return bool(predicate.cells) and position is not None and schema.columns[position].type.name in ("FLOAT", "DOUBLE")


def nan_filters(schema: Schema, serialized: Sequence[bytes]) -> list[Predicate]:
    """Return a predicate that only NaN fails for each ColumnPredicatePB that compares a floating-point column."""
    compared = {message.column for message in map(pb.ColumnPredicatePB.FromString, serialized)
                if message.WhichOneof("predicate") in ("equality", "range", "in_list")}
    return [Predicate(column.name, "ge", (_least_float(column),))
            for column in schema if column.name in compared and column.type.name in ("FLOAT", "DOUBLE")]


def put_keys(schema: Schema, keys: Sequence[tuple[bytes, ...]], scan: pb.NewScanRequestPB) -> None:
    """Add the predicates that select the rows with these keys. Kudu also returns other combinations of their cells."""
    for column, cells in zip(schema.key_columns, zip(*keys, strict=True), strict=True):
        message = scan.column_predicates.add(column=column.name)
        if len(cells) == 1:
            message.equality.value = cells[0]
        else:
            message.in_list.values.extend(cells)        # servers sort a list and drop its duplicates
    if len(keys) > 1:
        scan.MergeFromString(pb.LookupExtrasPB(lists_form_keys=True).SerializeToString())


def _put_range(column: ColumnSchema, kind: str, cell: bytes, message: pb.ColumnPredicatePB) -> None:
    bound = cell if kind in ("ge", "lt") else next_cell(column, cell)
    if bound is None:                   # above or up to the greatest value: no row, or each that has one
        if kind == "gt":
            message.in_list.SetInParent()
        elif column.type.name in ("FLOAT", "DOUBLE"):       # NaN is not null either.
            message.range.lower = _least_float(column)
        else:
            message.is_not_null.SetInParent()
    elif kind in ("ge", "gt"):
        message.range.lower = bound
    else:
        message.range.upper = bound


def _least_float(column: ColumnSchema) -> bytes:
    return struct.pack("<f" if column.type.name == "FLOAT" else "<d", -math.inf)


def _is_nan(column: ColumnSchema, cell: bytes) -> bool:
    return column.type.name in ("FLOAT", "DOUBLE") and math.isnan(order_of(column, cell))


def order_of(column: ColumnSchema, cell: bytes) -> Any:
    """Return a sort key for the cell."""
    if column.type.is_binary:
        return cell
    if column.type.name in ("FLOAT", "DOUBLE"):
        return struct.unpack("<f" if len(cell) == 4 else "<d", cell)[0]
    return int.from_bytes(cell, "little", signed=column.type.name != "BOOL")


def next_cell(column: ColumnSchema, cell: bytes) -> bytes | None:
    """Return the least cell above this one, or None if it is the greatest."""
    kind, width = column.type.name, column.type.width_bytes
    if column.type.is_binary:
        return cell + b"\0"
    if kind == "DOUBLE":
        value = struct.unpack("<d", cell)[0]
        return None if value == math.inf else struct.pack("<d", math.nextafter(value, math.inf))
    if kind == "FLOAT":
        return _next_float(cell)
    if kind == "BOOL":
        return None if cell[0] else b"\1"
    value = int.from_bytes(cell, "little", signed=True)
    return None if value == 2**(8 * width - 1) - 1 else (value + 1).to_bytes(width, "little", signed=True)


def _next_float(cell: bytes) -> bytes | None:
    """Return the next 32-bit float, or None after infinity. Floats sort as their bits do, reversed below zero."""
    value, bits = struct.unpack("<f", cell)[0], int.from_bytes(cell, "little")
    if value == math.inf:
        return None
    if value == 0:                      # either zero
        return (1).to_bytes(4, "little")
    return (bits + (1 if value > 0 else -1)).to_bytes(4, "little")
