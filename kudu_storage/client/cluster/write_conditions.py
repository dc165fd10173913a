"""What a batch asks of its tablets' leaders beyond Kudu's row operations. Pure."""
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from kudu_storage._native.rows import RoutedRows, RowBatch
from kudu_storage.common.protos import pb
from kudu_storage.table.conditions import expected_rows_in
from kudu_storage.table.wire_conditions import commit_field, conditions_field, expected_rows_field

CONDITIONAL_WRITES: Final = pb.WriteConditionsPB.CONDITIONAL_WRITES
_EXPECTED_ROWS: Final = pb.WriteConditionsPB.EXPECTED_ROWS
_TRANSACTIONS: Final = pb.WriteConditionsPB.TRANSACTIONS


class Extra(NamedTuple):
    """What the WriteRequestPB for one tablet's operations adds, and the feature flags that it then requires."""

    field: bytes = b""
    flags: tuple[int, ...] = ()


@dataclass(slots=True)
class BatchConditions:
    """The Conditions of a batch's operations, and whether it is atomic. Expected rows need `batch`."""

    by_position: dict[int, Any] = field(default_factory=dict)
    is_atomic: bool = False
    batch: RowBatch | None = None
    commit: tuple[int, int] | None = None       # the snapshot and the holder of a transaction

    def extra(self, part: RoutedRows, lacking: frozenset[int] = frozenset()) -> Extra:
        """Expected rows take the form that a server can check which lacks these flags. Apache Kudu gets none."""
        if self.commit is not None:
            return Extra(commit_field(*self.commit), (CONDITIONAL_WRITES, _TRANSACTIONS))
        given = self.by_position
        if (expected := expected_rows_in(given)) is None:
            own = {row: given[position] for row, position in enumerate(part.positions_in_batch())
                   if position in given} if given else {}
        elif CONDITIONAL_WRITES in lacking:
            return Extra()
        else:
            assert self.batch is not None
            expected = expected.at(self.batch, part.positions_in_batch())
            if _EXPECTED_ROWS not in lacking:
                return Extra(expected_rows_field(expected), (CONDITIONAL_WRITES, _EXPECTED_ROWS))
            own = expected.one_by_one(self.batch.client_schema)
        return Extra(added := conditions_field(own, self.is_atomic), (CONDITIONAL_WRITES,) if added else ())
