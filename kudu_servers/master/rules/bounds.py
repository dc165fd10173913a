"""Converts range bounds and split rows to encoded range keys, and back. Pure.

A range is [lower, upper), and an empty key is unbounded. An exclusive lower bound or an inclusive upper bound is moved
to the next possible key.
"""
from collections.abc import Iterator
from typing import Final, NamedTuple

from consensus.transport.codes import AppStatus
from kudu_servers.master.rules.refusals import MasterRefusal
from kudu_storage.common.limits import ENCODED_KEY_BYTES_MAX
from kudu_storage.common.protos import enum_name, pb
from kudu_storage.errors import BadFormat, Contradiction
from kudu_storage.schema.partition import PartitionSchema, bound_rows
from kudu_storage.schema.row_codec import encode_row_operations, map_columns
from kudu_storage.schema.schema import ColumnSchema, Schema

# kudu.RowOperationsPB.Type
SPLIT_ROW: Final = 4
_LOWER, _UPPER, _EXCLUSIVE_LOWER, _INCLUSIVE_UPPER = 6, 7, 8, 9
LOWER_KINDS: Final = (_LOWER, _EXCLUSIVE_LOWER)
UPPER_KINDS: Final = (_UPPER, _INCLUSIVE_UPPER)
_DATES: Final = (-719_162, 2_932_896)       # the years 1 to 9999

_Cells = list[bytes | None]


class Bound(NamedTuple):
    kind: int
    key: bytes


def read_bounds(message: pb.RowOperationsPB, client: Schema, rules: PartitionSchema) -> Iterator[Bound]:
    """Decode bounds whose rows have the client's schema. Raises MasterRefusal."""
    try:
        places = map_columns(client, rules.schema)
        for kind, given in bound_rows(message, client):
            if kind not in (SPLIT_ROW, *LOWER_KINDS, *UPPER_KINDS):
                raise MasterRefusal(f"Invalid split row type {enum_name('kudu.RowOperationsPB.Type', kind)}")
            cells: _Cells = [None] * rules.schema.key_column_count
            for place, cell in zip(places, given, strict=True):
                if place in rules.range_columns:
                    cells[place] = cell
                elif cell is not None:
                    raise MasterRefusal("split rows may only contain values for range partition columns: "
                                        + rules.schema.columns[place].name)
            yield Bound(kind, _key(kind, cells, rules))
    except Contradiction as error:
        raise MasterRefusal(error.detail) from None
    except BadFormat as error:
        raise MasterRefusal(error.detail, AppStatus.CORRUPTION) from None


def put_bounds(lower: bytes, upper: bytes, rules: PartitionSchema, message: pb.RowOperationsPB) -> None:
    """Encode a range's bounds into `message`, as rows of the table's schema."""
    rows = [(kind, {place: cell for place, cell in zip(rules.range_columns, rules.decode_range(key), strict=True)
                    if cell is not None}) for kind, key in ((_LOWER, lower), (_UPPER, upper))]
    message.rows, message.indirect_data = encode_row_operations(rows, rules.schema)


def _key(kind: int, cells: _Cells, rules: PartitionSchema) -> bytes:
    key = rules.encode_range(cells)
    if len(key) > ENCODED_KEY_BYTES_MAX:
        raise MasterRefusal(f"an encoded range partition bound has {len(key)} bytes; {ENCODED_KEY_BYTES_MAX} is the "
                            "limit")
    if kind != _EXCLUSIVE_LOWER and (kind != _INCLUSIVE_UPPER or all(cell is None for cell in cells)):
        return key
    for place in reversed(rules.range_columns):
        cells[place] = _next_cell(rules.schema.columns[place], cells[place])
        if cells[place] is not None:
            return rules.encode_range(cells)
    if kind == _EXCLUSIVE_LOWER:
        raise MasterRefusal("Exclusive lower bound range partition key must not have maximum values for all "
                            f"components: {rules.describe_key(key)}")
    return b""


def _next_cell(column: ColumnSchema, cell: bytes | None) -> bytes | None:
    """Return the next value, or None after the greatest. A `cell` of None stands for the least value."""
    kind = column.type
    if kind.is_binary:
        return (cell or b"") + b"\0"
    half, nines = 1 << (8 * kind.width_bytes - 1), 10 ** column.precision - 1 if kind.is_decimal else 0
    least, greatest = (-nines, nines) if kind.is_decimal else _DATES if kind.name == "DATE" else (-half, half - 1)
    value: int = least if cell is None else int.from_bytes(cell, "little", signed=True)
    return (value + 1).to_bytes(kind.width_bytes, "little", signed=True) if value < greatest else None
