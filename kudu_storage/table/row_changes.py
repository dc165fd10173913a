"""Deletes and updates by predicate, as ordinary operations on the keys that a scan at one snapshot finds. Pure.

C1  All arguments are checked before the first row is read, so a mistake changes nothing.
C2  The operations are DELETE_IGNORE and UPDATE_IGNORE. A row that is deleted meanwhile is no error, and stays deleted.
C3  UPDATE_IGNORE would also ignore a change of an immutable column, so that is refused here.
"""
from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from kudu_storage._native.columns.arrow import ArrowStream
from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage._native.columns.picked_rows import extended_rows
from kudu_storage._native.rows.request import RowBatch
from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument, KuduStorageError, RowErrors, WrongType
from kudu_storage.schema.cell_rules import fitting_value
from kudu_storage.schema.row_codec import RowOp
from kudu_storage.schema.schema import Schema
from kudu_storage.table.operations import WriteOperation
from kudu_storage.table.outcomes import WriteReport
from kudu_storage.table.predicates import Predicates, predicates_in

# New values are repeated for each row, so blocks of keys are cut into parts with about so many bytes of them.
_VALUE_BYTES_MAX: Final = MIB


class RowChange:
    """One call of `delete_where()` or `update_where()`. Scan for `key_names`, write `frame()`, and `add()` its report.

    Attributes:
        kind: The operation, as `apply_arrow()` names it.
        row_count: The rows of the reports so far.
    """

    def __init__(self, schema: Schema, where: Predicates, values: ColumnBlock | None) -> None:
        self.key_names = schema.primary_keys()
        self.predicates = list(predicates_in(where))
        if not self.predicates:
            raise InvalidArgument("no predicate was given, so all rows would match",
                                  advice=f"table[{self.key_names[0]!r}].is_not_null(), if that is intended")
        self.kind = "delete_ignore" if values is None else "update_ignore"
        self.row_count = 0
        self._values = values
        self._schema = schema.project([*self.key_names, *(() if values is None else values.schema.names)])

    @classmethod
    def deleting(cls, schema: Schema, where: Predicates) -> RowChange:
        return cls(schema, where, None)

    @classmethod
    def updating(cls, schema: Schema, where: Predicates, values: Mapping[str, Any]) -> RowChange:
        return cls(schema, where, _new_values(schema, values))

    def frame(self, keys: Iterable[ColumnBlock]) -> ArrowStream:
        """Return the rows of the operations. It takes the blocks of keys one at a time."""
        return ArrowStream(self._schema, self._rows(keys), strings_as_binary=True)

    def _rows(self, keys: Iterable[ColumnBlock]) -> Iterator[ColumnBlock]:
        if (values := self._values) is None:
            yield from keys
            return
        step = 1 + _VALUE_BYTES_MAX // (values.cell_bytes + 4 * len(values.schema))
        for block in keys:
            for first in range(0, len(block), step):
                yield extended_rows(block, first, min(step, len(block) - first), values, self._schema)

    def add(self, report: WriteReport) -> int:
        """Count the rows of a frame, and return `row_count`. Raises RowErrors if some were rejected."""
        self.row_count += report.rows
        if report.refused:
            raise RowErrors(report.errors, report.refused)
        return self.row_count

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Let the errors within say that the call is not atomic."""
        try:
            yield
        except KuduStorageError as error:
            if not isinstance(error, InvalidArgument) or self.row_count:
                verb = "deleted" if self._values is None else "updated"
                error.intact = f"some of the matching rows may be {verb}, and the call can be repeated for the others"
            raise


def _new_values(schema: Schema, values: Mapping[str, Any]) -> ColumnBlock:
    """Return the values as one row. They are converted and checked as those of a single UPDATE are."""
    if not isinstance(values, Mapping):
        raise WrongType(f"the new values must be a dict by column name, not {values!r:.80}")
    if not values:
        raise InvalidArgument("no column to update was given")
    for name in values:
        if not isinstance(name, str) or (position := schema.find(name)) is None:
            raise InvalidArgument(f"no column named {name!r}", advice=f"one of {', '.join(schema.names)}")
        if schema.columns[position].is_key:
            raise InvalidArgument(f"cannot update {name!r}, because it is part of the primary key",
                                  advice="insert the rows under their new keys, and delete the old ones")
        if schema.columns[position].immutable:
            raise InvalidArgument(f"cannot update the immutable column {name!r}")
    RowBatch(schema).add(RowOp.UPDATE, WriteOperation(RowOp.UPDATE, schema, values).values)
    columns = schema.project(list(values))
    return ColumnBlock.from_tuples(columns, [[fitting_value(column, values[column.name]) for column in columns]])
