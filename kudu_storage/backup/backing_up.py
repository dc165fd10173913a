"""Writes a backup of a table: a snapshot, or the changes since the newest backup.

 B1  The table has the same columns and tablets before and after the backup's time is chosen. Kudu gives DDL no
     timestamp, so only then are they known to be those of the snapshot.
 B2  Servers match a scan's columns by name. A backup is discarded if a name may have meant another column meanwhile.
     The schemas before and after show that for one alteration, but a second one may have undone the first.
 B3  Memory holds a few row groups, however large the table is.
 B4  A diff scan does not show lost operations. So the tablets are compared with the previous backup's applied points
     before they are read, and with the new ones afterwards.
"""
from __future__ import annotations

import asyncio
import datetime
import logging
import os
from collections.abc import Mapping, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.backup import layout
from kudu_storage.backup.chains import Backups, StoredBackup, backups_in, newest_chain, open_backup
from kudu_storage.backup.copy_state import STATE_TABLE
from kudu_storage.backup.definition import Definition, definition_of, schema_version_of
from kudu_storage.backup.manifest import FileSum
from kudu_storage.backup.metadata import Metadata
from kudu_storage.backup.parts import ROW_GROUP_BYTES, PartWriter
from kudu_storage.backup.rows import Progress, RowCount
from kudu_storage.backup.staging import staging_in
from kudu_storage.changes.iterator import positive_seconds
from kudu_storage.changes.rounds import WHY_DIVERGED, diff_schema, newest_column_id
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.change_feed import is_ancient
from kudu_storage.client.cluster.change_watch import ChangeWatch
from kudu_storage.client.cluster.deadlines import Deadline
from kudu_storage.client.cluster.metrics import Metrics
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, ScanSpec, TabletScan
from kudu_storage.client.cluster.vanished_tablets import vanished_tablets
from kudu_storage.common.hybrid_time import from_micros, to_micros
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.errors import (
    CheckpointExpired,
    ClusterError,
    CorruptionError,
    HistoryDiverged,
    KuduInvalidArgument,
    KuduNotFound,
)
from kudu_storage.process.extras import import_pyarrow

if TYPE_CHECKING:
    from kudu_storage.client.cluster.cluster import Cluster
    from kudu_storage.client.cluster.tables import TableInfo
    from kudu_storage.client.cluster.tablets import Tablet
    from kudu_storage.client.table import Table

_TABLETS_AT_ONCE: Final = 4
_BATCH_BYTES: Final = ROW_GROUP_BYTES // 2
_TRY_FULL: Final = "--full, which begins a new chain of backups"
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup that was written.

    Attributes:
        path: Its directory.
        time: The time of the table's snapshot that restoring it gives.
        since: The time of the backup that it continues, or None for a full backup.
        rows: The number of its rows: all rows of the table, or those that were changed or deleted.
    """

    path: Path
    time: datetime.datetime
    since: datetime.datetime | None
    rows: int


def backup_table(table: Table, directory: str | os.PathLike[str], *, full: bool = False, timeout: float = 60.0,
                 progress: Progress | None = None) -> Backup:
    """Back up a table while it is in use. If the directory has a backup of it, only the changes since then are written.

    Args:
        table: The table. Its current schema is backed up, even if it was opened before an alteration.
        directory: The root of the backups, which may hold those of other tables too. It is created if necessary.
        full: Write all rows, even if there is an earlier backup.
        timeout: The timeout for each request to the cluster, in seconds.
        progress: A function that is called now and then with the number of rows written so far. It must not use
            the client.

    Raises:
        CheckpointExpired: The previous backup is older than the table's history. Pass `full=True`.
        HistoryDiverged: The table has lost writes that the previous backup has. Pass `full=True`.
        InvalidArgument: `directory` is a URL.
        CorruptionError: An earlier backup that this one would depend on is missing or corrupt.
        DirectoryLocked: Another backup of the table is being written to the directory.
        DiskError: The backup could not be written. Nothing of it is left.
        KuduBadStatus: The table could not be read. Or meanwhile a column or range was dropped or renamed, or the table
            was altered more than once.
        MissingExtra: pyarrow is not installed.
    """
    import_pyarrow()
    client, root, timeout_s = table.client, layout.root_of(directory), positive_seconds(timeout, "timeout")
    with staging_in(root, table.id) as staging:
        earlier = backups_in(root, table.id).get(table.id, {})
        # The checkpoints of copies are a few rows, whose history is too short for a chain.
        chain = [] if full or not earlier or table.name == STATE_TABLE else _chain(earlier)
        highest_column_id = _highest_column_id(earlier)
        snapshot = client.run(_Snapshot.take(client.cluster, table.info, timeout_s))
        _require_later(snapshot.to_ms, earlier)
        if chain and not client.run(snapshot.allows_diff_scans(highest_column_id)):
            _log.warning("writing a full backup: the newest column of table %r was dropped, after which a diff scan "
                         "can crash the tablet servers of Apache Kudu; add any nullable column to get incremental "
                         "backups again", snapshot.table.name)
            chain = []
        count = RowCount(progress)
        with ThreadPoolExecutor(_TABLETS_AT_ONCE, "kudu backup") as threads:
            parts, applied = client.run(_Parts(snapshot, chain, staging.path, threads, count).write())
        from_ms = chain[-1].metadata.to_ms if chain else 0
        path = staging.publish(Metadata(from_ms, snapshot.to_ms, snapshot.definition), parts,
                               max(highest_column_id, newest_column_id(snapshot.table.schema)), applied)
    return Backup(path, layout.time_of(snapshot.to_ms), layout.time_of(from_ms) if from_ms else None, count.rows)


def _chain(earlier: Backups) -> list[StoredBackup]:
    """Return the newest backup's chain, after checking that it has all its files."""
    try:
        return newest_chain(earlier)
    except CorruptionError as error:
        error.advice = _TRY_FULL
        raise


def _highest_column_id(earlier: Backups) -> int:
    """Return the highest column ID that the readable backups have seen."""
    highest = -1
    for to_ms in sorted(earlier, reverse=True):
        with suppress(CorruptionError):
            backup = open_backup(earlier[to_ms])
            highest = max(highest, newest_column_id(backup.metadata.definition.table.schema))
            if backup.manifest is not None:
                return max(highest, backup.manifest.highest_column_id)
    return highest


def _require_later(to_ms: int, earlier: Backups) -> None:
    if earlier and to_ms <= max(earlier):
        raise statuses.cluster_error(
            statuses.ILLEGAL_STATE, f"the cluster's time, {layout.time_text(to_ms)}, is not after that of the newest "
            f"backup, {layout.time_text(max(earlier))}", advice="check the servers' clocks, or use another directory")


def _timestamp(ms: int) -> int:
    return from_micros(ms * 1000)


@dataclass(frozen=True, slots=True)
class _Snapshot:
    """A table at the time of a backup."""

    cluster: Cluster
    definition: Definition
    schema_version: int         # read before the definition
    tablets: Sequence[Tablet]
    to_ms: int
    timeout_s: float

    @property
    def table(self) -> TableInfo:
        return self.definition.table

    @classmethod
    async def take(cls, cluster: Cluster, table: TableInfo, timeout_s: float) -> _Snapshot:
        """Choose a time after all acknowledged writes, and describe the table as it is then (B1)."""
        deadline = Deadline(timeout_s)
        while True:
            version = await schema_version_of(cluster, table, deadline)
            await cluster.catalog.until_altered(table.id, deadline)
            before = await cluster.locations.map_of(table, deadline, newer_than=asyncio.get_running_loop().time())
            to_ms = await _next_millisecond(cluster, before.tablets, deadline)
            found = await definition_of(cluster, table, timeout_s)
            if found.table.schema == before.table.schema and found.tablets.keys() == {one.id for one in before.tablets}:
                return cls(cluster, found, version, before.tablets, to_ms, timeout_s)
            await deadline.pause("the table keeps being altered", f"backing up table {table.name}")

    async def allows_diff_scans(self, highest_column_id: int) -> bool:
        """Whether no server would take a dropped column for IS_DELETED, as those of Apache Kudu do."""
        return (highest_column_id <= newest_column_id(self.table.schema)
                or await ChangeWatch(self.cluster, self.table).is_ours(self.tablets, self.timeout_s))

    async def require_unaltered(self) -> None:
        """Raise KuduAborted if a column or a tablet of the snapshot may have been renamed or dropped (B2)."""
        await self.cluster.catalog.until_altered(self.table.id, Deadline(self.timeout_s))
        now = await definition_of(self.cluster, self.table, self.timeout_s)
        if not ({(column.id, column.name) for column in self.table.schema}
                <= {(column.id, column.name) for column in now.table.schema}
                and self.definition.tablets.keys() <= now.tablets.keys()):
            change = f"a column or range of table {self.table.name!r} was dropped or renamed"
        elif await schema_version_of(self.cluster, self.table, Deadline(self.timeout_s)) > self.schema_version + 1:
            change = f"table {self.table.name!r} was altered more than once"
        else:
            return
        raise statuses.cluster_error(statuses.ABORTED, f"{change} during the backup",
                                     intact="earlier backups are unchanged", advice="the backup again")


async def _next_millisecond(cluster: Cluster, tablets: Sequence[Tablet], deadline: Deadline) -> int:
    """Return the whole millisecond after all leaders' clocks, as the format needs it, once a server has reached it."""
    to_ms = to_micros(await cluster.leaders_now(tablets, deadline)) // 1000 + 1
    while await cluster.leaders_now(tablets, deadline) < _timestamp(to_ms):
        await deadline.pause("the server's clock is behind that of another", "choosing the time of the backup")
    return to_ms


@dataclass(frozen=True, slots=True)
class _Parts:
    """Writes one part for each tablet that has rows or changes."""

    snapshot: _Snapshot
    chain: Sequence[StoredBackup]       # that the backup continues; empty for a full one
    directory: Path
    threads: Executor
    count: RowCount
    written: dict[str, FileSum] = field(default_factory=dict)

    @property
    def previous(self) -> Metadata | None:
        return self.chain[-1].metadata if self.chain else None

    async def write(self) -> tuple[dict[str, FileSum], dict[str, AppliedPoint]]:
        """Return the parts by name, and the tablets' applied points."""
        waiting = iter(self.snapshot.tablets)

        async def take_tablets() -> None:
            for tablet in waiting:
                await self._write_tablet(tablet)

        tasks: list[asyncio.Task[None]] = []
        try:
            applied = await self._continued_points()
            tasks = [asyncio.create_task(take_tablets()) for _ in range(_TABLETS_AT_ONCE)]
            await asyncio.gather(*tasks)
            await self._points_after(applied, "this backup", "the backup again")
        except (KuduInvalidArgument, KuduNotFound) as error:
            if is_ancient(error):
                raise self._expired(error) from None
            await self.snapshot.require_unaltered()
            raise
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        await self.snapshot.require_unaltered()
        return self.written, applied

    async def _continued_points(self) -> dict[str, AppliedPoint]:
        """Return the tablets' points, after checking that their changes can continue the chain (B4)."""
        snapshot, previous = self.snapshot, self.previous
        if previous is None:
            return await self._points_after({}, "", "")
        which, manifest = f"the backup of {layout.time_text(previous.to_ms)}", self.chain[-1].manifest
        advice = f"{_TRY_FULL}. Keep the earlier ones, which may have the only copy of those writes"
        added = snapshot.definition.tablets.keys() - previous.definition.tablets.keys()
        if revived := {one for backup in self.chain for one in added & backup.metadata.definition.tablets.keys()}:
            raise HistoryDiverged(f"tablet {min(revived)} of table {snapshot.table.name!r} was dropped before {which} "
                                  f"and exists again, {WHY_DIVERGED}", advice=advice)
        vanished = await vanished_tablets(snapshot.cluster, snapshot.table, [previous.definition.ranges()],
                                          _timestamp(previous.to_ms), snapshot.definition.ranges(), snapshot.timeout_s)
        if vanished.lost:
            raise HistoryDiverged(f"the master has no record of tablet {vanished.lost[0]} of table "
                                  f"{snapshot.table.name!r}, which {which} has, {WHY_DIVERGED}", advice=advice)
        applied = await self._points_after({} if manifest is None else manifest.applied, which, advice)
        for tablet_id in vanished.replaced:
            _log.warning("tablet %s of table %r was replaced by an empty one, so this backup lacks its rows; restore "
                         "with --at %s to get them", tablet_id, snapshot.table.name, layout.time_text(previous.to_ms))
        return applied

    async def _points_after(self, seen: Mapping[str, AppliedPoint], which: str, advice: str) -> dict[str, AppliedPoint]:
        """Return points that cover the snapshot. Raises HistoryDiverged unless those of the backup `which` hold."""
        snapshot = self.snapshot
        checked = await ChangeWatch(snapshot.cluster, snapshot.table).check(
            snapshot.tablets, seen, 0, _timestamp(snapshot.to_ms), snapshot.timeout_s)
        if checked.diverged:
            raise HistoryDiverged(f"tablet {min(checked.diverged)} of table {snapshot.table.name!r} has lost writes "
                                  f"that {which} has, {WHY_DIVERGED}", advice=advice)
        return checked.applied

    def _expired(self, error: ClusterError) -> CheckpointExpired:
        longer = "a longer history (--tablet_history_max_age_sec, or the table's kudu.table.history_max_age_sec)"
        if self.previous is None:
            return CheckpointExpired(f"the backup took longer than the table's history is kept ({error.detail})",
                                     advice=longer)
        return CheckpointExpired(
            f"the previous backup, of {layout.time_text(self.previous.to_ms)}, is older than the table's history, so "
            "some changes since then are no longer known",
            advice=f"{_TRY_FULL}; then more frequent backups or {longer}")

    async def _write_tablet(self, tablet: Tablet) -> None:
        snapshot, schema = self.snapshot, self.snapshot.table.client_schema
        spec = ScanSpec(schema, read_mode=AT_SNAPSHOT, snapshot=_timestamp(snapshot.to_ms), cache_blocks=False,
                        batch_bytes=_BATCH_BYTES, timeout_s=snapshot.timeout_s)
        if self.previous is not None and tablet.id in self.previous.definition.tablets:
            spec = replace(spec, columns=diff_schema(schema), since=_timestamp(self.previous.to_ms))
        elif await self._write_part(tablet, spec):
            return
        await self._write_part(tablet, replace(spec, by_key=True))

    async def _write_part(self, tablet: Tablet, spec: ScanSpec) -> bool:
        """Write a tablet's part. Returns False, and leaves no part, if an unordered scan failed midway.

        Such a scan is faster than one in key order, but cannot continue at another replica.
        """
        snapshot, loop = self.snapshot, asyncio.get_running_loop()
        path = self.directory / layout.part_name(tablet.number, tablet.id)
        scan = TabletScan(snapshot.cluster, snapshot.table, tablet, spec, Metrics(), set())
        writer = PartWriter(path, snapshot.table.schema, incremental=self.previous is not None)
        rows, writing = 0, None
        try:
            while blocks := await _next_row_group(scan):        # while the one before is written
                if writing is not None:
                    await writing
                writing = loop.run_in_executor(self.threads, writer.write, blocks)
                rows += (added := sum(map(len, blocks)))
                self.count.add(added)
            if writing is not None:
                await writing
                self.written[path.name] = await loop.run_in_executor(self.threads, writer.finish)
            return True
        except ClusterError:
            if spec.by_key or scan.server is None:
                raise
        finally:
            if writing is not None:
                writing.cancel()
            writer.close()
            await scan.close()
        path.unlink(missing_ok=True)
        self.count.add(-rows)
        return False


async def _next_row_group(scan: TabletScan) -> list[ColumnBlock]:
    blocks, size_bytes = [], 0
    while size_bytes < ROW_GROUP_BYTES and (block := await scan.next_batch()) is not None:
        blocks.append(block)
        size_bytes += block.cell_bytes + 4 * len(block) * sum(column.type.is_binary for column in block.schema)
    return blocks
