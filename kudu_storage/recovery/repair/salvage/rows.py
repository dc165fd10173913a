"""What is known of one row, and what a logged write adds to that. Pure."""
from collections.abc import Collection
from typing import Any, Final, NamedTuple

from kudu_storage.schema.row_codec import RowOp

type Cells = dict[int | None, Any]      # values by column id


class Row(NamedTuple):
    """`is_live` is None if that is unknown. `cells` lacks the values that are unknown."""

    is_live: bool | None
    cells: Cells


DEAD: Final = Row(False, {})
UNKNOWN: Final = Row(None, {})


class Write(NamedTuple):
    """One row operation of a log.

    Attributes:
        given: The key and the cells that the client has set.
        defaults: The other cells of the row, if it is a new one.
        has_succeeded: Whether a COMMIT shows that it has changed the row. Otherwise the row's state decides.
        is_flushed: Whether the rowsets have that change.
    """

    op: RowOp
    given: Cells
    defaults: Cells
    has_succeeded: bool
    is_flushed: bool

    def applied_to(self, row: Row, immutable: Collection[int | None]) -> Row:
        """The row may already have this write and later ones, provided that those are applied again too."""
        op = self.op
        if op.is_delete:
            return DEAD
        if op.is_insert and (row.is_live is False or (self.has_succeeded and not op.is_upsert)):
            return Row(True, self.defaults | self.given)
        changed = {column: value for column, value in self.given.items() if column not in immutable}
        if op.is_update:
            return Row(self.has_succeeded or row.is_live, row.cells | changed)
        is_rejected = not op.is_upsert or (op is RowOp.UPSERT and not self.has_succeeded and changed != self.given)
        return Row(True, (row.cells if row.is_live else {}) | ({} if is_rejected else changed))
