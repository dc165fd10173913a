"""Writes backups of tables: a snapshot, or the changes since the newest backup.

- Of several tables, no backup appears before all are written. They then appear one after the other.
- Memory holds a few row groups, however large the table is.
- The tablets' applied points are checked before the tablets are read (past.py), and again afterwards.
"""
import asyncio
import datetime
import logging
import os
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from typing import Final

from kudu_storage._native.rows import ColumnBlock
from kudu_storage.client.admin.internal_tables import STATE_TABLE
from kudu_storage.client.backup import layout
from kudu_storage.client.backup.chains import StoredBackup, backups_in, entries_of, open_backup
from kudu_storage.client.backup.encryption import Keys, has_encryption_flag, plaintext_refusal
from kudu_storage.client.backup.manifest import FileSum, Manifest, Summer
from kudu_storage.client.backup.metadata import Metadata, encode_metadata
from kudu_storage.client.backup.parts import ROW_GROUP_BYTES, PartWriter
from kudu_storage.client.backup.past import TRY_FULL, Past, check_points, continuation, require_plaintext
from kudu_storage.client.backup.rows import Progress, RowCount
from kudu_storage.client.backup.snapshots import Snapshot, take_snapshots
from kudu_storage.client.backup.staging import Staging, staging_in
from kudu_storage.client.cluster.change_feed import is_ancient
from kudu_storage.client.cluster.metrics import Metrics
from kudu_storage.client.cluster.tablet_scan import AT_SNAPSHOT, ScanSpec, TabletScan
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.background.tasks import shielded, start_task
from kudu_storage.common.opid import AppliedPoint
from kudu_storage.common.process.extras import import_pyarrow
from kudu_storage.errors import CheckpointExpired, ClusterError, InvalidArgument, KuduInvalidArgument, KuduNotFound
from kudu_storage.fs.files.key_providers import provider_of
from kudu_storage.fs.files.presence import is_dir
from kudu_storage.fs.object_stores.paths import Location, RemotePath, root_of
from kudu_storage.table.changes.iterator import positive_seconds
from kudu_storage.table.changes.rounds import diff_schema, newest_column_id
lazy from kudu_storage.client.client import Table
lazy from kudu_storage.client.cluster.tablets import Tablet

_TABLETS_AT_ONCE: Final = 4
_BATCH_BYTES: Final = ROW_GROUP_BYTES // 2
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
                 progress: Progress | None = None, key: bytes | None = None, allow_plaintext: bool = False) -> Backup:
    """Back up a table while it is in use. If the directory has a backup of it, only the changes since then are written.

    Args:
        table: The table. Its current schema is backed up, even if it was opened before an alteration.
        directory: The root of the backups, which may hold those of other tables too. It is created if necessary.
            It may be a string that begins with `s3://`, `gs://` or `hdfs://`.
        full: Write all rows, even if there is an earlier backup.
        timeout: The timeout for each request to the cluster, in seconds.
        progress: A function that is called now and then with the number of rows written so far. It must not use
            the client.
        key: Encrypt the backup under this key of 32 bytes. Kudu's job cannot read it then.
        allow_plaintext: Without a key, back up a table that is encrypted at rest, or whose last backup is encrypted.

    Raises:
        CheckpointExpired: The previous backup is older than the table's history. Pass `full=True`.
        HistoryDiverged: The table has lost writes that the previous backup has. Pass `full=True`.
        InvalidArgument: `directory` is an unsupported address, or there is a key and the previous backup is not
            encrypted; pass `full=True`. Or the backup needs a key or `allow_plaintext`.
        MissingKey: The previous backup is encrypted, and `key` is not its key.
        CorruptionError: An earlier backup that this one would depend on is missing or corrupt.
        DirectoryLocked: Another backup of the table is being written to the directory.
        DiskError: The backup could not be written. No incomplete backup is visible.
        KuduBadStatus: The table could not be read. Or meanwhile a column or range was dropped or renamed, or the table
            was altered more than once.
        MissingExtra: pyarrow is not installed.
    """
    return backup_tables([table], directory, full=full, timeout=timeout, progress=progress, key=key,
                         allow_plaintext=allow_plaintext)[0]


def backup_tables(tables: Iterable[Table], directory: str | os.PathLike[str], *, full: bool = False,
                  timeout: float = 60.0, progress: Progress | None = None, key: bytes | None = None,
                  allow_plaintext: bool = False) -> list[Backup]:
    """Back up several tables of one client as of the same time, and return their backups in that order.

    Each table continues its own chain. If one cannot be read, none gets a backup. The other arguments and the errors
    are those of backup_table().
    """
    return write_backups(tables, directory, Keys(provider_of(key)), full=full, timeout=timeout, progress=progress,
                         allow_plaintext=allow_plaintext)


def write_backups(tables: Iterable[Table], directory: str | os.PathLike[str], keys: Keys, *, full: bool,
                  timeout: float, progress: Progress | None, allow_plaintext: bool) -> list[Backup]:
    """Like backup_tables(), with keys from any provider."""
    import_pyarrow()
    tables = list(tables)
    if not tables or len({table.id for table in tables}) < len(tables):
        raise InvalidArgument("a backup needs at least one table, and each table only once")
    client, timeout_s = tables[0].client, positive_seconds(timeout, "timeout")
    if any(table.client is not client for table in tables):
        raise InvalidArgument("the tables of one backup must have been opened by the same client")
    root, count = root_of(directory), RowCount(progress)
    refuses_encrypted = not (keys.are_given or allow_plaintext)
    with ExitStack() as stack:
        stagings = [stack.enter_context(staging_in(root, table.id)) for table in tables]
        threads = stack.enter_context(_writing_threads(root))
        pasts = [_past_of(root, table, keys, full=full, refuses_encrypted=refuses_encrypted) for table in tables]
        snapshots = client.run(take_snapshots(client.cluster, [table.info for table in tables], timeout_s))
        writers = []
        for staging, past, snapshot in zip(stagings, pasts, snapshots, strict=True):
            chain = client.run(past.chain_before(snapshot))
            writers.append(_Writer(snapshot, chain, past.highest_column_id, staging, threads, count, keys,
                                   refuses_encrypted=refuses_encrypted))
        for writer in writers:
            client.run(writer.write())
        return [writer.publish() for writer in writers]     # None appears before all are written.


def _past_of(root: Location, table: Table, keys: Keys, *, full: bool, refuses_encrypted: bool) -> Past:
    earlier = backups_in(root, table.id).get(table.id, {}) if is_dir(root) else {}
    full = full or table.name == STATE_TABLE        # The checkpoints of copies have too short a history for a chain.
    if full and earlier and refuses_encrypted:
        require_plaintext(earlier)
    return Past.read(earlier, keys, full=full)


@contextmanager
def _writing_threads(root: Location) -> Iterator[Executor]:
    """The threads end with the block. If it fails, they do not wait long for a store that has stopped responding."""
    with ThreadPoolExecutor(_TABLETS_AT_ONCE, "kudu backup") as threads:
        try:
            yield threads
        except BaseException:
            if isinstance(root, RemotePath):
                root.hurry()
            raise


class _Writer:
    """Writes the backup of one table, with a part for each tablet that has rows or changes."""

    def __init__(self, snapshot: Snapshot, chain: Sequence[StoredBackup], highest_column_id: int, staging: Staging,
                 threads: Executor, count: RowCount, keys: Keys, *, refuses_encrypted: bool) -> None:
        self.snapshot, self.chain, self.threads, self.count = snapshot, chain, threads, count
        self.previous = chain[-1].metadata if chain else None
        self._highest_column_id = max(highest_column_id, newest_column_id(snapshot.table.schema))
        self._keys, self._key = keys, keys.new_key()
        self._refuses_encrypted = refuses_encrypted
        self._staging = staging
        self._directory = staging.begin(snapshot.table.name, snapshot.to_ms)
        self._applied: dict[str, AppliedPoint] = {}
        self._rows: dict[str, int] = {}         # of the tablets that are done, by ID
        self._sums: dict[str, FileSum] = {}     # of those that have a part
        self._closings: dict[str, asyncio.Future[None]] = {}        # of the parts that were given up

    async def write(self) -> None:
        """Write the parts. If a range expires meanwhile, go on with the other tablets."""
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
                await shielded(asyncio.gather(*self._closings.values()))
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
            open_backup(self.chain[-1].path, self._keys)
        metadata = encode_metadata(Metadata(from_ms, snapshot.to_ms, snapshot.definition))
        if self._key is not None:
            metadata = self._key.encrypt(metadata)
        manifest = Manifest.of(
            snapshot.table, {layout.METADATA: Summer(metadata).sum(), **parts}, self._highest_column_id,
            {one: point for one, point in self._applied.items() if one in snapshot.definition.tablets}).encode()
        path = self._staging.publish(parts, metadata, manifest if self._key is None else self._key.seal(manifest))
        return Backup(path, layout.time_of(snapshot.to_ms), layout.time_of(from_ms) if from_ms else None,
                      sum(self._rows[one.id] for one in snapshot.tablets))

    async def _write_remaining(self) -> None:
        waiting = (tablet for tablet in self.snapshot.tablets if tablet.id not in self._rows)

        async def take_tablets() -> None:
            for tablet in waiting:
                await self._write_tablet(tablet)

        self._applied = self._applied or await self._continued_points()
        tasks = [start_task(take_tablets()) for _ in range(_TABLETS_AT_ONCE)]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        await check_points(self.snapshot, self._applied, "this backup", "the backup again")

    async def _continued_points(self) -> dict[str, AppliedPoint]:
        """Return the tablets' points, after checking that their changes can continue the chain."""
        checked, replaced = await continuation(self.snapshot, self.chain)
        for tablet_id in replaced:
            _log.warning("tablet %s of table %r was replaced by an empty one, so this backup lacks its rows; restore "
                         "with `table restore --at %s` to get them", tablet_id, self.snapshot.table.name,
                         layout.time_text(self.chain[-1].metadata.to_ms))
        if self._refuses_encrypted and (await has_encryption_flag(self.snapshot) if checked.is_encrypted is None
                                        else checked.is_encrypted):
            raise plaintext_refusal(f"table {self.snapshot.table.name!r} is encrypted at rest")
        return checked.applied

    def _expired(self, error: ClusterError) -> CheckpointExpired:
        longer = "a longer history (--tablet_history_max_age_sec, or the table's kudu.table.history_max_age_sec)"
        if self.previous is None:
            return CheckpointExpired(f"the backup took longer than the table's history is kept ({error.detail})",
                                     advice=longer)
        return CheckpointExpired(
            f"the previous backup, of {layout.time_text(self.previous.to_ms)}, is older than the table's history, so "
            f"some changes of {self.snapshot.table.name!r} since then are no longer known",
            advice=f"{TRY_FULL}; then more frequent backups or {longer}")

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
        snapshot = self.snapshot
        if tablet.id in self._closings:
            await shielded(self._closings[tablet.id])
        path = self._directory / layout.part_name(tablet.number, tablet.id)
        scan = TabletScan(snapshot.cluster, snapshot.table, tablet, spec, Metrics(), set())
        writer = PartWriter(path, snapshot.table.schema, self._key, incremental=self.previous is not None)
        rows, writing = 0, None
        try:
            while blocks := await _next_row_group(scan):        # while the one before is written
                if writing is not None:
                    await writing
                writing = in_thread(writer.write, blocks, executor=self.threads)
                rows += (added := sum(map(len, blocks)))
                self.count.add(added)
            if writing is not None:
                await writing
                self._sums[tablet.id] = await in_thread(writer.finish, executor=self.threads)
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
                # Not on the loop: it waits for the store, and Ctrl-C would wait with it.
                self._closings[tablet.id] = in_thread(writer.close, executor=self.threads)
            await scan.close()
        return False


async def _next_row_group(scan: TabletScan) -> list[ColumnBlock]:
    blocks, size_bytes = [], 0
    while size_bytes < ROW_GROUP_BYTES and (block := await scan.next_batch()) is not None:
        blocks.append(block)
        size_bytes += block.cell_bytes + 4 * len(block) * sum(column.type.is_binary for column in block.schema)
    return blocks
