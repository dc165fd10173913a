"""The conditions of a write and the leader's verdicts, as conditional_writes.proto encodes them. Pure."""
from collections.abc import Iterable, Mapping
from typing import Final

from google.protobuf.message import DecodeError

from kudu_storage._native.base import bytes_field, varint_field
from kudu_storage._native.tablet import FailedRow
from kudu_storage.common.protos import pb
from kudu_storage.common.varint import encode_varint
from kudu_storage.errors import BadFormat
from kudu_storage.table.conditions import EVERY_ROW, HOLD_MS_MAX, INCREMENT, Cells, Condition, Conditions, ExpectedRows

# The WriteConditionsPB of an atomic batch without expectations or increments.
ONLY_ATOMIC: Final = b"\x18\x01"
# The error of the first row of a commit whose condition has failed.
CONFLICT: Final = "the tablet has changed its leader or its rows since the transaction began"


def conditions_field(conditions: Mapping[int, Condition], atomic: bool) -> bytes:
    """Return the field to append to a client's WriteRequestPB, or nothing for a plain write."""
    fields, increments = [], []
    for row, one in conditions.items():
        if one.expected:
            fields.append(bytes_field(1, _row_cells(row, one.expected)))
        if one.increments:
            increments.append(encode_varint(row))
    if increments:
        fields.append(bytes_field(2, b"".join(increments)))
    if atomic:
        fields.append(ONLY_ATOMIC)
    return bytes_field(2001, b"".join(fields)) if fields else b""


def expected_rows_field(expected: ExpectedRows) -> bytes:
    """Like conditions_field(), for conditions in bulk."""
    message = pb.ExpectedRowsPB(columns=expected.columns, rows=expected.rows, indirect_data=expected.indirect,
                                hold_ms=expected.hold_ms, holder=expected.holder)
    return bytes_field(2001, bytes_field(4, message.SerializeToString()))


def commit_field(snapshot: int, holder: int) -> bytes:
    """Like conditions_field(), for the write of a transaction."""
    message = pb.WriteConditionsPB(atomic=True, unchanged_since=snapshot, holder=holder)
    return bytes_field(2001, message.SerializeToString())


def parse_conditions(data: bytes) -> tuple[Conditions, bool, int]:
    """Return the conditions of a WriteConditionsPB by row, `atomic` and `unchanged_since`. Raises BadFormat."""
    try:
        message = pb.WriteConditionsPB.FromString(data)
    except DecodeError:
        raise BadFormat("the write's conditions cannot be parsed") from None
    if message.HasField("expected_rows"):
        if message.expectations or message.increments or message.atomic or message.unchanged_since:
            raise BadFormat("a write with expected rows cannot have other conditions")
        given = message.expected_rows
        return {EVERY_ROW: ExpectedRows(sorted(set(given.columns)), given.rows, given.indirect_data,
                                        min(given.hold_ms, HOLD_MS_MAX), given.holder)}, False, 0
    conditions = dict.fromkeys(message.increments, INCREMENT)
    for row in message.expectations:
        if row.row_index in conditions:
            raise BadFormat(f"row {row.row_index} has more than one condition")
        conditions[row.row_index] = Condition(cells_of(row))
    return conditions, message.atomic, message.unchanged_since


def parse_expected_rows(data: bytes | None) -> ExpectedRows | None:
    """Return None unless the data is a valid WriteConditionsPB with expected rows."""
    try:
        return parse_conditions(data or b"")[0].get(EVERY_ROW)
    except BadFormat:
        return None


def holder_of(data: bytes | None) -> int:
    """Return the statement or the transaction that a WriteConditionsPB belongs to, or 0."""
    try:
        message = pb.WriteConditionsPB.FromString(data or b"")
    except DecodeError:
        return 0
    return message.holder or message.expected_rows.holder


def conflict_field() -> bytes:
    """Like verdicts_field(), for a commit whose condition has failed."""
    return verdicts_field([FailedRow(0, pb.AppStatusPB.ABORTED, CONFLICT, b"")], {}, True)


def verdicts_field(failures: Iterable[FailedRow], values: Mapping[int, Cells], is_aborted: bool) -> bytes:
    """Return the field to add to the logged WriteRequestPB. `failures` must be in row order."""
    fields = []
    for failure in failures:
        status = varint_field(1, failure.code) + bytes_field(2, failure.reason.encode())
        fields.append(bytes_field(2, varint_field(1, failure.number) + bytes_field(2, status)))     # per_row_errors
    for row, cells in values.items():
        fields.append(bytes_field(2001, _row_cells(row, cells)))
    return bytes_field(2002, b"".join(fields) + varint_field(2002, is_aborted))


def cells_of(row: pb.RowCellsPB) -> Cells:
    return tuple([(cell.column, cell.value if cell.HasField("value") else None) for cell in row.cells])


def _row_cells(row: int, cells: Cells) -> bytes:
    """Encode a RowCellsPB."""
    fields = [varint_field(1, row)]
    for column, value in cells:
        fields.append(bytes_field(2, varint_field(1, column) + (b"" if value is None else bytes_field(2, value))))
    return b"".join(fields)
