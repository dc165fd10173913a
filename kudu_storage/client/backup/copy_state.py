"""Where `table copy --follow` has got to. It is a row of a table in the target's cluster, so any machine can resume.

The row's key is the target's ID and a generation. A run takes over by inserting the next generation, and only then
reads the state to resume from. A run that has stored its state looks for a later generation before it goes on. So
either the old run stops, or the new one sees its state.

A run that creates its target first announces that in a row of generation 0, whose key is the target's name. If it is
killed before it has stored a state, the next run recognizes the table by that row.
"""
import json
import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Final

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.admin.internal_tables import STATE_TABLE
from kudu_storage.client.backup.copy_columns import CopiedColumn
from kudu_storage.client.backup.definition import open_table
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.partitioning import Partitions
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.errors import (
    BadFormat,
    ClusterError,
    KuduInvalidArgument,
    KuduNotAuthorized,
    KuduNotFound,
    LimitExceeded,
)
from kudu_storage.schema.schema import ColumnSchema, Schema
from kudu_storage.schema.types import BY_NAME
from kudu_storage.table.changes.checkpoints import Checkpoint, applied_points_of, checkpoint_of, position_of
from kudu_storage.table.result import ScanResult
lazy from kudu_storage.client.client import Client, Table
lazy from kudu_storage.client.cluster.tables import TableInfo

# The state grows with the source's tablets, and only one row is written atomically, so it is spread over several cells.
_CELL_BYTES: Final = 64_000
_CELLS: Final = 16
_SCHEMA: Final = Schema((
    ColumnSchema("table_id", BY_NAME["STRING"], is_key=True), ColumnSchema("generation", BY_NAME["INT64"], is_key=True),
    ColumnSchema("table_name", BY_NAME["STRING"]), ColumnSchema("copied_until", BY_NAME["UNIXTIME_MICROS"], True),
    *(ColumnSchema(f"state_{number}", BY_NAME["STRING"]) for number in range(_CELLS))))
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class CopyState:
    """What a run needs to resume.

    Attributes:
        source_name: The name that the last run was given. The source may have been renamed since.
        columns: The target's columns.
        altered_columns: Its columns after an alteration that may or may not have been applied.
        checkpoint: The source's last checkpoint, or None until the first snapshot is copied.
        target_tablets: The target's tablets by ID, with points that cover what was copied up to the checkpoint.
        withheld_policy: The `unit` and `keep` of the target's range policy, while it has to do without `keep`.
    """

    source_id: str
    source_name: str
    columns: Sequence[CopiedColumn]
    altered_columns: Sequence[CopiedColumn] = ()
    checkpoint: Checkpoint | None = None
    target_tablets: Mapping[str, AppliedPoint] = field(default_factory=dict)
    withheld_policy: Mapping[str, str] = field(default_factory=dict)


def announce_target(client: Client, name: str, source: TableInfo, num_replicas: int, timeout_s: float) -> None:
    """Record that a table with the columns of `source` is about to be created. Raises ClusterError."""
    text = json.dumps({"source_id": source.id, "column_ids": [column.id for column in source.schema],
                       "columns": _described(source.schema)})
    if not _write(_state_table(client, num_replicas, timeout_s), "upsert",
                  [_row(_announcement_id(name), 0, name, None, text)], timeout_s):
        raise statuses.cluster_error(statuses.ABORTED, f"table {STATE_TABLE} has rejected a row")


def _announcement_id(name: str) -> str:
    return f"new table {name}"


def _described(schema: Schema) -> list[list[object]]:
    return [[one.name, one.type.name, one.nullable, one.is_key, one.precision, one.scale, one.length] for one in schema]


def _texts(state: CopyState) -> Iterator[tuple[str, str]]:
    """Yield ever shorter forms of a state, each with the tables whose applied points it lacks.

    The source's points go last, because they protect what may be the only copy of lost rows.
    """
    def text(checkpoint: Checkpoint | None, target_tablets: Mapping[str, AppliedPoint]) -> str:
        return json.dumps({"source_id": state.source_id, "source_name": state.source_name,
                           "columns": list(map(asdict, state.columns)),
                           "altered_columns": list(map(asdict, state.altered_columns)), "checkpoint": checkpoint,
                           "target_tablets": dict(target_tablets), "withheld_policy": dict(state.withheld_policy)},
                          separators=(",", ":"))

    yield text(state.checkpoint, state.target_tablets), ""
    yield text(state.checkpoint, {}), "the target"
    if state.checkpoint is not None:
        yield text(checkpoint_of(replace(position_of(state.checkpoint), applied={})), {}), "the source or the target"


class StateRow:
    """The state of one target table. Its methods raise ClusterError."""

    def __init__(self, target: Table, timeout_s: float, generation: int = 0) -> None:
        self._target, self._timeout_s = target, timeout_s
        self._table = _state_table(target.client, target.num_replicas, timeout_s)
        self.generation = generation       # that of this run, or 0 until it has taken over
        self.has_all_points = True         # whether each state that it has stored had room for them
        self._older: list[tuple[Any, ...]] = []     # the keys of earlier runs' rows

    def stored(self, at: int | None = None) -> CopyState | None:
        """Return the last state that any run has stored, or had stored at a hybrid time. Raises CorruptionError."""
        rows = self._rows(_SCHEMA.names, at=at)
        text = next((text for row in reversed(rows) if (text := "".join(row[-_CELLS:]))), None)
        if text is None:
            return None
        try:
            fields = json.loads(text)
            columns, altered = ([CopiedColumn(**column) for column in fields[name]]
                                for name in ("columns", "altered_columns"))
            return CopyState(fields["source_id"], fields["source_name"], columns, altered,
                             fields["checkpoint"] and Checkpoint(fields["checkpoint"]),
                             applied_points_of(fields.get("target_tablets", {})),
                             dict(fields.get("withheld_policy", {})))
        except (ValueError, LookupError, TypeError) as error:
            raise BadFormat(f"the state of table {self._target.name!r} in {STATE_TABLE} is corrupt: {error}",
                            advice=f"drop {self._target.name!r}, to copy it from the start") from None

    def announced_columns(self, source_id: str) -> list[CopiedColumn] | None:
        """Return the target's columns, if a run has announced a table like it for this source."""
        target = self._target
        for row in self._rows(_SCHEMA.names, _announcement_id(target.name)):
            with suppress(ValueError, LookupError, TypeError):      # the table is then checked like any other
                fields = json.loads("".join(row[-_CELLS:]))
                if fields["source_id"] == source_id and fields["columns"] == _described(target.schema):
                    return [CopiedColumn(column.name, one, column.id)
                            for column, one in zip(target.schema, fields["column_ids"], strict=True)]
        return None

    def take_over(self) -> None:
        """Make this run the one that writes to the target. Call stored() afterwards."""
        self._forget_dropped_namesakes()
        self._older = self._rows(_SCHEMA.primary_keys())
        self.generation = self._older[-1][1] + 1 if self._older else 1
        self._older.append((_announcement_id(self._target.name), 0))
        if not self._write("insert", [self._row(None, "")]):
            raise statuses.cluster_error(statuses.ABORTED, "another `table copy --follow` is starting on table "
                                                           f"{self._target.name!r}")

    def store(self, state: CopyState) -> None:
        """Store the state, without applied points if they do not fit. Raises if another run has taken over."""
        fitting = next((form for form in _texts(state) if len(form[0]) <= _CELLS * _CELL_BYTES), None)
        if fitting is None:
            raise LimitExceeded(f"the source has too many tablets: the copy's state would take more than "
                                f"{_CELLS * _CELL_BYTES} bytes")
        text, unprotected = fitting
        if unprotected and self.has_all_points:
            self.has_all_points = False
            _log.warning("table %r has too many tablets to store how far each has got, so the copy may not notice if "
                         "%s loses writes while the copy is interrupted", self._target.name, unprotected)
        is_stored = self._write("update", [self._row(state.checkpoint, text)])
        self.require_own()
        if not is_stored:
            raise statuses.cluster_error(statuses.ABORTED, f"table {STATE_TABLE} has rejected a checkpoint")
        if self._older:
            self._write("delete_ignore", self._older)
            self._older = []

    def require_own(self) -> None:
        """Raise if another run has taken over, or if the state was deleted to end the copy."""
        if not (keys := self._rows(_SCHEMA.primary_keys())):
            raise statuses.cluster_error(statuses.ALREADY_PRESENT, f"table {self._target.name!r} is no longer a "
                                                                   f"standby: its row in {STATE_TABLE} is gone")
        if keys[-1] != (self._target.id, self.generation):
            raise statuses.cluster_error(statuses.ALREADY_PRESENT, "another `table copy --follow` has taken over table "
                                                                   f"{self._target.name!r}")

    def _forget_dropped_namesakes(self) -> None:
        """Delete the rows of dropped targets that had this one's name, whose times would look like a growing lag."""
        target = self._target
        scan = self._table.scan([self._table["table_name"] == target.name, self._table["generation"] > 0],
                                _SCHEMA.primary_keys())
        for key in scan.set_timeout_ms(int(self._timeout_s * 1000)).read_all_tuples():
            try:
                open_table(target.client, target.name, self._timeout_s, key[0])
            except KuduNotFound:
                self._write("delete_ignore", [key])
            except KuduNotAuthorized:       # it may be another user's table that was renamed
                continue

    def _rows(self, columns: Sequence[str], table_id: str | None = None,
              at: int | None = None) -> list[tuple[Any, ...]]:
        """Read the target's rows in key order. A snapshot has all acknowledged writes, even just after an election."""
        scan = self._table.scan(self._table["table_id"] == (table_id or self._target.id), columns).set_fault_tolerant()
        if at is not None:
            scan.set_snapshot(at)
        return scan.set_timeout_ms(int(self._timeout_s * 1000)).read_all_tuples()

    def _row(self, checkpoint: Checkpoint | None, text: str) -> tuple[Any, ...]:
        return _row(self._target.id, self.generation, self._target.name, checkpoint, text)

    def _write(self, kind: str, rows: Sequence[tuple[Any, ...]]) -> bool:
        return _write(self._table, kind, rows, self._timeout_s)


def _row(table_id: str, generation: int, name: str, checkpoint: Checkpoint | None, text: str) -> tuple[Any, ...]:
    return (table_id, generation, name, None if checkpoint is None else checkpoint.time,
            *(text[number * _CELL_BYTES:(number + 1) * _CELL_BYTES] for number in range(_CELLS)))


def _write(table: Table, kind: str, rows: Sequence[tuple[Any, ...]], timeout_s: float) -> bool:
    """Write rows that have the table's first columns. Returns whether all were accepted."""
    columns = Schema(_SCHEMA.columns[:len(rows[0])])
    data = ScanResult(columns, [ColumnBlock.from_tuples(columns, rows)])
    return not table.apply_arrow(data, kind, on_error="collect", timeout=timeout_s).refused


def _state_table(client: Client, target_replicas: int, timeout_s: float) -> Table:
    """Open or create the table. All copies share it, so it gets the cluster's default replication factor if it can."""
    async def create(num_replicas: int | None) -> None:
        await client.cluster.catalog.create(
            STATE_TABLE, _SCHEMA, Partitions(range_columns=()), Deadline(timeout_s), num_replicas=num_replicas,
            comment="The checkpoints of `kudu-storage table copy --follow`.",
            extra_configs={"kudu.table.history_max_age_sec": "300"})    # its rows change several times a second

    try:
        table = open_table(client, STATE_TABLE, timeout_s)
    except KuduNotFound:
        try:
            try:
                client.run(create(None))
            except KuduInvalidArgument:     # the cluster has too few tablet servers
                client.run(create(target_replicas))
        except ClusterError as error:
            if error.code != statuses.ALREADY_PRESENT:
                raise
        table = open_table(client, STATE_TABLE, timeout_s)
    if table.schema.names != _SCHEMA.names:
        raise statuses.cluster_error(statuses.ALREADY_PRESENT, f"table {STATE_TABLE} is needed for checkpoints, but "
                                                               "has other columns", advice="rename it")
    return table
