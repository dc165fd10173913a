"""Compares the columns, ranges and rows of two tables: `table compare`.

- Between two rounds, a standby has exactly the rows of its stored checkpoint (following.py, table/changes/rounds.py).
  So the standby and its state are read at one snapshot, and the source at that state's checkpoint. Both may be in use.
- Rows are compared by their number and their hash, which do not depend on the hash partitioning.
"""
import datetime
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from kudu_storage.client.admin.internal_tables import STATE_TABLE
from kudu_storage.client.admin.soft_deletion import is_soft_deleted, warn_if_soft_deleted
from kudu_storage.client.admin.table_copy import require_same_columns
from kudu_storage.client.backup.copy_state import StateRow
from kudu_storage.client.backup.copy_target import COPY_AGAIN
from kudu_storage.client.backup.definition import all_mutable
from kudu_storage.client.backup.rows import RowCount
from kudu_storage.client.backup.snapshots import Snapshot, take_snapshots
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.change_feed import is_ancient
from kudu_storage.client.cluster.table_scan import TableScan
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, ScanSpec
from kudu_storage.common.hybrid_time import to_datetime
from kudu_storage.errors import (
    CheckpointExpired,
    InvalidArgument,
    KuduInvalidArgument,
    KuduNotAuthorized,
    KuduNotFound,
    KuduNotSupported,
)
from kudu_storage.table.changes.checkpoints import Bounds, position_of
from kudu_storage.table.row_digest import RowDigest
lazy from kudu_storage.client.client import Client, Table

_LOOK_EVERY_S: Final = 0.05     # half of a copy's pause between rounds


@dataclass(frozen=True, slots=True)
class Comparison:
    """The outcome. `time` is that of the source's snapshot, and `rows` counts the source's rows that were read."""

    time: datetime.datetime
    is_standby: bool
    rows: int
    differences: list[str]


@dataclass(frozen=True, slots=True)
class _Side:
    """One of the tables, and the hybrid time at which it is read."""

    client: "(Client)"
    snapshot: Snapshot
    timestamp: int

    @classmethod
    def now(cls, table: Table, timeout_s: float, *others: Table) -> _Side:
        """Return the table at a time after all acknowledged writes to it and to the `others`."""
        client = table.client
        snapshot = client.run(take_snapshots(client.cluster, [one.info for one in (table, *others)], timeout_s))[0]
        return cls(client, snapshot, snapshot.timestamp)

    @property
    def ranges(self) -> set[Bounds]:
        return set(self.snapshot.definition.ranges().values())

    async def digest_of(self, bounds: Bounds | None, count: RowCount) -> RowDigest:
        """Read one range, or all."""
        snapshot, digest = self.snapshot, RowDigest()
        spec = ScanSpec(snapshot.table.client_schema, read_mode=AT_SNAPSHOT, snapshot=self.timestamp, by_key=True,
                        schema_time=snapshot.timestamp, cache_blocks=False, timeout_s=snapshot.timeout_s)
        scan = TableScan(snapshot.cluster, snapshot.table, spec, interleaved=True, tablets=[
            tablet for tablet in snapshot.tablets if bounds in (None, tablet.partition.range_bounds)])
        try:
            while (block := await scan.next_batch()) is not None:
                digest = digest.plus(block)
                count.add(len(block))
        except (KuduInvalidArgument, KuduNotFound) as error:
            if is_ancient(error):
                raise CheckpointExpired(
                    f"the history of table {snapshot.table.name!r} no longer reaches back to "
                    f"{to_datetime(self.timestamp):%Y-%m-%dT%H:%M:%SZ}",
                    advice=f"a longer history; for a standby that is this far behind, {COPY_AGAIN}") from None
            error.advice = "the comparison again, if a column or range was dropped meanwhile"
            raise
        finally:
            await scan.close()
        return digest


def compare_tables(source: Table, target: Table, timeout_s: float, count: RowCount, *, latest: bool) -> Comparison:
    """Compare a standby at its checkpoint. Another table, or any with `latest`, is compared as both are now.

    Raises ClusterError or CheckpointExpired.
    """
    if source.id == target.id:
        raise InvalidArgument(f"the two tables are the same one, with ID {source.id}", advice="--dst_table")
    at_checkpoint = None if latest else _at_checkpoint(source, target, timeout_s)
    sides = at_checkpoint or (_Side.now(source, timeout_s), _Side.now(target, timeout_s))
    differences = list(_differences(*sides, count))
    if at_checkpoint is None:
        target.client.run(warn_if_soft_deleted(target.client.cluster, target.info, timeout_s))
    elif target.client.run(is_soft_deleted(target.client.cluster, target.info, timeout_s)):
        differences.append(f"The target is soft-deleted, and will be purged unless it is recalled by ID {target.id}.")
    for side in sides:
        side.client.run(side.snapshot.confirmed("comparison"))
    return Comparison(to_datetime(sides[0].timestamp), at_checkpoint is not None, count.rows, differences)


def _at_checkpoint(source: Table, target: Table, timeout_s: float) -> tuple[_Side, _Side] | None:
    """Wait for a moment between two rounds of the copy. Returns None if the target does not follow the source."""
    try:
        if not target.client.table_exists(STATE_TABLE):
            return None
    except KuduNotAuthorized as error:      # the target may be a standby, whose lag must not go unnoticed
        error.advice = f"--latest, which needs no checkpoint, or the privilege select on {STATE_TABLE}"
        raise
    row, states, deadline = StateRow(target, timeout_s), target.client.table(STATE_TABLE), time.monotonic() + timeout_s
    while True:
        standby = _Side.now(target, timeout_s, states)
        state = row.stored(at=standby.timestamp)
        if state is None or state.source_id != source.id:
            return None
        if state.checkpoint is None:
            obstacle = "has not finished its first snapshot"
        elif (position := position_of(state.checkpoint)).until:
            obstacle = "has applied only a part of a round of changes"
        else:
            original = _Side.now(source, timeout_s)
            if (original.snapshot.table.schema == position.schema
                    and original.snapshot.definition.ranges() == position.tablets):
                return replace(original, timestamp=position.timestamp), standby
            obstacle = "lacks a change of the source's columns or ranges"
        if time.monotonic() > deadline:
            raise statuses.cluster_error(
                statuses.TIMED_OUT, f"table {target.name!r} cannot be compared at its checkpoint: it {obstacle}",
                advice="run `table copy --follow` until it has caught up, or --latest")
        time.sleep(_LOOK_EVERY_S)


def _differences(source: _Side, target: _Side, count: RowCount) -> Iterator[str]:
    original, copy = source.snapshot.table, target.snapshot.table
    try:
        require_same_columns(all_mutable(original.schema), all_mutable(copy.schema))
    except KuduNotSupported as error:
        yield f"The rows were not compared: {error.detail.removeprefix(f'{error.status}: ')}"
        return
    rules = original.partition_schema
    ranges: list[Bounds | None] = [None]
    if rules.range_columns != copy.partition_schema.range_columns:
        yield "The tables have different range partition columns."
    elif source.ranges != target.ranges:
        for one in sorted(source.ranges ^ target.ranges):
            which = "source" if one in source.ranges else "target"
            yield f"Only the {which} has the range {rules.describe_range(*one)}."
    elif len(source.ranges) > 1:
        ranges = [*sorted(source.ranges)]
    for bounds in ranges:
        wanted = source.client.run(source.digest_of(bounds, count))
        found = target.client.run(target.digest_of(bounds, RowCount()))
        where = "" if bounds is None else f" in the range {rules.describe_range(*bounds)}"
        if wanted.rows != found.rows:
            yield f"The source has {wanted.rows} rows{where}, and the target has {found.rows}."
        elif wanted != found:
            yield f"Both tables have {wanted.rows} rows{where}, but their values differ."
