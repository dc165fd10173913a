"""Writes backups of tables: a snapshot, or the changes since the newest backup.

 B1  Of several tables, no backup appears before all are written. They then appear one after the other.
 B2  Memory holds a few row groups, however large the table is.
 B3  A diff scan does not show lost operations. So the tablets are compared with the previous backup's applied points
     before they are read, and with the new ones afterwards.
"""
from __future__ import annotations

import asyncio
import datetime
import logging
import os
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.backup import layout
from kudu_storage.backup.chains import Backups, StoredBackup, backups_in, entries_of, newest_chain, open_backup
from kudu_storage.backup.copy_state import STATE_TABLE
from kudu_storage.backup.manifest import FileSum, Manifest
from kudu_storage.backup.metadata import Metadata, encode_metadata
from kudu_storage.backup.parts import ROW_GROUP_BYTES, PartWriter
from kudu_storage.backup.rows import Progress, RowCount
from kudu_storage.backup.snapshots import Snapshot, take_snapshots
from kudu_storage.backup.staging import Staging, staging_in
from kudu_storage.changes.iterator import positive_seconds
from kudu_storage.changes.rounds import WHY_DIVERGED, diff_schema, newest_column_id
from kudu_storage.client.cluster import statuses
from kudu_storage.client.cluster.change_feed import is_ancient
from kudu_storage.client.cluster.change_watch import ChangeWatch
from kudu_storage.client.cluster.metrics import Metrics
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, ScanSpec, TabletScan
from kudu_storage.client.cluster.vanished_tablets import vanished_tablets
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.errors import (
    CheckpointExpired,
    ClusterError,
    CorruptionError,
    HistoryDiverged,
    InvalidArgument,
    KuduInvalidArgument,
    KuduNotFound,
)
from kudu_storage.object_stores.paths import Location, root_of
from kudu_storage.process.extras import import_pyarrow

if TYPE_CHECKING:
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
        path: Its directory. In a remote store it is not a `Path`, and `str()` gives its address without credentials.
        time: The time of the table's snapshot that restoring it gives.
        since: The time of the backup that it continues, or None for a full backup.
        rows: The number of its rows: all rows of the table, or those that were changed or deleted.
    """

    path: Location
    time: datetime.datetime
    since: datetime.datetime | None
    rows: int


def backup_table(table: Table, directory: str | os.PathLike[str], *, full: bool = False, timeout: float = 60.0,
                 progress: Progress | None = None) -> Backup:
    """Back up a table while it is in use. If the directory has a backup of it, only the changes since then are written.

    Args:
        table: The table. Its current schema is backed up, even if it was opened before an alteration.
        directory: The root of the backups, which may hold those of other tables too. It is created if necessary.
            It may be a string that begins with `s3://`, `gs://` or `hdfs://`.
        full: Write all rows, even if there is an earlier backup.
        timeout: The timeout for each request to the cluster, in seconds.
        progress: A function that is called now and then with the number of rows written so far. It must not use
            the client.

    Raises:
        CheckpointExpired: The previous backup is older than the table's history. Pass `full=True`.
        HistoryDiverged: The table has lost writes that the previous backup has. Pass `full=True`.
        InvalidArgument: `directory` is an unsupported address.
        CorruptionError: An earlier backup that this one would depend on is missing or corrupt.
        DirectoryLocked: Another backup of the table is being written to the directory.
        DiskError: The backup could not be written. No incomplete backup is visible.
        KuduBadStatus: The table could not be read. Or meanwhile a column or range was dropped or renamed, or the table
            was altered more than once.
        MissingExtra: pyarrow is not installed.
    """
    return backup_tables([table], directory, full=full, timeout=timeout, progress=progress)[0]


def backup_tables(tables: Iterable[Table], directory: str | os.PathLike[str], *, full: bool = False,
                  timeout: float = 60.0, progress: Progress | None = None) -> list[Backup]:
    """Back up several tables of one client as of the same time, and return their backups in that order.

    Each table continues its own chain. If one cannot be read, none gets a backup. The other arguments and the errors
    are those of backup_table().
    """
    import_pyarrow()
    tables = list(tables)
    if not tables or len({table.id for table in tables}) < len(tables):
        raise InvalidArgument("a backup needs at least one table, and each table only once")
    client, timeout_s = tables[0].client, positive_seconds(timeout, "timeout")
    if any(table.client is not client for table in tables):
        raise InvalidArgument("the tables of one backup must have been opened by the same client")
    root, count = root_of(directory), RowCount(progress)
    with ExitStack() as stack:
        stagings = [stack.enter_context(staging_in(root, table.id)) for table in tables]
        threads = stack.enter_context(ThreadPoolExecutor(_TABLETS_AT_ONCE, "kudu backup"))
        pasts = [_Past.read(root, table, full=full) for table in tables]
        snapshots = client.run(take_snapshots(client.cluster, [table.info for table in tables], timeout_s))
        writers = []
        for staging, past, snapshot in zip(stagings, pasts, snapshots, strict=True):
            chain = client.run(past.chain_before(snapshot))
            writers.append(_Writer(snapshot, chain, past.highest_column_id, staging, threads, count))
        for writer in writers:
            client.run(writer.write())
        return [writer.publish() for writer in writers]     # B1


@dataclass(frozen=True, slots=True)
class _Past:
    """What a new backup must know of the table's earlier ones."""

    backups: Backups
    chain: Sequence[StoredBackup]
    highest_column_id: int

    @classmethod
    def read(cls, root: Location, table: Table, *, full: bool) -> _Past:
        earlier = backups_in(root, table.id).get(table.id, {}) if root.is_dir() else {}
        # The checkpoints of copies are a few rows, whose history is too short for a chain.
        chain = [] if full or not earlier or table.name == STATE_TABLE else _chain(earlier)
        return cls(earlier, chain, _highest_column_id(earlier))

    async def chain_before(self, snapshot: Snapshot) -> Sequence[StoredBackup]:
        """Return the chain that the snapshot's backup continues, which is empty for a full one."""
        _require_later(snapshot.to_ms, self.backups)
        if self.chain and not await snapshot.allows_diff_scans(self.highest_column_id):
            _log.warning("writing a full backup: the newest column of table %r was dropped, after which a diff scan "
                         "can crash the tablet servers of Apache Kudu; add any nullable column to get incremental "
                         "backups again", snapshot.table.name)
            return []
        return self.chain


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


class _Writer:
    """Writes the backup of one table, with a part for each tablet that has rows or changes."""

    def __init__(self, snapshot: Snapshot, chain: Sequence[StoredBackup], highest_column_id: int, staging: Staging,
                 threads: Executor, count: RowCount) -> None:
        self.snapshot, self.chain, self.threads, self.count = snapshot, chain, threads, count
        self.previous = chain[-1].metadata if chain else None
        self._highest_column_id = max(highest_column_id, newest_column_id(snapshot.table.schema))
        self._staging = staging
        self._directory = staging.begin(snapshot.table.name, snapshot.to_ms)
        self._applied: dict[str, AppliedPoint] = {}
        self._rows: dict[str, int] = {}         # of the tablets that are done, by ID
        self._sums: dict[str, FileSum] = {}     # of those that have a part

    async def write(self) -> None:
        """Write the parts. If a range expires meanwhile, go on with the other tablets (backup/snapshots.B3)."""
        while True:
            try:
                await self._write_remaining()
            except (KuduInvalidArgument, KuduNotFound) as error:
                if is_ancient(error):
                    raise self._expired(error) from None
                if (remaining := await self.snapshot.confirmed("backup")) is self.snapshot:
                    raise
                self.snapshot = remaining
            else:
                self.snapshot = await self.snapshot.confirmed("backup")
                return

    def publish(self) -> Backup:
        """Make the written backup visible."""
        snapshot, from_ms = self.snapshot, 0 if self.previous is None else self.previous.to_ms
        parts = {layout.part_name(tablet.number, tablet.id): self._sums[tablet.id] for tablet in snapshot.tablets
                 if tablet.id in self._sums}
        for name, path in entries_of(self._directory).items():
            if name.endswith(layout.OUR_PART_SUFFIX) and name not in parts:     # its range has expired
                path.unlink()
        if self.chain:      # without a lock, it may have been deleted meanwhile
            open_backup(self.chain[-1].path)
        metadata = encode_metadata(Metadata(from_ms, snapshot.to_ms, snapshot.definition))
        manifest = Manifest.of(
            snapshot.table, {layout.METADATA: FileSum().extended(metadata), **parts}, self._highest_column_id,
            {one: point for one, point in self._applied.items() if one in snapshot.definition.tablets})
        return Backup(self._staging.publish(parts, metadata, manifest.encode()), layout.time_of(snapshot.to_ms),
                      layout.time_of(from_ms) if from_ms else None, sum(self._rows[one.id] for one in snapshot.tablets))

    async def _write_remaining(self) -> None:
        waiting = (tablet for tablet in self.snapshot.tablets if tablet.id not in self._rows)

        async def take_tablets() -> None:
            for tablet in waiting:
                await self._write_tablet(tablet)

        self._applied = self._applied or await self._continued_points()
        tasks = [asyncio.create_task(take_tablets()) for _ in range(_TABLETS_AT_ONCE)]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        await self._points_after(self._applied, "this backup", "the backup again")

    async def _continued_points(self) -> dict[str, AppliedPoint]:
        """Return the tablets' points, after checking that their changes can continue the chain (B3)."""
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
                                          layout.timestamp_of(previous.to_ms), snapshot.definition.ranges(),
                                          snapshot.timeout_s)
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
            snapshot.tablets, seen, 0, snapshot.timestamp, snapshot.timeout_s)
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
            f"some changes of {self.snapshot.table.name!r} since then are no longer known",
            advice=f"{_TRY_FULL}; then more frequent backups or {longer}")

    async def _write_tablet(self, tablet: Tablet) -> None:
        snapshot, schema = self.snapshot, self.snapshot.table.client_schema
        spec = ScanSpec(schema, read_mode=AT_SNAPSHOT, snapshot=snapshot.timestamp, cache_blocks=False,
                        batch_bytes=_BATCH_BYTES, timeout_s=snapshot.timeout_s)
        if self.previous is not None and tablet.id in self.previous.definition.tablets:
            spec = replace(spec, columns=diff_schema(schema), since=layout.timestamp_of(self.previous.to_ms))
        elif await self._write_part(tablet, spec):
            return
        await self._write_part(tablet, replace(spec, by_key=True))

    async def _write_part(self, tablet: Tablet, spec: ScanSpec) -> bool:
        """Write a tablet's part. Returns False if an unordered scan failed midway.

        Such a scan is faster than one in key order, but cannot continue at another replica.
        """
        snapshot, loop = self.snapshot, asyncio.get_running_loop()
        path = self._directory / layout.part_name(tablet.number, tablet.id)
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
                self._sums[tablet.id] = await loop.run_in_executor(self.threads, writer.finish)
            self._rows[tablet.id] = rows
            return True
        except ClusterError:
            if spec.by_key or scan.server is None:
                raise
        finally:
            if writing is not None:
                writing.cancel()
            if tablet.id not in self._rows:
                self.count.rows -= rows
            writer.close()
            await scan.close()
        return False


async def _next_row_group(scan: TabletScan) -> list[ColumnBlock]:
    blocks, size_bytes = [], 0
    while size_bytes < ROW_GROUP_BYTES and (block := await scan.next_batch()) is not None:
        blocks.append(block)
        size_bytes += block.cell_bytes + 4 * len(block) * sum(column.type.is_binary for column in block.schema)
    return blocks
