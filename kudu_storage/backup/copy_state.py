"""Where `table copy --follow` has got to. It is a row of a table in the target's cluster, so any machine can resume.

The row's key is the target's ID and a generation. Each run takes over by inserting the next generation and deleting
the older ones. It then only updates its own row, so it notices when another run has taken over.
"""
from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Final

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.backup.copy_columns import CopiedColumn
from kudu_storage.backup.definition import open_table
from kudu_storage.changes.checkpoints import Checkpoint
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.partitioning import Partitions
from kudu_storage.common.schema import ColumnSchema, Schema
from kudu_storage.common.types import BY_NAME
from kudu_storage.errors import BadFormat, ClusterError, KuduNotFound, LimitExceeded
from kudu_storage.table.result import ScanResult

if TYPE_CHECKING:
    from kudu_storage.client.client import Client
    from kudu_storage.client.table import Table

STATE_TABLE: Final = "kudu_storage_copies"
# The state grows with the source's tablets, and only one row is written atomically, so it is spread over several cells.
_CELL_BYTES: Final = 64_000
_CELLS: Final = 16
_SCHEMA: Final = Schema((
    ColumnSchema("table_id", BY_NAME["STRING"], is_key=True), ColumnSchema("generation", BY_NAME["INT64"], is_key=True),
    ColumnSchema("table_name", BY_NAME["STRING"]), ColumnSchema("copied_until", BY_NAME["UNIXTIME_MICROS"], True),
    *(ColumnSchema(f"state_{number}", BY_NAME["STRING"]) for number in range(_CELLS))))


@dataclass(frozen=True, slots=True)
class CopyState:
    """What a run needs to resume.

    Attributes:
        columns: The target's columns.
        altered_columns: Its columns after an alteration that may or may not have been applied.
        checkpoint: The source's last checkpoint, or None until the first snapshot is copied.
    """

    source_id: str
    columns: Sequence[CopiedColumn]
    altered_columns: Sequence[CopiedColumn] = ()
    checkpoint: Checkpoint | None = None


class StateRow:
    """The state of one target table. Its methods raise ClusterError."""

    def __init__(self, target: Table, timeout_s: float) -> None:
        self._target, self._timeout_s = target, timeout_s
        self._table = _state_table(target.client, target.num_replicas, timeout_s)
        # A snapshot waits for a new leader to have all that the old one acknowledged.
        scan = self._table.scan(self._table["table_id"] == target.id).set_read_mode("snapshot")
        self._found = sorted(scan.set_timeout_ms(int(timeout_s * 1000)).read_all_tuples())
        self._key = (target.id, self._found[-1][1] + 1 if self._found else 1)

    def stored(self) -> CopyState | None:
        """Return the state that the last run left, or None if there was no run. Raises CorruptionError."""
        if not self._found:
            return None
        try:
            fields = json.loads("".join(self._found[-1][-_CELLS:]))
            return CopyState(fields["source_id"], *([CopiedColumn(**column) for column in fields[name]]
                                                    for name in ("columns", "altered_columns")),
                             fields["checkpoint"] and Checkpoint(fields["checkpoint"]))
        except (ValueError, LookupError, TypeError) as error:
            raise BadFormat(f"the state of table {self._target.name!r} in {STATE_TABLE} is corrupt: {error}",
                            advice=f"drop {self._target.name!r}, to copy it from the start") from None

    def take_over(self, state: CopyState) -> None:
        """Make this run the one that writes to the target."""
        self._write("insert", [self._row(state)])
        if self._found:
            self._write("delete_ignore", [row[:2] for row in self._found])

    def store(self, state: CopyState) -> None:
        self._write("update", [self._row(state)])

    def require_own(self) -> None:
        """Raise if another run has taken over."""
        self._write("update", [(*self._key, self._target.name)])

    def _row(self, state: CopyState) -> tuple[Any, ...]:
        text = json.dumps({"source_id": state.source_id, "columns": list(map(asdict, state.columns)),
                           "altered_columns": list(map(asdict, state.altered_columns)), "checkpoint": state.checkpoint})
        if len(text) > _CELLS * _CELL_BYTES:
            raise LimitExceeded(f"the source has too many tablets: its checkpoint takes {len(text)} bytes")
        return (*self._key, self._target.name, None if state.checkpoint is None else state.checkpoint.time,
                *(text[number * _CELL_BYTES:(number + 1) * _CELL_BYTES] for number in range(_CELLS)))

    def _write(self, kind: str, rows: Sequence[tuple[Any, ...]]) -> None:
        """Write rows that have the table's first columns."""
        columns = Schema(_SCHEMA.columns[:len(rows[0])])
        data = ScanResult(columns, [ColumnBlock.from_tuples(columns, rows)])
        if self._table.apply_arrow(data, kind, timeout=self._timeout_s).refused:
            raise statuses.cluster_error(statuses.ALREADY_PRESENT, "another `table copy --follow` has taken over table "
                                                                   f"{self._target.name!r}")


def _state_table(client: Client, num_replicas: int, timeout_s: float) -> Table:
    async def create() -> None:
        await client.cluster.catalog.create(
            STATE_TABLE, _SCHEMA, Partitions(range_columns=()), Deadline(timeout_s), num_replicas=num_replicas,
            comment="The checkpoints of `kudu-storage table copy --follow`.",
            extra_configs={"kudu.table.history_max_age_sec": "300"})    # its rows change several times a second

    try:
        table = open_table(client, STATE_TABLE, timeout_s)
    except KuduNotFound:
        try:
            client.run(create())
        except ClusterError as error:
            if error.code != statuses.ALREADY_PRESENT:
                raise
        table = open_table(client, STATE_TABLE, timeout_s)
    if table.schema.names != _SCHEMA.names:
        raise statuses.cluster_error(statuses.ALREADY_PRESENT, f"table {STATE_TABLE} is needed for checkpoints, but "
                                                               "has other columns", advice="rename it")
    return table
