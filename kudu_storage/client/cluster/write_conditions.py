"""What a batch asks of its tablets' leaders beyond Kudu's row operations. Pure."""
from __future__ import annotations

from dataclasses import dataclass, field

from kudu_storage._native.rows.router import RoutedRows
from kudu_storage.table.conditions import Condition
from kudu_storage.table.wire_conditions import conditions_field


@dataclass(slots=True)
class BatchConditions:
    """The conditions of a batch's operations by position, and whether it is atomic."""

    by_position: dict[int, Condition] = field(default_factory=dict)
    is_atomic: bool = False

    def request_field(self, part: RoutedRows) -> bytes:
        """Return what the WriteRequestPB for one tablet's operations must add, if anything."""
        given = self.by_position
        own = {row: given[position] for row, position in enumerate(part.positions_in_batch())
               if position in given} if given else {}
        return conditions_field(own, self.is_atomic)
