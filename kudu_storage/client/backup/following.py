"""Keeps a table in step with another one, by applying that table's change stream: `table copy --follow`.

- Each checkpoint is stored after the events before it are applied, and before any later one is. Applying events again
  does no harm, so a run may end at any moment.
- The columns that an alteration leads to are stored before it is sent, so the next run can tell if it was applied.
- A table is taken as a target only if it is empty, or an earlier run has copied the same source into it.
- Once it has begun, a run outlasts any failure that may pass, by resuming from the stored checkpoint.
- A run takes over only when it begins, so one that was superseded during an outage does not come back.
- A run ends if the source has lost rows other than by a delete or a dropped range, before it changes the target, which
  may have their only copy.
- The target's applied points are checked and renewed after its writes, and stored with each checkpoint. The writes are
  repeated if a term has begun meanwhile, because the new points would hide that the new leader lacks them.
- A backup can take the place of the first snapshot. Its rows get the source's current columns, as they would from a
  scan at the backup's time, and the stream continues from that time.
- The target's properties are checked before and after each round. A version column or an active range policy means that
  it has taken over, and ends the run. A paused policy keeps ranges at least as long as the source's. It has no `keep`
  while that would drop ranges which the source holds without an active policy.
"""
import datetime
import logging
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kudu_storage._native.rows import ArrowStream, ColumnBlock
from kudu_storage.client.admin.policy_copy import carry_policy, has_active_policy, longer_retention, would_drop
from kudu_storage.client.admin.ranges.policy import KEEP, PAUSED, UNIT
from kudu_storage.client.admin.table_copy import CopySettings, hash_levels, key_range, require_same_columns
from kudu_storage.client.backup.chains import StoredBackup, newest_chain
from kudu_storage.client.backup.continuing import backups_of_table, checkpoint_after, require_history
from kudu_storage.client.backup.copy_columns import attribute_steps, column_steps, paired, recognized
from kudu_storage.client.backup.copy_state import CopyState, StateRow, announce_target
from kudu_storage.client.backup.copy_target import COPY_AGAIN, TargetCheck, TargetDiverged
from kudu_storage.client.backup.definition import (
    Step,
    add_range_step,
    all_mutable,
    alter,
    create_like,
    definition_of,
    open_table,
)
from kudu_storage.client.backup.encryption import NO_KEYS, Keys
from kudu_storage.client.backup.replaying import Replay
from kudu_storage.client.backup.rows import RowCount, write_all
from kudu_storage.client.change_stream import refusing_replaced_tablets
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.common.limits import MIB
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.common.protos import pb
from kudu_storage.errors import CheckpointExpired, ClusterError, HistoryDiverged, KuduNotFound
from kudu_storage.fs.object_stores.paths import root_of
from kudu_storage.schema.coverage import ranges_overlap
from kudu_storage.schema.schema import Schema
from kudu_storage.table.changes.checkpoints import Checkpoint
from kudu_storage.table.changes.events import Deleted, RangeAdded, RangeDropped, SchemaChanged, Upserted
from kudu_storage.table.column_settings import TTL, VERSION_COLUMN
lazy from kudu_storage.client.client import Client, Table
lazy from kudu_storage.client.cluster.tables import TableInfo
lazy from kudu_storage.table.changes.checkpoints import Bounds
lazy from kudu_storage.table.changes.events import Event

# The errors that another attempt would only repeat.
_FINAL: Final = frozenset({statuses.NOT_FOUND, statuses.NOT_SUPPORTED, statuses.INVALID_ARGUMENT, statuses.CORRUPTION,
                           statuses.ALREADY_PRESENT, statuses.CONFIGURATION_ERROR})
_EVERYTHING: Final = (b"", b"")     # as the bounds of a range
_RETRY_S: Final = 1.0
_log = logging.getLogger(__name__)
# The pause after each round of changes, which bounds the rate of checkpoints that the target's cluster must store.
_ROUND_PAUSE_S: Final = 0.1
# Written rows are kept until the next check of the target, which is due at this size.
_UNCHECKED_BYTES_MAX: Final = 16 * MIB


class Follower:
    """One run. Other threads may read its attributes, and call stop().

    Attributes:
        copied_until: The time of the source's snapshot that the target has reached. None during the first snapshot.
        count: The rows that this run has written or deleted.
        trouble: The failure that it is trying to get past.
    """

    def __init__(self, source: Client, table_name: str, target: Client, target_name: str, settings: CopySettings,
                 timeout_s: float, backups: str | None = None, keys: Keys = NO_KEYS) -> None:
        self._source, self._table_name, self._target, self._target_name = source, table_name, target, target_name
        self._settings, self.timeout_s, self._backups, self._keys = settings, timeout_s, backups, keys
        self._stopping = threading.Event()
        self._target_id: str | None = None      # once the run has begun
        self._generation = 0                    # likewise
        self._resumed_row: StateRow | None = None       # once the current attempt has found the target intact
        self.copied_until: datetime.datetime | None = None
        self.count = RowCount()
        self.trouble: ClusterError | None = None

    def stop(self) -> None:
        """Make run() return after the next event."""
        self._stopping.set()

    def run(self) -> None:
        """Copy changes until stop(). Raises ClusterError, CheckpointExpired or HistoryDiverged."""
        while not self._stopping.is_set():
            try:
                self.follow_once()
            except TargetDiverged:
                # After a physical restore of its cluster, the target may still fit the state that is stored there.
                # A state without the target's points would fit any target.
                if self._resumed_row is None or not self._resumed_row.has_all_points:
                    raise
            except HistoryDiverged as error:
                error.intact = f"table {self._target_name!r} still has the lost rows, and may be their only copy"
                error.advice = f"copy what the source needs back with `table copy`; then {COPY_AGAIN}"
                raise
            except CheckpointExpired as error:
                if self._resumed_row is not None:       # otherwise it is about the backup
                    error.advice = f"a longer history; then {COPY_AGAIN}"
                raise
            except ClusterError as error:
                is_final = error.code in _FINAL or statuses.is_denial(error)
                # An alteration that was sent twice may have been refused because it had succeeded.
                if self._target_id is None or (is_final and not error.repeated):
                    raise
                self.trouble = error
                self._stopping.wait(_RETRY_S)

    def follow_once(self) -> None:
        """Resume from the stored checkpoint, and copy changes until stop() or the first error."""
        self._resumed_row = None
        table = self._open_target()
        row = StateRow(table, self.timeout_s, self._generation)
        if self._generation:
            row.require_own()   # A run that was superseded must not come back.
        state = row.stored()
        source = self._open_source(state)
        state = state or self._first_state(source, table, row)
        _require_no_active_policy(table)
        _require_no_version_column(table)
        chain = self._verified_chain(source) if state.checkpoint is None else []
        if not self._generation:
            row.take_over()     # only after the checks, so that a mistyped command does not end a good run
        state = replace(row.stored() or state, source_name=self._table_name)
        table = open_table(self._target, table.name, self.timeout_s, table.id)
        target = _Target(table, source, row, state, self.timeout_s, self.count)
        self._target_id, self._generation, self._resumed_row = table.id, row.generation, row
        if chain and target.state.checkpoint is None:
            target.load(chain)
        since = target.state.checkpoint
        self.copied_until = None if since is None else since.time
        # The target may have the only copy of a lost tablet's rows.
        with refusing_replaced_tablets(source.changes(since, timeout=self.timeout_s)) as events:
            for event in events:
                target.apply(event)
                if isinstance(event, Checkpoint) and event.time != self.copied_until:
                    self.copied_until, self.trouble = event.time, None
                    self._stopping.wait(_ROUND_PAUSE_S)
                elif isinstance(event, Upserted | Deleted):
                    self.trouble = None
                if self._stopping.is_set():
                    return

    def _verified_chain(self, source: Table) -> list[StoredBackup]:
        """Return the backups to begin with, if the run was given any."""
        if self._backups is None:
            return []
        import_pyarrow()
        chain = newest_chain(backups_of_table(root_of(self._backups), source), self._keys)
        require_history(source, chain[-1], self.timeout_s)
        for backup in chain:
            backup.verify()
        return chain

    def _open_target(self) -> Table:
        target, name = self._target, self._target_name
        try:
            return open_table(target, name, self.timeout_s, self._target_id)
        except KuduNotFound:
            if self._target_id is not None or not self._settings.create:
                raise statuses.cluster_error(statuses.NOT_FOUND, f"Table {name} does not exist in the destination "
                                                                 "cluster.") from None
        found = self._source.run(definition_of(self._source.cluster, self._source.table(self._table_name).info,
                                               self.timeout_s))
        wanted = replace(found.table, name=name, schema=all_mutable(found.table.schema),
                         num_replicas=self._settings.num_replicas or found.table.num_replicas)
        partitions = found.partitions(self._settings.buckets)
        announce_target(target, name, found.table, wanted.num_replicas, self.timeout_s)
        return target.table_from(target.run(create_like(target.cluster, wanted, partitions, self.timeout_s)))

    def _open_source(self, state: CopyState | None) -> Table:
        """Open the source. It may have been renamed since the target began to follow it."""
        source, name = self._source, self._table_name
        if state is None:
            return source.table(name)
        try:
            found = open_table(source, name, self.timeout_s, state.source_id)
        except KuduNotFound:
            raise statuses.cluster_error(
                statuses.NOT_FOUND, f"table {self._target_name!r} is a copy of table {state.source_name!r} "
                f"with ID {state.source_id}, which was dropped or is in another cluster",
                advice="another --dst_table, or drop the copy") from None
        if self._target_id is None and name != found.name and (name != state.source_name or source.table_exists(name)):
            raise statuses.cluster_error(
                statuses.ALREADY_PRESENT, f"table {self._target_name!r} is a copy of another table than {name!r}, "
                f"which is now named {found.name!r}", advice="that name, another --dst_table, or drop the copy")
        return found

    def _first_state(self, source: Table, target: Table, row: StateRow) -> CopyState:
        """Check a table that has not been a target before."""
        if source.id == target.id:
            raise statuses.cluster_error(statuses.ALREADY_PRESENT, "Destination table is the same as the source table.",
                                         advice="--dst_table")
        if (columns := row.announced_columns(source.id)) is None:
            require_same_columns(all_mutable(source.schema), all_mutable(target.schema))
            columns = paired(source.schema, target.schema)
        if source.info.partition_schema.range_columns != target.info.partition_schema.range_columns:
            raise statuses.cluster_error(statuses.NOT_SUPPORTED, f"table {target.name!r} has other range partition "
                                                                 "columns than the source, so it cannot get its ranges")
        if _has_rows(target):
            raise statuses.cluster_error(
                statuses.ALREADY_PRESENT, f"table {target.name!r} has rows, and --follow did not copy them",
                advice="an empty table, or a --dst_table that does not exist yet")
        if UNIT not in target.info.extra_configs:
            self._target.run(carry_policy(self._target.cluster, source.info, target.info, self.timeout_s, paused=True))
        if source.version_column is not None and target.version_column is None:
            _log.warning("table %r has no version column while it follows its source. Before applications write to it, "
                         "set %s to %r with `table set_extra_config`", target.name, VERSION_COLUMN,
                         source.version_column)
        if (ttl := source.info.extra_configs.get(TTL)) and TTL not in target.info.extra_configs:
            _log.warning("table %r gets its deletes from its source. Before applications write to it, set %s to %r "
                         "with `table set_extra_config`", target.name, TTL, ttl)
        return CopyState(source.id, self._table_name, columns)


def _require_no_active_policy(target: Table) -> None:
    if has_active_policy(target.info):
        raise statuses.cluster_error(
            statuses.NOT_SUPPORTED, f"table {target.name!r} has an active range policy, but must get its ranges from "
            "the source", advice=f"unless it has taken over, `table set_extra_config` with {PAUSED} true")


def _require_no_version_column(target: Table) -> None:
    if target.version_column is not None:
        raise statuses.cluster_error(
            statuses.NOT_SUPPORTED, f"table {target.name!r} has a version column, so it would ignore changes of the "
            "source that do not raise a row's version",
            advice=f"unless it has taken over, `table set_extra_config` with {VERSION_COLUMN} ''")


def _reopened(table: Table, timeout_s: float) -> Table:
    """Unlike open_table(), this does not wait for an alteration."""
    async def fetch() -> TableInfo:
        return await table.client.cluster.open_table(table.name, Deadline(timeout_s), table_id=table.id)

    return table.client.table_from(table.client.run(fetch()))


def _has_rows(table: Table) -> bool:
    return table.scan(limit=1).set_read_mode("snapshot").count() > 0


@dataclass(frozen=True, slots=True)
class _Blocks:
    """Rows as an Arrow stream that can be read repeatedly, and whose text need not be UTF-8."""

    columns: Schema
    blocks: Sequence[ColumnBlock]

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return ArrowStream(self.columns, self.blocks, strings_as_binary=True).__arrow_c_stream__()


class _Target:
    """Applies events to the target table. Its methods raise ClusterError and HistoryDiverged."""

    def __init__(self, table: Table, source: Table, row: StateRow, state: CopyState, timeout_s: float,
                 count: RowCount) -> None:
        self._client, self._table, self._row, self._timeout_s, self._count = table.client, table, row, timeout_s, count
        self._source = source
        self.state = state
        self._check = TargetCheck(table.client.cluster, table.info, timeout_s)
        # A first snapshot starts over, so what the target has lost of it does not matter.
        self._tablets = {} if state.checkpoint is None else dict(state.target_tablets)
        self._unchecked: list[tuple[object, str]] = []       # writes since those points
        self._unchecked_bytes = 0
        self._require_intact()
        self._store(self._with_current_columns(state))

    def apply(self, event: Event) -> None:
        if isinstance(event, Checkpoint):
            if self.state.checkpoint is None or event.timestamp != self.state.checkpoint.timestamp:
                self._require_intact()
            self._check_properties()
            self._store(replace(self.state, checkpoint=event))
            return
        self._row.require_own()
        if self._unchecked and not isinstance(event, Upserted | Deleted):       # they could not be repeated after DDL
            self._check_writes()
        match event:
            case Upserted(rows):
                self._write(rows.schema, rows.blocks, "upsert")
            case Deleted(keys):
                self._write(keys.schema, keys.blocks, "delete_ignore")
            case SchemaChanged(schema, previous):
                if previous is None:
                    self._prepare_for_snapshot()
                self._alter_columns(schema)
            case RangeDropped():
                self._drop_ranges(event.encoded)
            case RangeAdded():
                self._add_range(event)

    def load(self, chain: Sequence[StoredBackup]) -> None:
        """Apply a chain of backups as the first snapshot."""
        source, stored = self._source.info, chain[-1].metadata.definition
        replay = Replay(chain, source.schema)
        self.apply(SchemaChanged(source.schema, None, source.name))
        for bounds in sorted(set(stored.ranges().values())):
            self.apply(RangeAdded(bounds, stored.table.partition_schema))
        for backup in chain:
            for rows, kind in ((replay.deletes(backup), "delete_ignore"), (replay.upserts(backup), "upsert")):
                for piece, size_bytes in rows.pieces():
                    self._row.require_own()
                    self._write_stream(piece, size_bytes, kind)
        self.apply(checkpoint_after(chain[-1], source.schema))

    def _check_properties(self) -> None:
        """End the run if the target has taken over, and keep its paused policy from dropping ranges too early."""
        target = _reopened(self._table, self._timeout_s)
        _require_no_active_policy(target)
        _require_no_version_column(target)
        configs, withheld = target.info.extra_configs, self.state.withheld_policy
        if KEEP in configs:
            withheld = self._match_retention(target, configs)
        elif withheld:
            withheld = self._match_retention(target, {**configs, **withheld}) if UNIT in configs else {}
        self.state = replace(self.state, withheld_policy=withheld)

    def _match_retention(self, target: Table, policy: Mapping[str, str]) -> Mapping[str, str]:
        """Give the target this policy, as far as it keeps what the source does. Returns what is withheld."""
        source, withheld = _reopened(self._source, self._timeout_s).info, {}
        wanted = {UNIT: policy[UNIT], KEEP: policy[KEEP], **longer_retention(source, policy)}
        if wanted[KEEP] and not has_active_policy(source) \
                and would_drop({**policy, **wanted}, target.info, self._ranges_within(target, _EVERYTHING)):
            withheld, wanted = wanted, {**wanted, KEEP: ""}
        if any(target.info.extra_configs.get(name, "") != value for name, value in wanted.items()):
            self._store(replace(self.state, withheld_policy=withheld or self.state.withheld_policy))
            self._client.run(alter(self._client.cluster, target.info, pb.AlterTableRequestPB(new_extra_configs=wanted),
                                   self._timeout_s))
            _log.warning("the range policy of table %r now has %s, to keep the ranges that its source keeps",
                         target.name, f"{KEEP}={wanted[KEEP]}" if wanted[KEEP] else f"no {KEEP}")
        return withheld

    def _store(self, state: CopyState) -> None:
        state = replace(state, target_tablets=self._tablets)
        self._row.store(state)
        self.state = state

    def _write(self, schema: Schema, blocks: Sequence[ColumnBlock], kind: str) -> None:
        self._write_stream(_Blocks(schema, blocks), sum(block.cell_bytes for block in blocks), kind)

    def _write_stream(self, stream: object, size_bytes: int, kind: str) -> None:
        """Write an Arrow stream that can be read again."""
        self._send(stream, kind, self._count)
        self._unchecked.append((stream, kind))
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes >= _UNCHECKED_BYTES_MAX:
            self._check_writes()

    def _send(self, stream: object, kind: str, count: RowCount) -> None:
        write_all(self._client, self._table.info, stream, kind, self._timeout_s, count)

    # -- losses --------------------------------------------------------------------------------------------------------
    def _check_writes(self) -> None:
        """Check the target's applied points, and renew them so that they cover all writes so far."""
        while True:
            self._tablets, has_new_term = self._client.run(self._check.tablets(self._tablets))
            if not (has_new_term and self._unchecked):
                break
            for write in self._unchecked:
                self._row.require_own()
                self._send(*write, RowCount())
        self._unchecked, self._unchecked_bytes = [], 0

    def _require_intact(self) -> None:
        self._check_writes()
        self._client.run(self._check.require_not_deleted())

    def _alter(self, steps: list[Step]) -> None:
        if steps:
            self._table = self._client.table_from(self._client.run(alter(
                self._client.cluster, self._table.info, pb.AlterTableRequestPB(alter_schema_steps=steps),
                self._timeout_s)))

    # -- columns -------------------------------------------------------------------------------------------------------
    def _with_current_columns(self, state: CopyState) -> CopyState:
        columns = recognized(self._table.schema, state.columns, state.altered_columns)
        if columns is None:
            raise statuses.cluster_error(
                statuses.NOT_SUPPORTED, f"table {self._table.name!r} was altered by something other than --follow: it "
                f"has the columns {self._table.schema.names}, and was left with {[one.name for one in state.columns]}",
                advice="undo a rename or an added column; otherwise drop the table and copy it again")
        return replace(state, columns=columns, altered_columns=())

    def _alter_columns(self, source: Schema) -> None:
        steps, altered = column_steps(self.state.columns, source)
        if steps:
            # The next run can then tell whether it was applied.
            self._store(replace(self.state, altered_columns=altered))
            self._alter(steps)
            self._store(self._with_current_columns(self.state))
        self._alter(attribute_steps(self._table.schema, source))

    # -- ranges --------------------------------------------------------------------------------------------------------
    def _prepare_for_snapshot(self) -> None:
        """Remove the rows of an unfinished snapshot, and the ranges that the source lacks."""
        if _has_rows(self._table):
            self._drop_ranges(_EVERYTHING)
            return
        wanted = self._ranges_within(self._source, _EVERYTHING)
        for bounds in self._ranges_within(self._table, _EVERYTHING):
            if bounds not in wanted:
                self._drop_ranges(bounds)

    def _ranges_within(self, table: Table, bounds: Bounds) -> list[Bounds]:
        """Return a table's ranges that overlap these bounds."""
        return sorted(set(self._tablets_within(table, bounds).values()))

    def _tablets_within(self, table: Table, bounds: Bounds) -> dict[str, Bounds]:
        ranges = table.client.run(definition_of(table.client.cluster, table.info, self._timeout_s)).ranges()
        return {tablet_id: own for tablet_id, own in ranges.items() if ranges_overlap(own, bounds)}

    def _drop_ranges(self, bounds: Bounds) -> None:
        table = self._table
        if not table.info.partition_schema.range_columns:       # it has no range to drop
            keys = table.scan(columns=table.schema.primary_keys()).set_fault_tolerant()
            for block in keys.blocks():
                self._write(keys.schema, [block], "delete_ignore")
            return
        steps, dropped = [], self._tablets_within(table, bounds)
        if dropped:     # stored first, or the next run would take them for lost
            self._tablets = {one: point for one, point in self._tablets.items() if one not in dropped}
            self._store(self.state)
        for start, end in sorted(set(dropped.values())):
            steps.append(Step(type=pb.AlterTableRequestPB.DROP_RANGE_PARTITION))
            key_range(table.info, start, end).put(table.info.client_schema, steps[-1].drop_range_partition.range_bounds)
        self._alter(steps)

    def _add_range(self, added: RangeAdded) -> None:
        if (present := self._ranges_within(self._table, added.encoded)) == [added.encoded]:
            return
        if present:     # the target was created with other ranges, which are empty
            self._drop_ranges(added.encoded)
        table, hashing = self._table.info, added.hash_dimensions
        is_usual = hashing == self._source.info.partition_schema.hash_dimensions
        self._alter([add_range_step(table, replace(
            key_range(table, *added.encoded),
            hashed=None if is_usual else hash_levels(table, hashing)))])
        self._check_writes()        # which gets the new tablets' points
